//! How the [guard](super::guard) watches a run of scripts. The node cannot evaluate their model, so it follows the losses that they tell.
//!
//! Those are noisy, and differ between members. So each member compares them with its own best ones, and reports only a verdict:
//!
//! ```text
//! 1        all is well
//! 1.25     a loss was high, so the run should not return to this model
//! 1 + r    the loss has risen by r > 0.6 times its size: its best value, what was gained, or its noise
//!          (r counts as at least 1)
//! ```
//!
//! The median verdict counts, so no liar can cause a rollback.

use crate::base::statistics::upper_median;
use std::collections::VecDeque;

use super::guard::Guard;

/// The training loss is the median of this number of steps.
pub const WINDOW: usize = 16;

/// The most rollbacks of a run. Some losses rise for a good reason, and a false alarm must cost little.
pub const ROLLBACKS_MAX: u32 = 4;

/// The verdicts.
pub const WELL: f32 = 1.0;
const DOUBTFUL: f32 = 1.25;
const RISE_MAX: f64 = 0.6;

/// The lowest verdict on a model that has diverged. The guard must find it far worse than a
/// doubtful one. Otherwise, a loss that rises slowly would become its new measure.
const DIVERGED_MIN: f32 = 2.0;

/// A held-out loss also rises when a model overfits. So its size is at least this multiple of its best value.
const HELD_OUT_SIZE: f64 = 2.0;

/// The lowest of many noisy losses is far below the usual ones. So its size is at least this multiple of the mean change from step to step.
const NOISE_SIZE: f64 = 6.0;

/// The lowest loss so far, and the size by which a rise is judged.
#[derive(Clone, Copy, Debug)]
struct Best {
    loss: f64,
    size: f64,
}

impl Best {
    fn new(loss: f64, first: f64, least_size: f64) -> Best {
        Best { loss, size: loss.abs().max(first - loss).max(least_size).max(f64::MIN_POSITIVE) }
    }

    fn rise(self, loss: f64) -> f64 {
        (loss - self.loss) / self.size
    }
}

/// What a member knows of its script's losses.
#[derive(Clone, Debug, Default)]
pub struct LossWatch {
    window: VecDeque<f64>,
    first: Option<f64>,
    best: Option<Best>,
    /// The sum of the changes from step to step while all was well, and their number.
    changes: (f64, f64),
    first_held_out: Option<f64>,
    best_held_out: Option<Best>,
    held_out_rise: f64,
    /// The highest rise of the median loss before the last rollback, and since.
    peaks: [f64; 2],
    /// Whether an earlier model has once brought the loss down again.
    has_diverged: bool,
}

impl LossWatch {
    /// Takes the training loss of a step.
    pub fn note(&mut self, loss: f64) {
        let loss = if loss.is_finite() { loss } else { f64::MAX };
        let first = *self.first.get_or_insert(loss);
        let change = self.window.back().map(|last| (loss - last).abs());
        self.window.push_back(loss);
        self.window.drain(..self.window.len().saturating_sub(WINDOW));
        if self.is_doubtful() {
            self.peaks[1] =
                self.peaks[1].max(self.median().map_or(0.0, |median| self.rise(median)));
            return;
        }
        if let Some(change) = change {
            self.changes = (self.changes.0 + change, self.changes.1 + 1.0);
        }
        if let Some(median) =
            self.median().filter(|median| self.best.is_none_or(|best| *median < best.loss))
        {
            self.best =
                Some(Best::new(median, first, NOISE_SIZE * self.changes.0 / self.changes.1));
        }
    }

    /// Takes a loss on held-out rows.
    pub fn note_held_out(&mut self, loss: f64) {
        let loss = if loss.is_finite() { loss } else { f64::MAX };
        let first = *self.first_held_out.get_or_insert(loss);
        self.held_out_rise = self.best_held_out.map_or(0.0, |best| best.rise(loss));
        if self.best_held_out.is_none_or(|best| loss < best.loss) {
            self.best_held_out = Some(Best::new(loss, first, HELD_OUT_SIZE * loss.abs()));
        }
    }

    /// Forgets the losses of a model that was rolled back.
    pub fn roll_back(&mut self) {
        self.window.clear();
        (self.held_out_rise, self.peaks) = (0.0, [self.peaks[1], 0.0]);
    }

    /// Takes the first losses of the model to which the run has returned. If they are about as high as those that it has fled from, the
    /// task has changed, as in a curriculum. Then this forgets the best loss, and returns `true`.
    ///
    /// A few losses can be high by chance, and the full learning rate would ruin a script that really diverges. So that one gets no excuse.
    pub fn note_restored(&mut self, losses: impl Iterator<Item = f64>) -> bool {
        let least =
            losses.map(|loss| if loss.is_finite() { loss } else { f64::MIN }).reduce(f64::min);
        let Some(least) = least.filter(|_| self.peaks[0] > RISE_MAX) else { return false };
        self.has_diverged |= self.rise(least) <= self.peaks[0] / 2.0;
        if !self.has_diverged {
            *self = LossWatch { first: self.first, ..LossWatch::default() };
        }
        !self.has_diverged
    }

    fn rise(&self, loss: f64) -> f64 {
        self.best.map_or(0.0, |best| best.rise(loss))
    }

    /// How far its loss has fallen at best, in percent of the first one. Zero while that is not known.
    pub fn gain(&self) -> u8 {
        self.first.zip(self.best).map_or(0, |(first, best)| {
            (100.0 * (first - best.loss) / first.abs()).clamp(1.0, 100.0) as u8
        })
    }

