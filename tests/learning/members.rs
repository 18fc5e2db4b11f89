//! With SPSA, each member counts: slow and distant ones, and those whose rows are few or rare.

use rumormill::base::sample::KeyedRng;
use rumormill::base::time::Time;
use rumormill::model::objective::{Evaluation, Scratch, Split};
use rumormill::protocol::Event;
use rumormill::spsa::keeping_up::Lateness;
use rumormill_node::study::simulated::Network;
use rumormill_simulator::link::LinkModel;
use rumormill_simulator::network::RowCache;

use super::spsa::{finished, plan};
use crate::support::{Home, text};

/// Records come in one piece, as those of a linear head do.
const WHOLE: &str = "--model softmax --batch 16 --family complete --probes 64 --rounds 160";

/// A record of such a run takes 20 ms.
const RECORD: Time = Time::from_millis(20);

/// Lets the last node be slower than the others by this factor.
fn slower(factor: u64) -> impl Fn(&mut Network) {
    move |network| {
        let passes = 64 * u64::from(network.manifest.spsa.unwrap().rows).div_ceil(4);
        for node in &mut network.nodes {
            node.pass_time = Time(RECORD.0 / passes);
        }
        network.nodes.last_mut().unwrap().pass_time.0 *= factor;
    }
}

/// The part of a node's probes that have counted, and the part of the time in which it was busy.
fn counted_and_busy(network: &Network, node: usize) -> [f64; 2] {
    let stats = network.protocol(node).stats();
    let idle = stats.idle.as_secs_f64() / stats.running.as_secs_f64();
    [1.0 - stats.dropped as f64 / stats.slots as f64, 1.0 - idle]
}

/// A node's steps that have counted, as a part of those of the first node.
fn share(network: &Network, node: usize) -> f64 {
    let steps = network.protocol(0).counted_steps().unwrap();
    steps[node] as f64 / steps[0] as f64
}

