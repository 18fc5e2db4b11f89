//! The bound on each member's momentum, for SPSA and for the subspace method without audits.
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
//! A member's weight `w_i` falls with the `spread` of its momentum from its neighbors. It also falls if
//! `panels` of the others' records keep opposing its own. Logs of protocol 25 need the bits of both.
//!
//! New weights count from the next height on. In this one, the others have already pushed back against a
//! liar, and the model would overshoot without its records.

mod height;
mod packed;
mod panels;
mod spread;

use std::ops::RangeInclusive;
use std::sync::Arc;

use bincode::{Decode, Encode};

use super::vector::{add, scaled};
use crate::base::id::Origin;
use crate::run::manifest::Parts;
use crate::spsa::median;
use height::Contribution;
pub use height::HeightRecords;
use packed::{Packed, cosines};
use panels::Panel;
use spread::Momentum;

/// What remains of a momentum and of a score after a height. A longer memory allows a liar less of a
/// steady push, but a larger sudden one.
const DECAY: f64 = 0.88;

/// What counts of each member in the next height.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Weighing {
    /// The weight of each origin's records, from 0 to 1.
    pub weights: Vec<f32>,
    /// The members that the judges leave out, in order.
    pub rejected: Vec<Origin>,
    /// The momenta so far.
    pub momenta: Arc<Momenta>,
}

/// How a member's momentum differs from the common one.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
struct Deviation {
    vector: Packed,
    /// The squared length that its records would add up to if they were only noise.
    noise: f64,
}

/// The parts of a member's next records that do not count. They stay while it is away, so a pause gains it nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Encode, Decode)]
struct Cuts {
    bound: f32,
    judges: f32,
}

/// A member's deviation before a height, and what its records add to it.
struct Step {
    before: Vec<f32>,
    added: Vec<f32>,
}

