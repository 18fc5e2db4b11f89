//! What the protocol asks of a member in a round, and what it gets back.

use super::monna::Ratings;
use super::plan::Plan;
use crate::base::id::{NodeId, Round};
use crate::consensus::blob::Blob;

/// Train from the agreed model, and make a record.
#[derive(Clone, Debug, PartialEq)]
pub struct Job {
    /// The round. It determines the groups and the minibatches.
    pub round: Round,
    /// This node.
    pub owner: NodeId,
    /// The plan of the round.
    pub plan: Plan,
    /// The number of steps that this member takes.
    pub steps: u16,
    /// The learning rate, before the plan's schedule.
    pub learning_rate: f64,
    /// Whether this member sends a record in this round.
    pub sends: bool,
    /// What became of its last round.
    pub last: Fate,
    /// The records of that round, by sender, if this member is to rate them.
    pub rated: Vec<Option<Blob>>,
    /// The group size of these records.
    pub rated_group_log2: u8,
    /// The norm that the other members' last records lead to expect of this one, while any of these members is there.
    pub usual_norm: Option<f32>,
    /// This member's number in the roster.
    pub member: u16,
    /// Whether no other member is expected to send.
    pub is_alone: bool,
}

/// What became of a member's last round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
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
    /// The number of steps that were taken.
    pub steps: u16,
    /// The record, if one was asked for and the member's numbers are finite.
    pub record: Option<Blob>,
    /// How the job's rated records agree with this member's residual.
    pub ratings: Ratings,
    /// What only a member with a loop of its own knows.
    pub own_loop: Option<LoopReport>,
}

/// What a member's own loop says about a round.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct LoopReport {
    /// How long its steps took. For the rest of the job's time, it has waited for the node.
    pub seconds: f64,
    /// A hash of a minibatch, by which members notice that they train on the same ones. Zero if it is not known.
    pub minibatch: u32,
}
