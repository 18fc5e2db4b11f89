//! Runs that minimize a black box: their flags, their first calls, and their manifest.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rumormill::aggregation::Rule;
use rumormill::data::shard::Shards;
use rumormill::model::objective::{ModelSpec, Objective};
use rumormill::run::continuation::Continuation;
use rumormill::run::manifest::{
    ADAPTIVE_MAX, Adaptive, BlackBox, Founders, Manifest, MethodKind, Surrogate,
};
use rumormill::search::differ;
use rumormill::subspace::black_box::Domain;
use rumormill::subspace::black_box::noise::NOISE_MAX;

use crate::black_box::{
    BlackBoxObjective, Findings, Function, PARAMETERS_NAME, Parent, Pool, Start, Workers,
};
use crate::config::busy::busy;
use crate::config::inputs::Inputs;
use crate::config::run_file::RunFile;
use crate::console::{refuse_if, usage};
use crate::description::RunDescription;
use crate::prepare::prepared::{Loaded, Prepared, cores};
use crate::prepare::program::{dataset, read_base};
use crate::prepare::task::TrainingTask;
use crate::program::check_tensors;
use crate::storage::models::MODEL;
use crate::storage::weights;

/// The default number of calls, and the default time of one in seconds.
const EVALUATIONS: u64 = 10_000;
const TIMEOUT_S: u32 = 300;

/// A member needs at least this number of calls.
const CALLS_MIN: u64 = 10;

/// The first two heights begin before the run knows how many calls they take. So a run with fewer calls than this, in all or for
/// each member, has only one round in a height.
const SHORT_RUN: u64 = 100;
const SHORT_RUN_EACH: u64 = 32;

/// The last model is measured with a hundredth of a member's calls, within these bounds. Without noise, the fewest are enough.
/// With noise, it takes [`NOISY_SEEDS`] to tell whether the end is worse than the start.
const SEEDS: [u64; 2] = [2, 1000];
const NOISY_SEEDS: u64 = 8;

/// The calls before the run may take about one in this number of all calls.
const TRIAL_PART: u64 = 8;

/// Each parameter is tried alone if there are at most so many, and the run has so many calls for each.
const TRIED_MAX: usize = 64;
const CALLS_PER_TRIED: u64 = 50;

/// Seconds for starting the nodes, their last decision, and writing the model.
const START_AND_END_S: f64 = 0.3;

impl Inputs {
    /// The number of calls that a node makes at once, if this many share the machine. Each has at least the two of a pair.
    pub(crate) fn workers(&self, nodes: usize) -> usize {
        self.workers.map_or((cores() / nodes).max(cores().min(2)), usize::from)
    }

    /// The function after `--`, if there is one. No call may last longer than a run's `limit_s`.
    fn function(&self, nodes: usize, limit_s: Option<f64>) -> Result<Option<Arc<Function>>> {
        let make = || {
            let (start, parent) = match self.table() {
                None => (None, None),
                Some("-") => Parent::connect().map(Some).context("x0")?.unzip(),
                Some(path) => (Some(Start::of_table(path).with_context(|| path.to_owned())?), None),
            };
            let timeout_s = f64::from(self.call_timeout.unwrap_or(TIMEOUT_S));
            let timeout = Duration::from_secs_f64(timeout_s.min(limit_s.unwrap_or(timeout_s)));
            let workers =
                Workers { count: self.workers(nodes), is_given: self.workers.is_some(), nodes };
            let pool = Pool::new(&self.script, self.function.place.clone(), workers, timeout);
            Ok(Function::new(pool, start, parent))
        };
        (!self.script.is_empty()).then(|| self.function.get(make)).transpose()
    }
}

impl RunDescription {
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

    /// The first parameters: the function's own, or those of `--from`.
    fn start(&self, function: &Function) -> Result<Start> {
        let mut start = function.start.clone().context("name the parameters with --minimize")?;
        if let Some(earlier) = &self.from {
            start.take_values(&earlier_result(earlier).context("--from")?).context("--from")?;
        }
        Ok(start)
    }

