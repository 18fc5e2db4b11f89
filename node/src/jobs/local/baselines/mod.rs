//! `local --algorithm dadao | one-byte-dadao | acid | gossip | monna`: baselines that exchange vectors.
//!
//! They use exact gradients and the same sockets. [`plan`] computes the constants of an algorithm from the command
//! line. [`VectorDaemon`] runs one node. This module starts all nodes, watches them and summarizes the results.

mod plan;

use std::io::IsTerminal;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use indicatif::{ProgressBar, ProgressStyle};
use rumormill::baselines::model::narrow;
use rumormill::baselines::peer::{FRAME_LEN_MAX, Peer};
use rumormill::model::objective::{Objective, Scratch, Split, TableModel};
use rumormill::model::params::State;
use rumormill_topology::Topology;
use tokio::sync::watch;

use crate::daemon::baselines::{VectorDaemon, VectorEnd, VectorProgress};
use crate::daemon::report::measure::Measure;
use crate::daemon::report::summary::NodeSummary;
use crate::driver::Remote;
use crate::jobs::local::args::{LocalArgs, identity, network, runtime};
use crate::jobs::local::report::Summary;
use crate::launch::running::{AbortOnDrop, run_together};
use crate::member::directory::home;
use crate::net::NetworkConfig;
use crate::output::Kind;
use crate::prepare::prepared::cores;
use crate::storage::export;
use crate::storage::identity::Identity;
use crate::storage::models::{About, RunFolder};
use plan::VectorPlan;

/// Approximate number of samples in a trace.
const TRACE_SAMPLES: f64 = 60.0;

/// Runs the command. The exit code is 0 if all nodes finished in time with finite parameters.
pub(crate) fn run(args: &LocalArgs, topology: &Topology, remote: &Remote) -> Result<u8> {
    let identities: Vec<Identity> =
        (0..topology.node_count()).map(|index| identity(args.run.seed(), index)).collect();
    let cores = cores();
    let plan = VectorPlan::new(args, topology, &identities, cores)?;
    let kept = match args.export {
        Some(_) => None,
        None => Some(
            home()
                .and_then(|home| RunFolder::new(&home, &plan.dataset.name, args.algorithm.name()))
                .context("there is no place to keep the model without --export")?,
        ),
    };
    plan.announce(topology);
    let started = Instant::now();
    let runtime = runtime(topology)?;
    let (outcomes, trace) = runtime.block_on(tasks(args, topology, identities, &plan, remote))?;
    let seconds = started.elapsed().as_secs_f64();
    let x: Vec<&[f64]> = outcomes.iter().map(|outcome| &outcome.x[..]).collect();
    let losses = train_losses(&plan.objective, &plan.all_rows(), &x);
    let line = |index: usize| {
        let test = plan.objective.evaluate(&narrow(x[index]), Split::Test, &mut Scratch::default());
        let (accuracy, loss, train_loss) = (test.accuracy, test.loss, Some(losses[index]));
        NodeSummary { index, accuracy, loss, train_loss, ..outcomes[index].line.clone() }
    };
    let summary = Summary {
        rounds: plan.duration as u64,
        exchanges: Some(outcomes.iter().map(|outcome| outcome.exchanges).sum()),
        consensus_distance: Some(consensus_distance(&x)),
        ..Summary::new(args, topology, seconds, (0..x.len()).map(line).collect())
    };
    crate::terminal::report(args.json, &summary, &summary.to_text())?;
    summary.warnings(args).iter().for_each(|warning| say!("warning: {warning}"));
    let failed = summary.per_node.iter().any(|line| line.out_of_range || !line.missing.is_empty());
    let state = State::from_base(plan.objective.tensors(), narrow(x[0]));
    let origin = export::Provenance {
        fixed: None,
        members: None,
        black_box: None,
        training: None,
        run: args.algorithm.name().into(),
        round: plan.duration as u64,
        model: args.run.spec()?.to_string(),
    };
    if let Some(folder) = &args.export {
        let state = state.context("the model cannot be represented")?;
        export::write_folder(folder, &origin, &plan.dataset, &state)?;
        say!("the model of node 0 is in {}", folder.display());
    } else if let (Some(folder), Ok(state)) = (kept, state) {
        let first = &summary.per_node[0];
        folder.fill(|path| export::write_folder(path, &origin, &plan.dataset, &state))?;
        folder.finish(About {
            data: plan.dataset.name.clone(),
            quality: Measure::new(&origin.model).quality(first.accuracy, first.loss),
            model: origin.model,
            has_failed: failed,
            ..About::default()
        })?;
        say!("the model of node 0 is kept as {:?}", folder.name());
    }
    // The trace is written after the result, so that a full disk loses only the trace.
    if let (Some(path), Some(trace)) = (&args.trace, &trace) {
        args.output(path, Kind::Trace).write(trace)?;
    }
    Ok(u8::from(failed))
}

