//! The folder of `--out`. [`rumormill_node::output`] decides which files in it may be replaced.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use rumormill_node::output::{Kind, Output};

/// A folder into which a command writes its results.
pub(crate) struct ResultFolder {
    path: PathBuf,
    /// The files and folders that the command reads.
    inputs: Vec<PathBuf>,
    is_forced: bool,
}

impl ResultFolder {
    /// Creates the folder if it is missing. `is_forced` is whether the user has given `--force`.
    pub(crate) fn create(path: &Path, inputs: Vec<PathBuf>, is_forced: bool) -> Result<Self> {
        fs::create_dir_all(path).with_context(|| format!("cannot make {}", path.display()))?;
        Ok(ResultFolder { path: path.to_owned(), inputs, is_forced })
    }

    /// The path of the file with this name.
    pub(crate) fn path_of(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// The file with this name, as an output of the command.
    pub(crate) fn file(&self, name: &str) -> Output {
        Output::new(self.path_of(name), Kind::Experiment)
            .reading(&self.inputs)
            .forced(self.is_forced)
    }

    /// Fails if one of these files may not be written. A command calls this before its work.
    pub(crate) fn check(&self, names: &[&str]) -> Result<()> {
        for name in names {
            self.file(name).check()?;
        }
        Ok(())
    }

    /// Writes files, given as names and texts. If one of them is refused, none is written.
    pub(crate) fn write_all(&self, files: &[(&str, String)]) -> Result<()> {
        for (name, _) in files {
            self.file(name).check()?;
        }
        for (name, text) in files {
            self.file(name).write(text)?;
        }
        Ok(())
    }
}
