//! `rumormill local`: a whole run on one machine, every node with its own swarm and sockets.

pub(crate) mod args;
pub(crate) mod baselines;
mod own_rows;
pub(crate) mod plan;
pub(crate) mod processes;
pub(crate) mod report;
mod scripts;

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use indicatif::{ProgressBar, ProgressStyle};
use rumormill::aggregation::Rule;
use rumormill::base::time::Time;
use rumormill::fault::Fault;
use rumormill::model::objective::Split;
use rumormill::run::manifest::{Founders, MethodKind};
use rumormill::subspace::projected_gradient::Gradient;
use rumormill_supervisor::Found;
use rumormill_topology::Topology;
use rumormill_topology::rate::RateScheme;

use crate::cli::common::directory::check_new_folder;
use crate::cli::model::models::with_earlier_model;
use crate::cli::train::local::args::{Cast, LocalArgs, identity, network, runtime, topology};
use crate::cli::train::local::plan::LocalPlan;
use crate::cli::train::local::report::Summary;
use crate::cli::train::running::{AbortOnDrop, run_nodes};
use crate::cli::train::save::Keeper;
use crate::config::amount::Bytes;
use crate::config::fault::{Lab, sends_too_much};
use crate::config::prepared::{Prepared, round_s};
use crate::config::run_file::RunFile;
use crate::console::{model_name, refuse_if, span, usage};
use crate::daemon::Daemon;
use crate::daemon::compute::{FinalModel, OnModel};
use crate::daemon::peers::Peering;
use crate::daemon::report::api::Handle;
use crate::daemon::report::history::HistoryFiles;
use crate::daemon::report::status_report::StatusReport;
use crate::daemon::report::summary::NodeSummary;
use crate::daemon::report::view::Measure;
use crate::daemon::setup::Setup;
use crate::driver::{Command, Preparation, Remote, ScriptCommand};
use crate::net::{allow_oversized, network_limits};
use crate::script::Session;
use crate::storage::identity::Identity;
use crate::storage::models::RunFolder;

/// Runs the command. The exit code is 0 when all honest nodes agree, 6 if their training has failed, 5 if the run was stopped, and 3
/// otherwise.
pub(crate) fn run(args: &LocalArgs) -> Result<u8> {
    let args = &LocalArgs { run: with_earlier_model(&args.run), ..args.clone() };
    for (name, rate) in [("--edge-rate", args.edge_rate), ("--gradient-rate", args.gradient_rate)] {
        if rate.is_some_and(|rate| !(rate > 0.0 && rate.is_finite())) {
            return Err(usage(format!("{name} must be a positive number")));
        }
    }
    if !(args.timeout.is_none_or(|timeout| timeout > 0.0 && timeout < 1e9)
        && args.exchanges_per_round > 0.0)
    {
        return Err(usage("--timeout and --exchanges-per-round must be positive"));
    }
    check_new_folder(args.export.as_deref())?;
    let topology = topology(args)?;
    own_rows::check(args, topology.node_count())?;
    if !args.algorithm.is_record_set() {
        if !args.faulty.is_empty() {
            return Err(usage(
                "--faulty is for --algorithm rumormill and justonebyte; see `rumormill-lab sim` for faults of \
                               the vector algorithms",
            ));
        }
        if let Some(method) = args
            .run
            .method
            .or(args.run.group.map(|_| MethodKind::Sparse))
            .filter(|method| *method != MethodKind::Subspace)
        {
            return Err(usage(format!(
                "--method {method} is not for the vector algorithms; leave --algorithm out"
            )));
        }
        if args.run.from.is_some() {
            return Err(usage("--from is not for the vector algorithms; see --algorithm"));
        }
        return supervise(args, topology);
    }
    if args.vector.trace.is_some() {
        return Err(usage("--trace is for the vector algorithms; see --algorithm"));
    }
    args.run.check_for_script()?;
    refuse_if(
        args.processes && args.run.inputs.is_from_python(),
        "processes is not for `minimize`, where calls have processes of their own anyway; leave it out",
    )?;
    if !args.run.inputs.training_script(None).is_empty() {
        for (flag, is_given) in [("--baseline", args.baseline), ("--processes", args.processes)] {
            refuse_if(is_given, format!("{flag} is not for a script; leave it out"))?;
        }
    }
    supervise(args, topology)
}

