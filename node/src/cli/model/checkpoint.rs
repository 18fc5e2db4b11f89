//! `rumormill checkpoint`: writes the checkpoint of a data directory now.
//!
//! They only read the log. So they may run while the node runs. Their model is the one after the last certified height.
//! They derive it in the same way as the node.

use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use serde_json::json;

use crate::cli::which_run::existing_directory;
use crate::daemon::report::api::{Answer, Request};
use crate::daemon::report::control;
use crate::member::replay::Replayed;
use crate::storage::checkpoint::{self, path_in};
use crate::storage::file::newest;
use crate::storage::identity::DirectoryLock;
use crate::terminal::report;

/// Save a checkpoint of the current model, from which the node can start (a running node also does this automatically)
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct CheckpointArgs {
    /// The node's data directory (default: of this folder's runs, or else of all, the one that ran last)
    #[arg(long, value_name = "DIR", env = "RUMORMILL_DATA_DIR")]
    pub data_dir: Option<PathBuf>,
    /// File to write, instead of the one in the data directory
    #[arg(long, value_name = "FILE")]
    pub out: Option<PathBuf>,
    /// Print one JSON object
    #[arg(long)]
    pub json: bool,
}

/// Runs `rumormill checkpoint`.
pub(crate) fn run(args: &CheckpointArgs) -> Result<u8> {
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
