//! The learning rate, found by the members themselves.
//!
//! The learning rate `η` sets the length of an update, whatever the scale of the losses. It follows from how far the model
//! has come, so a run needs no other number. The rule is *distance over gradients* (Ivgi, Hinder and Carmon 2023,
//! equation 1),
//!
//! ```text
//! η_t = |θ_t − θ_0| / √(Σ_i |g_i|²)
//! ```
//!
//! where `|g_i|` is the length of round `i`'s update for a learning rate of 1. It is nearly the same in all rounds. While
//! updates agree, the distance grows faster than the root of the number of rounds, and the steps become longer. While
//! they point in random directions, the steps do not become longer.
//!
//! Once per height, each member measures the distance. It records, as one byte, by which factor the present learning rate
//! should change ([`Path::multiple`]). The median of a certified height's bytes sets the learning rate of the height after
//! next ([`next`]). So all members have the same learning rate. Fewer than half of them cannot move it beyond what the
//! others found. The first learning rate comes from trials on the base model ([`crate::subspace::calibrate`]).
//!
//! A member whose local steps raised the loss ([`crate::learner`]) records at most the part by which it had to shorten them.
//! So steps that are too long become shorter, also those that the user chose.

use std::str::FromStr;

use crate::model::objective::ModelSpec;
use crate::run::manifest::{LOCAL_STEPS_MAX, Manifest};
use crate::spsa::lb8;

/// The part of the equation's step that is used, in runs without local steps. Projected gradients are measured at models that are up
/// to two rounds old there, and the full step is too long for them.
pub const SINGLE_STEP_SHARE: f64 = 0.7;

/// The part of the equation's step that is used in runs with local steps.
pub const LOCAL_STEPS_SHARE: f64 = 1.0;

/// With local steps, the learning rate never exceeds this multiple of the first one. Measured on MNIST with eight nodes, means of
/// three seeds: `mlp:32` ends at 96.2 % with 3, and at 96.5 % with 5 and 8.
const FIRST_STEPS_MAX: f64 = 8.0;

/// The largest multiple of the first learning rate for models without hidden layers. `softmax` ends at 92.3 % with 3, and at 92.0 % with 8.
const SHALLOW_FIRST_STEPS_MAX: f64 = 3.0;

/// The longest step in a run with local steps that began with this one.
pub fn longest(model: &str, first: f64) -> f64 {
    let is_shallow = model.parse().is_ok_and(|model: ModelSpec| !model.has_hidden_layers());
    first * if is_shallow { SHALLOW_FIRST_STEPS_MAX } else { FIRST_STEPS_MAX }
}

/// The largest factor between the learning rates of successive heights.
const FACTOR_MAX: f64 = 2.0;

/// How far a model has come from its base model.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Distance {
    /// The root mean square difference of the parameters, in units of their tensors' scales.
    pub rms: f64,
    /// The number of parameters.
    pub parameters: usize,
    /// The part of the agreed local steps that did not raise the loss lately: 1 if none did.
    pub shortened: f64,
    /// The part of the usual step that suits the data.
    pub share: f64,
}

/// Sums over the updates of a run. Lengths are root mean squares over the parameters.
#[derive(Clone, Copy, Debug, Default, PartialEq, bincode::Encode, bincode::Decode)]
pub struct Lengths {
    /// The sum of squared lengths.
    pub squares: f64,
    /// With local steps, the sum of squared lengths, each for a learning rate of 1.
    pub unscaled: f64,
}

impl Lengths {
    /// Whether these can be sums of squares.
    pub(crate) fn is_plausible(&self) -> bool {
        [self.squares, self.unscaled].iter().all(|sum| (0.0..=f64::MAX).contains(sum))
    }

    /// With an update of this squared length, which was made with this learning rate.
    pub fn with(self, square: f64, step: f64) -> Lengths {
        let unscaled = if step > 0.0 { square / (step * step) } else { 0.0 };
        Lengths { squares: self.squares + square, unscaled: self.unscaled + unscaled }
    }
}

