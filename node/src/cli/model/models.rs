//! `rumormill models`: the models that runs have kept.

use anyhow::Result;
use time::OffsetDateTime;

use crate::console::model_name;
use crate::member::directory::home;
use crate::storage::models::{KeptModel, kept, remove};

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
    crate::terminal::print(&lines.collect::<String>())?;
    Ok(0)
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
