//! How an embedded node runs and ends.

use std::assert_matches;
use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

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
        assert!(wait.contains("when 2 members are there"), "{wait}");
        assert_eq!(creator.weights().await, Some(Regression::new().initial_weights()));

        let friend = on_loopback(join(&creator).await, Regression::new()).start().await.unwrap();
        assert_matches!(friend.ticket().await, Err(Error::Invalid(_)));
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
    let mut weights = Vec::new();
    within_patience(async {
        assert!(Run::open(home.path("a")).unwrap().is_none());
        let builder = on_loopback(new_run(1, ENDLESS).await, Regression::new());
        let node = builder.data_dir(home.path("a")).start().await.unwrap();
        // The first rounds are final long before that.
        reach_round(&node, 200).await;
        let stopped = node.stop().await.unwrap();
        assert_ne!(stopped, Regression::new().initial_weights());

        let run = Run::open(home.path("a")).unwrap().unwrap();
        assert!(run.is_creator());
        let node =
            Node::builder(run, Regression::new()).listen("127.0.0.1:0").start().await.unwrap();
        assert!(node.progress().await.unwrap().round > 0);
        weights = node.stop().await.unwrap();
    });
    home.run("export --data-dir a --out weights.safetensors", 0);
    let file = std::fs::read(home.path("weights.safetensors")).unwrap();
    let tensors = safetensors::SafeTensors::deserialize(&file).unwrap();
    assert_eq!(
        tensors.tensor("weights").unwrap().data(),
        bytemuck::cast_slice::<f32, u8>(&weights)
    );
}

