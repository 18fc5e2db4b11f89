//! Members search for the minimum of a black box without noise. A call takes half a second.

use std::sync::Arc;

use rumormill::base::keys::Keys;
use rumormill::base::time::Time;
use rumormill::fault::FaultKind;
use rumormill::fault::value::Lie;
use rumormill::model::objective::{Evaluation, Objective, Scratch, Split};
use rumormill::model::params::{End, State, TensorSpec};
use rumormill::protocol::{CatchUp, Config, Event};
use rumormill::run::manifest::{Adaptive, BlackBox, Bounds, Manifest, Surrogate};
use rumormill::subspace::black_box::Domain;
use rumormill_simulator::link::LinkModel;
use rumormill_simulator::network::{Action, Simulation, founders};
use rumormill_simulator::trainer::{Auditors, LearningTask, ModelTrainer, NodeSpec};

type Network = Simulation<ModelTrainer>;

const CALL: Time = Time::from_millis(500);

struct Function {
    value: fn(&[f64]) -> f64,
    len: usize,
}

impl Objective for Function {
    fn tensors(&self) -> Vec<TensorSpec> {
        vec![TensorSpec::new("x", &[self.len])]
    }

    fn base(&self, _: u64) -> Vec<f32> {
        vec![0.0; self.len]
    }

    fn losses(&self, _: &State, ends: &[Option<End<'_>>], _: &[u32], _: &mut Scratch) -> Vec<f64> {
        vec![f64::NAN; ends.len()]
    }

    fn values(&self, points: &[Vec<f64>], _: &[u32]) -> Vec<f64> {
        points.iter().map(|point| (self.value)(point)).collect()
    }

    fn grads(&self, _: &State, _: &[u32], _: &mut [f32], _: &mut Scratch) -> f64 {
        unreachable!("a black box has no gradient")
    }

    fn quality(&self, _: &State, _: Split, _: &mut Scratch) -> Evaluation {
        Evaluation::default()
    }
}

/// A valley of twelve parameters, whose floor is zero.
fn valley(x: &[f64]) -> f64 {
    let goal = [0.3, -0.6, 0.8, 0.1, -0.2, 0.5, -0.9, -1.0, -1.5, 1.5, 1.4, -1.3];
    let way = |at: usize| x[at % 12] - goal[at % 12];
    let term = |at: usize| (1 + at % 7) as f64 * (way(at) + 0.5 * way(at + 11)).powi(2);
    (0..12).map(term).sum()
}

/// A version of it that swaps two parameters.
fn swapped(x: &[f64]) -> f64 {
    valley(&[&[x[1], x[0]], &x[2..]].concat())
}

fn between(min: f64, max: f64, whole: bool) -> Bounds {
    Bounds { min: Some(min), max: Some(max), whole, ..Bounds::default() }
}

#[derive(Clone)]
struct Setup {
    value: fn(&[f64]) -> f64,
    /// The first value and the bounds of each parameter.
    table: Vec<(f64, Bounds)>,
    members: usize,
    calls: u64,
    /// The lie of as many members as the run tolerates.
    lie: Option<FaultKind>,
    seed: u64,
}

impl Setup {
    fn valley(members: usize, calls: u64) -> Setup {
        let table = vec![(0.0, between(-2.0, 2.0, false)); 12];
        Setup { value: valley, table, members, calls, lie: None, seed: 1 }
    }

    fn manifest(&self) -> Manifest {
        let (start, bounds): (Vec<f64>, Vec<Bounds>) = self.table.iter().copied().unzip();
        let sigma = |bounds: &Bounds| (bounds.max.unwrap() - bounds.min.unwrap()) / 6.0;
        let sigmas: Vec<f64> = bounds.iter().map(sigma).collect();
        let settings = BlackBox::new(&sigmas, self.calls, self.members).with_bounds(&bounds);
        let start = Domain::new(&settings).coordinates_of(&start);
        let adaptive = Adaptive { start, noise: 0.0, surrogate: Some(Surrogate::Full) };
        let founders = founders(0..self.members);
        let mut manifest = Manifest { seed: self.seed, founders, ..Manifest::template() }
            .with_black_box(settings.adapting(adaptive, self.calls, self.members));
        manifest.subspace.audit_permille = 50;
        manifest
    }

