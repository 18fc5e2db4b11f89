//! The jobs of `join`: it fetches a friend's run and its project, and tells the creator how far it is.

pub(crate) mod args;
mod code;
mod fetch;
mod stages;

use std::io::IsTerminal;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rumormill::base::time::Time;
use rumormill::protocol::message::{Request, Response};
use rumormill::protocol::stage::Stage;
use rumormill::run::manifest::Manifest;
use rumormill_supervisor::{Aftermath, Found, Outcome, Step};

use crate::config::run_file::RunFile;
use crate::config::ticket::TicketLine;
use crate::console::{Unreachable, message};
use crate::daemon::runtime;
use crate::description::RunDescription;
use crate::driver::{Command, Preparation, Remote, ScriptCommand, Superseded};
use crate::jobs::share::contradiction::contradiction;
use crate::launch::command_line::is_in_background;
use crate::launch::options::Options;
use crate::launch::trainings::{Member, after_end, with_script};
use crate::launch::upgrade::upgrade;
use crate::member::destination::{Destination, TELLING_WAIT};
use crate::member::directory::directory_or_default;
use crate::member::plan::Launch;
use crate::member::rows::Unfit;
use crate::script::Session;
use args::JoinArgs;
use fetch::fetch;
use stages::Stages;

/// Time between two questions whether the creator has changed its project.
const CHANGE_PAUSE: Duration = Duration::from_secs(2);

/// A friend on its way into a run.
pub(crate) struct Join {
    args: JoinArgs,
    destination: Destination,
    /// `None` until the run is known.
    friend: Option<Friend>,
}

/// A member that has the run of its inviter.
struct Friend {
    member: Member,
    stages: Stages,
    /// The run that it has joined at first.
    run: Manifest,
    /// Whether it has a script of its own, instead of the creator's project.
    has_own_script: bool,
}

impl Join {
    pub(crate) fn new(args: JoinArgs, destination: Destination) -> Join {
        Join { args, destination, friend: None }
    }

    fn friend(&mut self) -> Result<&mut Friend> {
        self.friend.as_mut().context("the run was not fetched")
    }

    /// The plan of the run: the one that this machine has kept, or the inviting node's.
    fn plan(&mut self, remote: &Remote) -> Result<Launch> {
        let args = &self.args;
        let destination = &mut self.destination;
        let run = destination.ticket.as_ref().map(TicketLine::run);
        remote.reach(Step::Fetching);
        let mut plan = match kept(run.as_deref(), &args.options)? {
            Some(plan) => {
                destination.directory = Some(plan.directory.clone());
                // After `continue`, the run has another key, and admits this member by its own.
                let is_continued = run != Some(plan.file.run.ticket_id().short());
                if is_continued && let Some(ticket) = &mut destination.ticket {
                    ticket.secret = None;
                }
                fetch::newest(plan, destination)?
            }
            None => fetch(destination, args, remote)?,
        };
        destination.directory = Some(plan.directory.clone());
        remote.reach(Step::Reading);
        args.settings.inputs.put_into(&mut plan.file.node.inputs);
        let mut settings = RunDescription { from: None, ..args.settings.clone() };
        if plan.file.run.tickets_of.is_some() {
            // The length of the run that this line was written for may have been another.
            (settings.rounds, settings.seconds) = (None, None);
        }
        let made = RunFile { run: plan.run_as_made()?, ..plan.file.clone() };
        if let Some(contradiction) = contradiction(&settings, None, &made, Path::new("the run"))? {
            bail!("{contradiction}; leave it out");
        }
        plan.ticket.clone_from(&destination.ticket);
        plan.is_guest = true;
        Ok(plan)
    }

    /// Tells the inviting node why this one cannot join.
    fn tell_unfit(&self, Unfit { misfit, .. }: &Unfit) -> Result<()> {
        runtime()?.block_on(async {
            let mut visit = self.destination.visit()?;
            visit.patience = TELLING_WAIT;
            // The error says enough if the other node is gone.
            let _ = visit.ask(&Request::Unfit(*misfit)).await;
            Ok(())
        })
    }
}

