//! `rumormill models`: the models that runs have kept.

use std::path::{Path, PathBuf};

use anyhow::Result;
use time::OffsetDateTime;

use crate::cli::common::directory::home;
use crate::config::run_args::RunArgs;
use crate::console::model_name;
use crate::storage::models::{KeptModel, MODEL, kept, remove};

/// List the models of earlier runs, the newest first, or remove some. `rumormill predict --model NAME` uses one. The last
/// 100 are kept, if they need less than 2 GB. Results of black boxes have the same limits, and
/// count separately
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ModelsArgs {
    #[command(subcommand)]
    command: Option<ModelsCommand>,
}

#[derive(Clone, Debug, clap::Subcommand)]
enum ModelsCommand {
    /// Remove models
    Rm {
        /// Their names
        #[arg(required = true)]
        names: Vec<String>,
    },
}

/// Runs the command.
pub(crate) fn run(args: &ModelsArgs) -> Result<u8> {
    let home = home()?;
    if let Some(ModelsCommand::Rm { names }) = &args.command {
        remove(&home, names)?;
        return Ok(0);
    }
    let models = kept(&home);
    if models.is_empty() {
        say!("there are no models yet; `rumormill local --data FILE` trains one");
    }
    let width = models.iter().map(|entry| entry.name().chars().count()).max().unwrap_or(0);
    let lines =
        models.iter().map(|entry| format!("{:width$}  {}\n", entry.name(), description(entry)));
    crate::console::print(&lines.collect::<String>())?;
    Ok(0)
}

/// The path of a model: a path, or the name of a kept one.
pub(crate) fn named(model: &Path) -> PathBuf {
    let kept = home().map(|home| kept(&home)).unwrap_or_default();
    // A data folder may have the same name.
    let is_model =
        model.is_file() || [MODEL, "config.json"].iter().any(|name| model.join(name).is_file());
    let found = kept.into_iter().find(|entry| !is_model && Path::new(&entry.name()) == model);
    found.map_or(model.to_owned(), |entry| entry.path)
}

/// The same flags with the path of `--from`. An earlier language model becomes their `--weights`.
pub(crate) fn with_earlier_model(args: &RunArgs) -> RunArgs {
    let mut args = RunArgs { from: args.from.as_deref().map(named), ..args.clone() };
    if let Some(folder) = args.from.take_if(|path| path.join("config.json").is_file()) {
        args.inputs.weights = Some(folder.to_string_lossy().into_owned());
    }
    args
}

/// A model's data, kind, quality and date.
pub(crate) fn description(entry: &KeptModel) -> String {
    let ended = OffsetDateTime::from_unix_timestamp(entry.about.ended as i64);
    let date = ended.map(|time| {
        let (hour, minute, _) = time.to_hms();
        format!("{} {hour:02}:{minute:02} UTC", time.date())
    });
    let about = [&model_name(&entry.about.model), &entry.about.data, &entry.about.quality];
    let failed = entry.about.has_failed.then(|| "FAILED".to_owned());
    let parts =
        about.into_iter().cloned().chain(failed).chain(date.ok()).filter(|part| !part.is_empty());
    parts.collect::<Vec<_>>().join(", ")
}
