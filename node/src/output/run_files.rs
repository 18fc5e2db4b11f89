//! The outputs that make up a new run: its file, its key and its base model.

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use rumormill::model::params::State;
use rumormill::run::manifest::Manifest;

use super::{Kind, Output, files_of_run};
use crate::config::run_file::RunFile;
use crate::description::RunDescription;
use crate::member::invitation;
use crate::storage::checkpoint::write_base;
use crate::storage::identity::Identity;
use crate::storage::models::MODEL;
use crate::storage::run_key;

/// The files that `init`, `share` and `continue` write.
pub(crate) struct RunFiles {
    file: Output,
    key: Output,
    /// The list of founders. The key of a new run removes that of an old one.
    start: Output,
    base: Output,
}

impl RunFiles {
    /// The run file at `path`, and the files next to it. The base model comes from the `originals`.
    pub(crate) fn new(
        path: &Path,
        inputs: &[PathBuf],
        originals: Vec<PathBuf>,
        is_forced: bool,
    ) -> RunFiles {
        let output =
            |path: PathBuf, kind| Output::new(path, kind).reading(inputs).forced(is_forced);
        // `share` has no --force.
        let companion = |path: PathBuf, kind| Output {
            remedy: "move it away, or give the run's file another name",
            ..output(path, kind)
        };
        RunFiles {
            file: output(path.into(), Kind::Run),
            key: companion(run_key::path_of(path), Kind::Run),
            start: companion(run_key::start_of(path), Kind::Run),
            base: companion(path.with_extension("base.safetensors"), Kind::Base).copy_of(originals),
        }
    }

    /// The files of a run that is made from a description, and from `more_inputs`.
    pub(crate) fn of_new_run(
        path: &Path,
        run: &RunDescription,
        more_inputs: impl IntoIterator<Item = PathBuf>,
        is_forced: bool,
    ) -> RunFiles {
        let inputs: Vec<PathBuf> = files_of_run(run).into_iter().chain(more_inputs).collect();
        let earlier =
            run.from.iter().map(|from| if from.is_dir() { from.join(MODEL) } else { from.clone() });
        RunFiles::new(path, &inputs, earlier.collect(), is_forced)
    }

    /// Refuses a run whose files cannot be written, or would replace files that must stay.
    pub(crate) fn check(&self) -> Result<()> {
        let path = self.file.path();
        ensure!(
            path != self.key.path() && path != self.start.path(),
            "{}: a run keeps other files under this suffix; name a .toml file",
            path.display()
        );
        self.file.check()?;
        self.key.check_replacement()?;
        // A list of founders is of no use without its run.
        if run_key::read_start(path).is_err() {
            self.start.check_replacement()?;
        }
        self.base.check_replacement()
    }

    /// Writes the model with which the run begins. Returns a path that is right in any folder.
    pub(crate) fn write_base(&self, run: &Manifest, base: &State) -> Result<PathBuf> {
        self.base.write_by(|path| write_base(path, run, base))
    }

    /// Writes the run's file and its key.
    pub(crate) fn write(&self, file: &RunFile, key: &Identity) -> Result<()> {
        self.key.check_replacement()?;
        self.file.write_by(|path| invitation::write_run_file(path, file, key))?;
        run_key::write(self.file.path(), key)
    }
}
