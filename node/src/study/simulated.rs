//! Runs a plan of `local` in the simulator. The protocol and the learners are the daemon's own.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use rumormill::base::id::NodeId;
use rumormill::base::keys::Keys;
use rumormill::base::sample::KeyedRng;
use rumormill::base::time::Time;
use rumormill::fault::FaultKind;
use rumormill::fault::value::Lie;
use rumormill::fault::wire::ProtocolAttack;
use rumormill::model::objective::{Scratch, Split};
use rumormill::protocol::{GradientClock, Input};
use rumormill::spsa::size::modelled_row_s;
use rumormill_simulator::link::LinkModel;
use rumormill_simulator::network::Simulation;
use rumormill_simulator::trainer::{Auditors, LearningTask, ModelTrainer, NodeSpec};

use super::outage::{Outage, Schedule};
use crate::config::emulation::Impairment;
use crate::daemon::report::standstill::Standstill;
use crate::daemon::report::treatment::Observer;
use crate::description::Timing;
use crate::jobs::local::links::standstill_limit;
use crate::jobs::local::plan::LocalPlan;
use crate::prepare::lab::Lab;
use crate::verdict::outcome::{End, Outcome, worst};
use crate::verdict::spent::Spent;

/// A simulated network with real models.
pub type Network = Simulation<ModelTrainer>;

/// The simulated time between two looks at the nodes: usually, and with the short rounds of SPSA.
const SLICE: Time = Time::from_millis(100);
const SPSA_SLICE: Time = Time::from_millis(10);

/// The least simulated seconds without progress after which a run has stalled.
const STANDSTILL_S: f64 = 120.0;

/// A simulated gradient takes less than this number of seconds.
const STEP_S: f64 = 0.2;

/// A curve has about this number of points.
const CURVE_POINTS: u64 = 25;

/// The identity of a simulated node.
pub fn id(node: usize) -> NodeId {
    Keys::simulated(node as u64).id()
}

/// Runs a plan to its end, or until it `is_stopped`.
///
/// # Errors
/// Those of [`network`].
pub fn run(plan: &LocalPlan, is_stopped: &dyn Fn() -> bool) -> Result<Outcome> {
    run_with(plan, &[], None, is_stopped)
}

/// Runs a plan with these `outages`. Each node can `upload` this number of bytes per second.
pub(super) fn run_with(
    plan: &LocalPlan,
    outages: &[Outage],
    upload: Option<f64>,
    is_stopped: &dyn Fn() -> bool,
) -> Result<Outcome> {
    let manifest = &plan.prepared.manifest;
    let round_s = match manifest.time_limit_s() {
        Some(limit_s) if manifest.costly().is_some() => limit_s / manifest.planned_rounds() as f64,
        _ => STEP_S * f64::from(manifest.local_steps()),
    };
    let limit = standstill_limit(&plan.args, &plan.topology, round_s, STANDSTILL_S);
    let mut network = network_with(plan, |network| {
        // A node that returns reads its log.
        network.keeps_logs = !outages.is_empty();
        let links = &mut network.links;
        for link in links.edges.values_mut().chain([&mut links.model]) {
            link.upload = upload.unwrap_or(link.upload);
        }
    })?;
    Ok(follow(&mut network, &plan.honest(), Schedule::new(outages), limit, is_stopped))
}

/// The started network of a plan whose nodes have the identities of [`id`].
///
/// # Errors
/// The plan has scripts, or its rows cannot be dealt to its nodes.
pub fn network(plan: &LocalPlan) -> Result<Network> {
    network_with(plan, |_| {})
}

