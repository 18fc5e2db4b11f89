//! Writes the model of a run at its end: under a name, and into the folder of `--export`.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};

use anyhow::{Context, Result};
use rumormill::data::Dataset;
use rumormill::objective::ModelSpec;

use crate::cli::directory::home;
use crate::cli::model::export_folder;
use crate::config::busy::busy;
use crate::config::language::folder_bytes;
use crate::config::run_file::RunFile;
use crate::daemon::setup::{FinalModel, OnModel};
use crate::daemon::view::Measure;
use crate::storage::file::write_atomically;
use crate::storage::models::{About, RunFolder};

/// Language models with more bytes are only exported.
const KEPT_BYTES_MAX: u64 = 600_000_000;

/// What is needed to write the model of a run.
pub(super) struct Keeper {
    pub(super) file: RunFile,
    pub(super) dataset: Arc<Dataset>,
    pub(super) export: Option<PathBuf>,
}

impl Keeper {
    /// Makes the folder in which the model gets its name. Returns `None` if there is no place for it.
    pub(super) fn new_folder(&self) -> Option<RunFolder> {
        let folder = home().and_then(|home| RunFolder::new(&home, &self.file.run.data));
        folder
            .inspect_err(|error| {
                eprintln!("warning: the model of this run gets no name: {error:#}")
            })
            .ok()
    }

    /// Whether the model is small enough to be kept under a name.
    pub(super) fn is_kept(&self) -> bool {
        let inputs = &self.file.node.inputs;
        let Ok(ModelSpec::Language(_)) = self.file.run.model.parse() else { return true };
        // The weights of a GGUF file would become up to eight times as large.
        let file = inputs.weights.as_ref().filter(|path| path.ends_with(".bin"));
        let bytes = folder_bytes(inputs).or_else(|| Some(Path::new(file?).metadata().ok()?.len()));
        bytes.is_some_and(|bytes| bytes <= KEPT_BYTES_MAX)
    }

    /// For a node: writes the model if the run is finished. A node that was stopped goes on with the same command instead. The
    /// model gets a name if there is a data directory, which remembers that.
    pub(super) fn when_finished(self, directory: Option<&Path>) -> (OnModel, Receiver<Result<()>>) {
        let (written, was_written) = channel();
        let note =
            directory.map(|directory| directory.join("model-name")).filter(|note| !note.exists());
        let write = move |model: &FinalModel<'_>| {
            let folder = note.as_ref().and_then(|_| self.new_folder());
            self.write(folder.as_ref(), model)?;
            note.zip(folder).map_or(Ok(()), |(note, folder)| write_atomically(&note, folder.name()))
        };
        let on_model = move |model: FinalModel<'_>| {
            if model.is_finished {
                let _ = written.send(write(&model));
            }
        };
        (Box::new(on_model), was_written)
    }

    /// Writes the model. If one place fails, the other one still gets it.
    pub(super) fn write(&self, folder: Option<&RunFolder>, model: &FinalModel<'_>) -> Result<()> {
        let FinalModel { round, state, test, .. } = *model;
        let write = |path: &Path| {
            busy("writing the model", || {
                export_folder(path, &self.file, &self.dataset, round, state)
            })
        };
        let exported = self.export.iter().try_for_each(|path| {
            write(path).map(|()| eprintln!("the model is in {}", path.display()))
        });
        let Some(folder) = folder else { return exported };
        let run = &self.file.run;
        let quality = Measure::new(&run.model).quality(test.accuracy, test.loss);
        let about = About { data: run.data.clone(), model: run.model.clone(), quality, ended: 0 };
        if !self.is_kept() {
            return exported.and(folder.finish(about));
        }
        folder
            .fill(write)
            .and_then(|()| folder.finish(about))
            .context("the model was not kept under a name")?;
        let users =
            if self.file.node.inputs.program.is_some() { "" } else { "`rumormill predict` and " };
        eprintln!("the model is kept as {:?}, for {users}--from", folder.name());
        exported
    }
}
