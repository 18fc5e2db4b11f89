//! How much of the oldest open round is here.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::id::Origin;
use crate::base::time::Time;

/// What decides when the oldest open round closes.
#[derive(Debug, Default)]
pub(super) struct Closing {
    /// When the round before it was closed.
    pub since: Time,
    /// The members that have sent in the oldest open round, if they prolong its patience time.
    pub arrivals: Arrivals,
    /// When the wait of the oldest open round ends, once half of its quotas are here.
    pub grace_due: Option<Time>,
    /// Mean time between the ends of rounds, in seconds.
    pub pace_s: Option<f64>,
    /// Number of rounds that were closed without enough records since the last certificate.
    pub impatient: u32,
    /// Members that sent nothing when a round was closed without them. The next rounds do not wait for them.
    pub absent: BTreeSet<Origin>,
    pub tally: Option<Holdings>,
    /// Changes of each open height's ledger that the tally knows.
    pub seen: BTreeMap<u64, usize>,
}

/// How many members have sent records of a round, and when the last of them began to.
#[derive(Debug, Default)]
pub(super) struct Arrivals {
    members: usize,
    pub last_at: Time,
}

/// How much of a round is held. The ledger's changes keep it up to date, so that not all members are counted at every
/// event.
#[derive(Clone, Debug)]
pub(super) struct Holdings {
    pub round: u64,
    /// Number of certified heights when the members were counted.
    pub certified: u64,
    /// By origin; zero for members that are not waited for.
    pub quotas: Vec<u32>,
    /// Records held of each origin, at most its quota.
    pub held: Vec<u32>,
    /// The sums of both.
    pub wanted_all: u64,
    pub held_all: u64,
}

impl Holdings {
    pub(super) fn is_full(&self, origin: Origin) -> bool {
        self.held.get(origin.index()) == self.quotas.get(origin.index())
    }

    pub(super) fn hold(&mut self, origin: Origin, records: usize) {
        let Some(held) = self.held.get_mut(origin.index()) else { return };
        let now = self.quotas[origin.index()].min(records as u32);
        self.held_all = self.held_all - u64::from(*held) + u64::from(now);
        *held = now;
    }
}

impl Closing {
    pub(super) fn note_arrivals(&mut self, now: Time) {
        let held = self.tally.iter().flat_map(|tally| &tally.held);
        let members = held.filter(|records| **records > 0).count();
        if members > self.arrivals.members {
            self.arrivals = Arrivals { members, last_at: now };
        }
    }

    /// Whether the oldest open round waits for two members in all.
    pub(super) fn is_of_a_pair(&self) -> bool {
        let quotas = self.tally.iter().flat_map(|tally| &tally.quotas);
        quotas.filter(|quota| **quota > 0).count() == 2
    }
}