#[test]
fn the_probes_of_a_member_that_is_five_times_slower_count() {
    let flags = format!("{WHOLE} --nodes 4");
    let network = finished(&plan(&flags), slower(5));
    let [counted, busy] = counted_and_busy(&network, 3);
    assert!(counted > 0.8 && busy > 0.8 && share(&network, 3) > 0.15, "{counted} {busy}");
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn the_rounds_of_a_distant_member_count() {
    let far = |network: &mut Network| {
        let link = LinkModel { latency: Time::from_millis(75), ..LinkModel::default() };
        network.links.edges.extend((0..3).map(|other| ((other, 3), link.clone())));
    };
    let flags = "--nodes 4 --family complete --rounds 160";
    let network = finished(&plan(flags), far);
    let [counted, busy] = counted_and_busy(&network, 3);
    assert!(counted > 0.9 && busy > 0.8 && share(&network, 3) > 0.9, "{counted} {busy}");
}

#[test]
fn a_member_that_cannot_keep_up_is_told_why_and_sits_out() {
    let flags = format!("{WHOLE} --nodes 4").replace("160", "1600");
    let network = finished(&plan(&flags), slower(40));
    let is_told = |event: &Event| matches!(event, Event::TooLate(Lateness::Machine { .. }));
    let told = |node: usize| network.nodes[node].events.iter().filter(|it| is_told(&it.1)).count();
    assert_eq!([told(0), told(3)], [0, 1]);
    let work_s = network.protocol(3).stats().slots as f64 / 64.0 * 40.0 * RECORD.as_secs_f64();
    assert!(work_s < 0.3 * network.now.as_secs_f64(), "{work_s} {:?}", network.now);
}

#[test]
fn private_rows_count_alike_although_the_others_have_full_caches_and_faster_machines() {
    let unlike = |network: &mut Network| {
        slower(2)(network);
        for (node, rows) in network.nodes.iter_mut().zip([50, 50, 1_000_000]) {
            node.row_cache = Some(RowCache::new(rows, Time(400 * node.pass_time.0)));
        }
    };
    let flags = format!("{WHOLE} --nodes 3 --shards iid");
    let share = share(&finished(&plan(&flags), unlike), 2);
    assert!(share > 0.9, "{share}");
}

#[test]
fn a_site_that_pretends_to_be_slow_delays_the_others_at_most_threefold() {
    let plan = plan(&format!("{WHOLE} --nodes 4 --shards iid"));
    let seconds = |factor: u64| {
        let network = finished(&plan, slower(factor));
        let mut events = network.nodes[0].events.iter();
        let end = events.find(|(_, event)| matches!(event, Event::Finished { .. }));
        end.unwrap().0.as_secs_f64()
    };
    let even = seconds(1);
    for factor in [3, 4, 8, 1000] {
        assert!(seconds(factor) < 3.1 * even, "{factor}: {} {even}", seconds(factor));
    }
}

/// Writes `train.csv` and `test.csv`. One row in 200 lies apart, and `goal` gets whether it does.
fn rare_rows(goal: impl Fn(bool, f64) -> String) -> Home {
    let home = Home::empty();
    let mut rng = KeyedRng::from_seed("rare rows", 1, 0);
    for name in ["train.csv", "test.csv"] {
        let mut lines = vec!["a,b,c,goal".to_owned()];
        for row in 0..8_000 {
            let is_rare = row % 200 == 0;
            let shift = if is_rare { 1.4 } else { 0.0 };
            let [a, b, c] = [shift, shift, 0.0]
                .map(|mean| mean + (0..3).map(|_| rng.unit_f64()).sum::<f64>() - 1.5);
            lines.push(format!("{a:.3},{b:.3},{c:.3},{}", goal(is_rare, c)));
        }
        std::fs::write(home.path(name), lines.join("\n")).unwrap();
    }
    home
}

/// How the model does on the test rows, with balanced draws and without.
fn with_and_without_balance(home: &Home, flags: &str) -> [Evaluation; 2] {
    let [train, test] = ["train.csv", "test.csv"].map(|name| home.path(name));
    let flags =
        format!("--nodes 4 --rounds 400 --data {} --test {} {flags}", text(&train), text(&test));
    let mut unbalanced = plan(&flags);
    unbalanced.prepared.manifest.balance = None;
    [plan(&flags), unbalanced].map(|plan| {
        let network = finished(&plan, |_| ());
        let objective = &network.trainer.subject().objective;
        objective.quality(network.trainer.state(0), Split::Test, &mut Scratch::default())
    })
}

#[test]
fn a_class_of_one_row_in_200_is_learned_with_calibrated_probabilities() {
    let home = rare_rows(|is_rare, _| if is_rare { "yes" } else { "no" }.into());
    let [with, without] = with_and_without_balance(&home, "--model mlp:16:0.0001 --batch 64");
    let predicted = |quality: &Evaluation, class: Option<usize>| -> u64 {
        let cells = quality.confusion.cells().filter(|cell| class.is_none_or(|it| it == cell.0));
        cells.filter(|(_, predicted, _)| *predicted == 1).map(|(.., rows)| rows).sum()
    };
    assert!(predicted(&with, Some(1)) >= 24, "{with:?}");
    // Without the adjusted logits, it would take hundreds of the other rows for rare ones.
    assert!(predicted(&with, None) <= 48 && with.loss < 0.012, "{with:?}");
    assert!(predicted(&without, Some(1)) < 10, "{without:?}");
}

#[test]
fn rare_large_targets_are_learned() {
    let home =
        rare_rows(|is_rare, usual| format!("{:.3}", usual + if is_rare { 20.0 } else { 0.0 }));
    let [with, without] = with_and_without_balance(&home, "--model regression:16");
    assert!(with.accuracy > without.accuracy + 0.15, "{with:?} {without:?}");
}
