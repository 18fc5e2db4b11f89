//! Writes the model of a run at its end or its stop: under a name, and into the folder of `--export`.

use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, OnceLock};

use anyhow::{Context, Result, bail};
use rumormill::data::Dataset;
use rumormill::model::objective::ModelSpec;
use rumormill::model::params::State;
use rumormill::run::failure::Failure;
use rumormill::sparse::settings::ENDLESS_STEPS;

use crate::black_box::{CALLS_NAME, PARAMETERS_NAME};
use crate::config::busy::busy;
use crate::config::run_file::RunFile;
use crate::daemon::compute::{FinalModel, OnModel};
use crate::daemon::report::measure::Measure;
use crate::launch::export::describe;
use crate::launch::export::{export_folder, provenance};
use crate::member::directory::{ENDED_FILE, home};
use crate::prepare::language::folder_bytes;
use crate::storage::file::write_atomically;
use crate::storage::models::{ADAPTER, About, MODEL, RunFolder, kept};

/// A language model with more bytes is kept under a name only if it would be lost otherwise.
const KEPT_BYTES_MAX: u64 = 600_000_000;

/// Says how training has failed, as the last line of a command. Returns the exit code.
pub(crate) fn report_failure(failure: Failure, measure: Measure) -> u8 {
    say!("error: {}", measure.failure(failure));
    6
}

/// What is needed to write the model of a run.
#[derive(Clone)]
pub(crate) struct Keeper {
    pub(crate) file: RunFile,
    pub(crate) dataset: Arc<Dataset>,
    pub(crate) export: Option<PathBuf>,
    /// Whether this command may have written that folder, for an earlier run or training.
    pub(crate) replaces_export: bool,
    /// Whether this is a run of `local`. It cannot go on after a stop, and leaves no data directory.
    pub(crate) is_local: bool,
}

/// The folder in which a node's model gets its name. It is made once the node has started.
pub(crate) type NodeFolder = Arc<OnceLock<Option<RunFolder>>>;

/// The file of a data directory that has the name of the finished run's model.
const NAME_FILE: &str = "model-name";

/// Whether the run of a data directory has ended.
pub(crate) fn has_ended(directory: &Path) -> bool {
    [NAME_FILE, ENDED_FILE].iter().any(|name| directory.join(name).exists())
}

/// The folder in which the finished run of a data directory has kept its model.
pub(crate) fn kept_folder(directory: &Path) -> Option<PathBuf> {
    let name = std::fs::read_to_string(directory.join(NAME_FILE)).ok()?;
    kept(&home().ok()?).into_iter().find(|model| model.name() == name).map(|model| model.path)
}

impl Keeper {
    /// Makes the folder in which the model gets its name. Returns `None` if there is no place for it.
    ///
    /// # Errors
    /// If the folder cannot be created, and the model would be lost.
    pub(crate) fn new_folder(&self) -> Result<Option<RunFolder>> {
        let run = &self.file.run;
        match home().and_then(|home| RunFolder::new(&home, &run.data, &run.run_id().to_string())) {
            Ok(folder) => Ok(Some(folder)),
            Err(error) if self.is_only_copy() => bail!(
                "the model of this run could not be kept: {error:#}; name a folder for it with \
                 --export, or set XDG_DATA_HOME to a folder in which you may write"
            ),
            Err(error) => {
                say!("warning: the model of this run gets no name: {error:#}");
                Ok(None)
            }
        }
    }

    /// Whether neither a data directory nor an export will have the model. A script has it itself,
    /// and `minimize` returns it.
    fn is_only_copy(&self) -> bool {
        let has_caller = self.file.run.has_scripts() || self.file.node.inputs.is_from_python();
        self.is_local && self.export.is_none() && !has_caller
    }

    /// Whether the model is kept under a name.
    fn is_kept(&self) -> bool {
        if self.is_only_copy() {
            return true;
        }
        let inputs = &self.file.node.inputs;
        let Ok(ModelSpec::Language(_)) = self.file.run.model.parse() else { return true };
        // The weights of a GGUF file would become up to eight times as large.
        let file = inputs.weights.as_ref().filter(|path| path.ends_with(".bin"));
        let bytes = folder_bytes(inputs).or_else(|| Some(Path::new(file?).metadata().ok()?.len()));
        bytes.is_some_and(|bytes| bytes <= KEPT_BYTES_MAX)
    }

    /// The folder for the model of a node: that of its last stop, or a new one. `None` if the final model has its name already.
    pub(crate) fn folder_of_node(&self, directory: &Path) -> Result<Option<RunFolder>> {
        if directory.join(NAME_FILE).exists() {
            return Ok(None);
        }
        let run = self.file.run.run_id().to_string();
        match home().ok().and_then(|home| RunFolder::of_unfinished(&home, &run)) {
            Some(earlier) => Ok(Some(earlier)),
            None => self.new_folder(),
        }
    }

