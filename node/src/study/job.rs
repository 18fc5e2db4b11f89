//! The course of a study: it checks its input, runs trials until none is missing, and reports.

use std::io::IsTerminal;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Result;
use indicatif::{ProgressBar, ProgressStyle};
use parking_lot::Mutex;
use rumormill::base::time::Time;
use rumormill_supervisor::Found;
use rumormill_topology::Topology;
use serde_json::json;

use super::answer::Answer;
use super::args::StudyArgs;
use super::design::{Design, Question};
use super::folder::Folder;
use super::pool::parallel;
use super::runner::Runner;
use super::setup::{description, design, settings};
use super::trial::{Kind, Results, Trial};
use super::{report, table};
use crate::description::roles::briefly;
use crate::driver::{Command, Preparation, Remote};
use crate::launch::running::run_together;
use crate::prepare::prepared::cores;
use crate::script::Session;
use crate::verdict::criterion::Grade;
use crate::verdict::outcome::End;

/// The exit codes of a study that was stopped, and of `--check` if the defense does not hold.
const STOPPED: u8 = 5;
const DOES_NOT_HOLD: u8 = 6;

/// A study as the job of a supervisor, which stops it for a signal or `--timeout`.
pub(crate) struct Study(Arc<Runner>);

impl Study {
    pub(crate) fn new(args: StudyArgs, topology: Topology) -> Result<Study> {
        Ok(Study(Arc::new(Runner::new(args, topology)?)))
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
        let runner = Arc::clone(&self.0);
        let design = design(&runner)?;
        let flag = Arc::clone(&runner.stop);
        let stop = move |_| flag.store(true, Ordering::Relaxed);
        let work =
            async move { tokio::task::spawn_blocking(move || conduct(&runner, &design)).await? };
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
    if !results.is_empty() {
        say!(
            "going on with the study in {}; finished runs: {}",
            folder.path.display(),
            results.len()
        );
    }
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
    // Real nodes use all cores already.
    let threads = if runner.args.real { 1 } else { cores() };
    let mut done = 0;
    for stage in 1.. {
        let missing = design.missing(results);
        if missing.is_empty() || runner.is_stopped() {
            break;
        }
        if let Question::Search(_) = design.question {
            say!("stage {stage} of the search; runs in it: {}", missing.len());
        }
        let bar = progress_bar(missing.len())?;
        let results = Mutex::new(&mut *results);
        let run = |trial: &Trial| {
            let Some(outcome) = runner.run(trial)? else { return anyhow::Ok(()) };
            let mut results = results.lock();
            folder.note(&trial.key(), &outcome)?;
            bar.inc(1);
            if bar.is_hidden() {
                let result = match outcome.end {
                    End::Finished => design.criterion.scale.measure.text(outcome.score),
                    end => end.to_string(),
                };
                let what = format!(
                    "{} {}",
                    trial.kind.name(!trial.liars.is_empty()),
                    briefly(&design.topology, &trial.liars)
                );
                say!(
                    "run {} of {} ({}, seed {}{}): {result}",
                    done + bar.position(),
                    done + missing.len() as u64,
                    what.trim_end(),
                    trial.seed,
                    variant_words(runner, trial)
                );
            }
            results.insert(trial.key(), outcome);
            Ok(())
        };
        parallel(threads, &missing, |trial| {
            run(trial).inspect_err(|_| runner.stop.store(true, Ordering::Relaxed))
        })?;
        done += bar.position();
    }
    Ok(())
}

/// What tells a trial from those of the other variants.
fn variant_words(runner: &Runner, trial: &Trial) -> String {
    let StudyArgs { rules, dirichlet, .. } = &runner.args;
    let mut words = String::new();
    if rules.len() > 1 && trial.kind != Kind::Undefended {
        words += &format!(", rule {}", rules[trial.variant.rule]);
    }
    if dirichlet.len() > 1 {
        words += &format!(", {}", dirichlet[trial.variant.shards]);
    }
    words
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
