//! The jobs of `local`: all nodes of a run on this machine, each with its own swarm and sockets.

mod announce;
pub(crate) mod args;
pub(crate) mod baselines;
pub(crate) mod own_rows;
pub(crate) mod plan;
pub(crate) mod processes;
pub(crate) mod report;
mod results;
mod scripts;
mod tasks;

use std::sync::Arc;
use std::time::Instant;

use anyhow::Result;
use rumormill::base::time::Time;
use rumormill::fault::Fault;
use rumormill::model::objective::Split;
use rumormill::run::manifest::Founders;
use rumormill::subspace::projected_gradient::Gradient;
use rumormill_supervisor::Found;
use rumormill_topology::Topology;

use crate::daemon::report::view::Measure;
use crate::driver::{Command, Preparation, Remote, ScriptCommand};
use crate::jobs::local::args::{Cast, LocalArgs, identity, runtime};
use crate::jobs::local::plan::LocalPlan;
use crate::jobs::local::report::Summary;
use crate::script::Session;
use crate::storage::identity::Identity;
use announce::announce;
use results::Results;
use scripts::Networks;
use tasks::tasks;

/// A run on this machine.
pub(crate) struct Local {
    args: LocalArgs,
    topology: Topology,
    /// Whether its scripts have had a training.
    has_trained: bool,
    /// `None` before the first training of its scripts.
    networks: Option<Networks>,
}

impl Local {
    pub(crate) fn new(args: LocalArgs, topology: Topology) -> Local {
        Local { args, topology, has_trained: false, networks: None }
    }
}

impl Command for Local {
    fn prepare(&mut self, _: &Remote) -> Result<Preparation> {
        let words = self.args.run.inputs.training_script(None);
        if words.is_empty() || !self.args.algorithm.is_record_set() {
            return Ok(Preparation::Node);
        }
        let count = self.topology.node_count();
        Ok(Preparation::Scripts(Box::new(ScriptCommand {
            count,
            ..ScriptCommand::new(words, self.args.json)
        })))
    }

    fn find_run(&mut self, sessions: &[Arc<Session>], _: Time, _: &Remote) -> Result<Found> {
        // Scripts that differ in their first training are an error, which the run's plan names.
        let is_later = std::mem::replace(&mut self.has_trained, true);
        Ok(if is_later { scripts::find_run(&self.args, sessions) } else { Found::Run })
    }

    fn run_node(&mut self, sessions: &[Arc<Session>], remote: &Remote) -> Result<u8> {
        let (args, topology) = (&self.args, &self.topology);
        if !args.algorithm.is_record_set() {
            baselines::run(args, topology, remote)
        } else if sessions.is_empty() {
            train(args, topology, remote)
        } else {
            let networks = match &mut self.networks {
                Some(networks) => networks,
                none => none.insert(Networks::new(topology)?),
            };
            scripts::run(args, topology, sessions, networks, remote)
        }
    }
}

/// Runs nodes that compute by themselves. Returns the exit code.
fn train(args: &LocalArgs, topology: &Topology, remote: &Remote) -> Result<u8> {
    let identities: Vec<Identity> =
        (0..topology.node_count()).map(|index| identity(args.run.seed(), index)).collect();
    let founders = Founders::Members(identities.iter().map(Identity::node_id).collect());
    let mut plan = LocalPlan::new(args, topology, founders)?;
    let prepared = &mut plan.prepared;
    if args.baseline {
        prepared.manifest.time_limit_ms = prepared.manifest.time_limit_ms.div_ceil(2);
    }
    // If a time limit has no room for all held-out rows, some suffice for the base model.
    let times = prepared.evaluation_s.zip(prepared.manifest.time_limit_s());
    let is_long = times.is_some_and(|(evaluation_s, limit_s)| evaluation_s > 0.02 * limit_s);
    let before = prepared.evaluate_base(if is_long { Split::Sample } else { Split::Test })?;
    prepared.set_baseline(&before);
    let LocalPlan { args, prepared, faults, .. } = &plan;
    let only_probes = plan.cast().gradients.iter().all(|gradient| *gradient == Gradient::Probe);
    announce(args, topology, prepared, only_probes);
    let members = plan.members()?;
    let results = (!args.processes).then(|| Arc::new(Results::open(args, prepared)));
    let runtime = runtime(topology)?;
    let run = |faults: &[Option<Fault>], results: Option<&Arc<Results>>| {
        let nodes = Cast { faults, ..plan.cast() };
        match args.processes {
            true => processes::run(&nodes, &identities, prepared, remote),
            false => runtime.block_on(tasks(
                &nodes,
                &identities,
                members.clone(),
                results,
                &mut Vec::new(),
                remote,
            )),
        }
    };
    let baseline = match args.baseline {
        true => {
            say!("first the run without faults");
            let lines = run(&vec![None; identities.len()], None)?;
            if lines.iter().any(|line| line.stopped) {
                return Ok(5);
            }
            let honest = || lines.iter().zip(faults).filter(|(_, fault)| fault.is_none());
            let sum: f64 = honest().map(|(line, _)| line.accuracy).sum();
            Some(sum / honest().count() as f64)
        }
        false => None,
    };
    let started = Instant::now();
    let mut lines = run(faults, results.as_ref())?;
    prepared.works()?;
    let seconds = started.elapsed().as_secs_f64();
    own_rows::tell_gains(&members, &mut lines);
    let mut summary = Summary::new(args, topology, seconds, lines);
    summary.measure = Measure::new(&prepared.manifest.model);
    summary.slots_per_round = Some(prepared.manifest.subspace.slots_per_round)
        .filter(|_| prepared.manifest.sparse.is_none() && !prepared.manifest.is_black_box());
    summary.method = Some(prepared.manifest.method);
    summary.rmse = prepared.dataset.target.map(|(scale, _)| summary.loss.mean.sqrt() / scale);
    (summary.baseline_accuracy, summary.loss.before) = (baseline, Some(before.loss));
    if args.json {
        crate::console::print(&(serde_json::to_string(&summary)? + "\n"))?;
        // The Python package reads stdout, and shows its user the rest.
        if args.run.inputs.program.is_some() || args.run.inputs.is_from_python() {
            crate::console::write_stderr(&summary.to_text());
        }
    } else {
        crate::console::print(&summary.to_text())?;
        if let Some(peak) = crate::system::memory::peak().filter(|_| !args.processes) {
            say!("at most {} MB of memory were used", peak / 1_000_000);
        }
        if let Some(folder) = results.as_ref().and_then(|results| results.folder.as_ref()) {
            say!("{} has the curve and the numbers of this run", folder.path.display());
        }
        if !prepared.manifest.is_black_box() {
            say!(
                "next: train your own table with --data FILE, or with friends by `rumormill share`"
            );
        }
    }
    for warning in summary.warnings(args) {
        say!("warning: {warning}");
    }
    Ok(summary.exit_code())
}
