//! A deterministic discrete-event network that drives the daemon's own [`Protocol`] values.
//!
//! There is only model time, one queue ordered by (time, sequence), and one seeded generator for every random choice.
//! The same seed gives the same trace, byte for byte. A [`Trainer`] holds the models and measures projected gradients.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rumormill::base::id::{Height, NodeId};
use rumormill::base::keys::Keys;
use rumormill::base::time::Time;
use rumormill::consensus::blob::{Blob, BlobId};
use rumormill::consensus::block::{CertifiedBlock, ModelDigest};
use rumormill::consensus::header::Header;
use rumormill::consensus::ticket::{Guest, Terms};
use rumormill::fault::wire::ProtocolAttack;
use rumormill::learner::Change;
use rumormill::protocol::{Cache, Config, Entry, Event, Input, Protocol, StoredHeight};
use rumormill::run::manifest::{Founders, Manifest};
use rumormill::sparse::job::{Job, Trained};
use rumormill::spsa::monna::job::JudgingJob;
use rumormill::spsa::monna::opinion::Opinions;
use rumormill::subspace::job::{Assignment, Trail};
use rumormill::subspace::learning_rate::Distance;
use rumormill::subspace::projected_gradient::Gradient;

use crate::link::{Agenda, LinkModel, Links};

mod actions;
mod charges;
mod outputs;
mod row_cache;
mod scripts;
mod sync;

pub use actions::Action;
pub use charges::Charges;
pub use row_cache::RowCache;
pub use scripts::{ScriptAnswer, ScriptCall};

/// The time of a step of the sparse method, in forward passes of a quarter of a minibatch.
const STEP_PASSES: u64 = 12;

/// The number of the simulated keys that sign tickets, and of those of the ticket.
pub const RUN_KEY: u64 = 1_000;
const TICKET_KEY: u64 = RUN_KEY + 1;

/// The models of all nodes, and the measurements on them.
pub trait Trainer {
    /// Changes a node's model.
    fn apply(&mut self, node: usize, changes: &[Change]);
    /// Measures the projected gradients of an assignment, by slot, at the node's present model.
    fn measure(&mut self, node: usize, assignment: &Assignment) -> Vec<f64>;
    /// Lets a liar look at its node's protocol, before it measures.
    fn observe(&mut self, _node: usize, _protocol: &Protocol) {}
    /// Trains a round of the sparse method.
    fn train(&mut self, node: usize, job: &Job) -> Trained;
    /// Takes a step while the node's last record travels. Returns `false` if the node waits for its next job instead.
    fn train_ahead(&mut self, _node: usize) -> bool {
        false
    }
    /// Lets a node's script go on until `now`, in a run of scripts. Each of its steps takes `step_time`.
    fn run_script(
        &mut self,
        _node: usize,
        _call: ScriptCall,
        _step_time: Time,
        _now: Time,
    ) -> ScriptAnswer {
        unreachable!("this trainer has no scripts")
    }
    /// Lets a Byzantine node change its record when its round ends. By then, it knows those of the honest nodes.
    fn forge(&mut self, _node: usize, _trained: &mut Trained) {}
    /// The distance between the node's model and the base model ([`rumormill::learner::Learner::distance`]).
    fn distance(&mut self, node: usize) -> Distance;
    /// The loss on the node's validation rows, after the changes in `taken_back`.
    fn validate(&mut self, node: usize, taken_back: &[Change]) -> Option<f64>;
    /// Moves a node's trailing model, if the trainer keeps trailing models.
    fn trail(&mut self, _node: usize, _trail: &Trail) {}
    /// Measures the projected gradients of an assignment, by slot, at the node's trailing model.
    fn repeat(&mut self, node: usize, assignment: &Assignment) -> Vec<f64> {
        self.measure(node, assignment)
    }
    /// The node's opinions of the others after a job ([`rumormill::learner::Learner::judge`]).
    fn judge(&mut self, _node: usize, _job: &JudgingJob) -> Opinions {
        Opinions::default()
    }
    /// The value that the node gives for a call of a search.
    fn call(&mut self, _node: usize, _job: &rumormill::search::Job) -> f64 {
        unreachable!("this trainer has no black box")
    }
    /// How many times as long as a probe a whole forward pass takes.
    fn plain_pass_factor(&self) -> f64 {
        1.0
    }
    /// Resets a node to its base model.
    fn reset(&mut self, node: usize);
    /// Lets a node's trainer see what its log has restored, before any round.
    fn restored(&mut self, _node: usize, _protocol: &Protocol) {}
    /// Keeps the model after `certified` heights: the node's model minus the changes in `taken_back`.
    fn keep(&mut self, _certified: Height, _node: usize, _taken_back: &[Change]) {}
    /// Makes the model after `certified` heights the node's base model. Returns `false` if models are not kept; then
    /// nodes that are far behind replay the history.
    fn begin(&mut self, _node: usize, _certified: Height) -> bool {
        false
    }
}

