//! Runs that minimize a black box: their flags, their first calls, and their manifest.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rumormill::aggregation::Rule;
use rumormill::base::id::{Round, Slot};
use rumormill::data::shard::Shards;
use rumormill::model::objective::{ModelSpec, Objective, Scratch};
use rumormill::run::continuation::Continuation;
use rumormill::run::manifest::{BlackBox, Founders, Manifest, MethodKind};
use rumormill::subspace::black_box::differences;
use rumormill::subspace::lb8;
use rumormill::subspace::projection::Directions;

use crate::black_box::{BlackBoxObjective, Function, Start};
use crate::config::busy::busy;
use crate::config::inputs::Inputs;
use crate::config::prepared::{Loaded, Prepared, cores};
use crate::config::program::{dataset, read_base};
use crate::config::run_args::RunArgs;
use crate::config::run_file::RunFile;
use crate::config::task::TrainingTask;
use crate::console::{refuse_if, usage};
use crate::program::check_tensors;
use crate::storage::weights;

/// The default number of calls, and the default time of one in seconds.
const EVALUATIONS: u64 = 10_000;
const TIMEOUT_S: u32 = 300;

/// The last model is measured with a hundredth of a member's calls, within these bounds.
const SEEDS: [u64; 2] = [2, 1000];

/// At most this number of pairs is repeated, to see whether seeds repeat the function. Games that are won or lost need so many.
const REPEATED_MAX: u32 = 10;

/// Two values for the same parameters and seed may differ by this part.
const TOLERANCE: f64 = 1e-4;

/// Seconds for starting the nodes, their last decision, and writing the model.
const START_AND_END_S: f64 = 0.3;

fn differ(a: f64, b: f64) -> bool {
    (a - b).abs() > TOLERANCE * a.abs().max(b.abs())
}

impl Inputs {
    /// The number of calls that a node makes at once, if this many share the machine. Each has at least the two of a pair.
    pub(crate) fn workers(&self, nodes: usize) -> usize {
        self.workers.map_or((cores() / nodes).max(cores().min(2)), usize::from)
    }

    /// The function after `--`, if there is one. No call may last longer than a run's `limit_s`.
    fn function(&self, nodes: usize, limit_s: Option<f64>) -> Result<Option<Arc<Function>>> {
        let make = || {
            let start = match self.minimize.as_deref() {
                None => (None, None),
                Some("-") => Start::of_parent()
                    .map(|(own, parent)| (Some(own), Some(parent)))
                    .context("x0")?,
                Some(path) => (Some(Start::of_table(path).with_context(|| path.to_owned())?), None),
            };
            let timeout_s = f64::from(self.call_timeout.unwrap_or(TIMEOUT_S));
            let timeout = Duration::from_secs_f64(timeout_s.min(limit_s.unwrap_or(timeout_s)));
            let command = (&self.script[..], self.function.place.clone());
            Ok(Function::new(command, start, self.workers(nodes), timeout))
        };
        (!self.script.is_empty()).then(|| self.function.get(make)).transpose()
    }
}

impl RunArgs {
    /// Refuses the flags that a black box has no use for.
    pub(super) fn check_for_black_box(&self) -> Result<()> {
        let own = [
            ("--model", self.model.is_some()),
            ("--task", self.task.is_some()),
            ("--batch", self.batch.is_some()),
            ("--shards", self.shards != Shards::Public),
            ("--group", self.group.is_some()),
            ("--local-steps", self.local_steps.is_some()),
            ("--slots-per-round", self.slots_per_round.is_some()),
            ("--method sparse", self.method == Some(MethodKind::Sparse)),
        ];
        let flag = own.into_iter().find_map(|(flag, is_given)| is_given.then_some(flag));
        flag.map_or(Ok(()), |flag| {
            Err(usage(format!("{flag} is not for --minimize; leave it out")))
        })
    }

