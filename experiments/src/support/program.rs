//! Finds the daemon, for experiments over real sockets.

use std::path::PathBuf;

use anyhow::{Context, Result};

use crate::scenario::Usage;

/// The daemon's program, in the folder of this program.
///
/// # Errors
/// If it is not there.
pub(crate) fn sibling_program() -> Result<PathBuf> {
    let program =
        std::env::current_exe().context("cannot find this program")?.with_file_name("rumormill");
    if !program.is_file() {
        let problem = format!(
            "--sockets: {} is not there; build it by `cargo build --release`",
            program.display()
        );
        return Err(Usage(problem).into());
    }
    Ok(program)
}
