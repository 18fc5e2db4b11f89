//! Coordinate median: of each slot's values, the middle one.
//!
//! It limits the damage, but it is not a full defense: at a low signal-to-noise ratio it biases every step.

use super::{Aggregator, Combination, sorted};
use crate::base::id::Origin;
use crate::base::statistics::trimmed_mean;

/// The coordinate median.
pub(super) struct Median;

impl Aggregator for Median {
    fn combination(&self) -> Combination {
        Combination::Median
    }
}

/// The median of a slot's values that have weight.
pub(super) fn of_slot(values: &[(Origin, f64)], weights: &[f64]) -> Option<f64> {
    trimmed_mean(&sorted(values, weights), usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::super::tests::{LIMITS, momenta, round};
    use super::*;

    #[test]
    fn median_ignores_a_minority_of_any_size() {
        let round = round(&[&[1.0, 1.5, 2.0, 1e9, -1e9], &[1.0, 2.0, 5.0, 6.0]]);
        let weights = Median.choose(&momenta(&[&round], 5), 1).weights;
        let slots = &round.values().slots;
        assert_eq!(Median.combine(&slots[0], &weights, LIMITS), Some(1.5));
        assert_eq!(Median.combine(&slots[1], &weights, LIMITS), Some(3.5));
    }
}
