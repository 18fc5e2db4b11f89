//! Runs a node of a vector algorithm: one loop around a [`Peer`] value, and a thread for gradients.

use std::collections::BTreeMap;
use std::mem::take;
use std::sync::Arc;
use std::time::{Duration, Instant};

use libp2p::{Multiaddr, PeerId};
use rumormill::base::id::NodeId;
use rumormill::base::sample::KeyedRng;
use rumormill::base::time::Time;
use rumormill::baselines::peer::{Peer, PeerEvent, PeerInput, PeerOutput, PeerStats};
use rumormill::model::objective::{Scratch, TableModel};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tracing::{debug, error, warn};

use crate::daemon::report::summary::NodeSummary;
use crate::net::{Network, NetworkConfig, NetworkError, NetworkEvent};
use crate::storage::identity::{Identity, node_of, peer_of};

/// Wrong frames that a peer may send before it is banned.
const OFFENCES_MAX: u32 = 4;

/// How long such a peer is banned.
const BAN: Duration = Duration::from_secs(60);

/// Maximum time for closing the network at the end.
const CLOSE_WAIT: Duration = Duration::from_secs(3);

/// Time between two progress updates.
const PROGRESS_EVERY: Duration = Duration::from_millis(50);

/// The objective of a node.
#[derive(Clone)]
pub(crate) struct NodeLoss {
    pub(crate) objective: Arc<TableModel>,
    /// Rows of the training table. The objective is their mean loss.
    pub(crate) rows: Arc<Vec<u32>>,
    /// Rows drawn per gradient; `None` means all rows.
    pub(crate) batch: Option<usize>,
    /// Adds `penalty/2 · |x|²` to the objective.
    pub(crate) penalty: f64,
    pub(crate) seed: u64,
    pub(crate) index: usize,
}

impl NodeLoss {
    /// Computes this node's gradient with the number `number` at `x`.
    pub(crate) fn gradient(&self, number: u64, x: &[f64], scratch: &mut Scratch) -> Vec<f64> {
        let mut out = vec![0.0; x.len()];
        match self.batch {
            None => self.objective.gradient(x, &self.rows, &mut out, scratch),
            Some(batch) => {
                let stream = number << 16 | self.index as u64;
                let context = "rumormill v1 minibatch of a vector algorithm";
                let mut rng = KeyedRng::from_seed(context, self.seed, stream);
                let rows =
                    (0..batch).map(|_| self.rows[rng.index(self.rows.len() as u32) as usize]);
                let rows: Vec<u32> = rows.collect();
                self.objective.gradient(x, &rows, &mut out, scratch)
            }
        };
        if self.penalty > 0.0 {
            out.iter_mut().zip(x).for_each(|(g, x)| *g += self.penalty * x);
        }
        out
    }
}

/// The progress of a node.
#[derive(Clone, Debug, Default)]
pub(crate) struct VectorProgress {
    /// Units of time, or rounds for `monna`.
    pub(crate) time: f64,
    pub(crate) stats: PeerStats,
    /// The parameters, if the node shows them; otherwise empty.
    pub(crate) x: Vec<f64>,
}

/// The final state of a node. Its line lacks the quality of the model.
pub(crate) struct VectorEnd {
    pub(crate) x: Vec<f64>,
    pub(crate) exchanges: u64,
    pub(crate) line: NodeSummary,
}

pub(crate) struct VectorDaemon {
    peer: Peer,
    network: Network,
    work: NodeLoss,
    /// The gradient that is under way. It takes the scratch, and brings it back.
    gradient: JoinSet<(Vec<f64>, Scratch)>,
    scratch: Scratch,
    neighbors: BTreeMap<NodeId, Vec<Multiaddr>>,
    links: BTreeMap<NodeId, PeerId>,
    /// Whether all neighbors were connected at the same time at least once.
    met_all: bool,
    offences: BTreeMap<NodeId, u32>,
    started: Instant,
    timeout: Duration,
    stop: mpsc::Receiver<()>,
    progress: watch::Sender<VectorProgress>,
    progressed: Instant,
    /// Whether progress updates include the parameters.
    shows_x: bool,
}

