//! A node's rows between its starts: whether its files have changed, and the copy that still fits its run.

use std::path::Path;

use anyhow::{Result, anyhow};
use rumormill::base::id::Height;
use rumormill::data::Dataset;
use rumormill::data::mismatch::described;
use rumormill::data::source::DataError;
use rumormill::protocol::message::{Misfit, Part};

use crate::config::busy::busy;
use crate::config::data_files;
use crate::config::look::look;
use crate::config::run_file::RunFile;
use crate::console::Usage;
use crate::daemon::sync::download::path_of;
use crate::prepare::own_rows::founder;
use crate::prepare::prepared::Prepared;
use crate::prepare::run_data::OtherData;
use crate::storage::file::write_atomically;
use crate::storage::log::LOG_NAME;

/// The folder of a data directory that has the run's data files, if they were fetched or restored.
pub(crate) const COPY: &str = "data";

/// The file of a data directory that has the number and the hash of a member's own rows.
pub(super) const OWN_NOTE: &str = "rows";

/// What this node has does not fit the run that it wants to join.
#[derive(Debug, thiserror::Error)]
#[error("{error:#}")]
pub(crate) struct Unfit {
    /// What the inviting node may learn of it.
    pub(crate) misfit: Misfit,
    pub(crate) error: anyhow::Error,
}

/// Marks an error in loading data or model, of a run with or without own rows.
pub(crate) fn unfit(error: anyhow::Error, has_own_rows: bool) -> anyhow::Error {
    let misfit = match error.downcast_ref::<DataError>() {
        _ if error.is::<Usage>() => return error,
        Some(DataError::Assemble { .. }) if has_own_rows => Misfit::Labels,
        Some(_) if has_own_rows => Misfit::Columns,
        _ if is_about_data(&error) => Misfit::Data,
        _ => Misfit::Model,
    };
    Unfit { misfit, error }.into()
}

fn is_about_data(error: &anyhow::Error) -> bool {
    error.is::<OtherData>() || error.is::<DataError>()
}

/// Loads the data and the model of a node. If its files have changed, it takes the copy in its directory, if it has one.
pub(crate) fn prepare(file: &mut RunFile, directory: &Path) -> Result<Prepared> {
    if file.run.schema.is_some() && file.node.inputs.has_folder() {
        return prepare_own_folder(file, directory);
    }
    let error = match file.prepare() {
        Err(error)
            if is_about_data(&error)
                && !file.run.has_own_rows()
                && directory.join(LOG_NAME).exists() =>
        {
            error
        }
        prepared => return prepared,
    };
    let changed = format!("{} has changed since this run began", file.node.inputs.data);
    let remedy = "to train on new rows, make a new run with --from; in one with --shards own, rows can be added at any time";
    let (mut copy, folder) = (file.clone(), directory.join(COPY));
    let shared = std::fs::read(path_of(directory, Height(0), Part::Data)).unwrap_or_default();
    if !data_files::unpack(&shared, &folder, &mut copy.node.inputs).unwrap_or(false) {
        for path in [&mut copy.node.inputs.data].into_iter().chain(&mut copy.node.inputs.test) {
            *path = folder
                .join(Path::new(path).file_name().unwrap_or_default())
                .to_string_lossy()
                .into_owned();
        }
    }
    match copy.prepare() {
        Ok(prepared) => {
            tracing::warn!(
                "{changed}, so this node reads the copy {}; {remedy}",
                copy.node.inputs.data
            );
            *file = copy;
            Ok(prepared)
        }
        Err(_) if error.is::<OtherData>() => Err(anyhow!(
            "{changed}, or an older program has misread it (run.data_hash): put the old file back, or name it with --data; {remedy}"
        )),
        Err(_) => Err(error),
    }
}

/// Loads a member's own rows from a folder. If release 0.4.0 has noted other rows of the same files, the member keeps those.
fn prepare_own_folder(file: &mut RunFile, directory: &Path) -> Result<Prepared> {
    let note = std::fs::read_to_string(directory.join(OWN_NOTE)).unwrap_or_default();
    let is_noted = |own: &Prepared| note.ends_with(&hex::encode(own.dataset.hash()));
    let present = file.prepare();
    if note.is_empty() || present.as_ref().is_ok_and(is_noted) {
        return present;
    }
    let mut earlier = file.clone();
    earlier.node.inputs.is_one_table = true;
    let Some(prepared) = earlier.prepare().ok().filter(is_noted) else { return present };
    crate::prepare::released::warn_of_one_table();
    *file = earlier;
    Ok(prepared)
}

/// Refuses own rows that are new to this directory, if they seem to have other codes, units,
/// words or names of columns than the founders'.
pub(crate) fn check_own(file: &RunFile, prepared: &Prepared, directory: &Path) -> Result<()> {
    let Some(schema) = &file.run.schema else { return Ok(()) };
    let note = std::fs::read_to_string(directory.join(OWN_NOTE)).unwrap_or_default();
    if note.ends_with(&hex::encode(prepared.dataset.hash())) {
        return Ok(());
    }
    let source = file.node.inputs.source(&prepared.spec);
    let summary = match busy("comparing the data", || source.summarize(&schema.outline, &look)) {
        Ok((summary, _)) => summary,
        Err(error @ DataError::LostColumn { .. }) => return Err(unfit(error.into(), true)),
        // These rows have been loaded. A summary has stricter rules, because it is made to be sent.
        Err(_) => return Ok(()),
    };
    match described(&schema.mismatches(&founder(source.data.as_ref(), summary))) {
        Some(mismatch) => Err(Unfit { misfit: Misfit::Mismatch, error: anyhow!(mismatch) }.into()),
        None => Ok(()),
    }
}

/// Says whether a member's own rows have changed since its last start, and notes them.
pub(crate) fn note_own(directory: &Path, dataset: &Dataset) -> Result<()> {
    let (path, rows, hash) = (
        directory.join(OWN_NOTE),
        dataset.train.rows() + dataset.test.rows(),
        hex::encode(dataset.hash()),
    );
    let before = std::fs::read_to_string(&path).unwrap_or_default();
    if let Some((had, _)) = before.split_once(' ').filter(|(_, was)| *was != hash) {
        tracing::warn!(
            "{} has changed since the last start: it had {had} rows, and this node goes on with its {rows}",
            dataset.name
        );
    }
    write_atomically(&path, format!("{rows} {hash}"))
}
