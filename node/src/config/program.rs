//! Runs with `--program`: what stands for their data and their base model.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use ndarray::Array2;
use rumormill::data::shard::Shards;
use rumormill::data::{Dataset, Features, Table};
use rumormill::model::objective::{ModelSpec, Objective};
use rumormill::model::params::{State, TensorSpec};
use rumormill::run::manifest::Manifest;

use crate::config::busy::busy;
use crate::config::inputs::Inputs;
use crate::config::prepared::{Loaded, task};
use crate::config::run_args::RunArgs;
use crate::config::run_file::RunFile;
use crate::program::message::Description;
use crate::program::{Fingerprint, ProgramObjective, Session, check_answers, check_tensors};
use crate::storage::{checkpoint, weights};

/// Default rows per minibatch.
pub(super) const BATCH: u32 = 64;

/// Default time for an answer, in seconds.
const TIMEOUT_S: u32 = 300;

/// Starts the program of this node, if the user has named one.
pub(super) fn session(inputs: &Inputs) -> Result<Option<Arc<Session>>> {
    let timeout = Duration::from_secs(inputs.program_timeout.unwrap_or(TIMEOUT_S).into());
    inputs
        .program
        .as_ref()
        .map(|program| {
            busy("waiting for the program to describe its model", || program.session(timeout))
        })
        .transpose()
}

/// The model and the data of a new run.
pub(super) fn load_new(args: &RunArgs, session: &Arc<Session>) -> Result<Loaded> {
    let (description, batch) = (&session.description, args.batch.unwrap_or(BATCH));
    let objective = ProgramObjective::new(description.tensors(), Some(Arc::clone(session)), batch);
    let parameters = match &args.from {
        Some(earlier) => {
            let (tensors, parameters) = weights::read(earlier).context("--from")?;
            check_tensors(&description.tensors(), &tensors).context("--from")?;
            parameters
        }
        None => objective.base(args.seed),
    };
    let base =
        State::from_base(description.tensors(), parameters).context("your program's model")?;
    let (fingerprint, has_score) = try_out(description, &objective, &base, batch, args.shards)?;
    let dataset = Arc::new(dataset(Some(description)));
    let task = task(Arc::new(objective), &dataset, base);
    Ok(Loaded {
        dataset,
        data_hash: serde_json::to_string(&fingerprint)?,
        spec: ModelSpec::Program { has_score },
        task,
    })
}

/// The model and the data of an existing run. If this node has a program, it must be like that of the run's creator.
pub(super) fn load(file: &RunFile, shards: Shards) -> Result<Loaded> {
    let RunFile { run, node, .. } = file;
    let path = Path::new(
        node.inputs
            .base
            .as_ref()
            .context("node.base must name the file of the run's base model")?,
    );
    let tensors = weights::tensors(path).context("node.base")?;
    let zeros = vec![0.0; tensors.iter().map(TensorSpec::len).sum()];
    let layout = State::from_base(tensors.clone(), zeros)?.layout().clone();
    let mut base = checkpoint::read_base(path, run, &layout).context("node.base")?;
    base.set_scales(&run.subspace.scales).map_err(|wrong| anyhow!("run.scales {wrong}"))?;
    let session = session(&node.inputs)?;
    let description = session.as_ref().map(|session| &session.description);
    let objective = ProgramObjective::new(tensors.clone(), session.clone(), run.batch);
    if let Some(description) = description {
        check_tensors(&description.tensors(), &tensors)?;
        let (own, _) = try_out(description, &objective, &base, run.batch, shards)?;
        own.check(&serde_json::from_str(&run.data_hash).context("run.data_hash")?)?;
    }
    let dataset = Arc::new(dataset(description));
    let task = task(Arc::new(objective), &dataset, base);
    Ok(Loaded { dataset, data_hash: run.data_hash.clone(), spec: run.model.parse()?, task })
}

/// The hash of a run's data, for a run that goes on with another base model.
pub(crate) fn continued_data_hash(run: &Manifest) -> Result<String> {
    match serde_json::from_str::<Fingerprint>(&run.data_hash) {
        Ok(fingerprint) => Ok(serde_json::to_string(&fingerprint.without_losses())?),
        Err(_) => Ok(run.data_hash.clone()),
    }
}

/// Checks a program. Returns its fingerprint, and whether it has a score.
fn try_out(
    description: &Description,
    objective: &ProgramObjective,
    base: &State,
    batch: u32,
    shards: Shards,
) -> Result<(Fingerprint, bool)> {
    let lacks_labels = matches!(shards, Shards::Dirichlet(_)) && description.labels.is_empty();
    ensure!(
        !lacks_labels,
        "--shards {shards} needs the class of each row; let your program name its labels"
    );
    let rows: Vec<u32> = (0..batch.clamp(1, description.rows)).collect();
    busy("checking the program", || {
        Ok((
            Fingerprint::take(description, objective, base)?,
            check_answers(objective, base, &rows)?,
        ))
    })
}

/// Rows without features: only the program has these.
fn dataset(description: Option<&Description>) -> Dataset {
    let table = |mut labels: Vec<u16>, rows: u32| {
        labels.resize(rows as usize, 0);
        Table {
            features: Features::F32(Array2::zeros((labels.len(), 0))),
            labels,
            targets: Vec::new(),
        }
    };
    let (labels, rows, held_out) =
        description.map(|own| (own.labels.clone(), own.rows, own.held_out)).unwrap_or_default();
    let name = description.and_then(|own| own.name.as_deref()).unwrap_or("own rows");
    Dataset {
        name: name.chars().filter(|letter| !letter.is_control()).take(60).collect(),
        features: 0,
        classes: 1,
        class_names: Vec::new(),
        columns: Vec::new(),
        target: None,
        head: Default::default(),
        notes: Vec::new(),
        train: table(labels, rows),
        test: table(Vec::new(), held_out),
    }
}
