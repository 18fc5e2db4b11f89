//! The model that a command is about: that of a data directory, or of one of its checkpoints.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use rumormill::model::params::State;
use rumormill::run::successor::Past;

use crate::cli::which_run::directory_with_model;
use crate::config::run_file::RunFile;
use crate::member::replay::{Replayed, run_file};
use crate::member::rows;
use crate::prepare::prepared::Prepared;
use crate::storage::checkpoint::{self, Checkpoint, CheckpointId};
use crate::storage::file::newest;

/// Where a model comes from.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ModelSource {
    /// The node's data directory (default: the last run that was started in this folder)
    #[arg(long, value_name = "DIR", env = "RUMORMILL_DATA_DIR")]
    pub data_dir: Option<PathBuf>,
    /// Use the model of this checkpoint of the same run, instead of the model of the log
    #[arg(long, value_name = "FILE")]
    pub checkpoint: Option<PathBuf>,
}

/// Refuses the random model of a run that has not begun. Only a user who names the run gets it.
pub(crate) fn check_trained(file: &RunFile, id: &CheckpointId) -> Result<()> {
    ensure!(
        id.height > 0 || file.run.continues.is_some(),
        "the last run in this folder has trained nothing yet; name a model with --model \
         (`rumormill models` lists them)"
    );
    Ok(())
}

/// The model of a data directory, with its run.
pub(crate) struct NodeModel {
    pub(crate) file: RunFile,
    pub(crate) prepared: Prepared,
    pub(crate) id: CheckpointId,
    pub(crate) state: State,
    /// Its training. A checkpoint alone does not tell that.
    pub(crate) past: Option<Past>,
}

/// Loads the model for a command.
pub(crate) fn model(source: &ModelSource) -> Result<NodeModel> {
    let directory = &directory_with_model(source.data_dir.as_deref())?;
    if let Some(path) = &source.checkpoint {
        let mut file = run_file(&newest(directory))?;
        let prepared = rows::prepare(&mut file, &newest(directory))?;
        let Checkpoint { id, state } =
            checkpoint::read(path, file.run.run_id(), &prepared.task.base)?;
        return Ok(NodeModel { file, prepared, id, state, past: None });
    }
    let Replayed { file, prepared, id, state, protocol, .. } = Replayed::read(directory, false)?;
    let round = protocol.state().best_round(&file.run).unwrap_or(id.round);
    let id = CheckpointId { round, ..id };
    Ok(NodeModel { file, prepared, id, state, past: Some(protocol.past()) })
}
