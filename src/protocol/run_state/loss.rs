//! What follows from the losses and times that members report: rollbacks, and the end of the run.

use std::sync::Arc;

use super::state::RunState;
use crate::protocol::agreed::height::{LEARNING_RATE_MAX, LEARNING_RATE_MIN};
use crate::run::guard::{Guard, Rollback};
use crate::run::manifest::Manifest;
use crate::run::stopping::{Report, Stopping};
use crate::run::{relative_loss, script_loss};
use crate::search::Search;

/// What follows from the loss and the time that members have reported in a height.
pub(in crate::protocol) struct Watched {
    pub(in crate::protocol) stopping: Stopping,
    pub(in crate::protocol) guard: Option<Guard>,
    /// The rollback that undoes the height.
    pub(in crate::protocol) rollback: Option<Rollback>,
    /// The highest learning rate of the height after next.
    pub(in crate::protocol) learning_rate_max: f64,
}

impl RunState {
    /// Follows the agreed report of the next height. Its rounds had `steps` local steps, and later ones have `steps_next`. Rollbacks
    /// lower the learning rate down to `learning_rate_min`. The run has at most `heights_max` heights.
    pub(in crate::protocol) fn watch_loss(
        &self,
        manifest: &Manifest,
        heights_max: u64,
        report: Report,
        (steps, steps_next): (u16, u16),
        learning_rate_min: f64,
    ) -> Watched {
        let height = self.certified;
        let guard = manifest.guard.then(|| {
            let heights = height.saturating_sub(2)..height + 2;
            let rates = heights.map(|height| self.learning_rate(manifest, height));
            let first = || Guard::with_base(manifest.earlier.and_then(|earlier| earlier.loss));
            let before = self.guard().cloned().unwrap_or_else(first);
            // The last verdict of scripts must outlast a pause.
            if manifest.has_scripts() && report.loss.is_nan() {
                return before;
            }
            if manifest.has_scripts() && before.rollbacks() >= script_loss::ROLLBACKS_MAX {
                return before.noting(height, report.loss);
            }
            let is_anew = manifest.ruleset().loss_anew_after_rollback
                && manifest.has_own_rows()
                && before.has_returned(height);
            let before = before.within(height, if is_anew { 0 } else { manifest.reach().rollback });
            before.next(
                height,
                report.loss,
                rates.fold(LEARNING_RATE_MAX, f64::min),
                learning_rate_min,
            )
        });
        let rollback = guard.as_ref().and_then(|guard| guard.undoing(height));
        let (before, loss) = match rollback {
            Some(rollback) => (self.stopping(manifest).rolled_back(&rollback), f32::NAN),
            None => (self.stopping(manifest), report.loss),
        };
        let limit = |guard: &Guard| match manifest.has_scripts() {
            true => self.learning_rate(manifest, 0) * script_loss::rate_max(guard.rollbacks()),
            false => f64::INFINITY,
        };
        let highest = |guard: &Guard| guard.step_max().min(limit(guard)).max(LEARNING_RATE_MIN);
        Watched {
            stopping: before.next(
                manifest,
                heights_max,
                height,
                Report { loss, ..report },
                steps,
                steps_next,
            ),
            learning_rate_max: guard.as_ref().map_or(LEARNING_RATE_MAX, highest),
            guard,
            rollback,
        }
    }

    /// What the members' reports say together, if `faulty` of them may lie.
    pub(in crate::protocol) fn agreed_report(
        &self,
        manifest: &Manifest,
        reports: &[Report],
        faulty: usize,
    ) -> Report {
        let mut report = Report::median(reports, faulty);
        if manifest.has_own_rows() {
            let lowest = self.guard().and_then(Guard::lowest);
            report.loss = relative_loss::loss(lowest, reports, report.loss);
        }
        report
    }

    /// What is known about the end of the run.
    pub fn stopping(&self, manifest: &Manifest) -> Stopping {
        self.last()
            .and_then(|outcome| outcome.stopping)
            .unwrap_or_else(|| Stopping::first(manifest))
    }

    /// The calls of a black box in all certified heights.
    pub fn calls(&self) -> u64 {
        let Some(last) = self.last() else { return 0 };
        let of_pairs = last.estimator().and_then(|it| it.black_box()).map(|it| it.calls);
        last.search().map(|it| it.calls).or(of_pairs).unwrap_or(0)
    }

    /// The least value that a search has confirmed.
    pub fn best_value(&self) -> Option<f64> {
        self.last()?.search()?.value
    }

    /// The search after the certified heights, if the run has one.
    pub fn search(&self) -> Option<&Arc<Search>> {
        self.last()?.search()?.search.as_ref()
    }

    /// What is known about divergence, if the run watches for it.
    pub fn guard(&self) -> Option<&Guard> {
        self.last()?.guard.as_ref()
    }

    /// The rollbacks of the remembered heights, from the oldest on.
    pub(in crate::protocol) fn rollbacks(&self) -> Vec<Rollback> {
        let known = self.outcomes.iter().filter_map(|outcome| outcome.guard.as_ref()?.last());
        let mut rollbacks: Vec<Rollback> = known.collect();
        rollbacks.dedup_by_key(|rollback| rollback.height);
        rollbacks
    }

    /// Number of heights of the run, as far as it is known now.
    pub fn heights(&self, manifest: &Manifest) -> u64 {
        self.stopping(manifest).heights()
    }

    /// Number of rounds of the run, as far as it is known now.
    pub fn rounds(&self, manifest: &Manifest) -> u64 {
        self.heights(manifest) * u64::from(manifest.rounds_per_height)
    }

    /// Number of rounds in the model that counts, if the run has ended and an earlier model was the best.
    pub fn best_round(&self, manifest: &Manifest) -> Option<u64> {
        let stopping = self.stopping(manifest);
        let best =
            stopping.earlier_best(manifest).filter(|_| self.certified == stopping.heights())?;
        Some(best.heights * u64::from(manifest.rounds_per_height))
    }
}
