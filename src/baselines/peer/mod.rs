//! One node of a vector algorithm as a value, in the style of [`Protocol`](crate::protocol). Inputs and the time go in,
//! outputs come out. The daemon adds sockets, a clock and gradients.
//!
//! - [`pairwise`]: DADAO, one-byte DADAO, A2CiD2 and plain gossip. Each node has a gradient clock, and each edge has a
//!   clock. All clocks are Poisson and independent. An exchange is an offer and an answer. Both ends apply it exactly
//!   once.
//! - [`rounds`]: MoNNA. Half steps go to all other nodes. A round closes on `n − f` of them.
//!
//! Vectors cross links in `f64`, or rounded to `f32`. Both ends use the same rounded values, so the amount that one end
//! gives up is the amount that the other end takes.

mod frame;
mod pairwise;
mod rounds;
mod session;

use std::collections::BTreeMap;

pub use frame::{FRAME_LEN_MAX, Precision, frame_len};

use self::frame::VectorFrame;
use self::session::{Handled, Method, PeerSession};
use super::{acid, dadao, monna};
use crate::base::id::{NodeId, Origin, RunId};
use crate::base::time::Time;
use crate::protocol::EdgeCount;

/// The version of these frames, which a hello states.
const FRAMES_VERSION: u16 = 20;

/// How the learning rate changes over a run.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum StepSchedule {
    /// Constant for 70 % of the run, then linear to zero.
    Linear {
        /// The first learning rate.
        step: f64,
    },
    /// `step / (1 + ⌊t / span⌋)`, as in MoNNA's experiments.
    Hyperbolic {
        /// The first learning rate.
        step: f64,
        /// Number of gradients between two changes.
        span: f64,
    },
}

impl StepSchedule {
    /// The learning rate after `time` units of `duration`.
    pub fn step(self, time: f64, duration: f64) -> f64 {
        match self {
            StepSchedule::Linear { step } => step * ((1.0 - time / duration) / 0.3).clamp(0.0, 1.0),
            StepSchedule::Hyperbolic { step, span } => step / (1.0 + (time / span).floor()),
        }
    }
}

/// The algorithm that a node runs.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Algorithm {
    /// DADAO on dense vectors; `w = y + z` crosses an edge.
    Dadao(dadao::Constants),
    /// DADAO along shared directions. Each end sends one byte per exchange. All clocks run `dim` times faster than
    /// those of [`Algorithm::Dadao`].
    OneByteDadao(dadao::Constants),
    /// A2CiD2, or plain gossip with [`acid::Constants::PLAIN`]; `x` crosses an edge.
    Acid {
        /// The constants of mixing and exchange.
        constants: acid::Constants,
        /// Learning rate.
        schedule: StepSchedule,
        /// Momentum factor of the gradient, in [0, 1).
        momentum: f64,
    },
    /// MoNNA. Half steps go to all other nodes.
    Monna {
        /// Number of nodes, faulty nodes and momentum.
        config: monna::Config,
        /// Learning rate.
        schedule: StepSchedule,
    },
}

/// The settings that a node starts with.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The run: a hash of all settings on which the nodes must agree.
    pub run: RunId,
    /// This node.
    pub me: NodeId,
    /// All nodes, in the order of their origins.
    pub members: Vec<NodeId>,
    /// The neighbors, with the rate of the edge to each, in exchanges per unit of time. MoNNA has no edge clocks; its
    /// neighbors are all other nodes.
    pub edges: BTreeMap<NodeId, f64>,
    /// The algorithm.
    pub algorithm: Algorithm,
    /// Duration of one unit of time on the wall clock. A unit is the mean interval of one node's gradient clock. It
    /// takes longer if compute or links cannot keep up.
    pub unit: Time,
    /// Duration of the run in units of time (pairwise) or rounds (MoNNA). After it, the node computes no more
    /// gradients.
    pub duration: f64,
    /// How vectors are encoded on links.
    pub precision: Precision,
    /// Seed of this node's clocks.
    pub clock_seed: [u8; 32],
    /// The parameters at the start.
    pub start: Vec<f64>,
}

impl Settings {
    fn origin(&self, node: NodeId) -> Origin {
        let index = self.members.iter().position(|member| *member == node);
        Origin(index.expect("neighbors are members") as u16)
    }
}