enum Happening {
    Wake(usize),
    WakeScript(usize),
    Deliver { to: usize, input: Input },
    Measured { node: usize, life: u32, result: Input },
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

/// A node of the simulated network.
pub struct SimNode {
    keys: Keys,
    /// The settings with which the node starts.
    pub config: Config,
    /// The protocol value; `None` while the node is crashed or not started.
    pub protocol: Option<Protocol>,
    /// The entries that the node has written.
    pub log: Vec<Entry>,
    /// The large records on its disk.
    stored: BTreeSet<BlobId>,
    /// The entries in a copy of its folder.
    copied_log: Vec<Entry>,
    /// Time of a forward pass of a quarter of a minibatch. A probe needs one per slot.
    pub pass_time: Time,
    /// With SPSA, the time of each row in a probe or a validation. It replaces the time of a pass.
    pub row_time: Option<Time>,
    /// With SPSA, makes rows costly the first time that they are drawn.
    pub row_cache: Option<RowCache>,
    busy_until: Time,
    /// Until when its loop works on the last input, if that is [charged](Simulation::charges).
    loop_until: Time,
    /// The time that it has worked: for the protocol if that is charged, and for its model.
    pub worked: Time,
    /// The steps that it has taken since its last cut.
    steps_ahead: u16,
    paused_until: Time,
    wake_at: Option<Time>,
    script_due: Option<Time>,
    /// How long it stays away when its script has left. `None`: for good.
    gone: Option<Time>,
    life: u32,
    /// The events that the protocol reported, in order.
    pub events: Vec<(Time, Event)>,
    /// The offences that the node reported.
    pub complaints: Vec<String>,
    /// Makes the node faulty. Its frames, and the history that it gives to other nodes, pass through the saboteur. No
    /// node waits for a faulty node.
    pub saboteur: Option<ProtocolAttack>,
}

impl SimNode {
    /// Its identity.
    pub fn id(&self) -> NodeId {
        self.keys.id()
    }

