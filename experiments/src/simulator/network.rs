//! A deterministic discrete-event network that drives the daemon's own [`Protocol`] values.
//!
//! There is only model time, one queue ordered by (time, sequence), and one seeded generator for every random choice.
//! The same seed gives the same trace, byte for byte. A [`Trainer`] holds the models and measures projected gradients.

use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::sync::Arc;

use rumormill::base::id::{Height, NodeId, Round, Slot};
use rumormill::base::keys::Keys;
use rumormill::base::sample::KeyedRng;
use rumormill::base::time::Time;
use rumormill::consensus::block::{CertifiedBlock, MODEL_EVERY, ModelDigest, model_digest};
use rumormill::consensus::header::Header;
use rumormill::fault::wire::ProtocolAttack;
use rumormill::model::direction::PAGE_SLOTS;
use rumormill::protocol::message::{Request, Response};
use rumormill::protocol::{Cache, Config, Entry, Event, Input, Output, Passed, Protocol, Snapshot};
use rumormill::run::manifest::Manifest;
use rumormill::subspace::job::{Assignment, Change, Trail};
use rumormill::subspace::learning_rate::Distance;
use rumormill::subspace::projected_gradient::Gradient;

use crate::simulator::link::{Agenda, LinkModel, Links};

/// The models of all nodes, and the measurements on them.
pub trait Trainer {
    /// Applies changes of coefficients to a node's model.
    fn apply(&mut self, node: usize, changes: &[Change]);
    /// Measures the projected gradients of an assignment, by slot, at the node's present model.
    fn measure(&mut self, node: usize, assignment: &Assignment) -> Vec<f64>;
    /// The distance between the node's model and the base model ([`rumormill::subspace::learner::Learner::distance`]).
    fn distance(&mut self, node: usize) -> Distance;
    /// The loss on the node's validation rows, after the changes in `taken_back`.
    fn validate(&mut self, node: usize, taken_back: &[Change]) -> Option<f64>;
    /// Moves a node's trailing model, if the trainer keeps trailing models.
    fn trail(&mut self, node: usize, trail: &Trail) {
        let _ = (node, trail);
    }
    /// Measures the projected gradients of an assignment, by slot, at the node's trailing model.
    fn repeat(&mut self, node: usize, assignment: &Assignment) -> Vec<f64> {
        self.measure(node, assignment)
    }
    /// Resets a node to its base model.
    fn reset(&mut self, node: usize);
    /// Keeps the model after `certified` heights: the node's model minus the changes in `taken_back`.
    fn keep(&mut self, certified: Height, node: usize, taken_back: &[Change]) {
        let _ = (certified, node, taken_back);
    }
    /// Makes the model after `certified` heights the node's base model. Returns `false` if models are not kept; then
    /// nodes that are far behind replay the history.
    fn begin(&mut self, node: usize, certified: Height) -> bool {
        let _ = (node, certified);
        false
    }
}

/// An action on the network at a given time.
#[derive(Clone, Debug)]
pub enum Action {
    /// Links between this group and the others carry nothing from now on.
    Partition(BTreeSet<usize>),
    /// The oldest partition ends.
    Heal,
    /// A node stops without warning. Its log survives, except for the last `lost_tail` entries.
    Crash {
        /// The node.
        node: usize,
        /// Number of entries lost at the end of its log. A node writes an entry before it sends anything that depends
        /// on it. So only a disk that reports writes too early loses any.
        lost_tail: usize,
    },
    /// A crashed or absent node starts.
    Start(usize),
    /// A node stops measuring.
    StopMeasuring(usize),
    /// A node's folder is copied to another machine.
    Copy(usize),
    /// From now on, the other one of both folders is used. The node must be down.
    UseCopy(usize),
    /// A node gives up its vote for good and stops. With `gone` it starts again after that time.
    Leave {
        /// The node.
        node: usize,
        /// How long the node is away.
        gone: Option<Time>,
    },
}

enum Happening {
    Wake(usize),
    Deliver { to: usize, from: NodeId, frame: Packet },
    Measured { node: usize, life: u32, result: Input },
    Answer { to: usize, from: NodeId, response: Option<Response> },
    Skip { node: usize, life: u32, skip: Skip },
    Action(Action),
}

/// See [`Output::Skip`].
struct Skip {
    from: NodeId,
    certified: Height,
    model: ModelDigest,
    handovers: Vec<Header>,
}

/// A constant instead of the model's hash in what voters sign. The simulation compares the models at the end.
const STATE_HASH: [u8; 32] = [0; 32];

/// The largest network whose voters name models. In larger networks it would cost too much, because each voter builds
/// the same snapshot.
const NAMING_MAX: usize = 64;

/// A frame under way.
#[derive(Clone)]
enum Packet {
    Bytes(Vec<u8>),
    Passed(Passed),
}

impl Packet {
    fn len(&self) -> usize {
        match self {
            Packet::Bytes(bytes) => bytes.len(),
            Packet::Passed(frame) => frame.encoded_len(),
        }
    }
}

/// A node of the simulated network.
pub struct SimNode {
    keys: Keys,
    pub(crate) config: Config,
    /// The protocol value; `None` while the node is crashed or not started.
    pub protocol: Option<Protocol>,
    /// The entries that the node has written.
    pub log: Vec<Entry>,
    /// The entries in a copy of its folder.
    copied_log: Vec<Entry>,
    /// Time of a forward pass of a quarter of a minibatch. A probe needs one per slot.
    pub pass_time: Time,
    busy_until: Time,
    wake_at: Option<Time>,
    life: u32,
    /// The events that the protocol reported, in order.
    pub events: Vec<(Time, Event)>,
    /// The offences that the node reported.
    pub complaints: Vec<String>,
    /// Makes the node faulty. Its frames, and the history that it gives to other nodes, pass through the saboteur. No
    /// node waits for a faulty node.
    pub saboteur: Option<ProtocolAttack>,
}

/// The simulated network.
pub struct Simulation<T: Trainer> {
    pub(crate) manifest: Manifest,
    /// The nodes.
    pub nodes: Vec<SimNode>,
    edges: Vec<(usize, usize)>,
    index: BTreeMap<NodeId, usize>,
    /// The links, with the bytes sent so far.
    pub links: Links,
    cuts: Vec<BTreeSet<usize>>,
    agenda: Agenda<Happening>,
    /// The present model time.
    pub now: Time,
    /// The node that was not done at the last check.
    waited_for: usize,
    /// Results that all nodes share. Without it every node computes everything itself, with the same result.
    pub cache: Option<Cache>,
    /// Whether exchange frames travel as values, without encoding. Their bytes are still counted, and results are the
    /// same. Frames of faulty nodes are always encoded.
    pub passes_frames: bool,
    /// Whether nodes keep a log, which a restart needs. The logs of a thousand nodes need much memory.
    pub keeps_logs: bool,
    /// Certified heights of the run, each as the first node recorded it.
    history: BTreeMap<u64, CertifiedBlock>,
    /// Encoded snapshots by height, each as the first node made it. A node can begin with one instead of the history.
    snapshots: BTreeMap<u64, Vec<u8>>,
    /// Number of recent heights that a node can send to others; `None` means all.
    pub retained: Option<u64>,
    /// The models.
    pub trainer: T,
}