fn supervise(args: &LocalArgs, topology: Topology) -> Result<u8> {
    super::supervised::run(
        Local { args: args.clone(), topology, has_trained: false },
        args.timeout,
        false,
    )
}

struct Local {
    args: LocalArgs,
    topology: Topology,
    /// Whether its scripts have had a training.
    has_trained: bool,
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
            scripts::run(args, topology, sessions, remote)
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
            true => crate::cli::train::local::processes::run(&nodes, &identities, prepared, remote),
            false => runtime.block_on(tasks(&nodes, &identities, members.clone(), results, remote)),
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

/// Where the results of this run are: its curve, its numbers and its model.
struct Results {
    keeper: Keeper,
    folder: Option<RunFolder>,
}

impl Results {
    fn open(args: &LocalArgs, prepared: &Prepared) -> Results {
        let file = RunFile {
            run: prepared.manifest.clone(),
            node: args.run.node_settings(),
            faults: None,
        };
        let keeper = Keeper {
            file,
            dataset: Arc::clone(&prepared.dataset),
            export: args.export.clone(),
            is_local: true,
        };
        if !keeper.is_kept() && args.export.is_none() {
            say!("this model is large, so only --export FOLDER would keep it");
        }
        Results { folder: keeper.new_folder(), keeper }
    }
}

fn announce(args: &LocalArgs, topology: &Topology, prepared: &Prepared, only_probes: bool) {
    let manifest = &prepared.manifest;
    if manifest.is_black_box() {
        let (nodes, parameters) = (topology.node_count(), prepared.task.base.layout().dim());
        let workers = args.run.inputs.workers(nodes);
        say!("{parameters} parameters; nodes: {nodes}, each with {workers} calls at a time");
        say!("{}", crate::config::method::statement(manifest));
        return manifest
            .cannot_compare(nodes)
            .iter()
            .for_each(|problem| say!("warning: {problem}"));
    }
    let length = manifest.sparse.as_ref().map_or(manifest.rounds_total(), |sparse| sparse.steps);
    let slots = manifest.subspace.slots_per_round;
    say!(
        "{} nodes, {} edges; {} on {} ({} parameters, {} rows to train on, {} held out, {} shards); \
         {}{}",
        topology.node_count(),
        topology.edge_count(),
        model_name(&manifest.model),
        prepared.dataset.name,
        prepared.task.base.layout().dim(),
        prepared.task.population,
        prepared.dataset.test.rows(),
        args.run.shards,
        match (manifest.time_limit_ms, manifest.validation_rows) {
            (0, 0) => format!("{length} "),
            (0, _) => format!("up to {length} "),
            _ => String::new(),
        },
        match (&manifest.sparse, manifest.subspace.local_steps) {
            (Some(_), _) => format!("steps of {} rows", manifest.batch),
            (None, 1) => format!("rounds of {slots} slots"),
            (None, steps) => format!("rounds of {steps} steps and {slots} slots"),
        },
    );
    let notes = prepared.notes();
    notes.iter().for_each(|note| say!("{note}"));
    let nodes = topology.node_count();
    if manifest.method == MethodKind::Spsa {
        say!(
            "SPSA: forward passes only, one byte each; Poisson clocks for gradients and edges, with {}; aggregation by {}",
            match args.rates {
                RateScheme::File => "the file's rates for the edges",
                RateScheme::Uniform | RateScheme::Optimal => "DADAO's rates",
            },
            if manifest.subspace.selection == Rule::Nna {
                "MoNNA".into()
            } else {
                manifest.subspace.selection.to_string()
            }
        );
    } else {
        say!("{}", crate::config::method::statement(manifest));
    }
    manifest.cannot_compare(nodes).iter().for_each(|problem| say!("warning: {problem}"));
    if manifest.validation_rows > 0 {
        say!(
            "{} of the training rows are for validation: the run ends when their loss no longer falls",
            manifest.validation_rows
        );
    }
    let all_s = prepared.seconds(nodes);
    let seconds = prepared.expected_s(nodes);
    // In a dense graph, a projected gradient reaches a node from up to three neighbors.
    let copies = match manifest.sparse {
        Some(_) => 1.0,
        None => (topology.edge_count() as f64 / nodes as f64).clamp(1.0, 3.0),
    };
    let per_round = copies * prepared.sent_per_round(nodes, only_probes);
    let sent = per_round * manifest.rounds_total() as f64 * seconds / all_s;
    let time = match manifest.time_limit_s() {
        Some(limit_s) => format!("takes at most {} and ", span(limit_s)),
        // Exchanges take most of a shorter run, and their time is not known yet.
        None if seconds < 30.0 => String::new(),
        None => format!("takes about {} and ", span(seconds)),
    };
    let (sent, per_hour) = match seconds > 3600.0 {
        true => (sent * 3600.0 / seconds, " per hour"),
        false => (sent, ""),
    };
    say!(
        "this {time}needs about {} MB of memory; each node sends {} {:.1} MB{per_hour}",
        prepared.memory(nodes) / 1_000_000,
        if manifest.sparse.is_some() { "at most about" } else { "about" },
        sent / 1e6
    );
    let timeout_s = args.timeout_s(seconds);
    if seconds > timeout_s {
        say!(
            "warning: --timeout ends it after {}; take fewer --rounds, or --seconds {:.0}",
            span(timeout_s),
            0.8 * timeout_s
        );
    }
}

/// Runs all nodes as tasks of this process. Each has its own copy of the prepared run.
async fn tasks(
    cast: &Cast<'_>,
    identities: &[Identity],
    prepared: Vec<Prepared>,
    results: Option<&Arc<Results>>,
    remote: &Remote,
) -> Result<Vec<NodeSummary>> {
    let &Cast { args, topology, faults, .. } = cast;
    let nodes = identities.len();
    let ids: Vec<_> = identities.iter().map(Identity::node_id).collect();
    let faulty = ids.iter().zip(faults).filter(|(_, fault)| fault.is_some());
    let lab = Lab::new(&prepared[0], faulty.map(|(id, _)| *id).collect());
    let started = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    let curves = format!("{}-{}", prepared[0].manifest.name, started.unwrap_or_default().as_secs());
    let (written, was_written) = std::sync::mpsc::channel();
    let mut on_model = results.cloned().map(|results| -> OnModel {
        Box::new(move |model: FinalModel<'_>| {
            let _ = written.send(results.keeper.write(results.folder.as_ref(), &model));
        })
    });
    let mut daemons = Vec::with_capacity(nodes);
    let mut handles = Vec::with_capacity(nodes);
    let mut addresses = Vec::with_capacity(nodes);
    let sessions =
        Vec::from_iter(prepared.iter().filter_map(|prepared| prepared.task.script().cloned()));
    for (index, (identity, prepared)) in identities.iter().zip(prepared).enumerate() {
        let fault = faults[index];
        let mut network = network_limits(network(args, topology, &ids, index)?);
        if sends_too_much(fault) {
            allow_oversized(&mut network);
        }
        let is_first_honest = fault.is_none() && faults[..index].iter().all(Option::is_some);
        let config = cast.config(&ids, index);
        let identity = Identity::from_seed(*identity.seed());
        // The others are known once they listen.
        let neighbors = Peering::Only(BTreeMap::new());
        // The supervisor keeps `--timeout`. Without it, a run of known length still has a limit.
        let has_default_limit = sessions.is_empty() && args.timeout.is_none();
        let timeout_s = has_default_limit.then(|| args.timeout_s(prepared.expected_s(nodes)));
        let setup = Setup {
            on_model: on_model.take_if(|_| is_first_honest),
            timeout: timeout_s.map(Duration::from_secs_f64),
            lab: fault.map(|fault| Lab {
                fault: Some(fault),
                crowds: lab.crowds.clone(),
                ..Lab::new(&prepared, lab.colluders.clone())
            }),
            follows_history: is_first_honest,
            wait: Some(remote.wait.clone()),
            gradient_s: Some(round_s(&prepared.spec, prepared.measuring_s, nodes))
                .filter(|_| sessions.is_empty()),
            history_files: match is_first_honest {
                true => HistoryFiles {
                    metrics: results.and_then(|results| {
                        Some(results.folder.as_ref()?.path.join("metrics.jsonl"))
                    }),
                    tensorboard: args.show.curves(&curves),
                },
                false => HistoryFiles::default(),
            },
            ..Setup::new(prepared, identity, config, network, neighbors)
        };
        let (mut daemon, handle) = Daemon::new(setup)?;
        addresses.push(daemon.listening().await);
        daemons.push(daemon);
        handles.push(handle);
    }
    for (index, daemon) in daemons.iter_mut().enumerate() {
        let neighbors = topology.neighbors(index).into_iter();
        let neighbors =
            neighbors.map(|neighbor| (ids[neighbor], addresses[neighbor].clone())).collect();
        daemon.set_neighbors(Peering::Only(neighbors));
    }
    let honest = faults.iter().zip(&handles).filter(|(fault, _)| fault.is_none());
    let honest: Vec<Handle> = honest.map(|(_, handle)| handle.clone()).collect();
    // The first one measures the metrics history.
    let others = handles.iter().filter(|handle| !handle.progress.same_channel(&honest[0].progress));
    let all: Vec<Handle> = honest[..1].iter().chain(others).cloned().collect();
    let page = args.show.listen().await?;
    if let Some(page) = &page {
        say!("watch it at http://{}/", page.local_addr()?);
    }
    let watcher =
        (!args.show.ui).then(|| AbortOnDrop::spawn(watch(honest.clone(), !sessions.is_empty())));
    let _end = (!sessions.is_empty())
        .then(|| AbortOnDrop::spawn(scripts::end_with(sessions, honest.clone(), handles.clone())));
    let lies = faults.iter().any(Option::is_some);
    let ender = lies.then(|| AbortOnDrop::spawn(end_together(honest, handles)));
    let outcomes = run_nodes(daemons, all, &args.show, page, remote).await?;
    drop((watcher, ender));
    was_written.try_iter().collect::<Result<()>>()?;
    let lines = outcomes.into_iter().map(|outcome| outcome.status_report.line).enumerate();
    Ok(lines.map(|(index, line)| NodeSummary { index, ..line }).collect())
}

