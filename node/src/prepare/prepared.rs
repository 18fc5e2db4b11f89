//! A run that is ready to start: manifest, data and model.

use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result, bail};
use rumormill::data::Dataset;
use rumormill::data::shard::{Shards, strata};
use rumormill::model::objective::device::Device;
use rumormill::model::objective::{Evaluation, ModelSpec, Objective, Scratch, Split, TableModel};
use rumormill::model::params::State;
use rumormill::run::failure::Baseline;
use rumormill::run::manifest::{Manifest, PROBES};
use rumormill::sparse::update::SENDERS_MAX;
use rumormill::spsa::size::LinkTimes;

use crate::config::busy::busy;
use crate::config::inputs::Inputs;
use crate::prepare::spsa_cost::SpsaCost;
use crate::prepare::task::TrainingTask;

/// A run that is ready to start.
#[derive(Clone)]
pub struct Prepared {
    /// The manifest, on which all nodes agree.
    pub manifest: Manifest,
    /// The dataset.
    pub dataset: Arc<Dataset>,
    /// The model.
    pub spec: ModelSpec,
    /// The base model, and what trains it.
    pub task: TrainingTask,
    /// How the training rows are distributed.
    pub shards: Shards,
    /// Seconds that one core of this machine needs for one member's part of a round.
    pub measuring_s: f64,
    /// Seconds that this machine needs to evaluate a model on all held-out rows, if a time limit had to allow for that.
    pub evaluation_s: Option<f64>,
    /// Seconds that the run takes beyond its time limit: for the start, the last rounds and the evaluation.
    pub beyond_limit_s: f64,
    /// Accuracy or R² that a new run should reach, by the trials of its creator.
    pub trial_score: Option<f64>,
    /// With own rows, what this member compares the final model with.
    pub own_baseline: Option<Baseline>,
}

/// The data and the model of a run.
pub(crate) struct Loaded {
    pub(crate) dataset: Arc<Dataset>,
    /// What the manifest has of the data.
    pub(crate) data_hash: String,
    pub(crate) spec: ModelSpec,
    pub(crate) task: TrainingTask,
}

/// Seconds of a round with one step, if this many nodes share this machine. Exchanges take as long as short measurements.
pub(crate) fn round_s(spec: &ModelSpec, measuring_s: f64, nodes: usize) -> f64 {
    let used = if spec.is_built_in() { cores().min(nodes) } else { cores() };
    (measuring_s + measuring_s.min(EXCHANGE_S)) * nodes as f64 / used.max(1) as f64
}

/// Number of cores that this process may use.
pub fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

impl Prepared {
    /// A run of which nothing is measured yet.
    pub(crate) fn new(manifest: Manifest, loaded: Loaded, shards: Shards) -> Prepared {
        let Loaded { dataset, spec, task, .. } = loaded;
        Prepared {
            manifest,
            dataset,
            spec,
            task,
            shards,
            measuring_s: 0.0,
            evaluation_s: None,
            beyond_limit_s: 0.0,
            trial_score: None,
            own_baseline: None,
        }
    }

    /// Checks that the model can still be computed.
    ///
    /// # Errors
    /// [`LearnerKind::failure`](crate::prepare::task::LearnerKind::failure).
    pub fn works(&self) -> Result<()> {
        self.task.learner.failure().map_or(Ok(()), |failure| Err(anyhow::Error::msg(failure)))
    }

    /// The classes of the training rows, by which they are cut into shards.
    pub fn labels(&self) -> Vec<u16> {
        match self.task.objective().ok().and_then(|objective| objective.training_rows()) {
            // Running text has no classes.
            Some(rows) => vec![0; rows],
            None => strata(&self.dataset.train),
        }
    }

    /// About how long all rounds take, if this many nodes share this machine.
    pub fn seconds(&self, nodes: usize) -> f64 {
        if let Some(own) = self.manifest.black_box.as_ref().filter(|own| own.evaluations > 0) {
            return self.measuring_s * own.evaluations as f64 / f64::from(2 * own.pairs);
        }
        let gradients = self.manifest.rounds_total() * u64::from(self.manifest.local_steps());
        let gradient_s = match self.spsa_cost(nodes) {
            // A built-in model's short rounds keep at most two cores per node busy.
            Some(cost) if self.spec.is_built_in() => {
                cost.work_s * (nodes as f64 / cores() as f64).max(0.5)
            }
            _ => round_s(&self.spec, self.measuring_s, nodes),
        };
        gradients as f64 * gradient_s
    }

    /// What SPSA costs each of this many nodes, which share this machine.
    pub(crate) fn spsa_cost(&self, nodes: usize) -> Option<SpsaCost> {
        let cores = cores() as f64 / nodes as f64;
        SpsaCost::new(&self.manifest, nodes, self.measuring_s, cores, LinkTimes::default())
    }

