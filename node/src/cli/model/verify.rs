//! `rumormill verify`: checks a data directory's history and checkpoint.

use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result, anyhow, bail, ensure};
use rumormill::protocol::Entry;
use rumormill::protocol::decided::{self, Unreadable};
use serde_json::json;

use crate::cli::which_run::existing_directory;
use crate::member::replay::{Replayed, newest_started};
use crate::storage::checkpoint::{self, Checkpoint, path_in};
use crate::storage::log::{LOG_NAME, Logged};
use crate::storage::records::Records;
use crate::storage::resume::begins_at;
use crate::terminal::report;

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

/// Runs `rumormill verify`.
pub(crate) fn run(args: &VerifyArgs) -> Result<u8> {
    let started = Instant::now();
    let directory = &newest_started(&existing_directory(args.data_dir.as_deref())?);
    let (replayed, log) = Replayed::with_log(directory, true)?;
    let Replayed { file, prepared, id, state, entries, unfinished, protocol } = &replayed;
    check_own(&log)?;
    let has_decisions = check_decisions(directory, &log, &replayed)?;
    let kept = path_in(directory);
    let mut checkpoint_height = None;
    if kept.exists() {
        let Checkpoint { id: kept_stand, state: kept_state } =
            checkpoint::read(&kept, id.run, &prepared.task.base)
                .map_err(|error| anyhow!("{error:#}; delete it, since the log has the model"))?;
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
        } else if kept_stand.height >= protocol.deciding().chain.built_on().0 {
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

    let first = protocol.deciding().chain.built_on().0;
    let has_base = first == 0 || checkpoint::base_path(directory, first).exists();
    let model_from = if has_base { first } else { checkpoint_height.unwrap_or(first) };

    let object = json!({
        "run": id.run.to_string(), "entries": entries, "certified": id.height,
        "heights": heights, "chain": id.chain.to_string(), "state_hash": hex::encode(state.hash()),
        "from_height": first, "model_from_height": model_from,
        "checkpoint_height": checkpoint_height, "unfinished_bytes": unfinished,
        "decisions_checked": has_decisions,
        "members": protocol.state().roster().len(), "seconds": started.elapsed().as_secs_f64(),
    });

    let checkpoint = match checkpoint_height {
        Some(height) if !has_base => format!(
            "of height {height}, has the log's chain; without base-{first}.safetensors, the model \
             is replayed only from there"
        ),
        Some(height) => format!("of height {height}, fits"),
        None => "none".into(),
    };
    let dropped = match first {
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

/// Checks that the log's decisions alone lead to the model, as a later release will read it.
/// Returns `false` if the directory lacks what that needs.
fn check_decisions(directory: &Path, log: &[Logged], replayed: &Replayed) -> Result<bool> {
    let Replayed { file, prepared, id, state, .. } = replayed;
    if file.run.is_of_earlier_release() {
        return Ok(false);
    }
    let mut model = prepared.task.base.clone();
    if let Some(first) = begins_at(log) {
        let path = checkpoint::base_path(directory, first);
        if !path.exists() {
            return Ok(false);
        }
        model = checkpoint::read(&path, id.run, &model)?.state;
    }
    let entries = log.iter().map(|logged| &logged.entry);
    let records = Records::of(directory);
    match decided::replay(entries, &file.run.basis(), &|id| records.get(id), &mut model) {
        Err(Unreadable::Forgotten(_)) => return Ok(false),
        result => result.context(LOG_NAME)?,
    }
    ensure!(
        model == *state,
        "{LOG_NAME}: its decisions lead to a state with hash {}, but its records to {}",
        hex::encode(model.hash()),
        hex::encode(state.hash())
    );
    Ok(true)
}

/// Checks that the node never signed two contradicting segments of one height.
fn check_own(log: &[Logged]) -> Result<()> {
    let mut last = std::collections::BTreeMap::new();
    for logged in log {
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
