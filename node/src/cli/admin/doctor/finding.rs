//! The result of one check.

use anyhow::Result;

/// What a check has found: what is fine, or what is wrong and the remedy.
pub(super) type Finding = Result<String, String>;

/// Prints a finding about a topic.
pub(super) fn print(about: &str, finding: &Finding) -> Result<()> {
    match finding {
        Ok(text) => print_line("ok", about, text),
        Err(text) => print_line("PROBLEM", about, text),
    }
}

pub(super) fn print_line(mark: &str, about: &str, text: &str) -> Result<()> {
    crate::terminal::print(&format!("{mark:<8} {about:<14} {text}\n"))
}
