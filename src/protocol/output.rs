//! What comes out of the protocol.

use std::sync::Arc;

use derive_more::Add;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::decided::decision::Decision;
use super::in_process::Passed;
use super::message::{Request, Start};
use super::run_state::snapshot::Snapshot;
use super::stored::StoredHeight;
use crate::base::id::{Height, NodeId, Origin, Round};
use crate::base::time::Time;
use crate::consensus::blob::{Blob, BlobId};
use crate::consensus::block::{CertifiedBlock, ChainDigest, ModelDigest, Proposal};
use crate::consensus::genesis::Founding;
use crate::consensus::header::Header;
use crate::consensus::ledger::{Evidence, Segment, StoredSegment};
use crate::consensus::simplex::{Ballot, View};
use crate::learner::Change;
use crate::run::guard::Rollback;
use crate::run::manifest::Manifest;
use crate::sparse::gram::Comparison;
use crate::sparse::job::Job;
use crate::sparse::plan::Plan;
use crate::spsa::keeping_up::Lateness;
use crate::spsa::monna::job::JudgingJob;
use crate::subspace::audit::Score;
use crate::subspace::job::{Assignment, Trail};

/// An effect to be carried out, in order.
#[derive(Clone, Debug)]
pub enum Output {
    /// Write this to disk before anything after it takes effect.
    Record(Entry),
    /// Write this blob to disk before any later [`Entry`].
    Store(Blob),
    /// Read this blob from the disk, and answer with [`Input::Loaded`](super::Input::Loaded).
    Load(BlobId),
    /// Send a frame with a piece of a blob to a neighbor. It need not wait for the disk, and it may be dropped.
    SendPiece {
        /// The neighbor.
        to: NodeId,
        /// The frame's bytes.
        bytes: Vec<u8>,
    },
    /// Send a frame to a neighbor.
    Send {
        /// The neighbor.
        to: NodeId,
        /// The frame's bytes.
        bytes: Vec<u8>,
    },
    /// Hand a frame to a neighbor in the same process. This occurs only after [`Protocol::pass_frames`].
    ///
    /// [`Protocol::pass_frames`]: super::Protocol::pass_frames
    Pass {
        /// The neighbor.
        to: NodeId,
        /// The frame.
        frame: Passed,
    },
    /// Send a request to a neighbor.
    Request {
        /// The neighbor.
        to: NodeId,
        /// The request.
        request: Request,
    },
    /// Train a round of the sparse method, with all changes before this output.
    Train(Job),
    /// The script's next job is late. It is to take up to this number of steps after its last cut, instead of those of its job.
    TrainOn(crate::sparse::job::Delay, u16),
    /// The run pauses, because the scripts have ended their loops. The model has all changes before this output.
    Pause(crate::sparse::progress::Pause),
    /// Compute the Gram matrix of a decided round, and answer with [`Input::Compared`](super::Input::Compared). It needs no model,
    /// and should not wait for the trainer.
    Compare(Box<Comparison>),
    /// Measure projected gradients, with all changes before this output.
    Measure(Assignment),
    /// Call a black box, and answer with [`Input::Called`](super::Input::Called). As many calls as the
    /// node has workers run at once.
    Call(crate::search::Job),
    /// Move the *trailing model*: a second model that is two heights behind.
    Trail(Trail),
    /// Measure projected gradients with the trailing model. Audits repeat records with the model of their round.
    Repeat(Assignment),
    /// Probe along the momenta of members, and answer with [`Input::Judged`](super::Input::Judged).
    Judge(JudgingJob),
    /// Measure the distance between the model and the base model ([`crate::subspace::learning_rate`]).
    Distance,
    /// Measure the loss on the validation rows after these changes, and undo them ([`crate::run::stopping`]).
    Validate(Vec<Change>),
    /// Change the agreed model.
    Apply(Vec<Change>),
    /// Begin anew with the model after some certified heights. The caller fetches this model and its snapshot from a
    /// neighbor. Then it [restores](super::Protocol::restore) a new protocol from an [`Entry::Snapshot`]. If this
    /// fails, it reports [`Input::SyncFailed`](super::Input::SyncFailed).
    Skip {
        /// The neighbor.
        from: NodeId,
        /// Number of certified heights.
        certified: Height,
        /// The digest that voters have signed ([`crate::consensus::block::model_digest`]).
        model: ModelDigest,
        /// The headers for the new log's [`Entry::Snapshot`].
        handovers: Vec<Header>,
    },
    /// A neighbor broke the protocol.
    Misbehaved {
        /// The neighbor.
        peer: NodeId,
        /// What it did.
        offence: Offence,
    },
    /// A neighbor takes part in another run.
    Refused {
        /// The neighbor.
        peer: NodeId,
        /// The manifest of its run.
        manifest: Box<Manifest>,
        /// How that run has started, if it has.
        start: Option<Start>,
    },
    /// News for people, logs and metrics.
    Event(Event),
}

