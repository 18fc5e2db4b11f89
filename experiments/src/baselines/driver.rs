//! Runs [`BaselineMethod`]s over simulated links: queues, delays, losses, slow machines, crashes and partitions.
//!
//! There is only model time. The same seed gives the same run. The caller computes gradients, and the driver decides when
//! they are ready: a node computes one at a time, at its own speed.

use std::collections::{BTreeMap, BTreeSet};

use rumormill::base::id::NodeId;
use rumormill::base::time::Time;
use rumormill::baselines::peer::{PeerInput, PeerOutput};
use rumormill_simulator::link::{Agenda, LinkModel, Links};
use rumormill_simulator::network::Action;

use crate::baselines::BaselineMethod;

/// Computes the gradient of a node at a point and time.
pub type GradientOf<'a> = &'a mut dyn FnMut(usize, &[f64], Time) -> Vec<f64>;

/// Shortest time until a node that waits is woken again.
const WAIT: Time = Time::from_millis(1);

enum DriverEvent {
    Wake(usize),
    Deliver { to: usize, from: usize, bytes: Vec<u8> },
    Computed { node: usize, gradient: Vec<f64> },
    Action(Action),
}

struct BaselineNode {
    member: Box<dyn BaselineMethod>,
    /// Time of a forward pass of a quarter of a minibatch.
    pass_time: Time,
    is_up: bool,
    /// A gradient that was ready while the node was down.
    held: Option<Vec<f64>>,
    wake_at: Option<Time>,
}

/// A network of members.
pub struct Driver {
    nodes: Vec<BaselineNode>,
    ids: Vec<NodeId>,
    numbers: BTreeMap<NodeId, usize>,
    edges: Vec<(usize, usize)>,
    /// The links, with the bytes sent so far.
    pub links: Links,
    agenda: Agenda<DriverEvent>,
    now: Time,
    /// Number of gradients that all nodes have asked for.
    pub gradients: u64,
}

impl Driver {
    /// A network of nodes that are down. Each comes with its identity and the time of a forward pass of a quarter of a
    /// minibatch. [`Action::Start`] starts a node.
    pub fn new(
        nodes: Vec<(NodeId, Time, Box<dyn BaselineMethod>)>,
        edges: Vec<(usize, usize)>,
        link: LinkModel,
        seed: u64,
    ) -> Driver {
        let ids: Vec<NodeId> = nodes.iter().map(|(id, ..)| *id).collect();
        let nodes = nodes.into_iter().map(|(_, pass_time, member)| BaselineNode {
            member,
            pass_time,
            is_up: false,
            held: None,
            wake_at: None,
        });
        Driver {
            nodes: nodes.collect(),
            numbers: ids.iter().enumerate().map(|(number, id)| (*id, number)).collect(),
            ids,
            edges,
            links: Links::new(link, seed),
            agenda: Agenda::default(),
            now: Time::ZERO,
            gradients: 0,
        }
    }

    /// Plans an action. A node that leaves is down, and keeps its state.
    pub fn plan(&mut self, time: Time, action: Action) {
        self.agenda.push(time, DriverEvent::Action(action));
    }

    /// A node, if it is up.
    pub fn member(&self, node: usize) -> Option<&dyn BaselineMethod> {
        let node = &self.nodes[node];
        node.is_up.then_some(&*node.member)
    }

    /// Whether nothing will happen any more.
    pub fn is_idle(&self) -> bool {
        self.agenda.iter().next().is_none()
    }

