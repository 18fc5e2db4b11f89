//! `rumormill checkpoint`: writes the checkpoint of a data directory now.
//!
//! A running node writes it itself. Otherwise the model is derived from the log, as the node does.

use std::path::PathBuf;

use anyhow::{Result, bail};
use serde_json::json;

use crate::cli::which_run::directory_with_model;
use crate::daemon::report::api::{Answer, Request};
use crate::daemon::report::control;
use crate::member::replay::Replayed;
use crate::output::{Kind, Output, files_of_node, originals_of_node};
use crate::storage::checkpoint::{self, path_in};
use crate::storage::file::newest;
use crate::storage::identity::DirectoryLock;
use crate::terminal::report;

/// Save a checkpoint of the current model, from which the node can start (a running node also does this automatically)
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct CheckpointArgs {
    /// The node's data directory (default: the last run that was started in this folder)
    #[arg(long, value_name = "DIR", env = "RUMORMILL_DATA_DIR")]
    pub data_dir: Option<PathBuf>,
    /// File to write, instead of the one in the data directory
    #[arg(long, value_name = "FILE")]
    pub out: Option<PathBuf>,
    /// Let --out replace a file that is not an earlier checkpoint, or that is the last copy of its
    /// model
    #[arg(long, requires = "out")]
    pub force: bool,
    /// Print one JSON object
    #[arg(long)]
    pub json: bool,
}

/// Runs `rumormill checkpoint`.
pub(crate) fn run(args: &CheckpointArgs) -> Result<u8> {
    let directory = &directory_with_model(args.data_dir.as_deref())?;
    let kept = path_in(&newest(directory));
    let target = args.out.as_ref().unwrap_or(&kept);
    let output = (*target != kept).then(|| {
        let output = Output::new(target, Kind::Checkpoint).forced(args.force);
        output.reading(files_of_node(directory)).copy_of(originals_of_node(directory))
    });
    output.as_ref().map(Output::check).transpose()?;
    let (height, round) = match control::ask(directory, &Request::Checkpoint) {
        Ok(Answer::Checkpoint { height, round }) => {
            if let Some(output) = &output {
                output.copy(&kept)?;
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
            match &output {
                Some(output) => output.write_by(|path| checkpoint::write(path, &id, &state))?,
                None => checkpoint::write(&kept, &id, &state)?,
            }
            (id.height, id.round)
        }
    };

    let object = json!({ "file": target, "height": height, "round": round });
    let text =
        format!("wrote {}: the model after {height} heights ({round} rounds)\n", target.display());
    report(args.json, &object, &text)
}