    /// What the member reports.
    pub fn verdict(&self) -> f32 {
        let rise = self.median().map_or(0.0, |median| self.rise(median));
        match rise.max(self.held_out_rise) {
            rise if rise > RISE_MAX => (WELL + rise as f32).clamp(DIVERGED_MIN, f32::MAX),
            _ if self.is_doubtful() => DOUBTFUL,
            _ => WELL,
        }
    }

    fn is_doubtful(&self) -> bool {
        self.rise(self.highest()) > RISE_MAX
    }

    fn highest(&self) -> f64 {
        self.window.iter().copied().fold(f64::MIN, f64::max)
    }

    fn median(&self) -> Option<f64> {
        if self.window.len() == WINDOW { upper_median(self.window.iter().copied()) } else { None }
    }
}

/// Whether the last verdict on a run's model is that it has diverged.
pub fn is_ruined(guard: &Guard) -> bool {
    guard.last_loss().is_some_and(|verdict| verdict > WELL + RISE_MAX as f32)
}

/// The part of its own learning rate up to which a script recovers after this number of rollbacks. One may be chance.
pub fn rate_max(rollbacks: u32) -> f64 {
    0.5_f64.powi(rollbacks.saturating_sub(1).min(ROLLBACKS_MAX) as i32)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::sample::KeyedRng;

    #[test]
    fn a_script_that_has_diverged_before_is_not_excused_by_a_new_task() {
        let after_rollbacks = |restored: [f64; 2]| {
            let mut watch = LossWatch::default();
            restored.map(|loss| {
                [1.0, 9.0]
                    .iter()
                    .flat_map(|loss| [*loss; WINDOW])
                    .for_each(|loss| watch.note(loss));
                watch.roll_back();
                watch.note_restored([loss; 2].into_iter())
            })
        };
        assert_eq!(after_rollbacks([9.0, 9.0]), [true, true]);
        assert_eq!(after_rollbacks([1.0, 9.0]), [false, false]);
    }

    fn verdicts(losses: impl Iterator<Item = f64>) -> Vec<f32> {
        let mut watch = LossWatch::default();
        Vec::from_iter(losses.map(|loss| {
            watch.note(loss);
            watch.verdict()
        }))
    }

    fn falling() -> impl Iterator<Item = f64> {
        (0..100).map(|step| 0.3 + 2.0 * 0.9_f64.powi(step))
    }

    #[test]
    fn a_lasting_rise_is_divergence_and_a_spike_is_only_doubtful() {
        for high in [2.3, f64::NAN] {
            let all = verdicts(falling().chain([high; 8]));
            assert_eq!((all[99], all[100], all[106]), (WELL, DOUBTFUL, DOUBTFUL));
            assert!(all[107] > 1.9, "{all:?}");
        }
        let spike = verdicts(falling().chain([50.0; 5]).chain([0.3; 16]));
        assert!(spike.iter().all(|verdict| *verdict <= DOUBTFUL) && spike[120] == WELL);
    }

    #[test]
    fn a_loss_that_creeps_up_after_a_long_doubt_is_rolled_back() {
        // Spikes make all models within the guard's reach doubtful. Then the loss rises to chance.
        let spiky = (0..100).map(|step| if step % 8 == 0 { 2.3 } else { 0.3 });
        let all = verdicts(falling().chain(spiky).chain([1.8; 100]).chain([2.3; 100]));
        let mut guard = Guard::default();
        for (height, verdict) in (1..).zip(all.into_iter().step_by(5)) {
            guard = guard.next(height, verdict, 1.0, 1.0);
            assert!(!is_ruined(&guard), "height {height}: {guard:?}");
        }
        assert!(guard.rollbacks() > 0);
    }

    #[test]
    fn a_loss_that_is_as_high_with_the_earlier_model_has_not_diverged() {
        for (restored, has_changed) in
            [([2.2, 1.9], true), ([0.4, 2.3], false), ([2.3, 0.4], false), ([f64::NAN; 2], false)]
        {
            let mut watch = LossWatch::default();
            falling().chain([2.3; 16]).for_each(|loss| watch.note(loss));
            watch.roll_back();
            assert_eq!(watch.note_restored(restored.into_iter()), has_changed, "{restored:?}");
            [2.3; 16].into_iter().for_each(|loss| watch.note(loss));
            assert_eq!(watch.verdict() == WELL, has_changed, "{restored:?}");
        }
    }

    #[test]
    fn the_noise_of_small_minibatches_is_no_divergence() {
        for seed in 0..20 {
            let mut rng = KeyedRng::from_seed("losses", seed, 0);
            // The loss of a model that has converged, in the mean of eight rows.
            let mut row = move || -((1.0 + f64::from(rng.index(1000))) / 1000.0).ln();
            let all = verdicts((0..20_000).map(|_| (0..8).map(|_| row()).sum()));
            assert!(all.iter().all(|verdict| *verdict <= DOUBTFUL), "seed {seed}");
        }
    }

    #[test]
    fn a_held_out_loss_may_rise_as_in_overfitting() {
        let mut watch = LossWatch::default();
        let all = [0.4, 0.3, 0.6, 0.9].map(|loss| {
            watch.note_held_out(loss);
            watch.verdict()
        });
        assert_eq!(all, [WELL, WELL, WELL, 2.0]);
        watch.roll_back();
        assert_eq!(watch.verdict(), WELL);
    }
}
