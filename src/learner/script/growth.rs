//! Tells a weight that needs more than its range from one that has diverged.
//!
//! A diverged script recovers with the agreed model. One whose model needs the large weight would
//! lose round after round, so it must leave the run.

use super::Steps;
use crate::sparse::own_loop::Unfit;

/// A weight is forgiven after this number of rounds within its range.
const FORGIVEN_AFTER: u32 = 16;

/// It needs more range if it leaves that so often. Without losses, a divergence cannot be ruled out,
/// so it takes more.
const EXCESSES: u32 = 2;
const EXCESSES_WITHOUT_LOSS: u32 = 4;

#[derive(Default)]
pub(super) struct Growth {
    /// The script's first loss and its last one, if it tells them.
    losses: Option<(f64, f64)>,
    /// The tensor that has last left its range, how often it has, and the rounds since.
    tensor: String,
    excesses: u32,
    rounds: u32,
}

impl Growth {
    /// Takes the losses of a round.
    pub(super) fn note(&mut self, taken: &Steps) {
        self.rounds = self.rounds.saturating_add(1);
        for loss in &taken.losses {
            let loss = loss.unwrap_or(f64::INFINITY);
            self.losses = Some((self.losses.map_or(loss, |(first, _)| first), loss));
        }
    }

    /// Notes a round that could not be sent. Returns whether the same tensor keeps outgrowing its
    /// range, without a sign of divergence.
    pub(super) fn is_lasting(&mut self, unfit: &Unfit) -> bool {
        if self.tensor != unfit.tensor || self.rounds > FORGIVEN_AFTER {
            self.tensor.clone_from(&unfit.tensor);
            self.excesses = 0;
        }
        let has_risen = self.losses.is_some_and(|(first, last)| last > first);
        self.excesses = if unfit.limit.is_none() || has_risen { 0 } else { self.excesses + 1 };
        self.rounds = 0;
        self.excesses >= if self.losses.is_some() { EXCESSES } else { EXCESSES_WITHOUT_LOSS }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_finite_weight_that_soon_grows_again_without_a_higher_loss_is_lasting() {
        for (losses, limit, rounds, second, expected) in [
            (vec![Some(9.0), Some(5.0)], Some(64.0), 1, "bias", true),
            (vec![Some(9.0), Some(50.0)], Some(64.0), 1, "bias", false),
            (vec![Some(9.0), None], Some(64.0), 1, "bias", false),
            (vec![Some(9.0), Some(5.0)], None, 1, "bias", false),
            (vec![Some(9.0), Some(5.0)], Some(64.0), 1, "weight", false),
            (vec![Some(9.0), Some(5.0)], Some(64.0), 17, "bias", false),
            (vec![], Some(64.0), 1, "bias", false),
        ] {
            let mut growth = Growth::default();
            growth.note(&Steps { losses, ..Steps::default() });
            assert!(!growth.is_lasting(&Unfit { tensor: "bias".into(), limit }));
            for _ in 0..rounds {
                growth.note(&Steps::default());
            }
            assert_eq!(growth.is_lasting(&Unfit { tensor: second.into(), limit }), expected);
        }
    }
}
