//! What a model offers if it computes many probes faster together than one by one.

use crate::direction::Page;
use crate::params::State;

/// Probes along directions of one page, on one minibatch.
#[derive(Clone, Copy, Debug)]
pub struct PageProbes<'a> {
    /// The page.
    pub page: Page,
    /// The directions' numbers on the page, in increasing order.
    pub slots: &'a [usize],
    /// Rows of the training table; at least one.
    pub batch: &'a [u32],
    /// Binary logarithm of ε.
    pub epsilon_log2: i32,
}

/// A model whose probes share work.
pub trait BatchedProbes {
    /// `L(θ + ε·d) − L(θ)` for the direction `d` of each slot, where `L` is the mean loss over the
    /// minibatch. The result does not depend on the number of `threads`.
    fn loss_changes(&self, state: &State, probes: PageProbes<'_>, threads: usize) -> Vec<f64>;

    /// About the number of arithmetic operations that one more probe takes for each row.
    fn operations(&self) -> u64;
}