impl<T: Trainer> Simulation<T> {
    /// A network of nodes that have not started. `configs` has one entry per node.
    pub fn new(
        manifest: Manifest,
        keys: Vec<Keys>,
        configs: Vec<Config>,
        edges: Vec<(usize, usize)>,
        link: LinkModel,
        seed: u64,
        trainer: T,
    ) -> Simulation<T> {
        let index = keys.iter().enumerate().map(|(index, keys)| (keys.id(), index)).collect();
        let nodes = keys
            .into_iter()
            .zip(configs)
            .map(|(keys, config)| SimNode {
                keys,
                config,
                protocol: None,
                log: Vec::new(),
                copied_log: Vec::new(),
                pass_time: Time::from_millis(5),
                busy_until: Time::ZERO,
                wake_at: None,
                life: 0,
                events: Vec::new(),
                complaints: Vec::new(),
                saboteur: None,
            })
            .collect();
        Simulation {
            manifest,
            nodes,
            edges,
            index,
            links: Links::new(link, seed),
            cuts: Vec::new(),
            agenda: Agenda::default(),
            now: Time::ZERO,
            waited_for: 0,
            cache: Some(Cache::default()),
            passes_frames: false,
            keeps_logs: true,
            history: BTreeMap::new(),
            snapshots: BTreeMap::new(),
            retained: None,
            trainer,
        }
    }

    /// Plans an action.
    pub fn plan(&mut self, time: Time, action: Action) {
        self.agenda.push(time, Happening::Action(action));
    }

    /// Starts all nodes now.
    pub fn start_all(&mut self) {
        for node in 0..self.nodes.len() {
            self.start(node);
        }
    }

    fn start(&mut self, node: usize) {
        if self.nodes[node].protocol.is_some() {
            return;
        }
        self.boot(node);
        let neighbors: Vec<usize> = self.neighbors(node).collect();
        for other in neighbors {
            self.connect(node, other);
        }
    }

    /// Rebuilds a node from its log and starts it.
    fn boot(&mut self, node: usize) {
        let host = &mut self.nodes[node];
        let protocol = Protocol::new(self.manifest.clone(), host.keys.clone(), host.config.clone());
        let mut protocol = protocol.expect("the scenario's manifest is valid");
        if let Some(cache) = &self.cache {
            protocol.set_cache(cache.clone());
        }
        if self.passes_frames && host.saboteur.is_none() {
            protocol.pass_frames();
        }
        if host.life > 0 {
            protocol.distrust_log();
        }
        host.life += 1;
        host.busy_until = self.now;
        host.wake_at = None;
        self.trainer.reset(node);
        let mut outputs = Vec::new();
        for entry in host.log.clone() {
            protocol.restore(entry, &mut outputs).expect("a log made by the simulation");
        }
        host.protocol = Some(protocol);
        self.perform(node, outputs);
        self.handle(node, Input::Wake);
    }

    /// Lets a node name the model after `certified` heights.
    fn name_model(&mut self, node: usize, certified: Height) {
        let host = &mut self.nodes[node];
        let Some(protocol) = &mut host.protocol else { return };
        let first = certified.0.saturating_sub(protocol.rules().looked_back());
        let heights = self.history.range(first..certified.0).map(|(_, height)| height.clone());
        let Some(snapshot) =
            protocol.deciding().snapshot(protocol.rules(), certified, heights.collect())
        else {
            return;
        };
        let Some(chain) = protocol.deciding().chain_after(certified) else { return };
        let bytes = snapshot.encode();
        protocol.tell_model(certified, chain, model_digest(&bytes, &STATE_HASH));
        if let Some(first) = self.snapshots.get(&certified.0) {
            if *first != bytes {
                host.complaints.push(format!("the snapshot of height {} differs", certified.0));
            }
            return;
        }
        let round = certified.0 * u64::from(self.manifest.rounds_per_height);
        if let Some(taken_back) = protocol.training().take_back_from(protocol.rules(), Round(round))
        {
            self.trainer.keep(certified, node, &taken_back);
            self.snapshots.insert(certified.0, bytes);
        }
    }

    /// Restarts a node with another node's model, as the daemon does.
    fn skip(&mut self, node: usize, skip: Skip) {
        let Skip { from, certified, model, handovers } = skip;
        match self.snapshot_of(node, from, certified, &model) {
            Some(snapshot) => {
                self.nodes[node].log = vec![Entry::Snapshot(Box::new(snapshot), handovers)];
                self.boot(node);
                let neighbors: Vec<usize> = self.neighbors(node).collect();
                for other in neighbors {
                    if self.nodes[other].protocol.is_some() && self.carries(node, other) {
                        let id = self.nodes[other].keys.id();
                        self.handle(node, Input::Connected(id));
                    }
                }
            }
            None => self.handle(node, Input::SyncFailed { from }),
        }
    }

    /// Fetches the snapshot with which a node restarts.
    fn snapshot_of(
        &mut self,
        node: usize,
        from: NodeId,
        certified: Height,
        model: &ModelDigest,
    ) -> Option<Snapshot> {
        let other = *self.index.get(&from)?;
        let protocol = self.nodes[other].protocol.as_ref().filter(|_| self.carries(node, other))?;
        protocol.is_started().then_some(())?;
        let bytes = self.snapshots.get(&certified.0)?.clone();
        let bytes = match &mut self.nodes[other].saboteur {
            Some(saboteur) => saboteur.checkpoint(bytes),
            None => bytes,
        };
        if model_digest(&bytes, &STATE_HASH) != *model {
            return None;
        }
        let snapshot = Snapshot::decode(&bytes).expect("voters have signed it");
        self.trainer.begin(node, certified).then_some(snapshot)
    }

