//! The settings that a Rust program can choose for its node, and the node's start.

use std::path::PathBuf;
use std::sync::Arc;

use libp2p::Multiaddr;
use tokio::sync::{Semaphore, watch};

use super::blocking::{blocking, typed};
use super::folder::UnnamedFolder;
use super::node::{Invitation, Node};
use super::opening::Opening;
use super::run::{Run, read};
use super::task::Task;
use super::waiting::Controls;
use crate::config::address;
use crate::config::node_settings::{ANY, Participation};
use crate::error::Error;
use crate::loss::{Cancellation, Loss, LossObjective};
use crate::member::builder::{Embedding, NodeBuilder};
use crate::member::directory::keep_base;
use crate::member::settings::Settings;
use crate::net::{Reach, reach};
use crate::prepare::loss;
use crate::prepare::prepared::cores;
use crate::storage::file::oldest;
use crate::upgrade::{self, Begun, Waiting};

impl Node {
    /// Begins the settings of a node that trains this run with this loss.
    pub fn builder(run: Run, loss: impl Loss) -> NodeBuilder {
        // The port of QUIC would stay in use for a moment after the node is dropped.
        let tcp = ANY.iter().filter(|address| address.contains("/tcp/"));
        let listen = tcp.filter_map(|address| address.parse().ok()).collect();
        let part = Participation { listen, mdns: false, ..Participation::default() };
        let mut settings = Settings { part, ..Settings::default() };
        settings
            .discovery
            .peers
            .extend(run.plan.ticket.iter().flat_map(|ticket| ticket.addresses.clone()));
        let embedding = Embedding {
            loss: Some(Box::new(loss)),
            creation: run.creation,
            ..Embedding::default()
        };
        NodeBuilder { embedding, ..NodeBuilder::new(run.plan, settings) }
    }
}

impl NodeBuilder {
    /// Keeps the node's key, its log and its checkpoints in this directory, which is created if
    /// needed. [`Run::open`] goes on from there. Each node needs its own.
    pub fn data_dir(mut self, directory: impl Into<PathBuf>) -> NodeBuilder {
        self.plan.directory = directory.into();
        self
    }

    /// Listens only on this address, such as `0.0.0.0:4001`. Port 0 is a free one, which the data
    /// directory keeps. With `127.0.0.1:0`, only nodes on this machine reach it.
    pub fn listen(mut self, address: &str) -> NodeBuilder {
        self.settings.part.listen = self.parsed(address, address::parse_listen);
        self
    }

    /// Tells others to reach the node at this `HOST:PORT`, such as a forwarded port or a cloud's public address.
    pub fn announce(mut self, address: &str) -> NodeBuilder {
        let address = self.parsed(address, address::parse);
        self.settings.discovery.announce.extend(address);
        self
    }

    /// Lets others reach a node behind a router through this relay, whose address `rumormill relay`
    /// prints. Members then also try hole punching and UPnP.
    pub fn relay(mut self, address: &str) -> NodeBuilder {
        let address = self.parsed(address, address::parse);
        self.settings.part.relays.extend(address);
        self
    }

    /// Keeps the node running after the run's end, until it is stopped or dropped. Members that
    /// were away can then still fetch the final weights.
    ///
    /// [`Node::finished`] then returns without waiting for the other members. So keep the node
    /// until they have ended.
    pub fn stay(mut self, stay: bool) -> NodeBuilder {
        self.settings.stay = stay;
        self
    }

    /// Lets the creator of a small run go on after a restart, although no other member answers.
    /// Use it only if the data directory is not an old copy.
    pub fn alone(mut self, alone: bool) -> NodeBuilder {
        self.settings.recovery.alone = alone;
        self
    }

    /// Calls the loss from at most this number of threads at once. The default is one for each core.
    /// Each thread has a copy of the weights.
    pub fn threads(mut self, threads: usize) -> NodeBuilder {
        self.embedding.threads = Some(threads);
        self
    }

    /// Cuts the log off where it is damaged, and fetches the rest from the other members.
    pub fn repair(mut self, repair: bool) -> NodeBuilder {
        self.settings.recovery.repair = repair;
        self
    }

