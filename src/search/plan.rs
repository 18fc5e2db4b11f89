//! What members call after a height, and how a value becomes a byte.
//!
//! Each member has an endless row of points in each plan, which follow from the plan's seed. One row
//! begins with the minimum of the model. So all nodes know the point of a byte by its place.

use bincode::{Decode, Encode};

use super::cma::Normal;
use super::matrix::is_finite;
use super::model::Model;
use super::space::Space;
use super::surprise;
use crate::base::id::Origin;
use crate::base::sample::KeyedRng;

/// The most candidates of which the model chooses one.
const POOL_MAX: u32 = 64;

/// The calls that members make next.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Plan {
    /// The number of plans before it.
    pub(super) number: u64,
    pub(super) seed: u64,
    /// The number of restarts before it.
    pub(super) restarts: u32,
    pub(super) normal: Normal,
    pub(super) model: Option<Model>,
    /// The number of candidates of which the model chooses each point.
    pub(super) pool: u32,
    /// The chance that a point has any name for one of its parameters that are choices.
    pub(super) variety: f64,
    /// The member whose first point is not drawn, with that point.
    pub(super) first: Option<(Origin, Vec<f64>)>,
    /// `None` if all values are exact.
    pub(super) expectation: Option<Expectation>,
    /// A value below this one is exact.
    pub(super) record: f64,
}

/// What a surprise is measured from.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub(super) struct Expectation {
    /// The least of the last values.
    pub least: f64,
    /// Their median distance from that.
    pub spread: f64,
    /// The median error of the model's last guesses, if these were much nearer.
    pub error: Option<f64>,
}

impl Expectation {
    fn scale(&self) -> f64 {
        self.error.map_or(self.spread, |error| error.max(1e-6 * self.spread))
    }
}

/// A call of a plan.
#[derive(Clone, Debug, PartialEq)]
pub struct Candidate {
    /// Its point as it was drawn.
    pub(super) drawn: Vec<f64>,
    /// That point with whole numbers rounded.
    pub point: Vec<f64>,
    /// The seed that the function gets. It fits a signed integer of any language.
    pub seed: u32,
    /// The model's value there, if there is a model.
    pub(super) guess: Option<f64>,
}

/// A value as it travels.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Coded {
    /// Its byte.
    pub byte: u8,
    /// The value, if the byte says that it is exact.
    pub exact: Option<f64>,
}

/// What is known of a value.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub struct Estimate {
    /// It may be infinite, and is never NaN.
    pub value: f64,
    /// The most by which it differs from what the member has measured.
    pub error: f64,
}

impl Estimate {
    /// An exact value. `None` unless a function may return it.
    pub(super) fn exact(value: f64) -> Option<Estimate> {
        (value > f64::NEG_INFINITY).then_some(Estimate { value, error: 0.0 })
    }
}

impl Plan {
    /// The number of plans before it.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// The call with this `index` in a member's row.
    pub fn candidate(&self, space: &Space, member: Origin, index: u16) -> Candidate {
        let place = u64::from(member.0) << 16 | u64::from(index);
        let mut rng = KeyedRng::from_seed("rumormill v26 candidate", self.seed, place);
        let seed = rng.next_u32() >> 1;
        let first = self.first.as_ref().filter(|(holder, _)| *holder == member && index == 0);
        let drawn = first.map_or_else(|| self.draw(space, &mut rng), |(_, point)| point.clone());
        let point = space.rounded(&drawn);
        let guess =
            self.model.as_ref().map(|model| model.guess(space, &point)).filter(|it| it.is_finite());
        Candidate { drawn, point, seed, guess }
    }

    fn draw(&self, space: &Space, rng: &mut KeyedRng) -> Vec<f64> {
        let mut drawn = self.preselect(space, rng);
        space.vary_choice(&mut drawn, self.variety, rng);
        drawn
    }

    fn preselect(&self, space: &Space, rng: &mut KeyedRng) -> Vec<f64> {
        let Some(model) = &self.model else { return self.normal.draw(rng) };
        let draw = |_| {
            let drawn = self.normal.draw(rng);
            (model.height(space, &space.rounded(&drawn)), drawn)
        };
        let best = (0..self.pool).map(draw).min_by(|a, b| a.0.total_cmp(&b.0));
        best.expect("a pool is not empty").1
    }

    /// The value from which a call's surprise is measured, and the unit of that.
    fn reference(&self, candidate: &Candidate) -> Option<(f64, f64)> {
        let expectation @ Expectation { least, spread, error } = self.expectation?;
        // A model can promise far too much where it has no calls.
        let guess = candidate.guess.zip(error).map(|(guess, _)| guess.max(least - 10.0 * spread));
        Some((guess.unwrap_or(least), expectation.scale()))
    }

    /// The middle of the last values, if there are any.
    pub fn usual_value(&self) -> Option<f64> {
        self.expectation.map(|it| it.least + it.spread)
    }

    /// How a `value` of a call travels. NaN stands for a call that has failed.
    pub fn encode(&self, candidate: &Candidate, value: f64) -> Coded {
        let byte = |(expected, scale)| surprise::encode((value - expected) / scale);
        let byte = match value {
            f64::INFINITY => Some(surprise::INFINITE),
            _ if !value.is_finite() => Some(surprise::FAILED),
            _ if value < self.record => None,
            _ => self.reference(candidate).and_then(byte),
        };
        Coded { byte: byte.unwrap_or(surprise::EXACT), exact: byte.is_none().then_some(value) }
    }

    /// What that says of the value. `None` if the call has failed, or the byte is impossible.
    pub(super) fn decode(&self, candidate: &Candidate, coded: Coded) -> Option<Estimate> {
        match coded.byte {
            surprise::EXACT => Estimate::exact(coded.exact?),
            surprise::INFINITE => Estimate::exact(f64::INFINITY),
            byte => {
                let surprise = surprise::decode(byte)?;
                let (expected, scale) = self.reference(candidate)?;
                let value = (expected + scale * surprise).max(self.record);
                let error = scale * surprise::error_max(surprise);
                (value.is_finite() && error.is_finite()).then_some(Estimate { value, error })
            }
        }
    }

    pub(super) fn is_plausible(&self, n: usize) -> bool {
        self.normal.is_plausible(n)
            && self.model.as_ref().is_none_or(|model| model.is_plausible(n))
            && (1..=POOL_MAX).contains(&self.pool)
            && self.first.as_ref().is_none_or(|(_, point)| is_finite(point, n))
            && self.expectation.is_none_or(|it| is_finite(&[it.least, it.spread, it.scale()], 3))
            && !self.record.is_nan()
    }
}
