//! `doctor -- COMMAND`: tries a training script for a few rounds, with a real node and without a
//! friend. The Python package measures it.

use anyhow::Result;
use serde::Deserialize;

use super::finding::{self, Finding};
use super::sandbox::{Sandbox, last_lines};
use crate::script::TRIAL;

/// Number of lines that are shown of each stream of a script that has failed.
const LAST_LINES: usize = 12;

/// What `_trial.py` writes.
#[derive(Deserialize)]
struct Report {
    /// What was checked, whether it is fine, and a sentence.
    findings: Vec<(String, bool, String)>,
    seconds: Option<f64>,
}

/// What a trial has found.
pub(super) struct Trial {
    findings: Vec<(String, Finding)>,
    warnings: Vec<String>,
    /// Whether the script has taken all steps of the trial as a member.
    pub(super) has_come_through: bool,
    /// About how long all its steps would take, if its length can be read.
    pub(super) seconds: Option<f64>,
}

pub(super) fn try_out(words: &[String]) -> Result<Trial> {
    let sandbox = Sandbox::new()?;
    say!("trying the script for a few rounds, in a copy of this folder…");
    let printed = sandbox.run(words, |command| {
        command.args(["share", "--members=1", "--no-mdns", "--listen=127.0.0.1:0"]);
        command.arg("--run").arg(sandbox.path("run.toml"));
        command.arg("--data-dir").arg(sandbox.path("node"));
        command.env(TRIAL, sandbox.path("report"));
    })?;
    let json = std::fs::read(sandbox.path("report")).unwrap_or_default();
    let report = serde_json::from_slice::<Report>(&json).ok();
    let mut trial = Trial {
        findings: vec![("rumormill".into(), Ok(env!("CARGO_PKG_VERSION").into()))],
        warnings: printed.warnings().into_iter().map(String::from).collect(),
        has_come_through: report.is_some(),
        seconds: report.as_ref().and_then(|report| report.seconds),
    };
    match report {
        Some(report) => {
            for (about, is_fine, text) in report.findings {
                trial.findings.push((about, if is_fine { Ok(text) } else { Err(text) }));
            }
        }
        None => {
            let last = last_lines(&printed.out, LAST_LINES) + &last_lines(&printed.err, LAST_LINES);
            let text = format!("it has not come through; its last lines are:{last}");
            trial.findings.push(("script".into(), Err(text)));
            trial.warnings.clear();
        }
    }
    Ok(trial)
}

impl Trial {
    /// Prints it, and returns the exit code.
    pub(super) fn print(&self) -> Result<u8> {
        for (about, found) in &self.findings {
            finding::print(about, found)?;
        }
        for warning in &self.warnings {
            finding::print_line("WARNING", "script", warning)?;
        }
        Ok(self.findings.iter().any(|(_, found)| found.is_err()).into())
    }
}
