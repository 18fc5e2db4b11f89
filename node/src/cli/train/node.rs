//! `rumormill node`: runs one node until the run is certified or the node is told to stop.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Result;
use rumormill::base::time::Time;
use rumormill_supervisor::{Aftermath, Found, Outcome};

use crate::cli::common::directory::check_new_folder;
use crate::cli::train::launch::Launch;
use crate::cli::train::member::{Member, after_end, with_script};
use crate::cli::train::options::Options;
use crate::config::given::Given;
use crate::config::inputs::Inputs;
use crate::config::run_file::RunFile;
use crate::driver::{Command, Preparation, Remote, ScriptCommand};
use crate::script::Session;

/// Start a node. It finds other nodes, trains with them, and ends when the run is certified. Flags replace
/// settings of the run file
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct NodeArgs {
    /// Run file
    #[arg(long, default_value = "run.toml", value_name = "FILE", env = "RUMORMILL_RUN")]
    pub run: PathBuf,
    /// What replaces the settings in the run file.
    #[command(flatten)]
    pub inputs: Given<Inputs>,
    #[command(flatten)]
    pub options: Options,
}

/// Runs `rumormill node`.
pub(crate) fn run(args: &NodeArgs) -> Result<u8> {
    let NodeArgs { run, inputs, options } = args;
    // The directory of a node that has followed another run suffices.
    let followed = options.data_dir.as_deref().map(Launch::followed).transpose()?.flatten();
    // So does that of any node that has run before.
    let kept = options.data_dir.as_ref().map(|directory| directory.join("run.toml"));
    let run = kept
        .as_ref()
        .filter(|kept| kept.exists() && !run.exists() && run == Path::new("run.toml"))
        .unwrap_or(run);
    check_new_folder(options.export.as_deref())?;
    let mut plan = match followed {
        Some(followed) => followed,
        None => Launch::new(RunFile::read(run)?, Some(run.clone()), options)?,
    };
    inputs.put_into(&mut plan.file.node.inputs);
    let words = inputs.training_script(Some(&plan.file.run));
    let script = ScriptCommand::new(words, options.json);
    super::supervised::run(
        Node { member: Member::new(plan, options.clone()), script, stays: options.stay },
        options.timeout,
        false,
    )
}

struct Node {
    member: Member,
    script: ScriptCommand,
    stays: bool,
}

impl Command for Node {
    fn prepare(&mut self, _: &Remote) -> Result<Preparation> {
        let plan = &self.member.plan;
        let ended = after_end(plan, &self.script.words, self.stays);
        Ok(ended.unwrap_or_else(|| with_script(plan, self.script.clone())))
    }

    fn find_run(
        &mut self,
        sessions: &[Arc<Session>],
        founders_wait: Time,
        _: &Remote,
    ) -> Result<Found> {
        self.member.find_run(&sessions[0], founders_wait)
    }

    fn run_node(&mut self, sessions: &[Arc<Session>], remote: &Remote) -> Result<u8> {
        self.member.run_node(sessions, remote)
    }

    fn report(&mut self, _: Outcome, _: Option<&anyhow::Error>) -> Result<Aftermath> {
        Ok(self.member.aftermath())
    }
}
