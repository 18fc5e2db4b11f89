//! The jobs of `node`, whose run is in a file on this machine.

use std::sync::Arc;

use anyhow::Result;
use libp2p::Multiaddr;
use rumormill::base::time::Time;
use rumormill_supervisor::{Aftermath, Found, Outcome};

use crate::config::inputs::Inputs;
use crate::config::settings::Given;
use crate::daemon::peers::address_book::AddressBook;
use crate::daemon::report::members;
use crate::driver::{Command, Preparation, Remote, ScriptCommand};
use crate::launch::options::Options;
use crate::launch::save::has_ended;
use crate::launch::trainings::{Member, after_end, with_script};
use crate::member::destination::Destination;
use crate::member::next_run::follow_if_trained_on;
use crate::member::plan::Launch;
use crate::script::Session;

/// The node in the run in which the creator trains on, if its own run of scripts has ended. Such a
/// node does not start, so it has to ask. Any other node follows when it meets the new run.
pub(crate) fn newest_of_scripts(plan: Launch, options: &Options) -> Result<Launch> {
    if !plan.file.run.has_scripts() || !has_ended(&plan.directory) {
        return Ok(plan);
    }
    let mut addresses = [&options.peer[..], &plan.file.node.part.peers].concat();
    if addresses.is_empty() {
        addresses = addresses_of_creator(&plan);
    }
    if addresses.is_empty() {
        return Ok(plan);
    }
    let directory = Some(plan.directory.clone());
    follow_if_trained_on(plan, &Destination { ticket: None, addresses, directory })
}

/// The last addresses of the node that has started the run. That is its first member.
fn addresses_of_creator(plan: &Launch) -> Vec<Multiaddr> {
    let members = members::kept(&plan.directory).unwrap_or_default();
    let Some(creator) = members.first() else { return Vec::new() };
    let book = AddressBook::read(&plan.directory);
    let entry = book.peers().find(|(peer, _)| peer.to_string() == creator.own.node);
    entry.map(|(_, addresses)| addresses.clone()).unwrap_or_default()
}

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
    fn prepare(&mut self, remote: &Remote) -> Result<Preparation> {
        let ended = after_end(&self.member.plan, &self.script.words, self.stays);
        if let Some(done @ Preparation::Done(_)) = ended {
            return Ok(done);
        }
        self.member.upgrade(remote)?;
        Ok(ended.unwrap_or_else(|| with_script(&self.member.plan, self.script.clone())))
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
