//! Rebuilds the model of a data directory from its checkpoint or its log.

use std::path::{Path, PathBuf};

use anyhow::{Result, anyhow, bail};
use rumormill::base::id::RunId;
use rumormill::base::keys::Keys;
use rumormill::learner::Change;
use rumormill::model::params::{State, Update};
use rumormill::protocol::{Config, Protocol};
use rumormill::sparse::settings::ENDLESS_STEPS;

use crate::config::run_file::RunFile;
use crate::member::directory::checkpoints_of;
use crate::member::rows;
use crate::prepare::prepared::{Prepared, cores};
use crate::storage::checkpoint::{self, CheckpointDelta, CheckpointId, path_in};
use crate::storage::file::{newest, oldest};
use crate::storage::identity::Identity;
use crate::storage::log::{self, Logged};
use crate::storage::records::Records;
use crate::storage::resume::{ModelUpdate, begins_at, resume};

/// A data directory whose log was replayed.
pub(crate) struct Replayed {
    pub(crate) file: RunFile,
    pub(crate) prepared: Prepared,
    pub(crate) id: CheckpointId,
    pub(crate) state: State,
    /// Entries of the log.
    pub(crate) entries: usize,
    /// Bytes of an unfinished entry at the end of the log.
    pub(crate) unfinished: u64,
    pub(crate) protocol: Protocol,
}

pub(crate) fn run_file(directory: &Path) -> Result<RunFile> {
    if !directory.join("run.toml").is_file() {
        bail!("{} is no data directory of a node: it has no run.toml", directory.display());
    }
    RunFile::read(&directory.join("run.toml"))
}

/// The folder of a data directory's newest run in which its node has started. The base of a later
/// one is the model of that run.
pub(crate) fn newest_started(directory: &Path) -> PathBuf {
    let mut directory = newest(directory);
    if oldest(&directory) != directory && !directory.join(log::LOG_NAME).exists() {
        directory.pop();
    }
    directory
}

impl Replayed {
    /// Replays the log of a directory. Starts from the directory's checkpoint, and takes certified verdicts, unless `whole` is set.
    pub(crate) fn read(directory: &Path, whole: bool) -> Result<Replayed> {
        Ok(Replayed::with_log(&newest_started(directory), whole)?.0)
    }

    /// Like [`Replayed::read`], for the folder of one run. Also returns the entries that it has
    /// replayed, since a running node changes its log.
    pub(crate) fn with_log(directory: &Path, whole: bool) -> Result<(Replayed, Vec<Logged>)> {
        let mut file = run_file(directory)?;
        let run = file.run.run_id();
        let (log, unfinished) = log::read(directory, run)?;
        let prepared = rows::prepare(&mut file, directory)?;
        let base = &prepared.task.base;
        let checkpoints = if whole {
            earliest_checkpoint(directory, &log, run, base)?
        } else {
            checkpoints_of(directory, &log, run, base)
        };
        let replayed = Replayed::of_log(file, prepared, directory, &log, checkpoints, whole)?;
        Ok((Replayed { unfinished, ..replayed }, log))
    }

    /// Replays these entries of a directory's log, from the first of the `checkpoints` that fits.
    pub(crate) fn of_log(
        file: RunFile,
        prepared: Prepared,
        directory: &Path,
        log: &[Logged],
        checkpoints: Vec<CheckpointDelta>,
        whole: bool,
    ) -> Result<Replayed> {
        let run = file.run.run_id();
        let frames = file.run.basis();
        let keys = Keys::from_seed(Identity::load_or_any(directory)?.seed());
        let mut state = prepared.task.base.clone();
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
            log,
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
        Ok(Replayed { file, prepared, id, state, entries, unfinished: 0, protocol })
    }

    /// The steps per member that the run has not taken.
    pub(crate) fn steps_left(&self) -> u64 {
        let Replayed { file: RunFile { run, .. }, protocol, id, .. } = self;
        let is_endless = run.sparse.as_ref().is_some_and(|sparse| sparse.steps == ENDLESS_STEPS);
        if run.has_scripts() && is_endless {
            return ENDLESS_STEPS;
        }
        match protocol.state().last_plan() {
            Some(plan) if !protocol.is_finished() => {
                plan.decay.end.saturating_sub(plan.first_step + u64::from(plan.steps))
            }
            _ => (protocol.state().rounds(run) - id.round).saturating_mul(run.local_steps().into()),
        }
    }
}

/// The model from which most of the log can be replayed. A log that begins at height 0 needs none.
fn earliest_checkpoint(
    directory: &Path,
    log: &[Logged],
    run: RunId,
    base: &State,
) -> Result<Vec<CheckpointDelta>> {
    let Some(height) = begins_at(log) else { return Ok(Vec::new()) };
    let first = checkpoint::base_path(directory, height);
    let last = path_in(directory);
    if !first.exists() {
        return Ok(checkpoints_of(directory, log, run, base));
    }
    let error = match checkpoint::read(&first, run, base) {
        Ok(checkpoint) => return Ok(vec![checkpoint.beyond(base)]),
        Err(error) => error,
    };
    let remedy = match checkpoint::read(&last, run, base) {
        Ok(last) if last.id.height >= height => {
            "restore it from a backup, or delete it: checkpoint.safetensors is intact, and suffices \
             for the node, `export` and `verify`"
        }
        _ => {
            "restore it from a backup; if other members run, `rumormill node --rejoin` fetches \
              their model"
        }
    };
    Err(anyhow!("{error:#}; {remedy}"))
}

/// Changes that are replayed in one call.
const REPLAYED_TOGETHER: usize = 64;
