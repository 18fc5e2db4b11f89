//! The nodes of `local` as tasks of this process.

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use indicatif::{ProgressBar, ProgressStyle};
use rumormill::fault::value_attack::Crowds;
use rumormill_supervisor::{DEADLINES, duration};

use super::links;
use super::plan::LocalPlan;
use super::results::Results;
use crate::config::amount::Bytes;
use crate::console::span;
use crate::cost::limits::Limits;
use crate::daemon::Daemon;
use crate::daemon::compute::backup::OnBackup;
use crate::daemon::compute::{FinalModel, OnModel};
use crate::daemon::peers::Peering;
use crate::daemon::report::api::Handle;
use crate::daemon::report::history::HistoryFiles;
use crate::daemon::report::status_report::StatusReport;
use crate::daemon::report::summary::NodeSummary;
use crate::daemon::setup::{
    Connections, Lifetime, NetworkSource, NodeEnd, Reporting, Setup, Storage,
};
use crate::driver::Remote;
use crate::jobs::local::args::{identity, network};
use crate::launch::running::{AbortOnDrop, join_all, run_nodes};
use crate::net::IdleNetwork;
use crate::net::{allow_oversized, network_limits};
use crate::prepare::lab::{Lab, sends_too_much};
use crate::prepare::prepared::{Prepared, round_s};
use crate::script::Session;

/// The nodes of a plan, which listen and know their neighbors.
struct Nodes {
    daemons: Vec<Daemon>,
    handles: Vec<Handle>,
    /// The first one measures the curve.
    honest: Vec<Handle>,
}

impl Nodes {
    /// Each node has its own copy of the prepared run, and its `kept` network if there is one.
    /// `complete` adds to the reporting of each node what the command needs.
    async fn start(
        plan: &LocalPlan,
        members: Vec<Prepared>,
        kept: Vec<IdleNetwork>,
        mut complete: impl FnMut(&mut Reporting),
    ) -> Result<Nodes> {
        let LocalPlan { args, topology, .. } = plan;
        let nodes = topology.node_count();
        let ids = Vec::from_iter((0..nodes).map(|node| identity(args.run.seed(), node).node_id()));
        let colluders = Vec::from_iter(plan.liars.keys().map(|&node| ids[node]));
        let crowds = Crowds::default();
        let honest = plan.honest();
        let mut kept = kept.into_iter();
        let mut daemons = Vec::new();
        let mut handles = Vec::new();
        let mut addresses = Vec::new();
        let parts = members.into_iter().zip(plan.configs(&ids)).zip(plan.emulations(&ids));
        for (index, ((prepared, config), emulation)) in parts.enumerate() {
            let fault = plan.fault(index);
            let mut sockets = network_limits(network(args, topology, &ids, index)?);
            if sends_too_much(fault) {
                allow_oversized(&mut sockets);
            }
            let network = match kept.next() {
                Some(idle) => NetworkSource::Kept(Box::new(idle.wake(sockets.kad).await)),
                None => NetworkSource::New(Box::new(sockets)),
            };
            // The others are known once they listen.
            let neighbors = Peering::Only(BTreeMap::new());
            let computes = prepared.task.script().is_none();
            let mut reporting = Reporting {
                history: (index == honest[0]).then(HistoryFiles::default),
                gradient_s: computes.then(|| round_s(&prepared.spec, prepared.measuring_s, nodes)),
                ..Reporting::default()
            };
            complete(&mut reporting);
            let setup = Setup {
                identity: identity(args.run.seed(), index),
                config,
                lab: fault.map(|fault| Lab {
                    fault: Some(fault),
                    own_attack: plan.own_attacks.get(&index).cloned(),
                    crowds: Arc::clone(&crowds),
                    ..Lab::new(&prepared, colluders.clone())
                }),
                training: prepared.into(),
                connections: Connections { network, neighbors, inviter: None, name: None },
                storage: Storage::default(),
                lifetime: Lifetime {
                    // The supervisor keeps `--timeout`.
                    timeout: plan.default_timeout_s().map(Duration::from_secs_f64),
                    ..Lifetime::default()
                },
                reporting,
                limits: Limits::default(),
                emulation,
            };
            let (mut daemon, handle) = Daemon::new(setup)?;
            addresses.push(daemon.listening().await);
            daemons.push(daemon);
            handles.push(handle);
        }
        for (index, daemon) in daemons.iter_mut().enumerate() {
            let neighbors = topology.neighbors(index).into_iter();
            let neighbors = neighbors.map(|neighbor| (ids[neighbor], addresses[neighbor].clone()));
            daemon.set_neighbors(Peering::Only(neighbors.collect()));
        }
        let honest = honest.iter().map(|&node| handles[node].clone()).collect();
        Ok(Nodes { daemons, handles, honest })
    }
}

