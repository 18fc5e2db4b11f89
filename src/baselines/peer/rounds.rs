//! MoNNA over links: a half step goes to all other nodes, and a round closes on `n − f` half steps.
//!
//! A node waits for no more than `n − f` half steps, so faster nodes run ahead. A node that falls behind joins a newer
//! round with the half step that it has, because the others may wait for it there. It computes no gradient for the rounds
//! in between. (The paper counts such a node as faulty.) Of each peer, a node keeps at most [`ROUNDS_AHEAD`] half steps: that of the current round and those of the
//! newest rounds. So memory is bounded.

use std::collections::BTreeMap;

use super::frame::{Body, VectorFrame};
use super::session::{Handled, Method, PeerSession};
use super::{Settings, SettingsError, StepSchedule};
use crate::base::id::{NodeId, Origin};
use crate::baselines::monna;

/// Maximum number of half steps that are kept per peer.
const ROUNDS_AHEAD: usize = 4;

/// A node that works in rounds.
pub(super) struct MonnaRounds {
    settings: Settings,
    config: monna::Config,
    schedule: StepSchedule,
    node: monna::Node,
    /// The half steps of the current round and of later ones. They are sorted by origin, because the order of arrival must not decide
    /// which are used.
    half_steps: BTreeMap<Origin, BTreeMap<u64, Vec<f64>>>,
    /// The current round, from 0.
    round: u64,
    /// The frame of this round's half step, once the half step has been made.
    sent: Option<Vec<u8>>,
}

impl Method for MonnaRounds {
    /// During a round, the half step.
    fn x(&self) -> &[f64] {
        self.node.x()
    }

    fn time(&self) -> f64 {
        self.round as f64
    }

    fn on_connected(&mut self, peer: NodeId, session: &mut PeerSession) {
        let missed = [self.sent.clone(), session.stopped.map(|_| VectorFrame::Done.encode())];
        missed.into_iter().flatten().for_each(|frame| session.send(peer, frame));
    }

    fn on_frame(&mut self, from: NodeId, frame: VectorFrame, session: &mut PeerSession) -> Handled {
        match frame {
            VectorFrame::HalfStep { round, .. } if round >= self.rounds() => {
                return Err(format!("a half step of round {round}, the run has {}", self.rounds()));
            }
            VectorFrame::HalfStep { round, body } => {
                let vector = body.into_vector(self.settings.precision, self.x().len())?;
                let half_steps = self.half_steps.entry(self.settings.origin(from)).or_default();
                // Only the first half step of a peer and round counts.
                if round >= self.round {
                    half_steps.entry(round).or_insert(vector);
                }
                while half_steps.len() > ROUNDS_AHEAD {
                    // The half steps of the current round and of the newest rounds are kept.
                    let later = half_steps.keys().copied().find(|&round| round > self.round);
                    half_steps.remove(&later.expect("more than one round is held"));
                }
            }
            VectorFrame::Done | VectorFrame::Left => session.left.extend([from]),
            _ => return Err("no exchanges in MoNNA".into()),
        }
        Ok(())
    }

    fn on_gradient(&mut self, gradient: Vec<f64>, session: &mut PeerSession) {
        let step = self.schedule.step(self.round as f64, self.rounds() as f64);
        if self.node.on_gradient(&gradient, step).is_ok() && monna::is_finite(self.x()) {
            return self.propose(session);
        }
        session.diverge();
        session.stop(&VectorFrame::Done);
    }

    fn advance(&mut self, session: &mut PeerSession) {
        self.close(session);
        if session.is_running() && session.asked.is_none() && self.sent.is_none() {
            session.ask(self.round, self.x());
        }
    }
}

impl MonnaRounds {
    /// A node at `x`. All settings have been checked except MoNNA's own.
    pub(super) fn new(
        settings: Settings,
        x: Vec<f64>,
        config: monna::Config,
        schedule: StepSchedule,
    ) -> Result<MonnaRounds, SettingsError> {
        let (neighbors, others) = (settings.edges.len(), settings.members.len() - 1);
        if neighbors != others {
            return Err(SettingsError::Incomplete { neighbors, others });
        }
        let node = monna::Node::new(config, x)?;
        let half_steps = BTreeMap::new();
        Ok(MonnaRounds { settings, config, schedule, node, half_steps, round: 0, sent: None })
    }

    fn rounds(&self) -> u64 {
        self.settings.duration.ceil() as u64
    }

    /// Sends the half step to all others, as that of the current round.
    fn propose(&mut self, session: &mut PeerSession) {
        let mut half_step = self.node.x().to_vec();
        let body = Body::vector(self.settings.precision, &mut half_step);
        self.node.replace(&half_step);
        session.broadcast(
            self.sent.insert(VectorFrame::HalfStep { round: self.round, body }.encode()),
        );
    }

    /// Closes the current round if there are enough half steps. Otherwise the node joins the newest round that it can close,
    /// or else the newest one in which an honest node is.
    fn close(&mut self, session: &mut PeerSession) {
        if self.sent.is_none() || session.stopped.is_some() {
            return;
        }
        let needed = self.config.nodes - self.config.faulty - 1;
        let mut counts = BTreeMap::<u64, usize>::new();
        for round in self.half_steps.values().flat_map(BTreeMap::keys) {
            *counts.entry(*round).or_default() += 1;
        }
        let held = |round: &u64| counts.get(round).copied().unwrap_or(0);
        if held(&self.round) < needed {
            let newest = |least| counts.keys().copied().rfind(|round| held(round) >= least);
            let joined = newest(needed).or_else(|| newest(self.config.faulty + 1));
            let Some(round) = joined.filter(|round| *round > self.round) else { return };
            self.round = round;
            self.propose(session);
        }
        let round = self.round;
        if held(&round) < needed {
            return;
        }
        // Length and finiteness were checked on arrival.
        let of_round = self.half_steps.values().filter_map(|half_steps| half_steps.get(&round));
        let received: Vec<&[f64]> = of_round.take(needed).map(Vec::as_slice).collect();
        self.node.mix(&received);
        session.stats.exchanges += received.len() as u64;
        self.round = round + 1;
        self.sent = None;
        self.half_steps.values_mut().for_each(|steps| *steps = steps.split_off(&self.round));
        if self.round >= self.rounds() {
            session.stop(&VectorFrame::Done);
        }
    }
}
