//! A script's part in the run's rollbacks: what its losses say, and how it goes on.

use super::Steps;
use crate::run::manifest::Manifest;
use crate::run::script_loss::{LossWatch, WINDOW};
use crate::sparse::job::Job;
use crate::sparse::progress::Progress;

pub(super) struct Recovery {
    /// `None` if the run has no guard.
    watch: Option<LossWatch>,
    /// The training loop that it watches. Another one may have another loss.
    phase: u8,
    /// The learning rate that stands for the script's own, and the run's last one. A script takes their ratio.
    first_rate: f64,
    rate: f64,
    /// The run's step when the script began.
    first_step: Option<u64>,
    /// Whether the optimizer's state is that of weights which were given up.
    pub(super) is_spoilt: bool,
}

impl Recovery {
    pub(super) fn new(manifest: &Manifest) -> Recovery {
        let (watch, rate) =
            (manifest.guard.then(LossWatch::default), manifest.first_learning_rate());
        Recovery { watch, phase: 0, first_rate: rate, rate, first_step: None, is_spoilt: false }
    }

    /// The factor of the script's learning rate in this round, and whether it drops its optimizer's state.
    pub(super) fn order(&mut self, job: &Job) -> (f64, bool) {
        self.first_step.get_or_insert(job.plan.first_step);
        let Some(watch) = &mut self.watch else {
            return (1.0, std::mem::take(&mut self.is_spoilt));
        };
        // Only a rollback lowers the rate.
        if job.learning_rate < std::mem::replace(&mut self.rate, job.learning_rate) {
            watch.roll_back();
            self.is_spoilt = true;
        }
        self.first_rate = self.first_rate.max(self.rate);
        (self.rate / self.first_rate, std::mem::take(&mut self.is_spoilt))
    }

    /// Whether these steps show that the last rollback was needless. Then the script goes on at its own learning rate.
    pub(super) fn is_needless(&mut self, taken: &Steps) -> bool {
        let losses = taken.restored.iter().map(|loss| loss.unwrap_or(f64::NAN));
        let is_needless = self.watch.as_mut().is_some_and(|watch| watch.note_restored(losses));
        if is_needless {
            self.first_rate = self.rate;
        }
        is_needless
    }

    /// See [`LossWatch::gain`]. A late script begins at a low loss, so its gain is not known.
    pub(super) fn gain(&self) -> u8 {
        let is_late = self.first_step.is_some_and(|step| step > WINDOW as u64);
        self.watch.as_ref().filter(|_| !is_late).map_or(0, LossWatch::gain)
    }

    /// What the member reports after these steps.
    pub(super) fn verdict(&mut self, taken: &Steps) -> Option<f32> {
        let watch = self.watch.as_mut()?;
        let phase = taken.progress.map_or(self.phase, |stated| Progress::from(stated).phase);
        if phase != std::mem::replace(&mut self.phase, phase) {
            // Some of these losses are of the last loop.
            *watch = LossWatch::default();
        } else {
            taken.losses.iter().for_each(|loss| watch.note(loss.unwrap_or(f64::NAN)));
            taken.held_out.iter().for_each(|loss| watch.note_held_out(loss.unwrap_or(f64::NAN)));
        }
        Some(watch.verdict())
    }
}
