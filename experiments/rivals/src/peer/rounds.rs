//! MoNNA over links: a half step goes to all other nodes, and a round closes on `n − f` half steps.
//!
//! A node waits for no more than `n − f` half steps, so faster nodes run ahead. A node that falls behind joins a newer
//! round with the half step that it has, because the others may wait for it there. It computes no gradient for the rounds
//! in between. (The paper counts such a node as faulty.) Of each peer, a node keeps at most [`ROUNDS_AHEAD`] half steps: that of the current round and those of the
//! newest rounds. So memory is bounded.

use std::collections::BTreeMap;

use super::frame::{Body, Frame};
use super::{Event, Input, Output, PATIENCE, Precision, Schedule, Settings, SettingsError, Stats};
use crate::monna::{self, Received};
use rumormill::id::{NodeId, Origin, RunId};
use rumormill::manifest::PROTOCOL_VERSION;
use rumormill::time::Time;

/// Maximum number of half steps that are kept per peer.
const ROUNDS_AHEAD: usize = 4;

struct Link {
    origin: Origin,
    connected: bool,
    greeted: bool,
    done: bool,
    /// Half steps of the current round and of later ones.
    half_steps: BTreeMap<u64, Vec<f64>>,
}

/// A node that works in rounds.
pub struct Rounds {
    run: RunId,
    config: monna::Config,
    schedule: Schedule,
    precision: Precision,
    rounds: u64,
    node: monna::Node,
    links: BTreeMap<NodeId, Link>,
    /// The current round, from 0.
    round: u64,
    asked: Option<Time>,
    /// The frame of this round's half step, once the half step has been made.
    sent: Option<Vec<u8>>,
    began: Option<Time>,
    started: Option<Time>,
    finished: Option<Time>,
    diverged: bool,
    stats: Stats,
}

impl Rounds {
    /// A node. All settings have been checked except MoNNA's own.
    pub(super) fn new(
        settings: Settings,
        config: monna::Config,
        schedule: Schedule,
    ) -> Result<Rounds, SettingsError> {
        let Settings { run, me, members, edges, start, .. } = settings;
        let others = members.len() - 1;
        if edges.len() != others {
            return Err(SettingsError::Incomplete { neighbors: edges.len(), others });
        }
        let at = |node: &NodeId| members.iter().position(|member| member == node);
        let origin = |node: &NodeId| Origin(at(node).expect("neighbors are members") as u16);
        let links = edges.keys().map(|node| {
            let link = Link {
                origin: origin(node),
                connected: false,
                greeted: false,
                done: false,
                half_steps: BTreeMap::new(),
            };
            (*node, link)
        });
        Ok(Rounds {
            run,
            config,
            schedule,
            precision: settings.precision,
            rounds: settings.duration.ceil() as u64,
            node: monna::Node::new(config, origin(&me), start)?,
            links: links.collect(),
            round: 0,
            asked: None,
            sent: None,
            began: None,
            started: None,
            finished: None,
            diverged: false,
            stats: Stats::default(),
        })
    }

    /// See [`Peer::handle`](super::Peer::handle).
    pub fn handle(&mut self, input: Input, now: Time, out: &mut Vec<Output>) {
        self.began.get_or_insert(now);
        match input {
            Input::Wake => {}
            Input::Connected(peer) => self.on_connected(peer, out),
            Input::Disconnected(peer) => {
                if let Some(link) = self.links.get_mut(&peer) {
                    (link.connected, link.greeted) = (false, false);
                }
            }
            // One half step is lost. The round closes on those of other nodes.
            Input::NotSent(_) => {}
            Input::Frame { from, bytes } => {
                self.stats.bytes_received += bytes.len() as u64;
                if let Err(offence) = self.on_frame(from, &bytes) {
                    self.stats.offences += 1;
                    out.push(Output::Misbehaved { peer: from, offence });
                }
            }
            Input::Gradient(gradient) => self.on_gradient(&gradient, now, out),
        }
        self.start(now, out);
        self.close(now, out);
        self.ask(now, out);
    }

