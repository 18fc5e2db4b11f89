//! Probes that adapt: the point, the learning rate, and the width and shape of the probes, as a fold over the rounds.
//!
//! ```text
//! u = Σ_k c_k · d_k                   the round's update: signs d, weighted by the downhill slopes c, with length √n
//! x ← x + rate · A · (u + MOMENTUM · p)
//! rate ← rate · exp(GAIN · u·p / n)   it grows while updates agree with the path p of earlier ones
//! width = WIDTH · rate, at most sigma
//! ```
//!
//! `A` is the [`Shape`]. All this holds only while the [`Noise`] is low. Otherwise probes return to the width of sigma, and the rate
//! follows [the rule for noise](Start::learning_rate).
//!
//! A search follows from seeds and bytes alone. It uses only arithmetic and square roots, which have the same bits on every system.
//! Its constants are fitted to instances 11 to 35 of COCO's functions (`experiments/results/black-boxes`).

use std::collections::BTreeMap;

use bincode::{Decode, Encode};

use super::domain::Domain;
use super::leanings::Leanings;
use super::noise::{Noise, TwinSchedule};
use super::shape::Shape;
use super::{Start, dot};
use crate::base::id::{Origin, Round, RunId, Slot};
use crate::base::sample::KeyedRng;
use crate::run::manifest::{FIRST_RATE, Manifest};
use crate::subspace::learning_rate::Distance;

/// A probe is this number of steps wide. At a low coverage, steps are short, so it is up to twice as many.
const WIDTH: f64 = 1.7;

/// How fast the rate follows the agreement, and the most that its logarithm changes in a round.
const GAIN: f64 = 0.35;
const CHANGE_MAX: f64 = 0.7;

/// The rate is steady at this agreement, times the round's coverage. A low coverage counts up to four times.
const STEADY: f64 = 0.04;

/// The part of the path that each step repeats. At a low coverage, the path is mostly noise, so it is less.
const MOMENTUM: f64 = 0.25;

/// The part of the path that a round replaces, times the root of its coverage.
const FORGETTING: f64 = 0.35;

/// Among several members, some pairs are measured before the last update is known. They agree with it even if it has overshot. So
/// this part of an update joins the path a round later.
const UNSEEN: f64 = 0.35;

/// A round's *coverage* is its number of pairs per parameter, up to 1. Below this one, it is low.
const USUAL_COVERAGE: f64 = 0.4;

/// The shape does not learn from longer steps than this, in sigmas. The run is far from any minimum then, and a shape that is
/// stretched along its way would make it miss the target.
const SHAPING_RATE_MAX: f64 = 2.0;

/// The range of the rate, in sigmas.
const RATES: [f64; 2] = [1e-18, 1e6];

/// The factors by which the width can change in a round: without any noise, with little, with much, and after only draws.
const NARROWING_EXACT: f64 = 0.5;
const NARROWING: f64 = 0.8;
const WIDENING: f64 = 1.04;
const WIDENING_DRAWN: f64 = 2.0;

/// Shorter steps than this, in sigmas, are not taken back. Probes reach as far.
const RETREAT_MIN: f64 = 0.5;

/// In noise, the rate changes by at most this factor in a round.
const NOISY_CHANGE_MAX: f64 = 1.19;

/// A counted pair of calls.
#[derive(Clone, Copy, Debug)]
pub struct Pair {
    /// Its slot.
    pub slot: Slot,
    /// The member that has measured it. Of several, one stands for all.
    pub member: Origin,
    /// How steeply the function falls along its direction. The squares of a round add up to 1.
    pub descent: f64,
}

/// What a round has measured, and its settings.
#[derive(Clone, Copy, Debug)]
pub struct Findings<'a> {
    /// The round.
    pub round: Round,
    /// How the run has begun.
    pub start: Start,
    /// Its pairs, without draws.
    pub pairs: &'a [Pair],
    /// The number of pairs with a result, draws included.
    pub measured: usize,
    /// The noise that its twins have shown.
    pub noise: Option<f64>,
    /// The part of the rate that applies. It falls to zero at the run's end.
    pub schedule: f64,
    /// The members that are expected to work.
    pub members: &'a [Origin],
    /// How many of them may lie.
    pub faulty: usize,
}

/// The state of the search between two rounds. Lengths are in sigmas, and vectors have an entry for each free parameter.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Search {
    /// The point, relative to the start.
    offset: Vec<f64>,
    rate: f64,
    width: f64,
    shape: Shape,
    /// A fading sum of the updates, before the shape.
    path: Vec<f64>,
    /// The part of the last update that is not in the path yet.
    unseen: Vec<f64>,
    /// The last step, or what is left of it after retreats.
    last_step: Vec<f64>,
    /// The sum of the squared lengths of all steps.
    squares: f64,
    noise: Noise,
    leanings: Leanings,
}

