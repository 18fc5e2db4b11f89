//! The penalty on a head's weights: the Huber function of their length.
//!
//! Classes that are easy to tell apart need long weights and little weight decay, and noisy ones
//! need much. A penalty that grows only like the length gives both, without a cross-validation.

/// A classifier's penalty per unit of length, in the loss of one training row. It is fitted to the
/// three tasks of `experiments/results/worth`.
const SLOPE: f64 = 200.0;

/// A weight decay of `l2` up to the length `knee`, and a straight line beyond.
#[derive(Clone, Copy)]
pub(super) struct Penalty {
    l2: f64,
    knee: f64,
}

/// `l2/2 · |weights|² + offset` has the value and the slope of a [`Penalty`] at some weights.
pub(super) struct Decay {
    pub(super) l2: f64,
    pub(super) offset: f64,
}

impl Penalty {
    /// The same weight decay at any length.
    pub(super) fn quadratic(l2: f64) -> Penalty {
        Penalty { l2, knee: f64::INFINITY }
    }

    /// That of a classifier with this number of features and of training rows. Near zero, it is the
    /// prior that gives a logit a variance of 1.
    pub(super) fn of_classifier(features: usize, rows: usize) -> Penalty {
        Penalty { l2: features as f64 / rows as f64, knee: SLOPE / features as f64 }
    }

    pub(super) fn divided_by(self, divisor: f64) -> Penalty {
        Penalty { l2: self.l2 / divisor, ..self }
    }

    pub(super) fn at(self, weights: &[f32]) -> Decay {
        let length = weights.iter().map(|weight| f64::from(*weight).powi(2)).sum::<f64>().sqrt();
        if length <= self.knee {
            return Decay { l2: self.l2, offset: 0.0 };
        }
        let slope = self.l2 * self.knee;
        Decay { l2: slope / length, offset: slope * (length - self.knee) / 2.0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The penalty and its derivative.
    fn at(penalty: Penalty, length: f32) -> [f64; 2] {
        let Decay { l2, offset } = penalty.at(&[0.0, length]);
        [l2 / 2.0 * f64::from(length * length) + offset, l2 * f64::from(length)]
    }

    #[test]
    fn a_classifiers_penalty_grows_like_the_length_of_long_weights() {
        let penalty = Penalty::of_classifier(400, 200);
        let values = [0.25, 0.5, 1.0, 4.0].map(|length| at(penalty, length));
        assert_eq!(values, [[0.0625, 0.5], [0.25, 1.0], [0.75, 1.0], [3.75, 1.0]]);
        assert_eq!(at(Penalty::quadratic(2.0), 4.0), [16.0, 8.0]);
    }
}
