//! `doctor -- COMMAND`: tries a training script for a few rounds, with a real node and without a friend.
//!
//! The script works in a mirror of the working directory, so it overwrites none of the user's files. The Python package measures it.

use std::fs::File;
use std::process::{Command, Stdio};

use anyhow::{Context, Result};

use super::finding::Finding;
use crate::script::{TRIAL, mirror, process};

/// Number of lines that are shown of a script that has failed.
const LAST_LINES: usize = 12;

/// What the trial has found, each with its topic.
pub(super) fn try_out(words: &[String]) -> Result<Vec<(String, Finding)>> {
    let folder = process::new_folder()?;
    let path = |name: &str| folder.path().join(name);
    let here = std::env::current_dir().context("cannot find the working directory")?;
    let mirror = mirror::make(&here, &path("mirror"), folder.path())
        .context("cannot copy the working directory; set TMPDIR")?;
    let log = File::create(path("log"))?;
    say!("trying the script for a few rounds, in a copy of this folder…");
    Command::new(std::env::current_exe().context("cannot find this program")?)
        .args([
            "share",
            "--members=1",
            "--no-page",
            "--no-mdns",
            "--listen=127.0.0.1:0",
            "--log=warn",
        ])
        .args(["--run".into(), path("run.toml"), "--data-dir".into(), path("node"), "--".into()])
        .args(words)
        .env(TRIAL, path("report"))
        .env(mirror::VARIABLE, path("mirror"))
        .env_remove("RUMORMILL_RELAY")
        .env_remove("RUMORMILL_PEER")
        .envs(process::has_environment(&here).then_some(("UV_NO_SYNC", "1")))
        .env("PWD", &mirror)
        .current_dir(mirror)
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .status()
        .context("cannot start a node")?;
    let log = String::from_utf8_lossy(&std::fs::read(path("log"))?).into_owned();
    let lines = Vec::from_iter(log.lines().filter(|line| !line.starts_with("rumormill join")));
    let mut found = vec![("rumormill".into(), Ok(env!("CARGO_PKG_VERSION").into()))];
    let report = std::fs::read(path("report")).ok();
    let Some(report) =
        report.and_then(|json| serde_json::from_slice::<Vec<(String, bool, String)>>(&json).ok())
    else {
        let last = &lines[lines.len().saturating_sub(LAST_LINES)..];
        let text = format!("it has not come through; its last lines are:\n  {}", last.join("\n  "));
        found.push(("script".into(), Err(text)));
        return Ok(found);
    };
    let finding = |(about, is_fine, text)| (about, if is_fine { Ok(text) } else { Err(text) });
    found.extend(report.into_iter().map(finding));
    let warnings = lines.iter().filter_map(|line| line.strip_prefix("warning: "));
    found.extend(warnings.map(|text| ("warning".into(), Ok(text.into()))));
    Ok(found)
}
