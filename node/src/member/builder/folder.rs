//! A node's data directory at its start: its key, its log, and the files that the run needs there.

use std::path::Path;

use anyhow::Result;
use rumormill::base::id::RunId;
use rumormill::protocol::LogSource;

use crate::config::data_files;
use crate::config::look::look;
use crate::config::run_file::RunFile;
use crate::member::directory::{check_owner, check_run_file, keep_run_file, share_data};
use crate::member::plan::Launch;
use crate::member::replay::Replayed;
use crate::member::rows;
use crate::member::settings::Recovery;
use crate::prepare::prepared::Prepared;
use crate::prepare::script::FIXED_NAME;
use crate::script::Session;
use crate::storage::file::write_atomically_with;
use crate::storage::identity::Identity;
use crate::storage::log::{self, LOG_NAME, Logged, Store, StoreError, Sync};
use crate::storage::restored::{self, Note};
use crate::storage::resume::ResumeError;

/// A node's log, and where it comes from.
pub(super) struct OpenLog {
    pub(super) store: Store,
    pub(super) entries: Vec<Logged>,
    pub(super) source: LogSource,
    /// The note that marks the data directory as this node's own.
    pub(super) instance: Option<Note>,
}

/// Opens the log, and checks that it is that of this node and run. `--rejoin` sets it aside, and `--repair` cuts a damaged end off.
pub(super) fn open_log(
    directory: &Path,
    file: &RunFile,
    identity: &Identity,
    sync: Sync,
    recovery: Recovery,
) -> Result<OpenLog> {
    let run = file.run.run_id();
    if !directory.join(LOG_NAME).exists() {
        check_run_file(directory, file)?;
    } else if recovery.rejoin {
        check_run_file(directory, file)?;
        let aside = restored::set_history_aside(directory)?;
        tracing::warn!(
            "this node's history is in {} now; it fetches that of the other members",
            aside.display()
        );
    }
    let instance = restored::note(directory);
    let source = match &instance {
        _ if recovery.rejoin => LogSource::Dropped,
        Some(note) if note.is_copy => LogSource::Copy,
        _ => LogSource::Own,
    };
    if recovery.repair {
        repair_log(directory, run)?;
    }
    let (store, entries) = Store::open(directory, run, sync)?;
    check_owner(directory, &entries, &file.run, identity)?;
    check_run_file(directory, file)?;
    Ok(OpenLog { store, entries, source, instance })
}

/// Cuts the log off where its records are missing, or where it is damaged.
pub(crate) fn repair_log(directory: &Path, run: RunId) -> Result<()> {
    if let Err(error) = Replayed::read(directory, false)
        && let Some(ResumeError::Records { height, offset }) = error.downcast_ref()
    {
        let copy = log::cut_off(&directory.join(LOG_NAME), *offset)?;
        tracing::warn!(
            "records of height {height} are missing, so the log is dropped from there on; {} is a copy of the whole file",
            copy.display()
        );
    }
    if let Err(StoreError::Damaged { path, offset, problem }) = log::read(directory, run) {
        let copy = log::cut_off(&path, offset)?;
        tracing::warn!(
            "{} was damaged at byte {offset} ({problem}): the rest is dropped and fetched from \
             peers; {} is a copy of the whole file",
            path.display(),
            copy.display()
        );
    }
    Ok(())
}

/// Keeps the tensors that only exports need. A script that changes them writes them anew at its end.
pub(crate) fn keep_fixed(session: &Session, directory: &Path) -> Result<()> {
    let Some(fixed) = &session.fixed else { return Ok(()) };
    write_atomically_with(&directory.join(FIXED_NAME), |file| {
        Ok(std::io::copy(&mut std::fs::File::open(fixed)?, file).map(drop)?)
    })
}

/// Keeps the run's file, what other nodes may fetch, and what exports and later starts need.
pub(super) fn keep_files(plan: &Launch, prepared: &Prepared) -> Result<()> {
    let Launch { file, directory, shares_data, .. } = plan;
    keep_run_file(directory, file)?;
    if let Some(session) = prepared.task.script() {
        keep_fixed(session, directory)?;
    }
    // Only files that fit the run replace the last copy.
    let shared = match (shares_data, file.run.has_own_rows()) {
        (true, _) => {
            let extracts = if prepared.spec.is_users() { None } else { file.extracts()? };
            data_files::pack(&file.node.inputs, extracts, &look)?
        }
        (false, false) => data_files::pack_settings(&file.node.inputs)?,
        (false, true) => None,
    };
    share_data(directory, shared)?;
    if file.run.schema.is_some() {
        rows::note_own(directory, &prepared.dataset)?;
    }
    Ok(())
}
