//! What the program prints, and the errors with exit codes of their own.

use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result};
use rumormill::data::printable;
use rumormill::model::objective::language::split_measured;
use rumormill::model::objective::{BLACK_BOX, SCRIPT};

/// Writes a line to stderr, as `eprintln!` does. Names of files and runs come from other people, so no line may control a terminal.
macro_rules! say {
    ($($format:tt)*) => { $crate::console::write_stderr(&(format!($($format)*) + "\n")) };
}

/// Whether this process is one of rumormill's own programs. In any other, stderr is not ours.
static OWNS_STDERR: AtomicBool = AtomicBool::new(false);

/// Lets messages for people go to stderr. Until this is called, they are events of `tracing`.
pub fn own_stderr() {
    OWNS_STDERR.store(true, Ordering::Relaxed);
}

/// Writes a text to stderr, without its control characters. If stderr is closed, nobody can be told.
pub(crate) fn write_stderr(text: &str) {
    let text = printable(text);
    if OWNS_STDERR.load(Ordering::Relaxed) {
        let _ = std::io::Write::write_all(&mut std::io::stderr(), text.as_bytes());
    } else if let Some(warning) = text.trim().strip_prefix("warning: ") {
        tracing::warn!("{warning}");
    } else {
        tracing::info!("{}", text.trim());
    }
}

/// A mistake on the command line that the parser cannot see. The program ends with exit code 2.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Usage(String);

/// The error for a mistake on the command line.
pub(crate) fn usage(message: impl Into<String>) -> anyhow::Error {
    Usage(message.into()).into()
}

/// Refuses the command line with this message if `is_wrong`.
pub(crate) fn refuse_if(is_wrong: bool, message: impl Into<String>) -> Result<()> {
    if is_wrong { Err(usage(message)) } else { Ok(()) }
}

/// No peer could be reached. The program ends with exit code 4.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Unreachable(pub(crate) String);

/// Lines as one line. After a colon follows what it announces.
pub(crate) fn one_line(text: &str) -> String {
    let mut joined = String::new();
    for line in text.lines().map(str::trim).filter(|line| !line.is_empty()) {
        joined += match joined.chars().last() {
            None => "",
            Some(':') => " ",
            Some(_) => "; ",
        };
        joined += line;
    }
    joined
}

/// An error and its causes, in one line. Some errors name their cause themselves. Then it is not repeated.
pub(crate) fn message(error: &anyhow::Error) -> String {
    let mut text = error.to_string();
    for cause in error.chain().skip(1).map(ToString::to_string) {
        if !text.contains(&cause) {
            text += &format!(": {cause}");
        }
    }
    printable(&one_line(&text))
}

/// The code with which the program ends after this error.
pub(crate) fn exit_code(error: &anyhow::Error) -> u8 {
    match error {
        _ if error.is::<Usage>() => 2,
        _ if error.is::<Unreachable>() => 4,
        _ => 1,
    }
}

/// Writes a result to stdout, without its control characters. If the reader has closed the pipe, the program ends quietly.
///
/// # Errors
/// Stdout cannot be written, for instance because the disk is full.
pub(crate) fn print(text: &str) -> Result<()> {
    use std::io::Write;
    let mut stdout = std::io::stdout().lock();
    match stdout.write_all(printable(text).as_bytes()).and_then(|()| stdout.flush()) {
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => std::process::exit(0),
        written => written.context("cannot write to stdout"),
    }
}

/// Prints the result of a command: one JSON object with `--json`, and otherwise the text. Returns the exit code of success.
pub(crate) fn report(as_json: bool, object: &impl serde::Serialize, text: &str) -> Result<u8> {
    print(&if as_json { serde_json::to_string(object)? + "\n" } else { text.into() })?;
    Ok(0)
}

/// Asks the user a question, whose usual answer is no. `None` without a terminal.
pub(crate) fn confirm(question: &str) -> Result<Option<bool>> {
    if !std::io::IsTerminal::is_terminal(&std::io::stdin()) {
        return Ok(None);
    }
    write_stderr(&format!("{question} [y/N] "));
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer).context("cannot read the answer")?;
    Ok(Some(["y", "yes"].iter().any(|yes| answer.trim().eq_ignore_ascii_case(yes))))
}

/// A time span for people, such as `3 min 20 s`.
pub(crate) fn span(seconds: f64) -> String {
    let seconds = seconds.round() as u64;
    match (seconds / 3600, seconds / 60 % 60, seconds % 60) {
        (0, 0, seconds) => format!("{seconds} s"),
        (0, minutes, seconds) => format!("{minutes} min {seconds} s"),
        (hours @ 72.., ..) => format!("{} days", (hours + 12) / 24),
        (hours, minutes, _) => format!("{hours} h {minutes} min"),
    }
}

/// A model's name for people. That of a regression is the value of `--model` that chooses it, such as `linear:0.01 regression`.
pub(crate) fn model_name(name: &str) -> String {
    let (name, _) = split_measured(name);
    match (name.strip_prefix("regression::"), name.strip_prefix("regression:")) {
        (Some(penalty), _) => format!("linear:{penalty} regression"),
        (_, Some(layers)) => format!("mlp:{layers} regression"),
        _ => name.to_owned(),
    }
}

/// What a run trains. For a script or a black box, `data` names the model.
pub(crate) fn subject(model: &str, data: &str) -> String {
    match [SCRIPT, BLACK_BOX].contains(&model) {
        true => data.into(),
        false => format!("{} on {data}", model_name(model)),
    }
}

/// A text for a CSV file. It controls no terminal, and has an apostrophe where a spreadsheet would
/// compute it. In many countries, spreadsheets begin a new cell at each semicolon.
pub(crate) fn spreadsheet_cell(cell: &str) -> String {
    Vec::from_iter(cell.split(';').map(guarded)).join(";")
}

fn guarded(cell: &str) -> String {
    let rest = cell.trim_start().strip_prefix(['=', '+', '-', '@']);
    let is_formula = rest.is_some_and(|rest| rest.contains(char::is_alphanumeric))
        && cell.trim().parse::<f64>().is_err();
    format!("{}{}", if is_formula { "'" } else { "" }, printable(cell))
}
