//! The momenta of a judge's subjects, and how each differs from their weighted mean.
//!
//! ```text
//! M_i ← 0.7 · M_i + the sum of i's values of a height times their directions
//! D_i = M_i − the weighted mean of all momenta, at i's size
//! ```
//!
//! A slow member has fewer values, and a small site smaller ones. So each `D_i` is measured in units
//! of the length that it would have if all records were noise.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use super::job::{HEIGHTS_MAX, MemberHeight, Subject};
use super::vector::{add, dot, scaled};
use crate::base::id::{NodeId, Round, Slot};
use crate::model::direction::Basis;

/// What remains of a momentum after a height. With more, old records would hide that a member turns.
const DECAY: f64 = 0.7;

/// The most subjects times parameters for which a judge keeps vectors. These then take 64 MiB.
const NUMBERS_MAX: usize = 1 << 24;

/// The numbers that a judge keeps for this many subjects, if the model has so many `parameters`.
pub fn numbers(subjects: usize, parameters: usize) -> usize {
    let numbers = subjects.saturating_mul(parameters);
    if numbers <= NUMBERS_MAX { numbers } else { 0 }
}

/// What the numbers of a vector stand for.
pub(crate) enum Space {
    /// There is one for each parameter.
    Parameters,
    /// There is one for each slot of these rounds, in this range of the vector.
    Slots(BTreeMap<Round, Range<usize>>),
}

/// How a member's momentum differs from the mean one.
pub(crate) struct Deviation {
    pub subject: Subject,
    pub vector: Vec<f32>,
    /// Its squared length, where each slot's direction has the length 1.
    pub square: f64,
    /// What that would be if all records were noise.
    pub noise: f64,
}

#[derive(Default)]
struct Momentum {
    /// Empty if the vectors do not fit.
    vector: Vec<f32>,
    /// Otherwise, its last heights. The bytes regenerate their sum.
    recent: VecDeque<MemberHeight>,
    totals: Totals,
}

#[derive(Clone, Copy, Default)]
struct Totals {
    /// How much of the gradient the momentum should have.
    size: f64,
    /// The sum of the squares of its values.
    energy: f64,
}

impl Totals {
    fn fade(&mut self, factor: f64) {
        self.size *= factor;
        self.energy *= factor * factor;
    }

    fn add(&mut self, height: &MemberHeight) {
        let values = || height.rounds.iter().flat_map(|(_, values)| values);
        let energy: f64 = values().map(|(_, value)| f64::from(*value).powi(2)).sum();
        self.size += (values().count() as f64 * energy).sqrt();
        self.energy += energy;
    }
}

/// The momenta that one judge keeps.
pub(crate) struct Momenta {
    basis: Basis,
    parameters: usize,
    has_vectors: bool,
    members: BTreeMap<NodeId, Momentum>,
}

impl Momenta {
    pub(crate) fn new(basis: Basis, parameters: usize) -> Momenta {
        Momenta { basis, parameters, has_vectors: true, members: BTreeMap::new() }
    }

    /// Momenta of the same model without any records.
    pub(crate) fn empty(&self) -> Momenta {
        Momenta::new(self.basis, self.parameters)
    }

    /// Adds the records of some heights, and forgets all members but the `subjects`.
    pub(crate) fn add(&mut self, subjects: &[Subject], heights: &[Vec<MemberHeight>]) {
        let has_vectors = numbers(subjects.len(), self.parameters) > 0;
        if has_vectors != self.has_vectors {
            self.has_vectors = has_vectors;
            self.members.clear();
        }
        self.members.retain(|member, _| subjects.iter().any(|subject| subject.member == *member));
        for height in heights.iter().flatten() {
            let momentum = self.members.entry(height.member).or_default();
            if has_vectors {
                momentum.add_to_vector(&self.basis, self.parameters, height);
            } else {
                momentum.add_to_recent(height);
            }
        }
    }

    /// What the numbers of the deviations stand for now.
    pub(crate) fn space(&self) -> Space {
        if self.has_vectors {
            return Space::Parameters;
        }
        let mut lens = BTreeMap::<Round, usize>::new();
        for (round, values) in self.members.values().flat_map(Momentum::recent_rounds) {
            let len = lens.entry(*round).or_default();
            *len = values.iter().map(|(slot, _)| slot.0 as usize + 1).fold(*len, usize::max);
        }
        let mut end = 0;
        let mut rounds = BTreeMap::new();
        for (round, len) in lens {
            rounds.insert(round, end..end + len);
            end += len;
        }
        Space::Slots(rounds)
    }

