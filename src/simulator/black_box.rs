//! Members that minimize a black box, on the tasks of `experiments/results/black-boxes`.

use std::sync::{Arc, Mutex};

use rumormill::aggregation::Rule;
use rumormill::base::keys::Keys;
use rumormill::base::sample::KeyedRng;
use rumormill::base::time::Time;
use rumormill::fault::FaultKind;
use rumormill::fault::value::Lie;
use rumormill::model::objective::{Evaluation, Objective, Scratch, Split};
use rumormill::model::params::{End, State, TensorSpec};
use rumormill::protocol::{Config, EdgeRate};
use rumormill::run::manifest::{Adaptive, BlackBox, Manifest, Surrogate};
use rumormill::subspace::black_box::noise::{self, NOISE_MAX};
use rumormill::subspace::black_box::{Domain, slope};

use crate::link::LinkModel;
use crate::network::{Simulation, founders};
use crate::trainer::{Auditors, LearningTask, ModelTrainer, NodeSpec};

/// What members minimize. Rewards are the negative.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Task {
    /// 32 constants of a game engine. A game is won or lost, and no seed repeats it. The chance starts at 40 %, of at most 50 %.
    Game,
    /// A network of 81 parameters swings a pendulum up in 100 steps. A seed repeats its episode.
    Pendulum,
    /// The squared distance of 10 parameters from a point that is 500 sigmas away, in whole hundreds. So the end has only draws.
    Slope,
    /// The squared distance of 3 parameters from a point that is 50 sigmas away, with noise that no
    /// seed repeats. It starts at 75.
    NoisyBowl,
    /// A valley of 10 parameters without noise. Its curvatures differ by a factor of a thousand. It
    /// starts at 90,090.
    Valley,
}

impl Task {
    /// The number of parameters, their sigma, and the reward that counts as solved.
    fn shape(self) -> (usize, f64, f64) {
        match self {
            Task::Game => (32, 1.0, 0.48),
            Task::Pendulum => (81, 0.3, -450.0),
            Task::Slope => (10, 1.0, -3000.0),
            Task::NoisyBowl => (3, 0.1, -1.0),
            Task::Valley => (10, 1.0, -1e-6),
        }
    }

    /// The mean reward of these parameters.
    fn score(self, x: &[f64]) -> f64 {
        let squares = |from: f64| x.iter().map(|value| (value - from).powi(2)).sum::<f64>();
        let start =
            |index: u8| [(f64::from(index / 2) + 0.5) / 12.0, 0.25 + 0.5 * f64::from(index % 2)];
        match self {
            Task::Game => 1.0 / (1.0 + (0.4 * squares(0.0) / 32.0).exp()),
            Task::Pendulum => (0..24).map(|index| swing(x, start(index))).sum::<f64>() / 24.0,
            Task::Slope => -100.0 * (squares(500.0) / 100.0).floor(),
            Task::NoisyBowl => -squares(5.0),
            Task::Valley => -squares(3.0) - 100.0 * (x.iter().sum::<f64>() - 30.0).powi(2),
        }
    }
}

/// The reward of a pendulum's episode, from an angle and a speed between 0 and 1.
fn swing(x: &[f64], [angle, speed]: [f64; 2]) -> f64 {
    use std::f64::consts::{PI, TAU};
    let (mut angle, mut speed, mut total) = (PI * (2.0 * angle - 1.0), 2.0 * speed - 1.0, 0.0);
    for _ in 0..100 {
        let seen = [angle.cos(), angle.sin(), speed / 4.0, 1.0];
        let hidden =
            |unit: usize| (0..4).map(|at| x[16 * at + unit] * seen[at]).sum::<f64>().tanh();
        let torque =
            2.0 * ((0..16).map(|unit| x[64 + unit] * hidden(unit)).sum::<f64>() + x[80]).tanh();
        total -= angle * angle + 0.1 * speed * speed + 0.001 * torque * torque;
        speed = (speed + 0.75 * seen[1] + 0.15 * torque).clamp(-8.0, 8.0);
        angle += 0.05 * speed;
        angle -= TAU * (angle / TAU).round();
    }
    total
}

/// The first parameters of a task.
fn start(task: Task, seed: u64) -> Vec<f64> {
    let mut rng = KeyedRng::from_seed("black box", seed, 0);
    let draw = |_| match task {
        Task::Game => rng.symmetric(1.0).signum(),
        Task::Pendulum => (0..3).map(|_| rng.symmetric(0.3)).sum(),
        Task::Slope | Task::NoisyBowl | Task::Valley => 0.0,
    };
    (0..task.shape().0).map(draw).map(f64::from).collect()
}

