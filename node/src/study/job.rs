//! The course of a study: it checks its input, runs trials until none is missing, and reports.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::Result;
use rumormill::base::time::Time;
use rumormill_supervisor::Found;
use serde_json::json;

use super::answer::Answer;
use super::batch::{Batches, Task};
use super::design::{Design, Question};
use super::folder::Folder;
use super::networks::Network;
use super::runner::Runner;
use super::setup::{description, design, settings};
use super::trial::{Results, Variant};
use super::{comparison, report, table};
use crate::driver::{Command, Preparation, Remote};
use crate::launch::running::run_together;
use crate::script::Session;
use crate::verdict::criterion::Grade;

/// The exit codes of a study that was stopped, and of `--check` if the defense does not hold.
const STOPPED: u8 = 5;
const DOES_NOT_HOLD: u8 = 6;

/// A study as the job of a supervisor, which stops it for a signal or `--timeout`.
pub(crate) struct Study(Arc<[Runner]>);

impl Study {
    pub(crate) fn new(networks: Vec<Network>) -> Result<Study> {
        Ok(Study(Runner::all(networks)?.into()))
    }
}

impl Command for Study {
    fn prepare(&mut self, _: &Remote) -> Result<Preparation> {
        Ok(Preparation::Node)
    }

    fn find_run(&mut self, _: &[Arc<Session>], _: Time, _: &Remote) -> Result<Found> {
        Ok(Found::Run)
    }

    fn run_node(&mut self, _: &[Arc<Session>], remote: &Remote) -> Result<u8> {
        let runners = Arc::clone(&self.0);
        // Making a plan asks the program, which overwrites its parameters.
        if let Some(session) = crate::prepare::program::session(&runners[0].args.local.run.inputs)?
        {
            session.keep_first_parameters();
        }
        for note in runners[0].first_plan(Variant::default())?.prepared.notes() {
            say!("{note}");
        }
        let designs = runners.iter().map(design).collect::<Result<Vec<_>>>()?;
        let flag = Arc::clone(&runners[0].stop);
        let stop = move |_| flag.store(true, Ordering::Relaxed);
        let study = move || match &runners[..] {
            [runner] => conduct(runner, &designs[0]),
            all => {
                let is_finished = comparison::trials::conduct(all, &designs)?;
                Ok(if is_finished { 0 } else { STOPPED })
            }
        };
        let work = async move { tokio::task::spawn_blocking(study).await? };
        Ok(crate::daemon::runtime()?.block_on(run_together(std::iter::once(work), stop, remote))?
            [0])
    }
}

/// Runs the study, and returns the exit code. The finished runs are written however it ends.
fn conduct(runner: &Runner, design: &Design) -> Result<u8> {
    let args = &runner.args;
    let (folder, mut results) = Folder::open(args, &settings(runner, design)?)?;
    let description = description(runner)?;
    say!("{description}");
    if let [variant] = design.variants[..] {
        say!("{}", runner.ingredients(variant)?);
    }
    folder.tell_earlier_runs(&results);
    let ran = run_trials(runner, design, &folder, &mut results);
    let is_finished = design.missing(&results).is_empty();
    let answers =
        design.variants.iter().map(|&variant| Answer::new(runner, design, variant, &results));
    let answers = answers.collect::<Result<Vec<_>>>()?;
    let mut files = report::files(design, &answers, &description, &folder.command)?;
    files.push(("runs.csv".into(), table::csv(runner, design, &results)?));
    folder.conclude(&files, is_finished)?;
    ran?;
    let grade = answers.iter().map(|answer| answer.grade).max();
    say!(
        "{} has report.html, its plots, runs.csv and the settings; finished runs: {}",
        folder.path.display(),
        results.len()
    );
    let object = json!({
        "grade": grade,
        "finished": is_finished,
        "criterion": design.criterion.sentence(),
        "runs": results.len(),
        "folder": folder.path.to_string_lossy(),
        "variants": answers,
    });
    let text = text(design, &answers)?;
    if args.is_from_python() {
        // The Python package reads stdout, and shows its user the rest.
        crate::console::tell(&text);
    }
    crate::terminal::report(args.local.json, &object, &text)?;
    Ok(match grade {
        _ if !is_finished => STOPPED,
        Some(Grade::Unclear | Grade::Fails) if args.check.is_some() => DOES_NOT_HOLD,
        _ => 0,
    })
}

/// What the terminal shows at the end. The verdicts come last.
fn text(design: &Design, answers: &[Answer]) -> Result<String> {
    let mut text = String::new();
    for answer in answers {
        if answers.len() > 1 {
            text += &format!("\n== {}{}", answer.ingredients, answer.variant_note(design));
        }
        text += &format!("\n{}", answer.details(design)?);
    }
    text += &format!("\n{}\n", design.criterion.sentence());
    for answer in answers {
        text += &format!("{}{}: {}\n", answer.grade, answer.variant_note(design), answer.reason);
    }
    Ok(text)
}

/// Runs the missing trials. A search has several stages, because each needs the results of the last.
fn run_trials(
    runner: &Runner,
    design: &Design,
    folder: &Folder,
    results: &mut Results,
) -> Result<()> {
    let measure = design.criterion.scale.measure;
    let mut batches = Batches { folder, results, measure, done: 0 };
    for stage in 1.. {
        let missing = design.missing(batches.results);
        if missing.is_empty() || runner.is_stopped() {
            break;
        }
        if let Question::Search(_) = design.question {
            say!("stage {stage} of the search; runs in it: {}", missing.len());
        }
        let task = |trial| Task { runner, trial, network: String::new() };
        batches.run(&missing.into_iter().map(task).collect::<Vec<_>>())?;
    }
    Ok(())
}
