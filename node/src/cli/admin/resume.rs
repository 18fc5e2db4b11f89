//! `rumormill resume`: starts a stopped node again, with the command that has started it.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

use crate::config::run_file::RunFile;
use crate::driver::waiting_commands;
use crate::launch::command_line::{Note, noted, started};
use crate::launch::save::has_ended;
use crate::member::directory::home;
use crate::storage::file::newest;
use crate::storage::running;

/// Restart a stopped node in the same run, also after a reboot. It needs no ticket
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ResumeArgs {
    /// Its data directory as `rumormill list` shows it, or the beginning of its name [default: the only run that is not finished]
    run: Option<PathBuf>,
}

/// A run whose node is not running.
pub(super) struct Stopped {
    pub(super) directory: PathBuf,
    pub(super) file: RunFile,
    pub(super) is_finished: bool,
}

/// The stopped runs of this user, in the order of their directories.
pub(super) fn stopped(home: &Path) -> Vec<Stopped> {
    let usual = std::fs::read_dir(home).into_iter().flatten().flatten().map(|entry| entry.path());
    let noted = started(home).into_iter().map(|note| note.directory);
    let mut all = std::collections::BTreeSet::from_iter(
        noted.chain(usual).filter_map(|path| dunce::canonicalize(path).ok()),
    );
    for command in waiting_commands(home) {
        all.remove(&command.directory);
    }
    let running = running::nodes(home);
    let stopped = |directory: PathBuf| {
        let last =
            Some(newest(&directory)).filter(|last| running.iter().all(|(busy, _)| busy != last))?;
        Some(Stopped {
            file: RunFile::read(&last.join("run.toml")).ok()?,
            is_finished: has_ended(&last),
            directory,
        })
    };
    all.into_iter().filter_map(stopped).collect()
}

/// Runs `rumormill resume`.
pub(crate) fn run(args: &ResumeArgs) -> Result<u8> {
    let home = home()?;
    let directory = match args.run.as_ref().filter(|named| named.join("run.toml").exists()) {
        Some(named) => dunce::canonicalize(named)?,
        None => choose(&home, args.run.as_deref())?,
    };
    let Note { from, arguments, .. } =
        noted(&home, &directory).filter(|note| note.from.is_dir()).unwrap_or_else(|| Note {
            directory: directory.clone(),
            from: directory.clone(),
            arguments: vec!["node".into()],
        });
    let is_child =
        arguments.windows(2).any(|pair| pair[1] == "-" && ["--", "--program"].contains(&&*pair[0]));
    ensure!(
        !is_child
            && !arguments
                .iter()
                .any(|word| ["--program=-", "--minimize=-"].contains(&word.as_str())),
        "a Python script has started this node, in {}; run that script again",
        from.display()
    );
    say!(
        "in {}: rumormill {}",
        from.display(),
        crate::system::join(&arguments).unwrap_or_default()
    );
    let mut command = Command::new(std::env::current_exe().context("cannot find this program")?);
    command
        .args(arguments)
        .current_dir(from)
        .env("RUMORMILL_DATA_DIR", directory)
        .env_remove("RUMORMILL_TICKET");
    crate::system::replace_with(&mut command).context("cannot start the node")
}

/// The stopped run whose name begins so, or the only unfinished one.
fn choose(home: &Path, name: Option<&Path>) -> Result<PathBuf> {
    let is_meant = |run: &Stopped| match name {
        Some(name) => run.directory.file_name().is_some_and(|own| {
            own.as_encoded_bytes().starts_with(name.as_os_str().as_encoded_bytes())
        }),
        None => !run.is_finished,
    };
    match &Vec::from_iter(stopped(home).into_iter().filter(is_meant))[..] {
        [only] => Ok(only.directory.clone()),
        [] => bail!("there is no such stopped run; `rumormill list` shows all runs"),
        several => Err(crate::console::usage(format!(
            "{} runs are stopped; name one of `rumormill list`",
            several.len()
        ))),
    }
}
