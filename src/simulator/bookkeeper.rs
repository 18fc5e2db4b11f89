//! A trainer without models, for tests of agreement.

use std::collections::{BTreeMap, btree_map};

use rumormill::base::id::{Height, NodeId, Round, Slot};
use rumormill::base::sample::KeyedRng;
use rumormill::consensus::blob::Blob;
use rumormill::learner::Change;
use rumormill::model::direction::PAGE_SLOTS;
use rumormill::sparse::codec::record_len;
use rumormill::sparse::job::{Job, Trained};
use rumormill::spsa::monna::job::JudgingJob;
use rumormill::spsa::monna::opinion::{Opinion, Opinions};
use rumormill::spsa::monna::reach::{SPANS, Vote};
use rumormill::spsa::update::PageChange;
use rumormill::subspace::job::{Assignment, Trail};
use rumormill::subspace::learning_rate::Distance;

use crate::network::Trainer;

/// With these bits, all random records have the same scale. Otherwise members would be found to disagree.
const HIGH_BITS: u64 = 0x8080_8080_8080_8080;

/// A trainer without models, for tests of agreement.
///
/// Its projected gradients depend only on node, round and slot. It records all coefficients, so that nodes can be compared. Its
/// large records are random bytes, and each is booked like a direction.
#[derive(Clone, Debug, Default)]
pub struct Bookkeeper {
    /// By node: the sum of coefficients of every direction.
    pub models: Vec<BTreeMap<(Round, Slot), i64>>,
    /// By node: the sum of coefficients of every direction in its trailing model.
    pub trailing: Vec<BTreeMap<(Round, Slot), i64>>,
    /// The sums with which each node started.
    pub bases: Vec<BTreeMap<(Round, Slot), i64>>,
    /// Models after certified heights.
    pub kept: BTreeMap<u64, BTreeMap<(Round, Slot), i64>>,
    /// A node that reports the opposite of what it measures.
    pub attacker: Option<(usize, NodeId)>,
    /// Number of rounds in the model with the lowest validation loss.
    pub best_round: u64,
    /// The sizes of the tensors, with the sparse method.
    pub tensors: Vec<u64>,
}

impl Bookkeeper {
    /// A trainer for `nodes` nodes.
    pub fn new(nodes: usize) -> Bookkeeper {
        let none = vec![BTreeMap::new(); nodes];
        let (models, trailing) = (none.clone(), none.clone());
        Bookkeeper { models, trailing, bases: none, ..Bookkeeper::default() }
    }

    /// Applies changes to a record of coefficients.
    pub fn book(model: &mut BTreeMap<(Round, Slot), i64>, changes: &[Change]) {
        for change in changes {
            match change {
                Change::Subspace(change) => book_page(model, change),
                Change::Sparse { update, is_undone } => {
                    for (record, weight) in &update.records {
                        let slot = Slot(u32::from_le_bytes(record.id().root.as_chunks().0[0]));
                        let value = i64::from(weight.clip.to_bits()) + i64::from(weight.share);
                        add(model, (update.round, slot), if *is_undone { -value } else { value });
                    }
                }
            }
        }
    }
}

fn book_page(model: &mut BTreeMap<(Round, Slot), i64>, change: &PageChange) {
    let value_at = |values: &[i64], index: usize| values.get(index).copied().unwrap_or(0);
    for slot in 0..change.from.len().max(change.to.len()) {
        let key = (change.round, Slot(change.page * PAGE_SLOTS as u32 + slot as u32));
        add(model, key, value_at(&change.to, slot) - value_at(&change.from, slot));
    }
}

fn add(model: &mut BTreeMap<(Round, Slot), i64>, key: (Round, Slot), difference: i64) {
    if difference == 0 {
        return;
    }
    match model.entry(key) {
        btree_map::Entry::Vacant(sum) => _ = sum.insert(difference),
        btree_map::Entry::Occupied(sum) if *sum.get() == -difference => _ = sum.remove(),
        btree_map::Entry::Occupied(mut sum) => *sum.get_mut() += difference,
    }
}

impl Trainer for Bookkeeper {
    fn apply(&mut self, node: usize, changes: &[Change]) {
        Self::book(&mut self.models[node], changes);
    }

    fn trail(&mut self, node: usize, trail: &Trail) {
        if trail.anew {
            self.trailing[node] = self.models[node].clone();
        }
        trail.changes.iter().for_each(|change| book_page(&mut self.trailing[node], change));
    }

    fn measure(&mut self, node: usize, assignment: &Assignment) -> Vec<f64> {
        let sign = if self.attacker == Some((node, assignment.owner)) { -1.0 } else { 1.0 };
        let grad = |slot: &Slot| {
            let mut rng = KeyedRng::from_seed(
                "rumormill v1 bookkeeper",
                assignment.round.0 << 32 | u64::from(slot.0),
                u64::from_le_bytes(std::array::from_fn(|index| assignment.owner.0[index])),
            );
            sign * f64::from(rng.symmetric(1.0))
        };
        assignment.slots.iter().map(grad).collect()
    }

    /// Random opinions, so that verdicts keep changing, and depend on which reports are certified.
    fn judge(&mut self, _: usize, job: &JudgingJob) -> Opinions {
        let mut rng = KeyedRng::from_seed("rumormill v24 bookkeeper", job.secret, 0);
        let mut opinion = || Opinion(rng.symmetric(4.0));
        let of = job.subjects.iter().map(|subject| (subject.member, opinion())).collect();
        Opinions { of, vote: Vote::from_byte(rng.index(SPANS as u32 + 1) as u8) }
    }

    fn train(&mut self, node: usize, job: &Job) -> Trained {
        let mut rng = KeyedRng::from_seed("rumormill v20 bookkeeper", job.round.0, node as u64);
        let bytes = std::iter::repeat_with(|| (rng.next_u64() | HIGH_BITS).to_le_bytes()).flatten();
        let bytes =
            bytes.take(record_len(&job.plan.fragment.sizes(&self.tensors), job.plan.group_log2));
        Trained {
            round: job.round,
            steps: job.steps,
            ratings: Default::default(),
            is_harmed: false,
            own_loop: None,
            record: job.sends.then(|| Blob::new(job.round.0, bytes.collect())),
        }
    }

    fn distance(&mut self, node: usize) -> Distance {
        let rms = self.models[node].len() as f64 / 1024.0;
        Distance { rms, parameters: 48, shortened: 1.0, share: 1.0 }
    }

    /// The loss falls until [`Bookkeeper::best_round`], and rises twice as fast afterwards.
    fn validate(&mut self, node: usize, taken_back: &[Change]) -> Option<f64> {
        let mut model = self.models[node].clone();
        Self::book(&mut model, taken_back);
        let rounds = model.keys().last().map_or(0, |(round, _)| round.0 + 1);
        let beyond = rounds.saturating_sub(self.best_round);
        Some(1.0 + (rounds.abs_diff(self.best_round) + beyond) as f64)
    }

    fn reset(&mut self, node: usize) {
        self.models[node] = self.bases[node].clone();
        self.trailing[node].clear();
    }

    fn keep(&mut self, certified: Height, node: usize, taken_back: &[Change]) {
        let mut model = self.models[node].clone();
        Self::book(&mut model, taken_back);
        self.kept.insert(certified.0, model);
    }

    fn begin(&mut self, node: usize, certified: Height) -> bool {
        let kept = self.kept.get(&certified.0).cloned();
        kept.map(|model| self.bases[node] = model).is_some()
    }
}