    /// Compares the loss with that of the run, opens the port, and starts to train.
    ///
    /// It never waits for other members. In a run of an earlier release, the node may first need
    /// them to agree on a successor, and [`Progress::waits_for`](crate::Progress::waits_for) says so.
    ///
    /// # Errors
    /// [`Error::OtherSize`], [`Error::OtherRows`] or [`Error::OtherLoss`] if the loss is not that of
    /// the run's creator. [`Error::Network`] and [`Error::Storage`] name a port or a file. It also
    /// has the errors of [`Run::spsa`].
    ///
    /// # Panics
    /// Outside of a tokio runtime with I/O and time enabled.
    pub async fn start(mut self) -> Result<Node, Error> {
        if let Some(mistake) = self.embedding.mistake.take() {
            return Err(mistake);
        }
        let Settings { part, discovery, .. } = &mut self.settings;
        // A library does not open ports of the router unasked.
        part.nat = !part.relays.is_empty()
            || discovery.peers.iter().any(|peer| reach(peer) == Reach::Relayed);
        let loss = self.embedding.loss.take().expect("`Node::builder` has a loss");
        let cancellation = Cancellation::default();
        let objective = cancellation.of(loss, self.embedding.threads.unwrap_or_else(cores));
        let spawn = move || self.spawn(objective()?).map_err(|error| typed(error, Error::Storage));
        let mut node = blocking(spawn).await?;
        node.cancellation = Some(cancellation);
        Ok(node)
    }

    /// The address in a text, or none after a mistake.
    fn parsed(
        &mut self,
        text: &str,
        parse: fn(&str) -> Result<Multiaddr, String>,
    ) -> Vec<Multiaddr> {
        let note = |problem| {
            self.embedding.mistake.get_or_insert(Error::Invalid(format!(
                "the address {text:?} is invalid: {problem}"
            )));
        };
        Vec::from_iter(parse(text).map_err(note))
    }

    fn spawn(self, objective: Arc<LossObjective>) -> anyhow::Result<Node> {
        let mut opening = self.take_directory(objective)?;
        let waiting = begin_upgrade(&mut opening)?;
        let secret = opening.secret()?;
        let NodeBuilder { plan, settings, .. } = &opening.builder;
        let run = waiting.as_ref().map_or(&plan.file.run, |waiting| waiting.expected());
        let holds_out = run.validation_rows > 0;
        let rounds = run.rounds_total();
        let earlier_members = run.earlier_members.len();
        let run = run.ticket_id();
        let has_relay = !settings.part.relays.is_empty();
        let (outcome_sender, outcome) = watch::channel(None);
        let (inviter, handle, task) = match waiting {
            Some(waiting) => {
                let (controls, handle) = Controls::new();
                let peer_id = waiting.peer_id();
                (peer_id, handle, Task::spawn(controls.run(waiting, opening, outcome_sender)))
            }
            None => {
                let running = opening.open()?;
                (running.peer_id, running.handle.clone(), Task::spawn(running.run(outcome_sender)))
            }
        };
        Ok(Node {
            cancellation: None,
            handle,
            holds_out,
            rounds,
            earlier_members,
            invitation: secret.map(|secret| Invitation { run, inviter, secret, has_relay }),
            outcome,
            weights_turn: Arc::new(Semaphore::new(1)),
            _task: task,
        })
    }

    /// Locks the node's data directory. If that has a run for the same tickets, the node goes on in
    /// its newest one.
    fn take_directory(mut self, objective: Arc<LossObjective>) -> anyhow::Result<Opening> {
        let plan = &mut self.plan;
        let mut unnamed = None;
        let mut locks = Vec::new();
        if plan.directory.as_os_str().is_empty() {
            let run = &plan.file.run;
            let first = match run.continues {
                Some(from) if run.is_upgrade() => from.run,
                _ => run.run_id(),
            };
            let (folder, lock) = UnnamedFolder::take(&first, self.embedding.creation.is_some())?;
            plan.directory.clone_from(&unnamed.insert(folder).path);
            locks.push((plan.directory.clone(), lock));
        }
        plan.run_path = Some(oldest(&plan.directory).join("run.toml"));
        if let Ok(Some(kept)) = read(&plan.directory)
            && kept.file.run.ticket_id() == plan.file.run.ticket_id()
        {
            if kept.file.run != plan.file.run {
                plan.base = None;
            }
            plan.file = kept.file;
            plan.directory = kept.directory;
        }
        let mut opening = Opening { builder: self, objective, secret: None, locks, unnamed };
        opening.lock()?;
        Ok(opening)
    }
}

/// Moves the node into the successor, if its run is an unfinished one of an earlier release. Returns
/// what is left to do if that needs other members, because the caller may start them only later.
fn begin_upgrade(opening: &mut Opening) -> anyhow::Result<Option<Box<Waiting>>> {
    let NodeBuilder { plan, settings, .. } = &mut opening.builder;
    if !plan.file.run.is_of_earlier_release() {
        return Ok(None);
    }
    if plan.directory.join("run.toml").exists() {
        // Only the old run has values with which the loss can be compared.
        keep_base(&mut plan.file, &plan.directory, None)?;
        loss::load(&plan.file, &opening.objective)?;
    }
    match upgrade::begin(plan.clone(), settings)? {
        Begun::Ready(next) => *plan = *next,
        Begun::Waiting(waiting) => return Ok(Some(waiting)),
    }
    Ok(None)
}
