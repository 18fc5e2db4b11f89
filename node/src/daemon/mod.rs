//! A node: one loop around a [`Protocol`] value.
//!
//! The loop has one arm per source of events: network, trainer, disk, time and commands.
//! One function carries out the protocol's outputs.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use libp2p::{Multiaddr, PeerId};
use rumormill::base::id::{Height, NodeId};
use rumormill::base::keys::Keys;
use rumormill::base::time::Time;
use rumormill::consensus::block::CertifiedBlock;
use rumormill::data::shard::Shards;
use rumormill::protocol::message::Response;
use rumormill::protocol::{Config, Entry, Event, Input, Output, Protocol};
use rumormill::subspace::projected_gradient::Gradient;
use tokio::sync::{mpsc, oneshot, watch};
use tracing::{debug, error, info, warn};

use crate::daemon::compute::trainer::{Measured, ModelReport, Trainer};
use crate::daemon::fault::Faults;
use crate::daemon::peers::admission::Door;
use crate::daemon::peers::presence::Attendance;
use crate::daemon::peers::{Peers, Pending};
use crate::daemon::report::api::{Handle, ProgressUpdate};
use crate::daemon::report::history::History;
use crate::daemon::report::speed::Speed;
use crate::daemon::report::status::{Tracker, name_of};
use crate::daemon::setup::{DaemonError, Ending, NodeEnd, OnModel, Setup};
use crate::daemon::sync::checkpoints::{MODELS_MAX, Models, NamedModel};
use crate::daemon::sync::download::{Fetch, FetchError, VerifiedCheckpoint};
use crate::daemon::throttle::Throttle;
use crate::net::{Network, ResponseToken};
use crate::storage::disk::{Disk, Done, Full, HeldFrames, Parcel};
use crate::storage::identity::{node_of, peer_of};
use crate::storage::log::StoreError;
use crate::storage::restored::Note;
use crate::storage::resume::{ModelUpdate, resume};

pub mod compute;
mod ending;
mod fault;
mod peers;
pub mod report;
pub mod setup;
pub mod sync;
mod throttle;

/// Why members have different histories, and what helps.
pub(crate) const TWO_HISTORIES: &str = "Most likely, the node that decides was restored from a backup, and has decided some heights again; \
     otherwise more voters were faulty than the run tolerates. On each member that differs from the node that decides, add --rejoin to \
     the node's command once";

/// Maximum time that a node waits until others have taken over its vote, after `rumormill leave`.
const LEAVE_WAIT: Duration = Duration::from_secs(30);

/// Minimum time between two messages about catching up.
const CATCH_UP_NEWS: Duration = Duration::from_secs(5);

/// Number of models that a late node fetches before it measures, unless its line is too slow.
const FETCHES_USUAL_MAX: u32 = 2;

/// Number of network events that are handled before the loop looks at its other sources again.
const EVENTS_PER_TURN: usize = 32;

/// Maximum number of requests from the local interface that wait for the loop.
const COMMANDS_MAX: usize = 16;

/// A node that is ready to run.
pub struct Daemon {
    protocol: Protocol,
    /// The protocol's settings. A protocol that begins anew needs them again.
    config: Config,
    /// The node's key. A protocol that begins anew needs it again, and so do injected faults.
    keys: Keys,
    network: Network,
    disk: Disk<DiskResult>,
    outbox: HeldFrames,
    start_file: Option<PathBuf>,
    work: Computing,
    peers: Peers,
    door: Door,
    presence: Attendance,
    /// A random number of this process. Neighbors tell by it whether two machines use one key.
    process: u64,
    models: Models,
    tracker: Tracker,
    /// Loss and accuracy so far, if the node measures them.
    history: Option<History>,
    faults: Faults,
    throttle: Throttle,
    life: Life,
}

/// The trainer, and how this node measures.
pub(super) struct Computing {
    trainer: Trainer,
    measured: mpsc::Receiver<Measured>,
    /// How this node measures.
    gradient: Gradient,
    shards: Shards,
    labels: Arc<Vec<u16>>,
    on_model: Option<OnModel>,
    /// The report on the final model, once it was asked for.
    report: Option<oneshot::Receiver<ModelReport>>,
}

/// When the node ends.
pub(super) struct Life {
    started: Instant,
    speed: Speed,
    timeout: Option<Duration>,
    stay: bool,
    stop: mpsc::Receiver<()>,
    /// When the node began to give up its vote. It stops afterwards.
    leaving: Option<Instant>,
    /// Marks the data directory as the node's own, once the node has asked its neighbors.
    instance: Option<Note>,
}

