//! The divergence guard: updates that make the model far worse are rolled back, and the run goes on with shorter steps.
//!
//! In height `h`, each member reports the loss of the certified model after `h − 1` heights ([`crate::run::stopping::Report`]).
//! It is the validation loss, or in a run without validation rows that of some training rows. The median is *far worse* if
//!
//! ```text
//! loss > best + max(|best|, base − best) / 2         best: the lowest loss of the last models
//! ```
//!
//! Then all nodes return to the best model as soon as `h` is certified. That is exact, because updates are additions of
//! integers. Height `h + 1` is under way by then, and its records may be of the diverged model. So it adds nothing, and
//! training goes on in `h + 2`.
//!
//! A smaller rise only limits the learning rate, and never below [`least_step`]. The members' rule ([`crate::subspace::learning_rate`]) does not look at
//! the loss, and would go on lengthening steps that are too long already.

use bincode::{Decode, Encode};

use crate::run::stopping::Validated;

/// Maximum number of certified heights that a rollback undoes.
pub const REACH: u64 = 8;

/// The part of the best loss, or of what the run has gained, by which a loss may rise. A rollback costs several heights.
/// With a quarter, short runs lost more by that than by the swings, which the decay of the learning rate mends.
const TOLERATED: f32 = 0.5;

/// The least and the most by which a rollback divides the learning rate. Between them, it is the root of the factor by which
/// the loss rose: near an optimum, the loss grows with the square of the step.
const SHORTENING_MIN: f64 = 2.0;
const SHORTENING_MAX: f64 = 64.0;

/// The factor by which the limit of the learning rate rises with each good model. It doubles in about 16 heights.
const RECOVERY: f64 = 1.044;

/// If a loss is this part above the one before, the learning rate is limited to this part of what it was.
const RISE: f32 = 0.01;
const BACKOFF: f64 = 0.7;

/// The lowest limit that small rises of the loss set. With local steps that the members adjust, the first learning rate may be too
/// high for the noise of later gradients. The loss after single steps rises by chance so often that any lower limit would stay.
pub fn least_step(first_step: f64, adjusts_local_steps: bool) -> f64 {
    if adjusts_local_steps { first_step / 4.0 } else { first_step }
}

/// A return to an earlier model.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub struct Rollback {
    /// The model to which the run returns.
    pub to: Validated,
    /// The height whose reports caused it. The models after one and two more heights equal that of `to`.
    pub height: u64,
    /// The loss that was far worse.
    pub loss: f32,
}

impl Rollback {
    /// The first height whose rounds count again.
    pub fn resumes(&self) -> u64 {
        self.height + 2
    }
}

/// What the certified losses say about divergence.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct Guard {
    /// The first known loss.
    base: Option<f32>,
    /// The lowest loss so far.
    lowest: Option<f32>,
    /// The models to which a rollback may return, from the oldest on.
    recent: Vec<Validated>,
    /// The last rollback.
    last: Option<Rollback>,
    /// Number of rollbacks so far.
    rollbacks: u32,
    /// The longest step that is allowed since the last rollback.
    step_max: Option<f64>,
}

impl Guard {
    /// The guard before the first report. A successor knows the `base` loss of its predecessors.
    pub fn with_base(base: Option<f32>) -> Guard {
        Guard { base, ..Guard::default() }
    }

    /// The first known loss, of this run or of its predecessors.
    pub fn base(&self) -> Option<f32> {
        self.base
    }

    /// After a certified height. `loss` is the median of its reports, or NaN. `step` is the shortest learning rate that the
    /// reported model may owe its last updates to, and `least_step` the lowest limit that a small rise may set.
    pub fn next(mut self, height: u64, loss: f32, step: f64, least_step: f64) -> Guard {
        self = self.within(height, REACH);
        let Some(heights) = height.checked_sub(1).filter(|_| loss.is_finite()) else { return self };
        if self.last.is_some_and(|last| heights < last.resumes()) {
            return self;
        }
        self.lowest = Some(self.lowest.map_or(loss, |lowest| lowest.min(loss)));
        let base = *self.base.get_or_insert(loss);
        // Of equal losses, the later model counts.
        let best = self.recent.iter().rev().copied().min_by(|a, b| a.loss.total_cmp(&b.loss));
        let margin = |best: f32| TOLERATED * best.abs().max(base - best);
        let Some(best) = best.filter(|best| loss > best.loss + margin(best.loss)) else {
            let has_risen =
                self.recent.last().is_some_and(|last| loss > last.loss + RISE * last.loss.abs());
            self.step_max = match has_risen {
                true => Some(self.step_max().min(least_step.max(step * BACKOFF))),
                false => self.step_max.map(|most| (most * RECOVERY).min(f64::MAX)),
            };
            self.recent.push(Validated { heights, loss });
            return self;
        };
        let rise =
            f64::from(loss - best.loss) / f64::from(margin(best.loss).max(f32::MIN_POSITIVE));
        let rollback = Rollback { to: best, height, loss };
        Guard {
            recent: vec![Validated { heights: rollback.resumes(), ..best }],
            last: Some(rollback),
            rollbacks: self.rollbacks.saturating_add(1),
            step_max: Some(step / rise.sqrt().clamp(SHORTENING_MIN, SHORTENING_MAX)),
            ..self
        }
    }

