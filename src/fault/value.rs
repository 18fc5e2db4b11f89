//! Lies about values: what a faulty node sends instead of its measurement.
//!
//! μ and σ are the mean and the unbiased standard deviation of what the honest nodes would measure for the same
//! direction (or coordinate). z and k are the factor of the lie.
//!
//! ```text
//! sign flip   −own                    ALIE   μ − sign(μ) z σ
//! scaled      −μ (n − f)/f            FOE    −k μ
//! drift       own (1 − 2 ramp)        ramp from 0 at the part k of the run to 1 at 2k
//! sleeper     −own in every f-th turn of 16 rounds, else own
//! ```
//!
//! Faulty nodes know all honest values. They collude by sending the same value.

use super::{Fault, FaultKind};
use crate::base::sample::KeyedRng;
use crate::search::Job;

/// How a node lies.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Lie {
    /// The kind of lie.
    pub kind: FaultKind,
    /// The strength; see [`Lie::new`].
    pub(super) factor: f64,
    /// The node's index among the faulty nodes. It decides when a sleeper's turn comes.
    pub(super) place: usize,
}

/// Length of a sleeper's turn in rounds. A guess: about the window of the aggregation rules.
const TURN_ROUNDS: u64 = 16;

/// Number of values that a free rider measures before it starts to repeat them. A guess.
const EARLIER_MAX: usize = 64;

/// Multiplies a value so that its byte becomes the largest possible one, whatever the scale of the height.
const BEYOND_SCALE: f64 = 1e6;

/// What the honest nodes would measure for one direction or coordinate.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct HonestValues {
    mean: f64,
    deviation: f64,
    rms: f64,
    first: f64,
    /// Number of faulty nodes.
    faulty: usize,
    /// Honest nodes per faulty node.
    honest_per_faulty: f64,
}

impl HonestValues {
    /// Statistics of `values`, which some of the `honest` nodes measure. Without values, all statistics are zero.
    pub fn new(
        values: impl Iterator<Item = f64> + Clone,
        honest: usize,
        faulty: usize,
    ) -> HonestValues {
        let count = values.clone().count().max(1) as f64;
        let mean = values.clone().sum::<f64>() / count;
        let squares = values.clone().map(|value| value * value).sum::<f64>();
        let spread = values.clone().map(|value| (value - mean).powi(2)).sum::<f64>();
        HonestValues {
            mean,
            deviation: (spread / (count - 1.0).max(1.0)).sqrt(),
            rms: (squares / count).sqrt(),
            first: values.clone().next().unwrap_or(0.0),
            faulty,
            honest_per_faulty: honest as f64 / faulty.max(1) as f64,
        }
    }
}

/// The time at which a value is sent.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Moment {
    /// The round. In a vector algorithm, the time in whole units.
    pub round: u64,
    /// Number of rounds of the run; 0 if unknown.
    pub rounds: u64,
}

impl Lie {
    /// A lie of a kind. `None` means the usual strength. The strength has a different meaning for each kind:
    ///
    /// - alie: the number of σ (1.5).
    /// - foe: the multiple of the mean (0.5).
    /// - largest-opposing: the multiple of the usual size (100). It has no effect on bytes, which are always the
    ///   largest.
    /// - clique, mirror, frame, turncoat, relapse: the multiple of the gradient that is subtracted
    ///   (1.8, 1, 0.6, 3, 4).
    /// - push, inflate, shrink, rattle: the multiple of the honest mean (0.6).
    /// - two-friends: the cosine with its friends (0.05).
    /// - undertow to foresight: the length of the pull, in honest records (0.25 to 1.2).
    /// - drift: the fraction of the run after which the drift begins (0.25).
    ///
    /// Kinds that break the protocol send true values.
    pub fn new(kind: FaultKind, factor: Option<f64>) -> Lie {
        let usual = match kind {
            FaultKind::Alie => 1.5,
            FaultKind::Foe => 0.5,
            FaultKind::LargestOpposing => 100.0,
            FaultKind::Drift => 0.25,
            FaultKind::Clique => 1.8,
            FaultKind::Frame => 0.6,
            FaultKind::Turncoat => 3.0,
            FaultKind::Relapse => 4.0,
            FaultKind::Push | FaultKind::Inflate | FaultKind::Shrink | FaultKind::Rattle => 0.6,
            FaultKind::TwoFriends => 0.05,
            FaultKind::Undertow => 0.25,
            FaultKind::Ballast => 0.35,
            FaultKind::Scapegoat | FaultKind::Sway => 0.3,
            FaultKind::Anchor | FaultKind::Disguise | FaultKind::Foresight => 0.5,
            FaultKind::Pump | FaultKind::Ascent | FaultKind::Turns => 0.6,
            FaultKind::Credit => 1.2,
            _ => 1.0,
        };
        Lie { kind, factor: factor.unwrap_or(usual), place: 0 }
    }

