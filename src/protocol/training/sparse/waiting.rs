//! How long a round waits for records.
//!
//! It expects those of the members that were in the last round. It ends when all of them are here, or a *grace time* after two
//! thirds. In a run of four or more, these are two thirds of all recent members, so that a fast liar cannot end rounds alone. A member that has missed a round must be on time for a while before anybody waits for it again. So one that withholds its
//! record, or sends it slowly, delays the run once.

use std::collections::BTreeMap;

use crate::base::id::Origin;
use crate::base::time::Time;
use crate::protocol::method::Context;
use crate::run::manifest::Manifest;
use crate::sparse::commitment::Commitment;
use crate::sparse::monna::COMPARED_MIN;

/// The grace time, as a part of the round's time so far. Two round trips and the shortest time of a busy machine are added.
const GRACE: f64 = 0.25;
const GRACE_MIN_S: f64 = 0.02;

/// Nobody else has the rows of a member with a file of its own. So rounds wait this long for it.
const OWN_FILES_GRACE_S: f64 = 1.0;

/// Without two thirds of the records, a round ends when nothing has come for this multiple of its usual time.
const PATIENCE: f64 = 2.0;

/// Without any record, a round ends after this time. Otherwise, followers would use up a run without training.
const EMPTY_PATIENCE: Time = Time::from_millis(600_000);

/// After its n-th miss, a member must be on time in 4ⁿ rounds. This is the largest n.
const MISSES_MAX: u32 = 5;

/// A transfer takes as long as if a record had this many more bytes. A short record is late because of other frames, or lost ones.
const BYTES_BESIDES: f64 = 2048.0;

/// The shortest grace time of a run, in seconds.
pub(super) fn grace_min_s(manifest: &Manifest) -> f64 {
    if manifest.schema.is_some() { OWN_FILES_GRACE_S } else { GRACE_MIN_S }
}

/// The times of a round's exchange, in seconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Exchange {
    pub(super) latency_s: f64,
    pub(super) byte_s: f64,
    /// Of the whole records.
    pub(super) transfer_s: f64,
}

#[derive(Default)]
pub(super) struct Waiting {
    /// When the round began here, when a member's record was last complete, and how many were.
    since: Time,
    news: (Time, usize),
    /// When the grace time ends, once it has begun.
    grace_due: Option<Time>,
    completed_at: Option<Time>,
    /// When time alone ends the round.
    pub(super) due: Option<Time>,
    /// The members that the round has waited for.
    awaited: Vec<Origin>,
    /// For members that have missed rounds: how often, and in how many rounds they must still be on time.
    late: BTreeMap<Origin, (u32, u32)>,
}

impl Waiting {
    pub(super) fn begin(&mut self, now: Time) {
        *self = Waiting {
            since: now,
            news: (now, 0),
            late: std::mem::take(&mut self.late),
            ..Waiting::default()
        };
    }

    pub(super) fn complete(&mut self, now: Time) {
        (self.completed_at, self.due) = (Some(now), None);
    }

