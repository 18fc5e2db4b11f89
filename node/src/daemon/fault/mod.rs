//! Faults of this node, in runs whose manifest allows them.

pub(crate) mod socket_attack;

use std::sync::Arc;
use std::time::{Duration, Instant};

use libp2p::Multiaddr;
use rumormill::base::id::{NodeId, Origin};
use rumormill::base::sample::KeyedRng;
use rumormill::data::shard::Shards;
use rumormill::fault::value::{Attacker, Lie};
use rumormill::fault::value_attack::{SIMULATED_MAX, ValueAttack};
use rumormill::fault::wire::ProtocolAttack;
use rumormill::fault::{Fault, FaultKind};
use rumormill::subspace::job::SimulatedMember;
use tracing::warn;

use crate::config::fault::Lab;
use crate::daemon::Daemon;
use crate::daemon::fault::socket_attack::SocketAttack;
use crate::daemon::report::api::Answer;
use crate::daemon::setup::Peering;

/// How long a slow reader lets its neighbors wait for the next frame.
const SLOW_READ: Duration = Duration::from_secs(1);

/// How the node misbehaves now, and the parts that carry it out.
pub(super) struct Faults {
    pub(super) lab: Option<Lab>,
    pub(super) fault: Option<Fault>,
    pub(super) saboteur: Option<ProtocolAttack>,
    pub(super) socket_attack: Option<SocketAttack>,
    /// When a slow reader read last.
    pub(super) read_at: Instant,
}

impl Daemon {
    pub(super) fn set_fault(&mut self, fault: Option<Fault>) -> Answer {
        let refused = |reason: String| Answer::Refused { reason };
        if self.faults.lab.is_none() {
            return refused(
                "this run does not allow injected faults: its manifest says lab = false".into(),
            );
        }
        let before = std::mem::replace(&mut self.faults.fault, fault);
        match self.misbehave() {
            Ok(()) => Answer::Done,
            Err(reason) => {
                self.faults.fault = before;
                refused(reason)
            }
        }
    }

    /// Whether the node reads from the network now.
    pub(super) fn reads(&self) -> bool {
        let slow = self.faults.fault.is_some_and(|fault| fault.kind == FaultKind::SlowReader);
        !slow || self.faults.read_at.elapsed() >= SLOW_READ
    }

    /// The frames that are sent instead of the protocol's own.
    pub(super) fn frames(&mut self, to: NodeId, bytes: Vec<u8>) -> Vec<Vec<u8>> {
        let Some(saboteur) = &mut self.faults.saboteur else { return vec![bytes] };
        let roster = self.protocol.state().roster();
        let to = roster.origin(&to).map_or(0, Origin::index);
        let (me, chain) = (roster.origin(&self.protocol.id()), self.protocol.digest());
        saboteur.frames(me, to, &chain, bytes)
    }

    /// Makes the node misbehave as its fault says. Without a fault, the node behaves.
    pub(super) fn misbehave(&mut self) -> Result<(), String> {
        let (Some(lab), Some(fault)) = (&self.faults.lab, self.faults.fault) else {
            self.work.trainer.deceive(None);
            (self.faults.saboteur, self.faults.socket_attack) = (None, None);
            return Ok(());
        };
        let me = self.protocol.id();
        let manifest = self.protocol.manifest();
        let place = lab.colluders.iter().position(|node| *node == me).unwrap_or(0);
        let rng = |context| KeyedRng::from_seed(context, manifest.seed, place as u64);
        let value_attack = match fault.kind.is_value() {
            true => {
                let attacker =
                    Attacker::new(Lie::for_fault(fault, place), rng("rumormill v1 lies"));
                Some(self.value_attack(lab, attacker)?)
            }
            false => None,
        };
        let saboteur = (!fault.kind.is_value()).then(|| {
            let rng = rng("rumormill v1 saboteur");
            let run = self.protocol.rules().genesis_id;
            ProtocolAttack::new(fault.kind, manifest.clone(), run, self.keys.clone(), rng)
        });
        self.work.trainer.deceive(value_attack);
        self.faults.saboteur = saboteur;
        self.besiege();
        warn!(%fault, "this node misbehaves on request");
        Ok(())
    }

    pub(super) fn besiege(&mut self) {
        let targets: Vec<Multiaddr> = match &self.peers.neighbors {
            Peering::Only(neighbors) => neighbors.values().flatten().cloned().collect(),
            Peering::Found { addresses, .. } => addresses.clone(),
        };
        let kind = self.faults.fault.map(|fault| fault.kind);
        let manifest = self.protocol.manifest();
        self.faults.socket_attack =
            kind.and_then(|kind| SocketAttack::start(kind, manifest, &targets));
    }

    /// A lie, together with the honest nodes whose values it uses.
    fn value_attack(&self, lab: &Lab, attacker: Attacker) -> Result<ValueAttack, String> {
        let me = self.protocol.id();
        let roster = self.protocol.state().roster();
        let honest: Vec<(Origin, NodeId)> = roster
            .ids()
            .map(|(origin, id)| (origin, *id))
            .filter(|(_, id)| *id != me && !lab.colluders.contains(id))
            .collect();
        let founders = roster.len_at(rumormill::base::id::Height(0)).max(1);
        let shards = match (self.work.shards, attacker.lie.needs_crowd()) {
            (Shards::Public, _) | (_, false) => None,
            (shards, true) => {
                let seed = self.protocol.manifest().seed;
                let cut = shards.split(&self.work.labels, founders, seed);
                Some(cut.map_err(|error| error.to_string())?)
            }
        };
        let rows = |origin: Origin| {
            let shard = shards.as_ref()?.get(origin.index() % founders)?;
            Some(Arc::new(shard.clone()))
        };
        let simulated = honest.iter().take(SIMULATED_MAX);
        let simulated = simulated.map(|&(origin, id)| SimulatedMember { id, rows: rows(origin) });
        let flipped = match attacker.lie.kind {
            FaultKind::LabelFlip => Some(lab.flipped().map_err(|error| format!("{error:#}"))?),
            _ => None,
        };
        Ok(ValueAttack {
            attacker,
            simulated: simulated.collect(),
            honest: honest.len(),
            faulty: lab.colluders.len().max(1),
            rounds: self.protocol.manifest().rounds_total(),
            flipped,
            crowds: Arc::clone(&lab.crowds),
        })
    }
}
