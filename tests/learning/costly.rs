//! Runs whose forward passes are costly.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use rumormill::base::time::Time;
use rumormill::model::objective::{Evaluation, Objective, Scratch, Split, TensorSpec};
use rumormill::model::params::{End, State};
use rumormill::spsa::costly::CallCost;
use rumormill_node::LocalPlan;
use rumormill_node::prepare::prepared::Prepared;
use rumormill_node::study::simulated::{Network, network, network_with};
use rumormill_simulator::network::Action;

use super::spsa::{accuracy, plan};
use crate::library::Regression;

const ROW_S: f64 = 0.01;
const SECONDS: f64 = 60.0;

/// How a run has ended.
#[derive(Debug)]
struct Ended {
    /// It is about 1 at first.
    loss: f64,
    seconds: f64,
    /// The part of that time in which the first member has computed.
    busy: f64,
}

fn regression(members: usize) -> LocalPlan {
    let mut plan = plan(&format!("--nodes {members} --family complete --model softmax --rounds 8"));
    let founders = plan.prepared.manifest.founders.clone();
    plan.prepared = Prepared::of_loss(Regression::new(), founders, 1).unwrap();
    plan.prepared.pretend_cost(CallCost { call_s: 0.0, row_s: ROW_S }, SECONDS).unwrap();
    plan
}

/// The network after a run whose rows take `ROW_S` each.
fn finished(plan: &LocalPlan) -> Network {
    let pass_s = ROW_S * f64::from(plan.prepared.manifest.batch / 4);
    let mut network = network_with(plan, |network| {
        for node in &mut network.nodes {
            node.pass_time = Time::from_secs_f64(pass_s);
        }
    })
    .unwrap();
    assert!(network.run(Time::from_millis(3_600_000)), "{}", network.protocol(0).missing());
    network
}

fn run(members: usize) -> Ended {
    let network = finished(&regression(members));
    let seconds = network.now.as_secs_f64();
    let busy = network.nodes[0].worked.as_secs_f64() / seconds;
    Ended { loss: -accuracy(&network), seconds, busy }
}

#[test]
fn each_member_uses_the_runs_time_and_more_members_learn_more() {
    let [two, eight] = [2, 8].map(run);
    for ended in [&two, &eight] {
        assert!((0.9 * SECONDS..1.1 * SECONDS).contains(&ended.seconds), "{ended:?}");
        assert!(ended.busy > 0.85, "{ended:?}");
    }
    assert!(two.loss < 0.1 && eight.loss < 0.7 * two.loss, "{two:?} {eight:?}");
}

/// The factor by which these members raise a learning rate that is far too low.
fn raised(members: usize) -> f64 {
    let mut plan = regression(members);
    let manifest = &mut plan.prepared.manifest;
    // The defense takes this for a large model with few probes.
    manifest.subspace.parameters = 1 << 16;
    let first = manifest.first_learning_rate() / 16.0;
    manifest.set_first_learning_rate(first);
    finished(&plan).protocol(0).learning_rate() / first
}

#[test]
fn distance_raises_the_learning_rate_only_if_no_unseen_liar_could_feign_it() {
    let [without_liars, with_few_probes] = [3, 7].map(raised);
    assert!(without_liars > 3.0 && with_few_probes < 1.5, "{without_liars} {with_few_probes}");
}

/// A model that notes the rows on which it is probed.
struct Noting {
    model: Arc<dyn Objective>,
    rows: Mutex<BTreeSet<u32>>,
}

impl Objective for Noting {
    fn tensors(&self) -> Vec<TensorSpec> {
        self.model.tensors()
    }

    fn base(&self, seed: u64) -> Vec<f32> {
        self.model.base(seed)
    }

    fn losses(
        &self,
        state: &State,
        ends: &[Option<End<'_>>],
        batch: &[u32],
        scratch: &mut Scratch,
    ) -> Vec<f64> {
        if ends.iter().any(Option::is_some) {
            self.rows.lock().unwrap().extend(batch);
        }
        self.model.losses(state, ends, batch, scratch)
    }

    fn grads(&self, state: &State, batch: &[u32], out: &mut [f32], scratch: &mut Scratch) -> f64 {
        self.model.grads(state, batch, out, scratch)
    }

    fn quality(&self, state: &State, split: Split, scratch: &mut Scratch) -> Evaluation {
        self.model.quality(state, split, scratch)
    }
}

#[test]
fn the_rows_of_a_member_that_leaves_are_dealt_again() {
    let mut plan = plan("--nodes 3 --model softmax --batch 16384 --probes 8 --rounds 80");
    let model = Arc::clone(plan.prepared.task.objective().unwrap());
    let noting = Arc::new(Noting { model, rows: Mutex::default() });
    plan.prepared.replace_model(Arc::clone(&noting) as Arc<dyn Objective>).unwrap();
    plan.prepared.manifest.spsa.as_mut().unwrap().row_parts = true;
    let mut network = network(&plan).unwrap();
    network.plan(Time::from_millis(1), Action::Crash { node: 2, lost_tail: 0 });
    let mut now = Time::ZERO;
    let mut share_drawn_until = |round: u64| {
        noting.rows.lock().unwrap().clear();
        while network.protocol(0).training().round().0 < round {
            assert!(now < Time::from_millis(600_000), "{}", network.protocol(0).missing());
            now = now + Time::from_millis(10);
            network.run(now);
        }
        noting.rows.lock().unwrap().len() as f64 / plan.prepared.task.population as f64
    };
    let [at_first, _, later] = [14, 50, 80].map(&mut share_drawn_until);
    assert!(at_first < 0.72 && later > 0.99, "{at_first} {later}");
}
