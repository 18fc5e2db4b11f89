//! The nodes of `local` as tasks of this process.

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use indicatif::{ProgressBar, ProgressStyle};
use rumormill_supervisor::{DEADLINES, duration};

use super::results::Results;
use crate::config::amount::Bytes;
use crate::config::fault::{Lab, sends_too_much};
use crate::config::prepared::{Prepared, round_s};
use crate::console::span;
use crate::daemon::Daemon;
use crate::daemon::compute::{FinalModel, OnModel};
use crate::daemon::peers::Peering;
use crate::daemon::report::api::Handle;
use crate::daemon::report::history::HistoryFiles;
use crate::daemon::report::status_report::StatusReport;
use crate::daemon::report::summary::NodeSummary;
use crate::daemon::setup::NetworkSource;
use crate::daemon::setup::Setup;
use crate::driver::Remote;
use crate::jobs::local::args::{Cast, network};
use crate::member::running::{AbortOnDrop, run_nodes};
use crate::net::IdleNetwork;
use crate::net::{allow_oversized, network_limits};
use crate::script::Session;
use crate::storage::identity::Identity;

/// Runs all nodes as tasks of this process. Each has its own copy of the prepared run.
///
/// Nodes with scripts take the `networks` of their last training, and leave their own there.
pub(super) async fn tasks(
    cast: &Cast<'_>,
    identities: &[Identity],
    prepared: Vec<Prepared>,
    results: Option<&Arc<Results>>,
    networks: &mut Vec<IdleNetwork>,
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
    let mut kept = std::mem::take(networks).into_iter();
    for (index, (identity, prepared)) in identities.iter().zip(prepared).enumerate() {
        let fault = faults[index];
        let mut config = network_limits(network(args, topology, &ids, index)?);
        if sends_too_much(fault) {
            allow_oversized(&mut config);
        }
        let network = match kept.next() {
            Some(idle) => NetworkSource::Kept(Box::new(idle.wake(config.kad).await)),
            None => NetworkSource::New(Box::new(config)),
        };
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
        .then(|| AbortOnDrop::spawn(end_with(sessions, honest.clone(), handles.clone())));
    let lies = faults.iter().any(Option::is_some);
    let ender = lies.then(|| AbortOnDrop::spawn(end_together(honest, handles)));
    let mut outcomes = run_nodes(daemons, all, &args.show, page, remote).await?;
    networks.extend(outcomes.iter_mut().filter_map(|outcome| outcome.network.take()));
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