/// Stops all nodes as soon as the honest ones have certified the same end. A faulty node may never reach it, and the
/// honest nodes would wait for it in vain.
async fn end_together(honest: Vec<Handle>, all: Vec<Handle>) {
    loop {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let ends: std::collections::BTreeSet<Option<String>> =
            honest.iter().map(|handle| handle.progress.borrow().finished.clone()).collect();
        if ends.len() == 1 && !ends.contains(&None) {
            all.iter().for_each(Handle::stop);
            return;
        }
    }
}

/// Shows progress on stderr until it is aborted: a bar on a terminal, otherwise a line every few seconds. A script's own output
/// gets no bar in its way, and few lines.
async fn watch(handles: Vec<Handle>, has_scripts: bool) {
    let terminal = std::io::stderr().is_terminal() && !has_scripts;
    let pause = Duration::from_secs(if has_scripts { 20 } else { 2 });
    let bar = if terminal { ProgressBar::new(1) } else { ProgressBar::hidden() };
    let style = "{bar:32} {msg}  {elapsed}";
    bar.set_style(ProgressStyle::with_template(style).expect("a valid template"));
    let started = Instant::now();
    let mut printed_at = Instant::now();
    loop {
        tokio::time::sleep(Duration::from_millis(200)).await;
        let progress: Vec<_> =
            handles.iter().map(|handle| handle.progress.borrow().clone()).collect();
        let slots: u64 = progress.iter().map(|node| node.slots).sum();
        let rate = slots as f64 / started.elapsed().as_secs_f64();
        if progress[0].finished.is_some() {
            return;
        }
        let Some(StatusReport { view, .. }) = handles[0].status_report().await else { return };
        bar.set_length(if view.rounds > 0 { view.rounds } else { u64::MAX });
        bar.set_position(view.round);
        let quality = view.quality().map(|quality| quality + ", ").unwrap_or_default();
        let left =
            view.seconds_left.map(|left| format!(", {} left", span(left))).unwrap_or_default();
        let rate = if has_scripts {
            format!("{} sent", Bytes(view.bytes_sent as f64))
        } else {
            format!("{rate:.0} records/s")
        };
        let message = format!("{}  {quality}{rate}{left}", view.progress());
        bar.set_message(message.clone());
        if !terminal && printed_at.elapsed() > pause {
            printed_at = Instant::now();
            say!("{message}");
        }
    }
}
