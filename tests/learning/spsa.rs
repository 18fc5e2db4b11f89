//! SPSA: what it learns, and how its rounds follow the members. On the built-in digits, chance is 0.1.

use std::sync::Arc;

use rumormill::base::sample::KeyedRng;
use rumormill::base::time::Time;
use rumormill::model::objective::{
    BatchedProbes, Evaluation, Objective, Scratch, Split, TensorSpec,
};
use rumormill::model::params::{End, State};
use rumormill::protocol::Entry;
use rumormill_node::LocalPlan;
use rumormill_node::study::simulated::{Network, id, network};
use rumormill_simulator::network::Action;

use super::simulate;
use crate::support::Home;

/// A linear model, whose rounds are cheap and have all 4,096 slots.
const LINEAR: &str = "--model softmax --batch 64";

pub(super) fn plan(flags: &str) -> LocalPlan {
    let words = Vec::from_iter(format!("--method spsa {flags}").split(' ').map(String::from));
    LocalPlan::from_flags(&words, id, &[]).expect(flags)
}

/// Runs a plan after a `change` of its network. The honest nodes must end with one model.
pub(super) fn finished(plan: &LocalPlan, change: impl FnOnce(&mut Network)) -> Network {
    let mut network = network(plan).unwrap();
    network.keeps_logs = true;
    change(&mut network);
    assert!(network.run(Time::from_millis(3_600_000)), "{}", network.protocol(0).missing());
    for node in plan.honest() {
        assert!(network.trainer.state(node) == network.trainer.state(0), "node {node}");
        assert_eq!(network.nodes[node].complaints, [""; 0]);
    }
    network
}

pub(super) fn accuracy(network: &Network) -> f64 {
    let objective = &network.trainer.subject().objective;
    objective.quality(network.trainer.state(0), Split::Test, &mut Scratch::default()).accuracy
}

/// The bytes per round of each segment that a node has signed.
fn signed(network: &Network, node: usize) -> Vec<&[u16]> {
    let mut counts = Vec::new();
    for entry in &network.nodes[node].log {
        if let Entry::Own { segment, .. } = entry {
            counts.push(&segment.counts[..]);
        }
    }
    counts
}

