//! The seam between consensus and a training method.
//!
//! Consensus orders signed records, and cannot read them. A method makes the records of this node, says when a height has enough
//! of them, and applies each decided block to the model. [`super::Protocol`] changes a method by these calls alone.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::blobs::Blobs;
use super::deciding::Deciding;
use super::run::Run;
use super::{Input, Neighbors, Output, Stats, Tempo};
use crate::base::id::{Height, Origin, Round};
use crate::base::time::Time;
use crate::consensus::block::{ChainDigest, Proposal};
use crate::consensus::ledger::Segment;
use crate::learner::Change;
use crate::subspace::round::RoundUpdate;

/// What a method may read of the node.
#[derive(Clone, Copy)]
pub(super) struct Context<'a> {
    pub(super) run: &'a Run,
    pub(super) deciding: &'a Deciding,
    pub(super) blobs: &'a Blobs,
    pub(super) neighbors: &'a Neighbors,
}

/// What a method is told.
pub(super) enum Notice<'a> {
    /// The result of work that it has asked for, or the user's request to stop working.
    Input(Input),
    /// The run has started.
    Started,
    /// Time has passed.
    Clock { has_neighbors: bool },
    /// Records may have arrived.
    Records,
    /// One of so many members has added records to these rounds.
    Extended { rounds: &'a [u64], members: usize },
    /// A member's records of this height no longer count.
    Equivocation(u64),
    /// This node has signed a segment of this height before its restart.
    Recovered(u64, &'a Segment),
    /// This node may have signed records of this height that nobody holds. It must sign no others there.
    Lost(u64),
    /// This node's part in this height ends.
    Complete(u64),
    /// The run's state includes the block that was settled last.
    Committed,
    /// The history begins with a snapshot.
    Snapshot,
    /// The caller has the model after this height of this chain already.
    Checkpoint(Height, ChainDigest),
}

/// How far a method is at this node.
pub(super) struct Progress {
    pub(super) tempo: Tempo,
    /// By how much later than this node others may complete a height, in seconds.
    pub(super) skew_s: f64,
    /// Whether it wants to work, and cannot.
    pub(super) is_idle: bool,
}

/// What a method shows in reports. [`super::Training`] describes the fields.
pub(super) struct View<'a> {
    pub(super) round: Round,
    pub(super) stalled: Option<&'a str>,
    pub(super) awaited_fits: Option<bool>,
    pub(super) updates: &'a BTreeMap<u64, Arc<RoundUpdate>>,
    pub(super) stats: &'a Stats,
}

/// A training method, as a client of consensus.
pub(super) trait Method {
    /// Takes a notice. Returns whether this node has new records for its neighbors.
    fn handle(
        &mut self,
        node: Context<'_>,
        notice: Notice<'_>,
        now: Time,
        out: &mut Vec<Output>,
    ) -> bool;

    /// Asks for the next piece of work, if it is due. Returns whether this node has new records for its neighbors.
    fn next_work(&mut self, node: Context<'_>, now: Time, out: &mut Vec<Output>) -> bool;

    /// Signs this node's new records of a height. Unless `all` is set, the newest ones may wait.
    fn sign(&mut self, node: Context<'_>, height: u64, all: bool) -> Option<(Origin, Segment)>;

    /// Whether a height has enough records to be proposed.
    fn is_complete(&mut self, node: Context<'_>, height: u64, now: Time) -> bool;

    /// Applies the decided block to the model. The ledger holds exactly its records. Returns the updates by round, if the run's
    /// next state follows from them.
    fn apply(
        &mut self,
        node: Context<'_>,
        block: &Proposal,
        now: Time,
        out: &mut Vec<Output>,
    ) -> Vec<(u64, Arc<RoundUpdate>)>;

    /// When time alone gives it something to do. No height becomes complete while the node `is_recovering`.
    fn deadline(&self, node: Context<'_>, is_started: bool, is_recovering: bool) -> Option<Time>;

    /// How far it is.
    fn progress(&self, node: Context<'_>) -> Progress;

    /// The changes that lead to the model before a round. `None` if some of the later rounds are forgotten.
    fn changes_to(&self, node: Context<'_>, round: Round) -> Option<Vec<Change>>;

    /// What it shows in reports.
    fn view(&self) -> View<'_>;
}
