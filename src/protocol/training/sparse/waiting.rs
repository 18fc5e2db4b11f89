//! How long a round waits for records.
//!
//! It expects those of the members that were in the last round, and have not withdrawn. It ends when all of them are here, or a *grace time* after two
//! thirds. In a run of four or more, these are two thirds of all recent members, so that a fast liar cannot end rounds alone. A member
//! that has missed a round must be on time for a while before anybody waits for it again. So one that withholds its record, or sends it slowly, delays the run once.
//!
//! With overlap, nobody is idle meanwhile. So a round lasts its planned time unless all recent members are here, and slow ones get a chance. It
//! also waits for records in transit.
//!
//! A round without references would be void ([`crate::aggregation::quorum`]). So it waits for them, however long members pause,
//! unless all members are here already. Only at the end of a run or of the scripts' loops, it does not wait for members that are away.

use std::collections::BTreeMap;

use super::agreed::{Agreed, SparseRules};
use super::commitment::Commitment;
use super::timing::{Exchange, Observed};
use crate::base::id::Origin;
use crate::base::time::Time;
use crate::protocol::method::Context;
use crate::protocol::rules::MethodRules;
use crate::run::manifest::Manifest;
use crate::sparse::judge::{COMPARED_MIN, Memory, Sent, quorum};
use crate::sparse::progress::Stage;

/// The grace time, as a part of the round's time so far. Two round trips and the shortest time of a busy machine are added.
const GRACE: f64 = 0.25;
const GRACE_MIN_S: f64 = 0.02;

/// Nobody else has the rows of a member with a file of its own. So rounds wait this long for it.
const OWN_FILES_GRACE_S: f64 = 1.0;

/// Without two thirds of the records, a round ends when nothing has come for this multiple of its usual time.
const PATIENCE: f64 = 2.0;

/// A round that cannot count ends after this time. So the run's time goes on, and members that are gone lapse.
const EMPTY_PATIENCE: Time = Time::from_millis(600_000);

/// After its n-th miss, a member must be on time in 4ⁿ rounds. This is the largest n.
const MISSES_MAX: u32 = 5;

/// The shortest grace time of a run, in seconds.
pub(super) fn grace_min_s(manifest: &Manifest) -> f64 {
    if manifest.schema.is_some() { OWN_FILES_GRACE_S } else { GRACE_MIN_S }
}

/// Whether a round lasts its planned time, and then awaits each record in transit. With overlap, nobody is idle meanwhile.
fn awaits_transfers(Context { run, .. }: Context<'_>) -> bool {
    run.rules.manifest.has_overlap()
}

/// What a node sees of a round.
#[derive(Clone, Copy, Debug)]
struct Arrivals {
    /// The number of senders whose commitments are here, with their records.
    here: usize,
    /// The number of senders that were in the last round, and in one of the last few.
    expected: usize,
    recent: usize,
    /// Whether all senders are here for which the round waits.
    has_awaited: bool,
    /// Whether the round has enough records to count, or needs none.
    has_work: bool,
    /// Whether a node comes or leaves.
    changes_members: bool,
    /// Whether this node has signed for the round before a restart, without a record. Then it can send none, however long it waits.
    signed_before_restart: bool,
    /// Whether this node still takes its steps.
    is_training: bool,
    /// Whether the run knows how long a step takes.
    is_timed: bool,
    /// Whether some scripts take fewer steps, because they are short.
    is_paced: bool,
    /// When a download last moved.
    moved_at: Time,
}

/// The times by which a node waits.
#[derive(Clone, Copy, Debug)]
struct Times {
    /// The steps of the round.
    round_s: f64,
    round_trip_s: f64,
    /// What the grace time has besides its part of the round and two round trips.
    slack_s: f64,
    /// The shortest wait for a round that lacks records.
    patience_min: Time,
    /// How long the round lasts while a recent member is missing, even if it is not awaited.
    lingering_s: f64,
}

/// The clock of a round.
#[derive(Clone, Copy, Debug, Default)]
struct Clock {
    /// When the round began here.
    since: Time,
    /// When a sender last arrived, and how many were here then.
    arrived_at: Time,
    arrived: usize,
    /// When the grace time ends, once it has begun.
    grace_due: Option<Time>,
}

