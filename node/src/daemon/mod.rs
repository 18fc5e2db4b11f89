//! A node: one loop around a [`Protocol`] value.
//!
//! The loop has one arm per source of events: network, trainer, disk, time and commands. It only routes: `inputs` passes
//! events to the protocol and to the parts, and `outputs` carries out what the protocol asks for.
//!
//! Each part owns its state, and gets what else it needs as arguments. A part uses only those before it: [`compute`], [`sync`],
//! [`peers`], `fault`, `throttle`, [`report`]. [`baselines`] is a second, small loop for the algorithms that exchange vectors.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Context;
use libp2p::Multiaddr;
use rumormill::base::keys::Keys;
use rumormill::base::time::Time;
use rumormill::protocol::{Config, Input, Protocol};
use rumormill_supervisor::Standing;
use tokio::sync::{mpsc, watch};
use tracing::{error, info, warn};

use crate::daemon::compute::Compute;
use crate::daemon::error::DaemonError;
use crate::daemon::fault::Faults;
use crate::daemon::fault::links::EmulatedLinks;
use crate::daemon::peers::features::Features;
use crate::daemon::peers::names::Names;
use crate::daemon::peers::presence::Attendance;
use crate::daemon::peers::private_runs::{Door, unix_s};
use crate::daemon::peers::{Peering, Peers};
use crate::daemon::report::api::{Call, Handle, ProgressUpdate};
use crate::daemon::report::history::History;
use crate::daemon::report::members;
use crate::daemon::report::standstill::Standstill;
use crate::daemon::report::status::Reports;
use crate::daemon::report::status_report::Inspector;
use crate::daemon::script::LastStatement;
use crate::daemon::setup::{Ending, NetworkSource, NodeEnd, Setup};
use crate::daemon::sync::{DiskResult, NamedModel, StateSync};
use crate::daemon::throttle::Throttle;
use crate::net::Network;
use crate::storage::disk::{Disk, HeldFrames};
use crate::storage::restored::Note;
use crate::storage::resume::{ModelUpdate, resume};

pub mod baselines;
pub mod compute;
mod ending;
pub mod error;
mod fault;
mod inputs;
mod outputs;
pub mod peers;
pub mod report;
mod script;
pub mod setup;
pub mod sync;
mod throttle;

/// Number of network events that are handled before the loop looks at its other sources again.
const EVENTS_PER_TURN: usize = 32;

/// Maximum number of requests from the local interface that wait for the loop.
const COMMANDS_MAX: usize = 16;

/// A runtime for a node. Measurements have their own threads.
pub(crate) fn runtime() -> anyhow::Result<tokio::runtime::Runtime> {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.worker_threads(2).enable_all().build().context("cannot start the runtime")
}

/// A node that is ready to run.
pub struct Daemon {
    protocol: Protocol,
    /// The protocol's settings. A protocol that begins anew needs them again.
    config: Config,
    /// The node's key. A protocol that begins anew needs it again.
    keys: Keys,
    network: Network,
    disk: Disk<DiskResult>,
    outbox: HeldFrames,
    start_file: Option<PathBuf>,
    commands: mpsc::Receiver<Call>,
    compute: Compute,
    stated: LastStatement,
    sync: StateSync,
    peers: Peers,
    presence: Attendance,
    names: Names,
    features: Features,
    faults: Faults,
    links: EmulatedLinks,
    throttle: Throttle,
    reports: Reports,
    life: Life,
}

/// When the node ends.
struct Life {
    started: Instant,
    timeout: Option<Duration>,
    /// Ends a node of `local` whose run has stalled.
    standstill: Option<Standstill>,
    /// Whether the node sends no gradients from its start on.
    abstains: bool,
    stay: bool,
    /// Whether the node leaves the run when its script does.
    leaves_with_script: bool,
    /// See [`Setup::is_guest`].
    is_guest: bool,
    stop: mpsc::Receiver<()>,
    /// When the node began to give up its vote. It stops afterwards.
    leaving: Option<Instant>,
    /// Marks the data directory as the node's own, once the node has asked its neighbors.
    instance: Option<Note>,
}

