//! `local -- COMMAND`: a run in which each node has a training script.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use rumormill::run::manifest::Founders;
use rumormill_supervisor::Found;
use rumormill_topology::Topology;
use tokio::runtime::Runtime;

use super::announce::{announce_ingredients, check_faults};
use super::args::{LocalArgs, identity, runtime};
use super::plan::LocalPlan;
use super::report::Summary;
use super::results::{Results, write_files};
use super::tasks::tasks;
use super::verdict::Verdict;
use crate::config::gradient::GradientChoice;
use crate::daemon::report::measure::Measure;
use crate::daemon::report::summary::NodeSummary;
use crate::driver::Remote;
use crate::net::IdleNetwork;
use crate::prepare::method::statement;
use crate::script::Session;
use crate::storage::identity::Identity;

/// The networks of the scripts' nodes between two trainings, and their runtime.
pub(super) struct Networks {
    idle: Vec<IdleNetwork>,
    runtime: Runtime,
}

impl Networks {
    pub(super) fn new(topology: &Topology) -> Result<Networks> {
        Ok(Networks { idle: Vec::new(), runtime: runtime(topology)? })
    }
}

/// A later training gets a run if all scripts begin it alike. Otherwise each one has it alone.
pub(super) fn find_run(args: &LocalArgs, sessions: &[Arc<Session>]) -> Found {
    let Err(reason) = check_alike(args, sessions) else { return Found::Run };
    let waiting = || sessions.iter().filter(|session| !session.has_last_model());
    let number = waiting().map(|session| session.training + 1).max().unwrap_or(1);
    say!("warning: each script has its training {number} alone: {reason:#}");
    for session in waiting() {
        session.dismiss();
    }
    Found::Alone
}

/// Checks that all scripts begin the same training, with one model.
fn check_alike(args: &LocalArgs, sessions: &[Arc<Session>]) -> Result<()> {
    let is_there =
        |own: &Arc<Session>| own.training == sessions[0].training && !own.has_last_model();
    ensure!(sessions.iter().all(is_there), "not all of them have begun it");
    let founders = Founders::Minimum(sessions.len() as u16);
    let settings = args.run.with_session(sessions);
    let first = settings.prepare(founders, sessions.len(), 0, GradientChoice::Auto)?;
    let mut others = sessions.iter().enumerate().skip(1);
    others.try_for_each(|(number, own)| {
        first.for_script(own).map(drop).context(format!("member {number}"))
    })
}

/// Runs the nodes of these scripts until the run ends, or all scripts have left it. Returns the exit code.
pub(super) fn run(
    args: &LocalArgs,
    topology: &Topology,
    sessions: &[Arc<Session>],
    networks: &mut Networks,
    remote: &Remote,
) -> Result<u8> {
    let identities =
        Vec::from_iter((0..sessions.len()).map(|index| identity(args.run.seed(), index)));
    let founders = Founders::Members(identities.iter().map(Identity::node_id).collect());
    let plan = LocalPlan::of_scripts(args, topology, founders, sessions)?;
    let LocalPlan { args, prepared, .. } = &plan;
    check_faults(&plan)?;
    let results = Arc::new(Results::open(args, prepared)?);
    let manifest = &prepared.manifest;
    let parameters = prepared.task.base.layout().buffers().start;
    let members = plan.members()?;
    let (count, model) = (sessions.len(), &manifest.data);
    match manifest.earlier_trainings {
        0 => say!(
            "{count} scripts train {model} ({parameters} parameters); the output and the files are those of the first\n{}",
            statement(manifest)
        ),
        earlier => say!(
            "training {} gets a new run: {count} scripts train {model} ({parameters} parameters), from the first one's weights",
            earlier + 1
        ),
    }
    if manifest.earlier_trainings == 0 {
        announce_ingredients(&plan);
    }
    let started = Instant::now();
    let mut lines = networks.runtime.block_on(tasks(
        &plan,
        members,
        Some(&results),
        &mut networks.idle,
        remote,
    ))?;
    if let Some(failure) = sessions.iter().find_map(|session| session.failure()) {
        anyhow::bail!(failure);
    }
    if sessions[0].has_next() && !disagree(&lines) {
        return Ok(0);
    }
    if sessions.iter().all(|session| session.has_last_model()) {
        // The end of all scripts is the end of the run, unless they have gone on without it.
        let last = lines.iter().filter(|line| !line.faulty).map(|line| line.round).max();
        for line in &mut lines {
            line.stalled = plan.can_stall() && (line.round == 0 || Some(line.round) < last);
            line.certified = Some(!line.stalled);
            line.stopped = false;
            if let Some(length) = &mut line.length {
                length.rounds = line.round;
            }
        }
    }
    let mut summary = Summary::new(args, topology, started.elapsed().as_secs_f64(), lines);
    (summary.measure, summary.method, summary.step) =
        (Measure::TrainingLoss, Some(manifest.method), None);
    summary.verdict = Verdict::of(&plan, &summary.per_node, None);
    if args.json {
        crate::terminal::print(&(serde_json::to_string(&summary)? + "\n"))?;
    }
    // Stdout is the script's.
    crate::console::tell(&summary.to_text());
    if let Some(verdict) = &summary.verdict {
        crate::console::tell(&format!("\n{verdict}"));
    }
    write_files(&plan, &summary, results.path())?;
    Ok(summary.exit_code())
}

/// Whether two honest nodes have different models after the same round. One may have stopped a round before another.
fn disagree(lines: &[NodeSummary]) -> bool {
    let mut models = BTreeMap::new();
    let mut honest = lines.iter().filter(|line| !line.faulty);
    honest.any(|line| *models.entry(line.round).or_insert(&line.state_hash) != &line.state_hash)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_honest_nodes_at_the_same_round_can_disagree() {
        let line = |round, hash: &str, faulty| NodeSummary {
            round,
            state_hash: Some(hash.into()),
            faulty,
            ..NodeSummary::default()
        };
        assert!(disagree(&[line(7, "a", false), line(8, "c", false), line(7, "b", false)]));
        assert!(!disagree(&[line(7, "a", false), line(8, "c", false), line(7, "b", true)]));
    }
}
