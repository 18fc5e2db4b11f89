//! Runs whose forward passes are costly.

use rumormill::base::time::Time;
use rumormill::spsa::costly::CallCost;
use rumormill_node::loss::new_run;
use rumormill_node::study::simulated::network_with;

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

fn run(members: usize) -> Ended {
    let mut plan = plan(&format!("--nodes {members} --family complete --model softmax --rounds 8"));
    let founders = plan.prepared.manifest.founders.clone();
    plan.prepared = new_run(Box::new(Regression::new()), founders, 1).unwrap();
    plan.prepared.pretend_cost(CallCost { call_s: 0.0, row_s: ROW_S }, SECONDS).unwrap();
    let pass_s = ROW_S * f64::from(plan.prepared.manifest.batch / 4);
    let mut network = network_with(&plan, |network| {
        for node in &mut network.nodes {
            node.pass_time = Time::from_secs_f64(pass_s);
        }
    })
    .unwrap();
    assert!(network.run(Time::from_millis(3_600_000)), "{}", network.protocol(0).missing());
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