#[test]
fn a_dropped_node_frees_its_port_even_while_its_loss_blocks() {
    let gate = Arc::new(Mutex::new(()));
    let is_blocked = Arc::new(AtomicBool::new(false));
    let loss = {
        let gate = Arc::clone(&gate);
        let is_blocked = Arc::clone(&is_blocked);
        Filtered(move |loss| {
            if gate.try_lock().is_err() {
                is_blocked.store(true, Ordering::SeqCst);
                drop(gate.lock());
            }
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
#[ignore = "processes: takes long"]
fn a_loss_that_blocks_for_thousands_of_rounds_does_not_block_the_runtime() {
    within_patience(async {
        let gate = Arc::new(tokio::sync::Mutex::new(()));
        let passed = Arc::clone(&gate);
        let loss = Filtered(move |loss| {
            drop(passed.blocking_lock());
            loss
        });
        let creator =
            on_loopback(new_run(2, ENDLESS).await, Regression::new()).start().await.unwrap();
        let friend = on_loopback(join(&creator).await, loss).start().await.unwrap();
        reach_round(&friend, 8).await;
        let closed = gate.lock().await;
        for _ in 0..3000 {
            let _ = tokio::time::timeout(Duration::ZERO, friend.weights()).await;
        }
        let round = creator.progress().await.unwrap().round + 5000;
        reach_round(&creator, round).await;
        drop(closed);
        reach_round(&friend, round).await;
    });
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
        assert_matches!(node.finished().await, Err(Error::Aborted(_)));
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
        let (loss, is_broken) = breakable(|| f64::NAN);
        let creator = on_loopback(new_run(2, 80).await, loss).stay(true).start().await.unwrap();
        is_broken.store(true, Ordering::SeqCst);
        let friend = on_loopback(join(&creator).await, Regression::new()).start().await.unwrap();
        let friends_weights = friend.finished().await.unwrap();
        let Err(Error::TrainingFailed { reason, weights }) = creator.finished().await else {
            panic!("the creator has no failure");
        };
        assert!(reason.contains("not finite"), "{reason}");
        assert!(weights == friends_weights && weights.iter().all(|weight| weight.is_finite()));
    });
}

#[test]
fn a_ticket_has_the_announced_address_and_leads_through_a_relay() {
    let home = Home::empty();
    let relay = Running::start(&mut home.command("relay --data-dir relay --listen 127.0.0.1:0"));
    let relay_address = relay.first_line();
    within_patience(async {
        let builder = on_loopback(new_run(2, 16).await, Regression::new());
        let announced = builder.announce("192.0.2.7:4001").start().await.unwrap();
        let ticket = TicketLine::parse(&announced.ticket().await.unwrap()).unwrap();
        assert!(
            ticket.addresses[0].to_string().starts_with("/ip4/192.0.2.7/tcp/4001/"),
            "{ticket:?}"
        );

        let builder = on_loopback(new_run(2, 16).await, Regression::new());
        let creator = builder.relay(&relay_address).stay(true).start().await.unwrap();
        let mut ticket = TicketLine::parse(&creator.ticket().await.unwrap()).unwrap();
        ticket.addresses.retain(|address| address.to_string().contains("/p2p-circuit"));
        let run = Run::join(&ticket.to_text()).await.unwrap();
        let friend =
            Node::builder(run, Regression::new()).listen("127.0.0.1:0").start().await.unwrap();
        assert_eq!(friend.finished().await.unwrap(), creator.finished().await.unwrap());
    });
}

/// The nodes listen on other ports now, so the friend needs a new ticket.
#[test]
fn an_unfinished_run_of_0_7_0_goes_on_when_its_voter_is_back() {
    let home = crate::compatibility::released::released("0.7.0/loss");
    let open = |name| Run::open(home.path(name)).unwrap().unwrap();
    let start = async |run, name| {
        let builder = Node::builder(run, Regression::new()).listen("127.0.0.1:0");
        builder.data_dir(home.path(name)).start().await
    };
    within_patience(async {
        let other = Node::builder(open("a"), Regression { inputs: 1, ..Regression::new() });
        let refused = other.listen("127.0.0.1:0").start().await;
        assert!(matches!(refused, Err(rumormill_node::Error::OtherLoss { .. })), "{refused:?}");
        let creator = start(open("a"), "a").await.unwrap();
        let [first, second] = [join(&creator).await, join(&creator).await];
        drop(creator);

        assert!(!open("b").is_creator());
        let friend = start(first, "b").await.unwrap();
        let waits_for = friend.progress().await.unwrap().waits_for.unwrap();
        assert!(waits_for.contains("these voters must update"), "{waits_for}");
        let weights = friend.weights().await.unwrap();
        assert!(weights.iter().any(|weight| *weight != 0.0));
        assert_eq!(friend.stop().await.unwrap(), weights);

        let friend = start(second, "b").await.unwrap();
        let creator = start(open("a"), "a").await.unwrap();
        reach_round(&friend, 40).await;
        assert_eq!(friend.progress().await.unwrap().members, 2);
        assert!(open("a").is_creator() && !open("b").is_creator());
        friend.stop().await.unwrap();
        drop(creator);
    });
}

#[test]
fn members_without_a_data_directory_keep_their_votes_for_a_restart_and_can_leave() {
    within_patience(async {
        let start = async |run| {
            Node::builder(run, Regression::new()).listen("127.0.0.1:0").start().await.unwrap()
        };
        let creator =
            on_loopback(new_run(4, ENDLESS).await, Regression::new()).start().await.unwrap();
        let mut friends = Vec::new();
        for _ in 0..3 {
            friends.push(start(join(&creator).await).await);
        }
        for friend in &friends {
            reach_round(friend, 16).await;
        }
        friends.truncate(1);
        for _ in 0..2 {
            friends.push(start(join(&creator).await).await);
        }
        // Only three of the four founders can take the run this far.
        let stood = creator.progress().await.unwrap().round;
        for friend in &friends {
            reach_round(friend, stood + 64).await;
        }
        assert_eq!(creator.progress().await.unwrap().members, 4);
        for friend in friends {
            friend.leave().await.unwrap();
        }
        let alone = creator.progress().await.unwrap().round;
        reach_round(&creator, alone + 64).await;
    });
}

#[test]
fn dropping_the_future_of_a_new_run_stops_its_calls() {
    let calls = Arc::new(AtomicUsize::new(0));
    let gate = Arc::new(Mutex::new(()));
    let closed = gate.lock().unwrap();
    let loss = Filtered({
        let calls = Arc::clone(&calls);
        let gate = Arc::clone(&gate);
        move |loss| {
            calls.fetch_add(1, Ordering::SeqCst);
            drop(gate.lock());
            loss
        }
    });
    // The end of the runtime waits for the work that was begun.
    within_patience(async {
        let called = async {
            while calls.load(Ordering::SeqCst) == 0 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::select! {
            _ = Run::spsa(loss, 2, 8) => panic!("the loss has not returned"),
            () = called => drop(closed),
        }
    });
    assert_eq!(calls.load(Ordering::SeqCst), 1);
}

#[test]
fn a_slow_loss_is_called_from_as_many_threads_as_were_asked_for() {
    within_patience(async {
        let [now, most] = [(); 2].map(|()| Arc::new(AtomicUsize::new(0)));
        let seen = Arc::clone(&most);
        let loss = Filtered(move |loss| {
            seen.fetch_max(now.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
            std::thread::sleep(Duration::from_millis(1));
            now.fetch_sub(1, Ordering::SeqCst);
            loss
        });
        let node = on_loopback(new_run(1, ENDLESS).await, loss).threads(3).start().await.unwrap();
        while most.load(Ordering::SeqCst) < 3 {
            node.progress().await.unwrap();
        }
        reach_round(&node, 8).await;
        assert_eq!(most.load(Ordering::SeqCst), 3);
    });
}
