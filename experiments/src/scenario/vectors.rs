//! Runs a scenario of a vector algorithm or of another tool's method: [`BaselineMethod`]s on simulated links, with the task's
//! gradients.
//!
//! Model time of the clocks counts in units of `vector.unit_ms`. In one unit a node asks for one gradient. A unit takes
//! longer where compute or links cannot keep up.
//!
//! Faulty nodes lie about their gradients and otherwise follow the algorithm: see [`Lie`].

use std::sync::Arc;

use anyhow::Result;
use rumormill::base::id::{NodeId, RunId};
use rumormill::base::keys::Keys;
use rumormill::base::sample::KeyedRng;
use rumormill::base::time::Time;
use rumormill::baselines::dadao::{self, Chi, Rates};
use rumormill::baselines::model::VectorModel;
use rumormill::baselines::peer::{self, Peer, Precision, Settings, StepSchedule};
use rumormill::baselines::{acid, monna};
use rumormill::fault::FaultKind;
use rumormill::fault::value::{HonestValues, Lie, Moment};
use rumormill::fault::value_attack::SIMULATED_MAX;
use rumormill_topology::{Topology, spectrum};

use super::plan::{Plan, clock_seed, neighbor_parts};
use super::trace::{Sample, Sampler};
use super::{SeedRun, Usage, Verdict};
use crate::baselines::adamw::{End, LocalAdamW, Outer};
use crate::baselines::all_reduce::AllReduce;
use crate::baselines::data_parallel::DataParallel;
use crate::baselines::decomfl::DeComFl;
use crate::baselines::diloco::Diloco;
use crate::baselines::driver::Driver;
use crate::baselines::fedavg::FedAvg;
use crate::baselines::fedbuff::FedBuff;
use crate::baselines::fedfix::FedFix;
use crate::baselines::lt_admm::LtAdmm;
use crate::baselines::seedflood::SeedFlood;
use crate::baselines::sparseloco::SparseLoco;
use crate::baselines::{BaselineMethod, Seat};
use crate::scenario::file::Algorithm;

/// Units of time of a run whose scenario sets no time.
const UNITS: f64 = 100.0;

/// Samples of a run whose scenario sets no interval.
const SAMPLES: f64 = 100.0;

/// A run has diverged if its loss is this many times the first loss, or this many nats if the first loss is below 1.
const DIVERGED: f64 = 1e3;

/// Units of time after which members stop by themselves. The scenario's time is over long before.
const ENDLESS: f64 = 1e9;

/// Computes the gradients at every node, and the lies of faulty nodes.
struct Oracle<'a> {
    plan: &'a Plan,
    end_s: f64,
    /// The rows of every node.
    rows: Vec<Arc<Vec<u32>>>,
    honest: Vec<usize>,
    /// The first gradient of every node that keeps repeating it.
    stale: Vec<Option<Vec<f64>>>,
    rng: KeyedRng,
    batch: Vec<u32>,
    model: VectorModel<'a>,
    flipped: Option<VectorModel<'a>>,
}

