//! Long momenta: where each member's records lead over many rounds.
//!
//! A liar can pay for a steady push with a good estimate of the gradient. No single record then does
//! harm, but their sum does. The directions change in each round, so only the parameters show that.
//!
//! ```text
//! momentum_i = fading sum of (i's records of a height − the mean ones), as a sketch of the parameters
//! excess_i   = |momentum_i|² − noise_i,      noise_i = what unrelated heights would add up to
//! tail       = 1 + 10 · deviation / noise_i
//! object if  excess_i − usual > max(0.12 · noise_i, tail · 3 · deviation, tail · 1.5 · usual)
//! ```
//!
//! `usual` is the median excess, and `deviation` its standard deviation. That is large if the gradients
//! lie in few directions, as those of a tiny or overfitted model do. The excess then also has a long
//! tail.
//!
//! With unlike rows, honest members pull their own way, too. A rater that finds that makes no such objection.

use std::collections::BTreeMap;

use crate::base::id::{NodeId, Slot};
use crate::model::direction::{BLOCK_PARAMETERS, PAGE_SLOTS, Page};
use crate::model::hadamard;
use crate::spsa::median;

/// The numbers of a sketch. They keep a length to within a few percent.
const SKETCH_LEN: usize = 2048;

/// What remains of a momentum when a height is added.
const DECAY: f32 = 0.97;

/// How far a member's excess may be above the median one: as a part of its noise, in standard
/// deviations, and as a multiple of that median.
const NOISE_SHARE: f64 = 0.12;
const CHANCE: f64 = 3.0;
const USUAL_FACTOR: f64 = 1.5;

/// The tail is longer by this multiple of the standard deviation over the noise.
const TAIL: f64 = 10.0;

/// Below this cosine, two momenta are a push and the answer to it.
const OPPOSITE_COSINE: f64 = -0.5;

/// Adds up parameters with secret signs, so that no liar can hide a push from the sums.
pub(crate) struct Sketcher {
    /// The sums of the page's signs times the secret ones, for each place in a period.
    folded: Vec<f32>,
}

impl Sketcher {
    /// For the directions of a `page`, in a model with this number of parameters.
    pub(crate) fn new(page: &Page, secret: &Page, parameters: usize) -> Sketcher {
        let mut folded = vec![0.0; PAGE_SLOTS];
        for (period, first) in (0..).zip((0..parameters).step_by(PAGE_SLOTS)) {
            let used = &mut folded[..PAGE_SLOTS.min(parameters - first)];
            let signs = page.signs(period).into_iter().zip(secret.signs(period));
            for (block, (public, secret)) in used.chunks_mut(BLOCK_PARAMETERS).zip(signs) {
                for (bit, sums) in (0..u32::BITS).rev().zip(block.chunks_mut(public.len())) {
                    for ((sum, public), secret) in sums.iter_mut().zip(&public).zip(&secret) {
                        *sum += if (public ^ secret) >> bit & 1 == 0 { 1.0 } else { -1.0 };
                    }
                }
            }
        }
        Sketcher { folded }
    }

    /// Adds the sketch of the page's directions, times these values by slot.
    pub(crate) fn add(&self, values: &[(Slot, f32)], sketch: &mut Vec<f32>) {
        let mut period = vec![0.0; PAGE_SLOTS];
        for (slot, value) in values {
            period[slot.0 as usize % PAGE_SLOTS] = *value;
        }
        hadamard::transform_floats(&mut period);
        sketch.resize(SKETCH_LEN, 0.0);
        for (values, signs) in period.chunks(SKETCH_LEN).zip(self.folded.chunks(SKETCH_LEN)) {
            for ((sum, value), sign) in sketch.iter_mut().zip(values).zip(signs) {
                *sum += value * sign;
            }
        }
    }
}

/// A member's records of a height.
pub(crate) struct Sketched {
    pub(crate) member: NodeId,
    /// The number of their values.
    pub(crate) values: usize,
    pub(crate) sketch: Vec<f32>,
}

#[derive(Clone, Default)]
struct Momentum {
    sum: Vec<f32>,
    noise: f64,
    /// The variance of the excess, if heights were unrelated.
    variance: f64,
}

impl Momentum {
    fn add(&mut self, records: impl Iterator<Item = f32>) {
        self.noise *= f64::from(DECAY * DECAY);
        self.sum.resize(SKETCH_LEN, 0.0);
        let mut added_excess = 0.0;
        for (sum, value) in self.sum.iter_mut().zip(records) {
            added_excess += f64::from(2.0 * DECAY * *sum * value);
            *sum = DECAY * *sum + value;
            self.noise += f64::from(value).powi(2);
        }
        self.variance = f64::from(DECAY).powi(4) * self.variance + added_excess.powi(2);
    }

    fn dot(&self, other: &Momentum) -> f64 {
        self.sum.iter().zip(&other.sum).map(|(a, b)| f64::from(a * b)).sum()
    }

    fn excess(&self) -> f64 {
        self.dot(self) - self.noise
    }

    fn opposes(&self, other: &Momentum) -> bool {
        self.dot(other) < OPPOSITE_COSINE * (self.dot(self) * other.dot(other)).sqrt()
    }
}

