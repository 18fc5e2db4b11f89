//! The course of a study: it checks its input, runs trials until none is missing, and reports.

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Result;
use indicatif::{ProgressBar, ProgressStyle};
use parking_lot::Mutex;
use rumormill::base::time::Time;
use rumormill::model::objective::Split;
use rumormill_supervisor::Found;
use rumormill_topology::Topology;
use rumormill_topology::format::{Format, write};
use serde_json::json;

use super::answer::Answer;
use super::args::StudyArgs;
use super::design::{Design, Question};
use super::folder::{Folder, Settings};
use super::judgment::Criterion;
use super::pool::parallel;
use super::runner::Runner;
use super::trial::{Results, Trial, Variant};
use super::{report, table};
use crate::config::fault::fits;
use crate::config::prepared::cores;
use crate::config::roles::{Attack, Nodes, Role, cast, spelled};
use crate::console::{refuse_if, subject, usage};
use crate::driver::{Command, Preparation, Remote};
use crate::jobs::local::links;
use crate::member::running::run_together;
use crate::script::Session;
use crate::verdict::criterion::{Grade, Scale};
use crate::verdict::outcome::End;

/// The exit codes of a study that was stopped, and of `--check` if the defense does not hold.
const STOPPED: u8 = 5;
const DOES_NOT_HOLD: u8 = 6;

/// A study as the job of a supervisor, which stops it for a signal or `--timeout`.
pub(crate) struct Study(Arc<Runner>);

impl Study {
    pub(crate) fn new(args: StudyArgs, topology: Topology) -> Study {
        Study(Arc::new(Runner::new(args, topology)))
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

/// Finds all wrong input before any trial runs.
fn design(runner: &Runner) -> Result<Design> {
    let Runner { args, topology, .. } = runner;
    let nodes = topology.node_count();
    refuse_if(nodes < 2, "a study needs at least two nodes, because one must be honest")?;
    let question = match (&args.local.faulty[..], args.liars) {
        ([], None) => Question::Search(args.attacks.clone()),
        ([], Some(count)) => {
            let liars = |attack: &Attack| {
                let role = Role { nodes: Nodes::Count(count.into()), attack: attack.clone() };
                cast(&[role], topology)
                    .map_err(|problem| usage(problem.replace("--faulty", "--liars")))
            };
            Question::Each(args.attacks.iter().map(liars).collect::<Result<_>>()?)
        }
        (roles, _) => Question::Given(cast(roles, topology).map_err(usage)?),
    };
    let mut variants = Vec::new();
    for shards in 0..args.dirichlet.len().max(1) {
        variants.extend((0..args.rules.len().max(1)).map(|rule| Variant { rule, shards }));
    }
    for &variant in &variants {
        if let Some(problem) = runner.first_plan(variant)?.prepared.manifest.cannot_compare(nodes) {
            say!("warning: {problem}");
        }
    }
    let mut plan = runner.first_plan(Variant::default())?;
    for fault in question.attacks().iter().map(|attack| attack.fault()) {
        fits(fault, &plan.prepared.manifest).map_err(usage)?;
        refuse_if(
            fault.kind.needs_sockets() && !args.real,
            format!("the fault {fault} needs sockets; add --real"),
        )?;
    }
    let is_blind = plan.prepared.manifest.sparse.is_some() || args.local.run.has_own_files();
    let has_own = question.attacks().iter().any(|attack| matches!(attack, Attack::Python(_)));
    if args.real && is_blind && has_own {
        say!(
            "warning: with --real, a liar of this run cannot know the honest members' numbers, so `honest` has those of its own rows"
        );
    }
    if let Question::Given(liars) = &question {
        plan.liars.clone_from(liars);
        plan.tolerance().warn();
    }
    for note in plan.prepared.notes() {
        say!("{note}");
    }
    let scale = Scale::new(&plan.prepared, &plan.prepared.evaluate_base(Split::Test)?);
    Ok(Design {
        question,
        topology: topology.clone(),
        cut: plan.smallest_cut().map(<[usize]>::to_vec),
        tolerated: plan.prepared.manifest.faulty_of(nodes),
        variants,
        seeds: args.all_seeds(),
        criterion: Criterion { scale, max_cost: args.max_cost },
    })
}

fn settings(runner: &Runner, design: &Design) -> Result<Settings> {
    let mut attacks = BTreeMap::new();
    for attack in design.question.attacks() {
        if let Attack::Python(path) = attack {
            let source = std::fs::read(path).map_err(|error| {
                usage(format!("cannot read the attack {path}: {error}; `rumormill example` writes one, min_max.py"))
            })?;
            attacks.insert(path.clone(), String::from_utf8_lossy(&source).into_owned());
        }
    }
    let plan = runner.first_plan(Variant::default())?;
    let mut members = plan.members()?;
    members.dedup_by(|a, b| Arc::ptr_eq(&a.dataset, &b.dataset));
    let mut inputs = vec![plan.prepared.manifest.base_hash.clone()];
    inputs.extend(members.iter().map(|member| hex::encode(member.dataset.hash())));
    Ok(Settings {
        version: env!("CARGO_PKG_VERSION").into(),
        flags: runner.args.deciding_flags(),
        inputs,
        graph: write(&design.topology, Format::PetgraphJson)?,
        attacks,
    })
}

/// The graph, the task and the seeds, in one line.
fn description(runner: &Runner) -> Result<String> {
    let Runner { args, topology, .. } = runner;
    let manifest = runner.first_plan(Variant::default())?.prepared.manifest;
    Ok(format!(
        "{} nodes, {} edges; {}; {} gradients per node; {} {}; {}{}",
        topology.node_count(),
        topology.edge_count(),
        subject(&manifest.model, &manifest.data),
        args.local.run.rounds.unwrap_or(manifest.rounds),
        args.seeds,
        if args.seeds == 1 { "seed" } else { "seeds" },
        if args.real { "real sockets" } else { "simulated network" },
        links::statement(topology).map(|links| format!("; {links}")).unwrap_or_default()
    ))
}

/// Runs the study, and returns the exit code. The finished runs are written however it ends.
fn conduct(runner: &Runner, design: &Design) -> Result<u8> {
    let args = &runner.args;
    let (folder, mut results) = Folder::open(args.out.as_deref(), &settings(runner, design)?)?;
    let description = description(runner)?;
    say!("{description}");
    if let [variant] = design.variants[..] {
        say!("{}", runner.first_plan(variant)?.ingredients());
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
    let page = report::html(design, &answers, &description, &folder.command)?;
    folder.conclude(&table::csv(runner, design, &results)?, &page, is_finished)?;
    ran?;
    let grade = answers.iter().map(|answer| answer.grade).max();
    say!(
        "{} has report.html, runs.csv and the settings; finished runs: {}",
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
    crate::console::report(args.local.json, &object, &text(design, &answers)?)?;
    Ok(match grade {
        _ if !is_finished => STOPPED,
        Some(Grade::Unclear | Grade::Fails) if args.check => DOES_NOT_HOLD,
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
                let what =
                    format!("{} {}", trial.kind.name(), spelled(&design.topology, &trial.liars));
                say!(
                    "run {} of {} ({}, seed {}): {result}",
                    bar.position(),
                    missing.len(),
                    what.trim_end(),
                    trial.seed
                );
            }
            results.insert(trial.key(), outcome);
            Ok(())
        };
        parallel(threads, &missing, |trial| {
            run(trial).inspect_err(|_| runner.stop.store(true, Ordering::Relaxed))
        })?;
    }
    Ok(())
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