    /// Whether the lowest open height has waited long enough. Its steps take `round_s` seconds. While this node `is_training`,
    /// time alone ends neither a round without any record, nor one whose time is not known yet.
    pub(super) fn is_over(
        &mut self,
        node: Context<'_>,
        round_s: f64,
        is_training: bool,
        now: Time,
    ) -> bool {
        let Context { run, deciding, blobs, neighbors } = node;
        let round_trip_s = || neighbors.round_trip_s();
        let (state, height) = (deciding.state(), deciding.certified());
        self.due = None;
        let Some((settings, ledger)) = deciding.settings(height).zip(deciding.ledger(height))
        else {
            return false;
        };
        let Some(round) = settings.sparse.as_ref().filter(|_| !deciding.is_complete(height)) else {
            return false;
        };
        let named: Vec<_> = settings.blobs(ledger).collect();
        let lacks_blob = |origin: Origin| {
            named.iter().any(|(of, id)| *of == origin && deciding.blob(id).is_none())
        };
        let is_here = |origin: &&Origin| {
            (ledger.len_of(**origin) > 0 && !lacks_blob(**origin))
                || ledger.evidence().contains_key(origin)
        };
        let expected = round
            .senders
            .iter()
            .filter(|origin| state.was_present(**origin) && !state.is_excluded(**origin, height));
        self.awaited = expected
            .clone()
            .copied()
            .filter(|origin| self.late.get(origin).is_none_or(|(_, owed)| *owed == 0))
            .collect();
        let here = round.senders.iter().filter(is_here).count();
        if here > self.news.1 {
            self.news = (now, here);
        }
        // A round need not have a record after a rollback, or if a node comes or leaves that may be the only one to train.
        let changes_members = deciding.has_newcomer() || deciding.has_leaving_voter();
        let is_void = state.guard().is_some_and(|guard| guard.undoing(height).is_some())
            || round.plan.steps == 0;
        // Nor if a script has taken its steps, and they led to numbers that cannot be sent.
        let has_tried = |origin: &Origin| {
            let commitment =
                ledger.segment(*origin).and_then(|segment| Commitment::decode(&segment.bytes));
            commitment.is_some_and(|commitment| commitment.steps > 0 && commitment.root.is_none())
        };
        let has_work = is_void
            || (run.rules.manifest.has_scripts() && round.senders.iter().any(has_tried))
            || named.iter().any(|(origin, _)| !lacks_blob(*origin))
            || (changes_members && here > 0);
        let recent = round.senders.iter().filter(|origin| state.was_seen(**origin)).count();
        let is_enough = has_work
            && 3 * here >= 2 * if recent >= COMPARED_MIN { recent } else { expected.count() };
        if is_training && (!has_work || (!is_enough && round.plan.timing.step_s == 0.0)) {
            return false;
        }
        if is_enough && self.awaited.iter().all(|origin| is_here(&origin)) {
            return true;
        }
        let grace_s = || {
            GRACE * now.since(self.since).as_secs_f64().min(4.0 * round_s + 1.0)
                + 2.0 * round_trip_s()
                + if run.config.is_lockstep {
                    run.config.patience.as_secs_f64()
                } else {
                    grace_min_s(&run.rules.manifest)
                }
        };
        let patience = run.config.patience.max(Time::from_secs_f64(
            (PATIENCE * round_s + 8.0 * round_trip_s()).max(2.0 * grace_min_s(&run.rules.manifest)),
        ));
        let due = match () {
            () if is_enough => {
                self.grace_due.unwrap_or_else(|| now + Time::from_secs_f64(grace_s()))
            }
            () if has_work || changes_members => self.news.0.max(blobs.moved_at()) + patience,
            () => self.since + EMPTY_PATIENCE.max(patience),
        };
        (self.grace_due, self.due) = (is_enough.then_some(due), Some(due));
        due <= now
    }

    /// How long the exchange took, in the round that was certified just now. `None` if this node has not waited for it.
    pub(super) fn exchange(&self, node: Context<'_>, now: Time) -> Option<Exchange> {
        let (height, round_trip_s) = (node.deciding.certified() - 1, node.neighbors.round_trip_s());
        let (settings, ledger) =
            node.deciding.settings(height).zip(node.deciding.ledger(height))?;
        let mut took_s: Vec<f64> =
            settings.blobs(ledger).filter_map(|(_, id)| node.blobs.took_s(&id)).collect();
        took_s.sort_by(f64::total_cmp);
        let transfer_s = took_s.get(took_s.len() * 3 / 4).copied().unwrap_or(0.0);
        // A commitment takes half a round trip, and the request for its record a whole one.
        let latency_s = now.since(self.completed_at?).as_secs_f64()
            + transfer_s.min(round_trip_s)
            + 0.5 * round_trip_s;
        let byte_s = (transfer_s - round_trip_s).max(0.0)
            / (f64::from(settings.sparse.as_ref()?.record_len) + BYTES_BESIDES);
        Some(Exchange { latency_s: latency_s + BYTES_BESIDES * byte_s, byte_s, transfer_s })
    }

    /// Notes who was on time in the round that was certified just now, and begins the next one.
    pub(super) fn commit(&mut self, node: Context<'_>, now: Time) {
        let state = node.deciding.state();
        self.late.retain(|origin, (_, owed)| {
            *owed = owed.saturating_sub(state.was_present(*origin).into());
            origin.index() < state.roster().len()
        });
        for origin in self.awaited.iter().filter(|origin| !state.was_present(**origin)) {
            let (misses, owed) = self.late.entry(*origin).or_default();
            *misses = (*misses + 1).min(MISSES_MAX);
            *owed = 4_u32.pow(*misses);
        }
        self.begin(now);
    }
}
