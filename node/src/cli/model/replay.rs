//! Rebuilds the model of a data directory from its checkpoint or its log.

use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use rumormill::base::keys::Keys;
use rumormill::learner::Change;
use rumormill::model::params::{State, Update};
use rumormill::protocol::{Config, Protocol};

use crate::cli::common::rows;
use crate::cli::common::which_run::existing_directory;
use crate::config::prepared::{Prepared, cores};
use crate::config::run_file::RunFile;
use crate::storage::checkpoint::{self, Checkpoint, CheckpointId, path_in};
use crate::storage::file::newest;
use crate::storage::identity::Identity;
use crate::storage::log;
use crate::storage::records::Records;
use crate::storage::resume::{ModelUpdate, begins_at, resume};

/// Where a model comes from.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ModelSource {
    /// The node's data directory (default: of this folder's runs, or else of all, the one that ran last)
    #[arg(long, value_name = "DIR", env = "RUMORMILL_DATA_DIR")]
    pub data_dir: Option<PathBuf>,
    /// Use the model of this checkpoint of the same run, instead of the model of the log
    #[arg(long, value_name = "FILE")]
    pub checkpoint: Option<PathBuf>,
}

/// A data directory whose log was replayed.
pub(crate) struct Replayed {
    pub(crate) file: RunFile,
    pub(crate) prepared: Prepared,
    pub(crate) id: CheckpointId,
    pub(crate) state: State,
    /// Entries of the log.
    pub(super) entries: usize,
    /// Bytes of an unfinished entry at the end of the log.
    pub(super) unfinished: u64,
    pub(crate) protocol: Protocol,
}

pub(super) fn run_file(directory: &Path) -> Result<RunFile> {
    if !directory.join("run.toml").is_file() {
        bail!("{} is no data directory of a node: it has no run.toml", directory.display());
    }
    RunFile::read(&directory.join("run.toml"))
}

impl Replayed {
    /// Replays the log of a directory. Starts from the directory's checkpoint, and takes certified verdicts, unless `whole` is set.
    pub(crate) fn read(directory: &Path, whole: bool) -> Result<Replayed> {
        let directory = &newest(directory);
        let mut file = run_file(directory)?;
        let (run, frames) = (file.run.run_id(), file.run.basis());
        let (log, unfinished) = log::read(directory, run)?;
        let prepared = rows::prepare(&mut file, directory)?;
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
        let mut waiting: Vec<Update> = Vec::new();
        let mut moves = |update: ModelUpdate| match update {
            ModelUpdate::Add(beyond) => state.add(&beyond),
            ModelUpdate::Apply(changes) => {
                waiting.extend(Change::apply_records(&changes, &frames, &mut state, cores()));
                // Several changes at a time need only one pass over the model.
                if waiting.len() >= REPLAYED_TOGETHER {
                    state.apply(&std::mem::take(&mut waiting));
                }
            }
        };
        let protocol = resume(
            &file.run,
            &keys,
            &Config { rejudges: whole, ..Config::default() },
            &log,
            &Records::of(directory),
            checkpoints,
            &mut moves,
        )?;
        state.apply(&waiting);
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

/// Loads the model for a command.
pub(crate) fn model(source: &ModelSource) -> Result<(RunFile, Prepared, CheckpointId, State)> {
    let directory = &existing_directory(source.data_dir.as_deref())?;
    if let Some(path) = &source.checkpoint {
        let mut file = run_file(&newest(directory))?;
        let prepared = rows::prepare(&mut file, &newest(directory))?;
        let Checkpoint { id, state } =
            checkpoint::read(path, file.run.run_id(), &prepared.task.base)?;
        return Ok((file, prepared, id, state));
    }
    let Replayed { file, prepared, id, state, protocol, .. } = Replayed::read(directory, false)?;
    let round = protocol.state().best_round(&file.run).unwrap_or(id.round);
    Ok((file, prepared, CheckpointId { round, ..id }, state))
}
