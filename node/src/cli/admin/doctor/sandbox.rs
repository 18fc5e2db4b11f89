//! Runs this program with a script in a mirror of the working directory, so that the script
//! overwrites none of the user's files.

use std::fs::File;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use tempfile::TempDir;

use crate::script::{mirror, process};

/// A temporary folder for one run of a script.
pub(super) struct Sandbox(TempDir);

/// What a run has printed, and whether it has succeeded.
pub(super) struct Printed {
    pub(super) is_success: bool,
    /// The lines of the script's stdout, and those of both its stderr and its node.
    pub(super) out: Vec<String>,
    pub(super) err: Vec<String>,
}

/// The end of some lines, each on an indented line of its own.
pub(super) fn last_lines(lines: &[String], count: usize) -> String {
    let last = &lines[lines.len().saturating_sub(count)..];
    last.iter().map(|line| format!("\n  {line}")).collect()
}

impl Printed {
    /// The warnings of the node and of the Python package, each once.
    pub(super) fn warnings(&self) -> Vec<&str> {
        let mut warnings = Vec::new();
        for line in &self.err {
            let logged = line.split_once(" WARN ").map(|(_, text)| text);
            let warning = line.strip_prefix("warning: ").or(line.strip_prefix("WARN ")).or(logged);
            warnings.extend(warning.filter(|text| !warnings.contains(text)));
        }
        warnings
    }
}

impl Sandbox {
    pub(super) fn new() -> Result<Sandbox> {
        process::new_folder().map(Sandbox)
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// The root of the script's mirror.
    pub(super) fn mirror(&self) -> PathBuf {
        self.path("mirror")
    }

    /// Runs this program with the script `words`. `prepare` adds the command and its flags.
    pub(super) fn run(
        &self,
        words: &[String],
        prepare: impl FnOnce(&mut Command),
    ) -> Result<Printed> {
        let here = std::env::current_dir().context("cannot find the working directory")?;
        let working = mirror::make(&here, &self.mirror(), self.0.path())
            .context("cannot copy the working directory; set TMPDIR")?;
        let mut command =
            Command::new(std::env::current_exe().context("cannot find this program")?);
        prepare(&mut command);
        let status = command
            .args(["--no-page", "--log=warn", "--log-format=text", "--"])
            .args(words)
            .env(mirror::VARIABLE, self.mirror())
            .env_remove("RUMORMILL_RELAY")
            .env_remove("RUMORMILL_PEER")
            .envs(process::has_environment(&here).then_some(("UV_NO_SYNC", "1")))
            .env("PWD", &working)
            .current_dir(working)
            .stdin(Stdio::null())
            .stdout(File::create(self.path("out"))?)
            .stderr(File::create(self.path("err"))?)
            .status()
            .context("cannot start a node")?;
        Ok(Printed {
            is_success: status.success(),
            out: self.lines("out")?,
            err: self.lines("err")?,
        })
    }

    /// The lines of a file as a terminal would show them, without the ticket.
    fn lines(&self, name: &str) -> Result<Vec<String>> {
        let bytes = std::fs::read(self.path(name))?;
        let text = String::from_utf8_lossy(&bytes);
        let shown =
            text.lines().filter_map(|line| line.rsplit('\r').find(|part| !part.trim().is_empty()));
        Ok(shown.filter(|line| !line.starts_with("rumormill join")).map(String::from).collect())
    }
}
