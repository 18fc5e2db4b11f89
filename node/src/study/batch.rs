//! Runs some trials on all cores, keeps each result at once, and shows the progress.

use std::io::IsTerminal;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Result;
use indicatif::{ProgressBar, ProgressStyle};
use parking_lot::Mutex;

use super::args::StudyArgs;
use super::folder::Folder;
use super::pool::parallel;
use super::runner::Runner;
use super::trial::{Kind, Results, Trial};
use crate::daemon::report::measure::Measure;
use crate::description::roles::briefly;
use crate::prepare::prepared::cores;
use crate::verdict::outcome::End;

/// A trial on a network.
pub(super) struct Task<'a> {
    pub(super) runner: &'a Runner,
    pub(super) trial: Trial,
    /// What tells its network from the others of its study. It is empty if there are none.
    pub(super) network: String,
}

impl Task<'_> {
    /// What identifies it within its study.
    pub(super) fn key(&self) -> String {
        format!("{}{}", self.network, self.trial.key())
    }

    /// What it is, for people.
    fn words(&self) -> String {
        let Task { runner, trial, network } = self;
        let StudyArgs { rules, dirichlet, .. } = &runner.args;
        let kind = trial.kind.name(!trial.liars.is_empty());
        let what = format!("{network}{kind} {}", briefly(&runner.topology, &trial.liars));
        let mut words = format!("{}, seed {}", what.trim_end(), trial.seed);
        if rules.len() > 1 && trial.kind != Kind::Undefended {
            words += &format!(", rule {}", rules[trial.variant.rule]);
        }
        if dirichlet.len() > 1 {
            words += &format!(", {}", dirichlet[trial.variant.shards]);
        }
        words
    }
}

/// The runs of a study so far.
pub(super) struct Batches<'a> {
    pub(super) folder: &'a Folder,
    pub(super) results: &'a mut Results,
    pub(super) measure: Measure,
    /// The number of runs that this process has finished.
    pub(super) done: u64,
}

impl Batches<'_> {
    /// Runs these tasks until all have finished, one has failed, or the study is stopped.
    pub(super) fn run(&mut self, tasks: &[Task<'_>]) -> Result<()> {
        let Batches { folder, measure, done, .. } = *self;
        // Real nodes use all cores already.
        let threads = if tasks.iter().any(|task| task.runner.args.real) { 1 } else { cores() };
        let bar = progress_bar(tasks.len())?;
        let results = Mutex::new(&mut *self.results);
        let run = |task: &Task<'_>| {
            let Some(outcome) = task.runner.run(&task.trial)? else { return anyhow::Ok(()) };
            let mut results = results.lock();
            folder.note(&task.key(), &outcome)?;
            bar.inc(1);
            if bar.is_hidden() {
                let result = match outcome.end {
                    End::Finished => measure.text(outcome.score),
                    end => end.to_string(),
                };
                let all = done + tasks.len() as u64;
                say!("run {} of {all} ({}): {result}", done + bar.position(), task.words());
            }
            results.insert(task.key(), outcome);
            Ok(())
        };
        parallel(threads, tasks, |task| {
            run(task).inspect_err(|_| task.runner.stop.store(true, Ordering::Relaxed))
        })?;
        self.done += bar.position();
        Ok(())
    }
}

fn progress_bar(runs: usize) -> Result<ProgressBar> {
    if !std::io::stderr().is_terminal() {
        return Ok(ProgressBar::hidden());
    }
    let style = ProgressStyle::with_template("{bar:32} {pos} of {len} runs  {elapsed}")?;
    let bar = ProgressBar::new(runs as u64).with_style(style);
    bar.enable_steady_tick(Duration::from_millis(500));
    Ok(bar)
}