impl VectorDaemon {
    pub(crate) fn new(
        peer: Peer,
        identity: &Identity,
        network: NetworkConfig,
        work: NodeLoss,
        timeout: Duration,
        shows_x: bool,
    ) -> Result<(VectorDaemon, mpsc::Sender<()>, watch::Receiver<VectorProgress>), NetworkError>
    {
        let network = Network::new(identity.to_keypair(), network)?;

        let (stop_sender, stop) = mpsc::channel(1);
        let (progress, watcher) = watch::channel(VectorProgress::default());
        let daemon = VectorDaemon {
            peer,
            network,
            work,
            gradient: JoinSet::new(),
            scratch: Scratch::default(),
            neighbors: BTreeMap::new(),
            links: BTreeMap::new(),
            met_all: false,
            offences: BTreeMap::new(),
            started: Instant::now(),
            timeout,
            stop,
            progress,
            progressed: Instant::now(),
            shows_x,
        };
        Ok((daemon, stop_sender, watcher))
    }

    /// Waits until the node listens on an address, and returns its addresses.
    pub(crate) async fn listening(&mut self) -> Vec<Multiaddr> {
        while self.network.listen_addrs().is_empty() {
            if let NetworkEvent::ListenFailed { reason, .. } = self.network.next_event().await {
                error!(reason, "cannot listen");
                break;
            }
        }
        self.network.listen_addrs()
    }

    pub(crate) fn set_neighbors(&mut self, neighbors: BTreeMap<NodeId, Vec<Multiaddr>>) {
        for (node, addresses) in &neighbors {
            if let Some(peer) = peer_of(*node) {
                self.network.want(peer, addresses.clone());
            }
        }
        self.neighbors = neighbors;
    }

    fn now(&self) -> Time {
        Time(u64::try_from(self.started.elapsed().as_nanos()).unwrap_or(u64::MAX))
    }

    /// Runs the node to its end.
    pub(crate) async fn run(mut self) -> VectorEnd {
        self.started = Instant::now();
        self.feed(PeerInput::Wake);
        let missing = loop {
            if self.peer.is_done(self.now()) {
                break String::new();
            }
            if self.started.elapsed() > self.timeout {
                break "more time: --timeout is over".into();
            }
            self.report_progress();
            let now = self.now();
            let due = self.peer.deadline().map_or(Time(u64::MAX), |due| due.since(now));
            let sleep = Duration::from_nanos(due.0).min(Duration::from_millis(500));
            tokio::select! {
                event = self.network.next_event() => self.on_network(event),
                Some(Ok((gradient, scratch))) = self.gradient.join_next() => {
                    self.scratch = scratch;
                    self.feed(PeerInput::Gradient(gradient));
                }
                () = tokio::time::sleep(sleep) => self.feed(PeerInput::Wake),
                _ = self.stop.recv() => break "the rest: it was stopped".into(),
            }
        };
        let (stats, peer_id) = (self.peer.stats(), self.network.local_peer_id().to_string());
        let (_, counters) = self.network.close(CLOSE_WAIT).await;
        let running_s = stats.running.as_secs_f64();
        let line = NodeSummary {
            peer_id,
            probes: stats.gradients,
            round: self.peer.time().round() as u64,
            bytes_in: stats.bytes_received,
            bytes_out: stats.bytes_sent,
            idle_fraction: (1.0 - stats.busy.as_secs_f64() / running_s.max(1e-9)).max(0.0),
            transport_bytes_out: counters.transport_bytes_out,
            missing,
            out_of_range: self.peer.has_diverged(),
            running_s,
            edges: self.peer.edges().into_iter().map(Into::into).collect(),
            ..NodeSummary::default()
        };
        VectorEnd { x: self.peer.x().to_vec(), exchanges: stats.exchanges, line }
    }

    fn report_progress(&mut self) {
        if self.progressed.elapsed() < PROGRESS_EVERY {
            return;
        }
        self.progressed = Instant::now();
        let x = if self.shows_x { self.peer.x().to_vec() } else { Vec::new() };
        let time = self.peer.time();
        self.progress.send_replace(VectorProgress { time, stats: self.peer.stats(), x });
    }

