//! Own rows, and held-out ones.

use std::assert_matches;

use rumormill_node::{Error, Loss, Node, Run};

use super::{ENDLESS, Regression, input, join, on_loopback, reach_round, within_patience};

/// Rows that tell only of one of two weights: it should be 1.
#[derive(Clone, Copy)]
struct Site {
    weight: usize,
    rows: usize,
}

impl Loss for Site {
    fn initial_weights(&self) -> Vec<f32> {
        vec![0.0; 2]
    }

    fn rows(&self) -> usize {
        self.rows
    }

    fn loss(&self, weights: &[f32], rows: &[usize]) -> f64 {
        let error = |row: &usize| {
            assert!(*row < self.rows);
            f64::from(weights[self.weight]) - 1.0 + 0.1 * input(self.weight as u64, *row, 0)
        };
        rows.iter().map(|row| error(row).powi(2)).sum::<f64>() / rows.len() as f64
    }
}

#[test]
fn members_with_own_rows_learn_what_none_of_them_knows_alone() {
    within_patience(async {
        let [large, small] = [Site { weight: 0, rows: 1000 }, Site { weight: 1, rows: 40 }];
        let run = Run::builder(large, 2, 200).own_rows(true).create().await.unwrap();
        let creator = on_loopback(run, large).stay(true).start().await.unwrap();
        let other_size = on_loopback(join(&creator).await, Regression::new()).start().await;
        assert_eq!(other_size.unwrap_err(), Error::OtherSize { here: 20, run: 2 });
        let friend = on_loopback(join(&creator).await, small).start().await.unwrap();
        let weights = friend.finished().await.unwrap();
        assert!(weights.iter().all(|weight| (weight - 1.0).abs() < 0.3), "{weights:?}");
    });
}

#[test]
fn held_out_rows_end_an_endless_run() {
    within_patience(async {
        let site = Site { weight: 0, rows: 1000 };
        let too_many = Run::builder(site, 1, ENDLESS).hold_out(501).create().await;
        assert_matches!(too_many, Err(Error::Invalid(text)) if text.contains("at most half"));
        let run = Run::builder(site, 1, ENDLESS).hold_out(100).create().await.unwrap();
        let node = on_loopback(run, site).start().await.unwrap();
        let weights = node.finished().await.unwrap();
        assert!((weights[0] - 1.0).abs() < 0.3, "{weights:?}");
    });
}

#[test]
fn an_unfinished_run_of_0_8_0_goes_on() {
    let home = crate::compatibility::released::released("0.8.0/loss");
    let [large, small] = [Site { weight: 0, rows: 1000 }, Site { weight: 1, rows: 40 }];
    within_patience(async {
        let run = Run::open(home.path("a")).unwrap().unwrap();
        let creator = Node::builder(run, large).listen("127.0.0.1:0").stay(true);
        let creator = creator.start().await.unwrap();
        assert_eq!(creator.progress().await.unwrap().members, 2);
        assert!(creator.weights().await.unwrap().iter().all(|weight| *weight != 0.0));
        // The nodes listen on other ports now, so the friend needs a new ticket.
        let builder = on_loopback(join(&creator).await, small);
        let friend = builder.data_dir(home.path("b")).start().await.unwrap();
        reach_round(&friend, 16).await;
        assert_eq!(friend.progress().await.unwrap().members, 2);
    });
}

/// A loss that is NaN with row 1. With `is_always` false, that is so only after training has begun.
#[derive(Clone, Copy)]
struct Spoiled {
    is_always: bool,
}

impl Loss for Spoiled {
    fn initial_weights(&self) -> Vec<f32> {
        vec![0.0; 2]
    }

    fn rows(&self) -> usize {
        1000
    }

    fn loss(&self, weights: &[f32], rows: &[usize]) -> f64 {
        if rows.contains(&1) && (self.is_always || weights[0] > 0.5) {
            return f64::NAN;
        }
        Site { weight: 0, rows: 1000 }.loss(weights, rows)
    }
}

#[test]
fn only_a_row_that_is_never_finite_ends_a_run() {
    async fn train(loss: Spoiled, rounds: u64) -> Result<Vec<f32>, Error> {
        on_loopback(Run::spsa(loss, 1, rounds).await?, loss).start().await?.finished().await
    }
    within_patience(async {
        let always = train(Spoiled { is_always: true }, ENDLESS).await;
        assert_eq!(always, Err(Error::RowNotFinite { row: 1 }));
        assert!(train(Spoiled { is_always: false }, 400).await.unwrap()[0] > 0.5);
    });
}