    fn neighbors(&self, node: usize) -> impl Iterator<Item = usize> + '_ {
        self.edges.iter().filter_map(move |&(a, b)| match node {
            _ if a == node => Some(b),
            _ if b == node => Some(a),
            _ => None,
        })
    }

    fn carries(&self, a: usize, b: usize) -> bool {
        self.cuts.iter().all(|cut| cut.contains(&a) == cut.contains(&b))
    }

    fn connect(&mut self, a: usize, b: usize) {
        let up = |node: usize| self.nodes[node].protocol.is_some();
        if up(a) && up(b) && self.carries(a, b) {
            let (id_a, id_b) = (self.nodes[a].keys.id(), self.nodes[b].keys.id());
            self.handle(a, Input::Connected(id_b));
            self.handle(b, Input::Connected(id_a));
        }
    }

    fn disconnect(&mut self, a: usize, b: usize) {
        let (id_a, id_b) = (self.nodes[a].keys.id(), self.nodes[b].keys.id());
        self.handle(a, Input::Disconnected(id_b));
        self.handle(b, Input::Disconnected(id_a));
    }

    /// Gives an input to a node that is up.
    pub fn handle(&mut self, node: usize, input: Input) {
        let Some(protocol) = self.nodes[node].protocol.as_mut() else { return };
        let mut outputs = Vec::new();
        protocol.handle(input, self.now, &mut outputs);
        self.perform(node, outputs);
    }

    /// Keeps a certified height for nodes that ask for it. A node that decides alone may have lost a height that no other
    /// node has seen, and decide it again.
    fn note_history(&mut self, height: &CertifiedBlock) {
        let known = self.history.get(&height.height);
        let content =
            |certified: &CertifiedBlock| (certified.clock, Arc::clone(&certified.segments));
        if known.is_none_or(|known| content(known) != content(height)) {
            self.snapshots.split_off(&(height.height + 1));
            self.history.insert(height.height, height.clone());
        }
    }

    fn perform(&mut self, node: usize, outputs: Vec<Output>) {
        let mut to_name = None;
        for output in outputs {
            if let (Output::Record(entry), Some(saboteur)) =
                (&output, &mut self.nodes[node].saboteur)
            {
                saboteur.record(entry);
            }
            match output {
                Output::Record(entry) => {
                    if let Entry::Certified(height) = &entry {
                        self.note_history(height);
                    }
                    let certified = match &entry {
                        Entry::Certified(height) => height.height + 1,
                        _ => 0,
                    };
                    if self.keeps_logs {
                        self.nodes[node].log.push(entry);
                    }
                    let names = self.nodes.len() <= NAMING_MAX;
                    if names && certified > 0 && certified.is_multiple_of(MODEL_EVERY) {
                        to_name = Some(Height(certified));
                    }
                }
                Output::Send { to, bytes } => self.send(node, to, bytes),
                Output::Pass { to, frame } => {
                    if let Some(&to) = self.index.get(&to) {
                        self.transmit(node, to, Packet::Passed(frame));
                    }
                }
                Output::Request { to, request } => self.answer(node, to, request),
                Output::Skip { from, certified, model, handovers } => {
                    let skip = Skip { from, certified, model, handovers };
                    let due = self.now
                        + Time(4 * (self.links.model.latency.0 + self.links.model.jitter.0));
                    let life = self.nodes[node].life;
                    self.agenda.push(due, Happening::Skip { node, life, skip });
                }
                Output::Trail(trail) => self.trainer.trail(node, &trail),
                Output::Measure(assignment) => {
                    let grads = self.trainer.measure(node, &assignment);
                    self.compute(
                        node,
                        passes(&assignment, &self.manifest),
                        Input::Gradients { assignment, grads },
                    );
                }
                Output::Repeat(assignment) => {
                    let grads = self.trainer.repeat(node, &assignment);
                    self.compute(
                        node,
                        passes(&assignment, &self.manifest),
                        Input::Gradients { assignment, grads },
                    );
                }
                Output::Distance => {
                    let distance = self.trainer.distance(node);
                    self.compute(node, 1, Input::Distance(distance));
                }
                Output::Validate(taken_back) => {
                    let loss = self.trainer.validate(node, &taken_back);
                    self.compute(node, 1, Input::Validated(loss));
                }
                Output::Apply(changes) => self.trainer.apply(node, &changes),
                Output::Misbehaved { peer, offence } => {
                    let line = format!("{:?} {offence:?}", self.index.get(&peer));
                    self.nodes[node].complaints.push(line);
                }
                Output::Refused { peer, manifest, .. } => {
                    let difference = self.manifest.difference(&manifest);
                    let line = format!("{:?} {difference:?}", self.index.get(&peer));
                    self.nodes[node].complaints.push(line);
                }
                Output::Event(event) => self.nodes[node].events.push((self.now, event)),
            }
        }
        // The model can be named only after all changes were made.
        if let Some(certified) = to_name {
            self.name_model(node, certified);
        }
        let deadline = self.nodes[node].protocol.as_ref().and_then(Protocol::deadline);
        if let Some(deadline) = deadline {
            let deadline = deadline.max(self.now + Time(1));
            if self.nodes[node].wake_at.is_none_or(|due| due <= self.now || deadline < due) {
                self.nodes[node].wake_at = Some(deadline);
                self.agenda.push(deadline, Happening::Wake(node));
            }
        }
    }

    /// Schedules a result for the time when the node's CPU has finished it.
    fn compute(&mut self, node: usize, passes: u64, result: Input) {
        let host = &mut self.nodes[node];
        host.busy_until = host.busy_until.max(self.now) + Time(host.pass_time.0 * passes);
        let (due, life) = (host.busy_until, host.life);
        self.agenda.push(due, Happening::Measured { node, life, result });
    }

    fn send(&mut self, node: usize, to: NodeId, bytes: Vec<u8>) {
        let Some(&to) = self.index.get(&to) else { return };
        let host = &mut self.nodes[node];
        let (Some(saboteur), Some(protocol)) = (&mut host.saboteur, &host.protocol) else {
            return self.transmit(node, to, Packet::Bytes(bytes));
        };
        let (me, chain) = (protocol.state().roster().origin(&protocol.id()), protocol.digest());
        for bytes in saboteur.frames(me, to, &chain, bytes) {
            self.transmit(node, to, Packet::Bytes(bytes));
        }
    }

    fn transmit(&mut self, node: usize, to: usize, frame: Packet) {
        let open = self.carries(node, to);
        let Some((arrival, twice)) = self.links.send(node, to, frame.len(), self.now, open) else {
            return;
        };
        let from = self.nodes[node].keys.id();
        if twice {
            self.agenda.push(arrival, Happening::Deliver { to, from, frame: frame.clone() });
        }
        self.agenda.push(arrival, Happening::Deliver { to, from, frame });
    }

    /// Answers a request from the other node's history. The daemon does this from its disk.
    fn answer(&mut self, node: usize, to: NodeId, request: Request) {
        let Some(&other) = self.index.get(&to) else { return };
        let up = self.nodes[other].protocol.is_some();
        let lost = !up || !self.carries(node, other) || self.links.chance(self.links.model.loss);
        let response = (!lost).then(|| match request {
            Request::Manifest => Response::Manifest(Box::new(self.manifest.clone())),
            Request::Checkpoint { .. }
            | Request::Here { .. }
            | Request::Pass(_)
            | Request::Addresses => Response::Nothing,
            Request::Founders => {
                let protocol = self.nodes[other].protocol.as_ref().expect("it is up");
                Response::Founders(protocol.state().founding().cloned())
            }
            Request::Headers { from } => {
                let protocol = self.nodes[other].protocol.as_ref().expect("it is up");
                Response::Headers(protocol.deciding().headers(Height(from)))
            }
            Request::History { from } => {
                let certified = self.nodes[other].protocol.as_ref().map_or(0, Protocol::certified);
                let first = self.retained.map_or(0, |retained| certified.saturating_sub(retained));
                if from < first {
                    return Response::HistoryFrom(first);
                }
                let held = self.history.range(from..certified.max(from));
                let heights = held.take(16).map(|(_, height)| height.clone()).collect();
                Response::History(match &mut self.nodes[other].saboteur {
                    Some(saboteur) => saboteur.history(heights),
                    None => heights,
                })
            }
        });
        let due = self.now + self.links.stretched(self.links.model.round_trip());
        self.agenda.push(due, Happening::Answer { to: node, from: to, response });
    }

    fn act(&mut self, action: Action) {
        match action {
            Action::Partition(group) => {
                let edges = self.edges.clone();
                for (a, b) in edges {
                    if group.contains(&a) != group.contains(&b) && self.carries(a, b) {
                        self.disconnect(a, b);
                    }
                }
                self.cuts.push(group);
            }
            Action::Heal => {
                if self.cuts.is_empty() {
                    return;
                }
                let cut = self.cuts.remove(0);
                let edges = self.edges.clone();
                for (a, b) in edges {
                    if cut.contains(&a) != cut.contains(&b) {
                        self.connect(a, b);
                    }
                }
            }
            Action::Crash { node, lost_tail } => {
                if self.nodes[node].protocol.take().is_some() {
                    let kept = self.nodes[node].log.len().saturating_sub(lost_tail);
                    self.nodes[node].log.truncate(kept);
                    let id = self.nodes[node].keys.id();
                    let neighbors: Vec<usize> = self.neighbors(node).collect();
                    for other in neighbors {
                        self.handle(other, Input::Disconnected(id));
                    }
                }
            }
            Action::Start(node) => self.start(node),
            Action::StopMeasuring(node) => self.handle(node, Input::StopMeasuring),
            Action::Copy(node) => self.nodes[node].copied_log = self.nodes[node].log.clone(),
            Action::UseCopy(node) => {
                let SimNode { log, copied_log, .. } = &mut self.nodes[node];
                std::mem::swap(log, copied_log);
            }
            Action::Leave { node, gone } => {
                self.handle(node, Input::Leave(None));
                let may_go = self.nodes[node].protocol.as_ref().is_none_or(Protocol::may_go);
                if may_go {
                    self.plan(self.now, Action::Crash { node, lost_tail: 0 });
                    if let Some(gone) = gone {
                        self.plan(self.now + gone, Action::Start(node));
                    }
                } else {
                    self.plan(self.now + Time::from_millis(100), Action::Leave { node, gone });
                }
            }
        }
    }

    /// Runs until all nodes that are up may leave and nothing is planned, or until `limit`.
    ///
    /// Returns whether all nodes are done. Later events stay in the queue, and another call continues with them.
    pub fn run(&mut self, limit: Time) -> bool {
        let is_planned = |what: &&Happening| matches!(what, Happening::Action(_));
        let mut actions = self.agenda.iter().filter(is_planned).count();
        while let Some((time, happening)) = self.agenda.pop(limit) {
            self.now = time;
            match happening {
                Happening::Wake(node) => {
                    if self.nodes[node].wake_at == Some(time) {
                        self.nodes[node].wake_at = None;
                        self.handle(node, Input::Wake);
                    }
                }
                Happening::Deliver { to, from, frame } => {
                    let input = match frame {
                        Packet::Bytes(bytes) => Input::Frame { from, bytes },
                        Packet::Passed(frame) => Input::Passed { from, frame },
                    };
                    self.handle(to, input);
                }
                Happening::Measured { node, life, result } => {
                    if self.nodes[node].life == life {
                        self.handle(node, result);
                    }
                }
                Happening::Skip { node, life, skip } => {
                    if self.nodes[node].life == life && self.nodes[node].protocol.is_some() {
                        self.skip(node, skip);
                    }
                }
                Happening::Answer { to, from, response } => {
                    self.handle(to, Input::Response { from, response });
                }
                Happening::Action(action) => {
                    // A node may need several actions to leave.
                    let more = matches!(action, Action::Leave { .. });
                    self.act(action);
                    actions = if more {
                        self.agenda.iter().filter(is_planned).count()
                    } else {
                        actions - 1
                    };
                }
            }
            if actions == 0 && self.all_done() {
                return true;
            }
        }
        false
    }

    /// Whether an action is still planned.
    pub fn is_planned(&self) -> bool {
        self.agenda.iter().any(|what| matches!(what, Happening::Action(_)))
    }

    /// Whether no honest node that is up still has work. This runs after every event, so it first checks the node that
    /// was not done last time.
    fn all_done(&mut self) -> bool {
        let waits = |node: &SimNode| match &node.protocol {
            Some(protocol) => node.saboteur.is_none() && !protocol.is_done(self.now, false),
            None => false,
        };
        if self.nodes.get(self.waited_for).is_some_and(waits) {
            return false;
        }
        match self.nodes.iter().position(waits) {
            Some(node) => self.waited_for = node,
            None => return true,
        }
        false
    }
}

