//! Commands on the model of a data directory: `checkpoint`, `export`, `verify`.
//!
//! They only read the log. So they may run while the node runs. Their model is the one after the last certified height.
//! They derive it in the same way as the node.

use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result, bail};
use rumormill::base::id::RunId;
use rumormill::base::keys::Keys;
use rumormill::data::Dataset;
use rumormill::model::direction::Frames;
use rumormill::model::objective::ModelSpec;
use rumormill::model::params::{State, Update};
use rumormill::protocol::{Change, Config, Entry, Protocol};
use serde_json::json;

use crate::cli::common::directory::existing_directory;
use crate::config::prepared::Prepared;
use crate::config::run_file::RunFile;
use crate::console::{report, usage};
use crate::daemon::report::api::{Answer, Request};
use crate::daemon::report::control;
use crate::storage::checkpoint::{self, Checkpoint, CheckpointId, path_in};
use crate::storage::export;
use crate::storage::file::newest;
use crate::storage::identity::{DirectoryLock, Identity};
use crate::storage::log;
use crate::storage::resume::{ModelUpdate, begins_at, resume};

/// Save a checkpoint of the current model, from which the node can start (a running node also does this automatically)
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct CheckpointArgs {
    /// The node's data directory (default: that of run.toml here, or the one that was used last)
    #[arg(long, value_name = "DIR", env = "RUMORMILL_DATA_DIR")]
    pub data_dir: Option<PathBuf>,
    /// File to write, instead of the one in the data directory
    #[arg(long, value_name = "FILE")]
    pub out: Option<PathBuf>,
    /// Print one JSON object
    #[arg(long)]
    pub json: bool,
}

/// Where a model comes from.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ModelSource {
    /// The node's data directory (default: that of run.toml here, or the one that was used last)
    #[arg(long, value_name = "DIR", env = "RUMORMILL_DATA_DIR")]
    pub data_dir: Option<PathBuf>,
    /// Use the model of this checkpoint of the same run, instead of the model of the log
    #[arg(long, value_name = "FILE")]
    pub checkpoint: Option<PathBuf>,
}

/// A format of exported weights.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum ExportFormat {
    /// One file of named `F32` tensors, as the Python libraries read it
    Safetensors,
    /// ONNX, for programs of other languages. Not for language models
    Onnx,
}

/// Export the weights for other programs
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ExportArgs {
    #[command(flatten)]
    source: ModelSource,
    /// Format of the weights
    #[arg(long, value_enum, default_value = "safetensors")]
    format: ExportFormat,
    /// File to write; for a language model, a new folder (default: model.safetensors or model.onnx)
    #[arg(long, value_name = "PATH")]
    out: Option<PathBuf>,
}