/// The updates of a run so far. Lengths are root mean squares over the parameters.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Path {
    /// The sum of the updates' squared lengths.
    pub squares: f64,
    /// The sum of squared lengths if all updates had had the last learning rate.
    pub rescaled: f64,
    /// The part of the equation's step that is used.
    pub share: f64,
    /// Number of directions in the last update.
    pub slots: usize,
}

impl Path {
    /// The factor by which the last learning rate should change, given how far the updates have led.
    ///
    /// `None` if the model has not moved, or if a number is not finite.
    pub fn multiple(&self, distance: Distance) -> Option<f64> {
        // The part of an update's square that lies along the gradient. The rest is noise, because projected gradients are known only
        // along some directions.
        let known = (self.slots as f64 / distance.parameters as f64).min(1.0);
        // With this many parameters, the distance from the base model that noise alone causes is known well.
        let noise = self.squares * (1.0 - known);
        let towards = (distance.rms.powi(2) - noise).max(self.squares * known);
        let multiple = self.share * distance.share * (towards / (self.rescaled * known)).sqrt();
        (multiple.is_finite() && multiple > 0.0).then_some(multiple)
    }
}

/// The [`Path::multiple`] of the learning `rate` for a run and its predecessors together, after this
/// number of its own `rounds`.
///
/// The square of the rule's result is a squared distance per round, and the run's first rate is that
/// result for the earlier rounds. If both ways are at right angles, their squared distances add up.
pub fn with_earlier(manifest: &Manifest, multiple: f64, rate: f64, rounds: u64) -> f64 {
    let Some(earlier) = manifest.earlier else { return multiple };
    let earlier_part = earlier.rounds as f64 / (earlier.rounds + rounds) as f64;
    let earlier_multiple = manifest.first_learning_rate() / rate;
    (earlier_part * earlier_multiple.powi(2) + (1.0 - earlier_part) * multiple.powi(2)).sqrt()
}

/// The byte for a multiple; `None` abstains.
pub fn encode(multiple: Option<f64>) -> u8 {
    multiple.map_or(lb8::ABSTAIN, |multiple| lb8::encode(multiple, 0))
}

/// The learning rate of the height after next: `step`, that of this height, times the median of the members' multiples.
///
/// `after` is the learning rate of the next height. The result differs from it by at most a factor of two. If all bytes
/// abstain, the result is `after`.
pub fn next(step: f64, after: f64, bytes: impl Iterator<Item = u8>) -> f64 {
    let mut multiples: Vec<f64> =
        bytes.filter_map(|byte| lb8::decode(byte, 0)).map(|value| f64::from(value).abs()).collect();
    multiples.sort_by(f64::total_cmp);
    // Of an even number, the lower middle one: a step that is too short only loses time, but one that is too long can
    // ruin the model.
    match multiples.get(multiples.len().saturating_sub(1) / 2) {
        Some(median) => (step * median).clamp(after / FACTOR_MAX, after * FACTOR_MAX),
        None => after,
    }
}

/// The user's choice of the learning rate: `auto` or a number.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum StepChoice {
    /// The members find the learning rate.
    Auto,
    /// This size in all rounds, until it falls at the end.
    Size(f64),
}

impl StepChoice {
    /// The size, if it was given.
    pub fn size(self) -> Option<f64> {
        match self {
            StepChoice::Auto => None,
            StepChoice::Size(size) => Some(size),
        }
    }
}

impl FromStr for StepChoice {
    type Err = String;
    fn from_str(text: &str) -> Result<StepChoice, String> {
        let size = text.parse().ok().filter(|size: &f64| *size > 0.0 && size.is_finite());
        match (text, size) {
            ("auto", _) => Ok(StepChoice::Auto),
            (_, Some(size)) => Ok(StepChoice::Size(size)),
            _ => Err(format!("'{text}' is neither auto nor a number above 0")),
        }
    }
}