    /// Notes a loss in a run that has had all its rollbacks.
    pub fn noting(self, height: u64, loss: f32) -> Guard {
        let model = Validated { heights: height.saturating_sub(1), loss };
        let step_max = self.step_max.map(|most| (most * RECOVERY).min(f64::MAX));
        let is_undone = self.last.is_some_and(|last| model.heights < last.resumes());
        if is_undone { self } else { Guard { recent: vec![model], step_max, ..self } }
    }

    /// The last loss that has counted.
    pub fn last_loss(&self) -> Option<f32> {
        Some(self.recent.last()?.loss)
    }

    /// Forgets the models that are more than `reach` heights before this one.
    pub fn within(mut self, height: u64, reach: u64) -> Guard {
        self.recent.retain(|model| model.heights + reach > height);
        self
    }

    /// Whether the reports of this height are about the model to which the run has just returned.
    pub fn has_returned(&self, height: u64) -> bool {
        self.last.is_some_and(|last| last.resumes() + 1 == height)
    }

    /// Whether a loss is higher than the first known one.
    pub fn is_above_base(&self, loss: f32) -> bool {
        self.base.is_some_and(|base| loss > base)
    }

    /// The lowest loss so far.
    pub fn lowest(&self) -> Option<f32> {
        self.lowest
    }

    /// The last rollback.
    pub fn last(&self) -> Option<Rollback> {
        self.last
    }

    /// The rollback that undoes this height, if it is the last one, and was known when the height was certified.
    pub fn undoing(&self, height: u64) -> Option<Rollback> {
        self.last.filter(|last| (last.height..last.resumes()).contains(&height))
    }

    /// Number of rollbacks so far.
    pub fn rollbacks(&self) -> u32 {
        self.rollbacks
    }

    /// The longest step that is allowed.
    pub fn step_max(&self) -> f64 {
        self.step_max.unwrap_or(f64::INFINITY)
    }

    /// Whether these numbers are possible after this height.
    pub(crate) fn is_plausible(&self, height: u64) -> bool {
        let is_in_reach = |last: Rollback| {
            last.height <= height && last.height.checked_sub(last.to.heights) < Some(REACH)
        };
        self.recent.len() as u64 <= REACH + 1
            && self.recent.iter().all(|model| model.heights <= height + 2)
            && self.last.is_none_or(|last| is_in_reach(last) && last.to.heights < last.height)
            && self.step_max.is_none_or(|most| most >= 0.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The guard after reports on the models after 0, 1, … heights, made with a learning rate of 1.
    fn after(losses: &[f32]) -> Guard {
        let next = |guard: Guard, (height, loss): (u64, &f32)| {
            let guard = guard.next(height, *loss, 1.0, 0.5);
            assert!(guard.is_plausible(height), "{guard:?}");
            guard
        };
        (1..).zip(losses).fold(Guard::default(), next)
    }

    #[test]
    fn a_loss_that_falls_or_wavers_causes_no_rollback() {
        for losses in
            [[2.0, 1.0, 0.1, 0.5, 0.1], [1.0, 1.2, 1.1, 1.2, 1.0], [-1.0, -2.0, -1.6, -2.0, -2.0]]
        {
            assert_eq!(after(&losses).rollbacks(), 0, "{losses:?}");
        }
    }

    #[test]
    fn a_far_worse_loss_returns_to_the_best_model_with_shorter_steps() {
        let guard = after(&[1.0, 0.2, 0.3, 6.6]);
        let to = Validated { heights: 1, loss: 0.2 };
        assert_eq!(guard.last(), Some(Rollback { to, height: 4, loss: 6.6 }));
        // The loss rose by 16 times the margin.
        assert!((guard.step_max() - 0.25).abs() < 1e-6, "{guard:?}");
        assert_eq!(
            [3, 4, 5, 6].map(|height| guard.undoing(height).is_some()),
            [false, true, true, false]
        );
    }

    #[test]
    fn a_successor_tolerates_the_rise_that_its_predecessor_would_have() {
        let rollbacks = |base| {
            let guard = Guard::with_base(base).next(1, 0.12, 1.0, 0.5);
            guard.next(2, 0.23, 1.0, 0.5).rollbacks()
        };
        assert_eq!([rollbacks(Some(2.7)), rollbacks(None)], [0, 1]);
    }

    #[test]
    fn a_small_rise_only_limits_the_step_size() {
        assert_eq!(
            [after(&[1.0, 0.5, 0.5]).step_max(), after(&[1.0, 0.5, 0.6]).step_max()],
            [f64::INFINITY, BACKOFF]
        );
    }

    #[test]
    fn reports_on_models_that_were_rolled_back_do_not_count() {
        assert_eq!(after(&[1.0, 0.2, f32::MAX, f32::MAX, 0.2, 0.2]).rollbacks(), 1);
        let again = after(&[1.0, 0.2, f32::MAX, f32::MAX, 0.2, 0.2, 5.0]);
        assert_eq!((again.rollbacks(), again.last().map(|last| last.to.heights)), (2, Some(5)));
    }

    #[test]
    fn a_model_beyond_the_reach_is_no_measure() {
        let gap = [f32::NAN; REACH as usize];
        assert_eq!(after(&[&[1.0, 0.2][..], &gap, &[5.0]].concat()).rollbacks(), 0);
        assert_eq!(after(&[&[1.0, 0.2][..], &gap[..3], &[5.0]].concat()).rollbacks(), 1);
    }
}
