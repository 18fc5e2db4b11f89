//! What the protocol asks of a member in a round, and what it gets back.

use super::fragment::Fragment;
use super::plan::Plan;
use super::progress::Progress;
use super::ratings::Ratings;
use crate::base::id::{NodeId, Round};
use crate::consensus::blob::Blob;

/// Merge the last round's result into the member's weights, take steps, and *cut*: make a record of the plan's fragment.
///
/// With overlap, the member has trained since its last cut, and these steps belong to this round.
#[derive(Clone, Debug, PartialEq)]
pub struct Job {
    /// The round. It determines the groups and the minibatches.
    pub round: Round,
    /// This node.
    pub owner: NodeId,
    /// The plan of the round.
    pub plan: Plan,
    /// The fewest steps between the member's last cut and this one.
    pub steps: u16,
    /// The most steps that it takes after this cut, until its next job.
    pub ahead: u16,
    /// The most steps that it takes from its last cut to the end of the run.
    pub steps_left: u64,
    /// The part of the model whose steps it adds to its residual. That is the plan's fragment, or all if it has missed another one.
    pub cut: Fragment,
    /// The learning rate, before the plan's schedule.
    pub learning_rate: f64,
    /// Whether this member sends a record in this round.
    pub sends: bool,
    /// What became of its last round.
    pub last: LastRecord,
    /// The [overshoot](super::outcome::SparseOutcome::overshoot) of its record in the run's last round.
    pub overshoot: f64,
    /// The records of that round, by sender, if this member is to rate them.
    pub rated: Vec<Option<Blob>>,
    /// The norm that the other members' last records lead to expect of this one, while any of these members is there.
    pub usual_norm: Option<f32>,
    /// This member's number in the roster.
    pub member: u16,
    /// Whether no other member is expected to send.
    pub is_alone: bool,
    /// The factor of the record, if the member's script is short ([`Outlook::weight`](super::progress::Outlook::weight)). Then the record
    /// stands for all steps of the plan.
    pub weight: Option<f32>,
    /// Whether most scripts are far behind the fastest one. Their records are noise to it at its end, and grow with its own. So nobody
    /// orthogonalizes then.
    pub are_most_behind: bool,
    /// Whether the run is about to pause, because the scripts end their loops.
    pub is_pause_near: bool,
    /// Whether the member's last cut came too late for its round. Then it neither merges nor trains, and makes this round's record from its
    /// residual at once. That cut had the whole model.
    pub resends: bool,
    /// The steps of its script that the run still lacks.
    pub backlog: Backlog,
}

/// The steps of a script that are in its weights, and not yet in the agreed model. It has taken them while the run stood still, or was slower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backlog {
    /// Those that no commitment has claimed.
    pub steps: u64,
    /// Those that no record of this round's fragment has carried.
    pub unsent: u64,
    /// The most that any slice lacks.
    pub unsent_max: u64,
    /// Those by which its claims are ahead of the run.
    pub lead: u64,
    /// Those that the others had not seen when they computed the update that it merges now. It is zero unless all of them are far behind.
    pub unseen: u64,
    /// The most that the run takes from it in this round.
    pub taken_max: u16,
}

impl Backlog {
    /// That of a member which never gets ahead of the run.
    pub const NONE: Backlog =
        Backlog { steps: 0, unsent: 0, unsent_max: 0, lead: 0, unseen: 0, taken_max: u16::MAX };

    /// The steps that a record can carry. It has a fragment's steps of a whole pass over the model.
    pub fn carried_max(&self, plan: &Plan) -> u64 {
        u64::from(plan.fragment.count()) * u64::from(self.taken_max.max(1))
    }
}

/// How late the next job of a script is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delay {
    /// Waiting for it would slow the script down.
    Short,
    /// The run stands still.
    Standstill,
    /// It is too late even for a script that has ended its loop, and waits for the last model.
    TooLong,
    /// The command has given up waiting for it: the run stands still, and the script waits for nothing.
    Endless,
}

impl Job {
    /// The most steps that the member takes after this job's cut, if the round has had `steps`.
    pub fn steps_ahead(&self, steps: u16) -> u16 {
        self.steps_left.saturating_sub(steps.into()).min(self.ahead.into()) as u16
    }
}

/// What became of a member's last round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastRecord {
    /// Its record is in the agreed model.
    Counted,
    /// It is not, so the others still do not know what it said.
    Unsent,
    /// It was left out as wrong. So the residual is dropped.
    Refused,
    /// The agreed model has become another one, so the member begins anew.
    Void,
}

/// The result of a [`Job`].
#[derive(Clone, Debug, PartialEq)]
pub struct Trained {
    /// The job's round.
    pub round: Round,
    /// The number of steps since the last cut.
    pub steps: u16,
    /// The record, if one was asked for and the member's numbers are finite.
    pub record: Option<Blob>,
    /// How the job's rated records agree with this member's residual.
    pub ratings: Ratings,
    /// Whether the agreed model has [harmed](crate::sparse::harm) it.
    pub is_harmed: bool,
    /// What a member knows that takes steps without the protocol: with a script, or with overlap.
    pub own_loop: Option<LoopReport>,
}

/// What a member's own loop says about a round.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct LoopReport {
    /// How long its steps took. It is infinite if that is not known.
    pub seconds: f64,
    /// How long the node has worked on the last update and on this record, while the loop went on. In seconds.
    pub node_s: f64,
    /// How long the loop itself has copied weights, in seconds.
    pub copying_s: f64,
    /// A hash of a minibatch, by which members notice that they train on the same ones. Zero if it is not known.
    pub minibatch: u32,
    /// A hash of the seeds with which its script has begun. Zero if it is not known.
    pub seeds: u16,
    /// How far the loop is, if it says so.
    pub progress: Option<Progress>,
    /// What its losses say about the model, if the run [watches them](crate::run::script_loss).
    pub verdict: Option<f32>,
    /// How far its loss has fallen, in percent. Zero if that is not known.
    pub gain: u8,
}