    fn network_of(&self, manifest: Manifest) -> Network {
        let objective = Arc::new(Function { value: self.value, len: self.table.len() });
        let domain = Domain::new(manifest.black_box.as_ref().unwrap());
        let base = domain.state(objective.tensors(), &domain.at_offset([])).unwrap();
        let honest = self.members - (self.members - 1) / 3;
        let spec = |node: usize| NodeSpec {
            id: Keys::simulated(node as u64).id(),
            rows: None,
            lie: if node < honest { None } else { self.lie.map(|kind| Lie::new(kind, None)) },
        };
        let task = LearningTask { objective, flipped: None, population: 1, base };
        let specs = (0..self.members).map(spec).collect();
        let trainer = ModelTrainer::new(&manifest, task, specs, Auditors::Honest, self.seed);
        let config = |node: usize| Config { clock_seed: [node as u8; 32], ..Config::default() };
        let configs = (0..self.members).map(config).collect();
        let edges = (0..self.members).flat_map(|b| (0..b).map(move |a| (a, b))).collect();
        let link = LinkModel {
            latency: Time::from_millis(20),
            jitter: Time::from_millis(10),
            ..LinkModel::default()
        };
        let mut network = Simulation::new(manifest, configs, edges, link, self.seed, trainer);
        network.keeps_logs = true;
        network.cache = None;
        for node in &mut network.nodes {
            node.pass_time = CALL;
        }
        network
    }

    /// The run at its end, after a `change` of its network.
    fn finished(&self, change: impl FnOnce(&mut Network)) -> Network {
        let mut network = self.network_of(self.manifest());
        change(&mut network);
        self.finish(network)
    }

