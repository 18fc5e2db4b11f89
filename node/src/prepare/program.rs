//! Runs with `--program`: what stands for their data and their base model.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use ndarray::Array2;
use rumormill::data::shard::Shards;
use rumormill::data::{Dataset, Features, Table};
use rumormill::model::objective::{ModelSpec, Objective};
use rumormill::model::params::{Layout, State, TensorSpec};
use rumormill::run::manifest::{Manifest, MethodKind};

use crate::config::busy::busy;
use crate::config::gradient::GradientChoice;
use crate::config::inputs::Inputs;
use crate::config::run_file::RunFile;
use crate::description::RunDescription;
use crate::prepare::prepared::Loaded;
use crate::prepare::task::TrainingTask;
use crate::program::message::Description;
use crate::program::{
    Answers, Fingerprint, ProgramObjective, Session, check_answers, check_tensors,
};
use crate::storage::{checkpoint, weights};

/// Default rows per minibatch.
pub(super) const BATCH: u32 = 64;

/// Beyond this size, a round has too few directions: four members with a ResNet of 264,698 parameters learn as much as one machine.
const SUBSPACE_PARAMETERS_MAX: usize = 250_000;

/// Default time for an answer, in seconds.
const TIMEOUT_S: u32 = 300;

/// Starts the program of this node, if the user has named one.
pub(crate) fn session(inputs: &Inputs) -> Result<Option<Arc<Session>>> {
    let timeout = Duration::from_secs(inputs.program_timeout.unwrap_or(TIMEOUT_S).into());
    inputs
        .program
        .as_ref()
        .map(|program| {
            busy("waiting for the program to describe its model", || program.session(timeout))
        })
        .transpose()
}

/// The model and the data of a new run, and what its program's first answers have shown.
pub(super) fn load_new(
    asked: &RunDescription,
    session: &Arc<Session>,
    choice: GradientChoice,
) -> Result<(Loaded, Answers)> {
    let (description, batch) = (&session.description, asked.batch.unwrap_or(BATCH));
    let objective = ProgramObjective::new(
        description.tensors(),
        Some(Arc::clone(session)),
        &Manifest { batch, ..Manifest::template() },
    );
    let parameters = match &asked.from {
        Some(earlier) => {
            let (tensors, parameters) = weights::read(earlier).context("--from")?;
            check_tensors(&description.tensors(), &tensors, "program").context("--from")?;
            parameters
        }
        None => objective.base(asked.seed()),
    };
    let base =
        State::from_base(description.tensors(), parameters).context("your program's model")?;
    if base.layout().dim() > SUBSPACE_PARAMETERS_MAX {
        say!(
            "warning: with {} parameters, members that only answer for a loss may learn less than one of them alone; put the \
             command before your training script instead, as in `rumormill local -- python train.py`",
            base.layout().dim()
        );
    }
    if batch > description.rows {
        say!(
            "warning: a minibatch has {batch} rows, but there are only {} to train on; count rows, not minibatches",
            description.rows
        );
    }
    let only_probes = choice == GradientChoice::Probe;
    let (fingerprint, answers) =
        try_out(description, &objective, &base, batch, asked.shards, only_probes)?;
    let insists_on_audits = asked.audits.is_some_and(|audits| audits > 0);
    answers.check_repeats(asked.probe_width.unwrap_or_default(), insists_on_audits)?;
    let dataset = Arc::new(described(Some(description)));
    let task = TrainingTask::new(Arc::new(objective), &dataset, base);
    let data_hash = serde_json::to_string(&fingerprint)?;
    let spec = ModelSpec::Program { has_score: answers.has_score };
    Ok((Loaded { dataset, data_hash, spec, task }, answers))
}