    /// Runs until a time.
    pub fn run(&mut self, limit: Time, gradient_of: GradientOf<'_>) {
        while let Some((time, happening)) = self.agenda.pop(limit) {
            self.now = time;
            match happening {
                DriverEvent::Wake(node) => {
                    if self.nodes[node].wake_at == Some(time) {
                        self.nodes[node].wake_at = None;
                        self.handle(node, PeerInput::Wake, gradient_of);
                    }
                }
                DriverEvent::Deliver { to, from, bytes } => {
                    let from = self.ids[from];
                    self.handle(to, PeerInput::Frame { from, bytes }, gradient_of);
                }
                DriverEvent::Computed { node, gradient } => match self.nodes[node].is_up {
                    true => self.handle(node, PeerInput::Gradient(gradient), gradient_of),
                    false => self.nodes[node].held = Some(gradient),
                },
                DriverEvent::Action(action) => self.act(action, gradient_of),
            }
        }
    }

    /// Gives an input to a node that is up, and carries out its outputs.
    fn handle(&mut self, node: usize, input: PeerInput, gradient_of: GradientOf<'_>) {
        if !self.nodes[node].is_up {
            return;
        }
        let mut outputs = Vec::new();
        self.nodes[node].member.handle(input, self.now, &mut outputs);
        for output in outputs {
            match output {
                PeerOutput::Send { to, bytes } => {
                    let to = self.numbers[&to];
                    let open = self.links.carries(node, to) && self.nodes[to].is_up;
                    let sent = self.links.send(node, to, bytes.len(), self.now, open);
                    if let Some((arrival, _)) = sent {
                        self.agenda.push(arrival, DriverEvent::Deliver { to, from: node, bytes });
                    }
                }
                PeerOutput::Gradient { x, .. } => {
                    self.gradients += 1;
                    let gradient = gradient_of(node, &x, self.now);
                    let host = &self.nodes[node];
                    let ready = self.now + Time(host.pass_time.0 * host.member.passes());
                    self.agenda.push(ready, DriverEvent::Computed { node, gradient });
                }
                PeerOutput::Misbehaved { .. } | PeerOutput::Event(_) => {}
            }
        }
        let host = &mut self.nodes[node];
        if let Some(deadline) = host.member.deadline() {
            // A deadline that has passed means that the node waits for something else.
            let deadline = if deadline > self.now { deadline } else { self.now + WAIT };
            if host.wake_at.is_none_or(|wake_at| wake_at <= self.now || deadline < wake_at) {
                host.wake_at = Some(deadline);
                self.agenda.push(deadline, DriverEvent::Wake(node));
            }
        }
    }

    fn act(&mut self, action: Action, gradient_of: GradientOf<'_>) {
        let before = self.open();
        match action {
            Action::Partition(group) => self.links.cuts.push(group),
            Action::Heal => drop(self.links.cuts.drain(..1.min(self.links.cuts.len()))),
            Action::Crash { node, .. }
            | Action::StopMeasuring(node)
            | Action::KillScript { node, .. }
            | Action::Go { node, .. }
            | Action::Leave { node, .. } => {
                self.nodes[node].is_up = false;
            }
            Action::Start(node) => {
                self.nodes[node].is_up = true;
                self.handle(node, PeerInput::Wake, gradient_of);
                if let Some(gradient) = self.nodes[node].held.take() {
                    self.handle(node, PeerInput::Gradient(gradient), gradient_of);
                }
            }
            // These algorithms keep no log.
            Action::Copy(_) | Action::UseCopy(_) | Action::Pause { .. } => {}
        }
        let after = self.open();
        for &(a, b) in before.difference(&after) {
            self.handle(a, PeerInput::Disconnected(self.ids[b]), gradient_of);
            self.handle(b, PeerInput::Disconnected(self.ids[a]), gradient_of);
        }
        for &(a, b) in after.difference(&before) {
            self.handle(a, PeerInput::Connected(self.ids[b]), gradient_of);
            self.handle(b, PeerInput::Connected(self.ids[a]), gradient_of);
        }
    }

    /// The edges that carry frames.
    fn open(&self) -> BTreeSet<(usize, usize)> {
        let up = |node: usize| self.nodes[node].is_up;
        let open = |&(a, b): &(usize, usize)| up(a) && up(b) && self.links.carries(a, b);
        self.edges.iter().copied().filter(open).collect()
    }
}
