//! MoNNA: each member has a momentum in the weights' space, which must stay near its neighbors'.
//!
//! Every node rebuilds the momenta from the certified bytes, so they need no further probes and no
//! messages. Once per height:
//!
//! ```text
//! R_i = the sum of i's values times their directions
//! d_i = R_i − what the mean records are at i's length
//! M_i ← 0.88 · M_i + the mean records + w_i · d_i
//! ```
//!
//! The weight `w_i` is the largest one that the [`bound`] allows. The [`judges`] leave out a member
//! whose records keep opposing those of other heights. Both come after the
//! [cosines](crate::aggregation::Cosines), which find plain lies within a round.

mod bound;
mod height;
mod judges;
mod vector;

use std::sync::Arc;

use bincode::{Decode, Encode};

use super::median;
use crate::base::id::Origin;
use crate::run::manifest::Parts;
use bound::Step;
use height::Contribution;
pub use height::HeightRecords;
use judges::Panel;
use vector::{Packed, add, cosines, scaled};

/// What remains of a momentum and of a score after a height. A longer memory allows a liar less of a
/// steady push, but a larger sudden one.
const DECAY: f64 = 0.88;

/// What counts of each member in a height.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Weighing {
    /// The weight that the bound leaves to each origin's records, from 0 to 1.
    pub weights: Vec<f32>,
    /// The members that the judges leave out, in order.
    pub rejected: Vec<Origin>,
    /// The momenta after the height.
    pub momenta: Arc<Momenta>,
}

/// How a member's momentum differs from the common one.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
struct Deviation {
    vector: Packed,
    /// The squared length that its records would add up to if they were only noise.
    noise: f64,
}

/// What a run remembers of its members' records.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct Momenta {
    /// The momentum of the mean records. It stands in for what a member has not sent.
    common: Packed,
    /// By origin.
    deviations: Vec<Deviation>,
    earlier: Panel,
    later: Panel,
}

impl Momenta {
    /// Weighs what some of a roster's `origins` have `sent` in a height. Up to `faulty` of them may lie.
    pub fn weigh(
        &self,
        records: &HeightRecords,
        origins: usize,
        faulty: usize,
        parts: Parts,
    ) -> Weighing {
        let sent = records.contributions();
        // Members that are away cannot outvote anybody.
        let faulty = faulty.min(sent.len().saturating_sub(1) / 2);
        let mut weights = vec![1.0; origins];
        let mut next = self.clone();
        if faulty == 0 {
            return Weighing { weights, rejected: Vec::new(), momenta: Arc::new(next) };
        }
        next.deviations.resize(origins, Deviation::default());
        let mean = mean(&sent);
        let steps = Vec::from_iter(sent.iter().map(|records| next.step(records, &mean)));
        let mut common = scaled(DECAY, &self.common.unpack(mean.len()));
        let rejected = next.judge(&sent, &steps, &common, faulty, parts);
        let found = bound::weights(&steps, faulty);

        for (origin, deviation) in (0..).map(Origin).zip(&mut next.deviations) {
            match sent.iter().position(|records| records.origin == origin) {
                Some(place) => {
                    let weight = if parts.bound { found[place] } else { 1.0 };
                    weights[origin.index()] = weight as f32;
                    deviation.vector = Packed::new(&steps[place].taken(weight));
                    deviation.noise = steps[place].noise;
                }
                None => deviation.fade(),
            }
        }
        add(&mut common, median(sent.iter().map(|records| records.size())), &mean);
        next.common = Packed::new(&common);
        Weighing { weights, rejected, momenta: Arc::new(next) }
    }

    /// What a member's records would add to its deviation. The `mean` ones have the size 1.
    fn step(&self, records: &Contribution, mean: &[f32]) -> Step {
        let before = &self.deviations[records.origin.index()];
        let mut added = records.vector.clone();
        add(&mut added, -records.size(), mean);
        Step {
            before: scaled(DECAY, &before.vector.unpack(mean.len())),
            added,
            noise: DECAY * DECAY * before.noise + records.energy,
        }
    }

    /// Lets records and momenta judge each other, and returns the members that fail.
    fn judge(
        &mut self,
        sent: &[&Contribution],
        steps: &[Step],
        common: &[f32],
        faulty: usize,
        parts: Parts,
    ) -> Vec<Origin> {
        let members = Vec::from_iter(sent.iter().map(|records| records.origin));
        let mut failures = Vec::new();
        if parts.later_judges {
            let records = Vec::from_iter(sent.iter().map(|records| &records.vector));
            let deviations = Vec::from_iter(steps.iter().map(|step| &step.before));
            failures.extend(self.later.hear(&members, &cosines(&records, &deviations), faulty));
        }
        if parts.earlier_judges {
            let mut momenta = Vec::from_iter(steps.iter().map(|step| step.before.clone()));
            for momentum in &mut momenta {
                add(momentum, 1.0, common);
            }
            let deviations = Vec::from_iter(steps.iter().map(|step| &step.added));
            failures.extend(self.earlier.hear(&members, &cosines(&momenta, &deviations), faulty));
        }
        judges::worst(failures, faulty)
    }

    /// Forgets the member at a place of the roster, because a new one takes it.
    pub fn forget(&mut self, place: Origin) {
        self.deviations.get_mut(place.index()).map(std::mem::take);
        self.earlier.forget(place);
        self.later.forget(place);
    }

    /// Whether these can be the momenta of a roster and a model of this size. All numbers must be finite.
    pub fn is_plausible(&self, roster_len: usize, parameters: u64) -> bool {
        let is_deviation = |deviation: &Deviation| {
            deviation.vector.is_plausible(parameters) && (0.0..=f64::MAX).contains(&deviation.noise)
        };
        self.deviations.len() <= roster_len
            && self.deviations.iter().all(is_deviation)
            && self.common.is_plausible(parameters)
            && self.earlier.is_plausible(roster_len)
            && self.later.is_plausible(roster_len)
    }
}

impl Deviation {
    /// A height passes without records.
    fn fade(&mut self) {
        self.vector = Packed::new(&scaled(DECAY, &self.vector.unpack(self.vector.len())));
        self.noise *= DECAY * DECAY;
    }
}

/// The mean of the records of at least one member, at the size 1.
fn mean(sent: &[&Contribution]) -> Vec<f32> {
    let size: f64 = sent.iter().map(|records| records.size()).sum();
    let mut mean = vec![0.0; sent[0].vector.len()];
    for records in sent {
        add(&mut mean, 1.0 / size, &records.vector);
    }
    mean
}

#[cfg(test)]
mod tests;