    /// The settings for this number of calls by these members, each of which takes `call_s` seconds.
    /// Probes adapt unless the user has fixed the rate.
    fn settings(
        &self,
        start: &Start,
        noise: f64,
        calls: u64,
        members: usize,
        call_s: f64,
    ) -> Result<BlackBox> {
        let maximizes = self.inputs.maximize.is_some();
        let settings = BlackBox { maximizes, ..start.settings(self.sigma, calls, members)? };
        if self.step.size().is_some() || start.values.len() > ADAPTIVE_MAX {
            return Ok(settings);
        }
        let domain = Domain::new(&settings);
        let may_search = noise == 0.0 && !self.asks_for_pairs();
        let surrogate = if may_search { Surrogate::choose(domain.free(), call_s) } else { None };
        let start = domain.coordinates_of(&start.values);
        Ok(settings.adapting(Adaptive { start, noise, surrogate }, calls, members))
    }

    /// Whether the user has given a flag that only pairs of calls have a use for.
    fn asks_for_pairs(&self) -> bool {
        self.method.is_some()
            || self.selection.is_some()
            || self.redundancy.is_some()
            || self.staleness.is_some()
            || self.rounds_per_height.is_some()
            || self.decay_from.is_some()
    }

    /// Makes a run that minimizes the function after `--`. `nodes` of its nodes share this machine.
    pub(super) fn prepare_black_box(&self, founders: Founders, nodes: usize) -> Result<Prepared> {
        let (began, members) = (Instant::now(), founders.count());
        let is_open = self.seconds.is_some() || self.rounds.is_some();
        let evaluations = self.evaluations.or((!is_open).then_some(EVALUATIONS));
        let least = CALLS_MIN * members as u64;
        refuse_if(
            evaluations.is_some_and(|calls| calls < least),
            format!("--evaluations must be at least {least} for a run of this size"),
        )?;
        let is_short =
            evaluations.is_some_and(|calls| calls < SHORT_RUN.max(SHORT_RUN_EACH * members as u64));
        let function =
            self.inputs.function(nodes, self.seconds)?.context("name a program after --")?;
        let start = self.start(&function)?;
        let untried = self.settings(&start, NOISE_MAX, EVALUATIONS, members, 0.0)?;
        let domain = Domain::new(&untried);
        let base = start.base(&domain)?;
        let mut objective = BlackBoxObjective {
            function: Some(function.clone()),
            base,
            settings: untried.clone(),
            domain,
            seeds: 0,
            is_exact: false,
        };
        busy("calling your function", || objective.try_out())?;
        let may_go_on = || {
            self.seconds.is_none_or(|limit_s| began.elapsed().as_secs_f64() < 0.15 * limit_s)
                && evaluations.is_none_or(|calls| function.counts()[0] + 2 <= calls / TRIAL_PART)
        };
        let manifest = Manifest { seed: self.seed(), ..Manifest::template() };
        let wants_audits = self.audit_permille() > 0 && !is_short;
        let Findings { scale_exponent, repeats, noise } = busy("calling your function", || {
            objective.first_pairs(
                &manifest.clone().with_black_box(untried),
                wants_audits,
                may_go_on,
            )
        });
        let call_s = function.call_s().max(1e-4) / function.workers() as f64;
        let by_time = self.seconds.map(|limit_s| (limit_s / call_s * members as f64) as u64);
        let calls = evaluations.into_iter().chain(by_time).min().unwrap_or(EVALUATIONS);
        objective.is_exact = noise == 0.0;
        objective.seeds = seeds(calls, members, objective.is_exact);
        let tried = start.values.len();
        if objective.is_exact && tried <= TRIED_MAX && CALLS_PER_TRIED * tried as u64 <= calls {
            busy("calling your function", || objective.warn_of_idle_parameters());
        }
        let first = busy("calling your function", || objective.measure(&objective.base))[0];
        // At the end, the last model is measured, and the base model with the seeds that it still lacks.
        let last_calls = 2 * objective.seeds - objective.measure(&objective.base).len();
        if repeats == Some(false) {
            say!(
                "your function gives other values for the same parameters and seed, so members cannot audit each other. From \
                 four members on, one whose values keep differing from the others' loses its weight. A liar can slow the run down"
            );
        }
        let black_box = BlackBox {
            evaluations: evaluations.unwrap_or(0),
            reserved: function.counts()[0] + last_calls as u64,
            ..self.settings(&start, noise, calls, members, function.call_s())?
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
        if is_short {
            manifest.rounds_per_height = 1;
        }
        self.put_flags(&mut manifest, repeats == Some(true))?;
        manifest.subspace.scale_exponent = scale_exponent;
        let mut run = Prepared::new(manifest, loaded, Shards::Public);
        run.measuring_s = 2.0 * pairs * call_s;
        if let Some(limit_s) = self.seconds {
            let end_s = START_AND_END_S + call_s * (last_calls + 2 * function.workers()) as f64;
            run.limit_time(limit_s, began.elapsed().as_secs_f64(), end_s);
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

/// The parameters of an earlier result. Its table has all their digits, and the names of choices.
fn earlier_result(path: &Path) -> Result<Start> {
    let table = path.with_file_name(PARAMETERS_NAME);
    let table = if path.is_dir() { path.join(PARAMETERS_NAME) } else { table };
    if (path.is_dir() || path.ends_with(MODEL)) && table.exists() {
        return Start::of_table(&table.to_string_lossy());
    }
    let (tensors, values) = weights::read(path)?;
    Ok(Start::of_tensors(tensors, values.into_iter().map(f64::from).collect()))
}

/// The number of seeds with which the last model is measured.
fn seeds(calls: u64, members: usize, is_exact: bool) -> usize {
    let least = NOISY_SEEDS.min(calls / 25).max(SEEDS[0]);
    let most = if is_exact { SEEDS[0] } else { SEEDS[1] };
    (calls / members as u64 / 100).max(least).min(most) as usize
}

/// The model of an existing run. If this node has a function, that is tried, and compared with the creator's.
pub(super) fn load(file: &RunFile) -> Result<Loaded> {
    let (run, base) = (&file.run, read_base(file)?);
    let settings = run.black_box.as_ref().context("run.black_box is missing; make a new run")?;
    let domain = Domain::new(settings);
    let bits = |numbers: Vec<f64>| Vec::from_iter(numbers.into_iter().map(f64::to_bits));
    let start = settings.adaptive.as_ref().map(|_| domain.at_offset(std::iter::repeat(0.0)));
    ensure!(
        domain.axes().len() == base.layout().named_len()
            && start.map(bits) == base.doubles().map(bits),
        "run.black_box does not fit the base model; make a new run"
    );
    ensure!(
        settings.maximizes || file.node.inputs.maximize.is_none(),
        "the run minimizes its function; leave out --maximize, or make a new run in another file than run.toml"
    );
    let function = file.node.inputs.function(1, None)?;
    let is_exact = settings.adaptive.as_ref().is_some_and(|adaptive| adaptive.noise == 0.0);
    let objective = BlackBoxObjective {
        function,
        base,
        settings: settings.clone(),
        domain,
        seeds: run.batch as usize,
        is_exact,
    };
    if let Some(start) = objective.function.as_ref().and_then(|function| function.start.as_ref()) {
        check_tensors(&start.tensors(), &objective.tensors(), "function")?;
        start.check_against(settings)?;
    }
    busy("calling your function", || {
        objective.try_out()?;
        if !(1..SHORT_RUN).contains(&settings.evaluations) {
            objective.check_parallel_calls(run);
        }
        anyhow::Ok(())
    })?;
    let first = objective.values_at(&objective.base, 1).pop();
    if let (Some(own), Ok(theirs)) = (first, run.data_hash.parse()) {
        let [own, theirs] = [own, theirs].map(|value| settings.shown(value));
        ensure!(
            !differ(own, theirs, 2f64.powi(run.subspace.scale_exponent)),
            "at the first parameters and seed 0, your function gives {own}, but the creator's gives {theirs}; use the same \
             function, data and versions. If its values depend on the machine, the creator must make a new run with --audits 0"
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
