//! Models that a program of the user computes. `node/docs/reference/program-protocols.md` has what node and program say to each other.
//!
//! `process` exchanges lines with a program, and `message` has their content. A `session` asks one question at a time for all
//! nodes of this process, and starts the program again if it ends. `objective` makes a session look like any other model.
//! `checks` finds mistakes before a run, and `fingerprint` compares the programs of two members.

mod checks;
mod fingerprint;
pub mod message;
mod objective;
pub(crate) mod process;
pub(crate) mod python;
mod session;
pub(crate) mod spoiled;

use std::str::FromStr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Result, anyhow};

pub use checks::{Answers, check_answers, check_tensors};
pub use fingerprint::Fingerprint;
pub use objective::ProgramObjective;
pub use session::Session;

/// The command of `--program`. Its clones share one process, because a program may need minutes to load its data.
#[derive(Clone)]
pub struct Program {
    command: String,
    session: Arc<OnceLock<Result<Arc<Session>, String>>>,
}

impl Program {
    /// The command, as the user wrote it.
    pub fn command(&self) -> &str {
        &self.command
    }

    /// Starts the program, unless it runs. It has `timeout` for each answer.
    ///
    /// # Errors
    /// It cannot be started, or does not describe its model.
    pub fn session(&self, timeout: Duration) -> Result<Arc<Session>> {
        let session =
            self.session.get_or_init(|| Session::start(&self.command, timeout).map(Arc::new));
        session.clone().map_err(|problem| anyhow!(problem))
    }
}

impl FromStr for Program {
    type Err = String;
    fn from_str(command: &str) -> Result<Program, String> {
        process::words(command)?;
        Ok(Program { command: command.into(), session: Arc::default() })
    }
}

impl PartialEq for Program {
    fn eq(&self, other: &Program) -> bool {
        self.command == other.command
    }
}

impl std::fmt::Debug for Program {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.command.fmt(f)
    }
}