/// What a run remembers of its members' records.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct Momenta {
    /// The momentum of the mean records. It stands in for what a member has not sent.
    common: Packed,
    /// By origin.
    deviations: Vec<Deviation>,
    cuts: Vec<Cuts>,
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
        let mut next = self.clone();
        next.deviations.resize(origins, Deviation::default());
        next.cuts.resize(origins, Cuts::default());
        if faulty == 0 {
            // A run that tolerates no liar has nobody to judge them.
            for records in &sent {
                next.cuts[records.origin.index()] = Cuts::default();
            }
        }
        // Members that are away cannot outvote anybody.
        let faulty = faulty.min(sent.len().saturating_sub(1) / 2);
        if faulty > 0 {
            next.add(&sent, faulty, parts);
        }
        let weights = next.cuts.iter().map(|cuts| 1.0 - cuts.bound.max(cuts.judges)).collect();
        let origins = (0..origins as u16).map(Origin);
        let rejected = origins.filter(|origin| next.cuts[origin.index()].judges == 1.0).collect();
        Weighing { weights, rejected, momenta: Arc::new(next) }
    }

    /// Adds the records of a height. Fewer than half of their members are `faulty`, and at least one.
    fn add(&mut self, sent: &[&Contribution], faulty: usize, parts: Parts) {
        let mean = mean(sent);
        let steps = Vec::from_iter(sent.iter().map(|records| self.step(records, &mean)));
        let mut common = scaled(DECAY, &self.common.unpack(mean.len()));
        if parts.panels {
            self.judge(sent, &steps, &common, faulty);
        }
        self.bound(sent, steps, faulty, parts);
        add(&mut common, median(sent.iter().map(|records| records.size())), &mean);
        self.common = Packed::new(&common);
    }

    /// What a member's records add to its deviation. The `mean` ones have the size 1.
    fn step(&self, records: &Contribution, mean: &[f32]) -> Step {
        let before = &self.deviations[records.origin.index()];
        let mut added = records.vector.clone();
        add(&mut added, -records.size(), mean);
        Step { before: scaled(DECAY, &before.vector.unpack(mean.len())), added }
    }

    /// Lets records and momenta judge each other.
    fn judge(&mut self, sent: &[&Contribution], steps: &[Step], common: &[f32], faulty: usize) {
        let members = Vec::from_iter(sent.iter().map(|records| records.origin));
        let records: Vec<_> = sent.iter().map(|records| &records.vector).collect();
        let deviations: Vec<_> = steps.iter().map(|step| &step.before).collect();
        let later = self.later.hear(&members, &cosines(&records, &deviations));
        let mut momenta: Vec<_> = steps.iter().map(|step| step.before.clone()).collect();
        for momentum in &mut momenta {
            add(momentum, 1.0, common);
        }
        let added: Vec<_> = steps.iter().map(|step| &step.added).collect();
        let earlier = self.earlier.hear(&members, &cosines(&momenta, &added));
        let before = Vec::from_iter(members.iter().map(|member| self.cuts[member.index()].judges));
        for (member, cut) in members.iter().zip(panels::cuts(&before, &earlier, &later, faulty)) {
            self.cuts[member.index()].judges = cut;
        }
    }

    /// Takes the members' steps, as far as the bound has let their records count, and sets it anew.
    fn bound(&mut self, sent: &[&Contribution], steps: Vec<Step>, faulty: usize, parts: Parts) {
        let momentum = |(records, step): (&&Contribution, Step)| {
            let origin = records.origin.index();
            let mut vector = step.before;
            add(&mut vector, f64::from(1.0 - self.cuts[origin].bound), &step.added);
            Momentum {
                vector,
                noise: DECAY * DECAY * self.deviations[origin].noise + records.energy,
            }
        };
        let momenta = Vec::from_iter(sent.iter().zip(steps).map(momentum));
        let cuts = if parts.bound { spread::cuts(&momenta, faulty) } else { vec![0.0; sent.len()] };
        for (origin, deviation) in (0..).map(Origin).zip(&mut self.deviations) {
            match sent.iter().position(|records| records.origin == origin) {
                Some(place) => {
                    let Momentum { ref vector, noise } = momenta[place];
                    *deviation = Deviation { vector: Packed::new(vector), noise };
                    self.cuts[origin.index()].bound = cuts[place];
                }
                None => deviation.fade(),
            }
        }
    }

    /// The momenta and judgments of only these members, which are in order. All others keep just their cuts, so that a large
    /// run remembers no more than its [committee](crate::spsa::committee).
    pub fn of_only(&self, members: &[Origin]) -> Momenta {
        let mut kept = self.clone();
        for (origin, deviation) in (0..).map(Origin).zip(&self.deviations) {
            if *deviation != Deviation::default() && members.binary_search(&origin).is_err() {
                let cuts = self.cuts.get(origin.index()).copied();
                kept.forget(origin);
                if let Some(cuts) = cuts {
                    kept.cuts[origin.index()] = cuts;
                }
            }
        }
        kept
    }

    /// Forgets the member at a place of the roster, because a new one takes it.
    pub fn forget(&mut self, place: Origin) {
        self.deviations.get_mut(place.index()).map(std::mem::take);
        self.cuts.get_mut(place.index()).map(std::mem::take);
        self.earlier.forget(place);
        self.later.forget(place);
    }

    /// Whether these can be the momenta of a roster and a model of this size. All numbers must be finite.
    pub fn is_plausible(&self, roster_len: usize, parameters: u64) -> bool {
        let is_deviation = |deviation: &Deviation| {
            deviation.vector.is_plausible(parameters) && (0.0..=f64::MAX).contains(&deviation.noise)
        };
        let is_part = |cut: f32| (0.0..=1.0).contains(&cut);
        self.deviations.len().max(self.cuts.len()) <= roster_len
            && self.cuts.iter().all(|cuts| is_part(cuts.bound) && is_part(cuts.judges))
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

/// The part of a member's weight that a test takes away: none up to the start of the `range`, and all from its end on.
fn cut_at(value: f64, range: RangeInclusive<f64>) -> f32 {
    let part = (value - range.start()) / (range.end() - range.start());
    if part > 0.0 { part.min(1.0) as f32 } else { 0.0 }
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
