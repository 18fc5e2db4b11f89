//! Turns the command line into an algorithm's constants: spectral numbers of the graph, curvature, the unit of time.

use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result, bail};
use rumormill::base::id::{NodeId, RunId};
use rumormill::base::sample::KeyedRng;
use rumormill::base::time::Time;
use rumormill::baselines::model::{Curvature, VectorModel};
use rumormill::baselines::peer::{Algorithm, Precision, Settings, StepSchedule};
use rumormill::baselines::{acid, dadao, monna};
use rumormill::data::Dataset;
use rumormill::data::shard::Shards;
use rumormill::model::objective::{Objective, Scratch, TableModel};
use rumormill_topology::rate::{RateScheme, probabilities};
use rumormill_topology::{Topology, spectrum};

use crate::console::{refuse_if, usage};
use crate::daemon::baselines::NodeLoss;
use crate::jobs::local::args::{AlgorithmName, LocalArgs, VectorArgs, shares_of};
use crate::storage::identity::Identity;

/// Default number of gradients per node.
const ROUNDS: u64 = 600;

/// Default penalty for DADAO on a model without strong convexity.
const PENALTY: f64 = 1e-3;

/// Share of the machine that gradients and exchanges use if the unit of time is automatic. It is low, so that waiting
/// times stay short compared with the unit.
const LOAD: f64 = 0.4;

/// Time of one exchange for both ends together, without its bytes, and time per byte. Both were measured on loopback.
const EXCHANGE_S: f64 = 1.5e-4;
const BYTE_S: f64 = 6e-9;

/// Default number of rows per minibatch.
const BATCH: u32 = 64;

/// MoNNA's step schedule, as in the paper's program: 0.75/(1 + ⌊t/50⌋).
const MONNA_STEP: f64 = 0.75;
const MONNA_SPAN: f64 = 50.0;

/// Learning rate of A2CiD2 and gossip on a model that is not convex. On convex models the smoothness L gives it.
const STEP: f64 = 0.05;

/// A run that is ready to start.
pub(super) struct VectorPlan {
    pub(super) objective: Arc<TableModel>,
    pub(super) dataset: Arc<Dataset>,
    pub(super) duration: f64,
    algorithm: Algorithm,
    shards: Vec<Arc<Vec<u32>>>,
    batch: Option<usize>,
    penalty: f64,
    /// Exchanges per unit of time for each edge.
    rates: Vec<f64>,
    unit: Time,
    precision: Precision,
    start: Vec<f64>,
    run: RunId,
    seed: u64,
    /// Notes for the user, one line each.
    notes: Vec<String>,
}

impl VectorPlan {
    pub(super) fn new(
        args: &LocalArgs,
        topology: &Topology,
        identities: &[Identity],
        cores: usize,
    ) -> Result<VectorPlan> {
        check(args, topology)?;
        let dataset = Arc::new(args.run.load()?);
        let objective = Arc::new(TableModel::new(&args.run.spec()?, Arc::clone(&dataset))?);
        let start: Vec<f64> =
            objective.base(args.run.seed()).iter().map(|&value| f64::from(value)).collect();
        let mut notes = Vec::new();
        let nodes = topology.node_count();
        let full = args.algorithm.is_dadao();
        let held = match args.run.shards {
            // All nodes have all rows. Each node takes an equal part of them, so that together they compute the same
            // sum.
            Shards::Public if full => {
                notes.push(
                    "public data: the rows are divided evenly, and each node computes gradients on \
                     its own part"
                    .into(),
                );
                Shards::Iid
            }
            held => held,
        };
        let shards: Vec<Arc<Vec<u32>>> = held
            .split(&rumormill::data::shard::strata(&dataset.train), nodes, args.run.seed())
            .context("cannot cut the training rows into shards")?
            .into_iter()
            .map(Arc::new)
            .collect();
        let batch = (!full).then_some(args.run.batch.unwrap_or(BATCH) as usize);
        let curvature = VectorModel::new(&*objective).curvature(&shards);
        let (algorithm, rates, penalty) =
            algorithm(args, topology, &objective, &shards, &start, curvature, &mut notes)?;
        let mut plan = VectorPlan {
            objective,
            dataset,
            duration: args.run.rounds.unwrap_or(ROUNDS) as f64,
            algorithm,
            shards,
            batch,
            penalty,
            rates,
            unit: Time::from_millis(1),
            precision: args.vector.precision,
            start,
            run: RunId([0; 32]),
            seed: args.run.seed(),
            notes,
        };
        plan.unit = match args.vector.unit_ms {
            Some(unit) => Time::from_secs_f64(unit / 1e3),
            None => plan.sustainable_unit(args, nodes, cores),
        };
        if let Some(seconds) = args.run.seconds {
            plan.duration = (seconds / plan.unit.as_secs_f64()).max(1.0).round();
        }
        // The values on which all nodes must agree. Here one command gives them to all nodes.
        let ids: Vec<NodeId> = identities.iter().map(Identity::node_id).collect();
        let agreed = format!(
            "{:?} {} {:?} {} {:?} {} {ids:?}",
            plan.algorithm,
            args.run.spec()?,
            plan.dataset.hash(),
            plan.duration,
            plan.precision,
            plan.seed
        );
        plan.run = RunId(blake3::derive_key("rumormill v1 vector run", agreed.as_bytes()));
        Ok(plan)
    }