impl<'a> Oracle<'a> {
    fn new(plan: &'a Plan, seed: u64) -> Oracle<'a> {
        let all: Arc<Vec<u32>> = Arc::new((0..plan.dataset.train.rows() as u32).collect());
        let rows = plan.rows(seed).into_iter();
        Oracle {
            plan,
            end_s: end_s(plan),
            rows: rows.map(|rows| rows.unwrap_or_else(|| Arc::clone(&all))).collect(),
            honest: plan.honest().collect(),
            stale: vec![None; plan.nodes],
            rng: KeyedRng::from_seed("rumormill v1 simulated gradients", seed, 0),
            batch: Vec::new(),
            model: VectorModel::new(&*plan.objective),
            flipped: plan.flipped.as_deref().map(VectorModel::new),
        }
    }

    /// The true gradient at a node. A node that flips labels computes it on flipped labels.
    fn measure(&mut self, node: usize, x: &[f64]) -> Vec<f64> {
        let vector = &self.plan.scenario.vector;
        let rows = &self.rows[node];
        let rows: &[u32] = match vector.batch {
            0 => rows,
            batch => {
                self.batch.clear();
                let rng = &mut self.rng;
                let draws = (0..batch).map(|_| rows[rng.index(rows.len() as u32) as usize]);
                self.batch.extend(draws);
                &self.batch
            }
        };
        let flips = self.plan.lies[node].is_some_and(|lie| lie.kind.flips_labels());
        let model = self.flipped.as_mut().filter(|_| flips).unwrap_or(&mut self.model);
        let mut gradient = vec![0.0; x.len()];
        model.gradient(x, rows, &mut gradient);
        gradient.iter_mut().zip(x).for_each(|(grad, x)| *grad += vector.mu * x);
        gradient
    }

    /// The gradient that a node uses: the true one, or a faulty node's lie.
    fn reported(&mut self, node: usize, x: &[f64], now: Time) -> Vec<f64> {
        let mut gradient = self.measure(node, x);
        let part = now.as_secs_f64() / self.end_s;
        if let Some(lie) = self.plan.lies[node] {
            if lie.kind == FaultKind::Stale {
                gradient = self.stale[node].get_or_insert(gradient).clone();
            }
            self.lie(lie, &mut gradient, x, part);
        }
        let decay = self.plan.scenario.vector.decay;
        let scale = if decay > 0.0 { ((1.0 - part) / decay).clamp(0.0, 1.0) } else { 1.0 };
        gradient.iter_mut().for_each(|grad| *grad *= scale);
        gradient
    }

    /// Replaces a gradient by a lie, coordinate by coordinate.
    fn lie(&mut self, lie: Lie, own: &mut [f64], x: &[f64], part: f64) {
        let faulty = self.plan.nodes - self.honest.len();
        let mut others = Vec::new();
        if lie.kind == FaultKind::ScaledSignFlip {
            // The Byzantine member's own gradient stands for the honest mean, which would cost a gradient per honest node.
            others.push(own.to_vec());
        } else if lie.needs_crowd() {
            for other in self.honest.iter().copied().take(SIMULATED_MAX).collect::<Vec<_>>() {
                others.push(self.measure(other, x));
            }
        }
        let moment = Moment { round: (1000.0 * part) as u64, rounds: 1000 };
        if lie.is_adaptive() {
            return own.copy_from_slice(&lie.adapt(&others, own, faulty, moment));
        }
        for (k, own) in own.iter_mut().enumerate() {
            let values = others.iter().map(|vector| vector[k]);
            let crowd = HonestValues::new(values, self.honest.len(), faulty);
            *own = lie.tell(*own, &crowd, moment, &mut self.rng);
        }
    }
}

fn end_s(plan: &Plan) -> f64 {
    plan.scenario.time_s.unwrap_or(UNITS * plan.scenario.vector.unit_ms / 1000.0)
}

/// All nodes of a seed's run, at the base model.
fn members(
    plan: &Plan,
    seed: u64,
    topology: &Topology,
) -> Result<Vec<Box<dyn BaselineMethod>>, String> {
    let x: Vec<f64> = plan.objective.base(seed).into_iter().map(f64::from).collect();
    let ids: Vec<NodeId> = (0..plan.nodes as u64).map(|node| Keys::simulated(node).id()).collect();
    let step = plan.scenario.vector.step;
    let baseline = |me: usize| -> Option<Box<dyn BaselineMethod>> {
        let seat = Seat { me, members: ids.clone(), neighbors: topology.neighbors(me) };
        let (x, vector) = (x.clone(), &plan.scenario.vector);
        let end = End { steps: vector.steps, time_s: end_s(plan) };
        let adamw = |outer, x| Box::new(LocalAdamW::new(outer, x, step, vector.local_steps, end));
        Some(match plan.scenario.algorithm {
            Algorithm::DataParallel => Box::new(DataParallel::new(seat, x, step)),
            Algorithm::Diloco => Box::new(Diloco::new(seat, x, step)),
            Algorithm::DataParallelAdamw => adamw(Outer::DataParallel(AllReduce::new(seat)), x),
            Algorithm::DilocoAdamw => adamw(Outer::Diloco(AllReduce::new(seat), Vec::new()), x),
            Algorithm::Sparseloco => {
                adamw(Outer::SparseLoco(SparseLoco::new(seat, vector.group)), x)
            }
            Algorithm::Fedavg => Box::new(FedAvg::new(seat, x, step)),
            Algorithm::Fedbuff => Box::new(FedBuff::new(seat, x, step)),
            Algorithm::Fedfix => Box::new(FedFix::new(seat, x, step)),
            Algorithm::LtAdmm => Box::new(LtAdmm::new(seat, x, step)),
            Algorithm::Decomfl => Box::new(DeComFl::new(seat, x, step)),
            Algorithm::Seedflood => Box::new(SeedFlood::new(seat, x, step)),
            Algorithm::Rumormill
            | Algorithm::Dadao
            | Algorithm::Acid
            | Algorithm::Gossip
            | Algorithm::Monna => return None,
        })
    };
    match (0..plan.nodes).map(baseline).collect() {
        Some(members) => Ok(members),
        None => peers(plan, seed, topology, &ids, &x),
    }
}

/// The nodes of a vector algorithm, as the daemon runs them.
fn peers(
    plan: &Plan,
    seed: u64,
    topology: &Topology,
    ids: &[NodeId],
    x: &[f64],
) -> Result<Vec<Box<dyn BaselineMethod>>, String> {
    let vector = &plan.scenario.vector;
    let parts = plan.probabilities(topology)?;
    let chi = chi(topology, &parts);
    let least = chi.as_ref().map(|chi| chi.rate_min()).map_err(Clone::clone);
    // Exchanges of all nodes together. Each exchange has two ends.
    let total = match (vector.rate, plan.scenario.algorithm) {
        (Some(rate), _) => rate * plan.nodes as f64 / 2.0,
        (None, Algorithm::Dadao) => least.clone()? / vector.margin,
        (None, _) => plan.nodes as f64 / 2.0,
    };
    let schedule = StepSchedule::Linear { step: vector.step };
    let algorithm = match plan.scenario.algorithm {
        Algorithm::Dadao => {
            let (mu, smoothness) = curvature(plan, seed)?;
            let rates = Rates { chi: chi?.scaled(total), margin: vector.margin };
            let constants = dadao::Constants::new(mu, smoothness, rates).map_err(|error| {
                let least = least.unwrap_or(f64::NAN) / vector.margin * 2.0 / plan.nodes as f64;
                format!("vector.rate: {error}; on this graph at least {least:.4}")
            })?;
            peer::Algorithm::Dadao(constants)
        }
        Algorithm::Monna => {
            let faulty = vector.faulty.unwrap_or(plan.lies.iter().flatten().count());
            let config = monna::Config { nodes: plan.nodes, faulty, beta: vector.beta };
            peer::Algorithm::Monna { config, schedule }
        }
        algorithm => {
            let constants = match algorithm {
                Algorithm::Acid => acid::Constants::new(chi?.scaled(total))
                    .map_err(|error| format!("graph: {error}"))?,
                _ => acid::Constants::PLAIN,
            };
            peer::Algorithm::Acid { constants, schedule, momentum: vector.momentum }
        }
    };
    let member = |me: usize| -> Result<Box<dyn BaselineMethod>, String> {
        let edges = neighbor_parts(me, topology, &parts).into_iter();
        let peer = Peer::new(Settings {
            run: RunId([0; 32]),
            me: ids[me],
            members: ids.to_vec(),
            edges: edges.map(|(other, part)| (ids[other], part * total)).collect(),
            algorithm,
            unit: Time::from_secs_f64(vector.unit_ms / 1000.0),
            duration: ENDLESS,
            precision: Precision::F32,
            clock_seed: clock_seed(seed, me),
            start: x.to_vec(),
        });
        peer.map(|peer| Box::new(peer) as Box<dyn BaselineMethod>)
            .map_err(|error| error.to_string())
    };
    (0..plan.nodes).map(member).collect()
}

/// χ₁ and χ₂ for given edge probabilities.
fn chi(topology: &Topology, parts: &[f64]) -> Result<Chi, String> {
    let spectrum =
        spectrum::weighted(topology, parts).map_err(|error| format!("graph: {error}"))?;
    Ok(Chi { chi_1: spectrum.chi_1, chi_2: spectrum.chi_2 })
}

/// μ and L over all nodes, including the penalty.
fn curvature(plan: &Plan, seed: u64) -> Result<(f64, f64), String> {
    let gradients = Oracle::new(plan, seed);
    let Some(range) = gradients.model.curvature(&gradients.rows) else {
        let model = &plan.scenario.task.model;
        return Err(format!("task.model: {model} is not convex; dadao needs softmax or logistic"));
    };
    let mu = plan.scenario.vector.mu;
    if range.mu + mu <= 0.0 {
        return Err(format!(
            "vector.mu: dadao needs a strongly convex loss, and {} has no penalty on every \
             parameter; set mu above 0 (1e-3, say)",
            plan.scenario.task.model
        ));
    }
    Ok((range.mu + mu, range.smoothness + mu))
}

/// The network of a seed, with all planned actions.
pub(super) fn network(plan: &Plan, seed: u64) -> Result<Driver, Usage> {
    let wrong = |problem| plan.usage(problem);
    let topology = plan.topology(seed).map_err(wrong)?;
    let members = members(plan, seed, &topology).map_err(wrong)?;
    let nodes = (0..).zip(plan.pass_times(seed)).zip(members);
    let nodes = nodes.map(|((node, time), member)| (Keys::simulated(node).id(), time, member));
    let mut driver =
        Driver::new(nodes.collect(), topology.ends(), plan.scenario.link.model(), seed);
    plan.actions().into_iter().for_each(|(time, action)| driver.plan(time, action));
    Ok(driver)
}

/// Runs a seed. `watch` gets every sample.
///
/// # Errors
/// If the seed's network cannot run.
pub fn run(plan: &Plan, seed: u64, watch: &mut dyn FnMut(&Sample)) -> Result<SeedRun> {
    let mut driver = network(plan, seed)?;
    let mut gradients = Oracle::new(plan, seed);
    let end_s = end_s(plan);
    let span_s = plan.scenario.sample_s.unwrap_or(end_s / SAMPLES);
    let mut samples: Vec<Sample> = Vec::new();
    let verdict = loop {
        let time_s = (samples.len() as f64 * span_s).min(end_s);
        let now = Time::from_secs_f64(time_s);
        driver.run(now, &mut |node, x, now| gradients.reported(node, x, now));
        let sample = sample(&driver, time_s, &mut gradients);
        watch(&sample);
        samples.push(sample);
        let lost = sample.up > 0 && !sample.is_finite();
        if lost || sample.loss_max > DIVERGED * samples[0].loss_max.max(1.0) {
            break Verdict::Diverged;
        }
        if time_s >= end_s || (plan.scenario.vector.steps.is_some() && driver.is_idle()) {
            break Verdict::Done;
        }
    };
    Ok(SeedRun { seed, verdict, samples, models: None })
}

fn sample(driver: &Driver, time_s: f64, gradients: &mut Oracle<'_>) -> Sample {
    let mut gathering = Sampler::default();
    let up = gradients.honest.iter().filter_map(|&node| driver.member(node));
    for member in up.clone() {
        gathering.add(member.x().to_vec(), |params| {
            let evaluation = gradients.model.evaluate(params);
            (evaluation.loss, evaluation.accuracy)
        });
    }
    let rounds = up.filter_map(BaselineMethod::round).min();
    let (work, bytes) = (driver.gradients, driver.links.bytes);
    Sample { time_s, work, bytes, rounds, ..gathering.finish() }
}