/// The momenta that one rater keeps.
#[derive(Default)]
pub(crate) struct Drifts {
    momenta: BTreeMap<NodeId, Momentum>,
}

impl Drifts {
    /// Adds the records of a height. The mean leaves out the `faulty` members with the most excess
    /// so far. Otherwise, a push would make all others seem to drift the opposite way.
    pub(crate) fn add(&mut self, all: &[Sketched], faulty: usize) {
        let excess =
            |height: &Sketched| self.momenta.get(&height.member).map_or(0.0, Momentum::excess);
        let mut calm = Vec::from_iter(all.iter().map(|height| (excess(height), height)));
        calm.sort_by(|a, b| a.0.total_cmp(&b.0));
        calm.truncate(all.len().saturating_sub(faulty).max(all.len() / 2 + 1));
        let values: usize = calm.iter().map(|(_, height)| height.values).sum();
        let mut mean = vec![0.0; SKETCH_LEN];
        for (_, height) in calm {
            for (mean, value) in mean.iter_mut().zip(&height.sketch) {
                *mean += value / values as f32;
            }
        }
        for height in all {
            let centered = |(value, mean): (&f32, &f32)| value - height.values as f32 * mean;
            let momentum = self.momenta.entry(height.member).or_default();
            momentum.add(height.sketch.iter().zip(&mean).map(centered));
        }
    }

    /// Forgets the members that `keeps` refuses.
    pub(crate) fn keep(&mut self, keeps: impl Fn(&NodeId) -> bool) {
        self.momenta.retain(|member, _| keeps(member));
    }

    /// The members whose records lead away from those of the others, and those that pull the opposite
    /// way. A push against one member's rows makes that member drift, too.
    pub(crate) fn drifting(&self) -> Vec<NodeId> {
        if self.momenta.is_empty() {
            return Vec::new();
        }
        let usual = median(self.momenta.values().map(Momentum::excess)).max(0.0);
        let deviation = median(self.momenta.values().map(|momentum| momentum.variance.sqrt()));
        let drifts = |momentum: &Momentum| {
            let tail = 1.0 + TAIL * deviation / momentum.noise;
            let by_chance = tail * (CHANCE * deviation).max(USUAL_FACTOR * usual);
            momentum.excess() - usual > by_chance.max(NOISE_SHARE * momentum.noise)
        };
        let drifting = Vec::from_iter(self.momenta.values().filter(|momentum| drifts(momentum)));
        let involved = self.momenta.iter().filter(|(_, momentum)| {
            drifts(momentum) || drifting.iter().any(|other| momentum.opposes(other))
        });
        involved.map(|(member, _)| *member).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::{Round, RunId};
    use crate::base::sample::KeyedRng;

    fn sketched(sketches: &[Vec<f32>]) -> Vec<Sketched> {
        let all = (0..).zip(sketches.to_vec());
        all.map(|(member, sketch)| Sketched { member: NodeId([member; 32]), values: 96, sketch })
            .collect()
    }

    #[test]
    fn a_sketch_is_the_sum_of_the_parameters_with_secret_signs() {
        let [page, secret] = [1, 2].map(|key| Page::new(&RunId([key; 32]), Round(3), 0));
        let values = [(Slot(5), 2.0), (Slot(4000), -1.0)];
        let mut sketch = Vec::new();
        Sketcher::new(&page, &secret, 5000).add(&values, &mut sketch);
        let mut plain = vec![0.0; SKETCH_LEN];
        for parameter in 0..5000 {
            for (slot, value) in values {
                let sign =
                    page.direction(slot.0).sign(parameter) * secret.direction(0).sign(parameter);
                plain[parameter as usize % SKETCH_LEN] += value * f32::from(sign);
            }
        }
        assert_eq!(sketch, plain);
    }

    #[test]
    fn noise_in_a_single_direction_is_hardly_ever_taken_for_a_push() {
        let mut rng = KeyedRng::from_seed("test", 1, 0);
        let mut drifts = Drifts::default();
        let mut objections = 0;
        for _ in 0..1000 {
            let sketches = [(); 7].map(|()| vec![rng.symmetric(1.0); SKETCH_LEN]);
            drifts.add(&sketched(&sketches), 2);
            objections += drifts.drifting().len();
        }
        assert!(objections < 70, "{objections}");
    }

    #[test]
    fn only_members_with_a_steady_push_drift() {
        for (push, expected) in [(0.0, &[][..]), (0.3, &[5, 6])] {
            let mut rng = KeyedRng::from_seed("test", 1, 0);
            let mut drifts = Drifts::default();
            for _ in 0..20 {
                // All members share a steady gradient.
                let mut sketch = |member: u8| {
                    let steady = 0.5 + if member < 5 { 0.0 } else { push };
                    Vec::from_iter((0..SKETCH_LEN).map(|_| steady + rng.symmetric(2.0)))
                };
                let sketches = Vec::from_iter((0..7).map(&mut sketch));
                drifts.add(&sketched(&sketches), 2);
            }
            assert_eq!(
                Vec::from_iter(drifts.drifting().iter().map(|member| member.0[0])),
                expected
            );
        }
    }
}