    /// About how long the run takes, within its time limit.
    pub fn expected_s(&self, nodes: usize) -> f64 {
        self.seconds(nodes).min(self.manifest.time_limit_s().unwrap_or(f64::INFINITY))
    }

    /// Gives the training what is left of `limit_s` after other work, and at least a tenth. Some of that work is
    /// done, and some is to come.
    pub(super) fn limit_time(&mut self, limit_s: f64, done_s: f64, coming_s: f64) {
        let other_s = done_s + coming_s;
        self.beyond_limit_s = coming_s;
        if other_s > limit_s {
            say!(
                "warning: preparing the run takes about {:.1} s more than the time limit allows; raise --seconds",
                other_s - limit_s
            );
        }
        self.manifest.time_limit_ms =
            (1000.0 * (limit_s - other_s).max(0.1 * limit_s)).ceil() as u64;
    }

    /// Notes for the user about the data, one per line.
    pub fn notes(&self) -> Vec<String> {
        let of_model = self.task.objective().map_or(Vec::new(), |objective| objective.notes());
        [self.dataset.notes(), of_model, Vec::from_iter(self.note_on_shards())].concat()
    }

    /// Says how Dirichlet shards differ, unless that is in their classes.
    fn note_on_shards(&self) -> Option<String> {
        let Shards::Dirichlet(_) = self.shards else { return None };
        if self.labels().windows(2).all(|pair| pair[0] == pair[1]) {
            return Some("warning: these rows have no classes, so their Dirichlet shards differ only in size".into());
        }
        self.dataset
            .target
            .map(|_| "Dirichlet shards take ten ranges of the target for classes".into())
    }

    /// Evaluates the base model on held-out rows.
    ///
    /// # Errors
    /// The run has scripts.
    pub fn evaluate_base(&self, split: Split) -> Result<Evaluation> {
        let (objective, base) = (self.task.objective()?, &self.task.base);
        Ok(busy("evaluating the base model", || {
            objective.quality(base, split, &mut Scratch::default())
        }))
    }

    /// Lets a new run compare its final model with a base model of this quality, and with the trials.
    pub fn set_baseline(&mut self, base: &Evaluation) {
        match self.manifest.has_own_rows() {
            // Its few values may be noise.
            _ if self.manifest.is_black_box() => {}
            true => self.own_baseline = Baseline::new(base, None),
            false => self.manifest.baseline = Baseline::new(base, self.trial_score),
        }
    }

    /// How long all held-out rows take, by the time for some of them.
    pub(super) fn time_evaluation(&self) -> Result<f64> {
        let started = Instant::now();
        let judged = self.evaluate_base(Split::Sample)?.count;
        let rows = self.task.objective()?.held_out_rows().unwrap_or(judged);
        Ok(started.elapsed().as_secs_f64() * rows as f64 / judged.max(1) as f64)
    }

    /// About how many bytes a node sends per round: each projected gradient once, and a signed record from each member.
    pub fn sent_per_round(&self, members: usize, only_probes: bool) -> f64 {
        const RECORD: usize = 90;
        if let Some(sparse) = &self.manifest.sparse {
            // This is the most. Slow links get larger groups.
            let senders = members.min(SENDERS_MAX);
            return (senders.saturating_sub(1)
                * sparse.record_len(*sparse.group_log2s(senders).start()))
                as f64;
        }
        if let Some(cost) = self.spsa_cost(members) {
            return cost.sent;
        }
        (self.gradients_per_round(members, only_probes) + RECORD * members) as f64
    }

    /// The projected gradients that all members send in a round of the subspace method.
    pub(super) fn gradients_per_round(&self, members: usize, only_probes: bool) -> usize {
        let times = usize::from(self.manifest.subspace.redundancy).min(members);
        let slots = self.manifest.subspace.slots_per_round as usize;
        times * if only_probes { slots.min(members * PROBES) } else { slots }
    }
}

/// With a time limit, evaluating the final model takes at most this part of the training's time.
pub(crate) const EVALUATION_SHARE: f64 = 0.2;

/// The most seconds of one core that a member's exchanges take in a round.
const EXCHANGE_S: f64 = 0.01;

/// The model, with what this node has of its own: weights, device and scorer.
pub(super) fn model(
    spec: &ModelSpec,
    dataset: &Arc<Dataset>,
    seed: u64,
    inputs: &Inputs,
) -> Result<(Arc<dyn Objective>, State)> {
    let device = inputs.device.unwrap_or_default();
    let objective = match spec {
        ModelSpec::Language(spec) => crate::prepare::language::objective(inputs, spec, dataset)?,
        _ if device != Device::Cpu => {
            bail!("--device is {device}, but only language models (--weights) run there")
        }
        _ => Arc::new(TableModel::new(spec, Arc::clone(dataset))?),
    };
    let base = State::from_base(objective.tensors(), objective.base(seed))
        .context("the base model cannot be represented")?;
    Ok((objective, base))
}
