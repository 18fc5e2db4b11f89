//! The errors of the library.

use std::any::Any;

/// Why a run cannot be made or joined, or why a node cannot start or go on.
///
/// Some texts name a flag of the `rumormill` command, such as `--data-dir`. The method of
/// [`NodeBuilder`](crate::NodeBuilder) with the same name does the same.
#[derive(Clone, derive_more::Debug, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// An argument is out of range, or an address or a ticket cannot be read.
    #[error("{0}")]
    Invalid(String),
    /// The node that made the ticket does not answer.
    #[error("{0}")]
    Unreachable(String),
    /// The run does not admit this node. For example, its ticket is used up.
    #[error("{0}")]
    Refused(String),
    /// The loss has another number of weights than the run.
    #[error("this loss has {here} weights, but the run has {run}; use the same model at all nodes")]
    OtherSize {
        /// The number at this node.
        here: usize,
        /// The number at the run's creator.
        run: usize,
    },
    /// The loss has another number of rows than the run.
    #[error("this loss has {here} rows, but the run has {run}; use the same data at all nodes")]
    OtherRows {
        /// The number at this node.
        here: usize,
        /// The number at the run's creator.
        run: usize,
    },
    /// The loss gives another value than that of the run's creator, for the same weights and rows.
    #[error(
        "this loss gives {here}, but the run's creator found {run} for the same weights and rows; \
         use the same function and the same data at all nodes"
    )]
    OtherLoss {
        /// The value at this node.
        here: f64,
        /// The value at the run's creator.
        run: f64,
    },
    /// The loss gives different values for the same weights and rows.
    #[error(
        "the loss gave {first} and then {second} for the same weights and rows; \
         seed its random numbers with the rows"
    )]
    NotRepeatable {
        /// The first value.
        first: f64,
        /// The second value.
        second: f64,
    },
    /// The loss is NaN or infinite before any training.
    #[error("the loss is not finite at the initial weights; look for NaN in its data")]
    NotFinite,
    /// One row makes the loss NaN or infinite, at the initial weights and at later ones.
    #[error(
        "the loss is not finite for row {row} (counted from 0), so minibatches with that row are useless; \
         look for NaN in it, or take it out"
    )]
    RowNotFinite {
        /// The row's number.
        row: usize,
    },
    /// The loss has panicked with this message. A node with a data directory can be started again.
    #[error("the loss has panicked: {0}")]
    Panicked(String),
    /// The run has ended, but its weights are of no use.
    #[error("training has failed: {reason}")]
    TrainingFailed {
        /// What is wrong with them.
        reason: String,
        /// The final weights.
        #[debug(skip)]
        weights: Vec<f32>,
    },
    /// The node cannot listen on its address, or has no address for a ticket.
    #[error("{0}")]
    Network(String),
    /// The data directory is in use, belongs to another run, or cannot be read or written.
    #[error("{0}")]
    Storage(String),
    /// The node has ended early for another reason, such as the end of its tokio runtime.
    #[error("the node has ended early: {0}")]
    Aborted(String),
}

/// The message of a panic.
pub(crate) fn panic_message(payload: &(dyn Any + Send)) -> String {
    let text = payload.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| payload.downcast_ref().copied()).unwrap_or("no reason was given").to_owned()
}
