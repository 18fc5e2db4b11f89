//! What the library refuses, and with which error.

use std::assert_matches;
use std::net::TcpListener;
use std::sync::atomic::{AtomicU32, Ordering};

use rumormill_node::{Error, Loss, Node, Run};

use super::{ENDLESS, Filtered, Regression, join, new_run, on_loopback, within_patience};
use crate::support::{Home, Running};

#[test]
fn a_node_with_another_loss_is_refused_with_the_cause() {
    within_patience(async {
        let usual = Regression::new();
        let creator = on_loopback(new_run(2, ENDLESS).await, usual.clone()).start().await.unwrap();
        let refusal =
            async |loss| on_loopback(join(&creator).await, loss).start().await.unwrap_err();
        let larger = Regression { weights: 21, ..usual };
        assert_eq!(refusal(larger).await, Error::OtherSize { here: 21, run: 20 });
        let shorter = Regression { rows: 499, ..usual };
        assert_eq!(refusal(shorter).await, Error::OtherRows { here: 499, run: 500 });
        let other_inputs = refusal(Regression { inputs: 77, ..usual }).await;
        assert_matches!(other_inputs, Error::OtherLoss { .. });

        let doubled = on_loopback(join(&creator).await, Filtered(|loss| 2.0 * loss)).start().await;
        assert_matches!(doubled, Err(Error::OtherLoss { here, run }) if here == 2.0 * run);
        assert_eq!(creator.progress().await.unwrap().members, 0);
        let rounded = Filtered(|loss| f64::from(loss as f32));
        on_loopback(join(&creator).await, rounded).start().await.map(drop).unwrap();
    });
}

#[test]
fn losses_are_compared_whatever_is_added_to_them() {
    within_patience(async {
        let joins = async |ours: fn(f64) -> f64, theirs: fn(f64) -> f64| {
            let run = Run::spsa(Filtered(ours), 2, ENDLESS).await.unwrap();
            let creator = on_loopback(run, Filtered(ours)).start().await.unwrap();
            on_loopback(join(&creator).await, Filtered(theirs)).start().await.map(drop)
        };
        let other = joins(|loss| 1000.0 + loss, |loss| 1000.0 + 1.1 * loss).await;
        assert_matches!(other, Err(Error::OtherLoss { .. }));
        assert_eq!(
            joins(|loss| 1000.0 + loss, |loss| f64::from(1000.0 + loss as f32)).await,
            Ok(())
        );
        fn from_zero(loss: f64) -> f64 {
            let rows = Vec::from_iter((0..64).map(|row| row * 499 / 63));
            loss - Regression::new().loss(&[0.0; 20], &rows)
        }
        assert_eq!(joins(from_zero, |loss| from_zero(loss) + 1e-9).await, Ok(()));
    });
}

#[test]
fn a_loss_that_cannot_be_trained_makes_no_run() {
    within_patience(async {
        assert_eq!(Run::spsa(Filtered(|_| f64::NAN), 2, 8).await.unwrap_err(), Error::NotFinite);
        let calls = AtomicU32::new(0);
        let drifting = Filtered(move |loss| loss + f64::from(calls.fetch_add(1, Ordering::SeqCst)));
        assert_matches!(Run::spsa(drifting, 2, 8).await, Err(Error::NotRepeatable { .. }));
        for failing_call in [0, 100] {
            let calls = AtomicU32::new(0);
            let panicking = Filtered(move |loss| {
                assert!(calls.fetch_add(1, Ordering::SeqCst) < failing_call, "no engine");
                loss
            });
            assert_eq!(
                Run::spsa(panicking, 2, 8).await.unwrap_err(),
                Error::Panicked("no engine".into())
            );
        }
        let usual = Regression::new();
        for (loss, members, rounds, named) in [
            (Regression { weights: 0, ..usual }, 2, 8, "0 weights"),
            (Regression { rows: 0, ..usual }, 2, 8, "0 rows"),
            (usual.clone(), 0, 8, "not with 0"),
            (usual.clone(), 129, 8, "not with 129"),
            (usual.clone(), 2, 0, "rounds"),
            (usual.clone(), 2, u64::MAX, "rounds"),
        ] {
            let error = Run::spsa(loss, members, rounds).await.unwrap_err();
            assert_matches!(&error, Error::Invalid(text) if text.contains(named));
        }
    });
}

#[test]
fn wrong_addresses_tickets_and_directories_have_their_errors() {
    let home = Home::empty();
    within_patience(async {
        let builder = async || Node::builder(new_run(2, 8).await, Regression::new());
        let error = builder().await.listen("localhost").start().await.unwrap_err();
        assert_matches!(&error, Error::Invalid(text) if text.contains("\"localhost\""));
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let taken = taken.local_addr().unwrap().to_string();
        let error = builder().await.listen(&taken).start().await.unwrap_err();
        assert_matches!(&error, Error::Network(text) if text.contains("in use"));

        let in_directory =
            async || builder().await.listen("127.0.0.1:0").data_dir(home.path("a")).start().await;
        let node = in_directory().await.unwrap();
        let ticket = node.ticket().await.unwrap();
        assert_matches!(Run::join(&ticket[..ticket.len() - 1]).await, Err(Error::Invalid(_)));
        let error = in_directory().await.unwrap_err();
        assert_matches!(&error, Error::Storage(text) if text.contains("in use"));
        node.stop().await.unwrap();
        let error = in_directory().await.unwrap_err();
        assert_matches!(&error, Error::Storage(text) if text.contains("is of run"));

        // The refused run has left the directory as it was.
        let run = Run::open(home.path("a")).unwrap().unwrap();
        let builder = on_loopback(run, Regression::new()).data_dir(home.path("a"));
        builder.start().await.unwrap().ticket().await.unwrap();
    });
}

#[test]
fn the_command_and_the_library_refuse_each_others_runs() {
    let home = Home::empty();
    let flags = "--no-mdns --no-page --listen 127.0.0.1:0";
    let share =
        Running::start(&mut home.command(&format!("share --model softmax --data-dir a {flags}")));
    let line = share.first_line();
    within_patience(async {
        let ticket = line.rsplit(' ').next().unwrap();
        for error in [Run::join(ticket).await.unwrap_err(), Run::open(home.path("a")).unwrap_err()]
        {
            assert_matches!(&error, Error::Invalid(text) if text.contains("`rumormill` command"));
        }
        let creator = on_loopback(new_run(2, 8).await, Regression::new()).start().await.unwrap();
        let join = format!("join {} --data-dir b {flags}", creator.ticket().await.unwrap());
        let said =
            tokio::task::spawn_blocking(move || Home::empty().run(&join, 1).stderr).await.unwrap();
        assert!(said.contains("only that program can take part"), "{said}");
    });
}
