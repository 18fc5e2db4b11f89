//! This node's part in an early end ([`crate::run::stopping`]): the validation loss and the time that it reports.

use super::ProjectedTraining;
use super::worker::Job;
use crate::base::id::Round;
use crate::base::time::Time;
use crate::protocol::deciding::Deciding;
use crate::protocol::run::Run;
use crate::spsa::update::PageChange;

/// A node takes the others' time if its own report was this part of the limit ahead. It has waited while they were away.
const AHEAD_MAX: f64 = 0.2;

/// How long the run has lasted. A node that starts late goes on from the certified time.
#[derive(Debug, Default)]
pub(super) struct Stopwatch {
    pub(super) elapsed_s: f64,
    read_at: Option<Time>,
}

impl ProjectedTraining {
    /// Counts the time since the last call, unless this node could only wait for a neighbor meanwhile.
    pub(super) fn keep_time(
        &mut self,
        run: &Run,
        deciding: &Deciding,
        has_neighbors: bool,
        now: Time,
    ) {
        let Some(limit_s) = run.rules.manifest.time_limit_s() else { return };
        let is_running =
            has_neighbors || !self.is_idle(run, deciding) || deciding.chain.decides_alone(&run.me);
        let Stopwatch { elapsed_s, read_at } = &mut self.stopwatch;
        *elapsed_s += now.since(read_at.unwrap_or(now)).as_secs_f64();
        *read_at = is_running.then_some(now);
        let certified_s = deciding.state().stopping(&run.rules.manifest).elapsed_s();
        let last = deciding.certified().checked_sub(1).and_then(|height| self.own.get(&height));
        let reported_s = last.and_then(|own| own.survey.elapsed_s);
        if let Some(ahead_s) =
            reported_s.map(|own| own - certified_s).filter(|by| *by > AHEAD_MAX * limit_s)
        {
            *elapsed_s -= ahead_s;
            self.own.values_mut().for_each(|own| own.survey.elapsed_s = None);
        }
        *elapsed_s = elapsed_s.max(certified_s);
    }

    /// Whether the run's time is up. Then this node abstains, so that the remaining rounds take no time. The first round is
    /// always measured.
    pub(super) fn is_overdue(&self, run: &Run) -> bool {
        let limit_s = run.rules.manifest.time_limit_s();
        self.worker.round > 0 && limit_s.is_some_and(|limit_s| self.stopwatch.elapsed_s > limit_s)
    }

    /// The changes that lead to the model whose validation loss belongs into the report of a height, if that is due. Then
    /// it counts as measured. Records come first, so that a slow node still sends some.
    pub(super) fn claim_validation(&mut self, run: &Run, height: u64) -> Option<Vec<PageChange>> {
        let rules = &run.rules;
        let model = Round(rules.first_round(height.checked_sub(1)?));
        let is_watched = rules.manifest.validation_rows > 0 || rules.manifest.guard;
        // A node that has missed the height's other rounds will not get to them.
        let is_early = self.worker.round.max(self.rounds.closed) == rules.first_round(height);
        if !is_watched || is_early {
            return None;
        }
        let own = self.own.get_mut(&height)?;
        if own.records.bytes.is_empty() || own.survey.loss.is_some() {
            return None;
        }
        own.survey.loss = Some(f32::NAN);
        self.take_back_from(rules, model)
    }

    /// Takes the measured validation loss.
    pub(super) fn on_validated(&mut self, loss: Option<f64>) {
        if self.worker.task.take_if(|task| matches!(task, Job::Validate(_))).is_some() {
            // A model that has diverged is worse than any other.
            let loss = loss.map_or(f32::NAN, |loss| (loss as f32).min(f32::MAX));
            self.own.entry(self.worker.height).or_default().survey.loss = Some(loss);
        }
    }
}
