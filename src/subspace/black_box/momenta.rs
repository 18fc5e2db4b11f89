//! MoNNA's bound for pairs that nobody can repeat: a member's momentum must stay near the others'.
//!
//! All members call one function. So their values times their directions have one mean, which is the
//! gradient, and their sizes tell how much noise that mean has:
//!
//! ```text
//! m_i = the fading mean of v · d over member i's pairs
//! χ²  = |m_i − the others' mean|² / its expected value without a lie
//! ```
//!
//! A lie that harms more than the member's noise does shows in that distance. A short memory finds a
//! sudden lie, and a long one a gentle lie. The constants are fitted to seeds below 100 of the
//! simulator's game.

use bincode::{Decode, Encode};

use crate::base::id::Origin;

/// The heights that each momentum remembers. A run aims at some 400.
const MEMORIES: [f32; 2] = [16.0, 256.0];

/// A member begins to lose weight at the first distance, and has none at the second. Both count
/// standard deviations of an honest member's distance.
const DISTANCES: [f64; 2] = [2.0, 3.5];

/// A member's mean square may be this number of times an honest member's, besides chance.
const LOUDNESS_MAX: f64 = 1.1;

/// Weights are multiples of this, so that noise seldom changes them.
const STEP: f64 = 1.0 / 8.0;

/// The most members times parameters. Their momenta then take 8 MiB, also in a checkpoint.
pub const NUMBERS_MAX: usize = 1 << 20;

/// A sum over pairs.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct PairSum {
    /// Their values times their directions. It is empty without pairs.
    pub vector: Vec<f32>,
    /// The sum of their squared values, which is the variance of each entry.
    pub energy: f32,
    /// Their number.
    pub pairs: f32,
}

impl PairSum {
    /// Adds `other`, with each of its pairs counted `factor` times.
    fn add(&mut self, factor: f32, other: &PairSum) {
        self.add_vector(factor, other);
        self.energy += factor * factor * other.energy;
        self.pairs += factor * other.pairs;
    }

    fn add_vector(&mut self, factor: f32, other: &PairSum) {
        self.vector.resize(self.vector.len().max(other.vector.len()), 0.0);
        for (sum, entry) in self.vector.iter_mut().zip(&other.vector) {
            *sum += factor * entry;
        }
    }

    /// How far its mean is from that of the rest of `all`, in standard deviations.
    fn distance(&self, all: &PairSum) -> f64 {
        let pairs = f64::from(self.pairs);
        let other_pairs = f64::from(all.pairs) - pairs;
        let variance = f64::from(self.energy) / (pairs * pairs)
            + f64::from(all.energy - self.energy) / (other_pairs * other_pairs);
        if pairs < 1.0 || other_pairs < 1.0 || !variance.is_normal() {
            return 0.0;
        }
        let mut squares = 0.0;
        for (own, all) in self.vector.iter().zip(&all.vector) {
            let difference = f64::from(*own) / pairs - f64::from(all - own) / other_pairs;
            squares += difference * difference;
        }
        // The cube root of χ² is nearly normal (Wilson and Hilferty 1931).
        let parameters = self.vector.len() as f64;
        let spread = 2.0 / (9.0 * parameters);
        (libm::cbrt(squares / parameters / variance) - 1.0 + spread) / spread.sqrt()
    }

    fn is_plausible(&self, parameters: usize) -> bool {
        [0, parameters].contains(&self.vector.len())
            && self.vector.iter().all(|entry| entry.abs() < 1e12)
            && [self.energy, self.pairs].iter().all(|sum| (0.0..1e12).contains(sum))
    }
}

/// What a run remembers of a member.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
struct Member {
    /// For each memory, its pairs minus the mean of their rounds. So it does not matter in which
    /// rounds it has worked.
    momenta: [PairSum; MEMORIES.len()],
    /// The fading sum of its squared values, with the longest memory.
    squares: f32,
}

impl Member {
    /// The mean square of its values.
    fn loudness(&self) -> f64 {
        let [.., longest] = &self.momenta;
        f64::from(self.squares / longest.pairs.max(1.0))
    }
}

/// What a run remembers of its members, by origin.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct PairMomenta(Vec<Member>);

impl PairMomenta {
    /// Begins a height whose roster has this length. Only the members that have `sent` in it forget
    /// something, so a pause gains a liar nothing.
    pub fn fade(&mut self, roster_len: usize, sent: &[Origin]) {
        self.0.resize(roster_len, Member::default());
        for origin in sent {
            let member = &mut self.0[origin.index()];
            for (momentum, memory) in member.momenta.iter_mut().zip(MEMORIES) {
                let before = std::mem::take(momentum);
                momentum.add(1.0 - 1.0 / memory, &before);
            }
            let [.., longest] = MEMORIES;
            member.squares *= 1.0 - 1.0 / longest;
        }
    }

    /// Adds the members' pairs of a round, in which they have had this `weight`.
    pub fn add_round(&mut self, sums: &[(Origin, PairSum)], weight: impl Fn(Origin) -> f32) {
        let mut all = PairSum::default();
        for (origin, sum) in sums {
            all.add(weight(*origin), sum);
        }
        if all.pairs == 0.0 {
            return;
        }
        for (origin, sum) in sums {
            let member = &mut self.0[origin.index()];
            for momentum in &mut member.momenta {
                momentum.add(1.0, sum);
                momentum.add_vector(-sum.pairs / all.pairs, &all);
            }
            member.squares += sum.energy;
        }
    }

