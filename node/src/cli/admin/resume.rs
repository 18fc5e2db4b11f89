//! `rumormill resume`: starts a stopped node again, with the command that has started it.
//!
//! The commands are noted in the user's own folder. So a data directory from someone else cannot start programs here.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use clap::Parser;
use serde::{Deserialize, Serialize};

use crate::cli::Cli;
use crate::cli::common::directory::home;
use crate::cli::train::save::has_ended;
use crate::config::run_file::RunFile;
use crate::storage::file::{newest, oldest, write_secret};
use crate::storage::running;
use crate::system::create_private_folder;

/// The folder of the notes.
const FOLDER: &str = "commands";

/// Flags that count for one start.
const ONCE: [&str; 4] = ["--alone", "--rejoin", "--repair", crate::cli::train::train_on::FLAG];

/// Go on with a stopped run, also after a reboot. It needs no ticket
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ResumeArgs {
    /// Its data directory as `rumormill list` shows it, or the beginning of its name [default: the only run that is not finished]
    run: Option<PathBuf>,
}

/// How a node was started.
#[derive(Serialize, Deserialize)]
pub(crate) struct Note {
    /// The data directory, without links.
    pub(crate) directory: PathBuf,
    /// The working directory.
    pub(crate) from: PathBuf,
    arguments: Vec<String>,
}

fn note_path(home: &Path, directory: &Path) -> PathBuf {
    home.join(FOLDER).join(&blake3::hash(directory.as_os_str().as_encoded_bytes()).to_hex()[..32])
}

fn read_note(path: &Path) -> Option<Note> {
    serde_json::from_slice(&std::fs::read(path).ok()?).ok()
}

/// How each node of this user was started last.
pub(crate) fn started(home: &Path) -> Vec<Note> {
    let entries = std::fs::read_dir(home.join(FOLDER)).into_iter().flatten().flatten();
    entries.filter_map(|entry| read_note(&entry.path())).collect()
}

/// The arguments with which a command is started again: without the program, and without the flags for one start.
pub(crate) fn repeated(mut words: Vec<String>) -> Vec<String> {
    let script = words.split_off(words.iter().position(|word| word == "--").unwrap_or(words.len()));
    words.into_iter().skip(1).filter(|word| !ONCE.contains(&word.as_str())).chain(script).collect()
}

/// Notes the command of this process, whose node has this data directory.
pub(crate) fn note(directory: &Path) -> Result<()> {
    let directory = oldest(&dunce::canonicalize(directory)?).to_owned();
    let words = std::env::args_os().map(|word| word.into_string().ok().context("it is not UTF-8"));
    let mut arguments = words.collect::<Result<Vec<String>>>()?;
    // The data directory has the secret part of a ticket, and other users must not see it among the arguments.
    if let Ok(Cli { command: crate::cli::Command::Join(join), .. }) =
        Cli::try_parse_from(&arguments)
        && join
            .target()?
            .and_then(|target| target.ticket)
            .is_some_and(|ticket| ticket.secret.is_some())
    {
        join.take_ticket::<String>(&mut arguments);
    }
    let arguments = repeated(arguments);
    let (home, from) = (home()?, std::env::current_dir()?);
    create_private_folder(&home.join(FOLDER))?;
    write_secret(
        &note_path(&home, &directory),
        &serde_json::to_string(&Note { directory, from, arguments })?,
    )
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
    let all = std::collections::BTreeSet::from_iter(
        noted.chain(usual).filter_map(|path| dunce::canonicalize(path).ok()),
    );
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
    let Note { from, arguments, .. } = read_note(&note_path(&home, &directory))
        .filter(|note| note.from.is_dir())
        .unwrap_or_else(|| Note {
            directory: directory.clone(),
            from: directory.clone(),
            arguments: vec!["node".into()],
        });
    let is_child =
        arguments.windows(2).any(|pair| pair[1] == "-" && ["--", "--program"].contains(&&*pair[0]));
    ensure!(
        !is_child && !arguments.iter().any(|word| word == "--program=-"),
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
