//! The jobs of `node`, whose run is in a file on this machine.

use std::sync::Arc;

use anyhow::Result;
use rumormill::base::time::Time;
use rumormill_supervisor::{Aftermath, Found, Outcome};

use crate::config::inputs::Inputs;
use crate::config::settings::Given;
use crate::driver::{Command, Preparation, Remote, ScriptCommand};
use crate::launch::options::Options;
use crate::launch::trainings::{Member, after_end, with_script};
use crate::member::plan::Launch;
use crate::script::Session;

/// A member that needs no inviter.
pub(crate) struct Node {
    member: Member,
    script: ScriptCommand,
    stays: bool,
}

impl Node {
    /// `inputs` are the flags that name its script.
    pub(crate) fn new(plan: Launch, inputs: &Given<Inputs>, options: &Options) -> Result<Node> {
        let script =
            ScriptCommand::new(inputs.training_script(Some(&plan.file.run)), inputs, options.json);
        Ok(Node { member: Member::new(plan, options.clone())?, script, stays: options.stay })
    }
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