/// The time of an assignment in forward passes of a quarter of a minibatch. A backward pass takes as long as two forward
/// passes.
fn passes(assignment: &Assignment, manifest: &Manifest) -> u64 {
    let [forward, backward] = assignment.passes();
    match assignment.gradient {
        Gradient::Probe => forward.div_ceil(manifest.probe_factor() as u64),
        Gradient::Backprop => 4 * (forward + 2 * backward),
    }
}

/// A trainer without models, for tests of agreement.
///
/// Its projected gradients depend only on node, round and slot. It records all coefficients, so that nodes can be compared.
#[derive(Clone, Debug, Default)]
pub struct Bookkeeper {
    /// By node: the sum of coefficients of every direction.
    pub models: Vec<BTreeMap<(Round, Slot), i64>>,
    /// By node: the sum of coefficients of every direction in its trailing model.
    pub trailing: Vec<BTreeMap<(Round, Slot), i64>>,
    /// The sums with which each node started.
    pub bases: Vec<BTreeMap<(Round, Slot), i64>>,
    /// Models after certified heights.
    pub kept: BTreeMap<u64, BTreeMap<(Round, Slot), i64>>,
    /// A node that reports the opposite of what it measures.
    pub attacker: Option<(usize, NodeId)>,
    /// Number of rounds in the model with the lowest validation loss.
    pub best_round: u64,
}

