//! The commands' stdout and stderr, and their questions to the user.

use std::io::Write;

use anyhow::{Context, Result};
use rumormill::data::printable;

use crate::console::{LISTENER, tell};

/// Lets messages for people go to stderr. Until this is called, they are events of `tracing`.
pub fn own_stderr() {
    // If stderr is closed, nobody can be told.
    LISTENER.get_or_init(|| |text| drop(std::io::stderr().write_all(text.as_bytes())));
}

/// Writes a result to stdout, without its control characters. If the reader has closed the pipe, the program ends quietly.
///
/// # Errors
/// Stdout cannot be written, for instance because the disk is full.
pub(crate) fn print(text: &str) -> Result<()> {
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
    tell(&format!("{question} [y/N] "));
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer).context("cannot read the answer")?;
    Ok(Some(["y", "yes"].iter().any(|yes| answer.trim().eq_ignore_ascii_case(yes))))
}
