//! Shell scripts often replace `PYTHONPATH`, and so drop the hooks. Here, their launchers of Python get the hooks back.
//!
//! Small programs at the front of `PATH` do that. In bash, exported functions do so too, because activating an environment changes `PATH`.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

const LAUNCHERS: [&str; 4] = ["python", "python3", "torchrun", "accelerate"];

/// A function that runs its arguments with the hooks.
const FUNCTION: &str =
    r#"() { PYTHONPATH="$RUMORMILL_HOOKS${PYTHONPATH:+:$PYTHONPATH}" command NAME "$@"; }"#;

/// A program that starts the next one of its name on `PATH`, with the hooks.
const PROGRAM: &str = r#"#!/bin/sh
rest=":$PATH:"
rest="${rest%%":${0%/*}:"*}:${rest#*":${0%/*}:"}"
rest="${rest#:}"
export PATH="${rest%:}" PYTHONPATH="$RUMORMILL_HOOKS${PYTHONPATH:+:$PYTHONPATH}"
exec "${0##*/}" "$@"
"#;

/// The variables for a command, if it is a shell or a script of one. `hooks` is the folder for `PYTHONPATH`, and `programs` a new one
/// for the front of `path`.
pub(super) fn variables(
    words: &[String],
    hooks: &Path,
    programs: &Path,
    path: &[PathBuf],
) -> io::Result<Vec<(OsString, OsString)>> {
    if !words.first().is_some_and(|word| word.ends_with("sh")) {
        return Ok(Vec::new());
    }
    std::fs::create_dir(programs)?;
    let mut variables = vec![("RUMORMILL_HOOKS".into(), hooks.into())];
    for name in LAUNCHERS {
        if path.iter().any(|folder| folder.join(name).is_file()) {
            std::fs::write(programs.join(name), PROGRAM)?;
            crate::system::give_to_owner(&programs.join(name))?;
        }
        variables
            .push((format!("BASH_FUNC_{name}%%").into(), FUNCTION.replace("NAME", name).into()));
    }
    let path =
        std::env::join_paths([programs].into_iter().chain(path.iter().map(PathBuf::as_path)));
    variables.push(("PATH".into(), path.map_err(io::Error::other)?));
    Ok(variables)
}
