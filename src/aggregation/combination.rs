//! How the values of a slot become one, once the members' weights are known.
//!
//! Logs name these ways, so none of them may change. A new way is a new variant.

use bincode::{Decode, Encode};

use super::{Aggregator, Limits, median, trimmed};
use crate::base::id::Origin;

/// A way to combine the values of a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Combination {
    /// The weighted mean of the clipped values.
    WeightedMean,
    /// Their weighted sum, divided by the number of members with weight. So a member's weight
    /// scales its value down, also in a slot that only it has filled.
    ScaledMean,
    /// The scaled mean, times the root of that number. A slot that has lost members then has the
    /// same noise as the others.
    EvenNoise,
    /// The median of the values with weight.
    Median,
    /// Their mean, without the largest and the smallest.
    TrimmedMean,
}

impl Combination {
    /// The value of a slot. `None` if no origin with a positive weight has a value.
    #[inline]
    pub fn of(self, values: &[(Origin, f64)], weights: &[f64], limits: Limits) -> Option<f64> {
        let sums = || Sums::of(values, weights, limits);
        match self {
            Combination::WeightedMean => sums().map(|sums| sums.values / sums.weights),
            Combination::ScaledMean => sums().map(|sums| sums.values / sums.members),
            Combination::EvenNoise => {
                sums().map(|sums| sums.values / sums.members * sums.members.sqrt())
            }
            Combination::Median => median::of_slot(values, weights),
            Combination::TrimmedMean => trimmed::of_slot(values, weights, limits.faulty),
        }
    }
}

/// Sums over the members of a slot.
struct Sums {
    /// Of their clipped values, times their weights.
    values: f64,
    weights: f64,
    /// The number of those that have weight.
    members: f64,
}

impl Sums {
    #[inline]
    fn of(values: &[(Origin, f64)], weights: &[f64], limits: Limits) -> Option<Sums> {
        let mut sums = Sums { values: 0.0, weights: 0.0, members: 0.0 };
        for &(origin, value) in values {
            let weight = weights[origin.index()];
            sums.values += weight * value.clamp(-limits.clip, limits.clip);
            sums.weights += weight;
            sums.members += f64::from(u8::from(weight > 0.0));
        }
        (sums.members > 0.0).then_some(sums)
    }
}

/// The part of an aggregation rule that applies weights, without the part that finds them.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub struct Combining {
    combination: Combination,
    /// See [`Aggregator::clip`].
    pub clip: Option<f64>,
}

impl Combining {
    /// That part of a rule.
    pub fn of(rule: &dyn Aggregator) -> Combining {
        Combining { combination: rule.combination(), clip: rule.clip() }
    }
}

impl Aggregator for Combining {
    fn clip(&self) -> Option<f64> {
        self.clip
    }

    fn combination(&self) -> Combination {
        self.combination
    }
}
