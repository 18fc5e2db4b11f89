//! Whether the function's noise allows narrow probes.
//!
//! Now and then, a member measures one direction twice, with two seeds. These *twins* differ only by noise. The noise of a
//! round is their difference, divided by the usual size of a slope.

use bincode::{Decode, Encode};

use crate::base::id::{Origin, Round};
use crate::base::statistics::upper_median;
use crate::run::manifest::LOW_NOISE;
pub use crate::run::manifest::NOISE_MAX;

/// Probes that have begun to adapt stop above this noise. It is fitted to COCO's noisy functions.
const HIGH: f64 = 0.3;

/// The median of this number of rounds counts. So neither outliers nor a quarter of liars decide.
const REMEMBERED: usize = 7;

/// The creator's estimate stands for this number of rounds.
const FIRST_WORTH: usize = 3;

/// The rounds between twins. They are rare without any noise, and in so much that the verdict is not in doubt.
const OFTEN: u64 = 4;
const RARELY: u64 = 16;

/// One in this number of members has twins in such a round.
const TURNS: usize = 4;

/// Fewer slopes than these cannot show that they are coarse.
const COARSE_MIN: usize = 8;

/// What the last twins have shown.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(super) struct Noise {
    recent: Vec<f64>,
    /// Whether probes adapt.
    pub(super) is_low: bool,
}

/// The noise that twins show among these slopes. `None` if there are no twins, or if they may agree by chance, as the results of
/// games do.
pub fn level(twins: &[[f64; 2]], slopes: impl Iterator<Item = f64>) -> Option<f64> {
    let sizes = Vec::from_iter(slopes.map(f64::abs).filter(|size| *size > 0.0));
    let differences = Vec::from_iter(twins.iter().map(|[first, twin]| (first - twin).abs()));
    let difference = upper_median(differences)?;
    if difference == 0.0 {
        return sizes.iter().any(|size| *size != sizes[0]).then_some(0.0);
    }
    Some(upper_median(sizes).map_or(NOISE_MAX, |usual| (difference / usual).min(NOISE_MAX)))
}

/// Whether slopes are as coarse as those of wins, draws and losses: two thirds of them have one of
/// three sizes. Twins then agree by chance, whatever a third of liars sends.
pub fn are_coarse(slopes: impl Iterator<Item = f64>) -> bool {
    let mut sizes: Vec<f64> = slopes.map(f64::abs).collect();
    sizes.sort_by(f64::total_cmp);
    let mut counts: Vec<usize> = sizes.chunk_by(|a, b| a == b).map(<[f64]>::len).collect();
    counts.sort_unstable();
    let frequent: usize = counts.iter().rev().take(3).sum();
    sizes.len() >= COARSE_MIN && 3 * frequent >= 2 * sizes.len()
}

impl Noise {
    pub(super) fn new(level: f64) -> Noise {
        Noise { recent: vec![level; FIRST_WORTH], is_low: level < LOW_NOISE }
    }

    pub(super) fn level(&self) -> f64 {
        upper_median(self.recent.iter().copied()).unwrap_or(NOISE_MAX)
    }

    pub(super) fn note(&mut self, level: f64) {
        self.recent.insert(0, level);
        self.recent.truncate(REMEMBERED);
        self.is_low = self.level() < if self.is_low { HIGH } else { LOW_NOISE };
    }

    pub(super) fn twins(&self) -> TwinSchedule {
        let is_exact = self.recent.iter().all(|level| *level == 0.0);
        let is_clear = is_exact || self.level() > 2.0 * HIGH;
        TwinSchedule { period: if is_clear { RARELY } else { OFTEN } }
    }

    pub(super) fn is_plausible(&self) -> bool {
        self.recent.len() <= REMEMBERED
            && self.recent.iter().all(|level| (0.0..=NOISE_MAX).contains(level))
    }
}

/// Says whose second pair of a round is the twin of its first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TwinSchedule {
    period: u64,
}

impl TwinSchedule {
    /// Whether it is a member's turn. The `active` members are in order.
    pub fn is_due(self, round: Round, member: Origin, active: &[Origin]) -> bool {
        let turns = active.len().clamp(1, TURNS) as u64;
        let has_turn = |place: usize| (place as u64 + round.0 / self.period).is_multiple_of(turns);
        (round.0 + 1).is_multiple_of(self.period)
            && active.binary_search(&member).is_ok_and(has_turn)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn twins_that_agree_prove_nothing_if_all_slopes_have_one_size() {
        let level = |twins: [f64; 2], slopes: [f64; 3]| level(&[twins], slopes.into_iter());
        assert_eq!(level([0.5, 0.5], [0.5, -0.5, 0.0]), None);
        assert_eq!(level([0.5, 0.5], [0.5, -2.0, 0.0]), Some(0.0));
        assert_eq!(level([0.5, 0.0], [0.5, -0.5, 0.0]), Some(1.0));
    }

    #[test]
    fn a_liar_cannot_hide_that_a_game_has_few_results() {
        let games = [0.5, 0.0, -0.25, 0.0, -0.5, 0.25, 0.0, 0.5];
        assert!(are_coarse(games.into_iter().chain([0.1, 0.2, 0.3, 0.4])));
        assert!(!are_coarse((1..=12).map(f64::from)));
        assert!(!are_coarse([1.0, 2.0, 3.0].into_iter()));
    }

    #[test]
    fn one_liar_of_four_neither_feigns_noise_nor_hides_it() {
        let members = [0, 1, 2, 3].map(Origin);
        for (truth, lie) in [(0.0, NOISE_MAX), (1.0, 0.0)] {
            for liar in members {
                let mut noise = Noise::new(truth);
                for round in (0..500).map(Round) {
                    let schedule = noise.twins();
                    for member in
                        members.iter().filter(|member| schedule.is_due(round, **member, &members))
                    {
                        noise.note(if *member == liar { lie } else { truth });
                    }
                    assert_eq!(noise.is_low, truth == 0.0, "{round:?}");
                }
            }
        }
    }
}
