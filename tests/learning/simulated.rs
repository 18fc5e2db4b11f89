//! Plays the plan of `rumormill local` in the simulator.

use std::sync::Arc;

use rumormill::base::id::NodeId;
use rumormill::base::keys::Keys;
use rumormill::base::time::Time;
use rumormill::fault::value::Lie;
use rumormill::model::objective::{Scratch, Split};
use rumormill::protocol::GradientClock;
use rumormill_node::LocalPlan;
use rumormill_simulator::link::LinkModel;
use rumormill_simulator::network::Simulation;
use rumormill_simulator::trainer::{Auditors, LearningTask, ModelTrainer, NodeSpec};

use crate::support::{Home, text};

/// A run that has not ended after an hour of simulated time stands still.
const LIMIT: Time = Time::from_millis(3_600_000);

/// How a run has ended at its first node.
#[derive(Debug, PartialEq)]
pub(crate) struct Learned {
    /// Accuracy or R² on the held-out rows.
    pub(crate) accuracy: f64,
    pub(crate) loss: f64,
    pub(crate) rollbacks: u32,
    /// Whether early stopping has returned to an earlier model.
    pub(crate) has_earlier_best: bool,
    /// The nodes that audits have excluded.
    pub(crate) excluded: Vec<usize>,
}

fn id(node: usize) -> NodeId {
    Keys::simulated(node as u64).id()
}

/// Runs `local` with these flags, which may name files of `home`. The honest nodes must end with
/// one model.
pub(crate) fn simulate(home: &Home, flags: &str) -> Learned {
    let with_path = |word: &str| match home.path(word) {
        path if path.exists() => text(&path).to_owned(),
        _ => word.to_owned(),
    };
    let words = Vec::from_iter(flags.split_whitespace().map(with_path));
    let plan = LocalPlan::from_flags(&words, id, &[]).expect(flags);
    let mut network = network(&plan);
    network.start_all();
    assert!(network.run(LIMIT), "{flags}: {}", network.protocol(0).missing());
    let model = network.trainer.state(0);
    for (node, fault) in plan.faults.iter().enumerate() {
        assert!(fault.is_some() || network.trainer.state(node) == model, "{flags}: node {node}");
    }
    let objective = plan.prepared.task.objective().unwrap();
    let quality = objective.quality(model, Split::Test, &mut Scratch::default());
    let state = network.protocol(0).state();
    Learned {
        accuracy: quality.accuracy,
        loss: quality.loss,
        rollbacks: state.guard().map_or(0, |guard| guard.rollbacks()),
        has_earlier_best: state.best_round(&network.manifest).is_some(),
        excluded: state.excluded().keys().map(|origin| origin.index()).collect(),
    }
}

fn network(plan: &LocalPlan) -> Simulation<ModelTrainer> {
    let manifest = plan.prepared.manifest.clone();
    let mut configs = plan.configs(&Vec::from_iter((0..plan.faults.len()).map(id)));
    for config in &mut configs {
        // The share of nodes that probe follows from this machine's cores. Here, each has its own.
        if let GradientClock::Share(_) = config.clock {
            config.clock = GradientClock::of(manifest.method);
        }
    }
    let seed = manifest.seed;
    let edges = plan.topology.ends();
    Simulation::new(manifest, configs, edges, LinkModel::default(), seed, trainer(plan))
}

fn trainer(plan: &LocalPlan) -> ModelTrainer {
    let run = &plan.prepared;
    let nodes = plan.faults.len();
    let seed = run.manifest.seed;
    let shards =
        run.shards.are_dealt().then(|| run.shards.split(&run.labels(), nodes, seed).unwrap());
    let spec = |node: usize| NodeSpec {
        id: id(node),
        rows: shards.as_ref().map(|shards| Arc::new(shards[node].clone())),
        lie: plan.faults[node].map(|fault| Lie::new(fault.kind, fault.factor)),
    };
    let task = LearningTask {
        objective: Arc::clone(run.task.objective().unwrap()),
        flipped: None,
        population: run.task.population,
        base: run.task.base.clone(),
    };
    let specs = (0..nodes).map(spec).collect();
    let mut trainer = ModelTrainer::new(&run.manifest, task, specs, Auditors::Honest, seed);
    for (node, member) in plan.members().unwrap().iter().enumerate() {
        let objective = Arc::clone(member.task.objective().unwrap());
        trainer.give_rows(node, objective, member.task.population);
    }
    trainer
}

#[test]
fn a_seed_repeats_a_run_and_another_one_does_not() {
    for method in ["spsa", "subspace", "sparse"] {
        let flags =
            format!("--nodes 3 --data clean.csv --model mlp:4 --rounds 40 --method {method}");
        let [first, again, other] =
            [1, 1, 2].map(|seed| simulate(&Home::new(), &format!("{flags} --seed {seed}")));
        assert_eq!(first, again, "{method}");
        assert_ne!(first, other, "{method}");
    }
}
