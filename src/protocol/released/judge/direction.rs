//! Whether a member of two or three learns the same task as the others.
//!
//! Wrong labels and other classes both lead to records that undo the others'. They differ in the bias of the output layer: members with
//! other classes pull it in opposite directions. Late in a run, even equal data lead to opposed records. So a member that was once found
//! to fit stays *accepted*.

use crate::protocol::released::habit::{Cosines, Direction};
use crate::sparse::fit::Fit;

impl Direction {
    /// Follows the cosines of one more round, by their momentum.
    pub(super) fn next(self, fit: &Fit, new: Cosines) -> Direction {
        let (before, threshold) = match self {
            Direction::Accepted => return self,
            Direction::New => (Cosines::default(), fit.opposed_cosine),
            Direction::Watched(before) => (before, fit.opposed_cosine),
            Direction::Opposed(before) => (before, fit.returning_cosine),
        };
        let follow = |before: f32, new: f32| before + fit.trust_rate as f32 * (new - before);
        let mean =
            Cosines { all: follow(before.all, new.all), bias: follow(before.bias, new.bias) };
        let (all, bias) = (f64::from(mean.all), f64::from(mean.bias));
        // The mean begins at zero, so it shows other classes only after a few rounds.
        let is_opposed = matches!(self, Direction::Opposed(_));
        let least_bias = if is_opposed { bias } else { bias.min(new.bias.into()) };
        match all < threshold {
            _ if all >= fit.accepted_cosine || bias <= fit.other_classes_cosine => {
                Direction::Accepted
            }
            // In doubt, a member counts.
            true if least_bias > fit.doubtful_classes_cosine => Direction::Opposed(mean),
            _ => Direction::Watched(mean),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn after(rounds: &[(f32, f32)]) -> Direction {
        let next =
            |before: Direction, &(all, bias)| before.next(&Fit::default(), Cosines { all, bias });
        rounds.iter().fold(Direction::New, next)
    }

    #[test]
    fn wrong_labels_are_opposed_and_other_classes_are_not() {
        assert_matches!(after(&[(-0.1, 0.5), (-0.35, 0.1)]), Direction::Opposed(_));
        assert_matches!(after(&[(-0.4, -0.8)]), Direction::Watched(_));
        assert_matches!(after(&[(-0.15, -0.8), (-0.25, -0.8)]), Direction::Watched(_));
        assert_eq!(after(&[(-0.15, -0.8), (-0.25, -0.8), (-0.4, -0.8)]), Direction::Accepted);
    }

    #[test]
    fn a_member_that_has_agreed_stays_and_one_that_mends_its_labels_comes_back() {
        assert_eq!(after(&[(0.6, 0.5), (-0.9, 0.0), (-0.9, 0.0)]), Direction::Accepted);
        assert_matches!(after(&[(-0.5, 0.0), (0.0, 0.0), (0.0, 0.0)]), Direction::Opposed(_));
        assert_matches!(after(&[(-0.5, 0.0), (0.4, 0.0), (0.4, 0.0)]), Direction::Watched(_));
    }
}