    /// The unit of time in which all gradients and exchanges use the share [`LOAD`] of this machine.
    fn sustainable_unit(&self, args: &LocalArgs, nodes: usize, cores: usize) -> Time {
        let work = self.work(0);
        let mut scratch = Scratch::default();
        let measured = (0..4).map(|number| {
            let started = Instant::now();
            work.gradient(number, &self.start, &mut scratch);
            started.elapsed().as_secs_f64()
        });
        let gradient_s = measured.fold(f64::INFINITY, f64::min);
        let dim = self.start.len() as f64;
        let (speed, bytes) = match args.algorithm {
            AlgorithmName::OneByteDadao => (dim, 8.0),
            _ => (1.0, dim * self.precision.bytes() as f64),
        };
        let exchange_s = EXCHANGE_S + 2.0 * bytes * BYTE_S;
        let rate: f64 = self.rates.iter().sum();
        let busy = speed * (nodes as f64 * gradient_s + rate * exchange_s);
        Time::from_secs_f64((busy / cores.min(nodes).max(1) as f64 / LOAD).max(1e-4))
    }

    pub(super) fn announce(&self, topology: &Topology) {
        say!(
            "{} nodes, {} edges; {} parameters on {} ({} rows to train on, {} held out); {:.0} \
             gradients per node, one every {:.2} ms; {:.2} exchanges in that time, vectors in {}",
            topology.node_count(),
            topology.edge_count(),
            self.start.len(),
            self.dataset.name,
            self.dataset.train.rows(),
            self.dataset.test.rows(),
            self.duration,
            1e3 * self.unit.as_secs_f64(),
            self.rates.iter().sum::<f64>(),
            self.precision
        );
        self.notes.iter().for_each(|note| say!("note: {note}"));
    }

    /// The objective of a node.
    pub(super) fn work(&self, index: usize) -> NodeLoss {
        NodeLoss {
            objective: Arc::clone(&self.objective),
            rows: Arc::clone(&self.shards[index]),
            batch: self.batch,
            penalty: self.penalty,
            seed: self.seed,
            index,
        }
    }

    /// The settings of a node.
    pub(super) fn settings(&self, topology: &Topology, ids: &[NodeId], index: usize) -> Settings {
        let mut input = self.seed.to_le_bytes().to_vec();
        input.extend((index as u64).to_le_bytes());
        let edges = shares_of(topology, &self.rates, index);
        Settings {
            run: self.run,
            me: ids[index],
            members: ids.to_vec(),
            edges: edges.map(|(neighbor, rate)| (ids[neighbor], rate)).collect(),
            algorithm: self.algorithm,
            unit: self.unit,
            duration: self.duration,
            precision: self.precision,
            clock_seed: blake3::derive_key("rumormill v1 local clock", &input),
            start: self.start.clone(),
        }
    }

    pub(super) fn all_rows(&self) -> Vec<u32> {
        (0..self.dataset.train.rows() as u32).collect()
    }
}