/// Like [`network`], but `change` gets the network before its nodes start.
///
/// # Errors
/// Those of [`network`].
pub fn network_with(plan: &LocalPlan, change: impl FnOnce(&mut Network)) -> Result<Network> {
    let manifest = &plan.prepared.manifest;
    let mut configs = plan.configs(&Vec::from_iter((0..plan.topology.node_count()).map(id)));
    for config in &mut configs {
        // The share of nodes that probe follows from this machine's cores. Here, each has its own.
        if let GradientClock::Share(_) = config.clock {
            config.clock = GradientClock::of(manifest.method);
        }
    }
    let edges = plan.topology.ends();
    let usual = LinkModel::default();
    let mut network = Simulation::new(
        manifest.clone(),
        configs,
        edges,
        usual.clone(),
        manifest.seed,
        trainer(plan)?,
    );
    network.keeps_logs = false;
    if let Timing::Simulated(cost) = plan.args.run.timing {
        for node in &mut network.nodes {
            node.row_time = Some(Time::from_secs_f64(cost.row_s));
        }
    } else if let Some(row_s) =
        manifest.spsa.and(modelled_row_s(&**plan.prepared.task.objective()?))
    {
        for node in &mut network.nodes {
            node.pass_time = Time::from_secs_f64(row_s * f64::from(manifest.batch.div_ceil(4)));
        }
    }
    for edge in plan.topology.edges() {
        if let Some(Impairment { latency, loss }) = Impairment::of(edge) {
            let latency = usual.latency + Time::from_secs_f64(latency.as_secs_f64());
            network
                .links
                .edges
                .insert((edge.a, edge.b), LinkModel { latency, loss, ..usual.clone() });
        }
    }
    for (&node, attack) in &plan.liars {
        sabotage(&mut network, node, attack.fault().kind);
    }
    change(&mut network);
    network.start_all();
    for &node in &plan.abstaining {
        network.handle(node, Input::Follow(true));
    }
    Ok(network)
}

/// Lets a node break the protocol, if its fault is of that kind.
pub fn sabotage(network: &mut Network, node: usize, kind: FaultKind) {
    let manifest = &network.manifest;
    let rng = KeyedRng::from_seed("rumormill v1 simulated saboteur", manifest.seed, node as u64);
    let keys = Keys::simulated(node as u64);
    network.nodes[node].saboteur = (!kind.is_value())
        .then(|| ProtocolAttack::new(kind, manifest.clone(), manifest.run_id(), keys, rng));
}

fn trainer(plan: &LocalPlan) -> Result<ModelTrainer> {
    let run = &plan.prepared;
    let nodes = plan.topology.node_count();
    let seed = run.manifest.seed;
    let shards =
        run.shards.are_dealt().then(|| run.shards.split(&run.labels(), nodes, seed)).transpose()?;
    let spec = |node: usize| NodeSpec {
        id: id(node),
        rows: shards.as_ref().map(|shards| Arc::new(shards[node].clone())),
        lie: plan.fault(node).map(|fault| Lie::for_fault(fault, plan.liars.range(..node).count())),
    };
    let task = LearningTask {
        objective: Arc::clone(run.task.objective()?),
        flipped: None,
        population: run.task.population,
        base: run.task.base.clone(),
    };
    let specs = (0..nodes).map(spec).collect();
    let mut trainer = ModelTrainer::new(&run.manifest, task, specs, Auditors::Honest, seed);
    for (node, member) in plan.members()?.iter().enumerate() {
        trainer.give_rows(node, Arc::clone(member.task.objective()?), member.task.population);
        if plan.fault(node).is_some_and(|fault| fault.kind.flips_labels()) {
            trainer.give_flipped(node, Lab::new(member, Vec::new()).flipped()?);
        }
    }
    for (&node, attack) in &plan.own_attacks {
        trainer.give_attack(node, Arc::clone(attack));
    }
    Ok(trainer)
}

/// Runs a network until each `honest` node has finished, or has made no progress for the `limit`.
pub fn observe(
    network: &mut Network,
    honest: &[usize],
    limit: Duration,
    is_stopped: &dyn Fn() -> bool,
) -> Outcome {
    follow(network, honest, Schedule::new(&[]), limit, is_stopped)
}