    /// Passes an event to the algorithm, and carries out its outputs.
    fn feed(&mut self, input: PeerInput) {
        let mut inputs = vec![input];
        while let Some(input) = inputs.pop() {
            let mut outputs = Vec::new();
            let now = self.now();
            self.peer.handle(input, now, &mut outputs);
            for output in outputs {
                match output {
                    PeerOutput::Send { to, bytes } => {
                        let sent = self.links.get(&to).map(|peer| self.network.send(*peer, bytes));
                        if !matches!(sent, Some(Ok(()))) {
                            inputs.push(PeerInput::NotSent(to));
                        }
                    }
                    PeerOutput::Gradient { number, x } => {
                        let (work, mut scratch) = (self.work.clone(), take(&mut self.scratch));
                        let compute = move || (work.gradient(number, &x, &mut scratch), scratch);
                        self.gradient.spawn_blocking(compute);
                    }
                    PeerOutput::Misbehaved { peer, offence } => self.on_offence(peer, &offence),
                    PeerOutput::Event(event) => on_event(&event),
                }
            }
        }
    }

    fn on_offence(&mut self, node: NodeId, offence: &str) {
        let Some(peer) = peer_of(node) else { return };
        let count = self.offences.entry(node).or_insert(0);
        *count += 1;
        if *count == 1 {
            warn!(%peer, offence, "a peer broke the protocol");
        }
        if *count > OFFENCES_MAX {
            self.offences.remove(&node);
            warn!(%peer, "connection closed, peer avoided for {} s", BAN.as_secs());
            self.network.ban(peer, BAN);
        }
    }

    fn on_network(&mut self, event: NetworkEvent) {
        match event {
            NetworkEvent::Connected { peer, .. } => {
                let node = node_of(peer).filter(|node| self.neighbors.contains_key(node));
                if let Some(node) = node {
                    self.links.insert(node, peer);
                    self.met_all |= self.links.len() == self.neighbors.len();
                    self.feed(PeerInput::Connected(node));
                }
            }
            NetworkEvent::Disconnected { peer, reason } => {
                debug!(%peer, %reason, "disconnected");
                if let Some(node) = node_of(peer) {
                    self.links.remove(&node);
                    self.feed(PeerInput::Disconnected(node));
                }
            }
            NetworkEvent::Frame { peer, bytes } => {
                if let Some(from) = node_of(peer) {
                    self.feed(PeerInput::Frame { from, bytes });
                }
            }
            NetworkEvent::BadPeer { peer, reason } => {
                warn!(%peer, ?reason, "a peer sent data that are no frame; connection closed");
                self.network.ban(peer, BAN);
            }
            // At the end neighbors leave one by one, so failed dials are normal then.
            NetworkEvent::DialFailed { reason, hint, .. } if !self.met_all => {
                warn!(reason, hint, "cannot reach a peer");
            }
            NetworkEvent::DialFailed { reason, .. } => debug!(reason, "cannot reach a peer"),
            NetworkEvent::ListenFailed { reason, .. } => error!(reason, "a listener stopped"),
            // Vector runs have no history to request, and they do not search for peers.
            NetworkEvent::Request { .. }
            | NetworkEvent::Response { .. }
            | NetworkEvent::Discovered { .. }
            | NetworkEvent::Identified { .. }
            | NetworkEvent::ReservationFailed { .. }
            | NetworkEvent::NoHole { .. }
            | NetworkEvent::Listening(_) => {}
        }
    }
}

fn on_event(event: &PeerEvent) {
    match event {
        PeerEvent::Started { neighbors } => debug!(neighbors, "started"),
        PeerEvent::RateLow { ratio } => warn!(
            "edges fire at {:.0} % of the rate that DADAO's constants assume: compute or links are \
             behind; give more time with --unit-ms, or a larger --margin",
            100.0 * ratio
        ),
        PeerEvent::Diverged => warn!("the parameters are no longer finite: the run has diverged"),
        PeerEvent::Finished => debug!("finished"),
    }
}