/// Runs all nodes as tasks of this process, and shows them.
///
/// Nodes with scripts take the `networks` of their last training, and leave their own there.
pub(super) async fn tasks(
    plan: &LocalPlan,
    members: Vec<Prepared>,
    results: Option<&Arc<Results>>,
    networks: &mut Vec<IdleNetwork>,
    remote: &Remote,
) -> Result<Vec<NodeSummary>> {
    let args = &plan.args;
    let started = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    let curves =
        format!("{}-{}", plan.prepared.manifest.name, started.unwrap_or_default().as_secs());
    let (written, was_written) = std::sync::mpsc::channel();
    let mut on_model = results.cloned().map(|results| -> OnModel {
        Box::new(move |model: FinalModel<'_>| {
            let _ = written.send(results.keeper.write(results.folder.as_ref(), &model));
        })
    });
    // A black box may have run for a night, and its model is small.
    let backed_up = if plan.prepared.manifest.is_black_box() { results.cloned() } else { None };
    let mut on_backup = backed_up.map(|results| -> OnBackup {
        Arc::new(move |state, round| {
            if let Some(folder) = &results.folder
                && let Err(error) = results.keeper.back_up(folder, state, round)
            {
                tracing::warn!("the parameters so far were not kept: {error:#}");
            }
        })
    });
    let sessions =
        Vec::from_iter(members.iter().filter_map(|member| member.task.script().cloned()));
    let complete = |reporting: &mut Reporting| {
        reporting.wait = Some(remote.wait.clone());
        if let Some(history) = &mut reporting.history {
            reporting.on_model = on_model.take();
            reporting.on_backup = on_backup.take();
            *history = HistoryFiles {
                metrics: results.and_then(|results| {
                    Some(results.path()?.join(crate::daemon::report::point::METRICS_FILE))
                }),
                tensorboard: args.show.curves(&curves),
            };
        }
    };
    let Nodes { daemons, handles, honest } =
        Nodes::start(plan, members, std::mem::take(networks), complete).await?;
    let others = handles.iter().filter(|handle| !handle.progress.same_channel(&honest[0].progress));
    let all: Vec<Handle> = honest[..1].iter().chain(others).cloned().collect();
    let page = args.show.listen().await?;
    if let Some(page) = &page {
        say!("watch it at http://{}/", page.local_addr()?);
    }
    let watcher =
        (!args.show.ui).then(|| AbortOnDrop::spawn(watch(honest.clone(), !sessions.is_empty())));
    let _end = (!sessions.is_empty())
        .then(|| AbortOnDrop::spawn(end_with(sessions, honest.clone(), handles.clone())));
    let may_linger = !plan.liars.is_empty() || links::is_impaired(&plan.topology);
    let ender = may_linger.then(|| AbortOnDrop::spawn(end_together(honest, handles)));
    let mut ends = run_nodes(daemons, all, &args.show, page, remote).await?;
    networks.extend(ends.iter_mut().filter_map(|end| end.network.take()));
    drop((watcher, ender));
    was_written.try_iter().collect::<Result<()>>()?;
    Ok(last_lines(ends))
}

/// Runs all nodes until their end, or until `stopped` completes. It shows and keeps nothing.
pub(crate) async fn quiet_tasks(
    plan: &LocalPlan,
    stopped: impl Future<Output = ()>,
) -> Result<Vec<NodeSummary>> {
    // Each node's curve has its traffic.
    let with_curve = |reporting: &mut Reporting| reporting.history = Some(HistoryFiles::default());
    let Nodes { daemons, handles, honest } =
        Nodes::start(plan, plan.members()?, Vec::new(), with_curve).await?;
    let _ender = AbortOnDrop::spawn(end_together(honest, handles.clone()));
    let nodes = daemons.into_iter().map(|daemon| async { Ok(daemon.run().await?) });
    let mut running = std::pin::pin!(join_all(nodes));
    tokio::select! {
        ends = &mut running => return ends.map(last_lines),
        () = stopped => handles.iter().for_each(Handle::stop),
    }
    running.await.map(last_lines)
}

fn last_lines(ends: Vec<NodeEnd>) -> Vec<NodeSummary> {
    let lines = ends.into_iter().map(|end| end.status_report.line).enumerate();
    lines.map(|(index, line)| NodeSummary { index, ..line }).collect()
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

/// Stops all nodes when all scripts have left or a session has failed, and the honest nodes have certified the same rounds.
async fn end_with(sessions: Vec<Arc<Session>>, honest: Vec<Handle>, all: Vec<Handle>) {
    let pause = || tokio::time::sleep(Duration::from_millis(50));
    let has_failed = || sessions.iter().any(|session| session.failure().is_some());
    while !sessions.iter().all(|session| session.has_last_model()) && !has_failed() {
        pause().await;
    }
    let due = Instant::now() + duration(DEADLINES.settling);
    while Instant::now() < due {
        let mut rounds = Vec::new();
        for handle in &honest {
            rounds.extend(handle.status_report().await.map(|report| report.status.certified));
        }
        if rounds.iter().all(|round| *round == rounds[0]) {
            break;
        }
        pause().await;
    }
    all.iter().for_each(Handle::stop);
}

/// Shows progress on stderr until it is aborted: a bar on a terminal, otherwise a line every few seconds while it moves. A script's own output
/// gets no bar in its way, and few lines.
async fn watch(handles: Vec<Handle>, has_scripts: bool) {
    let terminal = std::io::stderr().is_terminal() && !has_scripts;
    let pause = Duration::from_secs(if has_scripts { 20 } else { 2 });
    let bar = if terminal { ProgressBar::new(1) } else { ProgressBar::hidden() };
    let style = "{bar:32} {msg}  {elapsed}";
    bar.set_style(ProgressStyle::with_template(style).expect("a valid template"));
    let started = Instant::now();
    let mut printed_at = Instant::now();
    let mut printed = String::new();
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
        // After the last round, nobody knows how long the votes take.
        let left = view.seconds_left.filter(|left| *left > 0.0);
        let left = left.map(|left| format!(", {} left", span(left))).unwrap_or_default();
        let rate = if has_scripts || view.is_search {
            format!("{} sent", Bytes(view.bytes_sent as f64))
        } else {
            format!("{rate:.0} records/s")
        };
        let message = format!("{}  {quality}{rate}{left}", view.progress());
        bar.set_message(message.clone());
        if !terminal && printed_at.elapsed() > pause && printed != view.progress() {
            printed_at = Instant::now();
            printed = view.progress();
            say!("{message}");
        }
    }
}