/// Replay a ledger from the base model. Checks every signature, every height, the digest chain and the checkpoint, and
/// names the first wrong entry
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct VerifyArgs {
    /// The data directory
    #[arg(value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

/// A data directory whose log was replayed.
pub(crate) struct Replayed {
    pub(crate) file: RunFile,
    pub(crate) prepared: Prepared,
    pub(crate) id: CheckpointId,
    pub(crate) state: State,
    /// Entries of the log.
    entries: usize,
    /// Bytes of an unfinished entry at the end of the log.
    unfinished: u64,
    pub(crate) protocol: Protocol,
}

fn run_file(directory: &Path) -> Result<RunFile> {
    if !directory.join("run.toml").is_file() {
        bail!("{} is no data directory of a node: it has no run.toml", directory.display());
    }
    RunFile::read(&directory.join("run.toml"))
}

impl Replayed {
    /// Replays the log of a directory. Starts from the directory's checkpoint, unless `whole` is set.
    pub(crate) fn read(directory: &Path, whole: bool) -> Result<Replayed> {
        let directory = &newest(directory);
        let file = run_file(directory)?;
        let (run, frames) = (file.run.run_id(), file.run.frames());
        let (log, unfinished) = log::read(directory, run)?;
        let prepared = file.prepare()?;
        let keys = Keys::from_seed(Identity::load_or_any(directory)?.seed());
        let mut state = prepared.task.base.clone();
        let kept = path_in(directory);
        let base = &prepared.task.base;
        let mut checkpoints = Vec::new();
        if !whole && kept.exists() {
            checkpoints.push(checkpoint::read(&kept, run, base)?.beyond(base));
        }
        if let Some(first) = begins_at(&log).map(|height| checkpoint::base_path(directory, height))
            && first.exists()
        {
            checkpoints.push(checkpoint::read(&first, run, base)?.beyond(base));
        }
        let mut waiting: Vec<Change> = Vec::new();
        let mut moves = |update: ModelUpdate| match update {
            ModelUpdate::Add(beyond) => state.add(&beyond),
            ModelUpdate::Apply(changes) => {
                waiting.extend(changes);
                // Several changes at a time need only one pass over the model.
                if waiting.len() >= REPLAYED_TOGETHER {
                    apply(&mut state, &frames, &std::mem::take(&mut waiting));
                }
            }
        };
        let protocol = resume(&file.run, &keys, &Config::default(), &log, checkpoints, &mut moves)?;
        apply(&mut state, &frames, &waiting);
        let height = protocol.certified();
        let id = CheckpointId {
            run,
            height,
            round: height * u64::from(file.run.rounds_per_height),
            chain: protocol.digest(),
        };
        let entries = log.len();
        Ok(Replayed { file, prepared, id, state, entries, unfinished, protocol })
    }
}

/// Changes that are replayed in one call.
const REPLAYED_TOGETHER: usize = 64;

fn apply(state: &mut State, frames: &Frames, changes: &[Change]) {
    let updates: Vec<Update> = changes.iter().map(|change| change.update(frames)).collect();
    state.apply(&updates);
}

/// Loads the model for a command.
pub(crate) fn model(source: &ModelSource) -> Result<(RunFile, Prepared, CheckpointId, State)> {
    let directory = &existing_directory(source.data_dir.as_deref())?;
    if let Some(path) = &source.checkpoint {
        let file = run_file(&newest(directory))?;
        let prepared = file.prepare()?;
        let Checkpoint { id, state } =
            checkpoint::read(path, file.run.run_id(), &prepared.task.base)?;
        return Ok((file, prepared, id, state));
    }
    let Replayed { file, prepared, id, state, protocol, .. } = Replayed::read(directory, false)?;
    let round = protocol.state().best_round(&file.run).unwrap_or(id.round);
    Ok((file, prepared, CheckpointId { round, ..id }, state))
}

/// Runs `rumormill checkpoint`.
pub(crate) fn run_checkpoint(args: &CheckpointArgs) -> Result<u8> {
    let directory = &existing_directory(args.data_dir.as_deref())?;
    let kept = path_in(&newest(directory));
    let target = args.out.as_ref().unwrap_or(&kept);
    let (height, round) = match control::ask(directory, &Request::Checkpoint) {
        Ok(Answer::Checkpoint { height, round }) => {
            if *target != kept {
                let mut file = std::fs::File::open(&kept)
                    .with_context(|| format!("cannot read {}", kept.display()))?;
                crate::storage::file::write_atomically_with(target, |target| {
                    std::io::copy(&mut file, target).with_context(|| kept.display().to_string())?;
                    Ok(())
                })?;
            }
            (height, round)
        }
        Ok(Answer::Refused { reason }) => bail!("{reason}"),
        Ok(_) => bail!("the node sent no checkpoint; it may have another version"),
        // No node runs there.
        Err(_) => {
            // The lock keeps a node from starting in the meantime. That node would remove unfinished files.
            let _lock = DirectoryLock::acquire(directory)?;
            let Replayed { id, state, .. } = Replayed::read(directory, false)?;
            checkpoint::write(target, &id, &state)?;
            (id.height, id.round)
        }
    };

    let object = json!({ "file": target, "height": height, "round": round });
    let text =
        format!("wrote {}: the model after {height} heights ({round} rounds)\n", target.display());
    report(args.json, &object, &text)
}

/// Writes the model of a run into a new folder. A language model gets its tokenizer, too.
pub(crate) fn export_folder(
    folder: &Path,
    file: &RunFile,
    dataset: &Dataset,
    round: u64,
    state: &State,
) -> Result<()> {
    if let ModelSpec::Language(spec) = file.run.model.parse()? {
        let weights = file.node.inputs.weights.as_deref();
        return crate::config::language::export(weights, &spec, dataset, state, folder);
    }
    let (run, model) = (file.run.run_id().to_string(), file.run.model.clone());
    export::write_folder(folder, &export::Provenance { run, round, model }, dataset, state)
}

/// Runs `rumormill export`.
pub(crate) fn run_export(args: &ExportArgs) -> Result<u8> {
    let (file, prepared, id, state) = model(&args.source)?;
    let usual = match args.format {
        ExportFormat::Safetensors => "model.safetensors",
        ExportFormat::Onnx => "model.onnx",
    };
    let out = args.out.as_deref().unwrap_or(Path::new(usual));
    match (args.format, file.run.model.parse()?) {
        // With the names and files of the original folder.
        (ExportFormat::Safetensors, ModelSpec::Language(_)) => {
            export_folder(out, &file, &prepared.dataset, id.round, &state)?;
        }
        (ExportFormat::Onnx, ModelSpec::Language(_) | ModelSpec::Program { .. }) => {
            let problem = "--format onnx: a language model, or that of a program, is exported as safetensors only";
            return Err(usage(problem));
        }
        (format, _) => {
            let (run, model) = (id.run.to_string(), file.run.model.clone());
            let origin = export::Provenance { run, round: id.round, model };
            let write = match format {
                ExportFormat::Safetensors => export::write,
                ExportFormat::Onnx => export::write_onnx,
            };
            write(out, &origin, &prepared.dataset, &state)?;
        }
    }
    eprintln!(
        "wrote {}: {} parameters in {} tensors after {} rounds",
        out.display(),
        state.layout().dim(),
        state.layout().tensors().len(),
        id.round
    );
    Ok(0)
}

/// Runs `rumormill verify`.
pub(crate) fn run_verify(args: &VerifyArgs) -> Result<u8> {
    let started = Instant::now();
    let directory = &newest(&existing_directory(args.data_dir.as_deref())?);
    let replayed = Replayed::read(directory, true)?;
    let Replayed { file, prepared, id, state, entries, unfinished, protocol } = &replayed;
    check_own(directory, file.run.run_id())?;
    let kept = path_in(directory);
    let mut checkpoint_height = None;
    if kept.exists() {
        let Checkpoint { id: kept_stand, state: kept_state } =
            checkpoint::read(&kept, id.run, &prepared.task.base)?;
        checkpoint_height = Some(kept_stand.height);
        if kept_stand.height > id.height {
            bail!(
                "{} is of height {}, but the log ends at {}; delete it, or restore the log",
                kept.display(),
                kept_stand.height,
                id.height
            );
        }
        if kept_stand.height == id.height {
            if kept_stand.chain != id.chain {
                bail!(
                    "{}: its digest chain is {}, but the ledger's is {}",
                    kept.display(),
                    kept_stand.chain,
                    id.chain
                );
            }
            if kept_state != *state {
                bail!(
                    "{}: its state has hash {}, but the replayed one has {}; delete the file",
                    kept.display(),
                    hex::encode(kept_state.hash()),
                    hex::encode(state.hash())
                );
            }
        } else if kept_stand.height >= protocol.deciding().built_on().0 {
            // The checkpoint is older than the last height. Replaying from it must lead to the same model.
            let from_it = Replayed::read(directory, false)?;
            if from_it.state != *state {
                bail!(
                    "{}: replayed from its height {}, the state has hash {}, but from the base \
                     model it has {}; delete the file",
                    kept.display(),
                    kept_stand.height,
                    hex::encode(from_it.state.hash()),
                    hex::encode(state.hash())
                );
            }
        }
    }
    let heights = protocol.state().heights(&file.run);

    let object = json!({
        "run": id.run.to_string(), "entries": entries, "certified": id.height,
        "heights": heights, "chain": id.chain.to_string(), "state_hash": hex::encode(state.hash()),
        "from_height": protocol.deciding().built_on().0,
        "checkpoint_height": checkpoint_height, "unfinished_bytes": unfinished,
        "members": protocol.state().roster().len(), "seconds": started.elapsed().as_secs_f64(),
    });

    let checkpoint = match checkpoint_height {
        Some(height) => format!("of height {height}, fits"),
        None => "none".into(),
    };
    let dropped = match protocol.deciding().built_on().0 {
        0 => String::new(),
        height => format!(" (the history before height {height} was dropped)"),
    };
    let tail = match unfinished {
        0 => String::new(),
        bytes => format!(" ({bytes} bytes of an unfinished one follow)"),
    };
    let text = format!(
        "run        {}\nentries    {entries}{tail}\ncertified  {} of {heights} heights{dropped}\n\
         chain      {}\nstate      {}\ncheckpoint {checkpoint}\nVERIFIED in {:.1} s: every \
         signature, height and coefficient is right\n",
        id.run,
        id.height,
        id.chain,
        hex::encode(state.hash()),
        started.elapsed().as_secs_f64()
    );
    report(args.json, &object, &text)
}

/// Checks that the node never signed two contradicting segments of one height.
fn check_own(directory: &Path, run: RunId) -> Result<()> {
    let (log, _) = log::read(directory, run)?;
    let mut last = std::collections::BTreeMap::new();
    for logged in &log {
        let Entry::Own { height, segment } = &logged.entry else { continue };
        if let Some((offset, before)) = last.insert(*height, (logged.offset, segment))
            && segment.contradicts(before)
        {
            bail!(
                "ledger.log: the node's own segments of height {height} at bytes {offset} and {} \
                 contradict each other; this directory, or a copy of it, was used by two nodes",
                logged.offset
            );
        }
    }
    Ok(())
}