impl Command for Join {
    fn prepare(&mut self, remote: &Remote) -> Result<Preparation> {
        let mut plan = self.plan(remote)?;
        remote.note_directory(&plan.directory);
        let (args, destination) = (&self.args, &self.destination);
        let own_words = &args.settings.inputs.script;
        let ended = after_end(&plan, own_words, args.options.stay);
        let mut options = args.options.clone();
        options.peer.extend(destination.addresses.iter().cloned());
        if !matches!(ended, Some(Preparation::Done(_))) {
            upgrade(&mut plan, &options, remote)?;
        }
        let Friend { member, stages, run, has_own_script } = self.friend.insert(Friend {
            stages: Stages::new(&plan, destination, args, remote),
            run: plan.file.run.clone(),
            member: Member::new(plan, options)?,
            has_own_script: false,
        });
        if let Some(ended) = ended {
            return Ok(ended);
        }
        let (words, place) = code::enter(&member.plan, destination, args, stages)?.unzip();
        *has_own_script = place.is_none();
        let words = words.as_ref().unwrap_or(own_words);
        let inputs = &mut member.plan.file.node.inputs;
        if run.is_black_box() {
            (inputs.script, inputs.function.place) = (words.clone(), place);
            stages.enter(Stage::Training);
            return Ok(Preparation::Node);
        }
        if inputs.table().is_some() || words.is_empty() {
            return Ok(Preparation::Node);
        }
        stages.enter(Stage::Starting);
        let script = ScriptCommand {
            place,
            ..ScriptCommand::new(words, &args.settings.inputs, args.options.json)
        };
        Ok(with_script(&member.plan, script))
    }

    fn find_run(
        &mut self,
        sessions: &[Arc<Session>],
        founders_wait: Time,
        _: &Remote,
    ) -> Result<Found> {
        let destination = self.destination.clone();
        let Friend { member, stages, .. } = self.friend()?;
        if stages.stage() != Stage::Training {
            fetch::base_of_script(&mut member.plan, &sessions[0], &destination)?;
            stages.enter(Stage::Training);
        }
        member.find_run(&sessions[0], founders_wait)
    }

    fn run_node(&mut self, sessions: &[Arc<Session>], remote: &Remote) -> Result<u8> {
        self.friend()?.member.run_node(sessions, remote)
    }

    fn report(&mut self, outcome: Outcome, error: Option<&anyhow::Error>) -> Result<Aftermath> {
        if let Some(unfit) = error.and_then(anyhow::Error::downcast_ref) {
            self.tell_unfit(unfit)?;
        }
        let Some(Friend { member, stages, has_own_script, .. }) = &mut self.friend else {
            return Ok(Aftermath::default());
        };
        // Only the creator can mend its project.
        let mut may_be_mended = !*has_own_script;
        match error {
            Some(error)
                if error.is::<Superseded>() || error.is::<Unreachable>() || error.is::<Unfit>() => {
            }
            Some(error) => {
                stages.tail.add(format!("error: {}", message(error)).as_bytes());
                stages.fail(outcome.code)?;
                may_be_mended &= ![Stage::Deciding, Stage::Training].contains(&stages.stage());
            }
            None if outcome.was_signalled && stages.stage() == Stage::Starting => stages.stop(),
            None if outcome.has_script_failed && !outcome.was_signalled => {
                stages.fail(outcome.code)?
            }
            None => {}
        }
        let aftermath = member.aftermath();
        let may_wait =
            std::io::stdin().is_terminal() && !is_in_background() && !aftermath.has_run_ended;
        Ok(Aftermath {
            awaits_change: may_wait && may_be_mended && stages.has_failed(),
            ..aftermath
        })
    }

    fn await_change(&mut self) -> Result<()> {
        let run = self.friend()?.run.clone();
        runtime()?.block_on(async {
            let mut visit = self.destination.visit()?;
            visit.is_quiet = true;
            loop {
                if let Ok(Response::Manifest(theirs)) = visit.ask(&Request::Manifest).await
                    && theirs.revises(&run)
                {
                    return Ok(());
                }
                visit.rest(CHANGE_PAUSE).await;
            }
        })
    }
}

/// The run in the data directory, if this machine has joined before. Then no other node is needed. `expected` is the short
/// run id in the ticket.
fn kept(expected: Option<&str>, options: &Options) -> Result<Option<Launch>> {
    if options.data_dir.is_none() && expected.is_none() {
        return Ok(None);
    }
    let directory =
        directory_or_default(options.data_dir.as_deref(), expected.unwrap_or_default())?;
    if let Some(followed) = Launch::followed(&directory)? {
        return Ok(Some(followed));
    }
    let path = directory.join("run.toml");
    if !path.exists() {
        return Ok(None);
    }
    let file = RunFile::read(&path)?;
    let is_same = expected.is_none_or(|expected| file.run.ticket_id().short() == expected);
    Ok(is_same.then(|| Launch::in_directory(file, directory)))
}
