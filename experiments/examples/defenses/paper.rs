//! MoNNA as its paper has it, on one-byte gradients.
//!
//! Each node keeps a model of its own. It probes there, steps along the momentum of its decoded bytes, and
//! averages the `n − 2f` nearest of `n − f` models. Those are its own, all liars', and random honest ones.
//! So nodes would have to send whole models. There is no network here, and no record is late.
//!
//! A liar starts from the mean honest model, and steps along the momentum of its lies.

use anyhow::Result;
use rumormill::base::id::{Origin, Round};
use rumormill::base::sample::KeyedRng;
use rumormill::baselines::model::{VectorModel, narrow};
use rumormill::baselines::monna::{Config, Node, average};
use rumormill::model::params::State;
use rumormill::spsa::deal::Deal;
use rumormill::spsa::lb8;
use rumormill::spsa::probe::Directions;
use rumormill::spsa::size::RoundPlan;
use rumormill::subspace::job::Assignment;
use rumormill::subspace::projected_gradient::Gradient;
use rumormill_node::LocalPlan;
use rumormill_node::study::simulated::{self, Network};
use rumormill_simulator::network::Trainer;

/// The momentum factor and the learning rate. The latter falls to zero in the last third of the run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    pub(crate) beta: f64,
    pub(crate) step: f64,
}

/// The score of the worst honest node.
pub(crate) fn score(plan: &LocalPlan, Settings { beta, step }: Settings) -> Result<f64> {
    let mut network = simulated::network(plan)?;
    let manifest = &plan.prepared.manifest;
    let count = network.nodes.len();
    let faulty = manifest.faulty_of(count);
    let liars = Vec::from_iter(plan.liars.keys().copied());
    let mut honest = plan.honest();
    honest.retain(|node| !plan.abstaining.contains(node));

    let base = Vec::from_iter(network.trainer.state(0).to_vec().into_iter().map(f64::from));
    let mut nodes = vec![Node::new(Config { nodes: count, faulty, beta }, base.clone())?; count];
    let mut rng = KeyedRng::from_seed("rumormill v25 received models", manifest.seed, 0);
    let mut mean = base;
    for round in 0..manifest.rounds {
        average(honest.iter().map(|&node| nodes[node].x()), &mut mean);
        let left = 1.0 - round as f64 / manifest.rounds as f64;
        for &node in honest.iter().chain(&liars) {
            if liars.contains(&node) {
                nodes[node].replace(&mean);
            }
            let gradient = probed_gradient(&mut network, node, nodes[node].x(), Round(round))?;
            nodes[node].on_gradient(&gradient, step * (3.0 * left).min(1.0))?;
        }
        let sent = Vec::from_iter(nodes.iter().map(|node| node.x().to_vec()));
        for &node in &honest {
            let mut others = honest.clone();
            others.retain(|other| *other != node);
            rng.shuffle(&mut others);
            let received = liars.iter().chain(&others).take(count - faulty - 1);
            nodes[node].mix(&Vec::from_iter(received.map(|&other| &sent[other][..])));
        }
    }
    let mut model = VectorModel::new(&*network.trainer.subject().objective);
    let scores = honest.iter().map(|&node| model.evaluate(&narrow(nodes[node].x())).accuracy);
    Ok(scores.fold(f64::INFINITY, f64::min))
}

/// A node's estimate of the gradient at `weights`, from the bytes that it would send in a round of SPSA.
fn probed_gradient(
    network: &mut Network,
    node: usize,
    weights: &[f64],
    round: Round,
) -> Result<Vec<f64>> {
    let manifest = &network.manifest;
    let count = network.nodes.len();
    let plan = RoundPlan::new(manifest, count, None).expect("the run has SPSA");
    let members = Vec::from_iter((0..count as u16).map(Origin));
    let deal = Deal::new(plan.table, &manifest.draws(), round, count, &members);
    let slots = deal.assignment(members[node]).collect();
    let assignment = Assignment {
        spsa_rows: Some(plan.rows),
        ..Assignment::new(round, slots, simulated::id(node), Gradient::Probe)
    };
    let trainer = &mut network.trainer;
    trainer
        .replace(node, State::from_base(trainer.subject().objective.tensors(), narrow(weights))?);
    let measured = trainer.measure(node, &assignment);
    let exponent = lb8::scale_exponent(&mut measured.clone()).unwrap_or(0);
    let decoded =
        |value: &f64| lb8::decode(lb8::encode(*value, exponent), exponent).map_or(0.0, f64::from);
    let values = Vec::from_iter(measured.iter().map(decoded));
    let directions = Directions { basis: &manifest.basis(), round, slots: &assignment.slots };
    let sum = directions.lift(&values, weights.len());
    Ok(sum.into_iter().map(|value| f64::from(value) / values.len() as f64).collect())
}