/// The model and the data of an existing run. If this node has a program, it must be like that of the run's creator.
pub(super) fn load(file: &RunFile, shards: Shards) -> Result<Loaded> {
    let RunFile { run, node, .. } = file;
    let base = read_base(file)?;
    let tensors = Vec::from_iter(
        base.layout().tensors().iter().map(|own| TensorSpec::new(&own.name, &own.shape)),
    );
    let session = session(&node.inputs)?;
    let description = session.as_ref().map(|session| &session.description);
    let objective = ProgramObjective::new(tensors.clone(), session.clone(), run);
    if let Some(description) = description {
        check_tensors(&description.tensors(), &tensors, "program")?;
        let only_probes =
            run.method == MethodKind::Spsa || node.part.gradient == GradientChoice::Probe;
        let (own, answers) =
            try_out(description, &objective, &base, run.batch, shards, only_probes)?;
        own.check(&serde_json::from_str(&run.data_hash).context("run.data_hash")?)?;
        answers.check_repeats(run.probe_width(), run.subspace.audit_permille > 0)?;
    }
    let dataset = Arc::new(described(description));
    let task = TrainingTask::new(Arc::new(objective), &dataset, base);
    Ok(Loaded { dataset, data_hash: run.data_hash.clone(), spec: run.model.parse()?, task })
}

/// The base model of a run, from the file that the node names.
pub(crate) fn read_base(RunFile { run, node, .. }: &RunFile) -> Result<State> {
    let path = node.inputs.base.as_ref();
    let path = Path::new(path.context("node.base must name the file of the run's base model")?);
    let layout = Layout::new(weights::tensors(path).context("node.base")?);
    let mut base = checkpoint::read_base(path, run, &layout).context("node.base")?;
    base.set_scales(&run.subspace.scales).map_err(|wrong| anyhow!("run.scales {wrong}"))?;
    Ok(base)
}

/// The hash of a run's data, for a run that goes on with another base model.
pub(crate) fn continued_data_hash(run: &Manifest) -> Result<String> {
    match serde_json::from_str::<Fingerprint>(&run.data_hash) {
        Ok(fingerprint) => Ok(serde_json::to_string(&fingerprint.without_losses())?),
        // That of a black box is a value at its base model.
        Err(_) if run.is_black_box() => Ok(String::new()),
        Err(_) => match serde_json::from_str::<crate::loss::Fingerprint>(&run.data_hash) {
            Ok(fingerprint) => Ok(serde_json::to_string(&fingerprint.without_values())?),
            Err(_) => Ok(run.data_hash.clone()),
        },
    }
}

/// Checks a program. Returns its fingerprint, and what its answers have shown.
fn try_out(
    description: &Description,
    objective: &ProgramObjective,
    base: &State,
    batch: u32,
    shards: Shards,
    only_probes: bool,
) -> Result<(Fingerprint, Answers)> {
    let lacks_labels = matches!(shards, Shards::Dirichlet(_)) && description.labels.is_empty();
    ensure!(
        !lacks_labels,
        "--shards {shards} needs the class of each row; let your program name its labels"
    );
    let rows: Vec<u32> = (0..batch.clamp(1, description.rows)).collect();
    objective.keep_base(base);
    busy("checking the program", || {
        let fingerprint = Fingerprint::take(description, objective, base)?;
        Ok((
            if shards == Shards::Own { fingerprint.without_rows() } else { fingerprint },
            check_answers(objective, base, &rows, only_probes)?,
        ))
    })
}

fn described(description: Option<&Description>) -> Dataset {
    match description {
        Some(own) => dataset(own.name.as_deref(), own.labels.clone(), [own.rows, own.held_out]),
        None => dataset(None, Vec::new(), [0; 2]),
    }
}

/// Training rows and held-out ones without features: only the program has these.
pub(crate) fn dataset(name: Option<&str>, labels: Vec<u16>, [rows, held_out]: [u32; 2]) -> Dataset {
    let table = |mut labels: Vec<u16>, rows: u32| {
        labels.resize(rows as usize, 0);
        Table {
            features: Features::F32(Array2::zeros((labels.len(), 0))),
            labels,
            targets: Vec::new(),
        }
    };
    let name = name.unwrap_or("own rows");
    Dataset {
        name: name.chars().filter(|letter| !letter.is_control()).take(60).collect(),
        features: 0,
        classes: 1,
        class_names: Vec::new(),
        columns: Vec::new(),
        target: None,
        logit_offsets: Vec::new(),
        head: Default::default(),
        notes: Vec::new(),
        train: table(labels, rows),
        test: table(Vec::new(), held_out),
    }
}
