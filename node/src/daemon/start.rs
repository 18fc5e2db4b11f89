//! The start of a node: it opens its sockets, and restores itself from its log.

use std::time::Instant;

use libp2p::Multiaddr;
use rumormill::base::keys::Keys;
use rumormill::protocol::{Config, Protocol};
use rumormill::run::manifest::Manifest;
use tokio::sync::{mpsc, watch};
use tracing::{error, info};

use crate::daemon::compute::Compute;
use crate::daemon::compute::backup::Backup;
use crate::daemon::compute::trainer::Trainer;
use crate::daemon::error::DaemonError;
use crate::daemon::fault::Faults;
use crate::daemon::fault::links::EmulatedLinks;
use crate::daemon::peers::at_end::AtEnd;
use crate::daemon::peers::door::Door;
use crate::daemon::peers::features::Features;
use crate::daemon::peers::names::Names;
use crate::daemon::peers::presence::Attendance;
use crate::daemon::peers::private_runs::unix_s;
use crate::daemon::peers::{Peering, Peers};
use crate::daemon::report::api::Handle;
use crate::daemon::report::history::History;
use crate::daemon::report::reports::{ProgressUpdate, Reports};
use crate::daemon::report::standstill::Standstill;
use crate::daemon::setup::{NetworkSource, Setup, Storage};
use crate::daemon::state::{Daemon, Life};
use crate::daemon::statement::LastStatement;
use crate::daemon::sync::{StateSync, retention};
use crate::daemon::throttle::Throttle;
use crate::net::Network;
use crate::storage::disk::{Disk, HeldFrames};
use crate::storage::resume::{ModelUpdate, resume};

/// Maximum number of requests from the local interface that wait for the loop.
const COMMANDS_MAX: usize = 16;

impl Daemon {
    /// Opens the sockets, and restores the node from its log.
    ///
    /// # Errors
    /// See [`DaemonError`].
    pub fn new(setup: Setup) -> Result<(Daemon, Handle), DaemonError> {
        let Setup {
            identity,
            training,
            connections,
            mut storage,
            lifetime,
            reporting,
            emulation,
            ..
        } = setup;
        let keys = Keys::from_seed(identity.seed());
        let network = match connections.network {
            NetworkSource::New(config) => Network::new(identity.to_keypair(), *config)?,
            NetworkSource::Kept(network) => *network,
        };
        let manifest = training.manifest;
        manifest.check()?;
        let layout = training.task.base.layout().clone();
        let config = Config {
            unix_s: unix_s(),
            parameters: layout.dim() as u64,
            ..emulation.adapt(setup.config)
        };
        let compute = Compute::start(
            training.task,
            &manifest,
            config.gradient,
            training.shards,
            training.labels,
            reporting.on_model,
        );
        let mut compute = compute.with_baseline(training.baseline);
        compute.backup = reporting.on_backup.map(Backup::new);
        let protocol = restore(&manifest, &keys, &config, &mut storage, &compute.trainer)?;
        if manifest.is_of_earlier_release() && !protocol.is_finished() {
            return Err(DaemonError::EarlierRelease);
        }

        let [process, ..] = config.clock_seed.as_chunks().0 else { unreachable!("32 bytes") };
        let process = u64::from_le_bytes(*process);
        let (stop_sender, stop) = mpsc::channel(1);
        let (command_sender, commands) = mpsc::channel(COMMANDS_MAX);
        let (progress, watcher) = watch::channel(ProgressUpdate::default());
        let directory = storage.directory.as_deref();
        let class_names = training.dataset.class_names.clone();
        let history = reporting
            .history
            .map(|files| History::new(files, training.dataset, emulation.is_traced));
        let names = Names::new(directory, &keys, connections.name)
            .with_graph(emulation.names, manifest.graph.clone());

        let mut daemon = Daemon {
            sync: StateSync::new(
                storage.checkpoints,
                layout,
                retention::retained(storage.retain_heights, &manifest),
                protocol.certified(),
                storage.project,
            ),
            faults: Faults::new(setup.lab, keys.clone(), names.label(&keys.id())),
            links: EmulatedLinks::new(&emulation.links, process),
            peers: Peers::new(
                connections.neighbors,
                Door::new(connections.inviter, &config),
                directory,
            ),
            presence: Attendance::new(process),
            at_end: AtEnd::default(),
            names,
            features: Features::default(),
            throttle: Throttle::new(setup.limits, directory),
            reports: Reports::new(
                progress,
                history,
                class_names,
                reporting.gradient_s,
                directory,
                reporting.wait,
            ),
            compute,
            stated: LastStatement::read(directory),
            protocol,
            config,
            keys,
            network,
            disk: Disk::new(storage.store),
            outbox: HeldFrames::default(),
            start_file: storage.start_file,
            commands,
            life: Life {
                started: Instant::now(),
                timeout: lifetime.timeout,
                standstill: emulation.standstill.map(Standstill::new),
                abstains: emulation.abstains,
                stay: lifetime.stay,
                leaves_with_script: lifetime.leaves_with_script,
                is_guest: lifetime.is_guest,
                stop,
                leaving: None,
                instance: storage.instance,
            },
        };
        daemon.sync.history_readers = emulation.history_readers;
        daemon.reports.graph_tolerance = emulation.tolerance;
        daemon.peers.seek(&mut daemon.network);
        if daemon.protocol.is_started() {
            daemon.compute.take_shard(&daemon.protocol)?;
        }
        daemon
            .faults
            .misbehave(&daemon.protocol, &daemon.compute, &daemon.peers)
            .map_err(DaemonError::Fault)?;
        let handle = Handle { stop: stop_sender, commands: command_sender, progress: watcher };
        Ok((daemon, handle))
    }

    /// Sets the node's neighbors, if their addresses became known only after its start.
    pub fn set_neighbors(&mut self, neighbors: Peering) {
        self.peers.neighbors = neighbors;
        self.peers.seek(&mut self.network);
        self.faults.besiege(&self.protocol, &self.peers);
    }

    /// Handles network events until the node listens on an address.
    pub async fn listening(&mut self) -> Vec<Multiaddr> {
        while self.network.listen_addrs().is_empty() {
            let event = self.network.next_event().await;
            if let Err(error) = self.on_network(event) {
                error!(%error, "cannot start");
                break;
            }
        }
        self.network.listen_addrs()
    }
}

/// Replays the log into a protocol and the trainer's model. It takes the entries and the checkpoints out of `storage`.
fn restore(
    manifest: &Manifest,
    keys: &Keys,
    config: &Config,
    storage: &mut Storage,
    trainer: &Trainer,
) -> Result<Protocol, DaemonError> {
    let began = Instant::now();
    let entries = std::mem::take(&mut storage.entries);
    let mut model_from = "base";
    let mut protocol = resume(
        manifest,
        keys,
        config,
        &entries,
        &storage.store.records,
        std::mem::take(&mut storage.going_on_from),
        &mut |update| match update {
            ModelUpdate::Add(beyond) => {
                model_from = "checkpoint";
                trainer.add(beyond);
            }
            ModelUpdate::Apply(changes) => trainer.apply(changes),
        },
    )?;
    if storage.distrust_log {
        protocol.distrust_log();
    }
    if !entries.is_empty() {
        tracing::debug!(entries = entries.len(), certified = protocol.certified(), "replayed");
        let seconds = format!("{:.2}", began.elapsed().as_secs_f64());
        info!(model_from, seconds, "resumed from the log");
    }
    Ok(protocol)
}