/// The length of a node's longest record in the last height that has one.
fn last_record(network: &Network, node: usize) -> u16 {
    *signed(network, node).iter().rev().find_map(|counts| counts.iter().max()).unwrap()
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn spsa_on_a_ring_from_a_petgraph_file_withstands_liars_only_with_its_defenses() {
    let home = Home::new();
    home.run("topology generate ring --nodes 7 --out ring.json", 0);
    let flags = "--method spsa --topology ring.json --model softmax --batch 64 --rounds 120 --probes 96 \
                 --faulty 2:scaled-sign-flip";
    let defended = simulate(&home, flags);
    let open = simulate(&home, &format!("{flags} --selection mean --audits 0"));
    assert!(defended.accuracy > 0.6, "{defended:?}");
    assert!(open.accuracy < defended.accuracy - 0.2, "{defended:?} {open:?}");
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn the_digits_are_learned_beside_two_liars_with_little_more_than_a_byte_per_probe() {
    let network = finished(&plan("--nodes 7 --faulty 2:sign-flip --rounds 400"), |_| ());
    assert!(accuracy(&network) > 0.95, "{}", accuracy(&network));
    let stats = Vec::from_iter((0..7).map(|node| network.protocol(node).stats()));
    let sent: u64 = stats.iter().map(|stats| stats.bytes_sent).sum();
    let probes: u64 = stats.iter().map(|stats| stats.slots).sum();
    let bytes = sent as f64 / (6 * probes) as f64;
    assert!((1.0..1.4).contains(&bytes), "{bytes}");
}

/// A model that claims to have a gradient, and panics if it is asked for it.
struct ForwardOnly {
    model: Arc<dyn Objective>,
    is_batched: bool,
}

impl Objective for ForwardOnly {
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
        self.model.losses(state, ends, batch, scratch)
    }

    fn batched_probes(&self) -> Option<&dyn BatchedProbes> {
        if self.is_batched { self.model.batched_probes() } else { None }
    }

    fn grads(&self, _: &State, _: &[u32], _: &mut [f32], _: &mut Scratch) -> f64 {
        panic!("SPSA has asked for a backward pass")
    }

    fn quality(&self, state: &State, split: Split, scratch: &mut Scratch) -> Evaluation {
        self.model.quality(state, split, scratch)
    }
}

#[test]
fn a_model_whose_gradient_panics_is_trained_and_audited() {
    for (is_batched, least) in [(true, 0.75), (false, 0.4)] {
        let mut plan =
            plan(&format!("{LINEAR} --nodes 5 --rounds 96 --audits 300 --faulty 1:sign-flip"));
        let model = Arc::clone(plan.prepared.task.objective().unwrap());
        plan.prepared.replace_model(Arc::new(ForwardOnly { model, is_batched })).unwrap();
        let network = finished(&plan, |_| ());
        assert!(accuracy(&network) > least, "{is_batched}: {}", accuracy(&network));
        let excluded = network.protocol(0).state().excluded();
        assert_eq!(Vec::from_iter(excluded.keys().map(|origin| origin.index())), [4]);
    }
}

#[test]
fn rounds_shrink_for_slow_members_and_for_thin_links_unless_their_probes_are_fixed() {
    let slow = |network: &mut Network| {
        for node in &mut network.nodes {
            node.pass_time = Time::from_secs_f64(2e-4);
        }
    };
    let flags = format!("{LINEAR} --nodes 4 --rounds 56");
    let usual = plan(&flags);
    assert_eq!(last_record(&finished(&usual, |_| ()), 0), 3072);
    assert_eq!(last_record(&finished(&usual, slow), 0), 240);
    let thin = finished(&usual, |network| network.links.model.upload = 5_000.0);
    assert!(last_record(&thin, 0) < 1000, "{}", last_record(&thin, 0));
    assert_eq!(last_record(&finished(&plan(&format!("{flags} --probes 600")), slow), 0), 600);
}

#[test]
fn a_member_that_becomes_slow_sends_short_records_that_count_and_delays_no_other() {
    let plan = plan(&format!("{LINEAR} --nodes 5 --family complete --rounds 96"));
    // Rounds of about 20 ms are longer than the shortest piece of work.
    let with_last_slower = |factor: u64| {
        finished(&plan, |network| {
            for node in &mut network.nodes {
                node.pass_time.0 *= 20;
            }
            network.nodes[4].pass_time.0 *= factor;
        })
    };
    let even = with_last_slower(1);
    let uneven = with_last_slower(10);
    assert!(
        uneven.now.as_secs_f64() < 1.5 * even.now.as_secs_f64(),
        "{:?} {:?}",
        uneven.now,
        even.now
    );
    assert!(
        accuracy(&uneven) > accuracy(&even) - 0.02,
        "{} {}",
        accuracy(&uneven),
        accuracy(&even)
    );
    let lengths = [4, 0].map(|node| last_record(&uneven, node));
    assert!(lengths[0] < lengths[1] / 2, "{lengths:?}");
    // Its short records add up to whole ones.
    let counted = uneven.protocol(0).counted_steps().unwrap();
    assert!(counted[4] >= counted[0] / 10, "{counted:?}");
    let stats = uneven.protocol(4).stats();
    assert!(5 * stats.dropped < stats.slots, "{stats:?}");
}

#[test]
fn the_gradient_rate_is_one_of_whole_records_and_each_is_signed_once() {
    let flags = "--model softmax --batch 4 --nodes 4 --rounds 400 --probes 96 --gradient-rate 5";
    let network = finished(&plan(flags), |_| ());
    let records: u64 = (0..4).map(|node| network.protocol(node).stats().slots / 96).sum();
    let rate = records as f64 / 4.0 / network.now.as_secs_f64();
    assert!((4.5..5.5).contains(&rate), "{rate}");
    // A member that skips a height's last round signs its report alone.
    let signatures: usize = (0..4).map(|node| signed(&network, node).len()).sum();
    assert!(
        signatures as u64 <= records + 4 * network.manifest.heights(),
        "{signatures} {records}"
    );
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn members_that_crash_catch_up_with_each_rule() {
    for rule in ["nna", "stack", "median", "mean"] {
        let plan =
            plan(&format!("{LINEAR} --nodes 5 --family complete --rounds 160 --selection {rule}"));
        let network = finished(&plan, |network| {
            // The node that returns derives everything itself.
            network.cache = None;
            network.links.model.loss = 0.02;
            network.plan(Time::from_millis(100), Action::Crash { node: 2, lost_tail: 0 });
            network.plan(Time::from_millis(5_000), Action::Start(2));
        });
        assert!(accuracy(&network) > 0.78, "{rule}: {}", accuracy(&network));
    }
}

/// A table like scikit-learn's diabetes: few rows, correlated columns, and a target that is half noise.
fn small_regression() -> Home {
    let mut rng = KeyedRng::from_seed("small regression", 1, 0);
    let mut table = String::from("a,b,c,d,e,f,g,h,i,j,target\n");
    for _ in 0..440 {
        let common = rng.unit_f64();
        let columns = [(); 10].map(|()| 2.0 * common + rng.unit_f64());
        let signal = 3.0 * (columns[0] - columns[1]) + 2.0 * columns[2] - columns[3];
        let target = signal + 4.0 * rng.unit_f64();
        table += &format!("{},{target}\n", columns.map(|value| value.to_string()).join(","));
    }
    let home = Home::new();
    std::fs::write(home.path("small.csv"), table).unwrap();
    home
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_tiny_regression_is_learned_as_well_as_by_backward_passes() {
    let home = small_regression();
    for seed in 1..=2 {
        let flags = format!("--nodes 4 --data small.csv --task regression --seed {seed}");
        let usual = simulate(&home, &flags).accuracy;
        let spsa = simulate(&home, &format!("{flags} --method spsa")).accuracy;
        assert!(usual > 0.4 && spsa > usual - 0.015, "{spsa} {usual}");
    }
}