fn follow(
    network: &mut Network,
    honest: &[usize],
    mut outages: Schedule<'_>,
    limit: Duration,
    is_stopped: &dyn Fn() -> bool,
) -> Outcome {
    let mut scratch = Scratch::default();
    let mut score = |network: &Network, node: usize| {
        let trainer = &network.trainer;
        worst([trainer
            .subject()
            .objective
            .quality(trainer.state(node), Split::Test, &mut scratch)
            .accuracy])
    };
    let mut standstills = Vec::from_iter(network.nodes.iter().map(|_| Standstill::new(limit)));
    let mut observer = Observer::default();
    let mut curve = vec![(0_u64, score(network, honest[0]))];
    let mut spent = vec![Spent::default()];
    let mut meter = Meter::default();
    let usual_slice = if network.manifest.spsa.is_some() { SPSA_SLICE } else { SLICE };
    let slice = usual_slice.max(network.nodes[0].row_time.unwrap_or_default());
    let mut until = Time::ZERO;
    loop {
        if is_stopped() {
            return Outcome { end: End::Stopped, ..Outcome::default() };
        }
        until = until + slice;
        network.run(until);
        let up = Vec::from_iter(
            honest.iter().copied().filter(|&node| network.nodes[node].protocol.is_some()),
        );
        let mut goes_on = network.is_planned();
        if goes_on {
            // A standstill counts only after the last node has returned.
            for standstill in &mut standstills {
                standstill.begin_anew(Duration::from_nanos(until.0));
            }
        }
        let Some(&first) = up.first() else {
            if goes_on {
                continue;
            }
            return Outcome { end: End::Stalled, ..Outcome::default() };
        };
        for &node in &up {
            let own = network.protocol(node);
            let has_stalled = standstills[node].has_stalled(own, Duration::from_nanos(until.0));
            goes_on |= !(own.is_finished() || has_stalled);
        }
        let witness = network.protocol(first);
        observer.observe(witness);
        let rounds = witness.training().round().0;
        let mut all = witness.state().rounds(&network.manifest);
        if network.manifest.costly().is_some() {
            all = all.min(network.manifest.planned_rounds());
        }
        let stride = all.div_ceil(CURVE_POINTS);
        if !goes_on || rounds >= (curve[curve.len() - 1].0 + 1).next_multiple_of(stride.max(1)) {
            curve.pop_if(|(last, _)| *last == rounds);
            spent.truncate(curve.len());
            curve.push((rounds, score(network, first)));
            spent.push(meter.read(network, until));
        }
        if !goes_on {
            let score = worst(up.iter().map(|&node| score(network, node)));
            return Outcome {
                end: end(network, &up),
                rounds,
                score,
                curve,
                spent,
                members: observer.treatments(witness),
            };
        }
        outages.advance(network, rounds, all);
    }
}

/// Adds up what the nodes have spent. A node that returns from a crash counts from zero.
#[derive(Default)]
struct Meter {
    /// What each node has counted at the last reading.
    counted: BTreeMap<usize, u64>,
    exchanges: u64,
}

impl Meter {
    fn read(&mut self, network: &Network, now: Time) -> Spent {
        for (index, node) in network.nodes.iter().enumerate() {
            let counted = node.protocol.as_ref().map_or(0, |protocol| protocol.stats().exchanges);
            let before = self.counted.insert(index, counted).unwrap_or(0);
            self.exchanges += counted.checked_sub(before).unwrap_or(counted);
        }
        let nodes = network.nodes.len() as f64;
        Spent {
            seconds: now.as_secs_f64(),
            bytes: network.links.bytes as f64 / nodes,
            exchanges: self.exchanges as f64 / nodes,
        }
    }
}

fn end(network: &Network, honest: &[usize]) -> End {
    let result = |node: usize| (network.protocol(node).digest(), network.trainer.state(node));
    if honest.iter().any(|&node| !network.protocol(node).is_finished()) {
        End::Stalled
    } else if honest.iter().any(|&node| result(node) != result(honest[0])) {
        End::Split
    } else if network.trainer.is_out_of_range(honest[0]) {
        End::Diverged
    } else {
        End::Finished
    }
}
