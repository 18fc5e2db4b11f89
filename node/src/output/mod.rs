//! The files and folders that commands write for the user, and what they may replace.
//!
//! | what is at an output's path | is it replaced? |
//! |---|---|
//! | an input of the command, by any path | never |
//! | a link, a folder or a device | never |
//! | an empty file | yes |
//! | an earlier output of the same kind, unchanged | yes, unless it is a model's last copy |
//! | any other file | with `--force` |
//!
//! A command calls [`Output::check`] before its work. Writing checks again, because the work may
//! have taken hours.

mod folder;
mod inputs;
mod receipt;
mod run_files;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use serde::{Deserialize, Serialize};

use crate::storage::file::{folder_of, write_atomically, write_atomically_with};
pub(crate) use folder::{check_data_directory, check_new_folder, copy_model_folder};
pub(crate) use inputs::{files_of_node, files_of_run, originals_of_node};
use receipt::Receipt;
pub(crate) use run_files::RunFiles;

/// What an output contains. An output replaces only one of its own kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// The predictions of a model.
    Predictions,
    /// The trace of a local run.
    Trace,
    /// A graph of nodes.
    Graph,
    /// A drawing of a graph.
    Drawing,
    /// The report, a table or a plot of a study.
    Study,
    /// A file in a result folder of `rumormill-lab`.
    Experiment,
    /// The table of runs that `rumormill-lab learn` writes.
    LearningSweep,
    /// A file of a built-in example.
    Example,
    /// An exported model.
    Export,
    /// A checkpoint of a node's model.
    Checkpoint,
    /// The model with which a run begins.
    Base,
    /// A run's file or its key. Neither can be made again, so each needs `--force`.
    Run,
}

/// A file that a command will write.
#[derive(Clone, Debug)]
pub struct Output {
    path: PathBuf,
    kind: Kind,
    /// The files and folders that the command reads.
    inputs: Vec<PathBuf>,
    /// While these files stay as they are, the output's model has another copy.
    originals: Vec<PathBuf>,
    is_forced: bool,
    /// What a refusal advises.
    remedy: &'static str,
}

impl Output {
    /// An output without inputs, and without `--force`.
    pub fn new(path: impl Into<PathBuf>, kind: Kind) -> Output {
        Output {
            path: path.into(),
            kind,
            inputs: Vec::new(),
            originals: Vec::new(),
            is_forced: false,
            remedy: "name another file, or replace it with --force",
        }
    }

    /// Adds files and folders that the command reads. Paths that do not exist are harmless.
    pub fn reading(mut self, inputs: impl IntoIterator<Item: Into<PathBuf>>) -> Output {
        self.inputs.extend(inputs.into_iter().map(Into::into));
        self
    }

    /// Says from which files the output's model comes. Once they are gone, it is the last copy.
    pub(crate) fn copy_of(mut self, originals: impl IntoIterator<Item = PathBuf>) -> Output {
        self.originals.extend(originals);
        self
    }

    /// Sets whether the user has given `--force`.
    pub fn forced(self, is_forced: bool) -> Output {
        Output { is_forced, ..self }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Refuses a path that cannot be written, or whose file must stay.
    pub fn check(&self) -> Result<()> {
        self.check_replacement()?;
        let folder = folder_of(&self.path);
        let path = self.path.display();
        ensure!(folder.is_dir(), "cannot write {path}: there is no folder {}", folder.display());
        tempfile::tempfile_in(folder).with_context(|| {
            format!("cannot write {path}; go to a folder in which you may write")
        })?;
        Ok(())
    }

    fn check_replacement(&self) -> Result<()> {
        let Ok(existing) = self.path.symlink_metadata() else { return Ok(()) };
        let path = self.path.display();
        ensure!(!self.path.is_dir(), "{path} is a folder; name a file");
        if inputs::is_among(&self.path, &self.inputs) {
            bail!("{path} is an input of this command, so it is never replaced; name another file");
        }
        ensure!(!existing.is_symlink(), "{path} is a link; name another file, or remove the link");
        ensure!(existing.is_file(), "{path} is a device or a pipe; name a regular file");

        let receipt = Receipt::of(&self.path).filter(|receipt| receipt.kind == self.kind);
        let problem = match receipt {
            _ if existing.len() == 0 => return Ok(()),
            _ if self.kind == Kind::Run => "may belong to another run",
            None => "is not an earlier output of this command",
            Some(receipt) if !receipt.is_unchanged() => "was changed after rumormill wrote it",
            Some(receipt) if !receipt.has_originals() => "may be the last copy of its model",
            Some(_) => return Ok(()),
        };
        if let Some(folder) = inputs::folder_with(&self.path, &self.inputs) {
            bail!(
                "{path} belongs to {}, an input of this command, so it is never replaced; name \
                 another file",
                folder.display()
            );
        }
        ensure!(self.is_forced, "{path} exists, and {problem}; {}", self.remedy);
        Ok(())
    }

    /// Writes the whole file or nothing.
    pub fn write(&self, bytes: impl AsRef<[u8]>) -> Result<()> {
        self.write_by(|path| write_atomically(path, bytes))
    }

    /// Writes a copy of another file.
    pub(crate) fn copy(&self, source: &Path) -> Result<()> {
        self.write_by(|path| copy_file(source, path))
    }

    /// Lets a function write the file at its path. That function must write atomically.
    pub(crate) fn write_by<T>(&self, write: impl FnOnce(&Path) -> Result<T>) -> Result<T> {
        self.check_replacement()?;
        let written = write(&self.path)?;
        if ![Kind::Run, Kind::Example].contains(&self.kind) && !crate::script::is_trial() {
            // Without a receipt, the next command merely needs --force.
            let _ = Receipt::keep(&self.path, self.kind, &self.originals);
        }
        Ok(written)
    }
}

fn copy_file(source: &Path, target: &Path) -> Result<()> {
    let cannot_read = || format!("cannot read {}", source.display());
    let mut file = std::fs::File::open(source).with_context(cannot_read)?;
    write_atomically_with(target, |target| Ok(std::io::copy(&mut file, target).map(drop)?))
}
