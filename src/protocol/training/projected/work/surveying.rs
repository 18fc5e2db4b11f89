//! What this node measures for its report: the time, the validation loss
//! ([`crate::run::stopping`]), and the distance from which the learning rate follows.

use super::state::{Job, ProjectedTraining, Stopwatch};
use crate::base::id::Round;
use crate::base::time::Time;
use crate::protocol::deciding::Deciding;
use crate::protocol::run::Run;
use crate::protocol::training::projected::applied::{lengths_after, with_update};
use crate::protocol::training::projected::estimator::interface::Survey;
use crate::spsa::update::PageChange;
use crate::subspace::learning_rate::{self, Distance};

/// A node takes the others' time if its own report was this part of the limit ahead. It has waited while they were away.
const AHEAD_MAX: f64 = 0.2;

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
            for height in self.own.values_mut() {
                height.survey.elapsed_s = None;
            }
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
        let is_early = self.worker.round.max(self.rounds.closed()) == rules.first_round(height);
        if !is_watched || is_early {
            return None;
        }
        let own = self.own.get_mut(&height)?;
        if own.records.bytes.is_empty() || own.survey.loss.is_some() {
            return None;
        }
        own.survey.loss = Some(f32::NAN);
        self.rounds.applied.take_back_from(model)
    }

    /// Takes the measured validation loss.
    pub(super) fn on_validated(&mut self, loss: Option<f64>) {
        if self.worker.task.take_if(|task| matches!(task, Job::Validate(_))).is_some() {
            // A model that has diverged is worse than any other.
            let loss = loss.map_or(f32::NAN, |loss| (loss as f32).min(f32::MAX));
            self.own.entry(self.worker.height).or_default().survey.loss = Some(loss);
        }
    }

    /// Whether the distance that sets the learning rate is still to be measured in a height. Then it counts as measured.
    pub(super) fn claim_distance(&mut self, run: &Run, deciding: &Deciding, height: u64) -> bool {
        let manifest = &run.rules.manifest;
        if !self.rules.estimator.surveys(manifest) {
            return false;
        }
        let Some(last) = self.rounds.closed().checked_sub(1) else { return false };
        // The learning rate is not corrected while the schedule lets it fall.
        let schedule = deciding.state().stopping(manifest).schedule(manifest);
        if schedule.factor(Round(last)) < 1.0 || !self.rounds.applied.updates.contains_key(&last) {
            return false;
        }
        !std::mem::replace(&mut self.own.entry(height).or_default().survey.surveyed, true)
    }

    /// Takes the measured distance from the base model.
    pub(super) fn on_distance(&mut self, run: &Run, deciding: &Deciding, distance: Distance) {
        if !matches!(self.worker.task, Some(Job::Distance)) {
            return;
        }
        self.worker.task = None;
        let rules = &run.rules;
        let height = self.worker.height;
        let manifest = &rules.manifest;
        let Some(last) = self.rounds.closed().checked_sub(1) else { return };
        let Some(update) = self.rounds.applied.updates.get(&last) else { return };
        let (slots, square) = update.length(manifest.basis().pages);
        let state = deciding.state();
        let step_of = |round: u64| state.learning_rate(manifest, rules.height_of(round));
        let schedule = state.stopping(manifest).schedule(manifest);
        let scheduled = |round: u64| step_of(round) * schedule.factor(Round(round));
        let open = self.rounds.applied.updates.range(rules.first_round(deciding.certified())..);
        let lengths = open
            .fold(lengths_after(state, state.certified()), |sum, (&round, update)| {
                with_update(sum, manifest, scheduled(round), update)
            });
        let survey = Survey {
            manifest,
            state,
            settings: deciding.settings(height).map(|settings| &**settings),
            distance,
            lengths,
            closed: self.rounds.closed(),
            learning_rate: step_of(last),
            scheduled_rate: scheduled(last),
            slots,
            square,
        };
        let mut multiple = if manifest.subspace.step_auto {
            self.rules.estimator.proposal(&survey)
        } else {
            Some(1.0)
        };
        if distance.shortened < 1.0 {
            multiple = Some(multiple.unwrap_or(1.0).min(distance.shortened));
        }
        let relative = step_of(last) / state.learning_rate(manifest, height);
        let own = self.own.entry(height).or_default();
        own.survey.outer_step =
            Some(learning_rate::encode(multiple.map(|multiple| multiple * relative)));
    }
}
