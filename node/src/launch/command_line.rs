//! The command that has started a member, and how it is given again.
//!
//! Commands are noted in the user's own folder. So a data directory from someone else cannot start programs here.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use crate::member::directory::home;
use crate::storage::file::{oldest, write_secret};
use crate::system::create_private_folder;

/// The folder of the notes.
const FOLDER: &str = "commands";

/// The flag with which a creator begins its next run.
pub(crate) const TRAIN_ON: &str = "--train-on";

/// Flags that count for one start.
const ONCE: [&str; 4] = ["--alone", "--rejoin", "--repair", TRAIN_ON];

/// Flags with a value that belong to [`TRAIN_ON`], if that is given.
const LENGTHS: [&str; 4] = ["--rounds", "--max-steps", "--seconds", "--evaluations"];

/// The variable that asks for restarts. It has the number of crashes in a row. If it is empty, a person watches the first start.
pub(crate) const CRASHES: &str = "RUMORMILL_CRASHES";

/// The variable that has the ticket. All users of a machine can see a process's arguments, but not its environment.
pub(crate) const TICKET_VARIABLE: &str = "RUMORMILL_TICKET";

/// How a node was started.
#[derive(Serialize, Deserialize)]
pub(crate) struct Note {
    /// The data directory, without links.
    pub(crate) directory: PathBuf,
    /// The working directory.
    pub(crate) from: PathBuf,
    pub(crate) arguments: Vec<String>,
}

fn note_path(home: &Path, directory: &Path) -> PathBuf {
    home.join(FOLDER).join(&blake3::hash(directory.as_os_str().as_encoded_bytes()).to_hex()[..32])
}

fn read_note(path: &Path) -> Option<Note> {
    serde_json::from_slice(&std::fs::read(path).ok()?).ok()
}

/// How the node of a data directory was started last.
pub(crate) fn noted(home: &Path, directory: &Path) -> Option<Note> {
    read_note(&note_path(home, directory))
}

/// How each node of this user was started last.
pub(crate) fn started(home: &Path) -> Vec<Note> {
    let entries = std::fs::read_dir(home.join(FOLDER)).into_iter().flatten().flatten();
    entries.filter_map(|entry| read_note(&entry.path())).collect()
}

/// The arguments with which a command is started again: without the program, and without the flags for one start.
pub(crate) fn repeated(mut words: Vec<String>) -> Vec<String> {
    let script = words.split_off(words.iter().position(|word| word == "--").unwrap_or(words.len()));
    let trains_on = words.iter().any(|word| word == TRAIN_ON);
    let mut kept = Vec::new();
    let mut words = words.into_iter().skip(1);
    while let Some(word) = words.next() {
        let flag = word.split_once('=').map_or(word.as_str(), |(flag, _)| flag);
        if trains_on && LENGTHS.contains(&flag) {
            if flag == word {
                // The next word is its value.
                words.next();
            }
        } else if !ONCE.contains(&word.as_str()) {
            kept.push(word);
        }
    }
    kept.extend(script);
    kept
}

/// Takes the words of a ticket out of a command's arguments. Returns the value for [`TICKET_VARIABLE`].
pub(crate) fn take_ticket<T: PartialEq<str>>(
    ticket: &[String],
    arguments: &mut Vec<T>,
) -> Option<String> {
    for word in ticket.iter().rev() {
        let end =
            arguments.iter().position(|argument| *argument == *"--").unwrap_or(arguments.len());
        let place = arguments[..end].iter().rposition(|argument| *argument == **word)?;
        arguments.remove(place);
    }
    Some(ticket.join(" ")).filter(|words| !words.is_empty())
}

/// Notes the command of this process, whose node has this data directory.
///
/// The directory has the words of `secret_ticket`, and other users must not see them among the arguments.
pub(crate) fn note(directory: &Path, secret_ticket: &[String]) -> Result<()> {
    let directory = oldest(&dunce::canonicalize(directory)?).to_owned();
    let words = std::env::args_os().map(|word| word.into_string().ok().context("it is not UTF-8"));
    let mut arguments = words.collect::<Result<Vec<String>>>()?;
    take_ticket(secret_ticket, &mut arguments);
    let note = Note { directory, from: std::env::current_dir()?, arguments: repeated(arguments) };
    let home = home()?;
    create_private_folder(&home.join(FOLDER))?;
    write_secret(&note_path(&home, &note.directory), &serde_json::to_string(&note)?)
}

/// Whether this process runs in the background, where a crashed script starts again.
pub(crate) fn is_in_background() -> bool {
    std::env::var_os(CRASHES).is_some()
}

/// How the user of this command trains on, after the run's end.
pub(crate) fn how_to_train_on(is_creator: bool) -> Option<String> {
    let mut words =
        Vec::from_iter(std::env::args_os().map(|word| word.to_string_lossy().into_owned()));
    let own = words.iter().position(|word| word == "--").unwrap_or(words.len());
    let is_command = |word: &String| ["share", "node", "join"].contains(&word.as_str());
    let command = words[..own].iter().position(is_command)?;
    if !is_creator || words[command] == "join" {
        return Some(
            "if the run's creator trains the model further, the same command joins again".into(),
        );
    }
    if words.ends_with(&["-".into()])
        || words.iter().any(|word| ["--program=-", "--minimize=-"].contains(&&**word))
    {
        return Some("to train this model further with the same friends, make the same call with train_on=True".into());
    }
    if !words[..own].contains(&TRAIN_ON.into()) {
        words.insert(command + 1, TRAIN_ON.into());
    }
    // The folder of --export must be new.
    let is_export = |word: &String| word == "--export" || word.starts_with("--export=");
    if let Some(place) = words.iter().take_while(|word| *word != "--").position(is_export) {
        let flag = words.remove(place);
        if flag == "--export" {
            // The next word is its value.
            words.remove(place);
        }
    }
    let line = crate::system::join(&words[1..])?;
    Some(format!("to train this model further with the same friends: rumormill {line}"))
}
