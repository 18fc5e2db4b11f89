//! `rumormill models`: the models that runs have kept.

use anyhow::{Context, Result};
use bytesize::ByteSize;
use time::OffsetDateTime;

use crate::console::{inline, model_name};
use crate::member::directory::home;
use crate::storage::models::{KeptModel, kept, remove, space_of};

/// List the models of earlier runs, the newest first, or remove some. `rumormill predict --model
/// NAME` uses one. A model stays until you remove it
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
        return Ok(0);
    }
    let width = models.iter().map(|entry| entry.name().chars().count()).max().unwrap_or(0);
    let line = |entry: &KeptModel| {
        let bytes = ByteSize(entry.bytes).display().si();
        format!("{:width$}  {}, {bytes}\n", entry.name(), description(entry))
    };
    crate::terminal::print(&models.iter().map(line).collect::<String>())?;
    say!("{}", space_of(&models));
    Ok(0)
}

/// The kept model with this name.
pub(crate) fn kept_by_name(name: &str) -> Result<KeptModel> {
    let found = kept(&home()?).into_iter().find(|kept| kept.name() == name);
    found.with_context(|| format!("there is no model {name:?}; `rumormill models` lists them"))
}

/// Tells the user that a command uses this model.
pub(crate) fn announce_kept(kept: &KeptModel) {
    say!("using the model {:?} ({})", kept.name(), description(kept));
}

/// A model's data, kind, quality and date.
fn description(entry: &KeptModel) -> String {
    let ended = OffsetDateTime::from_unix_timestamp(entry.about.ended as i64);
    let date = ended.map(|time| {
        let (hour, minute, _) = time.to_hms();
        format!("{} {hour:02}:{minute:02} UTC", time.date())
    });
    let about = [&model_name(&entry.about.model), &inline(&entry.about.data), &entry.about.quality];
    let failed = entry.about.has_failed.then(|| "FAILED".to_owned());
    let faults = entry.faults().map(|faults| format!("with faults {faults}"));
    let parts = about
        .into_iter()
        .cloned()
        .chain(faults)
        .chain(failed)
        .chain(date.ok())
        .filter(|part| !part.is_empty());
    parts.collect::<Vec<_>>().join(", ")
}