    /// Runs it. All nodes that are there must end with one model, which has the agreed value.
    fn finish(&self, mut network: Network) -> Network {
        network.start_all();
        assert!(network.run(Time::from_millis(36_000_000)), "{}", network.protocol(0).missing());
        for node in (0..self.members).filter(|node| network.nodes[*node].protocol.is_some()) {
            assert!(network.trainer.state(node) == network.trainer.state(0), "node {node}");
            assert_eq!(network.nodes[node].complaints, [""; 0]);
        }
        let domain = Domain::new(network.manifest.black_box.as_ref().unwrap());
        let value = (self.value)(&domain.point(network.trainer.state(0)));
        assert_eq!(value, best(&network), "{} members, {:?}", self.members, self.lie);
        network
    }
}

fn best(network: &Network) -> f64 {
    network.protocol(0).state().best_value().unwrap()
}

fn calls_of(network: &Network, node: usize) -> u64 {
    network.protocol(node).stats().forward
}

/// The nodes that a `node` has named as having another function.
fn named_by(network: &Network, node: usize) -> Vec<usize> {
    let is_named = |other: &usize| {
        let id = network.nodes[*other].id();
        let mut events = network.nodes[node].events.iter();
        events.any(|(_, it)| matches!(it, Event::OtherFunction { member, .. } if *member == id))
    };
    (0..network.nodes.len()).filter(is_named).collect()
}

#[test]
fn any_number_of_members_find_the_floor_of_a_valley_within_their_calls() {
    for (members, calls) in [(1, 1000), (2, 1000), (4, 1000), (10, 1500)] {
        let network = Setup::valley(members, calls).finished(|_| ());
        let made: u64 = (0..members).map(|node| calls_of(&network, node)).sum();
        assert!(best(&network) < 1e-9, "{members}: {}", best(&network));
        assert!(made.abs_diff(calls) <= calls / 100, "{members}: {made}");
        assert!(named_by(&network, 0).is_empty());
    }
}

/// The models of all systems are equal only if these bits are.
#[test]
fn a_search_has_the_same_bits_everywhere() {
    let network = Setup::valley(4, 300).finished(|_| ());
    assert_eq!(best(&network).to_bits(), 4_597_915_888_584_128_048, "{}", best(&network));
}

#[test]
fn a_run_that_is_stopped_early_has_a_confirmed_result() {
    let setup = Setup::valley(4, 2000);
    let mut network = setup.network_of(setup.manifest());
    network.start_all();
    assert!(!network.run(Time::from_millis(20_000)));
    assert!(best(&network) < valley(&[0.0; 12]), "{}", best(&network));
}

#[test]
fn beside_a_slow_member_nobody_waits_and_all_calls_count() {
    let network = Setup::valley(4, 600).finished(|it| it.nodes[2].pass_time = Time(3 * CALL.0));
    let counted = network.protocol(0).counted_steps().unwrap();
    for (node, counted) in counted.into_iter().enumerate() {
        let stats = network.protocol(node).stats();
        assert!(stats.idle.as_secs_f64() < 0.05 * stats.running.as_secs_f64(), "{node}: {stats:?}");
        assert_eq!(counted, stats.forward, "{node}");
    }
}

#[test]
fn quick_calls_on_slow_links_do_not_use_up_the_budget_in_a_few_plans() {
    let network = Setup::valley(10, 1500).finished(|network| {
        network.links.model.latency = Time::from_millis(200);
        for node in &mut network.nodes {
            node.pass_time = Time::from_millis(30);
        }
    });
    assert!(best(&network) < 1e-9, "{}", best(&network));
}

#[test]
fn a_member_with_another_function_is_named_to_all_within_40_calls_and_forgotten() {
    for (members, seed) in [2, 3, 4, 7].into_iter().flat_map(|it| [(it, 1), (it, 2)]) {
        let buggy = members - 1;
        let network = Setup { seed, ..Setup::valley(members, 1200) }.finished(|network| {
            network.trainer.give_rows(buggy, Arc::new(Function { value: swapped, len: 12 }), 1);
        });
        for node in 0..members {
            assert_eq!(named_by(&network, node), [buggy], "{members}, {seed}");
        }
        assert!(calls_of(&network, buggy) <= 40, "{members}: {}", calls_of(&network, buggy));
        assert!(best(&network) < 1e-9, "{members}, {seed}: {}", best(&network));
    }
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn liars_never_choose_the_result_and_no_honest_member_is_excluded() {
    use FaultKind::{Drift, LargestOpposing, Random, SignFlip, Sleeper, Stale, Zero};
    for lie in [SignFlip, LargestOpposing, Random, Zero, Drift, Sleeper, Stale] {
        for members in [4, 7] {
            let network = Setup { lie: Some(lie), ..Setup::valley(members, 1500) }.finished(|_| ());
            let named = named_by(&network, 0);
            let liars = members - (members - 1) / 3..members;
            assert!(named.iter().all(|node| liars.contains(node)), "{lie:?}: {named:?}");
            assert!(best(&network) < 1e-6, "{lie:?}, {members}: {} {named:?}", best(&network));
        }
    }
}

#[test]
fn members_that_crash_or_come_late_end_with_the_same_model() {
    let seconds = |count: u64| Time::from_millis(1000 * count);
    for catch_up in [CatchUp::History, CatchUp::Checkpoint] {
        let network = Setup::valley(4, 1000).finished(|network| {
            network.nodes[1].config.catch_up = catch_up;
            for (node, from, to) in [(1, 5, 60), (2, 70, 71), (3, 70, 90)] {
                network.plan(seconds(from), Action::Crash { node, lost_tail: 0 });
                network.plan(seconds(to), Action::Start(node));
            }
        });
        assert!(best(&network) < 1e-9 && named_by(&network, 0).is_empty(), "{}", best(&network));
        assert!((1..4).all(|node| network.protocol(node).state() == network.protocol(0).state()));
    }
}

#[test]
fn a_run_ends_at_whatever_moment_a_member_is_lost() {
    let setup = Setup::valley(4, 80);
    let end_ms = (1000.0 * setup.finished(|_| ()).now.as_secs_f64()) as u64;
    for before_ms in (0..3000).step_by(150) {
        let crash = Action::Crash { node: 1 + before_ms as usize / 150 % 3, lost_tail: 0 };
        let network = setup.finished(|it| it.plan(Time::from_millis(end_ms - before_ms), crash));
        assert!(best(&network) < valley(&[0.0; 12]), "{before_ms}");
    }
}

#[test]
fn a_run_keeps_to_its_time_or_to_its_rounds() {
    let setup = Setup::valley(4, 0);
    let network =
        setup.finish(setup.network_of(Manifest { time_limit_ms: 30_000, ..setup.manifest() }));
    let running_s = network.protocol(0).stats().running.as_secs_f64();
    assert!((28.0..31.0).contains(&running_s), "{running_s}");
    let network = setup.finish(setup.network_of(Manifest { rounds: 50, ..setup.manifest() }));
    assert!((45..=50).contains(&network.protocol(0).certified()));
}

#[test]
fn a_minimum_beside_a_wall_is_found_and_more_calls_never_lose_it() {
    let value = |x: &[f64]| if x[0] < 12.0 { f64::INFINITY } else { (x[0] - 10.0).powi(2) };
    let table = vec![(25.0, between(-100.0, 100.0, false))];
    let setup = |calls| Setup { value, table: table.clone(), ..Setup::valley(1, calls) };
    let found = [30, 100, 1000, 3000].map(|calls| best(&setup(calls).finished(|_| ())));
    assert!(found.is_sorted_by(|a, b| a >= b) && found[2] < 4.0 + 1e-6, "{found:?}");
}

#[test]
fn switches_do_not_freeze_while_other_parameters_converge() {
    let value = |x: &[f64]| (0..).zip(x).map(|(at, x)| 2.5_f64.powi(at) * x * x).sum();
    let table =
        [[(1.0, between(0.0, 1.0, true)); 8], [(1.0, between(-0.5, 1.5, false)); 8]].concat();
    let network = Setup { value, table, ..Setup::valley(4, 3000) }.finished(|_| ());
    assert!(best(&network) < 1e-6, "{}", best(&network));
}

#[test]
fn a_restart_leaves_a_local_minimum() {
    let value =
        |x: &[f64]| (1.0 + (x[0] + 5.0).powi(2)).min((x[0] - 5.0).powi(2) / 4.0) + x[1] * x[1];
    let mut table = vec![(-5.5, between(-6.0, 6.0, false)); 2];
    table[1].0 = 1.0;
    let setup = Setup { value, table, ..Setup::valley(1, 600) };
    let mut manifest = setup.manifest();
    manifest.set_first_learning_rate(0.001);
    let network = setup.finish(setup.network_of(manifest));
    assert!(best(&network) < 1e-9, "{}", best(&network));
}