    /// Makes a run that minimizes the function after `--`. `nodes` of its nodes share this machine.
    pub(super) fn prepare_black_box(&self, founders: Founders, nodes: usize) -> Result<Prepared> {
        let (began, members) = (Instant::now(), founders.count());
        let is_open = self.seconds.is_some() || self.rounds.is_some();
        let evaluations = self.evaluations.or((!is_open).then_some(EVALUATIONS));
        let least = 100.max(32 * members as u64);
        refuse_if(
            evaluations.is_some_and(|calls| calls < least),
            format!("--evaluations must be at least {least} for a run of this size"),
        )?;
        let function =
            self.inputs.function(nodes, self.seconds)?.context("name a program after --")?;
        let mut start = function.start.clone().context("name the parameters with --minimize")?;
        if let Some(earlier) = &self.from {
            let (tensors, values) = weights::read(earlier).context("--from")?;
            check_tensors(&start.tensors(), &tensors, "function").context("--from")?;
            start.values = values.into_iter().map(f64::from).collect();
        }
        let (base, sigmas) = start.base(self.sigma)?;
        let mut objective =
            BlackBoxObjective { function: Some(function.clone()), base, sigmas, seeds: 0 };
        busy("calling your function", || objective.try_out())?;
        let is_early =
            || self.seconds.is_none_or(|limit_s| began.elapsed().as_secs_f64() < 0.15 * limit_s);
        let manifest = Manifest { seed: self.seed(), ..Manifest::template() };
        let wants_audits = self.audit_permille() > 0;
        let most =
            evaluations.map_or(REPEATED_MAX, |calls| (calls / 40).min(REPEATED_MAX.into()) as u32);
        let (scale_exponent, repeats) = busy("calling your function", || {
            first_pairs(&objective, &manifest, if wants_audits { most } else { 0 }, is_early)
        });
        let call_s = function.call_s().max(1e-4) / function.workers() as f64;
        let by_time = self.seconds.map(|limit_s| (limit_s / call_s * members as f64) as u64);
        let calls = evaluations.into_iter().chain(by_time).min().unwrap_or(EVALUATIONS);
        objective.seeds = (calls / members as u64 / 100).clamp(SEEDS[0], SEEDS[1]) as usize;
        let first = busy("calling your function", || objective.measure(&objective.base))[0];
        if wants_audits && repeats == Some(false) {
            say!(
                "your function gives other values for the same parameters and seed, so members cannot audit each other. Each one's \
                 influence is bounded, but a liar can slow the run down or spoil its result, unnoticed"
            );
        }
        let black_box = BlackBox {
            evaluations: evaluations.unwrap_or(0),
            reserved: function.counts()[0] + objective.seeds as u64,
            ..BlackBox::new(&objective.sigmas, calls, members)
        };
        let (pairs, seeds) = (f64::from(black_box.pairs), objective.seeds as u32);
        let loaded = loaded(
            objective,
            if repeats == Some(true) { first.to_string() } else { String::new() },
        );
        let mut manifest = Manifest {
            name: self.name.clone(),
            data: loaded.dataset.name.clone(),
            data_hash: loaded.data_hash.clone(),
            base_hash: loaded.task.hash_of(&loaded.task.base),
            batch: seeds,
            faulty: self.tolerate,
            founders,
            continues: Some(Continuation::OF_FILE),
            method: self.method.unwrap_or_default(),
            ..manifest.with_black_box(black_box)
        };
        self.put_flags(&mut manifest, repeats == Some(true))?;
        manifest.subspace.scale_exponent = scale_exponent;
        let mut run = Prepared::new(manifest, loaded, Shards::Public);
        run.measuring_s = 2.0 * pairs * call_s;
        if let Some(limit_s) = self.seconds {
            let end_s = START_AND_END_S + call_s * (seeds as usize + 2 * function.workers()) as f64;
            run.limit_time(limit_s, began.elapsed().as_secs_f64() + end_s);
        }
        run.works()?;
        run.manifest.check()?;
        Ok(run)
    }

