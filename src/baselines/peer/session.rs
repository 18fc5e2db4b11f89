//! What the nodes of all algorithms do alike: they greet their neighbors, wait for them, count, and end together.

use std::collections::BTreeSet;

use super::frame::VectorFrame;
use super::{PATIENCE, PeerEvent, PeerOutput, PeerStats};
use crate::base::id::NodeId;
use crate::base::time::Time;
use crate::protocol::EdgeCount;

/// The part of a node that differs between algorithms.
pub(super) trait Method: Send {
    /// The parameters as of the last event.
    fn x(&self) -> &[f64];
    /// The time since the start, in units or rounds.
    fn time(&self) -> f64;
    /// When it has something to do without an input.
    fn deadline(&self, _: &PeerSession) -> Option<Time> {
        None
    }
    /// See [`Peer::edges`](super::Peer::edges).
    fn edges(&self) -> Vec<EdgeCount> {
        Vec::new()
    }
    /// Sends what a neighbor has missed, after the hello.
    fn on_connected(&mut self, peer: NodeId, session: &mut PeerSession);
    /// A frame could not be handed to its link.
    fn on_not_sent(&mut self, _: NodeId, _: Time) {}
    /// Takes a frame of a neighbor that has greeted.
    fn on_frame(&mut self, from: NodeId, frame: VectorFrame, session: &mut PeerSession) -> Handled;
    /// Takes the gradient that it has asked for.
    fn on_gradient(&mut self, gradient: Vec<f64>, session: &mut PeerSession);
    /// The node starts.
    fn start(&mut self, _: Time) {}
    /// Does all that is due, after each input.
    fn advance(&mut self, session: &mut PeerSession);
}

/// The error describes how a frame breaks the rules.
pub(super) type Handled = Result<(), String>;

/// A node among its neighbors.
#[derive(Default)]
pub(super) struct PeerSession {
    /// The time of the present input, and the outputs that it has caused.
    pub(super) now: Time,
    pub(super) out: Vec<PeerOutput>,
    pub(super) connected: BTreeSet<NodeId>,
    pub(super) greeted: BTreeSet<NodeId>,
    /// The neighbors that compute nothing any more.
    pub(super) left: BTreeSet<NodeId>,
    /// The time of the first input.
    pub(super) began: Option<Time>,
    pub(super) started: Option<Time>,
    pub(super) stopped: Option<Time>,
    /// When the gradient was requested that is under way.
    pub(super) asked: Option<Time>,
    pub(super) diverged: bool,
    pub(super) stats: PeerStats,
}

impl PeerSession {
    pub(super) fn is_running(&self) -> bool {
        self.started.is_some() && self.stopped.is_none() && !self.diverged
    }

    pub(super) fn send(&mut self, to: NodeId, bytes: Vec<u8>) {
        self.stats.bytes_sent += bytes.len() as u64;
        self.out.push(PeerOutput::Send { to, bytes });
    }

    pub(super) fn broadcast(&mut self, bytes: &[u8]) {
        self.connected.clone().into_iter().for_each(|peer| self.send(peer, bytes.to_vec()));
    }

    pub(super) fn ask(&mut self, number: u64, x: &[f64]) {
        self.asked = Some(self.now);
        self.out.push(PeerOutput::Gradient { number, x: x.to_vec() });
    }

    pub(super) fn diverge(&mut self) {
        self.diverged = true;
        self.out.push(PeerOutput::Event(PeerEvent::Diverged));
    }

    /// Computes nothing any more, and tells the neighbors with this frame.
    pub(super) fn stop(&mut self, frame: &VectorFrame) {
        self.stopped = Some(self.now);
        self.out.push(PeerOutput::Event(PeerEvent::Finished));
        self.broadcast(&frame.encode());
    }

    /// Starts once all neighbors have greeted, or this node has waited long enough. Returns whether that is now.
    pub(super) fn starts(&mut self, expected: usize) -> bool {
        let (began, neighbors) = (*self.began.get_or_insert(self.now), self.greeted.len());
        let is_due = neighbors == expected || self.now.since(began) >= PATIENCE;
        let starts = is_due && self.started.is_none();
        if starts {
            self.started = Some(self.now);
            self.out.push(PeerOutput::Event(PeerEvent::Started { neighbors }));
        }
        starts
    }
}