impl Clock {
    /// When the round ends, unless more arrives. `None`: time alone does not end it while this node trains.
    fn due(&mut self, round: Arrivals, times: Times, now: Time) -> Option<Time> {
        if round.here > self.arrived {
            (self.arrived_at, self.arrived) = (now, round.here);
        }
        let all = if round.recent >= COMPARED_MIN { round.recent } else { round.expected };
        let is_enough = round.has_work && 3 * round.here >= 2 * all;
        if round.is_training && (!round.has_work || (!is_enough && !round.is_timed)) {
            return None;
        }
        let Times { round_s, round_trip_s, slack_s, patience_min, lingering_s } = times;
        if is_enough && round.has_awaited {
            let lingering_s = if round.here < round.recent { lingering_s } else { 0.0 };
            return Some(now.max(self.since + Time::from_secs_f64(lingering_s)));
        }
        let passed_s = now.since(self.since).as_secs_f64().min(4.0 * round_s + 1.0);
        let grace = Time::from_secs_f64(GRACE * passed_s + 2.0 * round_trip_s + slack_s);
        let patience =
            patience_min.max(Time::from_secs_f64(PATIENCE * round_s + 8.0 * round_trip_s));
        // Short scripts are done early. That must not shorten the others' time.
        let from =
            now.max(self.since + Time::from_secs_f64(if round.is_paced { round_s } else { 0.0 }));
        self.grace_due = is_enough.then(|| self.grace_due.unwrap_or(from + grace));
        self.grace_due.or(Some(
            match round.has_work || round.changes_members || round.signed_before_restart {
                true => self.arrived_at.max(round.moved_at) + patience,
                false => self.since + EMPTY_PATIENCE.max(patience),
            },
        ))
    }
}

#[derive(Default)]
pub(super) struct Waiting {
    clock: Clock,
    completed_at: Option<Time>,
    /// When time alone ends the round.
    pub(super) due: Option<Time>,
    /// The members that the round has waited for.
    awaited: Vec<Origin>,
    /// The members that have missed rounds.
    late: BTreeMap<Origin, Late>,
    /// The last height for which this node has signed before a restart.
    pub(super) recovered: Option<u64>,
    /// Whether this node's script does not wait for rounds. Then these wait only briefly for other scripts, and hold against a member only
    /// a record that does not arrive.
    pub(super) is_hurried: bool,
}

#[derive(Default)]
struct Late {
    misses: u32,
    /// The number of rounds in which it must still be on time.
    owed: u32,
}

impl Waiting {
    pub(super) fn begin(&mut self, now: Time) {
        let clock = Clock { since: now, arrived_at: now, ..Clock::default() };
        let (late, recovered) = (std::mem::take(&mut self.late), self.recovered);
        *self =
            Waiting { clock, late, recovered, is_hurried: self.is_hurried, ..Waiting::default() };
    }

    /// Whether a member has missed rounds again and again.
    pub(super) fn is_too_late(&self, origin: Origin) -> bool {
        self.late.get(&origin).is_some_and(|late| late.misses > 1)
    }

    pub(super) fn complete(&mut self, now: Time) {
        (self.completed_at, self.due) = (Some(now), None);
    }

    /// Whether the lowest open height has waited long enough. Its steps take `round_s` seconds.
    pub(super) fn is_over(
        &mut self,
        node: Context<'_>,
        round_s: f64,
        is_training: bool,
        now: Time,
    ) -> bool {
        let (config, grace_min_s) = (&node.run.config, grace_min_s(&node.run.rules.manifest));
        // With overlap, members cut after the step that they are in.
        let plan =
            node.deciding.state().last_plan().filter(|_| node.run.rules.manifest.has_overlap());
        let step_s = plan.map_or(0.0, |plan| plan.timing.step_s.into());
        let times = Times {
            lingering_s: if plan.is_some() && !node.deciding.state().stage().is_paused() {
                round_s
            } else {
                0.0
            },
            round_s,
            round_trip_s: node.neighbors.round_trip_s(),
            slack_s: if config.is_lockstep {
                config.patience.as_secs_f64()
            } else {
                grace_min_s + step_s
            },
            patience_min: config.patience.max(Time::from_secs_f64(2.0 * grace_min_s)),
        };
        let due = self.look(node, is_training).and_then(|round| self.clock.due(round, times, now));
        self.due = due;
        due.is_some_and(|due| due <= now)
    }

