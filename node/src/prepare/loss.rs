//! Runs of a Rust program's loss: what stands for their data and their base model.

use std::sync::Arc;

use anyhow::{Context, Result};
use rumormill::data::shard::Shards;
use rumormill::model::objective::{ModelSpec, Objective};
use rumormill::model::params::State;
use rumormill::run::manifest::{Manifest, MethodKind};

use crate::config::run_file::RunFile;
use crate::description::RunDescription;
use crate::error::Error;
use crate::loss::{Fingerprint, LossObjective};
use crate::prepare::prepared::{Loaded, Prepared};
use crate::prepare::program;
use crate::prepare::task::{LearnerKind, TrainingTask};

/// What the manifest names as the data of such a run.
const DATA: &str = "a loss in Rust";

/// To the daemon, a loss is a program without a score.
const SPEC: ModelSpec = ModelSpec::Program { has_score: false };

/// Whether only a Rust program can take part in this run.
pub(crate) fn is_run_of_a_loss(run: &Manifest) -> bool {
    run.model == SPEC.to_string() && serde_json::from_str::<Fingerprint>(&run.data_hash).is_ok()
}

impl RunDescription {
    /// A run of SPSA with MoNNA, for this loss and at least this number of `rounds`.
    pub fn of_loss(objective: Arc<LossObjective>, rounds: u64) -> RunDescription {
        RunDescription {
            method: Some(MethodKind::Spsa),
            rounds: Some(rounds),
            loss: Some(objective),
            ..RunDescription::default()
        }
    }
}

/// The model and the data of a new run.
pub(super) fn load_new(objective: &Arc<LossObjective>, shards: Shards) -> Result<Loaded> {
    let base = State::from_base(objective.tensors(), objective.base(0))
        .map_err(|error| Error::Invalid(format!("the initial weights are invalid: {error}")))?;
    let base = base.widened();
    let mut fingerprint = Fingerprint::take(objective, &base)?;
    if shards == Shards::Own {
        fingerprint = Fingerprint::OF_OWN_ROWS;
    }
    Ok(loaded(objective, base, serde_json::to_string(&fingerprint)?))
}

/// The run of a file with this loss, which must be like that of the run's creator.
pub(crate) fn load(file: &RunFile, objective: &Arc<LossObjective>) -> Result<Prepared> {
    let fingerprint: Fingerprint =
        serde_json::from_str(&file.run.data_hash).context("run.data_hash")?;
    let base = program::read_base(file)?;
    fingerprint.check(objective, &base)?;
    let shards = if file.run.has_own_rows() { Shards::Own } else { Shards::Public };
    file.prepared(loaded(objective, base, file.run.data_hash.clone()), shards)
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