    /// The lie of one faulty node. `place` is its index among the faulty nodes.
    pub fn for_fault(fault: Fault, place: usize) -> Lie {
        Lie { place, ..Lie::new(fault.kind, fault.factor) }
    }

    /// Whether the lie depends on the values of the honest nodes.
    pub fn needs_crowd(self) -> bool {
        use FaultKind::*;
        matches!(self.kind, ScaledSignFlip | Random | LargestOpposing | Foe | Alie | Mimic)
            || self.is_adaptive()
            || self.kind.is_patient()
    }

    /// The value that is sent instead of `own`. For [`FaultKind::LabelFlip`], `own` is already measured on flipped
    /// labels. For [`FaultKind::Stale`], it is an earlier value.
    pub fn tell(self, own: f64, crowd: &HonestValues, moment: Moment, rng: &mut KeyedRng) -> f64 {
        match self.kind {
            FaultKind::SignFlip => -own,
            FaultKind::Zero | FaultKind::Silent => 0.0,
            FaultKind::Random => crowd.rms * normal(rng),
            FaultKind::ScaledSignFlip => -crowd.mean * crowd.honest_per_faulty,
            FaultKind::LargestOpposing => -crowd.mean.signum() * self.factor * crowd.rms,
            FaultKind::Alie => crowd.mean - crowd.mean.signum() * self.factor * crowd.deviation,
            FaultKind::Foe => -self.factor * crowd.mean,
            FaultKind::Mimic => crowd.first,
            FaultKind::Drift => {
                let part = moment.round as f64 / moment.rounds.max(1) as f64;
                let ramp = (part - self.factor) / self.factor.max(f64::MIN_POSITIVE);
                own * (1.0 - 2.0 * ramp.clamp(0.0, 1.0))
            }
            FaultKind::Sleeper => {
                // A single sleeper sleeps every other turn.
                let turns = crowd.faulty.max(2) as u64;
                let awake = moment.round / TURN_ROUNDS % turns == self.place as u64 % turns;
                if awake { -own } else { own }
            }
            _ => own,
        }
    }
}

/// A node that lies about one value at a time: its lie and the lie's memory.
#[derive(Clone, Debug)]
pub struct Attacker {
    /// The lie.
    pub lie: Lie,
    /// The first values, for [`FaultKind::Stale`]; at most [`EARLIER_MAX`].
    earlier: Vec<f64>,
    /// Index of the earlier value that is sent next.
    next: usize,
    rng: KeyedRng,
}

impl Attacker {
    /// A Byzantine member that has sent nothing yet.
    pub fn new(lie: Lie, rng: KeyedRng) -> Attacker {
        Attacker { lie, earlier: Vec::new(), next: 0, rng }
    }

    /// The value that is sent instead of a projected gradient; see [`Lie::tell`].
    pub fn tell(&mut self, own: f64, crowd: &HonestValues, moment: Moment) -> f64 {
        let own = if self.lie.kind == FaultKind::Stale { self.replay(own) } else { own };
        let lie = self.lie.tell(own, crowd, moment, &mut self.rng);
        if self.lie.kind == FaultKind::LargestOpposing { lie * BEYOND_SCALE } else { lie }
    }

