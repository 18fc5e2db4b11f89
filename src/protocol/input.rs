//! What comes into the protocol.

use super::in_process::Passed;
use super::message::Response;
use crate::base::id::NodeId;
use crate::base::time::Time;
use crate::consensus::blob::{Blob, BlobId};
use crate::consensus::block::ModelDigest;
use crate::consensus::ticket::Revocation;
use crate::sparse::gram::Gram;
use crate::sparse::job::Trained;
use crate::spsa::monna::opinion::Opinions;
use crate::subspace::job::Assignment;
use crate::subspace::learning_rate::Distance;

/// An event from outside.
#[derive(Clone, Debug)]
pub enum Input {
    /// The time returned by `deadline` has come. At any other time this input is harmless.
    Wake,
    /// A link to a neighbor is usable.
    Connected(NodeId),
    /// The link to a neighbor is gone.
    Disconnected(NodeId),
    /// A neighbor's frame.
    Frame {
        /// The neighbor, as authenticated by the transport.
        from: NodeId,
        /// The frame's bytes.
        bytes: Vec<u8>,
    },
    /// A neighbor's frame that never left the process; see [`Protocol::pass_frames`].
    ///
    /// [`Protocol::pass_frames`]: super::Protocol::pass_frames
    Passed {
        /// The neighbor.
        from: NodeId,
        /// The frame.
        frame: Passed,
    },
    /// A frame to this neighbor could not be handed to the link.
    NotSent(NodeId),
    /// The projected gradients of an assignment that was asked for.
    Gradients {
        /// The assignment.
        assignment: Assignment,
        /// By slot. A value that is not finite is an abstention.
        grads: Vec<f64>,
    },
    /// The result of [`Output::Call`](super::Output::Call).
    Called {
        /// The job's id.
        id: crate::search::JobId,
        /// The function's value. NaN if it has given none.
        value: f64,
    },
    /// The result of [`Output::Train`](super::Output::Train).
    Trained(Trained),
    /// The result of [`Output::Compare`](super::Output::Compare).
    Compared(Gram),
    /// The answer to [`Output::Load`](super::Output::Load).
    Loaded {
        /// The blob that was asked for.
        id: BlobId,
        /// `None` if it is not on the disk.
        blob: Option<Blob>,
    },
    /// The distance between the model and the base model. It is not finite if it is not known.
    Distance(Distance),
    /// The loss on the validation rows. `None` if this node has none of them.
    Validated(Option<f64>),
    /// The result of [`Output::Judge`](super::Output::Judge).
    Judged(Opinions),
    /// The mean time of a row whose result is not in the objective's cache yet.
    UncachedRow(Time),
    /// The [digest](crate::consensus::block::model_digest) of the finished run's model and its
    /// [snapshot](super::Snapshot::of_end). The caller can send both to neighbors from now on.
    Result(ModelDigest),
    /// The node's script goes on after the end of a loop, or exits.
    Progress(crate::sparse::progress::Progress),
    /// A neighbor's answer to a request; `None` when none came.
    Response {
        /// The neighbor.
        from: NodeId,
        /// The answer.
        response: Option<Response>,
    },
    /// What [`Output::Skip`](super::Output::Skip) asked for could not be fetched from this neighbor.
    SyncFailed {
        /// The neighbor.
        from: NodeId,
    },
    /// Give up this node's vote for good, if another member can take over, and measure nothing more. If a member is named, it
    /// gets the vote.
    Leave(Option<NodeId>),
    /// Measure nothing more, and let this node's vote rest until it works again.
    Withdraw,
    /// Ask the voters to withdraw these tickets, and to remove these members.
    Revoke(Vec<Revocation>),
    /// Measure nothing more, but keep exchanging.
    StopMeasuring,
    /// Whether this node only follows from now on. Then it abstains, passes on few records, and still votes.
    Follow(bool),
    /// Neither decide nor fetch a height for this time. If the other voters do the same, the run becomes slower.
    Rest(Time),
}