    /// What is here of the lowest open height, unless that is complete.
    fn look(&mut self, node: Context<'_>, is_training: bool) -> Option<Arrivals> {
        let Context { run, deciding, blobs, .. } = node;
        let (state, height) = (deciding.state(), deciding.certified());
        let settings = deciding.settings(height).filter(|_| !deciding.is_complete(height))?;
        let (round, ledger) = (settings.sparse(), deciding.ledger(height)?);
        let named = SparseRules.blobs(settings, ledger);
        let lacks_blob = |origin: Origin| {
            named.iter().any(|(of, id)| *of == origin && deciding.blobs.get(id).is_none())
        };
        let is_here = |origin: &Origin| {
            (ledger.len_of(*origin) > 0 && !lacks_blob(*origin))
                || ledger.evidence().contains_key(origin)
        };
        let senders = || round.senders.iter().copied();
        let has_withdrawn = |origin| awaits_transfers(node) && state.voters().is_resting(origin);
        let expected = senders().filter(|origin| {
            state.was_present(*origin)
                && !state.is_excluded(*origin, height)
                && !has_withdrawn(*origin)
        });
        let is_punctual = |origin: &Origin| self.late.get(origin).is_none_or(|late| late.owed == 0);
        let awaits_transfers = awaits_transfers(node);
        let has_signed = |origin: &Origin| ledger.len_of(*origin) > 0;
        let awaited = senders().filter(|origin| {
            expected.clone().any(|own| own == *origin)
                || (awaits_transfers && has_signed(origin) && !state.is_excluded(*origin, height))
        });
        let awaited = Vec::from_iter(awaited.filter(is_punctual));
        self.awaited = awaited
            .iter()
            .copied()
            .filter(|origin| !self.is_hurried || has_signed(origin))
            .collect();
        let here = senders().filter(is_here).count();
        // A round need not have a record after a rollback, or if a node comes or leaves that may be the only one to train.
        let changes_members = deciding.has_newcomer() || deciding.has_leaving_voter();
        let agreed = Agreed::new(&run.rules.manifest, state);
        let steps = |origin: Origin| Some(Commitment::of(ledger, origin)?.steps);
        let has_record =
            |origin: Origin| named.iter().any(|(of, _)| *of == origin) && !lacks_blob(origin);
        // Nor if a script has taken its steps, and they led to numbers that cannot be sent.
        let has_tried = |origin: Origin| {
            Commitment::of(ledger, origin).is_some_and(|own| own.steps > 0 && own.root.is_none())
        };
        let is_for_members = changes_members && here > 0;
        let has_records = || {
            if !agreed.manifest.has_references() {
                let has_sent = |origin| {
                    has_record(origin) || (agreed.manifest.has_scripts() && has_tried(origin))
                };
                return is_for_members || senders().any(has_sent);
            }
            let (attendance, duty) = agreed.on_duty(settings, steps);
            let sent = |origin| match steps(origin).unwrap_or(0) {
                0 => Sent::Nothing,
                _ if !round.senders.contains(&origin) => Sent::Steps,
                _ if has_record(origin) => Sent::Record,
                _ if has_tried(origin) => Sent::Failure,
                _ => Sent::Nothing,
            };
            let memory = |origin| Memory {
                finding: state.attendance_of(origin).ongoing(),
                ..agreed.member(origin).memory
            };
            let is_closing = matches!(state.stage(), Stage::Closing(_));
            let has_worked = |origin: &Origin| has_record(*origin) || has_tried(*origin);
            (is_for_members && duty.members.is_empty())
                || (duty.members.iter().all(is_here) && duty.members.iter().any(has_worked))
                || ((is_closing || agreed.is_ending(&attendance, &duty))
                    && expected.clone().all(|origin| is_here(&origin)))
                || quorum(&duty, sent, memory).is_some()
        };
        Some(Arrivals {
            here,
            expected: if awaits_transfers { self.awaited.len() } else { expected.clone().count() },
            recent: senders().filter(|origin| agreed.was_seen(*origin)).count(),
            has_awaited: awaited.iter().all(is_here),
            has_work: if agreed.is_paused() {
                here > 0
            } else {
                !agreed.has_steps(settings) || has_records()
            },
            is_paced: awaits_transfers
                || state.outlook().is_some_and(|outlook| outlook.round_steps_min > 1),
            changes_members,
            signed_before_restart: self.recovered == Some(height)
                && !deciding.origin(&run.me).is_some_and(has_record),
            is_training,
            is_timed: round.plan.timing.step_s != 0.0,
            moved_at: blobs.moved_at(),
        })
    }

