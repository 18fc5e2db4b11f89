//! Results that the nodes of one process share.
//!
//! A simulation runs a thousand protocols in one thread, and most of their work is the same. All check the same
//! signatures, deal the same slots, and decode the same certified records. They share such results in a [`Cache`],
//! which finds them by all of their inputs. So every node does exactly the same with and without a cache. A daemon has
//! none.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use crate::base::id::Origin;
use crate::consensus::block::{CertifiedSegment, ProposalDigest};
use crate::consensus::ledger::VerifiedSegments;
use crate::protocol::run_state::state::RunState;
use crate::protocol::run_state::step::NextState;
use crate::spsa::update::RoundUpdate;
use crate::subspace::round::SlotOrder;

/// Results shared by the protocols of one run and process.
#[derive(Clone, Debug, Default)]
pub struct Cache(Arc<Mutex<Results>>);

/// Number of heights and rounds whose results are kept. These are more than a node may still change.
const HEIGHTS_MAX: usize = 24;
const ROUNDS_MAX: usize = 512;

/// Maximum number of results of one round or height, for different inputs.
const VARIANTS_MAX: usize = 8;

/// A certified height: the history before it, and what was decided.
type Key = [u8; 64];

/// Results by what they follow from.
type Keyed<K, T> = Vec<(K, T)>;

/// An order of slots, with its inputs except the round.
#[derive(Debug)]
struct Dealt {
    roster_len: usize,
    active: Vec<Origin>,
    slot_order: Arc<SlotOrder>,
}

#[derive(Debug, Default)]
pub(in crate::protocol) struct Results {
    pub(in crate::protocol) segments: VerifiedSegments,
    pub(in crate::protocol) first_state: Option<Arc<RunState>>,
    slot_orders: BTreeMap<u64, Vec<Dealt>>,
    /// Updates of certified rounds.
    updates: BTreeMap<u64, Keyed<Key, Arc<RoundUpdate>>>,
    /// The states after certified heights.
    states: BTreeMap<u64, Keyed<Key, NextState>>,
    exports: BTreeMap<u64, Keyed<ProposalDigest, Arc<Vec<CertifiedSegment>>>>,
}

impl Cache {
    pub(in crate::protocol) fn lock(&self) -> MutexGuard<'_, Results> {
        self.0.lock().expect("nobody panics with the cache in hand")
    }
}

impl Results {
    /// The order of slots of a round.
    pub(in crate::protocol) fn slot_order(
        &mut self,
        round: u64,
        roster_len: usize,
        active: &[Origin],
        make: impl FnOnce() -> SlotOrder,
    ) -> Arc<SlotOrder> {
        let known = self.slot_orders.entry(round).or_default();
        let same = |dealt: &&Dealt| dealt.roster_len == roster_len && dealt.active == active;
        let found = known.iter().find(same).map(|dealt| Arc::clone(&dealt.slot_order));
        let slot_order = found.unwrap_or_else(|| {
            let slot_order = Arc::new(make());
            let active = active.to_vec();
            bounded(known, Dealt { roster_len, active, slot_order: Arc::clone(&slot_order) });
            slot_order
        });
        if self.slot_orders.len() > ROUNDS_MAX {
            self.slot_orders.pop_first();
        }
        slot_order
    }

    pub(in crate::protocol) fn update(&self, round: u64, key: &Key) -> Option<Arc<RoundUpdate>> {
        find(self.updates.get(&round)?, key)
    }

    pub(in crate::protocol) fn remember_update(
        &mut self,
        round: u64,
        key: Key,
        update: Arc<RoundUpdate>,
    ) {
        bounded(self.updates.entry(round).or_default(), (key, update));
        if self.updates.len() > ROUNDS_MAX {
            self.updates.pop_first();
        }
    }

    pub(in crate::protocol) fn next_state(&self, height: u64, key: &Key) -> Option<NextState> {
        find(self.states.get(&height)?, key)
    }

    pub(in crate::protocol) fn remember_state(&mut self, height: u64, key: Key, next: NextState) {
        bounded(self.states.entry(height).or_default(), (key, next));
        if self.states.len() > HEIGHTS_MAX {
            self.states.pop_first();
        }
    }

    pub(in crate::protocol) fn export(
        &mut self,
        height: u64,
        digest: ProposalDigest,
        make: impl FnOnce() -> Vec<CertifiedSegment>,
    ) -> Arc<Vec<CertifiedSegment>> {
        let known = self.exports.entry(height).or_default();
        let segments = find(known, &digest).unwrap_or_else(|| {
            let segments = Arc::new(make());
            bounded(known, (digest, Arc::clone(&segments)));
            segments
        });
        if self.exports.len() > HEIGHTS_MAX {
            self.exports.pop_first();
        }
        segments
    }
}

fn find<K: PartialEq, T: Clone>(known: &[(K, T)], key: &K) -> Option<T> {
    known.iter().find(|entry| entry.0 == *key).map(|entry| entry.1.clone())
}

fn bounded<T>(known: &mut Vec<T>, entry: T) {
    if known.len() == VARIANTS_MAX {
        known.remove(0);
    }
    known.push(entry);
}
