//! How an embedded node runs and ends.

use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use libp2p::Multiaddr;
use rumormill_node::config::ticket::TicketLine;
use rumormill_node::storage::port::free_port;
use rumormill_node::{Error, Loss, Node, Run};

use super::{
    ENDLESS, Filtered, Regression, join, new_run, on_loopback, reach_round, within_patience,
};
use crate::support::{Home, Running};

#[test]
fn a_node_names_its_wait_and_ends_with_the_weights_of_its_friend() {
    within_patience(async {
        let creator =
            on_loopback(new_run(2, 40).await, Regression::new()).stay(true).start().await.unwrap();
        let wait = loop {
            if let Some(wait) = creator.progress().await.unwrap().waits_for {
                break wait;
            }
        };
        assert!(wait.contains("1 of 2"), "{wait}");
        assert_eq!(creator.weights().await, Some(Regression::new().initial_weights()));

        let friend = on_loopback(join(&creator).await, Regression::new()).start().await.unwrap();
        assert!(matches!(friend.ticket().await, Err(Error::Invalid(_))));
        let weights = friend.finished().await.unwrap();
        assert_eq!(creator.finished().await.unwrap(), weights);
        assert_eq!(creator.progress().await, None);

        let late = on_loopback(join(&creator).await, Regression::new()).start().await.unwrap();
        assert_eq!(late.finished().await.unwrap(), weights);
        assert_eq!(creator.stop().await.unwrap(), weights);
    });
}

#[test]
fn a_stopped_node_goes_on_from_its_directory_and_the_command_exports_that() {
    let home = Home::empty();
    within_patience(async {
        assert!(Run::open(home.path("a")).unwrap().is_none());
        let builder = on_loopback(new_run(1, ENDLESS).await, Regression::new());
        let node = builder.data_dir(home.path("a")).start().await.unwrap();
        reach_round(&node, 40).await;
        let ticket = node.ticket().await.unwrap();
        let stopped = node.stop().await.unwrap();
        assert_ne!(stopped, Regression::new().initial_weights());

        let run = Run::open(home.path("a")).unwrap().unwrap();
        assert!(run.is_creator());
        let node = on_loopback(run, Regression::new()).start().await.unwrap();
        reach_round(&node, 1).await;
        assert!(node.progress().await.unwrap().round >= 16);
        assert!(!Run::join(&ticket).await.unwrap().is_creator());
        node.stop().await.unwrap();
    });
    home.run("export --data-dir a --out model", 0);
    assert!(home.path("model/model.safetensors").exists());
}

#[test]
fn a_dropped_node_frees_its_port_even_while_its_loss_blocks() {
    let gate = Arc::new(Mutex::new(()));
    let is_blocked = Arc::new(AtomicBool::new(false));
    let loss = {
        let gate = Arc::clone(&gate);
        let is_blocked = Arc::clone(&is_blocked);
        Filtered(move |loss| {
            is_blocked.store(gate.try_lock().is_err(), Ordering::SeqCst);
            drop(gate.lock());
            loss
        })
    };
    let address = format!("127.0.0.1:{}", free_port().unwrap());
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let node = runtime.block_on(async {
        Node::builder(new_run(1, ENDLESS).await, loss).listen(&address).start().await.unwrap()
    });
    let _closed = gate.lock();
    crate::support::wait_until("the loss blocks", || is_blocked.load(Ordering::SeqCst));
    assert!(TcpListener::bind(&address).is_err());
    drop(node);
    crate::support::wait_until("the port is free", || TcpListener::bind(&address).is_ok());
}

#[test]
fn a_node_whose_runtime_has_ended_says_so() {
    let mut node = None;
    within_patience(async {
        node =
            Some(on_loopback(new_run(2, ENDLESS).await, Regression::new()).start().await.unwrap());
    });
    within_patience(async {
        let node = node.unwrap();
        assert!(matches!(node.finished().await, Err(Error::Aborted(_))));
        assert_eq!(node.progress().await, None);
    });
}

/// A loss that works until the flag is set.
fn breakable(broken: fn() -> f64) -> (impl Loss, Arc<AtomicBool>) {
    let is_broken = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&is_broken);
    (Filtered(move |loss| if is_broken.load(Ordering::SeqCst) { broken() } else { loss }), flag)
}

#[test]
fn a_loss_that_panics_ends_its_node_and_the_others_go_on() {
    within_patience(async {
        let creator =
            on_loopback(new_run(2, ENDLESS).await, Regression::new()).start().await.unwrap();
        let (loss, is_broken) = breakable(|| panic!("the engine is gone"));
        let friend = on_loopback(join(&creator).await, loss).start().await.unwrap();
        reach_round(&friend, 8).await;
        is_broken.store(true, Ordering::SeqCst);
        assert_eq!(friend.finished().await, Err(Error::Panicked("the engine is gone".into())));
        let round = creator.progress().await.unwrap().round;
        reach_round(&creator, round + 32).await;
    });
}

#[test]
fn a_loss_that_is_no_longer_finite_ends_its_run_as_a_failure() {
    within_patience(async {
        let mut nodes = Vec::<Node>::new();
        let (loss, is_broken) = breakable(|| f64::NAN);
        let loss = Arc::new(loss);
        nodes.push(
            on_loopback(new_run(2, 80).await, Arc::clone(&loss)).stay(true).start().await.unwrap(),
        );
        // The run cannot start before the loss is broken.
        is_broken.store(true, Ordering::SeqCst);
        let (own, is_broken) = breakable(|| f64::INFINITY);
        nodes.push(on_loopback(join(&nodes[0]).await, own).start().await.unwrap());
        is_broken.store(true, Ordering::SeqCst);
        for node in nodes {
            match node.finished().await {
                Err(Error::TrainingFailed { reason, weights }) => {
                    assert!(reason.contains("not finite"), "{reason}");
                    assert!(weights.iter().all(|weight| weight.is_finite()));
                }
                other => panic!("{other:?}"),
            }
        }
    });
}

#[test]
fn a_ticket_has_the_announced_address_and_leads_through_a_relay() {
    let home = Home::empty();
    let relay = Running::start(&mut home.command("relay --data-dir relay --listen 127.0.0.1:0"));
    let relay_address = relay.first_line();
    within_patience(async {
        let builder = on_loopback(new_run(2, 16).await, Regression::new()).announce("127.0.0.1:9");
        let creator = builder.relay(&relay_address).stay(true).start().await.unwrap();
        let mut ticket = TicketLine::parse(&creator.ticket().await.unwrap()).unwrap();
        let has = |address: &Multiaddr, part: &str| address.to_string().contains(part);
        assert!(ticket.addresses.iter().any(|address| has(address, "/tcp/9/")), "{ticket:?}");

        ticket.addresses.retain(|address| has(address, "/p2p-circuit"));
        let run = Run::join(&ticket.to_text()).await.unwrap();
        let friend = on_loopback(run, Regression::new()).start().await.unwrap();
        assert_eq!(friend.finished().await.unwrap(), creator.finished().await.unwrap());
    });
}