/// Runs all nodes as tasks of this process. Returns their final states, and the trace if the user asked for it.
async fn tasks(
    args: &LocalArgs,
    topology: &Topology,
    identities: Vec<Identity>,
    plan: &VectorPlan,
    remote: &Remote,
) -> Result<(Vec<VectorEnd>, Option<String>)> {
    let ids: Vec<_> = identities.iter().map(Identity::node_id).collect();
    let timeout = Duration::from_secs_f64(args.timeout_s(args.run.seconds.unwrap_or(0.0)));
    let traced = args.trace.is_some();
    let (mut daemons, mut stops, mut progress) = (Vec::new(), Vec::new(), Vec::new());
    let mut addresses = Vec::new();
    for (index, identity) in identities.iter().enumerate() {
        let network = NetworkConfig {
            frame_len_max: FRAME_LEN_MAX,
            queue_bytes_max: 4 * FRAME_LEN_MAX,
            ..network(args, topology, &ids, index)?
        };
        let peer = Peer::new(plan.settings(topology, &ids, index))?;
        let (mut daemon, stop, watcher) =
            VectorDaemon::new(peer, identity, network, plan.work(index), timeout, traced)?;
        addresses.push(daemon.listening().await);
        daemons.push(daemon);
        stops.push(stop);
        progress.push(watcher);
    }
    for (index, daemon) in daemons.iter_mut().enumerate() {
        let neighbors = topology.neighbors(index).into_iter();
        let neighbors =
            neighbors.map(|neighbor| (ids[neighbor], addresses[neighbor].clone())).collect();
        daemon.set_neighbors(neighbors);
    }
    let bar = AbortOnDrop::spawn(watch_progress(progress.clone(), plan.duration));
    let tracer = traced.then(|| {
        let objective = Arc::clone(&plan.objective);
        let all = plan.all_rows();
        tokio::spawn(trace(progress, objective, all, plan.duration))
    });
    let nodes = daemons.into_iter().map(|daemon| async { Ok(daemon.run().await) });
    let stop = move |_| {
        // A failed request only means that the node is already stopping.
        for stop in &stops {
            let _ = stop.try_send(());
        }
    };
    let outcomes = run_together(nodes, stop, remote).await?;
    drop(bar);
    let trace = match tracer {
        Some(tracer) => Some(tracer.await.context("the trace failed")?),
        None => None,
    };
    Ok((outcomes, trace))
}

/// Shows progress on stderr until it is aborted: a bar on a terminal, otherwise a line every few seconds.
async fn watch_progress(nodes: Vec<watch::Receiver<VectorProgress>>, duration: f64) {
    let terminal = std::io::stderr().is_terminal();
    let bar = match terminal {
        true => ProgressBar::new(duration as u64),
        false => ProgressBar::hidden(),
    };
    let style = "{bar:32} {pos}/{len} gradients per node  {msg}  {elapsed}";
    bar.set_style(ProgressStyle::with_template(style).expect("a valid template"));
    let mut printed_at = Instant::now();
    loop {
        tokio::time::sleep(Duration::from_millis(200)).await;
        let progress = nodes.iter().map(|node| node.borrow().clone());
        let (mut time, mut gradients, mut exchanges) = (f64::INFINITY, 0, 0);
        for node in progress {
            time = time.min(node.time);
            gradients += node.stats.gradients;
            exchanges += node.stats.exchanges;
        }
        let message = format!("{gradients} gradients, {exchanges} exchanges");
        bar.set_position(time as u64);
        bar.set_message(message.clone());
        if !terminal && printed_at.elapsed() > Duration::from_secs(5) {
            printed_at = Instant::now();
            say!("{time:.0}/{duration:.0}  {message}");
        }
    }
}

/// Samples all nodes until the first one ends.
///
/// Each sample is one line: time, gradients, exchanges, bytes, the worst and the mean training loss, and the consensus
/// distance.
async fn trace(
    mut nodes: Vec<watch::Receiver<VectorProgress>>,
    objective: Arc<TableModel>,
    rows: Vec<u32>,
    duration: f64,
) -> String {
    let mut text =
        String::from("time,gradients,exchanges,bytes,loss_worst,loss_mean,consensus_distance\n");
    let mut next = 0.0;
    // A closed channel means that a node has ended.
    while nodes[0].changed().await.is_ok() {
        let all: Vec<VectorProgress> = nodes.iter().map(|node| node.borrow().clone()).collect();
        let time = all.iter().map(|node| node.time).fold(f64::INFINITY, f64::min);
        if time < next || all.iter().any(|node| node.x.is_empty()) {
            continue;
        }
        next = time + duration / TRACE_SAMPLES;
        let sum = |count: fn(&VectorProgress) -> u64| all.iter().map(count).sum::<u64>();
        let (gradients, exchanges) =
            (sum(|node| node.stats.gradients), sum(|node| node.stats.exchanges));
        let bytes = sum(|node| node.stats.bytes_sent);
        let (objective, rows) = (Arc::clone(&objective), rows.clone());
        let measured = tokio::task::spawn_blocking(move || {
            let x: Vec<&[f64]> = all.iter().map(|node| &node.x[..]).collect();
            let losses = train_losses(&objective, &rows, &x);
            (losses, consensus_distance(&x))
        });
        let Ok((losses, distance)) = measured.await else { break };
        let worst = losses.iter().copied().fold(f64::NEG_INFINITY, f64::max);
        let mean = losses.iter().sum::<f64>() / losses.len() as f64;
        let cell = |value: f64| if value.is_finite() { value.to_string() } else { String::new() };
        text += &format!(
            "{time:.3},{gradients},{exchanges},{bytes},{},{},{}\n",
            cell(worst),
            cell(mean),
            cell(distance)
        );
    }
    text
}

/// The mean loss over all training rows for each vector of parameters, including the model's penalty.
fn train_losses(objective: &TableModel, rows: &[u32], x: &[&[f64]]) -> Vec<f64> {
    let mut scratch = Scratch::default();
    let mut unused = vec![0.0; x[0].len()];
    x.iter().map(|x| objective.gradient(x, rows, &mut unused, &mut scratch)).collect()
}

/// The largest Euclidean distance between a vector of parameters and the mean of all.
fn consensus_distance(x: &[&[f64]]) -> f64 {
    let mut mean = vec![0.0; x[0].len()];
    rumormill::baselines::monna::average(x.iter().copied(), &mut mean);
    x.iter().map(|x| rumormill::baselines::monna::distance(x, &mean)).fold(0.0, f64::max)
}
