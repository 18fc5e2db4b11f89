//! Faults of this node, in runs whose manifest allows them.

pub(crate) mod links;
pub(crate) mod socket_attack;

use std::sync::Arc;
use std::time::{Duration, Instant};

use libp2p::Multiaddr;
use rumormill::base::id::{NodeId, Origin};
use rumormill::base::keys::Keys;
use rumormill::base::sample::KeyedRng;
use rumormill::data::shard::Shards;
use rumormill::fault::own::Sight;
use rumormill::fault::value::{Attacker, Lie};
use rumormill::fault::value_attack::{SIMULATED_MAX, ValueAttack};
use rumormill::fault::wire::ProtocolAttack;
use rumormill::fault::{Fault, FaultKind};
use rumormill::learner::Learner;
use rumormill::protocol::Protocol;
use rumormill::protocol::message::Response;
use rumormill::sparse::job::{Job, Trained};
use rumormill::sparse::member::Member;
use rumormill::spsa::monna::job::JudgingJob;
use rumormill::spsa::monna::opinion::Opinions;
use rumormill::subspace::job::{Assignment, SimulatedMember};
use tracing::warn;

use crate::daemon::compute::Compute;
use crate::daemon::compute::trainer::Measurement;
use crate::daemon::fault::socket_attack::SocketAttack;
use crate::daemon::peers::{Peering, Peers};
use crate::prepare::lab::{Lab, fits};

/// How long a slow reader lets its neighbors wait for the next frame.
const SLOW_READ: Duration = Duration::from_secs(1);

/// How the node misbehaves now, and the parts that carry it out.
pub(crate) struct Faults {
    keys: Keys,
    /// What the log calls this node.
    name: String,
    lab: Option<Lab>,
    pub(super) fault: Option<Fault>,
    /// The fault that the log has named last.
    logged: Option<Fault>,
    pub(super) saboteur: Option<ProtocolAttack>,
    socket_attack: Option<SocketAttack>,
    /// How it lies about the calls of a search.
    caller: Option<Attacker>,
    /// When a slow reader read last.
    pub(super) read_at: Instant,
}

impl Faults {
    pub(super) fn new(lab: Option<Lab>, keys: Keys, name: String) -> Faults {
        let fault = lab.as_ref().and_then(|lab| lab.fault);
        let read_at = Instant::now();
        Faults {
            keys,
            name,
            lab,
            fault,
            logged: None,
            saboteur: None,
            socket_attack: None,
            caller: None,
            read_at,
        }
    }

    pub(crate) fn set_fault(
        &mut self,
        protocol: &Protocol,
        compute: &Compute,
        peers: &Peers,
        fault: Option<Fault>,
    ) -> Result<(), String> {
        if self.lab.is_none() {
            return Err(
                "this run does not allow injected faults: its manifest says lab = false".into()
            );
        }
        let before = (std::mem::replace(&mut self.fault, fault), self.lab.clone());
        if let Some(lab) = &mut self.lab {
            lab.own_attack = None;
        }
        self.misbehave(protocol, compute, peers).inspect_err(|_| (self.fault, self.lab) = before)
    }

    /// Fails if a user's attack has failed.
    pub(crate) fn works(&self) -> Result<(), String> {
        let function = self.lab.as_ref().and_then(|lab| lab.function.as_ref());
        function.and_then(|function| function.failure()).map_or(Ok(()), Err)
    }

    /// Whether the node reads from the network now.
    pub(crate) fn reads(&self) -> bool {
        let slow = self.fault.is_some_and(|fault| fault.kind == FaultKind::SlowReader);
        !slow || self.read_at.elapsed() >= SLOW_READ
    }

    /// The frames that are sent instead of the protocol's own.
    pub(crate) fn frames(
        &mut self,
        protocol: &Protocol,
        to: NodeId,
        bytes: Vec<u8>,
    ) -> Vec<Vec<u8>> {
        let Some(saboteur) = &mut self.saboteur else { return vec![bytes] };
        let roster = protocol.state().roster();
        let to = roster.origin(&to).map_or(0, Origin::index);
        let (me, chain) = (roster.origin(&protocol.id()), protocol.digest());
        saboteur.frames(me, to, &chain, bytes)
    }

    /// The answer that is sent instead of the true one.
    pub(crate) fn falsify(&mut self, response: Response) -> Response {
        match (&mut self.saboteur, response) {
            (Some(saboteur), history @ (Response::History(_) | Response::JudgedHistory(_))) => {
                Response::of_heights(saboteur.history(history.into_heights()))
            }
            (Some(saboteur), Response::Checkpoint { total, bytes }) => {
                Response::Checkpoint { total, bytes: saboteur.checkpoint(bytes) }
            }
            (_, response) => response,
        }
    }