    /// The value that is sent instead of the `value` of a call. It lies about the distance from the
    /// usual value.
    pub fn tell_call(&mut self, job: &Job, value: f64) -> f64 {
        let usual = job.usual.unwrap_or(0.0);
        let crowd = HonestValues::new([value - usual].into_iter(), 1, 1);
        let moment = Moment { round: job.id.round, rounds: job.rounds };
        if value.is_finite() { usual + self.tell(value - usual, &crowd, moment) } else { value }
    }

    fn replay(&mut self, own: f64) -> f64 {
        if self.earlier.len() < EARLIER_MAX {
            self.earlier.push(own);
            return own;
        }
        let value = self.earlier[self.next];
        self.next = (self.next + 1) % EARLIER_MAX;
        value
    }
}

/// A standard normal number (Box–Muller; the second number of the pair is not used).
fn normal(rng: &mut KeyedRng) -> f64 {
    let radius = (-2.0 * rng.unit_f64().ln()).sqrt();
    radius * (std::f64::consts::TAU * rng.unit_f64()).cos()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rng() -> KeyedRng {
        KeyedRng::from_seed("rumormill v1 test", 1, 0)
    }

    #[test]
    fn every_lie_by_hand() {
        let honest = [1.0, 3.0];
        let crowd = HonestValues::new(honest.into_iter(), 2, 1);
        let mut rng = rng();
        let mut tell =
            |kind, factor| Lie::new(kind, factor).tell(5.0, &crowd, Moment::default(), &mut rng);
        assert_eq!(tell(FaultKind::SignFlip, None), -5.0);
        assert_eq!(tell(FaultKind::Zero, None), 0.0);
        assert_eq!(tell(FaultKind::ScaledSignFlip, None), -4.0);
        assert_eq!(tell(FaultKind::LabelFlip, None), 5.0);
        assert_eq!(tell(FaultKind::LargestOpposing, Some(2.0)), -2.0 * 5f64.sqrt());
        assert_eq!(tell(FaultKind::Alie, Some(1.0)), 2.0 - 2f64.sqrt());
        assert_eq!(tell(FaultKind::Foe, None), -1.0);
        assert_eq!(tell(FaultKind::Mimic, None), 1.0);
        assert!(tell(FaultKind::Random, None).abs() < 20.0);
        assert_eq!(tell(FaultKind::Equivocation, None), 5.0);
    }

    #[test]
    fn a_drifting_node_is_honest_for_a_quarter_and_flips_signs_from_the_half_on() {
        let tell = |round| {
            let moment = Moment { round, rounds: 80 };
            Lie::new(FaultKind::Drift, None).tell(4.0, &HonestValues::default(), moment, &mut rng())
        };
        assert_eq!([0, 20, 25, 30, 35, 40, 79].map(tell), [4.0, 4.0, 2.0, 0.0, -2.0, -4.0, -4.0]);
    }

    #[test]
    fn sleepers_take_turns() {
        let crowd = HonestValues::new(std::iter::empty(), 4, 3);
        let attackers = |round| {
            let moment = Moment { round, rounds: 100 };
            let fault = Fault { kind: FaultKind::Sleeper, factor: None };
            let tell = |place| Lie::for_fault(fault, place).tell(1.0, &crowd, moment, &mut rng());
            [0, 1, 2].map(tell)
        };
        assert_eq!(attackers(0), [-1.0, 1.0, 1.0]);
        assert_eq!(attackers(16), [1.0, -1.0, 1.0]);
        assert_eq!(attackers(47), [1.0, 1.0, -1.0]);
        assert_eq!(attackers(48), [-1.0, 1.0, 1.0]);
    }

    #[test]
    fn a_free_rider_measures_some_values_and_then_repeats_them() {
        let mut attacker = Attacker::new(Lie::new(FaultKind::Stale, None), rng());
        let mut tell = |own: f64| attacker.tell(own, &HonestValues::default(), Moment::default());
        let first: Vec<f64> = (0..EARLIER_MAX).map(|own| tell(own as f64)).collect();
        assert_eq!(first[5], 5.0);
        let later: Vec<f64> = (0..2 * EARLIER_MAX).map(|_| tell(-1.0)).collect();
        assert_eq!(later, [&first[..], &first].concat());
    }
}
