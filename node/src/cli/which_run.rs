//! Which run a command is about: the default of `--data-dir`, and printed commands that name their run.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::config::run_file::RunFile;
use crate::launch::command_line;
use crate::member::directory::home;
use crate::storage::file::{newest, oldest};
use crate::storage::log::LOG_NAME;
use crate::storage::running;

/// The data directory that a command is about: the named one, or else the first of [`fitting`]. If several fit, or `run.toml`
/// here describes another run, the user is told.
pub(crate) fn existing_directory(named: Option<&Path>) -> Result<PathBuf> {
    if let Some(named) = named {
        return Ok(named.to_owned());
    }
    let (home, all) = (home()?, fitting()?);
    let last = all.first().with_context(|| {
        format!(
            "no node was started here yet: {} has no ledger; name a folder with --data-dir; `rumormill predict` \
             uses the model of a local run",
            home.display()
        )
    })?;
    let is_other = |own: RunFile| {
        let taken = RunFile::read(&last.join("run.toml"));
        taken.is_ok_and(|taken| taken.run.ticket_id() != own.run.ticket_id())
    };
    if all.len() > 1 || RunFile::read(Path::new("run.toml")).is_ok_and(is_other) {
        let about = RunFile::read(&newest(last).join("run.toml"))
            .map(|RunFile { run, .. }| format!("run {} on {}, ", run.run_id().short(), run.data));
        say!(
            "taking the run that ran last: {}in {}; --data-dir names another one of `rumormill list`",
            about.unwrap_or_default(),
            last.display()
        );
    }
    Ok(last.clone())
}

/// The data directories of this folder's runs, or of all runs if it has none. Running nodes come first, and then those that ran last.
///
/// A run is this folder's if its node was started here, or if `run.toml` here describes it.
pub(crate) fn fitting() -> Result<Vec<PathBuf>> {
    let (home, here) = (home()?, std::env::current_dir().ok());
    let whole = |path: &Path| dunce::canonicalize(oldest(path)).ok();
    let running =
        BTreeSet::from_iter(running::nodes(&home).iter().filter_map(|(own, _)| whole(own)));
    let started = command_line::started(&home);
    let usual = std::fs::read_dir(&home).into_iter().flatten().flatten().map(|entry| entry.path());
    let known = usual.chain(started.iter().map(|note| note.directory.clone()));
    let mut all = BTreeSet::from_iter(known.filter_map(|path| whole(&path)).chain(running.clone()));
    let written = |directory: &Path| {
        let logs = [newest(directory), directory.into()].map(|folder| folder.join(LOG_NAME));
        logs.iter().find_map(|log| log.metadata().ok()?.modified().ok())
    };
    all.retain(|directory| written(directory).is_some());

    let described = RunFile::read(Path::new("run.toml")).ok();
    let described = described.and_then(|file| whole(&home.join(file.run.ticket_id().short())));
    let started_here = started.into_iter().filter(|note| Some(&note.from) == here.as_ref());
    let of_folder = BTreeSet::from_iter(started_here.map(|note| note.directory).chain(described));
    let mut fitting = Vec::from_iter(all.intersection(&of_folder).cloned());
    if fitting.is_empty() {
        fitting.extend(all);
    }
    fitting.sort_by_cached_key(|own| std::cmp::Reverse((running.contains(own), written(own))));
    Ok(fitting)
}
