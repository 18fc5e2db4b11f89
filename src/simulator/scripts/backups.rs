//! A script's copies of weights with steps that the run lacks, by the rules of the Python package's `_backup.py` and `_leads.py`.

use std::collections::BTreeMap;

use rumormill::base::time::Time;

/// Some steps are always on their way to the run. At least this number of them needs no copy.
const USUAL_MIN: u64 = 8;

/// The time between two copies.
pub(crate) const INTERVAL: Time = Time::from_millis(60_000);

/// A lead is copied if more than this number of its steps are at stake, and more than one in this number of all steps.
const LEAD_MIN: u64 = 20;

/// The files in a member's folder `unsent`.
#[derive(Default)]
pub(crate) struct Files {
    /// Weights that continue the run, by the step that they have reached.
    pub(crate) of_run: BTreeMap<u64, Vec<f32>>,
    pub(crate) replaced: Vec<Vec<f32>>,
    /// Weights from before a merge, by the step that they have reached.
    pub(crate) ahead: BTreeMap<u64, Vec<f32>>,
}

/// What one start of a script knows of its unsent steps.
#[derive(Default)]
pub(crate) struct Backups {
    /// `None` if the script writes none.
    pub(crate) files: Option<Files>,
    /// The step of the run that the weights have reached, and how many of their steps the run lacks.
    pub(super) step: u64,
    unsent: u64,
    usual: u64,
    /// Whether the weights are a checkpoint that is not known to continue the run.
    is_foreign: bool,
    /// The copies of earlier starts up to this step are older than these weights.
    resumed_step: u64,
    /// The step of the last copy of these weights.
    written: Option<u64>,
    due: Option<Time>,
    /// The steps since the last merge, and the most that its round has planned.
    lead: u64,
    planned: u64,
    /// For the step of each copy from before a merge, the steps that the script takes until it is deleted.
    owed: BTreeMap<u64, u64>,
}

impl Backups {
    #[cfg(test)]
    pub(crate) fn new(files: Option<Files>) -> Backups {
        Backups { files, ..Backups::default() }
    }

    fn is_needed(&self) -> bool {
        self.unsent > self.usual.max(USUAL_MIN)
    }

    /// The script has loaded a checkpoint with this number of steps that the run has not got.
    pub(super) fn note_checkpoint(&mut self, unsent: u64) {
        self.unsent = unsent;
        self.is_foreign = true;
    }

    /// The script begins at this step of the run, which lacks `backlog` of its steps.
    pub(super) fn note_start(&mut self, step: u64, backlog: u64) {
        self.step = step;
        self.unsent = backlog;
        self.lead = backlog;
        self.is_foreign = false;
        self.resumed_step = if backlog > 0 { step } else { 0 };
    }

    /// The run is at `step`, and lacks `unsent` steps. A round says how many are `usual`.
    pub(super) fn note_order(&mut self, step: u64, unsent: u64, usual: Option<u64>) {
        self.step = step + unsent;
        self.unsent = unsent;
        self.is_foreign = false;
        self.usual = usual.unwrap_or(self.usual);
        self.planned = usual.unwrap_or(self.planned);
        if self.is_needed() {
            return;
        }
        let (written, resumed_step) = (self.written.take(), std::mem::take(&mut self.resumed_step));
        if let Some(files) = &mut self.files {
            files.of_run.retain(|step, _| Some(*step) != written && *step > resumed_step);
        }
        self.due = None;
    }

    pub(super) fn note_standstill(&mut self) {
        self.usual = 0;
    }

    pub(super) fn note_step(&mut self, values: &[f32], is_last: bool, now: Time) {
        self.step += 1;
        self.unsent += 1;
        self.lead += 1;
        self.owed.values_mut().for_each(|steps| *steps -= 1);
        for (step, _) in self.owed.extract_if(.., |_, steps| *steps == 0) {
            if let Some(files) = &mut self.files {
                files.ahead.remove(&step);
            }
        }
        if self.is_needed() && (*self.due.get_or_insert(now + INTERVAL) <= now || is_last) {
            self.write(values);
            self.due = Some(now + INTERVAL);
        }
    }

    /// The run's result is about to be merged into these weights.
    pub(super) fn before_merging(&mut self, values: &[f32], evenness: f32) {
        let lead = std::mem::take(&mut self.lead);
        let at_stake =
            if lead > self.planned { lead } else { (lead as f32 * (1.0 - evenness)) as u64 };
        if let Some(files) = &mut self.files
            && at_stake > LEAD_MIN.max(self.step / LEAD_MIN)
        {
            files.ahead.insert(self.step, values.to_vec());
            self.owed.insert(self.step, at_stake);
        }
    }

    /// Other weights are about to replace these.
    pub(super) fn before_replacing(&mut self, values: &[f32]) {
        self.is_foreign = true;
        self.resumed_step = 0;
        if self.is_needed() {
            self.lead = 0;
        }
        self.at_end(values);
        self.due = None;
    }

    /// The script leaves the run.
    pub(crate) fn at_end(&mut self, values: &[f32]) {
        if self.is_needed() {
            self.write(values);
        }
        self.written = None;
        self.unsent = 0;
    }

    fn write(&mut self, values: &[f32]) {
        let Some(files) = &mut self.files else { return };
        if let Some(step) = self.written.take() {
            files.of_run.remove(&step);
        }
        if self.is_foreign {
            files.replaced.push(values.to_vec());
        } else {
            files.of_run.insert(self.step, values.to_vec());
            self.written = Some(self.step);
        }
    }
}