/// Refuses arguments that do not fit together, before any data are read.
fn check(args: &LocalArgs, topology: &Topology) -> Result<()> {
    let VectorArgs { unit_ms, exchange_factor, margin, penalty, smoothness, momentum, .. } =
        &args.vector;
    let name = args.algorithm.name();
    for (is_given, problem) in [
        (args.run.inputs.program.is_some(), "has only built-in models; with --program,"),
        (
            args.run.inputs.weights.is_some(),
            "needs exact gradients, but --weights is trained without gradients here;",
        ),
    ] {
        refuse_if(is_given, format!("--algorithm {name} {problem} use rumormill or justonebyte"))?;
    }
    for (flag, value) in [
        ("--unit-ms", *unit_ms),
        ("--exchange-factor", Some(*exchange_factor)),
        ("--smoothness", *smoothness),
        ("--step", args.run.step.size()),
        ("--seconds", args.run.seconds),
    ] {
        if value.is_some_and(|value| !(value > 0.0 && value.is_finite())) {
            return Err(usage(format!("{flag} must be a positive number")));
        }
    }
    if unit_ms.is_some_and(|unit| !(1e-3..=1e9).contains(&unit)) || *exchange_factor > 1e3 {
        return Err(usage(
            "--unit-ms must be between 0.001 and 1e9, --exchange-factor at most 1000",
        ));
    }
    for (is_given, purpose) in [
        (args.run.decay_from.is_some(), "--decay-from is for the steps of rounds"),
        (args.run.selection.is_some(), "--selection is for --algorithm rumormill and justonebyte"),
        (args.processes, "--processes is for --algorithm rumormill and justonebyte"),
    ] {
        refuse_if(is_given, format!("{purpose}; leave it out with --algorithm {name}"))?;
    }
    if penalty.is_some_and(|penalty| !(0.0..f64::INFINITY).contains(&penalty)) {
        return Err(usage("--penalty must be 0 or a positive number"));
    }
    if momentum.is_some_and(|momentum| !(0.0..1.0).contains(&momentum)) {
        return Err(usage("--momentum must be at least 0 and below 1"));
    }
    refuse_if(!(1.0..=1e3).contains(margin), "--margin must be between 1 and 1000")?;
    if args.run.rounds == Some(0) || args.run.batch == Some(0) {
        return Err(usage("--rounds and --batch must be at least 1"));
    }
    if topology.edge_count() == 0 {
        return Err(usage(format!("--algorithm {name} needs at least two nodes")));
    }
    let nodes = topology.node_count();
    let faulty = args.run.tolerate.map_or(0, usize::from);
    if args.algorithm == AlgorithmName::Monna && 2 * faulty >= nodes {
        return Err(usage(format!(
            "--tolerate {faulty} of {nodes} nodes: fewer than half may be faulty"
        )));
    }
    if args.algorithm == AlgorithmName::Monna && topology.edge_count() != nodes * (nodes - 1) / 2 {
        return Err(usage("MoNNA needs every node to hear every other: use --family complete"));
    }
    Ok(())
}

fn algorithm(
    args: &LocalArgs,
    topology: &Topology,
    objective: &TableModel,
    shards: &[Arc<Vec<u32>>],
    start: &[f64],
    curvature: Option<Curvature>,
    notes: &mut Vec<String>,
) -> Result<(Algorithm, Vec<f64>, f64)> {
    let vector = &args.vector;
    let schedule =
        |default: f64| StepSchedule::Linear { step: args.run.step.size().unwrap_or(default) };
    let nodes = topology.node_count();
    match args.algorithm {
        AlgorithmName::Rumormill | AlgorithmName::Justonebyte => {
            unreachable!("this algorithm has a manifest, not a plan")
        }
        AlgorithmName::Dadao | AlgorithmName::OneByteDadao => {
            let one_byte = args.algorithm == AlgorithmName::OneByteDadao;
            if one_byte && curvature.is_none() {
                bail!("one-byte-dadao is for convex models: softmax, logistic or linear");
            }
            let strong = curvature.is_some_and(|curvature| curvature.mu > 0.0);
            let penalty = vector.penalty.unwrap_or(if strong { 0.0 } else { PENALTY });
            if !strong && penalty == 0.0 {
                bail!(
                    "DADAO needs strong convexity, which this model does not have; set --penalty \
                     above 0"
                );
            }
            if penalty > 0.0 {
                notes.push(format!("{penalty}/2 · |x|² is added to every node's objective"));
            }
            let Curvature { mu, smoothness } = curvature.unwrap_or_else(|| {
                notes.push("the model is not convex: DADAO's theory does not cover it".into());
                Curvature {
                    mu: 0.0,
                    smoothness: estimated_smoothness(objective, &shards[0], start),
                }
            });
            let mu = mu + penalty;
            let smoothness = vector.smoothness.unwrap_or(smoothness + penalty);
            let shares = probabilities(topology, args.rates)
                .with_context(|| format!("--rates {} on a graph of {nodes} nodes", args.rates))?;
            let of_shares = spectrum::weighted(topology, &shares)?;
            let total = of_shares.rate_min() * vector.exchange_factor;
            let chi = dadao::Chi { chi_1: of_shares.chi_1, chi_2: of_shares.chi_2 };
            // β~ is computed for the lowest rate. `--exchange-factor` changes only the rate of the edges.
            let rates =
                dadao::Rates { chi: chi.scaled(of_shares.rate_min()), margin: vector.margin };
            let constants = dadao::Constants::new(mu, smoothness, rates)?;
            notes.push(format!(
                "mu {mu:.3e}, L {smoothness:.3e}; chi_1 chi_2 at these rates {:.3} (at most 1/2 \
                 where the theory holds)",
                chi.scaled(total).chi_1 * chi.scaled(total).chi_2
            ));
            if vector.exchange_factor * vector.margin < 1.0 {
                notes.push(
                    "edges run at less than 1/margin of the lowest rate: this may diverge".into(),
                );
            }
            let rates = shares.iter().map(|share| share * total).collect();
            let algorithm = match one_byte {
                true => Algorithm::OneByteDadao(constants),
                false => Algorithm::Dadao(constants),
            };
            Ok((algorithm, rates, penalty))
        }
        AlgorithmName::Acid | AlgorithmName::Gossip => {
            let rates = gossip_rates(args, topology)?;
            let of_rates = spectrum::weighted(topology, &rates)?;
            let chi = dadao::Chi { chi_1: of_rates.chi_1, chi_2: of_rates.chi_2 };
            let constants = match args.algorithm {
                AlgorithmName::Acid => acid::Constants::new(chi)?,
                _ => acid::Constants::PLAIN,
            };
            let momentum = vector.momentum.unwrap_or(0.9);
            // Momentum multiplies the total effect of a gradient by 1/(1 − momentum).
            let safe = curvature.map_or(STEP, |curvature| (1.0 - momentum) / curvature.smoothness);
            let algorithm = Algorithm::Acid { constants, schedule: schedule(safe), momentum };
            Ok((algorithm, rates, vector.penalty.unwrap_or(0.0)))
        }
        AlgorithmName::Monna => {
            let faulty = args.run.tolerate.map_or((nodes - 1) / 3, usize::from);
            let beta = vector.momentum.unwrap_or(0.99);
            let config = monna::Config { nodes, faulty, beta };
            let step = args.run.step.size().unwrap_or(MONNA_STEP);
            let schedule = StepSchedule::Hyperbolic { step, span: MONNA_SPAN };
            let rates = vec![1.0; topology.edge_count()];
            Ok((Algorithm::Monna { config, schedule }, rates, vector.penalty.unwrap_or(0.0)))
        }
    }
}