/// An input of a node.
#[derive(Clone, Debug)]
pub enum PeerInput {
    /// The time that [`Peer::deadline`] returned has come. At any other time, this input does no harm.
    Wake,
    /// A link to a neighbor is usable.
    Connected(NodeId),
    /// The link to a neighbor is gone.
    Disconnected(NodeId),
    /// A neighbor's frame, as authenticated by the transport.
    Frame {
        /// The neighbor.
        from: NodeId,
        /// The frame's bytes.
        bytes: Vec<u8>,
    },
    /// A frame to this neighbor could not be handed to the link.
    NotSent(NodeId),
    /// The gradient that the node asked for.
    Gradient(Vec<f64>),
}

/// An output of a node. Outputs are carried out in order.
#[derive(Clone, Debug)]
pub enum PeerOutput {
    /// Send a frame to a neighbor.
    Send {
        /// The neighbor.
        to: NodeId,
        /// The frame's bytes.
        bytes: Vec<u8>,
    },
    /// Compute the exact gradient of this node's objective. The node asks for one gradient at a time.
    Gradient {
        /// Index of the gradient at this node, from 0. It selects the minibatch.
        number: u64,
        /// The point at which to compute it.
        x: Vec<f64>,
    },
    /// A neighbor sent what the algorithm does not allow.
    Misbehaved {
        /// The neighbor.
        peer: NodeId,
        /// A description of the violation.
        offence: String,
    },
    /// An event to be shown to users.
    Event(PeerEvent),
}

/// An event to be shown to users.
#[derive(Clone, Debug, PartialEq)]
pub enum PeerEvent {
    /// All neighbors are connected, or the node has waited long enough. The clocks start now.
    Started {
        /// Number of connected neighbors.
        neighbors: usize,
    },
    /// Edges fire less often than DADAO's constants assume.
    RateLow {
        /// Ratio of the realized rate to the assumed one.
        ratio: f64,
    },
    /// A number is no longer finite. This node computes no more gradients.
    Diverged,
    /// This node computes no more gradients.
    Finished,
}

/// Statistics of a node so far.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct PeerStats {
    /// Number of computed gradients.
    pub gradients: u64,
    /// Pairwise: number of completed exchanges that this node began. MoNNA: number of half steps of other nodes that
    /// were used.
    pub exchanges: u64,
    /// Bytes of all frames sent.
    pub bytes_sent: u64,
    /// Bytes of all frames received.
    pub bytes_received: u64,

    /// Time during which a gradient was being computed.
    pub busy: Time,
    /// Time from the start to the end at this node.
    pub running: Time,
}

/// How long a node waits for missing neighbors before it starts without them. At the end, it waits as long for
/// neighbors that have not finished.
pub const PATIENCE: Time = Time::from_millis(15_000);

/// A node of a vector algorithm.
pub struct Peer {
    settings: Settings,
    session: PeerSession,
    method: Box<dyn Method>,
}

/// Why a node cannot be made of these settings.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum SettingsError {
    /// MoNNA's configuration is invalid.
    #[error(transparent)]
    Monna(#[from] monna::ConfigError),
    /// This node is not among the members, or a neighbor is not.
    #[error("a node or neighbor is not among the members")]
    Members,
    /// MoNNA needs every pair of nodes to be neighbors.
    #[error("MoNNA runs on the complete graph: {neighbors} neighbors of {others} others")]
    Incomplete {
        /// Number of neighbors in the graph.
        neighbors: usize,
        /// Number of other members.
        others: usize,
    },
    /// The vector does not fit into a frame.
    #[error("a vector of {dim} numbers needs {bytes} bytes, a frame holds {FRAME_LEN_MAX}")]
    Frame {
        /// Length of the vector.
        dim: usize,
        /// Number of bytes needed.
        bytes: usize,
    },
    /// A unit, duration or rate that is not positive and finite.
    #[error("unit, duration and rates must be positive and finite")]
    Numbers,
}

impl Peer {
    /// A node that has not started.
    ///
    /// # Errors
    /// If the settings do not fit together.
    pub fn new(mut settings: Settings) -> Result<Peer, SettingsError> {
        let Settings { edges, members, unit, duration, .. } = &settings;
        let known = |node: &NodeId| members.contains(node);
        if !known(&settings.me) || !edges.keys().all(known) || members.len() > usize::from(u16::MAX)
        {
            return Err(SettingsError::Members);
        }
        let positive = |value: f64| value > 0.0 && value.is_finite();
        if unit.0 == 0 || !positive(*duration) || !edges.values().all(|&rate| positive(rate)) {
            return Err(SettingsError::Numbers);
        }
        let (dim, bytes) = (settings.start.len(), frame_len(&settings));
        if bytes > FRAME_LEN_MAX {
            return Err(SettingsError::Frame { dim, bytes });
        }
        let x = std::mem::take(&mut settings.start);
        let method: Box<dyn Method> = match settings.algorithm {
            Algorithm::Monna { config, schedule } => {
                Box::new(rounds::MonnaRounds::new(settings.clone(), x, config, schedule)?)
            }
            _ => Box::new(pairwise::Pairwise::new(settings.clone(), x)),
        };
        Ok(Peer { settings, session: PeerSession::default(), method })
    }