impl Bookkeeper {
    /// A trainer for `nodes` nodes.
    pub fn new(nodes: usize) -> Bookkeeper {
        let none = vec![BTreeMap::new(); nodes];
        let (models, trailing) = (none.clone(), none.clone());
        Bookkeeper { models, trailing, bases: none, ..Bookkeeper::default() }
    }

    /// Applies changes to a record of coefficients.
    pub fn book(model: &mut BTreeMap<(Round, Slot), i64>, changes: &[Change]) {
        for change in changes {
            let value_at = |values: &[i64], index: usize| values.get(index).copied().unwrap_or(0);
            for slot in 0..change.from.len().max(change.to.len()) {
                let difference = value_at(&change.to, slot) - value_at(&change.from, slot);
                if difference == 0 {
                    continue;
                }
                let key = (change.round, Slot(change.page * PAGE_SLOTS as u32 + slot as u32));
                match model.entry(key) {
                    btree_map::Entry::Vacant(sum) => _ = sum.insert(difference),
                    btree_map::Entry::Occupied(sum) if *sum.get() == -difference => {
                        _ = sum.remove()
                    }
                    btree_map::Entry::Occupied(mut sum) => *sum.get_mut() += difference,
                }
            }
        }
    }
}

impl Trainer for Bookkeeper {
    fn apply(&mut self, node: usize, changes: &[Change]) {
        Self::book(&mut self.models[node], changes);
    }

    fn trail(&mut self, node: usize, trail: &Trail) {
        if trail.anew {
            self.trailing[node] = self.models[node].clone();
        }
        Self::book(&mut self.trailing[node], &trail.changes);
    }

    fn measure(&mut self, node: usize, assignment: &Assignment) -> Vec<f64> {
        let sign = if self.attacker == Some((node, assignment.owner)) { -1.0 } else { 1.0 };
        let grad = |slot: &Slot| {
            let mut rng = KeyedRng::from_seed(
                "rumormill v1 bookkeeper",
                assignment.round.0 << 32 | u64::from(slot.0),
                u64::from_le_bytes(std::array::from_fn(|index| assignment.owner.0[index])),
            );
            sign * f64::from(rng.symmetric(1.0))
        };
        assignment.slots.iter().map(grad).collect()
    }

    fn distance(&mut self, node: usize) -> Distance {
        let rms = self.models[node].len() as f64 / 1024.0;
        Distance { rms, parameters: 48, shortened: 1.0, share: 1.0 }
    }

    /// The loss falls until [`Bookkeeper::best_round`], and rises twice as fast afterwards.
    fn validate(&mut self, node: usize, taken_back: &[Change]) -> Option<f64> {
        let mut model = self.models[node].clone();
        Self::book(&mut model, taken_back);
        let rounds = model.keys().last().map_or(0, |(round, _)| round.0 + 1);
        let beyond = rounds.saturating_sub(self.best_round);
        Some(1.0 + (rounds.abs_diff(self.best_round) + beyond) as f64)
    }

    fn reset(&mut self, node: usize) {
        self.models[node] = self.bases[node].clone();
        self.trailing[node].clear();
    }

    fn keep(&mut self, certified: Height, node: usize, taken_back: &[Change]) {
        let mut model = self.models[node].clone();
        Self::book(&mut model, taken_back);
        self.kept.insert(certified.0, model);
    }

