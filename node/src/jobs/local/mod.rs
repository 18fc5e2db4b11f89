//! The jobs of `local`: all nodes of a run on this machine, each with its own swarm and sockets.

mod announce;
pub(crate) mod args;
pub(crate) mod baselines;
pub(crate) mod links;
pub(crate) mod own_rows;
pub(crate) mod plan;
pub(crate) mod processes;
pub(crate) mod report;
mod results;
mod scripts;
mod single_run;
mod stages;
pub(crate) mod tasks;
mod verdict;

use std::sync::Arc;

use anyhow::Result;
use rumormill::base::time::Time;
use rumormill_supervisor::Found;
use rumormill_topology::Topology;

use crate::driver::{Command, Preparation, Remote, ScriptCommand};
use crate::script::Session;
use args::LocalArgs;
use scripts::Networks;

/// A run on this machine.
pub(crate) struct Local {
    args: LocalArgs,
    topology: Topology,
    /// Whether its scripts have had a training.
    has_trained: bool,
    /// `None` before the first training of its scripts.
    networks: Option<Networks>,
}

impl Local {
    pub(crate) fn new(args: LocalArgs, topology: Topology) -> Local {
        Local { args, topology, has_trained: false, networks: None }
    }
}

impl Command for Local {
    fn prepare(&mut self, _: &Remote) -> Result<Preparation> {
        let words = self.args.run.inputs.training_script(None);
        if words.is_empty() || !self.args.algorithm.is_record_set() {
            return Ok(Preparation::Node);
        }
        let count = self.topology.node_count();
        Ok(Preparation::Scripts(Box::new(ScriptCommand {
            count,
            ..ScriptCommand::new(words, &self.args.run.inputs, self.args.json)
        })))
    }

    fn find_run(&mut self, sessions: &[Arc<Session>], _: Time, _: &Remote) -> Result<Found> {
        if self.args.without_run {
            for session in sessions {
                session.dismiss();
            }
            return Ok(Found::Alone);
        }
        // Scripts that differ in their first training are an error, which the run's plan names.
        let is_later = std::mem::replace(&mut self.has_trained, true);
        Ok(if is_later { scripts::find_run(&self.args, sessions) } else { Found::Run })
    }

    fn run_node(&mut self, sessions: &[Arc<Session>], remote: &Remote) -> Result<u8> {
        let (args, topology) = (&self.args, &self.topology);
        if !args.algorithm.is_record_set() {
            baselines::run(args, topology, remote)
        } else if sessions.is_empty() {
            stages::run(args, topology, remote)
        } else {
            let networks = match &mut self.networks {
                Some(networks) => networks,
                none => none.insert(Networks::new(topology)?),
            };
            scripts::run(args, topology, sessions, networks, remote)
        }
    }
}
