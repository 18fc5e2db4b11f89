//! The model that a command is about: that of a data directory, or of one of its checkpoints.

use std::path::PathBuf;

use anyhow::Result;
use rumormill::model::params::State;

use crate::cli::which_run::existing_directory;
use crate::config::run_file::RunFile;
use crate::member::replay::{Replayed, run_file};
use crate::member::rows;
use crate::prepare::prepared::Prepared;
use crate::storage::checkpoint::{self, Checkpoint, CheckpointId};
use crate::storage::file::newest;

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
