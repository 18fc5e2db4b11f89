//! One run of nodes that compute by themselves, from its plan to its printed result.

use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use anyhow::Result;
use rumormill::model::objective::Split;
use rumormill::run::manifest::Founders;
use rumormill_topology::Topology;

use super::announce::{announce, check_faults};
use super::args::{LocalArgs, identity, runtime};
use super::plan::LocalPlan;
use super::report::Summary;
use super::results::{Ended, Results, write_files};
use super::tasks::tasks;
use super::verdict::Verdict;
use super::{own_rows, processes};
use crate::console::refuse_if;
use crate::daemon::report::measure::Measure;
use crate::driver::Remote;
use crate::storage::identity::Identity;
use crate::verdict::criterion::Scale;
use crate::verdict::outcome::Outcome;

/// The plan for nodes that compute by themselves.
pub(super) fn new_plan(args: &LocalArgs, topology: &Topology) -> Result<LocalPlan> {
    let identities: Vec<Identity> =
        (0..topology.node_count()).map(|index| identity(args.run.seed(), index)).collect();
    let founders = Founders::Members(identities.iter().map(Identity::node_id).collect());
    LocalPlan::new(args, topology, founders)
}

/// Runs nodes that compute by themselves. Returns the exit code.
pub(super) fn run_plan(mut plan: LocalPlan, remote: &Remote) -> Result<u8> {
    let prepared = &mut plan.prepared;
    if plan.args.baseline {
        refuse_if(
            plan.args.run.inputs.maximize.is_some(),
            "--baseline compares values that should be low; use --minimize with the negative",
        )?;
        prepared.manifest.time_limit_ms = prepared.manifest.time_limit_ms.div_ceil(2);
    }
    // If a time limit has no room for all held-out rows, some suffice for the base model.
    let times = prepared.evaluation_s.zip(prepared.manifest.time_limit_s());
    let is_long = times.is_some_and(|(evaluation_s, limit_s)| evaluation_s > 0.02 * limit_s);
    let before = prepared.evaluate_base(if is_long { Split::Sample } else { Split::Test })?;
    prepared.set_baseline(&before);
    let LocalPlan { args, topology, prepared, .. } = &plan;
    check_faults(&plan)?;
    announce(&plan);
    let members = plan.members()?;
    let results =
        if args.processes { None } else { Some(Arc::new(Results::open(args, prepared)?)) };
    let runtime = runtime(topology)?;
    let run = |plan: &LocalPlan, results: Option<&Arc<Results>>| {
        if args.processes {
            return processes::run(plan, remote);
        }
        let lines =
            runtime.block_on(tasks(plan, members.clone(), results, &mut Vec::new(), remote))?;
        Ok(Ended { lines, folder: results.and_then(|results| results.path()).map(Path::to_owned) })
    };
    let mut baseline = None;
    let mut baseline_accuracy = None;
    if args.baseline {
        say!("first the run without faults");
        let mut clean = plan.clone();
        clean.liars.clear();
        let lines = run(&clean, None)?.lines;
        if lines.iter().any(|line| line.stopped) {
            return Ok(5);
        }
        let honest = plan.honest();
        let sum: f64 = honest.iter().map(|&node| lines[node].accuracy).sum();
        baseline_accuracy = Some(sum / honest.len() as f64);
        baseline = Some((Outcome::of_nodes(&lines), Scale::new(prepared, &before)));
        say!("now the run with faults");
    }
    let started = Instant::now();
    let Ended { mut lines, folder } = run(&plan, results.as_ref())?;
    prepared.works()?;
    let seconds = started.elapsed().as_secs_f64();
    own_rows::tell_gains(&members, &mut lines);
    let mut summary = Summary::new(args, topology, seconds, lines);
    summary.measure = Measure::new(&prepared.manifest.model);
    let has_slots = prepared.manifest.sparse.is_none() && !prepared.manifest.is_black_box();
    summary.slots_per_round = has_slots.then_some(prepared.manifest.subspace.slots_per_round);
    summary.is_search = prepared.manifest.surrogate().is_some();
    summary.method = Some(prepared.manifest.method);
    summary.rmse = prepared.dataset.target.map(|(scale, _)| summary.loss.mean.sqrt() / scale);
    summary.baseline_accuracy = baseline_accuracy;
    summary.loss.before = Some(before.loss);
    summary.verdict = Verdict::of(&plan, &summary.per_node, baseline);
    if args.is_interim {
        crate::console::tell(&summary.to_text());
    } else if args.json {
        crate::terminal::print(&(serde_json::to_string(&summary)? + "\n"))?;
        // The Python package reads stdout, and shows its user the rest.
        if args.run.inputs.program.is_some() || args.run.inputs.is_from_python() {
            crate::console::tell(&summary.to_text());
        }
    } else {
        crate::terminal::print(&summary.to_text())?;
        if let Some(peak) = crate::system::memory::peak().filter(|_| !args.processes) {
            say!("at most {} MB of memory were used", peak / 1_000_000);
        }
        if let Some(folder) = &folder
            && (!args.processes || summary.verdict.is_some())
        {
            say!("{} has the curve and the numbers of this run", folder.display());
        }
        if !prepared.manifest.is_black_box() && plan.liars.is_empty() {
            say!(
                "next: train your own table with --data FILE, or with friends by `rumormill share`"
            );
        }
    }
    for warning in summary.warnings(args) {
        say!("warning: {warning}");
    }
    let written = write_files(&plan, &summary, folder.as_deref());
    let code = summary.exit_code();
    if let Some(verdict) = summary.verdict.as_ref()
        && !args.json
        && !args.is_interim
    {
        crate::terminal::print(&format!("\n{verdict}"))?;
    }
    written.and(Ok(code))
}
