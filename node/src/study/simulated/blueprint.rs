//! The description of a simulated run, from which its network is built.

use std::sync::Arc;

use anyhow::Result;
use rumormill::base::id::NodeId;
use rumormill::base::keys::Keys;
use rumormill::base::sample::KeyedRng;
use rumormill::base::time::Time;
use rumormill::fault::value::Lie;
use rumormill::fault::wire::ProtocolAttack;
use rumormill::protocol::{Config, GradientClock};
use rumormill::run::manifest::Manifest;
use rumormill_simulator::link::LinkModel;
use rumormill_simulator::network::Simulation;
use rumormill_simulator::trainer::{Auditors, LearningTask, ModelTrainer, NodeSpec};
use rumormill_topology::Topology;

use crate::config::emulation::Impairment;
use crate::jobs::local::plan::LocalPlan;

/// A simulated network with real models.
pub type Network = Simulation<ModelTrainer>;

/// The identity of a simulated node.
pub fn id(node: usize) -> NodeId {
    Keys::simulated(node as u64).id()
}

/// A simulated node.
pub struct Member {
    /// Its protocol's settings.
    pub config: Config,
    /// The training rows that it may use. `None` means all.
    pub rows: Option<Arc<Vec<u32>>>,
    /// How it lies or breaks the protocol, if it does.
    pub lie: Option<Lie>,
}

/// A simulated run before it starts.
pub struct Blueprint {
    /// The run. Its seed decides everything random.
    pub manifest: Manifest,
    /// The model, its data and its first weights.
    pub task: LearningTask,
    /// Which nodes are neighbors.
    pub topology: Topology,
    /// The usual link. An edge adds its own delay, and can have its own loss.
    pub link: LinkModel,
    /// The nodes, in the topology's order.
    pub members: Vec<Member>,
    /// How the faulty ones audit.
    pub auditors: Auditors,
}

impl Blueprint {
    /// That of a plan of `local` whose nodes have the identities of [`id`].
    pub(super) fn of(plan: &LocalPlan) -> Result<Blueprint> {
        let run = &plan.prepared;
        let nodes = plan.topology.node_count();
        let split = || run.shards.split(&run.labels(), nodes, run.manifest.seed);
        let shards = run.shards.are_dealt().then(split).transpose()?;
        let member = |(node, mut config): (usize, Config)| {
            // The share of nodes that probe follows from this machine's cores. Here, each has its own.
            if let GradientClock::Share(_) = config.clock {
                config.clock = GradientClock::of(run.manifest.method);
            }
            let place = plan.liars.range(..node).count();
            Member {
                config,
                rows: shards.as_ref().map(|shards| Arc::new(shards[node].clone())),
                lie: plan.fault(node).map(|fault| Lie::for_fault(fault, place)),
            }
        };
        let configs = plan.configs(&(0..nodes).map(id).collect::<Vec<_>>());
        Ok(Blueprint {
            manifest: run.manifest.clone(),
            task: LearningTask {
                objective: Arc::clone(run.task.objective()?),
                flipped: None,
                population: run.task.population,
                base: run.task.base.clone(),
            },
            topology: plan.topology.clone(),
            link: LinkModel::default(),
            members: configs.into_iter().enumerate().map(member).collect(),
            auditors: Auditors::Honest,
        })
    }

    /// Its network. No node has started yet.
    pub fn network(self) -> Network {
        let Blueprint { manifest, task, topology, link, members, auditors } = self;
        let seed = manifest.seed;
        let spec = |(node, member): (usize, &Member)| NodeSpec {
            id: id(node),
            rows: member.rows.clone(),
            lie: member.lie,
        };
        let specs = members.iter().enumerate().map(spec).collect();
        let trainer = ModelTrainer::new(&manifest, task, specs, auditors, seed);
        let configs = members.iter().map(|member| member.config.clone()).collect();
        let mut network = Simulation::new(
            manifest.clone(),
            configs,
            topology.ends(),
            link.clone(),
            seed,
            trainer,
        );
        for edge in topology.edges() {
            if let Some(own) = Impairment::of(edge) {
                let latency = link.latency + Time::from_secs_f64(own.latency.as_secs_f64());
                let model = LinkModel { latency, loss: own.loss.max(link.loss), ..link.clone() };
                network.links.edges.insert((edge.a, edge.b), model);
            }
        }
        for (index, (node, member)) in (0..).zip(network.nodes.iter_mut().zip(members)) {
            if let Some(Lie { kind, .. }) = member.lie.filter(|lie| !lie.kind.is_value()) {
                let rng = KeyedRng::from_seed("rumormill v1 simulated saboteur", seed, index);
                let keys = Keys::simulated(index);
                node.saboteur =
                    Some(ProtocolAttack::new(kind, manifest.clone(), manifest.run_id(), keys, rng));
            }
        }
        network
    }
}