    /// Sets its speed, by the time of a step of the sparse method.
    pub fn set_step_time(&mut self, time: Time) {
        self.pass_time = Time(time.0 / STEP_PASSES);
    }
}

/// The simulated network.
pub struct Simulation<T: Trainer> {
    /// The run.
    pub manifest: Manifest,
    /// The nodes.
    pub nodes: Vec<SimNode>,
    edges: Vec<(usize, usize)>,
    index: BTreeMap<NodeId, usize>,
    /// The links, with the bytes sent so far.
    pub links: Links,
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
    history: BTreeMap<u64, StoredHeight>,
    /// Encoded snapshots by height, each as the first node made it. A node can begin with one instead of the history.
    snapshots: BTreeMap<u64, Vec<u8>>,
    /// The large records that any node has stored.
    blobs: BTreeMap<BlobId, Blob>,
    /// Number of recent heights that a node can send to others; `None` means all.
    pub retained: Option<u64>,
    /// How long the Gram matrix of a round takes, beside the protocol. `None`: no time, and the protocol computes it itself.
    pub compare_time: Option<Time>,
    /// What the protocol's work takes. `None`: no time. A node has one core for that, and one for its model.
    pub charges: Option<Charges>,
    /// The models.
    pub trainer: T,
}

impl<T: Trainer> Simulation<T> {
    /// A network of nodes that have not started. `configs` has one entry per node. Node i has the keys
    /// [`Keys::simulated`]`(i)`.
    pub fn new(
        manifest: Manifest,
        configs: Vec<Config>,
        edges: Vec<(usize, usize)>,
        link: LinkModel,
        seed: u64,
        trainer: T,
    ) -> Simulation<T> {
        let nodes: Vec<SimNode> = (0..)
            .zip(configs)
            .map(|(node, config)| SimNode {
                keys: Keys::simulated(node),
                config,
                protocol: None,
                log: Vec::new(),
                stored: BTreeSet::new(),
                copied_log: Vec::new(),
                pass_time: Time::from_millis(5),
                row_time: None,
                row_cache: None,
                busy_until: Time::ZERO,
                loop_until: Time::ZERO,
                worked: Time::ZERO,
                steps_ahead: 0,
                paused_until: Time::ZERO,
                wake_at: None,
                script_due: None,
                gone: None,
                life: 0,
                events: Vec::new(),
                complaints: Vec::new(),
                saboteur: None,
            })
            .collect();
        let index = nodes.iter().enumerate().map(|(index, node)| (node.keys.id(), index)).collect();
        Simulation {
            manifest,
            nodes,
            edges,
            index,
            links: Links::new(link, seed),
            agenda: Agenda::default(),
            now: Time::ZERO,
            waited_for: 0,
            cache: Some(Cache::default()),
            passes_frames: false,
            keeps_logs: true,
            history: BTreeMap::new(),
            snapshots: BTreeMap::new(),
            blobs: BTreeMap::new(),
            retained: None,
            compare_time: None,
            charges: None,
            trainer,
        }
    }

    /// The protocol value of a node.
    ///
    /// # Panics
    /// If the node is down.
    pub fn protocol(&self, node: usize) -> &Protocol {
        self.nodes[node].protocol.as_ref().expect("the node is up")
    }

    /// Gives all nodes a ticket, which counts if the run has the key [`RUN_KEY`].
    pub fn invite_all(&mut self) {
        let [run_key, ticket_key] = [RUN_KEY, TICKET_KEY].map(Keys::simulated);
        let guest = Guest::new(&self.manifest.run_id(), &run_key, ticket_key, Terms::lasting(8));
        self.nodes.iter_mut().for_each(|node| node.config.guest = Some(guest.clone()));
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
        for other in self.neighbors(node) {
            self.connect(node, other);
        }
    }

    /// Rebuilds a node from its log and starts it.
    fn boot(&mut self, node: usize) {
        let host = &mut self.nodes[node];
        let compared_bytes_max = if self.compare_time.is_some() { 0 } else { usize::MAX };
        let config = Config { compared_bytes_max, ..host.config.clone() };
        let protocol = Protocol::new(self.manifest.clone(), host.keys.clone(), config);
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
        (host.busy_until, host.steps_ahead) = (self.now, 0);
        host.wake_at = None;
        self.trainer.reset(node);
        let mut outputs = Vec::new();
        let load = |id: &BlobId| self.blobs.get(id).filter(|_| host.stored.contains(id)).cloned();
        for (at, entry) in host.log.iter().enumerate() {
            let following =
                entry.block().and_then(|_| host.log[at + 1..].iter().find_map(Entry::block));
            protocol
                .restore(entry.clone(), following, &load, &mut outputs)
                .expect("a log made by the simulation");
        }
        self.trainer.restored(node, &protocol);
        host.protocol = Some(protocol);
        self.perform(node, outputs);
        self.handle(node, Input::Wake);
    }

    fn neighbors(&self, node: usize) -> Vec<usize> {
        let own = self.edges.iter().filter(|&&(a, b)| a == node || b == node);
        own.map(|(a, b)| a + b - node).collect()
    }