/// Results of the tasks on the log's thread.
pub(super) enum DiskResult {
    /// The answer to a peer's request.
    Answer { peer: PeerId, token: ResponseToken, response: Response },
    /// The earlier heights that belong to a snapshot after `certified` heights.
    Past { certified: Height, heights: Vec<CertifiedBlock> },
    /// A model and its snapshot from a neighbor, or why they cannot be used.
    Fetched { from: NodeId, result: Result<VerifiedCheckpoint, FetchError> },
    /// The log could not be begun anew.
    Failed(StoreError),
}

impl Daemon {
    /// Opens the sockets, and restores the node from its log.
    ///
    /// # Errors
    /// See [`DaemonError`].
    pub fn new(setup: Setup) -> Result<(Daemon, Handle), DaemonError> {
        let keys = Keys::from_seed(setup.identity.seed());
        let unix = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let config = Config { unix_s: unix.as_secs(), ..setup.config };
        let network = Network::new(setup.identity.to_keypair(), setup.network)?;
        let manifest = &setup.manifest;
        manifest.check()?;
        let gradient = config.gradient;
        let layout = setup.task.base.layout().clone();
        let config = Config { parameters: layout.dim() as u64, ..config };
        let (named, digests) = mpsc::channel(MODELS_MAX);
        let (trainer, measured) = Trainer::start(setup.task, manifest);
        let restored = setup.entries.len();
        let resumed = Instant::now();
        let mut model_from = "base";
        let mut protocol = resume(
            &setup.manifest,
            &keys,
            &config,
            &setup.entries,
            setup.going_on_from,
            &mut |update| match update {
                ModelUpdate::Add(beyond) => {
                    model_from = "checkpoint";
                    trainer.add(beyond);
                }
                ModelUpdate::Apply(changes) => trainer.apply(changes),
            },
        )?;
        drop(setup.entries);
        if setup.distrust_log {
            protocol.distrust_log();
        }
        if restored > 0 {
            info!(
                entries = restored,
                certified = protocol.certified(),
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
        let fault = setup.lab.as_ref().and_then(|lab| lab.fault);
        let now = Instant::now();

        let mut daemon = Daemon {
            models: Models {
                checkpoints: setup.checkpoints,
                checkpoint_at: now,
                certified_then: protocol.certified(),
                layout,
                fetch: None,
                fetches: 0,
                following: None,
                next: None,
                digests,
                named,
                named_then: 0,
                retain_heights: setup.retain_heights,
                compacted_then: 0,
                downloads: Default::default(),
            },
            protocol,
            config,
            keys,
            network,
            disk: Disk::new(setup.store),
            outbox: HeldFrames::default(),
            start_file: setup.start_file,
            work: Computing {
                trainer,
                measured,
                gradient,
                shards: setup.shards,
                labels: setup.labels,
                on_model: setup.on_model,
                report: None,
            },
            history: setup
                .follows_history
                .then(|| History::new(setup.history_files, setup.dataset)),
            peers: Peers::new(setup.neighbors, setup.directory.as_deref()),
            throttle: Throttle::new(setup.limits, setup.directory.as_deref()),
            door: Door::new(setup.inviter),
            presence: Attendance::default(),
            process,
            tracker: Tracker {
                progress,
                progressed: now,
                moved: now,
                commands,
                weights: Vec::new(),
                trust: Vec::new(),
                weighed: 0,
                told_catching_up: None,
                addresses: Vec::new(),
                addresses_file: setup.directory.map(|directory| directory.join("addresses")),
            },
            faults: Faults {
                lab: setup.lab,
                fault,
                saboteur: None,
                socket_attack: None,
                read_at: now,
            },
            life: Life {
                started: now,
                speed: Speed::new(setup.gradient_s),
                timeout: setup.timeout,
                stay: setup.stay,
                stop,
                leaving: None,
                instance: setup.instance,
            },
        };
        daemon.seek();
        if daemon.protocol.is_started() {
            daemon.take_shard()?;
        }
        daemon.misbehave().map_err(DaemonError::Fault)?;
        let handle = Handle { stop: stop_sender, commands: command_sender, progress: watcher };
        Ok((daemon, handle))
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

    pub(super) fn now(&self) -> Time {
        Time(u64::try_from(self.life.started.elapsed().as_nanos()).unwrap_or(u64::MAX))
    }

    /// Runs the node to its end.
    ///
    /// # Errors
    /// The log cannot be written. Then the node stops, because it could forget what it signs.
    pub async fn run(mut self) -> Result<NodeEnd, DaemonError> {
        self.life.started = Instant::now();
        // A node that is started again after the end need not wait for others.
        let was_finished = self.protocol.is_finished();
        self.keep_limits()?;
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
            if self.work.trainer.has_failed() {
                break Ending::Stopped;
            }
            if self.models.next.is_some() {
                break Ending::Followed;
            }
            if self.life.leaving.is_some_and(|since| since.elapsed() > LEAVE_WAIT) {
                warn!(
                    "too few voters are there to take over this node's vote. It still has it: start \
                     the node and leave again when the others are there"
                );
                break Ending::Stopped;
            }
            if self.life.leaving.is_some() && self.protocol.may_go() {
                break Ending::Stopped;
            }
            self.report_progress();
            self.report_if_finished();
            self.follow_history();
            self.checkpoint_if_due();
            self.name_model_if_due();
            self.compact_if_due();
            self.admit_waiting()?;
            self.close_refused();
            self.note_instance();
            self.serve_postponed();
            self.save_peers_if_due();
            self.seek_again();
            self.note_absences();
            self.keep_limits()?;
            let sleep = self.sleep_until_due();
            tokio::select! {
                event = self.network.next_event(), if self.reads() => {
                    self.faults.read_at = Instant::now();
                    self.on_network(event)?;
                    self.drain_network().await?;
                }
                Some(command) = self.tracker.commands.recv() => self.on_command(command),
                measured = self.work.measured.recv() => match measured {
                    Some(measured) => self.on_measured(measured)?,
                    None => return Err(DaemonError::Compute(self.work.trainer.failure())),
                },
                done = self.disk.next() => self.on_disk(done)?,
                Some(NamedModel { certified, chain, digest }) = self.models.digests.recv() => {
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

    /// Handles the network events that are ready, without waiting. So a burst of them costs one turn of the loop.
    async fn drain_network(&mut self) -> Result<(), DaemonError> {
        for _ in 0..EVENTS_PER_TURN {
            if !self.reads() {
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
            self.save(path, text);
        }
    }

    fn sleep_until_due(&self) -> Duration {
        let now = self.now();
        let due = self.protocol.deadline().map_or(Time(u64::MAX), |due| due.since(now));
        // At least twice a second, for progress and time-outs.
        Duration::from_nanos(due.0).min(Duration::from_millis(500))
    }

    fn on_disk(&mut self, done: Done<DiskResult>) -> Result<(), DaemonError> {
        match done {
            Done::Written(entries) => {
                self.disk.note_written(entries);
                while let Some((to, parcel)) = self.outbox.pop(&self.disk) {
                    if let Some(input) = self.carry(to, parcel) {
                        self.feed(input)?;
                    }
                }
            }
            Done::Failed(error) | Done::Found(DiskResult::Failed(error)) => {
                return Err(error.into());
            }
            Done::Found(DiskResult::Answer { peer, token, response }) => {
                self.answer(peer, token, response);
            }
            Done::Found(DiskResult::Past { certified, heights }) => {
                self.name_model(certified, heights)
            }
            Done::Found(DiskResult::Fetched { from, result }) => match result {
                Ok(begun) => self.begin(begun)?,
                Err(error) => {
                    warn!("{}: {error:#}", name_of(&from));
                    if matches!(error, FetchError::False(_)) {
                        self.refuse(from);
                    }
                    self.feed(Input::SyncFailed { from })?;
                }
            },
        }
        Ok(())
    }

    fn on_frame(&mut self, peer: PeerId, bytes: Vec<u8>) -> Result<(), DaemonError> {
        let Some(from) = node_of(peer) else { return Ok(()) };
        let (len, before) = (bytes.len(), self.protocol.stats().signatures);
        self.feed(Input::Frame { from, bytes })?;
        let signatures = self.protocol.stats().signatures.saturating_sub(before);
        self.afford(from, peers::budget::cost_of_frame(len, signatures));
        Ok(())
    }

    fn on_measured(&mut self, measured: Measured) -> Result<(), DaemonError> {
        self.feed(match measured {
            Measured::Gradients(assignment, grads) => Input::Gradients { assignment, grads },
            Measured::Distance(distance) => Input::Distance(distance),
            Measured::Validated(loss) => Input::Validated(loss),
        })
    }

    /// Passes an event to the protocol, and carries out its outputs.
    pub(super) fn feed(&mut self, input: Input) -> Result<(), DaemonError> {
        let mut inputs = vec![input];
        while let Some(input) = inputs.pop() {
            let mut outputs = Vec::new();
            let now = self.now();
            self.protocol.handle(input, now, &mut outputs);
            for output in outputs {
                if let Some(input) = self.perform(output)? {
                    inputs.push(input);
                }
            }
        }
        Ok(())
    }

    /// Carries out one output. If a frame cannot be sent, returns the input that tells the protocol.
    fn perform(&mut self, output: Output) -> Result<Option<Input>, DaemonError> {
        match output {
            Output::Record(entry) => {
                if let Some(saboteur) = &mut self.faults.saboteur {
                    saboteur.record(&entry);
                }
                let founding = match &entry {
                    Entry::Founded(founding) => self.start_file.clone().zip(Some(founding.clone())),
                    _ => None,
                };
                self.disk.append(entry);
                if let Some((path, founding)) = founding {
                    self.disk.run(move |_| {
                        if let Err(error) = crate::storage::run_key::write_start(&path, &founding) {
                            warn!(
                                "the founders were not saved for other nodes of this machine: \
                                 {error:#}"
                            );
                        }
                        None
                    });
                }
            }
            Output::Pass { .. } => unreachable!("this protocol was not told to pass frames"),
            Output::Send { to, bytes } => {
                if !self.afford(to, bytes.len()) {
                    return Ok(None);
                }
                for bytes in self.frames(to, bytes) {
                    if let Some(input) = self.post(to, Parcel::Frame(bytes)) {
                        return Ok(Some(input));
                    }
                }
            }
            Output::Request { to, request } => return Ok(self.post(to, Parcel::Request(request))),
            Output::Skip { from, certified, model, handovers } => {
                if self.models.checkpoints.is_none() {
                    return Ok(Some(Input::SyncFailed { from }));
                }
                let len_max = self.protocol.rules().snapshot_len_max();
                let dim = self.models.layout.dim() as u64;
                self.models.fetch =
                    Some(Fetch::new(from, certified, model, handovers, len_max, dim));
                self.models.fetches += 1;
                if self.models.fetches == FETCHES_USUAL_MAX + 1 && self.protocol.stats().slots == 0
                {
                    warn!(
                        "the run goes on faster than this node can fetch its models; this line may be too slow for it. \
                         A lower --gradient-rate on the other nodes slows the run down"
                    );
                }
                self.ask_chunk();
            }
            Output::Measure(assignment) => self.work.trainer.measure(assignment),
            Output::Distance => self.work.trainer.distance(),
            Output::Validate(taken_back) => self.work.trainer.validate(taken_back),
            Output::Trail(trail) => self.work.trainer.trail(trail),
            Output::Repeat(assignment) => self.work.trainer.repeat(assignment),
            Output::Apply(changes) => self.work.trainer.apply(changes),
            Output::Misbehaved { peer, offence } => self.on_offence(peer, &offence),
            Output::Refused { peer, manifest, start } => self.meet_other(peer, &manifest, start),
            Output::Event(event) => self.on_event(&event)?,
        }
        Ok(None)
    }

    /// Sends a message as soon as everything that it follows from is written. If it cannot be sent, returns the input
    /// that tells the protocol.
    fn post(&mut self, to: NodeId, parcel: Parcel) -> Option<Input> {
        match self.outbox.push(&self.disk, to, parcel) {
            Ok(parcel) => self.carry(to, parcel?),
            Err(Full) => Some(Input::NotSent(to)),
        }
    }

    fn carry(&mut self, to: NodeId, parcel: Parcel) -> Option<Input> {
        let peer = self.peers.links.get(&to).copied();
        match parcel {
            Parcel::Frame(bytes) => {
                let sent = peer.map(|peer| self.network.send(peer, bytes));
                (!matches!(sent, Some(Ok(())))).then_some(Input::NotSent(to))
            }
            Parcel::Request(request) => {
                if !self.peers.may_ask(to, &request) {
                    return Some(Input::Response { from: to, response: None });
                }
                let id = self.network.request(peer.or_else(|| peer_of(to))?, request.encode());
                self.peers.requests.insert(id, Pending { to, request, since: Instant::now() });
                None
            }
        }
    }

    fn on_event(&mut self, event: &Event) -> Result<(), DaemonError> {
        match event {
            Event::Started { members } => {
                info!(members, "the run has started");
                self.take_shard()?;
                self.misbehave().map_err(DaemonError::Fault)?;
            }
            Event::Joined { height } => {
                info!(height = height.0, "this node is a member");
                self.take_shard()?;
            }
            Event::Closed { round, impatient } => {
                if *impatient {
                    debug!(
                        round = round.0,
                        "closed without waiting longer for records of other members"
                    );
                }
                self.weigh(*round);
            }
            Event::Certified { height, view, records, digest } => {
                debug!(height = height.0, view, records, %digest, "certified");
            }
            Event::Left => info!("this node has given up its vote"),
            Event::Elected { voters } => {
                let names = voters.iter().map(name_of).collect::<Vec<String>>().join(", ");
                info!(votes = voters.len(), "the voters are now: {names}");
            }
            Event::Differs { peer, height } => {
                let peer = name_of(peer);
                error!(
                    "{peer} has another history of this run after {} certified heights. {TWO_HISTORIES}",
                    height.0
                );
            }
            Event::Stalled { reason } => debug!(reason, "stalled"),
            Event::Resumed => debug!("goes on"),
            Event::Equivocation { origin, .. } if !self.presence.is_first_conviction(*origin) => {}
            Event::Equivocation { origin, .. } if *origin == self.protocol.id() => {
                error!("this node's records no longer count: {}", DaemonError::Twin);
            }
            Event::Equivocation { origin, height } => {
                let peer = peer_of(*origin).map(|peer| peer.to_string()).unwrap_or_default();
                self.tell_once(&format!(
                    "{peer} signed two contradicting segments of height {}; its records no longer \
                     count. If two machines use copies of its folder, give one of them an empty one",
                    height.0
                ));
            }
            Event::Convicted { origin, from, score } => {
                let peer = peer_of(*origin).map(|peer| peer.to_string()).unwrap_or_default();
                self.tell_once(&format!(
                    "{peer} is excluded from height {} on: its bytes do not match what {} other \
                     members measure for the same slots (correlation {:.2})",
                    from.0, score.auditors, score.correlation
                ));
            }
            Event::Suspected { origins, from } => {
                let names = origins.iter().map(name_of).collect::<Vec<String>>().join(", ");
                let names = if names.is_empty() { "none".into() } else { names };
                info!(from = from.0, "suspected after audits, without weight for now: {names}");
            }
            Event::RolledBack(rollback) => {
                let round =
                    rollback.to.heights * u64::from(self.protocol.manifest().rounds_per_height);
                self.tell_once(&format!(
                    "the loss rose from {:.4} to {:.4}, so the run returns to the model after round {round}, and goes on with shorter steps",
                    rollback.to.loss,
                    rollback.loss.min(1e9)
                ));
            }
            Event::CatchingUp { certified, target, from } => {
                let peer = peer_of(*from).map(|peer| peer.to_string()).unwrap_or_default();
                // Each answer brings a part. The user is told now and then.
                let now = Instant::now();
                if self.tracker.told_catching_up.is_none_or(|last| {
                    now - last > CATCH_UP_NEWS.max((now - self.life.started) / 10)
                }) {
                    self.tracker.told_catching_up = Some(now);
                    info!(certified, target, from = peer, "catching up");
                }
            }
            Event::Finished { digest } => {
                let dropped = self.protocol.stats().dropped;
                info!(%digest, dropped, "all rounds are certified");
                self.length().note().iter().for_each(|note| info!("{note}"));
            }
        }
        Ok(())
    }

    /// Warns of a member. Of several nodes in one process, only the one that follows the metrics history does.
    fn tell_once(&self, text: &str) {
        match self.history.is_some() {
            true => warn!("{text}"),
            false => info!("{text}"),
        }
    }

    /// With private data, takes the shard for this node's position among the members.
    fn take_shard(&mut self) -> Result<(), DaemonError> {
        if self.work.shards == Shards::Public {
            return Ok(());
        }
        let roster = self.protocol.state().roster();
        let Some(origin) = roster.origin(&self.protocol.id()) else { return Ok(()) };
        let founders = roster.len_at(rumormill::base::id::Height(0)).max(1);
        let seed = self.protocol.manifest().seed;
        let rows = self
            .work
            .shards
            .rows(&self.work.labels, origin.index() % founders, founders, seed)
            .map_err(|error| DaemonError::Shards(error.to_string()))?;
        self.work.trainer.set_rows(Arc::new(rows));
        Ok(())
    }
}