/// An entry of the node's log on disk.
#[derive(Clone, Debug, PartialEq, bincode::Encode, bincode::Decode)]
pub enum Entry {
    /// The founders, as the run's key signed them.
    Founded(Founding),
    /// This node's own segment of a height, before it is sent.
    Own {
        /// The height.
        height: u64,
        /// The signed prefix.
        segment: Segment,
    },
    /// A proposal, before this node votes for it.
    Backed {
        /// The height.
        height: u64,
        /// The proposal.
        proposal: Arc<Proposal>,
        /// The segments of other members that the set counts. After a restart, this node must still hold exactly these
        /// records. It may be the only node that has them.
        segments: Vec<(Origin, Arc<StoredSegment>)>,
        /// Proofs of equivocation in it.
        evidence: Vec<Evidence>,
    },
    /// This node's own ballot in a decision, before it is sent.
    Broadcast {
        /// The height.
        height: u64,
        /// The ballot.
        ballot: Ballot,
    },
    /// The first entry of a log whose older history was dropped. The headers are those of all earlier heights that
    /// changed the voters.
    Snapshot(Box<Snapshot>, Vec<Header>),
    /// A certified height without a verdict or a decision. Only logs of released protocols have it.
    Certified(CertifiedBlock),
    /// Other voters' ballots in a decision, before this node says something that follows from them. After a restart, nobody
    /// else may be there to repeat them.
    Heard {
        /// The height.
        height: u64,
        /// The voters with their ballots.
        ballots: Vec<(Origin, Ballot)>,
    },
    /// A certified height with its verdict. Only logs of protocols 22 to 25 have it.
    Judged(StoredHeight),
    /// A certified height, with what it has decided.
    Decided(StoredHeight, Arc<Decision>),
    /// The point that a black box's search has reached. It comes before its height's
    /// [`Entry::Decided`]. It is as large as the model, so a log need keep only the last one.
    Point {
        /// The height.
        height: u64,
        /// The model's coordinates after it.
        coordinates: Vec<f64>,
    },
}

/// What a neighbor did wrong.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Offence {
    /// Bytes that are not a frame. The connection is closed at once.
    #[error("no frame: {0}")]
    Undecodable(String),
    /// A statement that is not signed by the node it names, or that breaks a limit.
    #[error("a statement that cannot be: {0}")]
    InvalidStatement(String),
    /// A history that its certificates do not cover.
    #[error("a history that its certificates do not cover: {0}")]
    FalseHistory(String),
}

/// The exchanges that a node has begun with a neighbor.
#[derive(Clone, Copy, Debug)]
pub struct EdgeCount {
    /// The neighbor.
    pub peer: NodeId,
    /// How often this node's clock for the edge fired.
    pub fired: u64,
    /// How many of these exchanges were completed.
    pub completed: u64,
}

/// What happened so far, for people and metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Add, Serialize, Deserialize)]
#[serde(default)]
pub struct Stats {
    /// Slots filled.
    #[serde(skip)]
    pub slots: u64,
    /// Those without a finite value.
    #[serde(skip)]
    pub failed: u64,
    /// Forward passes of minibatches, including those of audits.
    #[serde(skip)]
    pub forward: u64,
    /// Backward passes.
    #[serde(skip)]
    pub backward: u64,
    /// Records of other members that were accepted for the first time, without abstentions.
    pub accepted: u64,
    /// Bytes of these records.
    #[serde(skip)]
    pub accepted_bytes: u64,
    /// Records received again.
    pub duplicates: u64,
    /// Bytes of all frames sent.
    pub bytes_sent: u64,
    /// How many of them were ballots, and the proposals that ballots name.
    #[serde(skip)]
    pub agreement_bytes: u64,
    /// Bytes of all frames received.
    pub bytes_received: u64,
    /// Exchanges begun.
    pub exchanges: u64,
    /// Time without anything to measure, while the run was on.
    #[serde(skip)]
    pub idle: Time,
    /// Time since the run started, until it was finished here.
    #[serde(skip)]
    pub running: Time,
    /// Rounds that were closed without enough records, because the patience time was over.
    pub impatient: u64,
    /// Frames and statements that broke the protocol.
    pub offences: u64,
    /// Ballots signed: votes, skips and finals.
    pub ballots: u64,
    /// This node's own records that came too late to be certified.
    pub dropped: u64,
    /// Assignments of other members that this node repeated.
    pub audits: u64,
    /// Passes for these assignments, forward and backward.
    #[serde(skip)]
    pub audit_passes: u64,
    /// Time for probes along the momenta of others.
    #[serde(skip)]
    pub judging: Time,
    /// Signatures of other nodes that were checked.
    #[serde(skip)]
    pub signatures: u64,
    /// Signed segments and ballots that were new here. Without a common cache, each costs a signature.
    #[serde(skip)]
    pub statements: u64,
    /// Bytes of blobs that were read from the disk for neighbors.
    #[serde(skip)]
    pub loaded: u64,
}

