//! A node as a Rust library: in this process, and in the examples' processes.

mod examples;
mod life;
mod refusals;
mod rows;

use std::cell::RefCell;
use std::future::Future;

use rumormill_node::{Loss, Node, NodeBuilder, Run};
use tempfile::TempDir;

use crate::support::{PATIENCE, folder};

/// More rounds than any test waits for.
const ENDLESS: u64 = 1 << 22;

/// A linear regression without noise. The inputs follow from the rows' numbers.
#[derive(Clone)]
pub(crate) struct Regression {
    weights: usize,
    rows: usize,
    /// The seed of the inputs. All seeds have the same targets, so their losses are equal at zero.
    inputs: u64,
}

impl Regression {
    pub(crate) fn new() -> Regression {
        Regression { weights: 20, rows: 500, inputs: 0 }
    }
}

/// A number from -1 to 1.
fn input(seed: u64, row: usize, column: usize) -> f64 {
    let mixed = (seed + 1 + 1000 * row as u64 + column as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    let mixed = (mixed ^ (mixed >> 29)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    (mixed >> 40) as f64 / f64::from(1 << 23) - 1.0
}

impl Loss for Regression {
    fn initial_weights(&self) -> Vec<f32> {
        vec![0.0; self.weights]
    }

    fn rows(&self) -> usize {
        self.rows
    }

    fn loss(&self, weights: &[f32], rows: &[usize]) -> f64 {
        let squared_error = |&row: &usize| {
            let target = input(0, row, 0) - 1.5 * input(0, row, 1);
            let terms = weights.iter().enumerate();
            let terms =
                terms.map(|(column, &weight)| f64::from(weight) * input(self.inputs, row, column));
            (terms.sum::<f64>() - target).powi(2)
        };
        rows.iter().map(squared_error).sum::<f64>() / rows.len() as f64
    }
}

/// [`Regression`], whose values pass through a function.
struct Filtered<F>(F);

impl<F: Fn(f64) -> f64 + Send + Sync + 'static> Loss for Filtered<F> {
    fn initial_weights(&self) -> Vec<f32> {
        Regression::new().initial_weights()
    }

    fn rows(&self) -> usize {
        Regression::new().rows()
    }

    fn loss(&self, weights: &[f32], rows: &[usize]) -> f64 {
        self.0(Regression::new().loss(weights, rows))
    }
}

/// Runs a test in a runtime with one thread, the least that a caller can have.
fn within_patience(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async { tokio::time::timeout(PATIENCE, test).await }).expect("the test hangs");
}

thread_local! {
    /// The data directories of a test's nodes. A node without one would keep its vote in the user's folder.
    static FOLDERS: RefCell<Vec<TempDir>> = RefCell::default();
}

fn on_loopback(run: Run, loss: impl Loss) -> NodeBuilder {
    let folder = folder();
    let builder = Node::builder(run, loss).listen("127.0.0.1:0").data_dir(folder.path());
    FOLDERS.with_borrow_mut(|folders| folders.push(folder));
    builder
}

async fn new_run(members: usize, rounds: u64) -> Run {
    Run::spsa(Regression::new(), members, rounds).await.unwrap()
}

async fn join(creator: &Node) -> Run {
    Run::join(&creator.ticket().await.unwrap()).await.unwrap()
}

async fn reach_round(node: &Node, round: u64) {
    while node.progress().await.expect("the node runs").round < round {}
}