    /// Replaces defaults by flags. Members are compared with each other only if the function `repeats`, or if the user asks for it.
    fn put_flags(&self, run: &mut Manifest, repeats: bool) -> Result<()> {
        run.rounds = self.rounds.unwrap_or(run.rounds);
        run.rounds_per_height = self.rounds_per_height.unwrap_or(run.rounds_per_height);
        let decay_from = self.decay_from.map(|percent| (10.0 * percent).round() as u32);
        run.decay_from_permille = decay_from.unwrap_or(run.decay_from_permille);
        let own = &mut run.subspace;
        if let Some(step) = self.step.size() {
            ensure!(step < 256.0, "--step is {step}, must be below 256 sigmas");
            (run.step_24, own.step_auto) = (((step * f64::from(1 << 24)) as u32).max(1), false);
        }
        own.selection =
            self.selection.unwrap_or(if self.is_spsa() { Rule::Nna } else { Rule::Mean });
        own.redundancy = self.redundancy.unwrap_or(own.selection.usual_redundancy());
        (own.window, own.staleness) = (self.window, self.staleness.unwrap_or(own.staleness));
        own.audit_permille = if repeats { self.audit_permille() } else { 0 };
        Ok(())
    }
}

/// Measures pairs at the base model while there `is_time`, and repeats up to `most` of them. Returns the scale of their
/// differences, and whether these repeat, if that was found out.
fn first_pairs(
    objective: &BlackBoxObjective,
    run: &Manifest,
    most: u32,
    is_time: impl Fn() -> bool,
) -> (i32, Option<bool>) {
    let (basis, mut sizes, mut repeats) = (run.basis(), Vec::new(), None);
    for first in (0..most.max(1)).step_by(2).take_while(|_| is_time()) {
        // No run has this round.
        let along = Directions {
            basis: &basis,
            round: Round(u64::MAX),
            slots: &[Slot(first), Slot(first + 1)],
        };
        let measure = || differences(objective, &objective.base, along, &mut Scratch::default());
        let found = measure();
        sizes.extend(found.iter().map(|own| own.abs()).filter(|size| *size > 0.0));
        repeats = (most > 0).then(|| !found.iter().zip(measure()).any(|(a, b)| differ(*a, b)));
        // Differences of several sizes do not repeat by chance.
        if repeats != Some(true) || sizes.iter().any(|size| *size != sizes[0]) {
            break;
        }
    }
    (lb8::scale_exponent(&mut sizes).unwrap_or(0).clamp(-60, 60), repeats)
}

/// The model of an existing run. If this node has a function, that is tried, and compared with the creator's.
pub(super) fn load(file: &RunFile) -> Result<Loaded> {
    let (run, base) = (&file.run, read_base(file)?);
    let sigmas = run.black_box.as_ref().map(BlackBox::sigmas).unwrap_or_default();
    ensure!(
        sigmas.len() == base.layout().dim(),
        "run.black_box.sigma does not fit the base model; make a new run"
    );
    let function = file.node.inputs.function(1, None)?;
    let objective = BlackBoxObjective { function, base, sigmas, seeds: run.batch as usize };
    if let Some(start) = objective.function.as_ref().and_then(|own| own.start.as_ref()) {
        check_tensors(&start.tensors(), &objective.tensors(), "function")?;
        for (index, (own, has)) in start.sigmas.iter().zip(&objective.sigmas).enumerate() {
            ensure!(
                own.is_none_or(|own| own == *has),
                "the run has the sigma {has} for {}; take the same, or make a new run in another file than run.toml",
                start.name_of(index)
            );
        }
    }
    busy("calling your function", || objective.try_out())?;
    let first = objective.values(&objective.base, 1).pop();
    if let Some((own, theirs)) =
        first.zip(run.data_hash.parse().ok()).filter(|(a, b)| differ(*a, *b))
    {
        say!(
            "warning: at the first parameters and seed 0, your function gives {own}, but the creator's {theirs}; audits may exclude \
             you. Same function, and same versions?"
        );
    }
    Ok(loaded(objective, run.data_hash.clone()))
}

fn loaded(objective: BlackBoxObjective, data_hash: String) -> Loaded {
    let (dataset, base) =
        (Arc::new(dataset(Some("function"), Vec::new(), [1, 0])), objective.base.clone());
    let task = TrainingTask::new(Arc::new(objective), &dataset, base);
    Loaded { dataset, data_hash, spec: ModelSpec::BlackBox, task }
}
