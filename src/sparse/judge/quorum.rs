//! The first principle: a round counts only if its [references](crate::aggregation::quorum) outvote the tolerated liars.

use super::{Direction, Memory, Round, STRIKES_MAX};
use crate::aggregation::quorum::{Duty, References};
use crate::base::id::Origin;
use crate::consensus::voters::faulty_of;
use crate::sparse::finding::Finding;
use crate::sparse::update::SENDERS_MAX;

/// What has come from a member in a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sent {
    /// It has taken no steps, or is late with them.
    Nothing,
    /// It has taken steps, and was not asked for a record.
    Steps,
    /// Its steps have led to numbers that cannot be sent.
    Failure,
    /// Its record.
    Record,
}

/// The members that make a round's quorum. A round waits for them, and is void without them.
pub fn quorum(
    duty: &Duty,
    sent: impl Fn(Origin) -> Sent,
    memory: impl Fn(Origin) -> Memory,
) -> Option<References> {
    // A member that keeps failing must not end the others' rounds. If all fail, the run needs their losses for a rollback.
    let do_all_fail = duty.members.iter().all(|origin| sent(*origin) != Sent::Record);
    let has_sent = |origin| match sent(origin) {
        Sent::Nothing => false,
        Sent::Failure => do_all_fail || memory(origin).finding != Some(Finding::Empty),
        Sent::Steps | Sent::Record => true,
    };
    let may_stand_in = |own: Memory| {
        own.finding.is_none()
            && (own.disputes < STRIKES_MAX || own.direction == Direction::Accepted)
    };
    duty.references(has_sent, |a, b| may_stand_in(memory(a)) && may_stand_in(memory(b)))
}

/// The quorum's members with records. An empty record would clip all others to nothing, so it counts only if it may be the honest one.
pub(super) fn references(round: &Round<'_>, memory: &[Memory]) -> Option<References> {
    let find = |takes_steps: bool, takes_empty: bool| {
        let sent = |origin| match round.claim(origin) {
            own if own.steps == 0 => Sent::Nothing,
            own if takes_steps && !own.is_drawn => Sent::Steps,
            own if own.record.is_some() && (takes_empty || round.norm(origin) > 0.0) => {
                Sent::Record
            }
            _ => Sent::Nothing,
        };
        let mut found = quorum(round.duty, sent, |origin| memory[origin.index()])?;
        found.origins.extend(found.stand_in);
        found.origins.retain(|origin| sent(*origin) == Sent::Record);
        found.faulty = found.faulty.min(faulty_senders(round));
        (found.origins.len() > 2 * found.faulty).then_some(found)
    };
    let takes_empty = round.duty.faulty() > 0 || round.are_all_empty();
    find(true, false).or_else(|| find(false, false)).or_else(|| find(true, takes_empty))
}

/// How many of a round's records may be false. In a large run, they are a sample of the members.
pub(super) fn faulty_senders(round: &Round<'_>) -> usize {
    faulty_of(round.duty.members.len().min(SENDERS_MAX), round.duty.tolerance)
}
