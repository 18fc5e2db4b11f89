//! When a height ends.
//!
//! A member that has its share of calls signs them, and says how long it can wait for the others. Once
//! more members have run out of patience than may lie, the others sign what they have, even if that is
//! nothing. So a slow member holds nobody up, and its calls count in a later height.

use std::collections::BTreeMap;

use super::rules::record_of;
use crate::base::id::Origin;
use crate::base::time::Time;
use crate::consensus::ledger::Ledger;
use crate::search::record::Record;

/// What this node has seen of the lowest open height.
#[derive(Debug, Default)]
pub(super) struct Closing {
    /// When the height became the lowest one.
    pub since: Time,
    pub own: Option<Own>,
    /// The members whose records are here, with the end of their patience if they want the height to
    /// end.
    seen: BTreeMap<Origin, Option<Time>>,
    /// When this node saw that an honest voter has found the height complete.
    voted_at: Option<Time>,
}

/// This node's record.
#[derive(Debug)]
pub(super) struct Own {
    /// `None` once it is signed.
    pub unsigned: Option<Record>,
    /// The number of the worker's results in it.
    pub results: usize,
    pub since: Time,
}

impl Closing {
    pub(super) fn new(now: Time) -> Closing {
        Closing { since: now, ..Closing::default() }
    }

    /// Notes a member's record.
    pub(super) fn see(&mut self, member: Origin, record: &Record, now: Time) {
        let end = |patience_ms: u32| now + Time::from_millis(patience_ms.into());
        self.seen.entry(member).or_insert(record.patience_ms.map(end));
    }

    /// Notes the new records in a ledger, of the members that `counts` accepts.
    pub(super) fn look(&mut self, ledger: &Ledger, counts: impl Fn(Origin) -> bool, now: Time) {
        for member in (0..ledger.roster_len() as u16).map(Origin) {
            if ledger.len_of(member) > 0 && !self.has_seen(member) && counts(member) {
                self.see(member, &record_of(ledger, member).unwrap_or_default(), now);
            }
        }
    }

    /// Notes that more voters have spoken than may lie.
    pub(super) fn note_votes(&mut self, now: Time) {
        self.voted_at.get_or_insert(now);
    }

    pub(super) fn has_seen(&self, member: Origin) -> bool {
        self.seen.contains_key(&member)
    }

    /// Whether any member wants the height to end.
    pub(super) fn is_wanted(&self) -> bool {
        self.seen.values().any(Option::is_some)
    }

    /// When more members than these `faulty` ones are out of patience.
    pub(super) fn due(&self, faulty: usize) -> Option<Time> {
        let mut ends: Vec<Time> = self.seen.values().flatten().copied().collect();
        ends.sort_unstable();
        ends.get(faulty).copied().into_iter().chain(self.voted_at).min()
    }
}