    /// For a node: writes the model when the run is finished, or when the node is stopped after some rounds.
    pub(crate) fn for_node(
        self,
        folder: NodeFolder,
        directory: &Path,
    ) -> (OnModel, Receiver<Result<()>>) {
        let ((written, was_written), note) = (channel(), directory.join(NAME_FILE));
        let is_local = self.is_local;
        let write = move |model: &FinalModel<'_>| {
            let folder = folder.get().and_then(Option::as_ref);
            self.write(folder, model)?;
            let named = folder.filter(|_| model.is_finished);
            named.map_or(Ok(()), |folder| write_atomically(&note, folder.name()))
        };
        let on_model = move |model: FinalModel<'_>| {
            if model.is_finished || model.round > 0 || is_local {
                let _ = written.send(write(&model));
            }
        };
        (Box::new(on_model), was_written)
    }

    /// Keeps the model of a run that goes on, so that a kill does not lose it.
    pub(crate) fn back_up(&self, folder: &RunFolder, state: &State, round: u64) -> Result<()> {
        let run = &self.file.run;
        let origin = provenance(&self.file, round, None, None);
        folder.fill(|path| export_folder(path, &self.file, &self.dataset, state, origin))?;
        folder.describe(About {
            data: run.data.clone(),
            model: run.model.clone(),
            quality: format!("after round {round}"),
            run: Some(run.run_id().to_string()),
            unfinished_run: Some(run.run_id().to_string()),
            ..About::default()
        })
    }

    /// Writes the model. If one place fails, the other one still gets it.
    pub(crate) fn write(&self, folder: Option<&RunFolder>, model: &FinalModel<'_>) -> Result<()> {
        let FinalModel { round, state, test, .. } = *model;
        let write = |path: &Path| {
            busy("writing the model", || {
                let origin = provenance(&self.file, round, model.past, model.members.clone());
                export_folder(path, &self.file, &self.dataset, state, origin)?;
                let Some((calls, settings)) =
                    model.calls.as_ref().zip(self.file.run.black_box.as_ref())
                else {
                    return Ok(());
                };
                write_atomically(&path.join(CALLS_NAME), calls.table(state, settings)?)
            })
        };
        // The folder must still be new when the node goes on. But the run of a script without a limit has no other end.
        let goes_on = !(model.is_finished || self.is_local);
        let has_scripts = self.file.run.has_scripts();
        let has_next = self.file.node.inputs.session.as_ref().is_some_and(|own| own.has_next());
        let is_endless = has_scripts
            && !self.file.node.inputs.session.as_ref().is_some_and(|script| script.will_return())
            && self.file.run.sparse.as_ref().is_some_and(|sparse| sparse.steps == ENDLESS_STEPS);
        let exported = self.export.iter().filter(|_| !goes_on || is_endless).try_for_each(|path| {
            if self.replaces_export && path.exists() {
                let new = tempfile::tempdir_in(path)?;
                write(&new.path().join("model"))?;
                for entry in new.path().join("model").read_dir()?.flatten() {
                    std::fs::rename(entry.path(), path.join(entry.file_name()))?;
                }
            } else {
                write(path)?;
            }
            if !has_next {
                say!("the model is in {}", path.display());
            }
            anyhow::Ok(())
        });
        let Some(folder) = folder else { return exported };
        let run = &self.file.run;
        let quality = Measure::new(&run.model).quality(test.accuracy, test.loss);
        let rows = format!("held-out rows of {}", run.data);
        let about = About {
            data: run.data.clone(),
            model: run.model.clone(),
            quality,
            ended: 0,
            number: 0,
            run: Some(run.run_id().to_string()),
            has_failed: model.failure.is_some(),
            unfinished_run: goes_on.then(|| run.run_id().to_string()),
            held_out: (self.is_local && !has_scripts && !run.is_black_box())
                .then(|| describe(&rows, &self.dataset, &run.model, model)),
        };
        if !self.is_kept() {
            return exported.and(folder.finish(about));
        }
        folder
            .fill(write)
            .and_then(|()| folder.finish(about))
            .context("the model was not kept under a name")?;
        if let Some(failure) = model.failure {
            // A node may stay for days before its last line.
            let why = if self.is_local {
                String::new()
            } else {
                Measure::new(&run.model).failure(failure) + "; "
            };
            say!(
                "{why}the model is kept as {:?}, but `rumormill predict` uses it only with --model",
                folder.name()
            );
            return exported;
        }
        if has_scripts {
            let (path, number) = (folder.path.join(MODEL), run.earlier_trainings + 1);
            match has_next {
                true => say!("training {number} has ended; its model is in {}", path.display()),
                false => say!("the agreed model is in {}", path.display()),
            }
            return exported;
        }
        if run.is_black_box() {
            let files = [PARAMETERS_NAME, MODEL].map(|name| folder.path.join(name));
            let path = files.iter().find(|path| path.exists()).unwrap_or(&folder.path);
            say!(
                "the agreed parameters are in {}; --from {} goes on from them",
                path.display(),
                folder.name()
            );
            return exported;
        }
        if !folder.path.join(MODEL).exists() {
            let path = folder.path.join(ADAPTER);
            let weights = self.file.node.inputs.weights.as_deref().unwrap_or("MODEL");
            say!(
                "the adapters are kept as {:?}; use them with `rumormill chat {weights} --adapter {}`",
                folder.name(),
                path.display()
            );
            return exported;
        }
        let users =
            if self.file.node.inputs.program.is_some() { "" } else { "`rumormill predict` and " };
        say!("the model is kept as {:?}, for {users}--from", folder.name());
        exported
    }
}