/// The random signs of a round.
pub(super) fn signs(draws: &RunId, round: Round, parameters: usize) -> Vec<f64> {
    let mut rng = KeyedRng::new("rumormill v23 signs", draws, &[&round.0.to_le_bytes()]);
    (0..parameters).map(|_| if rng.next_u32() & 1 == 0 { 1.0 } else { -1.0 }).collect()
}

/// These signs times a slot's row of the Walsh matrix. So the directions of a round are nearly orthogonal.
///
/// Members take slots in turn, and few parameters have only a few directions. So a slot's high bits are folded into its low ones.
/// Otherwise a member would repeat one direction, and nobody would contradict a liar there.
pub(super) fn direction(signs: &[f64], slot: Slot) -> Vec<f64> {
    let row = (0..u32::BITS).step_by(2).fold(0, |row, shift| row ^ (slot.0 >> shift));
    let entry = |(index, sign): (u32, &f64)| match (index & row).count_ones() % 2 {
        0 => *sign,
        _ => -sign,
    };
    (0..).zip(signs).map(entry).collect()
}

/// About `exp(change)`.
fn growth(change: f64) -> f64 {
    let change = change.clamp(-CHANGE_MAX, CHANGE_MAX);
    (2.0 + change) / (2.0 - change)
}

impl Search {
    /// The search before a run's first round, if its probes adapt.
    pub fn first(manifest: &Manifest) -> Option<Search> {
        let settings = manifest.black_box.as_ref()?;
        let noise = Noise::new(settings.adaptive.as_ref()?.noise);
        let parameters = Domain::new(settings).free();
        let rate = manifest.first_learning_rate();
        Some(Search {
            offset: vec![0.0; parameters],
            rate,
            // A run that continues another one begins as narrow as that has ended.
            width: if noise.is_low { (rate / FIRST_RATE).min(1.0) } else { 1.0 },
            shape: Shape::round(parameters),
            path: vec![0.0; parameters],
            unseen: vec![0.0; parameters],
            last_step: vec![0.0; parameters],
            squares: 0.0,
            noise,
            leanings: Leanings::default(),
        })
    }

