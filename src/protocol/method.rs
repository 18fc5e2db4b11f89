//! The seam between consensus and a training method.
//!
//! Consensus orders signed records, and cannot read them. A method makes the records of this node, says when a height has enough
//! of them, concludes what a decided block means, and applies it to the model. [`super::Protocol`] changes a method by these calls alone.
//! What consensus asks of a method's rules is in [`MethodRules`](super::rules::MethodRules).

use serde::{Deserialize, Serialize};

use super::agreed::height::{Conclusion, Exclusions};
use super::blobs::Blobs;
use super::deciding::Deciding;
use super::input::Input;
use super::neighbors::{Neighbors, Tempo};
use super::output::{Output, Stats};
use super::run::Run;
use crate::base::id::{Height, Origin, Round};
use crate::base::time::Time;
use crate::consensus::blob::BlobId;
use crate::consensus::block::{ChainDigest, Proposal};
use crate::consensus::ledger::Segment;
use crate::learner::Change;
use crate::search::Reported;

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
    /// The ledger of the lowest open height holds exactly the records of this decided block.
    Decided(&'a Proposal),
    /// The run's state includes that block, with these exclusions.
    Committed(&'a Exclusions),
    /// The history begins with a snapshot.
    Snapshot,
    /// The caller has the model after this height of this chain already.
    Checkpoint(Height, ChainDigest),
}

/// How a method works at this node.
pub(super) struct Activity {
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
    pub(super) stats: &'a Stats,
}

/// How the members have counted in a round, by origin.
#[derive(Clone, Debug)]
pub struct Weights {
    /// Their weights in the update.
    pub weights: Vec<f64>,
    /// How much each agrees with the others, from −1 to 1. It is empty if the run compares no members.
    pub trust: Vec<f64>,
    /// The members that have sent values and have no weight, each with the reason. The sparse method names none.
    pub left_out: Vec<(Origin, Test)>,
}

/// A test that can take a member's weight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[serde(rename_all = "kebab-case")]
pub enum Test {
    /// Most members oppose it within rounds.
    #[display("the cosines")]
    Cosines,
    /// Its momentum has left its neighbors.
    #[display("the bound")]
    Bound,
    /// The others' records keep opposing it, or their probes along its momentum do.
    #[display("the judges")]
    Judges,
    /// Auditors have found other values.
    #[display("the audits")]
    Audits,
    /// Another aggregation rule than SPSA's MoNNA.
    #[display("the aggregation rule")]
    Rule,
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

    /// Whether the decided block with these blobs can be concluded at once. If not, the method asks for the work that is missing.
    fn is_prepared(&mut self, _: Context<'_>, _: &[BlobId], _: &mut Vec<Output>) -> bool {
        true
    }

    /// What follows from the block of the last [`Notice::Decided`]. It is the same at every node.
    fn conclude(&self, node: Context<'_>) -> Conclusion;

    /// When time alone gives it something to do. No height becomes complete while the node `is_recovering`.
    fn deadline(&self, node: Context<'_>, is_started: bool, is_recovering: bool) -> Option<Time>;

    /// How fast it works, and whether it is idle.
    fn activity(&self, node: Context<'_>) -> Activity;

    /// The changes that lead to the model before a round. `None` if some of the later rounds are forgotten.
    fn changes_to(&self, node: Context<'_>, round: Round) -> Option<Vec<Change>>;

    /// How the members have counted in a closed round. `None` if it was certified long ago.
    fn weights(&self, node: Context<'_>, round: Round) -> Option<Weights>;

    /// How well each member's records fit their audits, by origin. `None` without enough audits.
    fn audit_scores(&self, node: Context<'_>) -> Vec<Option<f64>> {
        vec![None; node.deciding.state().roster().len()]
    }

    /// The steps of each member that have counted, by origin. `None` if this node does not know them.
    fn counted_steps(&self, node: Context<'_>) -> Option<Vec<u64>> {
        Some(node.deciding.state().credited_steps(&node.run.rules.manifest))
    }

    /// Whether a member's last records have begun to travel, and have not arrived within their rounds.
    fn is_too_late(&self, _: Origin) -> bool {
        false
    }

    /// The certified calls of a search that this node has seen.
    fn calls(&self) -> Vec<Reported> {
        Vec::new()
    }

    /// What it shows in reports.
    fn view(&self) -> View<'_>;
}