    /// How long the exchange took, in the round that was certified just now. `None` if this node has not waited for it.
    pub(super) fn exchange(&self, node: Context<'_>, now: Time) -> Option<Exchange> {
        let decision_s = now.since(self.completed_at?).as_secs_f64();
        Some(Observed::of_last_round(node, decision_s)?.exchange())
    }

    /// Notes who was on time in the round that was certified just now, and begins the next one.
    pub(super) fn commit(&mut self, node: Context<'_>, now: Time) {
        let state = node.deciding.state();
        let is_lenient = self.is_hurried;
        self.late.retain(|origin, Late { owed, .. }| {
            let is_present = state.was_present(*origin);
            *owed = owed.saturating_sub((is_present || is_lenient).into());
            origin.index() < state.roster().len() && !(is_present && is_lenient)
        });
        for origin in self.awaited.iter().filter(|origin| !state.was_present(**origin)) {
            let Late { misses, owed } = self.late.entry(*origin).or_default();
            *misses = (*misses + 1).min(MISSES_MAX);
            // A late cut is first sent in the middle of a round.
            *owed = if is_lenient && *misses == 1 {
                0
            } else {
                4_u32.pow(*misses - u32::from(is_lenient))
            };
        }
        self.begin(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMES: Times = Times {
        round_s: 4.0,
        round_trip_s: 0.25,
        slack_s: 0.5,
        lingering_s: 0.0,
        patience_min: Time::from_millis(1_500),
    };

    /// Three of four members are here.
    const ROUND: Arrivals = Arrivals {
        here: 3,
        expected: 4,
        recent: 4,
        has_awaited: false,
        has_work: true,
        changes_members: false,
        signed_before_restart: false,
        is_training: false,
        is_timed: true,
        is_paced: false,
        moved_at: Time::ZERO,
    };

    fn due_s(clock: &mut Clock, round: Arrivals, now_s: f64) -> Option<f64> {
        clock.due(round, TIMES, Time::from_secs_f64(now_s)).map(Time::as_secs_f64)
    }

    /// The round is seen after 4 s. The grace time is then 1 + 0.5 + 0.5 s, and the patience 8 + 2 s.
    #[test]
    fn a_round_ends_by_what_is_here() {
        let (few, empty) = (Arrivals { here: 2, ..ROUND }, Arrivals { has_work: false, ..ROUND });
        let alone = Arrivals { here: 1, expected: 1, has_awaited: true, ..ROUND };
        for (case, round, due) in [
            ("all awaited", Arrivals { has_awaited: true, ..ROUND }, Some(4.0)),
            ("two thirds", ROUND, Some(6.0)),
            ("two thirds, while training", Arrivals { is_training: true, ..ROUND }, Some(6.0)),
            ("fewer", few, Some(14.0)),
            (
                "fewer, and a download",
                Arrivals { moved_at: Time::from_millis(5_000), ..few },
                Some(15.0),
            ),
            ("fewer, while training", Arrivals { is_training: true, ..few }, Some(14.0)),
            (
                "fewer, in the first steps",
                Arrivals { is_training: true, is_timed: false, ..few },
                None,
            ),
            ("a fast member of four", alone, Some(14.0)),
            ("the last one of three", Arrivals { recent: 3, ..alone }, Some(4.0)),
            ("no record", empty, Some(600.0)),
            ("no record, while training", Arrivals { is_training: true, ..empty }, None),
            (
                "no record, after a restart",
                Arrivals { signed_before_restart: true, ..empty },
                Some(14.0),
            ),
            ("no record, and a newcomer", Arrivals { changes_members: true, ..empty }, Some(14.0)),
        ] {
            assert_eq!(due_s(&mut Clock::default(), round, 4.0), due, "{case}");
        }
    }

    #[test]
    fn arrivals_prolong_the_patience_but_not_the_grace_time() {
        let (mut clock, seven) = (Clock::default(), Arrivals { expected: 7, recent: 7, ..ROUND });
        let dues = [(1, 1.0), (1, 2.0), (2, 3.0), (5, 4.0), (6, 5.0)]
            .map(|(here, now_s)| due_s(&mut clock, Arrivals { here, ..seven }, now_s).unwrap());
        assert_eq!(dues, [11.0, 11.0, 13.0, 6.0, 6.0]);
    }
}