    fn connect(&mut self, a: usize, b: usize) {
        let up = |node: usize| self.nodes[node].protocol.is_some();
        if up(a) && up(b) && self.links.carries(a, b) {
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
        let before = self.charges.map(|charges| (charges, protocol.stats()));
        let is_frame = charges::is_frame(&input);
        protocol.handle(input, self.now, &mut outputs);
        if let Some((charges, before)) = before {
            let took = charges.of(is_frame, &before, &protocol.stats());
            let host = &mut self.nodes[node];
            host.loop_until = host.loop_until.max(self.now) + took;
            host.worked = host.worked + took;
        }
        self.perform(node, outputs);
    }

    /// Keeps a certified height for nodes that ask for it. A node that decides alone may have lost a height that no other
    /// node has seen, and decide it again.
    fn note_history(&mut self, stored: StoredHeight) {
        let height = &stored.block;
        let known = self.history.get(&height.height).map(|known| &known.block);
        let content =
            |certified: &CertifiedBlock| (certified.clock, Arc::clone(&certified.segments));
        if known.is_none_or(|known| content(known) != content(height)) {
            self.snapshots.split_off(&(height.height + 1));
            self.history.insert(height.height, stored);
        }
    }

    /// Runs until all nodes that are up may leave and nothing is planned, or until `limit`.
    ///
    /// Returns whether all nodes are done. Later events stay in the queue, and another call continues with them.
    pub fn run(&mut self, limit: Time) -> bool {
        let mut actions = self.planned_actions();
        while let Some((time, happening)) = self.agenda.pop(limit) {
            self.now = time;
            match happening {
                Happening::Wake(node) => {
                    if self.nodes[node].wake_at == Some(time) {
                        self.nodes[node].wake_at = None;
                        self.handle(node, Input::Wake);
                    }
                }
                Happening::WakeScript(node) => self.call_script(node, ScriptCall::Wake),
                Happening::Deliver { to, input } => self.handle(to, input),
                Happening::Measured {
                    node,
                    result: Input::Trained(_) | Input::Gradients { .. },
                    ..
                } if self.nodes[node].paused_until > time => {
                    self.agenda.push(self.nodes[node].paused_until, happening);
                }
                Happening::Measured { node, life, mut result } => {
                    if self.nodes[node].life == life {
                        if let Input::Trained(trained) = &mut result {
                            self.trainer.forge(node, trained);
                        }
                        self.handle(node, result);
                    }
                }
                Happening::Skip { node, life, skip } => {
                    if self.nodes[node].life == life && self.nodes[node].protocol.is_some() {
                        self.skip(node, skip);
                    }
                }
                Happening::Action(action) => {
                    self.act(action);
                    // An action can plan others: a node may need several to leave.
                    actions = self.planned_actions();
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
        self.planned_actions() > 0
    }

    fn planned_actions(&self) -> usize {
        self.agenda.iter().filter(|what| matches!(what, Happening::Action(_))).count()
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

/// These nodes of a simulation as the founders of its run.
pub fn founders(nodes: impl IntoIterator<Item = usize>) -> Founders {
    Founders::Members(nodes.into_iter().map(|node| Keys::simulated(node as u64).id()).collect())
}

/// The time of an assignment in forward passes of a quarter of a minibatch. A backward pass takes as long as two forward
/// passes.
fn passes(assignment: &Assignment, manifest: &Manifest) -> u64 {
    let [forward, backward] = assignment.passes(manifest);
    if let Some(rows) = assignment.spsa_rows {
        return (forward * u64::from(rows)).div_ceil(manifest.batch.div_ceil(4).into());
    }
    match assignment.gradient {
        Gradient::Probe => forward.div_ceil(manifest.probe_factor() as u64),
        Gradient::Backprop => 4 * (forward + 2 * backward),
    }
}

#[cfg(test)]
mod decided;
#[cfg(test)]
mod direct;
#[cfg(test)]
mod result;
#[cfg(test)]
mod tests;
