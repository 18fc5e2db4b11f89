//! Trimmed mean: of each slot's values, the mean without the largest and smallest.
//!
//! A slot has the values of only `k` of `n` origins. At each end, `⌈k f / n⌉` values are cut: the share that may be
//! faulty. At least one value is left, so three values give the median.

use super::{Aggregator, Combination, sorted};
use crate::base::id::Origin;
use crate::base::statistics::trimmed_mean;

/// The trimmed mean.
pub(super) struct TrimmedMean;

impl Aggregator for TrimmedMean {
    fn combination(&self) -> Combination {
        Combination::TrimmedMean
    }
}

/// The trimmed mean of a slot's values that have weight, if `faulty` origins may lie.
pub(super) fn of_slot(values: &[(Origin, f64)], weights: &[f64], faulty: usize) -> Option<f64> {
    let sorted = sorted(values, weights);
    let origins = weights.iter().filter(|&&weight| weight > 0.0).count();
    trimmed_mean(&sorted, (sorted.len() * faulty).div_ceil(origins.max(1)))
}

#[cfg(test)]
mod tests {
    use super::super::tests::{LIMITS, momenta, round};
    use super::*;
    use crate::aggregation::Limits;

    #[test]
    fn the_share_that_may_be_faulty_is_cut_at_each_end() {
        let n = f64::NAN;
        let round = round(&[
            &[1.0, 2.0, 4.0, 1e9, -1e9, 3.0, 2.0],
            &[5.0, 1.0, 1e9, n, n, n, n],
            &[1.0, 4.0, n, n, n, n, n],
            &[n; 7],
        ]);
        let weights = TrimmedMean.choose(&momenta(&[&round], 7), 1).weights;
        let combine = |slot: usize, faulty| {
            let limits = Limits { faulty, ..LIMITS };
            TrimmedMean.combine(&round.values().slots[slot], &weights, limits)
        };
        // Seven values, one faulty of seven: 1, 2, 2, 3, 4 are left; with two, 2, 2, 3.
        assert_eq!(combine(0, 1), Some(12.0 / 5.0));
        assert_eq!(combine(0, 2), Some(7.0 / 3.0));
        assert_eq!(combine(1, 1), Some(5.0));
        // Two values are never cut, because it is unknown which of them lies.
        assert_eq!(combine(2, 2), Some(2.5));
        assert_eq!(combine(3, 1), None);
    }
}