/// The exchange rates of A2CiD2 and gossip: every node averages `--exchange-factor` times per gradient.
///
/// With uniform rates, edge i–j has half the sum of both ends' rates divided by their degrees. Other rate schemes have
/// the same total rate.
fn gossip_rates(args: &LocalArgs, topology: &Topology) -> Result<Vec<f64>> {
    let factor = args.vector.exchange_factor;
    if args.rates == RateScheme::Uniform {
        let share = |i| 0.5 / topology.degree(i) as f64;
        let edges = topology.edges().iter();
        return Ok(edges.map(|edge| factor * (share(edge.a) + share(edge.b))).collect());
    }
    let total = factor * topology.node_count() as f64 / 2.0;
    let shares =
        probabilities(topology, args.rates).with_context(|| format!("--rates {}", args.rates))?;
    Ok(shares.into_iter().map(|share| share * total).collect())
}

/// Estimates the smoothness of a model for which no exact value is known.
///
/// It finds the largest curvature at the start, by power iteration on differences of gradients. The result is
/// multiplied by four, because the curvature grows while a network learns.
fn estimated_smoothness(objective: &TableModel, rows: &[u32], start: &[f64]) -> f64 {
    let rows = &rows[..rows.len().min(1024)];
    let mut rng = KeyedRng::from_seed("rumormill v1 smoothness", 1, 0);
    let mut direction: Vec<f64> = start.iter().map(|_| f64::from(rng.symmetric(1.0))).collect();
    let mut scratch = Scratch::default();
    let (mut above, mut below) = (vec![0.0; start.len()], vec![0.0; start.len()]);
    let mut largest = 0.0;
    for _ in 0..20 {
        let norm = direction.iter().map(|d| d * d).sum::<f64>().sqrt().max(1e-300);
        let reach = 1e-2 / norm;
        let shifted = |sign: f64| -> Vec<f64> {
            start.iter().zip(&direction).map(|(x, d)| x + sign * reach * d).collect()
        };
        objective.gradient(&shifted(1.0), rows, &mut above, &mut scratch);
        objective.gradient(&shifted(-1.0), rows, &mut below, &mut scratch);
        for ((d, a), b) in direction.iter_mut().zip(&above).zip(&below) {
            *d = (a - b) / 2e-2;
        }
        largest = direction.iter().map(|d| d * d).sum::<f64>().sqrt();
    }
    4.0 * largest.max(1e-3)
}