/// The user's choice of local steps: `auto` or the maximum number of steps in a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LocalStepsChoice {
    /// The members find the number.
    Auto,
    /// At most this number.
    Most(u16),
}

impl LocalStepsChoice {
    /// The number, if it was given.
    pub fn most(self) -> Option<u16> {
        match self {
            LocalStepsChoice::Auto => None,
            LocalStepsChoice::Most(steps) => Some(steps),
        }
    }
}

impl FromStr for LocalStepsChoice {
    type Err = String;
    fn from_str(text: &str) -> Result<LocalStepsChoice, String> {
        let steps = text.parse().ok().filter(|steps| (1..=LOCAL_STEPS_MAX).contains(steps));
        match (text, steps) {
            ("auto", _) => Ok(LocalStepsChoice::Auto),
            (_, Some(steps)) => Ok(LocalStepsChoice::Most(steps)),
            _ => Err(format!("'{text}' is neither auto nor a number from 1 to {LOCAL_STEPS_MAX}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARE: f64 = SINGLE_STEP_SHARE;

    #[test]
    fn the_step_grows_while_updates_agree_and_stays_when_they_do_not() {
        // 16 updates of length 0.5, once in one direction and once in random ones.
        let path = Path { squares: 4.0, rescaled: 4.0, share: SHARE, slots: 100 };
        let after =
            |rms| path.multiple(Distance { rms, parameters: 100, shortened: 1.0, share: 1.0 });
        assert_eq!([after(8.0), after(2.0)], [Some(4.0 * SHARE), Some(SHARE)]);
        // A quarter of each square lies along the gradient, which led four times as far as chance.
        let rms = (3.0f64 + 16.0).sqrt();
        let distance = Distance { rms, parameters: 400, shortened: 1.0, share: 1.0 };
        assert_eq!(path.multiple(distance), Some(4.0 * SHARE));
        let nowhere = Path { rescaled: 0.0, squares: 0.0, ..path };
        assert_eq!(encode(nowhere.multiple(distance)), lb8::ABSTAIN);
        assert_eq!(encode(nowhere.multiple(Distance { parameters: 0, ..distance })), lb8::ABSTAIN);
    }

    #[test]
    fn the_median_decides_and_only_so_much() {
        let next_of = |multiples: &[f64]| {
            next(0.1, 0.2, multiples.iter().map(|multiple| encode(Some(*multiple))))
        };
        assert_eq!(next_of(&[]), 0.2);
        assert_eq!(next_of(&[2.0]), 0.2);
        assert_eq!(next_of(&[2.0, 8.0, 2.0, 0.02, 2.0]), 0.2);
        assert_eq!(next_of(&[1.0, 4.0]), 0.1);
        assert_eq!(next_of(&[8.0, 8.0, 0.02]), 0.4);
        assert_eq!(next_of(&[0.02]), 0.1);
        assert_eq!(next(0.1, 0.2, [lb8::ABSTAIN, lb8::ABSTAIN].into_iter()), 0.2);
    }

    #[test]
    fn steps_of_convex_models_grow_less() {
        let limits = ["mlp:32", "softmax", "regression"].map(|model| longest(model, 0.5));
        assert_eq!(limits, [4.0, 1.5, 1.5]);
    }

    #[test]
    fn local_steps_are_auto_or_a_number() {
        let parse = |text: &str| text.parse::<LocalStepsChoice>().ok();
        assert_eq!(parse("auto"), Some(LocalStepsChoice::Auto));
        assert_eq!(parse("20"), Some(LocalStepsChoice::Most(20)));
        assert_eq!(["0", "-1", "1025", "2.5", ""].map(parse), [None; 5]);
    }

    #[test]
    fn a_step_is_auto_or_a_number() {
        assert_eq!("auto".parse(), Ok(StepChoice::Auto));
        assert_eq!("0.2".parse(), Ok(StepChoice::Size(0.2)));
        for wrong in ["", "0", "-1", "nan", "inf", "fast"] {
            assert!(wrong.parse::<StepChoice>().is_err(), "{wrong}");
        }
    }
}