    /// The point, relative to the start.
    pub fn offset(&self) -> impl Iterator<Item = f64> + '_ {
        self.offset.iter().copied()
    }

    /// The length of a step, before the schedule.
    pub fn rate(&self) -> f64 {
        self.rate
    }

    /// The distance of a probe from the point.
    pub fn width(&self) -> f64 {
        self.width
    }

    /// The noise of the function, relative to its slopes.
    pub fn noise(&self) -> f64 {
        self.noise.level()
    }

    /// Whether that noise is low enough for the probes to adapt.
    pub fn is_noise_low(&self) -> bool {
        self.noise.is_low
    }

    /// When members measure twins.
    pub fn twins(&self) -> TwinSchedule {
        self.noise.twins()
    }

    /// The offsets of the two ends of a slot's pair.
    pub fn ends(&self, draws: &RunId, round: Round, slot: Slot) -> [Vec<f64>; 2] {
        let probe = self.shape.times(&direction(&signs(draws, round, self.offset.len()), slot));
        [self.width, -self.width]
            .map(|width| self.offset().zip(&probe).map(|(at, probe)| at + width * probe).collect())
    }

    /// The search after a round.
    pub fn next(&self, draws: &RunId, found: &Findings<'_>) -> Search {
        let mut next = self.clone();
        if let Some(update) = next.update(draws, found) {
            let parameters = update.len() as f64;
            let coverage = (found.measured as f64 / parameters).min(1.0);
            next.step(&update, found.schedule, coverage);
            if self.noise.is_low {
                next.adapt(&update, coverage);
            } else {
                next.average_noise(found.start, found.round);
            }
            next.extend_path(&update, coverage, found.members.len());
        } else if found.measured > 0 && found.pairs.is_empty() {
            next.width = (self.width * WIDENING_DRAWN).min(1.0);
            next.retreat();
        }
        if let Some(level) = found.noise {
            next.noise.note(level);
        }
        next
    }

    /// The update of a round, without the pairs of members that stand out. `None` if nothing is left.
    fn update(&mut self, draws: &RunId, found: &Findings<'_>) -> Option<Vec<f64>> {
        let parameters = self.offset.len();
        let signs = signs(draws, found.round, parameters);
        let most = if self.noise.is_low { found.faulty } else { 0 };
        let outliers = self.leanings.outliers(found.members, most);
        let mut update = vec![0.0; parameters];
        let mut agreements: BTreeMap<Origin, (f64, f64)> = BTreeMap::new();
        for pair in found.pairs {
            let direction = direction(&signs, pair.slot);
            let (sum, count) = agreements.entry(pair.member).or_default();
            *sum += pair.descent * dot(&direction, &self.path);
            *count += 1.0;
            if !outliers.contains(&pair.member) {
                for (entry, sign) in update.iter_mut().zip(direction) {
                    *entry += pair.descent * sign;
                }
            }
        }
        let by_chance = dot(&self.path, &self.path) / found.pairs.len() as f64;
        if by_chance.is_normal() {
            for (member, (sum, count)) in agreements {
                self.leanings.note(member, sum / (count * by_chance).sqrt());
            }
        }
        let size = (dot(&update, &update) / parameters as f64).sqrt();
        size.is_normal().then(|| update.iter().map(|entry| entry / size).collect())
    }

    fn step(&mut self, update: &[f64], schedule: f64, coverage: f64) {
        let momentum = MOMENTUM * (coverage / USUAL_COVERAGE).min(1.0);
        let momentum = if self.noise.is_low { momentum } else { 0.0 };
        let way = update.iter().zip(&self.path).map(|(update, path)| update + momentum * path);
        let length = self.rate * schedule;
        self.last_step = self.shape.times(&Vec::from_iter(way));
        for (offset, change) in self.offset.iter_mut().zip(&mut self.last_step) {
            *change *= length;
            *offset += *change;
        }
        self.squares += length * length;
    }

    /// Takes half of the last step back, after a round of draws. A step that is longer than the probes can end where the function
    /// is infinite or flat all around, and nothing there shows the way back.
    fn retreat(&mut self) {
        let length = (dot(&self.last_step, &self.last_step) / self.offset.len() as f64).sqrt();
        if !self.noise.is_low || length < RETREAT_MIN {
            return;
        }
        for (offset, change) in self.offset.iter_mut().zip(&mut self.last_step) {
            *change /= 2.0;
            *offset -= *change;
        }
        self.rate = self.rate.min(length / 2.0);
        self.path.fill(0.0);
    }

    /// Adapts rate, shape and width.
    fn adapt(&mut self, update: &[f64], coverage: f64) {
        let agreement = dot(update, &self.path) / update.len() as f64;
        let thinness = (USUAL_COVERAGE / coverage).clamp(1.0, 4.0);
        self.rate *= growth(GAIN * (agreement - STEADY * coverage * thinness));
        if self.rate < SHAPING_RATE_MAX {
            let speed = (coverage / USUAL_COVERAGE).sqrt().sqrt();
            self.rate *= self.shape.learn(update, &self.path, speed);
        }
        self.rate = self.rate.clamp(RATES[0], RATES[1]);
        let narrowing = if self.noise.level() == 0.0 { NARROWING_EXACT } else { NARROWING };
        self.width = (WIDTH * thinness.sqrt() * self.rate).max(narrowing * self.width).min(1.0);
    }

    /// Widens the probes, and lets the rate fall slowly enough to average the noise away.
    fn average_noise(&mut self, start: Start, round: Round) {
        self.width = (self.width * WIDENING).min(1.0);
        let parameters = self.offset.len();
        let rms = (dot(&self.offset, &self.offset) / parameters as f64).sqrt();
        let distance = Distance { rms, parameters, shortened: 1.0, share: 1.0 };
        let usual = start.learning_rate(distance, self.squares, round.0 + 1);
        let wanted = if self.width < 1.0 { self.width * usual.min(FIRST_RATE) } else { usual };
        let rate = wanted.clamp(self.rate / NOISY_CHANGE_MAX, self.rate * NOISY_CHANGE_MAX);
        self.rate = rate.clamp(RATES[0], RATES[1]);
    }

    fn extend_path(&mut self, update: &[f64], coverage: f64, members: usize) {
        let kept = 1.0 - FORGETTING * coverage.sqrt();
        let added = (1.0 - kept * kept).sqrt();
        let later = if members > 1 { UNSEEN } else { 0.0 };
        for ((path, unseen), update) in self.path.iter_mut().zip(&mut self.unseen).zip(update) {
            *path = kept * *path + added * ((1.0 - later) * update + *unseen);
            *unseen = later * update;
        }
    }

    /// Whether these numbers are possible with this number of free parameters and of members.
    pub fn is_plausible(&self, parameters: usize, roster_len: usize) -> bool {
        let fits = |vector: &Vec<f64>| {
            vector.len() == parameters && vector.iter().all(|entry| entry.abs() < 1e30)
        };
        [&self.offset, &self.path, &self.unseen, &self.last_step].into_iter().all(fits)
            && (RATES[0]..=RATES[1]).contains(&self.rate)
            && (RATES[0]..=1.0).contains(&self.width)
            && (0.0..1e60).contains(&self.squares)
            && self.shape.is_plausible(parameters)
            && self.noise.is_plausible()
            && self.leanings.is_plausible(roster_len)
    }
}

#[cfg(test)]
mod tests;