    /// See [`Peer::deadline`](super::Peer::deadline).
    pub fn deadline(&self) -> Option<Time> {
        match (self.started, self.finished) {
            (None, _) => self.began.map(|began| began + PATIENCE),
            (_, Some(finished)) => Some(finished + PATIENCE),
            _ => None,
        }
    }

    /// The parameters. During a round, the half step.
    pub fn x(&self) -> &[f64] {
        self.node.x()
    }

    /// Number of closed rounds.
    pub fn round(&self) -> u64 {
        self.round
    }

    /// The statistics so far.
    pub fn stats(&self) -> Stats {
        self.stats
    }

    /// Whether this node and the others have finished, or this node has waited long enough for them.
    pub fn is_done(&self, now: Time) -> bool {
        let Some(finished) = self.finished else { return false };
        self.links.values().all(|link| link.done) || now.since(finished) >= PATIENCE
    }

    /// Whether a number is no longer finite.
    pub fn has_diverged(&self) -> bool {
        self.diverged
    }

    fn send(&mut self, to: NodeId, bytes: Vec<u8>, out: &mut Vec<Output>) {
        self.stats.bytes_sent += bytes.len() as u64;
        out.push(Output::Send { to, bytes });
    }

    fn broadcast(&mut self, bytes: &[u8], out: &mut Vec<Output>) {
        let connected = self.links.iter().filter(|(_, link)| link.connected);
        let peers: Vec<NodeId> = connected.map(|(node, _)| *node).collect();
        for peer in peers {
            self.send(peer, bytes.to_vec(), out);
        }
    }

    fn on_connected(&mut self, peer: NodeId, out: &mut Vec<Output>) {
        let Some(link) = self.links.get_mut(&peer) else { return };
        link.connected = true;
        let hello = Frame::Hello { version: PROTOCOL_VERSION, run: self.run.0 };
        self.send(peer, hello.encode(), out);
        if let Some(half_step) = self.sent.clone() {
            self.send(peer, half_step, out);
        }
        if self.finished.is_some() {
            self.send(peer, Frame::Done.encode(), out);
        }
    }

    fn on_frame(&mut self, from: NodeId, bytes: &[u8]) -> Result<(), String> {
        let frame = Frame::decode(bytes).map_err(|error| error.to_string())?;
        let (dim, round, precision) = (self.node.x().len(), self.round, self.precision);
        let Some(link) = self.links.get_mut(&from) else {
            return Err("no neighbor in the graph".into());
        };
        match frame {
            Frame::Hello { version, run } if version == PROTOCOL_VERSION && run == self.run.0 => {
                link.greeted = true;
                Ok(())
            }
            Frame::Hello { version, run } => {
                Err(format!("takes part in run {:?}, version {version}", RunId(run)))
            }
            _ if !link.greeted => Err("speaks before its hello".into()),
            Frame::HalfStep { round: of, .. } if of >= self.rounds => {
                Err(format!("a half step of round {of}, the run has {}", self.rounds))
            }
            Frame::HalfStep { round: of, body } => {
                let vector = body.into_vector(precision, dim)?;
                // Only the first half step of a peer and round counts.
                if of >= round {
                    link.half_steps.entry(of).or_insert(vector);
                }
                while link.half_steps.len() > ROUNDS_AHEAD {
                    // The half steps of the current round and of the newest rounds are kept.
                    let later = link.half_steps.keys().copied().find(|&held| held > round);
                    link.half_steps.remove(&later.expect("more than one round is held"));
                }
                Ok(())
            }
            Frame::Done | Frame::Left => {
                link.done = true;
                Ok(())
            }
            Frame::Offer { .. } | Frame::Answer { .. } => Err("no exchanges in MoNNA".into()),
        }
    }