impl Daemon {
    /// Opens the sockets, and restores the node from its log.
    ///
    /// # Errors
    /// See [`DaemonError`].
    pub fn new(setup: Setup) -> Result<(Daemon, Handle), DaemonError> {
        let keys = Keys::from_seed(setup.identity.seed());
        let config = Config { unix_s: unix_s(), ..setup.emulation.adapt(setup.config) };
        let network = match setup.network {
            NetworkSource::New(config) => Network::new(setup.identity.to_keypair(), *config)?,
            NetworkSource::Kept(network) => *network,
        };
        let manifest = &setup.manifest;
        manifest.check()?;
        let gradient = config.gradient;
        let layout = setup.task.base.layout().clone();
        let config = Config { parameters: layout.dim() as u64, ..config };

        let compute = Compute::start(
            setup.task,
            manifest,
            gradient,
            setup.shards,
            setup.labels,
            setup.on_model,
        );
        let compute = compute.with_baseline(setup.baseline);
        let restored = setup.entries.len();
        let resumed = Instant::now();
        let mut model_from = "base";
        let mut protocol = resume(
            &setup.manifest,
            &keys,
            &config,
            &setup.entries,
            &setup.store.records,
            setup.going_on_from,
            &mut |update| match update {
                ModelUpdate::Add(beyond) => {
                    model_from = "checkpoint";
                    compute.trainer.add(beyond);
                }
                ModelUpdate::Apply(changes) => compute.trainer.apply(changes),
            },
        )?;
        drop(setup.entries);
        if setup.distrust_log {
            protocol.distrust_log();
        }
        if restored > 0 {
            tracing::debug!(entries = restored, certified = protocol.certified(), "replayed");
            info!(
                model_from,
                seconds = format!("{:.2}", resumed.elapsed().as_secs_f64()),
                "resumed from the log"
            );
        }
        let [process, ..] = config.clock_seed.as_chunks().0 else { unreachable!("32 bytes") };
        let process = u64::from_le_bytes(*process);
        let (stop_sender, stop) = mpsc::channel(1);
        let (command_sender, commands) = mpsc::channel(COMMANDS_MAX);
        let (progress, watcher) = watch::channel(ProgressUpdate::default());
        let directory = setup.directory.as_deref();
        let history =
            setup.follows_history.then(|| History::new(setup.history_files, setup.dataset));
        let emulation = setup.emulation;
        let names = Names::new(directory, &keys, setup.name).with_graph(emulation.names);

        let mut daemon = Daemon {
            sync: StateSync::new(
                setup.checkpoints,
                layout,
                sync::retention::retained(setup.retain_heights, &setup.manifest),
                protocol.certified(),
                setup.project,
            ),
            faults: Faults::new(setup.lab, keys.clone(), names.label(&keys.id())),
            links: EmulatedLinks::new(&emulation.links, process),
            peers: Peers::new(
                setup.neighbors,
                Door::new(setup.inviter, config.guest.clone()),
                directory,
            ),
            presence: Attendance::new(process),
            names,
            features: Features::default(),
            throttle: Throttle::new(setup.limits, directory),
            reports: Reports::new(progress, history, setup.gradient_s, directory, setup.wait),
            compute,
            stated: LastStatement::read(directory),
            protocol,
            config,
            keys,
            network,
            disk: Disk::new(setup.store),
            outbox: HeldFrames::default(),
            start_file: setup.start_file,
            commands,
            life: Life {
                started: Instant::now(),
                timeout: setup.timeout,
                standstill: emulation.standstill.map(Standstill::new),
                abstains: emulation.abstains,
                stay: setup.stay,
                leaves_with_script: setup.leaves_with_script,
                is_guest: setup.is_guest,
                stop,
                leaving: None,
                instance: setup.instance,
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

    /// Runs the node to its end.
    ///
    /// # Errors
    /// The log cannot be written. Then the node stops, because it could forget what it signs.
    pub async fn run(mut self) -> Result<NodeEnd, DaemonError> {
        self.life.started = Instant::now();
        // A node that is started again after the end need not wait for others.
        let was_finished = self.protocol.is_finished();
        if was_finished {
            warn!(
                "this run has ended before, so nothing is trained; its creator can go on from its model with `share --train-on`, or name a new file for a new run, as in `share --run new.toml`"
            );
        }
        self.begin_script()?;
        if self.life.abstains {
            self.feed(Input::Follow(true))?;
        }
        self.throttle()?;
        self.revoke().unwrap_or_else(|error| warn!("{error:#}"));
        self.feed(Input::Wake)?;
        let ending = loop {
            if !self.life.stay && self.protocol.is_finished() {
                let awaits = !was_finished && self.awaits_somebody();
                if self.protocol.is_done(self.now(), awaits) {
                    break Ending::Certified;
                }
            }
            if self.life.timeout.is_some_and(|timeout| self.life.started.elapsed() > timeout) {
                break match self.protocol.is_finished() {
                    true => Ending::Certified,
                    false => Ending::TimedOut,
                };
            }
            if self.has_stalled() {
                break Ending::TimedOut;
            }
            if self.compute.trainer.has_failed()
                || self.refusal().is_some()
                || self.is_script_passed()
            {
                break Ending::Stopped;
            }
            if self.sync.next.is_some() || self.peers.is_superseded {
                break Ending::Followed;
            }
            if self.has_left() {
                break Ending::Stopped;
            }
            self.do_chores()?;
            let sleep = self.sleep_until_due();
            tokio::select! {
                event = self.network.next_event(), if self.faults.reads() => {
                    self.faults.read_at = Instant::now();
                    self.on_network(event)?;
                    self.drain_network().await?;
                }
                Some(command) = self.commands.recv() => self.on_command(command),
                measured = self.compute.measured.recv() => match measured {
                    Some(measured) => self.on_measured(measured)?,
                    None => return Err(DaemonError::Compute(self.compute.trainer.failure())),
                },
                Some(gram) = self.compute.grams.next() => self.feed(Input::Compared(gram))?,
                event = self.compute.said.next() => self.on_script(event)?,
                done = self.disk.next() => self.on_disk(done)?,
                Some(NamedModel { certified, chain, digest }) = self.sync.digests.recv() => {
                    self.protocol.tell_model(certified, chain, digest);
                    self.feed(Input::Wake)?;
                }
                () = tokio::time::sleep(sleep) => self.feed(Input::Wake)?,
                _ = self.life.stop.recv() => {
                    break match self.protocol.is_finished() {
                        true => Ending::Certified,
                        false => Ending::Stopped,
                    };
                }
            }
        };
        self.finish(ending).await
    }

    fn has_stalled(&mut self) -> bool {
        let Life { standstill, started, .. } = &mut self.life;
        standstill
            .as_mut()
            .is_some_and(|watch| watch.has_stalled(&self.protocol, started.elapsed()))
    }

    /// Lets each part do what is due.
    fn do_chores(&mut self) -> Result<(), DaemonError> {
        while let Some(event) = self.links.take_due(Instant::now()) {
            self.on_arrival(event)?;
        }
        self.protocol.set_time_of_day(unix_s(), self.now());
        self.stated.follow(&self.protocol, &mut self.disk);
        self.peers.are_needless = self.compute.has_script_ended_training();
        self.presence.note_end(&self.protocol, self.peers.links.keys());
        if self.reports.is_due() {
            self.reports.standing = Some(self.standing());
            self.reports.publish(&self.protocol, &self.network, &mut self.disk);
        }
        self.reports.tell_members(&self.protocol, &self.names);
        let has_finished = self.compute.report_if_finished(&self.protocol, || {
            members::exported(&members::contributions(&self.protocol, &self.names))
        });
        self.reports.follow_history(
            &self.protocol,
            &mut self.disk,
            &self.compute.trainer,
            self.life.started.elapsed(),
        );
        let pause = self.throttle.checkpoint_pause(4 * self.sync.layout.dim());
        if self.sync.checkpoint_if_due(&self.protocol, &self.compute.trainer, pause) || has_finished
        {
            self.save_members();
        }
        self.sync.name_model_if_due(&self.protocol, &mut self.disk);
        self.sync.compact_if_due(&self.protocol, &mut self.disk);
        for node in self.peers.admit_waiting(&self.protocol) {
            self.link(node)?;
        }
        self.peers.expel(&self.protocol);
        self.peers.close_refused(&mut self.network);
        self.note_instance();
        while let Some((peer, bytes, token)) = self.peers.next_postponed() {
            self.serve(peer, &bytes, token);
        }
        self.peers.save_peers_if_due(&mut self.disk);
        self.peers.seek_again(&self.protocol, &mut self.network);
        self.presence.note_absences(&self.protocol, &self.names);
        self.names.spread(&self.protocol, &self.peers.links, &mut self.network, &mut self.disk);
        if let Some(own) = self.compute.script.as_ref().and_then(|script| script.columns()) {
            let links = &self.peers.links;
            self.features.exchange(&own, &self.protocol, links, &self.names, &mut self.network);
        }
        self.throttle()
    }

    /// How this node stands, for its supervisor. The script's phase is added there.
    fn standing(&self) -> Standing {
        let has_neighbor = !self.peers.links.is_empty();
        let is_started = self.protocol.is_started();
        let fetch = self.sync.fetch.as_ref();
        // Other guests cannot start a run that its creator has left.
        let has_creator = match self.peers.door.inviter {
            Some(inviter) => self.peers.links.contains_key(&inviter),
            None => has_neighbor,
        };
        let standstill = self.life.standstill.as_ref().filter(|_| !self.protocol.is_finished());
        let time_left = standstill.and_then(|watch| watch.time_left(self.life.started.elapsed()));
        Standing {
            stall_limit: time_left.map(|left| Time::from_secs_f64(left.as_secs_f64())),
            awaits_founders: !is_started && (has_creator || !self.life.is_guest),
            has_voters: is_started && self.inspect().has_voters()
                || fetch.is_some() && has_neighbor,
            has_neighbor,
            certified: self.protocol.certified(),
            fetched: fetch.map_or(0, |fetch| fetch.arrived()),
            is_leaving: self.life.leaving.is_some(),
            owes_model: self.owes_the_model(),
            is_staying: self.life.stay
                && (self.protocol.is_finished() || self.protocol.state().stage().is_paused()),
            ..Standing::default()
        }
    }

    /// Keeps the table of members for `peers` and `export`, which may be asked when the node has ended.
    fn save_members(&mut self) {
        let Some(kept) = self.sync.checkpoints.as_ref().filter(|_| self.protocol.certified() > 0)
        else {
            return;
        };
        let table = serde_json::to_string(&self.inspect().status_report().members);
        self.disk.save(kept.directory.join(members::FILE_NAME), table.unwrap_or_default());
    }

    fn throttle(&mut self) -> Result<(), DaemonError> {
        let inputs = self.throttle.keep_limits(
            &self.protocol,
            &mut self.network,
            &mut self.disk,
            self.life.started.elapsed(),
        );
        inputs.into_iter().try_for_each(|input| self.feed(input))
    }

    /// Handles the network events that are ready, without waiting. So a burst of them costs one turn of the loop.
    async fn drain_network(&mut self) -> Result<(), DaemonError> {
        for _ in 0..EVENTS_PER_TURN {
            if !self.faults.reads() {
                break;
            }
            let ready = tokio::select! {
                biased;
                event = self.network.next_event() => Some(event),
                () = std::future::ready(()) => None,
            };
            match ready {
                Some(event) => self.on_network(event)?,
                None => break,
            }
        }
        Ok(())
    }

    fn note_instance(&mut self) {
        let is_sure = !self.protocol.neighbors().is_recalling();
        if let Some(Note { path, text, .. }) =
            self.life.instance.take_if(|note| is_sure || !note.is_copy)
        {
            self.disk.save(path, text);
        }
    }

    fn sleep_until_due(&self) -> Duration {
        let now = self.now();
        let due = self.protocol.deadline().map_or(Time(u64::MAX), |due| due.since(now));
        let arrival = self.links.due().map_or(Duration::MAX, |due| due - Instant::now());
        // At least twice a second, for progress and time-outs.
        Duration::from_nanos(due.0).min(arrival).min(Duration::from_millis(500))
    }

    fn now(&self) -> Time {
        Time(u64::try_from(self.life.started.elapsed().as_nanos()).unwrap_or(u64::MAX))
    }

    fn inspect(&self) -> Inspector<'_> {
        let Daemon {
            protocol,
            network,
            compute,
            sync,
            peers,
            presence,
            names,
            faults,
            throttle,
            reports,
            ..
        } = self;
        let age = self.life.started.elapsed();
        Inspector {
            protocol,
            network,
            compute,
            sync,
            peers,
            presence,
            names,
            faults,
            throttle,
            reports,
            age,
        }
    }
}