    /// Makes the node misbehave as its fault says. Without a fault, the node behaves.
    pub(crate) fn misbehave(
        &mut self,
        protocol: &Protocol,
        compute: &Compute,
        peers: &Peers,
    ) -> Result<(), String> {
        let (Some(lab), Some(fault)) = (&self.lab, self.fault) else {
            compute.trainer.measure_with(None);
            (self.logged, self.saboteur, self.socket_attack) = (None, None, None);
            self.caller = None;
            return Ok(());
        };
        let me = protocol.id();
        let manifest = protocol.manifest();
        fits(fault, manifest)?;
        let place = lab.colluders.iter().position(|node| *node == me).unwrap_or(0);
        let rng = |context| KeyedRng::from_seed(context, manifest.seed, place as u64);
        let value_attack = match fault.kind.is_value() {
            true => {
                let attacker =
                    Attacker::new(Lie::for_fault(fault, place), rng("rumormill v1 lies"));
                Some(self.value_attack(protocol, compute, lab, attacker)?)
            }
            false => None,
        };
        self.caller = value_attack.as_ref().map(|attack| attack.attacker.clone());
        let saboteur = (!fault.kind.is_value()).then(|| {
            let rng = rng("rumormill v1 saboteur");
            let run = protocol.rules().genesis_id;
            ProtocolAttack::new(fault.kind, manifest.clone(), run, self.keys.clone(), rng)
        });
        compute
            .trainer
            .measure_with(value_attack.map(|attack| Box::new(attack) as Box<dyn Measurement>));
        let what = match (&lab.own_attack, &lab.function) {
            (Some(_), Some(function)) => function.name.clone(),
            _ => fault.to_string(),
        };
        self.saboteur = saboteur;
        self.besiege(protocol, peers);
        if self.logged.replace(fault) != Some(fault) {
            warn!("{} misbehaves on request: {what}", self.name);
        }
        Ok(())
    }

    /// The value that the node sends for a call of a search.
    pub(crate) fn tell_call(&mut self, job: &rumormill::search::Job, value: f64) -> f64 {
        self.caller.as_mut().map_or(value, |liar| liar.tell_call(job, value))
    }

    pub(crate) fn besiege(&mut self, protocol: &Protocol, peers: &Peers) {
        let targets: Vec<Multiaddr> = match &peers.neighbors {
            Peering::Only(neighbors) => neighbors.values().flatten().cloned().collect(),
            Peering::Found { addresses, .. } => addresses.clone(),
        };
        let kind = self.fault.map(|fault| fault.kind);
        let manifest = protocol.manifest();
        self.socket_attack = kind.and_then(|kind| SocketAttack::start(kind, manifest, &targets));
    }

    /// A lie, together with the honest nodes whose values it uses.
    fn value_attack(
        &self,
        protocol: &Protocol,
        compute: &Compute,
        lab: &Lab,
        attacker: Attacker,
    ) -> Result<ValueAttack, String> {
        let me = protocol.id();
        let roster = protocol.state().roster();
        let honest: Vec<(Origin, NodeId)> = roster
            .ids()
            .map(|(origin, id)| (origin, *id))
            .filter(|(_, id)| *id != me && !lab.colluders.contains(id))
            .collect();
        let founders = roster.len_at(rumormill::base::id::Height(0)).max(1);
        let shards = match (compute.shards, attacker.lie.needs_crowd()) {
            (Shards::Public | Shards::Own, _) | (_, false) => None,
            (shards, true) => {
                let seed = protocol.manifest().seed;
                let cut = shards.split(&compute.labels, founders, seed);
                Some(cut.map_err(|error| error.to_string())?)
            }
        };
        let rows = |origin: Origin| {
            let shard = shards.as_ref()?.get(origin.index() % founders)?;
            Some(Arc::new(shard.clone()))
        };
        let is_cheap = protocol.manifest().spsa.is_some() && lab.spec.is_built_in();
        let count = if lab.own_attack.is_some() || is_cheap { honest.len() } else { SIMULATED_MAX };
        let member = |&(origin, id)| SimulatedMember { id, rows: rows(origin), objective: None };
        let simulated = honest.iter().take(count).map(member);
        let flipped = attacker.lie.kind.flips_labels().then(|| lab.flipped()).transpose();
        let flipped = flipped.map_err(|error| format!("{error:#}"))?;
        Ok(ValueAttack {
            attacker,
            simulated: simulated.collect(),
            honest: honest.len(),
            faulty: lab.colluders.len().max(1),
            sight: Sight::first(protocol.manifest()),
            flipped,
            crowds: Arc::clone(&lab.crowds),
            own: lab.own_attack.clone(),
        })
    }
}

impl Measurement for ValueAttack {
    fn measure(&mut self, learner: &mut Learner, assignment: &Assignment) -> Vec<f64> {
        ValueAttack::measure(self, learner, assignment)
    }

    fn observe(&mut self, sight: Sight) {
        self.sight = sight;
    }

    fn judge(&mut self, learner: &mut Learner, job: &JudgingJob) -> Opinions {
        ValueAttack::judge(self, learner, job)
    }

    fn train(&mut self, learner: &mut Learner, job: &Job) -> Trained {
        ValueAttack::train(self, learner, job)
    }

    fn train_ahead(&mut self, learner: &mut Learner) -> bool {
        ValueAttack::train_ahead(self, learner)
    }

    /// The node does not know the residuals of honest members, so its own stands for them.
    fn forge(&mut self, member: &Member, job: &Job, trained: &mut Trained) {
        ValueAttack::forge(self, member, job, &[], trained);
    }
}