    /// Takes an input and appends the outputs to `out`, in order.
    pub fn handle(&mut self, input: PeerInput, now: Time, out: &mut Vec<PeerOutput>) {
        let Peer { settings, session, method } = self;
        session.now = now;
        match input {
            PeerInput::Connected(peer) if settings.edges.contains_key(&peer) => {
                session.connected.insert(peer);
                let hello = VectorFrame::Hello { version: FRAMES_VERSION, run: settings.run.0 };
                session.send(peer, hello.encode());
                method.on_connected(peer, session);
            }
            PeerInput::Wake | PeerInput::Connected(_) => {}
            PeerInput::Disconnected(peer) => {
                session.connected.remove(&peer);
                session.greeted.remove(&peer);
            }
            PeerInput::NotSent(peer) => method.on_not_sent(peer, now),
            PeerInput::Frame { from, bytes } => {
                if let Err(offence) = self.on_frame(from, &bytes) {
                    self.session.out.push(PeerOutput::Misbehaved { peer: from, offence });
                }
            }
            PeerInput::Gradient(gradient) => {
                if let Some(asked) = session.asked.take() {
                    session.stats.gradients += 1;
                    session.stats.busy = session.stats.busy + now.since(asked);
                    method.on_gradient(gradient, session);
                }
            }
        }
        if self.session.starts(self.settings.edges.len()) {
            self.method.start(now);
        }
        self.method.advance(&mut self.session);
        out.append(&mut self.session.out);
    }

    fn on_frame(&mut self, from: NodeId, bytes: &[u8]) -> Handled {
        let Peer { settings, session, method } = self;
        session.stats.bytes_received += bytes.len() as u64;
        match VectorFrame::decode(bytes).map_err(|error| error.to_string())? {
            _ if !settings.edges.contains_key(&from) => Err("no neighbor in the graph".into()),
            VectorFrame::Hello { version: FRAMES_VERSION, run } if run == settings.run.0 => {
                session.greeted.insert(from);
                Ok(())
            }
            VectorFrame::Hello { version, run } => {
                Err(format!("takes part in run {:?}, version {version}", RunId(run)))
            }
            _ if !session.greeted.contains(&from) => Err("speaks before its hello".into()),
            frame => method.on_frame(from, frame, session),
        }
    }

    /// The latest time at which [`PeerInput::Wake`] is due.
    pub fn deadline(&self) -> Option<Time> {
        let PeerSession { began, started, stopped, .. } = self.session;
        let waits_since = if started.is_some() { stopped } else { began };
        let due = started.and_then(|_| self.method.deadline(&self.session));
        due.into_iter().chain(waits_since.map(|since| since + PATIENCE)).min()
    }

    /// The parameters as of the last event.
    pub fn x(&self) -> &[f64] {
        self.method.x()
    }

    /// The time since the start, in units or rounds; at most the duration.
    pub fn time(&self) -> f64 {
        self.method.time()
    }

    /// Number of closed rounds, if the algorithm has rounds.
    pub fn round(&self) -> Option<u64> {
        matches!(self.settings.algorithm, Algorithm::Monna { .. }).then(|| self.time() as u64)
    }

    /// The statistics so far.
    pub fn stats(&self) -> PeerStats {
        let PeerSession { now, started, stopped, stats, .. } = self.session;
        PeerStats { running: stopped.unwrap_or(now).since(started.unwrap_or(now)), ..stats }
    }

    /// For every neighbor: how often this end's clock fired, and how many exchanges that this node began were
    /// completed. Both are zero if the other end runs the clock.
    pub fn edges(&self) -> Vec<EdgeCount> {
        self.method.edges()
    }

    /// Whether this node and its neighbors have finished, or this node has waited long enough for them.
    pub fn is_done(&self, now: Time) -> bool {
        let have_left = self.session.left.len() == self.settings.edges.len();
        self.session.stopped.is_some_and(|stopped| have_left || now.since(stopped) >= PATIENCE)
    }

    /// Whether a number is no longer finite.
    pub fn has_diverged(&self) -> bool {
        self.session.diverged
    }
}

#[cfg(test)]
mod tests;