    fn begin(&mut self, node: usize, certified: Height) -> bool {
        let kept = self.kept.get(&certified.0).cloned();
        kept.map(|model| self.bases[node] = model).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rumormill::aggregation::Rule;
    use rumormill::protocol::EdgeCount;
    use rumormill::run::manifest::Founders;
    use rumormill::run::manifest::Subspace;

    const RUN_KEY: u64 = 9_999;

    fn ring(n: usize) -> Vec<(usize, usize)> {
        match n {
            1 => Vec::new(),
            2 => vec![(0, 1)],
            _ => (0..n).map(|i| (i, (i + 1) % n)).collect(),
        }
    }

    fn manifest(n: u64, rounds: u64) -> Manifest {
        Manifest {
            rounds,
            rounds_per_height: 4,
            founders: Founders::Members((0..n).map(|i| Keys::simulated(i).id()).collect()),
            subspace: Subspace { slots_per_round: 48, scale_exponent: -2, ..Subspace::default() },
            ..Manifest::template()
        }
    }

    fn network(n: usize, manifest: Manifest, link: LinkModel, seed: u64) -> Simulation<Bookkeeper> {
        let keys: Vec<Keys> = (0..n as u64).map(Keys::simulated).collect();
        let configs = (0..n)
            .map(|i| Config {
                clock_seed: [i as u8 + 1; 32],
                run_key: (i == 0).then(|| Keys::simulated(RUN_KEY)),
                gradient: if i % 2 == 0 { Gradient::Backprop } else { Gradient::Probe },
                linger: Time::from_millis(600_000),
                ..Config::default()
            })
            .collect();
        Simulation::new(manifest, keys, configs, ring(n), link, seed, Bookkeeper::new(n))
    }

    /// A run whose founders are not named. The first node has the run's key.
    fn open(minimum: u16, manifest: Manifest) -> Manifest {
        let key = Some(Keys::simulated(RUN_KEY).id());
        Manifest { founders: Founders::Minimum(minimum), key, ..manifest }
    }

    fn assert_identical(network: &Simulation<Bookkeeper>, seed: u64) {
        let up: Vec<usize> =
            (0..network.nodes.len()).filter(|&i| network.nodes[i].protocol.is_some()).collect();
        let digest = |i: usize| network.nodes[i].protocol.as_ref().unwrap().digest();
        for &i in &up {
            let missing = network.nodes[i].protocol.as_ref().unwrap().missing();
            assert!(
                network.nodes[i].protocol.as_ref().unwrap().is_finished(),
                "seed {seed}: node {i} is not finished at {:?}: {missing}; {:?}",
                network.now,
                network.nodes[i].protocol.as_ref().unwrap().training().stalled(),
            );
            assert_eq!(digest(i), digest(up[0]), "seed {seed}: digest of node {i}");
            assert!(
                network.trainer.models[i] == network.trainer.models[up[0]],
                "seed {seed}: model of node {i}"
            );
        }
        assert!(!network.trainer.models[up[0]].is_empty());
    }

    #[test]
    fn nodes_on_a_ring_end_identical() {
        for n in [1, 2, 3, 8] {
            let mut network = network(n, manifest(n as u64, 24), LinkModel::default(), 1);
            network.start_all();
            network.run(Time::from_millis(600_000));
            assert_identical(&network, 1);
            for node in &network.nodes {
                assert_eq!(node.complaints, Vec::<String>::new());
            }
        }
    }

    #[test]
    fn a_rising_validation_loss_ends_a_run_with_its_best_model() {
        let single = Manifest { validation_rows: 1, ..manifest(4, 4000) };
        let local = Manifest {
            subspace: Subspace {
                staleness: 1,
                local_steps: 5,
                local_steps_max: 5,
                ..single.subspace.clone()
            },
            ..single.clone()
        };
        for manifest in [single, local] {
            let mut network = network(4, manifest, LinkModel::default(), 1);
            network.trainer.best_round = 4 * 16;
            network.nodes.iter_mut().for_each(|node| node.config.gradient = Gradient::Backprop);
            network.start_all();
            network.run(Time::from_millis(600_000));
            assert_identical(&network, 1);
            assert_eq!(network.nodes[0].protocol.as_ref().unwrap().certified(), 36);
            assert!(network.trainer.models[0] == network.trainer.kept[&16]);
        }
    }

    #[test]
    fn a_rising_loss_is_rolled_back_to_the_same_model_everywhere() {
        let single = Manifest {
            guard: true,
            subspace: Subspace { audit_permille: 200, ..manifest(4, 4 * 40).subspace },
            ..manifest(4, 4 * 40)
        };
        let local = Manifest {
            subspace: Subspace {
                staleness: 1,
                local_steps: 5,
                local_steps_max: 5,
                ..single.subspace.clone()
            },
            ..single.clone()
        };
        for manifest in [single, local] {
            let mut network = network(4, manifest, LinkModel::default(), 1);
            network.trainer.best_round = 4 * 16;
            network.nodes.iter_mut().for_each(|node| node.config.gradient = Gradient::Backprop);
            network.start_all();
            network.run(Time::from_millis(600_000));
            assert_identical(&network, 1);
            let guard = network.nodes[0].protocol.as_ref().unwrap().state().guard().unwrap();
            assert!(guard.rollbacks() > 1, "{guard:?}");
            // Only the heights after the last rollback are left of those after the best model.
            let resumed = Round(4 * guard.last().unwrap().resumes());
            let mut model = network.trainer.models[0].clone();
            model.retain(|(round, _), _| *round < resumed);
            assert!(model == network.trainer.kept[&16]);
        }
    }

    #[test]
    fn a_run_keeps_its_time_limit_when_its_machines_become_slower() {
        let manifest = Manifest { time_limit_ms: 60_000, ..manifest(4, 1 << 20) };
        let mut network = network(4, manifest, LinkModel::default(), 1);
        network.start_all();
        network.run(Time::from_millis(40_000));
        network.nodes.iter_mut().for_each(|node| node.pass_time = Time(5 * node.pass_time.0));
        network.run(Time::from_millis(600_000));
        assert_identical(&network, 1);
        let took_s = network.nodes[0].protocol.as_ref().unwrap().stats().running.as_secs_f64();
        assert!((54.0..66.0).contains(&took_s), "{took_s}");
    }

    #[test]
    fn waiting_for_the_only_other_member_does_not_use_up_a_time_limit() {
        let manifest = Manifest { time_limit_ms: 60_000, ..manifest(2, 1 << 20) };
        let mut network = network(2, manifest, LinkModel::default(), 1);
        network.start_all();
        network.plan(Time::from_millis(10_000), Action::Crash { node: 0, lost_tail: 0 });
        network.plan(Time::from_millis(200_000), Action::Start(0));
        network.run(Time::from_millis(600_000));
        assert_identical(&network, 1);
        let again_s = network.nodes[0].protocol.as_ref().unwrap().stats().running.as_secs_f64();
        assert!((35.0..55.0).contains(&again_s), "{again_s}");
    }

    #[test]
    fn the_same_seed_gives_the_same_trace() {
        let trace = || {
            let mut network = network(5, manifest(5, 16), LinkModel::default(), 3);
            network.start_all();
            network.run(Time::from_millis(600_000));
            let events: Vec<_> = network.nodes.into_iter().map(|node| node.events).collect();
            (network.now, events)
        };
        assert_eq!(trace(), trace());
    }

    #[test]
    fn shared_results_and_passed_frames_change_nothing() {
        let trace = |shares: bool, passes: bool, selection, audit_permille| {
            let link = LinkModel { loss: 0.1, ..LinkModel::default() };
            let redundancy = if selection == Rule::Mean { 1 } else { 3 };
            let manifest = Manifest {
                subspace: Subspace {
                    selection,
                    redundancy,
                    audit_permille,
                    ..manifest(6, 24).subspace
                },
                ..manifest(6, 24)
            };
            let mut network = network(6, manifest, link, 3);
            network.cache = shares.then(Cache::default);
            network.passes_frames = passes;
            network.start_all();
            network.plan(Time::from_millis(500), Action::Crash { node: 1, lost_tail: 0 });
            network.plan(Time::from_millis(900), Action::Start(1));
            network.run(Time::from_millis(600_000));
            let events: Vec<_> = network.nodes.into_iter().map(|node| node.events).collect();
            (network.now, network.links.bytes, events, network.trainer.models)
        };
        for (rule, audits) in [(Rule::Mean, 0), (Rule::Mean, 200), (Rule::Nnm, 0)] {
            let plain = trace(false, false, rule, audits);
            assert!(trace(true, false, rule, audits) == plain, "{rule}, {audits}: shared results");
            assert!(trace(false, true, rule, audits) == plain, "{rule}, {audits}: passed frames");
            assert!(trace(true, true, rule, audits) == plain, "{rule}, {audits}: both");
        }
    }

    /// Checks trailing models through late records, partitions and a crash. A trailing model holds exactly what was
    /// certified before some round two heights ago.
    #[test]
    fn trailing_models_are_those_of_a_round_two_heights_ago() {
        let mut checked = 0;
        for seed in 0..8 {
            let link = LinkModel { loss: 0.3, ..LinkModel::default() };
            let manifest = Manifest {
                subspace: Subspace { audit_permille: 1000, ..manifest(6, 96).subspace },
                ..manifest(6, 96)
            };
            let mut network = network(6, manifest, link, seed);
            network.start_all();
            network.plan(Time::from_millis(500), Action::Crash { node: 1, lost_tail: 0 });
            network.plan(Time::from_millis(900), Action::Start(1));
            for step in 1..300 {
                network.run(Time::from_secs_f64(2.0 * f64::from(step)));
                for node in 0..6 {
                    let Some(protocol) = &network.nodes[node].protocol else { continue };
                    let certified = 4 * protocol.certified();
                    let mut rounds = certified.saturating_sub(16)..certified;
                    let fits = rounds.any(|round| {
                        let mut model = network.trainer.models[node].clone();
                        let changes = protocol
                            .training()
                            .take_back_from(protocol.rules(), Round(round))
                            .unwrap_or_default();
                        Bookkeeper::book(&mut model, &changes);
                        model == network.trainer.trailing[node]
                    });
                    checked += usize::from(fits);
                    let audits = protocol.stats().audits;
                    assert!(fits || audits == 0, "seed {seed}, {step}, node {node}");
                }
            }
            network.run(Time::from_millis(3_000_000));
            assert_identical(&network, seed);
        }
        assert!(checked > 5_000, "{checked}");
    }

    #[test]
    fn lost_doubled_and_reordered_frames_do_not_divide_the_nodes() {
        for seed in 0..60 {
            let link =
                LinkModel { loss: 0.3, duplication: 0.2, reorder: 0.2, ..LinkModel::default() };
            let mut network = network(6, manifest(6, 16), link, seed);
            network.start_all();
            network.run(Time::from_millis(3_600_000));
            assert_identical(&network, seed);
        }
    }

    /// A node that is a height ahead must not assume that its neighbor holds the records that the neighbor ignored.
    #[test]
    fn records_of_a_height_that_is_not_open_yet_are_sent_later() {
        for seed in 0..40 {
            let link = LinkModel {
                latency: Time::from_millis(4),
                jitter: Time::from_millis(12),
                ..LinkModel::default()
            };
            let n = 2 + seed % 2;
            let short = Manifest {
                rounds_per_height: 2,
                subspace: Subspace { staleness: 4, ..manifest(n, 64).subspace },
                ..manifest(n, 64)
            };
            let mut network = network(n as usize, short, link, seed);
            network.start_all();
            network.nodes[0].pass_time = Time::from_millis(1 + seed % 5);
            network.nodes[1].pass_time = Time::from_millis(1 + seed % 7);
            network.run(Time::from_millis(3_600_000));
            assert_identical(&network, seed);
            let full_minutes = network.now.as_secs_f64() / 60.0;
            assert!(full_minutes < 10.0, "seed {seed}: only patience ended it");
        }
    }

    #[test]
    fn a_late_starter_catches_up() {
        let mut network = network(5, manifest(5, 32), LinkModel::default(), 1);
        for node in 0..4 {
            network.start(node);
        }
        network.plan(Time::from_millis(5_000), Action::Start(4));
        network.run(Time::from_millis(3_600_000));
        assert_identical(&network, 1);
    }

    #[test]
    fn crashed_nodes_resume_and_never_contradict_themselves() {
        for seed in 0..60 {
            let mut network = network(5, manifest(5, 24), LinkModel::default(), seed);
            network.start_all();
            for k in 0..6_u64 {
                let node = ((seed + k * 7) % 5) as usize;
                let time = Time::from_millis(300 + 350 * k + 13 * seed);
                network.plan(time, Action::Crash { node, lost_tail: 0 });
                network.plan(time + Time::from_millis(200), Action::Start(node));
            }
            network.run(Time::from_millis(3_600_000));
            assert_identical(&network, seed);
            for node in &network.nodes {
                let bad = |(_, event): &(Time, Event)| matches!(event, Event::Equivocation { .. });
                assert!(!node.events.iter().any(bad), "seed {seed}");
            }
        }
    }

    /// The log loses its end if a backup is put back or the disk loses its last writes. The node then asks its
    /// neighbors first. One node of five forgets, which is the tolerated number. A node that has forgotten an ack
    /// abstains in that height.
    #[test]
    fn nodes_whose_logs_lost_their_ends_never_contradict_themselves() {
        for seed in 0..60 {
            let mut network = network(5, manifest(5, 24), LinkModel::default(), seed);
            network.start_all();
            for k in 0..6_u64 {
                let node = ((seed + k / 2 * 7) % 5) as usize;
                let time = Time::from_millis(300 + 350 * k + 13 * seed);
                let forgetful = node == (seed % 5) as usize;
                let lost_tail = usize::from(forgetful) * (1 + (seed + 3 * k) as usize % 12);
                network.plan(time, Action::Crash { node, lost_tail });
                network.plan(time + Time::from_millis(200), Action::Start(node));
            }
            network.run(Time::from_millis(3_600_000));
            assert_identical(&network, seed);
            for node in &network.nodes {
                let bad = |(_, event): &(Time, Event)| matches!(event, Event::Equivocation { .. });
                assert!(!node.events.iter().any(bad), "seed {seed}");
            }
        }
    }

    #[test]
    fn a_minority_stalls_and_is_identical_after_healing() {
        let mut network = network(7, manifest(7, 40), LinkModel::default(), 1);
        network.start_all();
        network.plan(Time::from_millis(500), Action::Partition(BTreeSet::from([0, 1])));
        network.plan(Time::from_millis(20_000), Action::Heal);
        network.run(Time::from_millis(3_600_000));
        assert_identical(&network, 1);
    }

    /// A node that joins and measures for a while has no vote, so no node waits for it.
    #[test]
    fn visitors_that_go_for_good_stop_nobody() {
        for seed in 0..10 {
            let mut network = network(7, manifest(2, 160), LinkModel::default(), seed);
            network.edges = (0..7).flat_map(|a| (a + 1..7).map(move |b| (a, b))).collect();
            network.start_all();
            for visitor in 2..7 {
                let time = Time::from_millis(1_500 + 300 * visitor as u64 + 37 * seed);
                network.plan(time, Action::Crash { node: visitor, lost_tail: 0 });
            }
            network.run(Time::from_millis(3_600_000));
            assert_identical(&network, seed);
            assert!(
                network.nodes[0].protocol.as_ref().unwrap().state().roster().len() > 2,
                "nobody joined"
            );
            let last = network.nodes[0]
                .events
                .iter()
                .rfind(|(_, event)| matches!(event, Event::Finished { .. }));
            let ended = last.expect("it has finished").0;
            assert!(ended < Time::from_millis(60_000), "seed {seed}: {ended:?}");
        }
    }

    /// Only one of two founders votes. When it leaves, the other continues alone. When it comes back, it follows the
    /// other.
    #[test]
    fn a_voter_that_leaves_hands_on_its_vote() {
        for seed in 0..10 {
            let mut network = network(2, manifest(2, 80), LinkModel::default(), seed);
            network.start_all();
            network.plan(Time::from_millis(700 + 50 * seed), Action::Leave { node: 0, gone: None });
            network.plan(Time::from_millis(60_000), Action::Start(0));
            network.run(Time::from_millis(50_000));
            let friend = network.nodes[1].protocol.as_ref().unwrap();
            assert!(friend.is_finished(), "seed {seed}: {}", friend.missing());
            network.run(Time::from_millis(600_000));
            assert_identical(&network, seed);
            let has_left = |node: usize| {
                network.nodes[node].events.iter().any(|(_, event)| *event == Event::Left)
            };
            assert!(has_left(0) && !has_left(1));
        }
    }

    /// If the founder without a vote is away, the voter continues. If the voter is away, the other founder waits until
    /// it is back.
    #[test]
    fn a_friend_that_sleeps_is_not_waited_for() {
        for (sleeper, goes_on) in [(1, true), (0, false)] {
            let mut network = network(2, manifest(2, 80), LinkModel::default(), 1);
            network.start_all();
            network.plan(Time::from_millis(700), Action::Crash { node: sleeper, lost_tail: 0 });
            network.plan(Time::from_millis(3_000_000), Action::Start(sleeper));
            network.run(Time::from_millis(2_900_000));
            let awake = network.nodes[1 - sleeper].protocol.as_ref().unwrap();
            assert_eq!(awake.is_finished(), goes_on);
            network.run(Time::from_millis(3_600_000));
            assert_identical(&network, 1);
        }
    }

    /// Guards against a defect: an exchange that began before the other node knew the founders was never answered, and
    /// blocked further exchanges for ten seconds.
    #[test]
    fn an_exchange_that_meets_a_node_before_its_start_is_answered() {
        for seed in 0..32 {
            let open = open(3, manifest(3, 16));
            let mut network = network(3, open, LinkModel::default(), seed);
            network.start_all();
            network.run(Time::from_millis(3_600_000));
            assert_identical(&network, seed);
            for node in &network.nodes {
                for EdgeCount { fired, completed, .. } in
                    node.protocol.as_ref().unwrap().neighbors().edges()
                {
                    assert!(2 * completed > fired, "seed {seed}: {completed} of {fired}");
                }
            }
        }
    }

    #[test]
    fn founders_that_find_each_other_start_and_a_joiner_becomes_a_member() {
        let open = open(4, manifest(4, 40));
        let mut network = network(5, open, LinkModel::default(), 1);
        for node in 0..4 {
            network.start(node);
        }
        network.plan(Time::from_millis(1_000), Action::Start(4));
        network.run(Time::from_millis(3_600_000));
        assert_identical(&network, 1);
        assert_eq!(network.nodes[0].protocol.as_ref().unwrap().state().roster().len(), 5);
        let joined = |(_, event): &(Time, Event)| matches!(event, Event::Joined { .. });
        assert!(network.nodes[4].events.iter().any(joined));
        assert!(network.nodes[4].protocol.as_ref().unwrap().stats().slots > 0);
    }

    /// Some visitors return with their logs after they were retired. The late ones begin with a snapshot.
    #[test]
    fn visitors_take_the_places_of_those_that_left() {
        const NODES: usize = 64;
        let manifest = Manifest {
            subspace: Subspace {
                selection: Rule::Stack,
                redundancy: 3,
                audit_permille: 50,
                window: 4,
                ..manifest(4, 2400).subspace
            },
            ..manifest(4, 2400)
        };
        let mut network = network(NODES, open(4, manifest), LinkModel::default(), 1);
        network.edges =
            ring(4).into_iter().chain((4..NODES).map(|node| (node, node % 4))).collect();
        network.retained = Some(40);
        (0..4).for_each(|node| network.start(node));
        let state = |network: &Simulation<Bookkeeper>| {
            network.nodes[0].protocol.as_ref().unwrap().state().clone()
        };
        for node in (4..NODES).chain(4..8) {
            network.start(node);
            let id = network.nodes[node].keys.id();
            while network.nodes[node].protocol.as_ref().unwrap().stats().slots == 0
                || state(&network).roster().origin(&id).is_none()
            {
                assert!(
                    !network.run(network.now + Time::from_millis(700)),
                    "node {node} did not join"
                );
            }
            if node >= 8 || network.nodes[NODES - 1].life == 0 {
                network.act(Action::Crash { node, lost_tail: 0 });
            }
        }
        network.run(Time::from_millis(3_600_000));
        assert_identical(&network, 1);
        assert!(network.nodes.iter().all(|node| node.complaints.is_empty()));
        assert_eq!(state(&network).excluded(), BTreeMap::new());
        let places = state(&network).roster().len();
        assert!(places < NODES - 8, "{places}");
    }

    #[test]
    fn a_follower_measures_nothing_and_keeps_its_vote() {
        let mut network =
            network(5, Manifest { lapse_s: 3, ..manifest(5, 200) }, LinkModel::default(), 1);
        network.start_all();
        network.handle(2, Input::Follow(true));
        network.run(Time::from_millis(600_000));
        assert_identical(&network, 1);
        let follower = network.nodes[2].protocol.as_ref().unwrap();
        assert_eq!((follower.stats().backward, follower.state().voters().voting().len()), (1, 5));
        assert!(follower.state().voters().time() > 3);
    }

    /// The follower decides alone. The other member is a founder that was away, or a newcomer.
    #[test]
    fn a_follower_saves_the_rounds_for_a_member_that_measures_and_goes_on_with_it_at_once() {
        for seed in 0..24 {
            let (founders, staleness) = (1 + seed as u16 % 2, [1, 2, 16][seed as usize % 3]);
            let manifest = open(
                founders,
                Manifest {
                    subspace: Subspace { staleness, ..manifest(founders.into(), 400).subspace },
                    ..manifest(founders.into(), 400)
                },
            );
            let mut network = network(2, manifest, LinkModel::default(), seed);
            for node in &mut network.nodes {
                node.config.gradient = Gradient::Backprop;
                node.config.quarantine = Time::from_millis(5_000);
            }
            (0..founders as usize).for_each(|node| network.start(node));
            network.run(Time::from_millis(200 + 40 * seed));
            let voter = network.nodes[0].protocol.as_ref().unwrap().state().clone();
            let voter = voter.roster().id(voter.voters().voting()[0]).copied();
            let follower = usize::from(Some(network.nodes[0].keys.id()) != voter);
            network.handle(follower, Input::Follow(true));
            network.act(Action::Crash { node: 1 - follower, lost_tail: 0 });
            network.run(Time::from_millis(10_000));
            let round = |network: &Simulation<Bookkeeper>| {
                network.nodes[follower].protocol.as_ref().unwrap().training().round().0
            };
            let before = round(&network);
            network.run(Time::from_millis(60_000));
            assert_eq!(round(&network), before, "seed {seed}");

            network.start(1 - follower);
            network.run(Time::from_millis(120_000));
            assert_eq!(round(&network), 400, "seed {seed}");
            let measured = network.nodes[1 - follower].protocol.as_ref().unwrap().stats().backward;
            assert!(measured + before + 50 > 400, "seed {seed}: {measured} after {before}");
        }
    }

    #[test]
    fn a_rest_of_the_voters_costs_time_but_no_round() {
        let mut network = network(3, manifest(3, 24), LinkModel::default(), 1);
        network.start_all();
        (0..3).for_each(|node| network.handle(node, Input::Rest(Time::from_millis(60_000))));
        network.run(Time::from_millis(59_000));
        assert_eq!(network.nodes[0].protocol.as_ref().unwrap().certified(), 0);
        network.run(Time::from_millis(70_000));
        assert_identical(&network, 1);
        assert_eq!(network.nodes[0].protocol.as_ref().unwrap().stats().impatient, 0);
    }
}
