//! Sentences for people, and the errors with exit codes of their own. Only a command prints them.

use std::sync::OnceLock;

use anyhow::Result;
use rumormill::data::printable;
use rumormill::model::objective::language::split_measured;
use rumormill::model::objective::{BLACK_BOX, SCRIPT};

/// Tells the user a line, with the arguments of `format!`.
macro_rules! say {
    ($($format:tt)*) => { $crate::console::tell(&(format!($($format)*) + "\n")) };
}

/// What shows texts to the user, if this process is one of rumormill's own programs.
pub(crate) static LISTENER: OnceLock<fn(&str)> = OnceLock::new();

/// Passes a text to the listener, or else to `tracing`. Names of files and runs come from other people, so it loses
/// its control characters.
pub(crate) fn tell(text: &str) {
    let text = printable(text);
    if let Some(listener) = LISTENER.get() {
        listener(&text);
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

/// Makes a name from a file or a peer safe to print within a line. It cannot start a new line.
pub(crate) fn inline(name: &str) -> String {
    printable(&name.split_whitespace().collect::<Vec<_>>().join(" "))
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

/// The names of a graph's nodes in a sentence. One with a blank or a comma has quotes.
pub(crate) fn node_names<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    let quoted = |name: &String| {
        if name.contains([' ', ',']) { format!("{name:?}") } else { name.clone() }
    };
    rumormill::data::listed(names.into_iter().map(quoted))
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
    let name = inline(split_measured(name).0);
    match (name.strip_prefix("regression::"), name.strip_prefix("regression:")) {
        (Some(penalty), _) => format!("linear:{penalty} regression"),
        (_, Some(layers)) => format!("mlp:{layers} regression"),
        _ => name.replace(";cut=texts", ""),
    }
}

/// What a run trains. For a script or a black box, `data` names the model.
pub(crate) fn subject(model: &str, data: &str) -> String {
    if [SCRIPT, BLACK_BOX].contains(&model) {
        inline(data)
    } else {
        format!("{} on {}", model_name(model), inline(data))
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