    /// How each of these `subjects` differs from their weighted mean. Members that have sent only
    /// zeros are missing.
    pub(crate) fn deviations<'a>(
        &'a self,
        space: &'a Space,
        subjects: &[Subject],
    ) -> impl Iterator<Item = Deviation> + 'a {
        let with_momentum =
            |subject: &Subject| Some((*subject, self.members.get(&subject.member)?));
        let all: Vec<_> = subjects.iter().filter_map(with_momentum).collect();
        let size: f64 =
            all.iter().map(|(it, momentum)| f64::from(it.weight) * momentum.totals.size).sum();
        let (len, direction_square) = match space {
            Space::Parameters => {
                (self.parameters, self.parameters as f64 / f64::from(self.basis.pages))
            }
            Space::Slots(rounds) => (rounds.values().last().map_or(0, |range| range.end), 1.0),
        };

        // The mean has the size 1.
        let mut mean = vec![0.0; len];
        let mut mean_energy = 0.0;
        for (subject, momentum) in &all {
            let share = f64::from(subject.weight) / size;
            momentum.add_to(&mut mean, share, space);
            mean_energy += share * share * momentum.totals.energy;
        }
        all.into_iter().filter_map(move |(subject, momentum)| {
            let own = momentum.totals;
            let mut vector = scaled(-own.size, &mean);
            momentum.add_to(&mut vector, 1.0, space);
            let square = dot(&vector, &vector) / direction_square;
            // A member with weight is a part of the mean, and so nearer to it than one without.
            let own_part = own.size * f64::from(subject.weight) / size;
            let noise = (1.0 - 2.0 * own_part) * own.energy + own.size * own.size * mean_energy;
            (square > 0.0 && noise > 0.0).then_some(Deviation { subject, vector, square, noise })
        })
    }
}

impl Momentum {
    fn add_to_vector(&mut self, basis: &Basis, parameters: usize, height: &MemberHeight) {
        self.vector.resize(parameters, 0.0);
        for number in &mut self.vector {
            *number *= DECAY as f32;
        }
        for (round, values) in &height.rounds {
            basis.add_directions(*round, values, &mut self.vector);
        }
        self.totals.fade(DECAY);
        self.totals.add(height);
    }

    fn add_to_recent(&mut self, height: &MemberHeight) {
        self.recent.push_front(height.clone());
        self.recent.truncate(HEIGHTS_MAX);
        self.totals = Totals::default();
        for height in &self.recent {
            self.totals.add(height);
        }
    }

    fn recent_rounds(&self) -> impl Iterator<Item = &(Round, Vec<(Slot, f32)>)> {
        self.recent.iter().flat_map(|height| &height.rounds)
    }

    /// Adds a multiple of it to a `sum`.
    fn add_to(&self, sum: &mut [f32], factor: f64, space: &Space) {
        let Space::Slots(rounds) = space else { return add(sum, factor, &self.vector) };
        for (round, values) in self.recent_rounds() {
            let slots = &mut sum[rounds[round].clone()];
            for (slot, value) in values {
                slots[slot.0 as usize] += factor as f32 * value;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::RunId;
    use crate::base::sample::KeyedRng;
    use crate::spsa::monna::opinion::Opinion;

    const PARAMETERS: usize = 8192;

    fn subject(index: u8) -> Subject {
        let weight = if index == 0 { 0.0 } else { 1.0 };
        Subject { member: NodeId([index; 32]), weight, score: Opinion::default() }
    }

    /// Each member's squared deviation in units of its noise, if all send noise in slots of their
    /// own. The first has no weight, and the second a quarter of the probes.
    fn relative_squares(parameters: usize) -> Vec<f64> {
        let mut momenta = Momenta::new(Basis { draws: RunId([1; 32]), pages: 1 }, parameters);
        let subjects: Vec<Subject> = (0..5).map(subject).collect();
        let mut rng = KeyedRng::from_seed("rumormill test momenta", 1, 0);
        for round in 0..6 {
            let mut height = Vec::new();
            for (index, subject) in (0..).zip(&subjects) {
                let slots = 100 * index..100 * index + if index == 1 { 25 } else { 100 };
                let values = slots.map(|slot| (Slot(slot), rng.symmetric(1.0))).collect();
                let rounds = vec![(Round(round), values)];
                height.push(MemberHeight { member: subject.member, rounds });
            }
            momenta.add(&subjects, &[height]);
        }
        let space = momenta.space();
        assert_eq!(matches!(space, Space::Parameters), parameters == PARAMETERS);
        momenta.deviations(&space, &subjects).map(|it| it.square / it.noise).collect()
    }

    #[test]
    fn noise_has_the_length_one_also_for_a_slow_member_and_for_one_without_weight() {
        for parameters in [PARAMETERS, NUMBERS_MAX] {
            let squares = relative_squares(parameters);
            assert_eq!(squares.len(), 5);
            assert!(squares.iter().all(|square| (0.93..1.07).contains(square)), "{squares:?}");
        }
    }
}
