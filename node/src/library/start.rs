//! The settings that a Rust program can choose for its node, and the node's start.

use std::path::PathBuf;
use std::sync::Arc;

use libp2p::Multiaddr;
use rumormill::consensus::ticket::Terms;
use tokio::sync::{Semaphore, oneshot, watch};

use super::blocking::{blocking, typed};
use super::folder::UnnamedFolder;
use super::node::{Invitation, Node};
use super::run::Run;
use super::running::{Holdings, Running, outcome_of};
use super::task::Task;
use crate::config::address;
use crate::config::node_settings::{ANY, Participation};
use crate::daemon::compute::OnModel;
use crate::daemon::setup::Reporting;
use crate::error::Error;
use crate::loss::{Cancellation, Loss, LossObjective};
use crate::member::builder::{Embedding, NodeBuilder, OpenNode};
use crate::member::settings::Settings;
use crate::member::tickets;
use crate::net::{Reach, reach};
use crate::prepare::prepared::cores;
use crate::storage::run_key::RunKey;

/// The number of nodes that a ticket admits.
const TICKET_USES: u16 = 128;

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

    fn spawn(mut self, objective: Arc<LossObjective>) -> anyhow::Result<Node> {
        let mut unnamed = None;
        if self.plan.directory.as_os_str().is_empty() {
            let is_creator = self.embedding.creation.is_some();
            let (folder, lock) = UnnamedFolder::take(&self.plan.file.run.run_id(), is_creator)?;
            self.plan.directory.clone_from(&unnamed.insert(folder).path);
            self.embedding.lock = Some(lock);
        }
        let holds_out = self.plan.file.run.validation_rows > 0;
        let directory = self.plan.directory.clone();
        self.plan.run_path = Some(directory.join("run.toml"));
        let run = self.plan.file.run.ticket_id();
        let has_relay = !self.settings.part.relays.is_empty();
        let stays = self.settings.stay;
        let (model_sender, model) = oneshot::channel();
        let on_model: OnModel = Box::new(move |model| drop(model_sender.send(outcome_of(&model))));

        let loaded = self.load(Some(&objective))?;
        let inviter = loaded.identity.peer_id();
        let reporting = Reporting { on_model: Some(on_model), ..Reporting::default() };
        let opened = loaded.open(None, reporting);
        objective.works()?;
        // The lock is named first, so that an error drops it last.
        let OpenNode { lock, run_key, daemon, handle } = opened?;
        let secret = |key: &RunKey| {
            tickets::secret(&run, &key.keys, Terms::lasting(TICKET_USES), &directory)
        };
        let secret = run_key.as_ref().map(secret).transpose()?;
        let invitation = secret.map(|secret| Invitation { run, inviter, secret, has_relay });

        if let Some(folder) = &mut unnamed {
            folder.progress = Some(handle.progress.clone());
        }
        let (outcome_sender, outcome) = watch::channel(None);
        let running = Running {
            daemon,
            handle: handle.clone(),
            objective,
            stays,
            outcome: outcome_sender,
            holdings: Holdings { _run_key: run_key, _lock: lock, _unnamed: unnamed },
        };
        let weights_turn = Arc::new(Semaphore::new(1));
        Ok(Node {
            cancellation: None,
            handle,
            holds_out,
            invitation,
            outcome,
            weights_turn,
            _task: Task::spawn(running.run(model)),
        })
    }
}