    /// The weight of each origin, if up to `faulty` of these `members` lie. Each test lowers at most
    /// so many weights.
    pub fn weights(&self, members: &[Origin], faulty: usize) -> Vec<f32> {
        let mut weights = vec![1.0; self.0.len()];
        let mut left = members.to_vec();
        // The farthest member goes first, since it makes the others look far, too.
        for _ in 0..faulty {
            let Some((origin, distance)) = self.farthest(&left) else { break };
            let [near, far] = DISTANCES;
            if distance <= near {
                break;
            }
            weights[origin.index()] = ((far - distance) / (far - near)).max(0.0);
            left.retain(|member| *member != origin);
        }
        for (origin, most) in self.weights_by_loudness(members, faulty) {
            weights[origin.index()] *= most;
        }
        weights.into_iter().map(|weight| ((weight / STEP).ceil() * STEP) as f32).collect()
    }

    fn farthest(&self, members: &[Origin]) -> Option<(Origin, f64)> {
        let mut all: [PairSum; MEMORIES.len()] = Default::default();
        for origin in members {
            for (all, own) in all.iter_mut().zip(&self.0[origin.index()].momenta) {
                all.add(1.0, own);
            }
        }
        let distance = |origin: &Origin| {
            let momenta = self.0[origin.index()].momenta.iter().zip(&all);
            momenta.map(|(own, all)| own.distance(all)).fold(0.0, f64::max)
        };
        members.iter().map(|origin| (*origin, distance(origin))).max_by(|a, b| a.1.total_cmp(&b.1))
    }

    /// The most weight of those members whose values are louder than an honest one's. Their own noise
    /// would otherwise hide their lies.
    fn weights_by_loudness(&self, members: &[Origin], faulty: usize) -> Vec<(Origin, f64)> {
        let loudness = |origin: &Origin| self.0[origin.index()].loudness();
        let mut members = members.to_vec();
        members.sort_by(|a, b| loudness(b).total_cmp(&loudness(a)));
        let Some(honest) = members.get(faulty).map(|origin| &self.0[origin.index()]) else {
            return Vec::new();
        };
        if honest.squares < 1.0 {
            return Vec::new();
        }
        let weight = |origin: &Origin| {
            let squares = self.0[origin.index()].squares.min(honest.squares);
            let by_chance = 3.0 / f64::from(squares).sqrt();
            let part = ((LOUDNESS_MAX + by_chance) * honest.loudness() / loudness(origin)).min(1.0);
            (*origin, part * part)
        };
        members[..faulty].iter().map(weight).collect()
    }

    /// Forgets a place's last member, because a new one takes it.
    pub fn forget(&mut self, place: Origin) {
        self.0.get_mut(place.index()).map(std::mem::take);
    }

    /// Whether these numbers are possible with this number of members and length of directions.
    pub fn is_plausible(&self, roster_len: usize, parameters: usize) -> bool {
        let is_plausible = |member: &Member| {
            member.momenta.iter().all(|momentum| momentum.is_plausible(parameters))
                && (0.0..1e12).contains(&member.squares)
        };
        self.0.len() <= roster_len && self.0.iter().all(is_plausible)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::sample::KeyedRng;

    /// The mean weights of seven members in the last half of 200 heights. The last two send what
    /// `lie` makes of a value and of its mean, which is a tenth of its noise.
    fn weights_of_run(seed: u64, lie: fn(f32, f32) -> f32) -> Vec<f32> {
        let mut rng = KeyedRng::from_seed("pairs", seed, 0);
        let members: Vec<Origin> = (0..7).map(Origin).collect();
        let mut momenta = PairMomenta::default();
        let mut weights = vec![1.0; 7];
        let mut means = vec![0.0; 7];
        for height in 0..200 {
            let mut sums = Vec::new();
            for origin in &members {
                let mut sum = PairSum::default();
                for _ in 0..20 {
                    let vector: Vec<f32> = (0..16).map(|_| rng.symmetric(1.0).signum()).collect();
                    let mean = 0.1 * vector[0];
                    let value = mean + rng.symmetric(1.7);
                    let value = if origin.0 < 5 { value } else { lie(value, mean) };
                    sum.add_vector(value, &PairSum { vector, ..PairSum::default() });
                    sum.energy += value * value;
                    sum.pairs += 1.0;
                }
                sums.push((*origin, sum));
            }
            momenta.fade(7, &members);
            momenta.add_round(&sums, |origin| weights[origin.index()]);
            weights = momenta.weights(&members, 2);
            assert!(momenta.is_plausible(7, 16));
            if height >= 100 {
                for (mean, weight) in means.iter_mut().zip(&weights) {
                    *mean += weight / 100.0;
                }
            }
        }
        means
    }

    /// The long memory outlasts a run, so one run is about one draw of a member's luck.
    fn mean_weights(lie: fn(f32, f32) -> f32) -> Vec<f32> {
        let runs: Vec<Vec<f32>> = (1..=4).map(|seed| weights_of_run(seed, lie)).collect();
        (0..7).map(|member| runs.iter().map(|run| run[member] / 4.0).sum()).collect()
    }

    #[test]
    fn honest_members_keep_their_weight() {
        let weights = mean_weights(|value, _| value);
        assert!(weights.iter().all(|weight| *weight > 0.9), "{weights:?}");
    }

    #[test]
    fn members_that_oppose_the_gradient_or_are_loud_lose_theirs() {
        let lies: [fn(f32, f32) -> f32; 3] =
            [|value, _| -value, |value, mean| value - 4.0 * mean, |value, _| 1.7 * value.signum()];
        for lie in lies {
            let weights = mean_weights(lie);
            assert!(weights[..5].iter().all(|weight| *weight > 0.9), "{weights:?}");
            assert!(weights[5..].iter().all(|weight| *weight < 0.3), "{weights:?}");
        }
    }
}
