//! Tells a weight that needs more than its range from one that has diverged.
//!
//! A diverged script recovers with the agreed model. One whose model needs the large weight would
//! lose round after round, so it must leave the run.

use super::Steps;
use crate::sparse::own_loop::Unfit;

#[derive(Default)]
pub(super) struct Growth {
    /// The script's first loss and its last one, if it tells them.
    losses: Option<(f64, f64)>,
    /// The tensor that has last left its range while the loss was no higher than at first.
    tensor: Option<String>,
}

impl Growth {
    /// Takes the losses of a round.
    pub(super) fn note(&mut self, taken: &Steps) {
        for loss in &taken.losses {
            let loss = loss.unwrap_or(f64::INFINITY);
            self.losses = Some((self.losses.map_or(loss, |(first, _)| first), loss));
        }
    }

    /// Notes a round that could not be sent. Returns whether the same tensor has outgrown its range
    /// before, each time without a sign of divergence.
    pub(super) fn is_lasting(&mut self, unfit: &Unfit) -> bool {
        let has_risen = self.losses.is_some_and(|(first, last)| last > first);
        let before = self.tensor.take();
        if unfit.limit.is_some() && !has_risen {
            self.tensor = Some(unfit.tensor.clone());
        }
        before.is_some() && before == self.tensor
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_finite_weight_that_grows_again_without_a_higher_loss_is_lasting() {
        for (last_loss, limit, second, expected) in [
            (Some(5.0), Some(64.0), "bias", true),
            (Some(50.0), Some(64.0), "bias", false),
            (None, Some(64.0), "bias", false),
            (Some(5.0), None, "bias", false),
            (Some(5.0), Some(64.0), "weight", false),
        ] {
            let mut growth = Growth::default();
            growth.note(&Steps { losses: vec![Some(9.0), last_loss], ..Steps::default() });
            assert!(!growth.is_lasting(&Unfit { tensor: "bias".into(), limit }));
            assert_eq!(growth.is_lasting(&Unfit { tensor: second.into(), limit }), expected);
        }
    }
}
