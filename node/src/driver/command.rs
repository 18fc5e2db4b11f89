//! The jobs in which commands differ. Each blocks until it is done, and none knows what follows it.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Result;
use rumormill::base::time::Time;
use rumormill::run::manifest::Manifest;
use rumormill_supervisor::{Aftermath, Found, Outcome};

use super::Remote;
use crate::config::inputs::Inputs;
use crate::script::{Session, Workplace};

/// A command that trains. `sessions` has one for each script, and is empty without scripts.
pub(crate) trait Command: Send + 'static {
    /// Reads or fetches what the scripts need before they start.
    fn prepare(&mut self, remote: &Remote) -> Result<Preparation>;

    /// Makes or finds the run of the scripts' training. A creator waits `founders_wait` for the others there.
    fn find_run(
        &mut self,
        sessions: &[Arc<Session>],
        founders_wait: Time,
        remote: &Remote,
    ) -> Result<Found>;

    /// Runs the node to its end, and returns the exit code.
    fn run_node(&mut self, sessions: &[Arc<Session>], remote: &Remote) -> Result<u8>;

    /// Tells the creator how this member has ended. The user has seen the `error` already.
    fn report(&mut self, _: Outcome, _error: Option<&anyhow::Error>) -> Result<Aftermath> {
        Ok(Aftermath::default())
    }

    /// Waits until the creator shares another project. Only [`Aftermath::awaits_change`] leads here.
    fn await_change(&mut self) -> Result<()> {
        Ok(())
    }
}

/// What follows the preparation.
pub(crate) enum Preparation {
    /// Nothing does, and this is the exit code.
    Done(u8),
    /// A node runs without a script.
    Node,
    /// Scripts are started.
    Scripts(Box<ScriptCommand>),
}

/// How the scripts of this machine are started.
#[derive(Clone)]
pub(crate) struct ScriptCommand {
    pub(crate) words: Vec<String>,
    /// Where they run, if that is not the working directory.
    pub(crate) place: Option<Workplace>,
    pub(crate) count: usize,
    /// Whether stdout is for the command's JSON, so that no script may write to it.
    pub(crate) is_stdout_reserved: bool,
    /// Whether they orthogonalize their steps even if their rows are not fresh.
    pub(crate) are_forced: bool,
    /// The run that they join, if it exists.
    pub(crate) run: Option<Manifest>,
    /// The data directory of their node, if it is known.
    pub(crate) directory: Option<PathBuf>,
}

impl ScriptCommand {
    /// One script in the working directory, for a run that does not exist yet. `inputs` are the
    /// flags of the command.
    pub(crate) fn new(
        words: &[String],
        inputs: &Inputs,
        is_stdout_reserved: bool,
    ) -> ScriptCommand {
        ScriptCommand {
            words: words.to_vec(),
            place: None,
            count: 1,
            is_stdout_reserved,
            are_forced: inputs.orthogonalize,
            run: None,
            directory: None,
        }
    }
}

/// A script's run goes on in a new one, so the script must begin again.
#[derive(Debug, thiserror::Error)]
#[error("the run goes on in a new one; start the same command again to follow it")]
pub(crate) struct Superseded;