/// News for people, logs and metrics.
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    /// The founders are known.
    Started {
        /// Members of the first roster.
        members: usize,
    },
    /// This node became a member.
    Joined {
        /// The height its records count from.
        height: Height,
    },
    /// This node has given up its vote.
    Left,
    /// The run's creator has removed this member.
    Removed(NodeId),
    /// The voters changed.
    Elected {
        /// The voters from the next height on, by seniority.
        voters: Vec<NodeId>,
    },
    /// A round was closed tentatively.
    Closed {
        /// The round.
        round: Round,
        /// Whether it was closed without enough records, because the patience time was over.
        impatient: bool,
    },
    /// A height was certified.
    Certified {
        /// The height.
        height: Height,
        /// The view in which it was decided. Every view before it took too long.
        view: View,
        /// Records in it.
        records: u64,
        /// The digest chain after it.
        digest: ChainDigest,
    },
    /// A neighbor has another history: something is broken, or more voters are faulty than the run tolerates.
    Differs {
        /// The neighbor.
        peer: NodeId,
        /// The certified heights after which the histories differ.
        height: Height,
    },
    /// This node cannot measure until something comes from other nodes.
    Stalled {
        /// What this node waits for.
        reason: String,
    },
    /// This node measures again.
    Resumed,
    /// An origin contradicted itself.
    Equivocation {
        /// The origin's identity.
        origin: NodeId,
        /// The height.
        height: Height,
    },
    /// Audits found that an origin's bytes are not measurements.
    Convicted {
        /// The origin's identity.
        origin: NodeId,
        /// The height from which on its records do not count.
        from: Height,
        /// What the audits say.
        score: Score,
    },
    /// A member of a search is excluded, because others have repeated its calls and found other values.
    OtherFunction {
        /// The member.
        member: NodeId,
        /// The last such value that it has sent.
        sent: f64,
        /// What the others have found.
        found: f64,
    },
    /// Audits found that a member's reports on the others' momenta are false. They no longer count.
    Discredited {
        /// The member.
        judge: NodeId,
    },
    /// The suspected members have changed.
    Suspected {
        /// All members that are suspected now.
        origins: Vec<NodeId>,
        /// The height in which their records have no weight.
        from: Height,
    },
    /// The loss became far worse, and the run has returned to an earlier model.
    RolledBack(Rollback),
    /// Exchanges take so long that one machine alone would do as well. This is the plan of the last round.
    TooSlow(Plan),
    /// This node's last records have all come too late, so it measures only now and then.
    TooLate(Lateness),
    /// This member trains on the same minibatches as this node, so it adds little.
    SameMinibatches(NodeId),
    /// This member's script has begun with other seeds than this node's, so they may split their rows differently.
    OtherSeeds(NodeId),
    /// This node fetches certified history from a neighbor.
    CatchingUp {
        /// Heights certified here.
        certified: u64,
        /// Heights certified at the neighbor.
        target: u64,
        /// The neighbor.
        from: NodeId,
    },
    /// All rounds are certified.
    Finished {
        /// The digest chain after the last height.
        digest: ChainDigest,
    },
}

impl Entry {
    /// Its block, if it is a certified height.
    pub fn block(&self) -> Option<&CertifiedBlock> {
        match self {
            Entry::Certified(block)
            | Entry::Decided(StoredHeight { block, .. }, _)
            | Entry::Judged(StoredHeight { block, .. }) => Some(block),
            _ => None,
        }
    }

    /// The certified height that it is, as neighbors get it. They derive its decision themselves.
    pub fn into_height(self) -> Option<StoredHeight> {
        match self {
            Entry::Certified(block) => Some(block.into()),
            Entry::Judged(height) | Entry::Decided(height, _) => Some(height),
            _ => None,
        }
    }
}
