//! With public data, members repeat each other's jobs as judges.

use rumormill::base::time::Time;
use rumormill::protocol::Event;
use rumormill::run::manifest::Width;
use rumormill_node::LocalPlan;
use rumormill_node::study::simulated::Network;
use rumormill_simulator::network::Action;

use super::spsa::{finished, plan};

/// A run of the digits whose records have 24 probes of 4 rows.
fn audited(flags: &str) -> LocalPlan {
    plan(&format!(
        "--shards public --audits 100 --model mlp:96 --probes 24 --batch 16 --rounds 480 \
         --rounds-per-height 16 --step 0.03 --decay-from 0 --seed 1 --nodes 7 {flags}"
    ))
}

/// The nodes that the first one has named as false judges.
fn discredited(network: &Network) -> Vec<usize> {
    let is_named = |node: &usize| {
        let named = Event::Discredited { judge: network.nodes[*node].id() };
        network.nodes[0].events.iter().any(|(_, event)| *event == named)
    };
    (0..network.nodes.len()).filter(is_named).collect()
}

/// The liars accuse every honest judge, so a single honest repetition that differs would name one.
#[test]
#[ignore = "longer: takes a few seconds"]
fn liars_with_true_records_and_false_reports_are_named_and_nobody_else() {
    for width in [Width::USUAL, Width(-5)] {
        let mut plan = audited("--faulty 2:drift:1");
        plan.prepared.manifest.spsa.as_mut().unwrap().width = width;
        assert_eq!(discredited(&finished(&plan, |_| ())), [5, 6], "{width:?}");
    }
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn judges_that_are_slow_or_return_after_a_crash_pass_their_audits() {
    let plan = audited("--family complete --faulty 2:drift:1");
    let uninterrupted = finished(&plan, |_| ());
    let part = |share: f64| Time::from_secs_f64(share * uninterrupted.now.as_secs_f64());
    let network = finished(&plan, |network| {
        network.cache = None;
        network.nodes[3].pass_time =
            Time::from_secs_f64(3.0 * network.nodes[3].pass_time.as_secs_f64());
        for (node, from, to) in [(1, 0.1, 0.7), (2, 0.8, 0.85)] {
            network.plan(part(from), Action::Crash { node, lost_tail: 0 });
            network.plan(part(to), Action::Start(node));
        }
    });
    assert_eq!(discredited(&network), [5, 6]);
    for node in [1, 2] {
        assert!(network.protocol(node).state() == network.protocol(0).state());
    }
}