    fn start(&mut self, now: Time, out: &mut Vec<Output>) {
        let began = self.began.expect("set by the first input");
        let greeted = self.links.values().filter(|link| link.greeted).count();
        let all = greeted == self.links.len();
        if self.started.is_none() && (all || now.since(began) >= PATIENCE) {
            self.started = Some(now);
            out.push(Output::Event(Event::Started { neighbors: greeted }));
        }
    }

    fn ask(&mut self, now: Time, out: &mut Vec<Output>) {
        let Some(started) = self.started.filter(|_| self.finished.is_none()) else { return };
        self.stats.running = now.since(started);
        if self.asked.is_none() && self.sent.is_none() {
            self.asked = Some(now);
            out.push(Output::Gradient { number: self.round, x: self.node.x().to_vec() });
        }
    }

    fn on_gradient(&mut self, gradient: &[f64], now: Time, out: &mut Vec<Output>) {
        let Some(at) = self.asked.take() else { return };
        self.stats.gradients += 1;
        self.stats.busy = self.stats.busy + now.since(at);
        let step = self.schedule.at(self.round as f64, self.rounds as f64);
        let finite = self.node.on_gradient(gradient, step).is_ok();
        if !finite || !self.node.x().iter().all(|value| value.is_finite()) {
            self.diverged = true;
            out.push(Output::Event(Event::Diverged));
            return self.finish(now, out);
        }
        self.propose(out);
    }

    /// Sends the half step to all others, as that of the current round.
    fn propose(&mut self, out: &mut Vec<Output>) {
        let mut half_step = self.node.x().to_vec();
        let body = Body::vector(self.precision, &mut half_step);
        self.node.replace(&half_step);
        let frame = Frame::HalfStep { round: self.round, body }.encode();
        self.broadcast(&frame, out);
        self.sent = Some(frame);
    }

    /// Closes the current round if there are enough half steps. Otherwise the node joins the newest round that it can close,
    /// or else the newest one in which an honest node is.
    fn close(&mut self, now: Time, out: &mut Vec<Output>) {
        if self.sent.is_none() || self.finished.is_some() {
            return;
        }
        let needed = self.config.nodes - self.config.faulty - 1;
        let mut counts = BTreeMap::<u64, usize>::new();
        for round in self.links.values().flat_map(|link| link.half_steps.keys()) {
            *counts.entry(*round).or_default() += 1;
        }
        let held = |round: &u64| counts.get(round).copied().unwrap_or(0);
        if held(&self.round) < needed {
            let newest = |least| counts.keys().copied().rfind(|round| held(round) >= least);
            let joined = newest(needed).or_else(|| newest(self.config.faulty + 1));
            let Some(round) = joined.filter(|round| *round > self.round) else { return };
            self.round = round;
            self.propose(out);
        }
        let round = self.round;
        if held(&round) < needed {
            return;
        }
        // The order of arrival must not decide which half steps are used. So they are sorted by origin.
        let mut held: Vec<(Origin, &Vec<f64>)> = self
            .links
            .values()
            .filter_map(|link| Some((link.origin, link.half_steps.get(&round)?)))
            .collect();
        held.sort_by_key(|(origin, _)| *origin);
        let received: Vec<Received<'_>> = held
            .iter()
            .take(needed)
            .map(|(origin, vector)| Received { origin: *origin, vector })
            .collect();
        self.node.mix(&received).expect("length, finiteness and origins were checked on arrival");
        self.stats.exchanges += received.len() as u64;
        self.round = round + 1;
        self.sent = None;
        for link in self.links.values_mut() {
            link.half_steps = link.half_steps.split_off(&self.round);
        }
        if self.round >= self.rounds {
            self.finish(now, out);
        }
    }

    fn finish(&mut self, now: Time, out: &mut Vec<Output>) {
        self.finished = Some(now);
        self.stats.running = self.started.map_or(Time::ZERO, |started| now.since(started));
        out.push(Output::Event(Event::Finished));
        self.broadcast(&Frame::Done.encode(), out);
    }
}