struct Function {
    task: Task,
    domain: Domain,
    /// The noise that no seed repeats.
    luck: Mutex<KeyedRng>,
}

impl Function {
    /// The noise that a run's creator finds around a point, from three twins.
    fn noise(&self, point: &[f64], seed: u64) -> f64 {
        let mut rng = KeyedRng::from_seed("twins", seed, 0);
        let sigma = self.task.shape().1;
        let twins = [(); 3].map(|()| {
            let signs =
                Vec::from_iter(point.iter().map(|_| f64::from(rng.symmetric(1.0).signum())));
            let end =
                |width: f64| point.iter().zip(&signs).map(|(at, sign)| at + width * sign).collect();
            [rng.next_u32(), rng.next_u32()].map(|seed| {
                let values = self.values(&[end(sigma), end(-sigma)], &[seed; 2]);
                slope(values[0], values[1], 1.0)
            })
        });
        noise::level(&twins, twins.iter().map(|[first, _]| *first)).unwrap_or(NOISE_MAX)
    }
}

impl Objective for Function {
    fn tensors(&self) -> Vec<TensorSpec> {
        vec![TensorSpec::new("x", &[self.task.shape().0])]
    }

    fn base(&self, seed: u64) -> Vec<f32> {
        start(self.task, seed).into_iter().map(|value| value as f32).collect()
    }

    fn losses(&self, _: &State, ends: &[Option<End<'_>>], _: &[u32], _: &mut Scratch) -> Vec<f64> {
        vec![f64::NAN; ends.len()]
    }

    fn values(&self, points: &[Vec<f64>], seeds: &[u32]) -> Vec<f64> {
        let luck = || self.luck.lock().expect("no thread panics").unit_f64();
        let reward = |(x, seed): (&Vec<f64>, &u32)| {
            let mut rng = KeyedRng::from_seed("episode", (*seed).into(), 0);
            match self.task {
                Task::Game => f64::from(luck() < self.task.score(x)),
                Task::Pendulum => swing(x, [rng.unit_f64(), rng.unit_f64()]),
                Task::Slope | Task::Valley => self.task.score(x),
                Task::NoisyBowl => self.task.score(x) - 2.55 * luck(),
            }
        };
        points.iter().zip(seeds).map(|call| -reward(call)).collect()
    }

    fn grads(&self, _: &State, _: &[u32], _: &mut [f32], _: &mut Scratch) -> f64 {
        unreachable!("all members probe")
    }

    fn quality(&self, state: &State, _: Split, _: &mut Scratch) -> Evaluation {
        let loss = -self.task.score(&self.domain.point(state));
        Evaluation { loss, ..Evaluation::default() }
    }
}

/// A simulated run. Each member has one core, a call takes 0.1 s, and a record needs about half a second to reach all.
#[derive(Clone, Debug, clap::Args)]
pub struct Trial {
    /// What members minimize.
    pub task: Task,
    /// Number of members.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..=256))]
    pub members: u16,
    /// Calls of all members.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(100..=1 << 40))]
    pub evaluations: u64,
    /// The lie of a quarter of the members.
    #[arg(long)]
    pub lie: Option<FaultKind>,
    /// Audits per 1000 assignments.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u16).range(..=1000))]
    pub audits: u16,
    /// Aggregation rule.
    #[arg(long, default_value = "mean")]
    pub selection: Rule,
    /// How many times slower the second member is.
    #[arg(long, default_value_t = 1)]
    pub slower: u16,
    /// Keep the width of probes at sigma, as runs with a fixed learning rate do.
    #[arg(long)]
    pub fixed_width: bool,
    /// Call a function without noise in pairs, too.
    #[arg(long)]
    pub pairs: bool,
    /// Expect no liar, so that nothing bounds or weighs a member.
    #[arg(long)]
    pub undefended: bool,
}

/// How a trial has gone.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// Seconds until the first member's model has solved the task.
    pub solved_s: Option<f64>,
    /// The reward of the last model.
    pub reward: f64,
    /// The calls that members have made.
    pub calls: u64,
    /// Excluded honest members, and excluded liars.
    pub excluded: [usize; 2],
    /// The largest part of the rounds in which an honest member has had no weight.
    pub left_out: f64,
    /// The reward over time, in seconds.
    pub curve: Vec<(f64, f64)>,
}

impl Trial {
    /// Honest members with the defaults.
    pub fn new(task: Task, members: u16, evaluations: u64) -> Trial {
        Trial {
            task,
            members,
            evaluations,
            lie: None,
            audits: 0,
            selection: Rule::Mean,
            slower: 1,
            fixed_width: false,
            pairs: false,
            undefended: false,
        }
    }

