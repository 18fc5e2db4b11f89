//! Runs of a loss: making a new one, and loading one that exists.

use std::sync::Arc;

use anyhow::{Context, Result};
use rumormill::aggregation::Rule;
use rumormill::data::shard::Shards;
use rumormill::model::direction::usual_slots;
use rumormill::model::objective::{ModelSpec, Objective, Scratch, Split};
use rumormill::model::params::State;
use rumormill::run::continuation::Continuation;
use rumormill::run::manifest::{
    Admission, Founders, Manifest, MethodKind, Spsa, Subspace, usual_rounds_per_height,
};
use rumormill::spsa::costly::Budget;
use rumormill::spsa::size;
use rumormill::subspace::learning_rate::StepChoice;

use super::fingerprint::Fingerprint;
use super::function::Loss;
use super::objective::{CALL_ROWS_MAX, LossObjective};
use crate::config::prepared::{Loaded, Prepared};
use crate::config::program;
use crate::config::run_file::RunFile;
use crate::config::task::{LearnerKind, TrainingTask};
use crate::error::Error;

/// What the manifest names as the data of such a run.
const DATA: &str = "a loss in Rust";

/// To the daemon, a loss is a program without a score.
const SPEC: ModelSpec = ModelSpec::Program { has_score: false };

/// Whether only a Rust program can take part in this run.
pub(crate) fn is_run_of_a_loss(run: &Manifest) -> bool {
    run.model == SPEC.to_string() && serde_json::from_str::<Fingerprint>(&run.data_hash).is_ok()
}

/// Makes a run of SPSA with MoNNA. It calls the loss to find the width of probes and a learning rate.
///
/// # Errors
/// The loss cannot be trained, or a number is out of range.
pub fn new_run(loss: Box<dyn Loss>, founders: Founders, rounds: u64) -> Result<Prepared, Error> {
    let (objective, weights) = LossObjective::new(loss)?;
    let objective = Arc::new(objective);
    let base = State::from_base(objective.tensors(), weights)
        .map_err(|error| Error::Invalid(format!("the initial weights are invalid: {error}")))?;
    let base = base.widened();
    let fingerprint = Fingerprint::take(&objective, &base)?;
    let data_hash = serde_json::to_string(&fingerprint).expect("numbers are JSON");
    let loaded = loaded(&objective, base, data_hash);
    let template = Manifest::template();
    let manifest = Manifest {
        model: SPEC.to_string(),
        data: DATA.into(),
        data_hash: loaded.data_hash.clone(),
        base_hash: loaded.task.hash_of(&loaded.task.base),
        shards: Shards::Public.to_string(),
        rounds,
        rounds_per_height: usual_rounds_per_height(founders.count(), false),
        founders,
        admission: Admission::Invited,
        continues: Some(Continuation::OF_FILE),
        method: MethodKind::Spsa,
        guard: true,
        // A probe has a quarter of these rows. More than the loss has would only repeat them.
        batch: objective.rows.saturating_mul(4).min(CALL_ROWS_MAX) as u32,
        subspace: Subspace {
            slots_per_round: usual_slots(objective.dim),
            redundancy: Rule::Nna.usual_redundancy(),
            selection: Rule::Nna,
            step_auto: true,
            parameters: objective.dim as u64,
            ..template.subspace
        },
        ..template
    };
    manifest.check().map_err(|error| Error::Invalid(error.to_string()))?;
    let mut run = Prepared::new(manifest, loaded, Shards::Public);
    let calibrated = calibrate(&mut run, &objective);
    objective.works()?;
    calibrated.map_err(|error| Error::Invalid(format!("{error:#}")))?;
    Ok(run)
}

fn calibrate(run: &mut Prepared, objective: &LossObjective) -> Result<()> {
    run.set_baseline(&objective.quality(&run.task.base, Split::Sample, &mut Scratch::default()));
    // Later rounds follow the members' speed.
    let settings =
        Spsa { rows: run.manifest.batch / 4, ..size::settings(&run.manifest, None, None) };
    run.manifest.spsa = Some(settings);
    run.plan_for_cost(Budget::Rounds, false)?;
    let settings = run.manifest.spsa.unwrap_or(settings);
    let width = run.tried_width(settings.rows, None)?;
    if width.is_none() {
        tracing::warn!(
            "the probes find no slope in the loss, so the run will learn little or nothing"
        );
    }
    run.manifest.spsa = Some(Spsa { width: width.unwrap_or_default(), ..settings });
    if run.calibrate_costly(StepChoice::Auto)? {
        return Ok(());
    }
    run.search_learning_rate()
}

/// The run of a file with this loss, which must be that of the run's creator.
pub(crate) fn load(file: &RunFile, loss: Box<dyn Loss>) -> Result<(Prepared, Arc<LossObjective>)> {
    let fingerprint: Fingerprint =
        serde_json::from_str(&file.run.data_hash).context("run.data_hash")?;
    let base = program::read_base(file)?;
    let objective = Arc::new(LossObjective::new(loss)?.0);
    fingerprint.check(&objective, &base)?;
    let loaded = loaded(&objective, base, file.run.data_hash.clone());
    Ok((file.prepared(loaded, Shards::Public)?, objective))
}

fn loaded(objective: &Arc<LossObjective>, base: State, data_hash: String) -> Loaded {
    let learner = LearnerKind::Objective(Arc::clone(objective) as Arc<dyn Objective>);
    Loaded {
        dataset: Arc::new(program::dataset(Some(DATA), Vec::new(), [0; 2])),
        data_hash,
        spec: SPEC,
        task: TrainingTask {
            base,
            learner,
            population: objective.rows,
            threads: 1,
            held_out_stride: 1,
        },
    }
}