    /// Runs it to its end.
    ///
    /// # Panics
    /// If the run does not end, or the members' models differ.
    pub fn run(&self, seed: u64) -> Outcome {
        let ((parameters, sigma, target), members) = (self.task.shape(), usize::from(self.members));
        let start = start(self.task, seed);
        let mut settings = BlackBox::new(&vec![sigma; parameters], self.evaluations, members);
        let luck = KeyedRng::from_seed("luck", seed, 0).into();
        let mut function = Function { task: self.task, domain: Domain::new(&settings), luck };
        if !self.fixed_width {
            let noise = function.noise(&start, seed);
            let searches = noise == 0.0 && !self.pairs && self.selection == Rule::Mean;
            let surrogate = if searches { Surrogate::choose(parameters, 0.1) } else { None };
            let adaptive = Adaptive { start: start.clone(), noise, surrogate };
            settings = settings.adapting(adaptive, self.evaluations, members);
            function.domain = Domain::new(&settings);
        }
        let mut manifest =
            Manifest { seed, founders: founders(0..members), ..Manifest::template() }
                .with_black_box(settings);
        if self.undefended {
            manifest.faulty = Some(0);
        }
        let own = &mut manifest.subspace;
        (own.audit_permille, own.selection) = (self.audits, self.selection);
        own.redundancy = self.selection.usual_redundancy();
        own.scale_exponent = match self.task {
            Task::Game | Task::NoisyBowl => 0,
            Task::Pendulum | Task::Slope => 6,
            Task::Valley => 14,
        };
        let objective = Arc::new(function);
        let base = objective.domain.state(objective.tensors(), &start).expect("it is near");
        let honest = members - self.lie.map_or(0, |_| members / 4);
        let spec = |node: usize| NodeSpec {
            id: Keys::simulated(node as u64).id(),
            rows: None,
            lie: self.lie.filter(|_| node >= honest).map(|kind| Lie::new(kind, None)),
        };
        let task =
            LearningTask { objective: objective.clone(), flipped: None, population: 1, base };
        let specs = (0..members).map(spec).collect();
        let trainer = ModelTrainer::new(&manifest, task, specs, Auditors::Honest, seed);
        let config = |node: usize| Config {
            clock_seed: [node as u8; 32],
            edge_rate: EdgeRate::PerRound(4.0),
            ..Config::default()
        };
        let is_edge = |&(a, b): &(usize, usize)| members <= 8 || (b - a).is_power_of_two();
        let edges = (0..members).flat_map(|b| (0..b).map(move |a| (a, b))).filter(is_edge);
        let link = LinkModel {
            latency: Time::from_millis(40),
            jitter: Time::from_millis(20),
            ..LinkModel::default()
        };
        let configs = (0..members).map(config).collect();
        let mut network = Simulation::new(manifest, configs, edges.collect(), link, seed, trainer);
        (network.passes_frames, network.keeps_logs) = (true, false);
        for (index, node) in network.nodes.iter_mut().enumerate() {
            node.pass_time =
                Time::from_millis(100 * if index == 1 { self.slower.into() } else { 1 });
        }
        network.start_all();
        let (mut curve, mut now_s, mut is_over) = (Vec::new(), 0.0, false);
        while !is_over {
            is_over = network.run(Time::from_secs_f64(now_s));
            let state = network.trainer.state(0);
            curve.push((
                now_s,
                -objective.quality(state, Split::Test, &mut Scratch::default()).loss,
            ));
            now_s = 1.03 * now_s + 0.2;
            assert!(now_s < self.evaluations as f64, "the run does not end");
        }
        let last = network.trainer.state(0);
        assert!((0..honest).all(|node| network.trainer.state(node) == last));
        let excluded = network.protocol(0).state().excluded();
        let liars = excluded.keys().filter(|origin| origin.index() >= honest).count();
        let credits = network.protocol(0).state().credits(network.protocol(0).manifest());
        let left_out = credits[..honest].iter().map(|credit| credit.left_out).max().unwrap_or(0);
        Outcome {
            left_out: left_out as f64 / network.protocol(0).training().round().0 as f64,
            solved_s: curve.iter().find(|(_, reward)| *reward >= target).map(|(at_s, _)| *at_s),
            reward: curve.last().map_or(f64::NAN, |(_, reward)| *reward),
            calls: (0..members).map(|node| network.protocol(node).stats().forward).sum(),
            excluded: [excluded.len() - liars, liars],
            curve,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `tests/learning/search.rs` has the runs with a search.
    fn in_pairs(task: Task, members: u16, evaluations: u64) -> Trial {
        Trial { pairs: true, ..Trial::new(task, members, evaluations) }
    }

    #[test]
    fn a_far_optimum_is_reached_within_the_evaluations() {
        for members in [1, 2] {
            let Outcome { reward, calls, .. } = in_pairs(Task::Slope, members, 4000).run(1);
            // It starts at -2,500,000.
            assert!(reward > -3000.0 && (3800..=4100).contains(&calls), "{reward} {calls}");
        }
    }

    #[test]
    fn probes_that_adapt_close_in_on_the_floor_of_a_valley_and_fixed_ones_do_not() {
        for members in [1, 4] {
            let trial = in_pairs(Task::Valley, members, 5000);
            let adaptive = trial.run(1).reward;
            let fixed = Trial { fixed_width: true, ..trial }.run(1).reward;
            assert!(adaptive > -1e-9 && fixed < -1e-3, "{adaptive} {fixed}");
        }
    }

    #[test]
    #[ignore = "longer: takes a few seconds"]
    fn audits_of_narrow_probes_exclude_a_liar_and_no_honest_member() {
        let honest = Trial { audits: 50, slower: 2, ..in_pairs(Task::Valley, 4, 10_000) };
        let attacked = Trial { lie: Some(FaultKind::LargestOpposing), slower: 1, ..honest.clone() };
        for seed in crate::seeds(4) {
            for (trial, liars) in [(&honest, 0), (&attacked, 1)] {
                let Outcome { reward, excluded, .. } = trial.run(seed);
                assert!(
                    reward > -1e-6 && excluded == [0, liars],
                    "seed {seed}: {reward} {excluded:?}"
                );
            }
        }
    }

    #[test]
    #[ignore = "longer: takes a few seconds"]
    fn four_members_are_worth_three_of_one_and_a_slow_one_holds_nobody_up() {
        let seconds = |members, slower| {
            let outcome = Trial { slower, ..Trial::new(Task::Game, members, 8000) }.run(1);
            // It starts at 0.401.
            assert!(outcome.reward > 0.415, "{}", outcome.reward);
            outcome.curve.last().unwrap().0
        };
        let [alone, four, with_slow] = [seconds(1, 1), seconds(4, 1), seconds(4, 20)];
        assert!(alone > 3.5 * four && alone > 2.5 * with_slow, "{alone} {four} {with_slow}");
    }

    /// This liar knows what the others measure. The game starts at 0.40, and ends near 0.49 without it.
    #[test]
    #[ignore = "longer: takes a few seconds"]
    fn a_loud_liar_does_not_spoil_a_game_that_cannot_be_audited() {
        let lie = Some(FaultKind::LargestOpposing);
        let Outcome { reward, left_out, .. } =
            Trial { lie, ..Trial::new(Task::Game, 4, 60_000) }.run(3);
        assert!(reward > 0.46 && left_out < 0.02, "{reward} {left_out}");
    }

    #[test]
    fn a_liar_that_cannot_be_audited_loses_its_weight_and_a_slow_member_keeps_its_own() {
        let lie = Some(FaultKind::SignFlip);
        let trial = Trial { lie, slower: 4, ..Trial::new(Task::NoisyBowl, 4, 6000) };
        for seed in crate::seeds(8) {
            let Outcome { reward, left_out, .. } = trial.run(seed);
            assert!(reward > -0.5 && left_out < 0.02, "seed {seed}: {reward} {left_out}");
        }
    }

    #[test]
    #[ignore = "longer: takes a few seconds"]
    fn audits_on_a_plateau_add_few_calls() {
        let calls = Trial { audits: 50, ..in_pairs(Task::Slope, 4, 12_000) }.run(1).calls;
        assert!(calls < 15_600, "{calls}");
    }

    #[test]
    #[ignore = "longer: takes a few seconds"]
    fn audits_exclude_a_liar_and_no_honest_member_among_draws() {
        let lie = Some(FaultKind::LargestOpposing);
        let trial = Trial { lie, audits: 50, ..in_pairs(Task::Slope, 4, 12_000) };
        for seed in crate::seeds(8) {
            let defended = trial.run(seed);
            let open = Trial { audits: 0, undefended: true, ..trial.clone() }.run(seed);
            assert_eq!(defended.excluded, [0, 1]);
            assert!(defended.reward > -100.0, "{}", defended.reward);
            let [defended, open] =
                [defended, open].map(|own| own.solved_s.unwrap_or(f64::INFINITY));
            assert!(defended < open, "{defended} {open}");
        }
    }
}
