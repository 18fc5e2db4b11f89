//! `rumormill join`: takes part in a friend's run, with one line of text.

mod code;
pub(super) mod fetch;
mod stages;

use std::io::IsTerminal;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use clap::Args;
use libp2p::Multiaddr;
use rumormill::base::time::Time;
use rumormill::protocol::message::{Request, Response};
use rumormill::protocol::stage::Stage;
use rumormill::run::manifest::{Admission, Manifest};
use rumormill_supervisor::{Aftermath, Found, Outcome, Step};

use crate::cli::common::directory::{check_new_folder, directory_or_default, saved_ticket};
use crate::cli::common::project::HASH_DIGITS;
use crate::cli::common::rows::Unfit;
use crate::cli::common::visit::{Visit, runs_nearby};
use crate::cli::runtime;
use crate::cli::train::launch::Launch;
use crate::cli::train::member::{Member, after_end, with_script};
use crate::cli::train::options::Options;
use crate::cli::train::share::contradiction::contradiction;
use crate::cli::train::supervised::{self, is_in_background};
use crate::config::address;
use crate::config::inputs::Inputs;
use crate::config::node_settings::Participation;
use crate::config::run_args::RunArgs;
use crate::config::run_file::RunFile;
use crate::config::ticket::TicketLine;
use crate::console::{Unreachable, message, refuse_if};
use crate::driver::{Command, Preparation, Remote, ScriptCommand, Superseded};
use crate::net::{Reach, has_public_relays, reach};
use crate::script::Session;
use crate::script::process::PARENT;
use crate::storage::file::newest;
use fetch::fetch;
use stages::Stages;

/// Take part in a run: with the ticket that `rumormill share` or `invite` prints, or with a node's address. Without
/// both, list the runs of the local network
#[derive(Clone, Debug, clap::Args)]
#[command(mut_args = hide_settings)]
pub(crate) struct JoinArgs {
    /// Ticket, or address of a node of the run
    #[arg(value_name = "TICKET|ADDRESS", env = TICKET_VARIABLE, hide_env_values = true)]
    pub ticket: Vec<String>,
    /// Run the code that the run's creator shares without a question, if it has this hash
    #[arg(long, value_name = "HASH", env = "RUMORMILL_TRUST", value_parser = hash)]
    pub trust: Option<String>,
    /// If the shared code or its installation fails, send its last lines to the run's creator without a question
    #[arg(long)]
    pub send_errors: bool,
    /// What this node reads, if it should not be what the other node says. The run's own settings are only compared.
    #[command(flatten)]
    pub settings: RunArgs,
    #[command(flatten)]
    pub options: Options,
}

fn hash(text: &str) -> Result<String, String> {
    let is_hash = text.len() >= HASH_DIGITS && text.bytes().all(|digit| digit.is_ascii_hexdigit());
    is_hash
        .then(|| text.to_ascii_lowercase())
        .ok_or_else(|| format!("expected the {HASH_DIGITS} digits that `share` and `join` print"))
}

/// `join` takes the settings of a run, so that one command line can serve all friends. They decide nothing, so its help leaves them out.
fn hide_settings(arg: clap::Arg) -> clap::Arg {
    let has = |command: clap::Command| {
        command.get_arguments().any(|other| other.get_id() == arg.get_id())
    };
    let is_setting = has(RunArgs::augment_args(clap::Command::new("")))
        && !has(Inputs::augment_args(clap::Command::new("")));
    if is_setting { arg.hide(true) } else { arg }
}

/// The variable that has the ticket. All users of a machine can see a process's arguments, but not its environment.
pub(crate) const TICKET_VARIABLE: &str = "RUMORMILL_TICKET";

/// The run that the user has named.
#[derive(Clone)]
pub(crate) struct Destination {
    pub(crate) ticket: Option<TicketLine>,
    pub(super) addresses: Vec<Multiaddr>,
}

impl Destination {
    /// Begins a visit to its node.
    pub(super) fn visit(&self) -> Result<Visit> {
        Visit::new(
            &self.addresses,
            self.ticket.as_ref().and_then(|ticket| Some(ticket.secret?.guest())),
        )
    }
}

/// Maximum time for reaching the inviting node, to tell it that this one cannot join.
const TELLING_WAIT: Duration = Duration::from_secs(3);

/// Time between two questions whether the creator has changed its project.
const CHANGE_PAUSE: Duration = Duration::from_secs(2);

impl JoinArgs {
    /// Takes the words of the ticket out of the arguments from which these were read. Returns the value for [`TICKET_VARIABLE`].
    pub(crate) fn take_ticket<T: PartialEq<str>>(&self, arguments: &mut Vec<T>) -> Option<String> {
        for word in self.ticket.iter().rev() {
            let own =
                arguments.iter().position(|argument| *argument == *"--").unwrap_or(arguments.len());
            let place = arguments[..own].iter().rposition(|argument| *argument == **word)?;
            arguments.remove(place);
        }
        Some(self.ticket.join(" ")).filter(|words| !words.is_empty())
    }

    /// Reads the ticket or the address, if there is one.
    pub(crate) fn target(&self) -> Result<Option<Destination>> {
        // People paste the whole line, and tickets that were broken into several.
        let words = self.ticket.iter().flat_map(|text| text.split_whitespace());
        let is_command = |word: &&str| {
            let word = word.trim_matches(['`', '"', '\'', '$']);
            ["", "rumormill", "join"].iter().any(|command| word.eq_ignore_ascii_case(command))
        };
        let from =
            TicketLine::found_in(&words.filter(|word| !is_command(word)).collect::<String>());
        if from.is_empty() {
            return Ok(None);
        }
        let ticket = TicketLine::is_named(&from).then(|| TicketLine::parse(&from)).transpose()?;
        let addresses = match &ticket {
            Some(ticket) => ticket.addresses.clone(),
            None => vec![address::parse(&from).map_err(|problem| anyhow!("{problem}"))?],
        };
        Ok(Some(Destination { ticket, addresses }))
    }
}

/// Runs the command.
pub(crate) fn run(args: &JoinArgs) -> Result<u8> {
    // A node that has joined before needs no ticket, because its data directory has it.
    let joined_directory =
        args.options.data_dir.as_ref().filter(|directory| directory.join("run.toml").exists());
    // Scripts that call this program may put `--` before the ticket.
    let after = JoinArgs { ticket: args.settings.inputs.script.clone(), ..args.clone() };
    if args.ticket.is_empty() && !after.ticket.is_empty() {
        if after.target().is_ok() {
            let mut args = after;
            args.settings.inputs.script.clear();
            return run(&args);
        }
        refuse_if(
            joined_directory.is_none(),
            "name a ticket before --, as in `rumormill join TICKET -- python train.py`",
        )?;
    }
    check_new_folder(args.options.export.as_deref())?;
    let mut destination = match (args.target()?, joined_directory) {
        (Some(destination), _) => destination,
        (None, Some(directory)) => {
            let ticket = saved_ticket(&newest(directory))?;
            Destination {
                addresses: ticket.iter().flat_map(|ticket| ticket.addresses.clone()).collect(),
                ticket,
            }
        }
        (None, None) => {
            refuse_if(
                args.options.no_mdns,
                "name a ticket or an address; --no-mdns forbids searching the local network",
            )?;
            return list();
        }
    };
    if has_public_relays(&destination.addresses) {
        let mut part = Participation::default();
        args.options.part.put_into(&mut part);
        match part.nat {
            true => say!(
                "this ticket leads through relays of the public IPFS network. {}",
                super::share::STRANGERS_LEARN
            ),
            false => destination
                .addresses
                .retain(|own| ![Reach::Relayed, Reach::PublicRelays].contains(&reach(own))),
        }
    }
    // A script that has started this program cannot be started again.
    let follows = args.settings.inputs.script != [PARENT];
    let join = Join { args: args.clone(), destination, may_tell: false, friend: None };
    supervised::run(join, args.options.timeout, follows)
}

struct Join {
    args: JoinArgs,
    destination: Destination,
    /// Whether the inviting node knows the request that says why a friend cannot join. Nodes of older programs do not.
    may_tell: bool,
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
    fn friend(&mut self) -> Result<&mut Friend> {
        self.friend.as_mut().context("the run was not fetched")
    }

    /// The plan of the run: the one that this machine has kept, or the inviting node's.
    fn plan(&mut self, remote: &Remote) -> Result<Launch> {
        let (args, destination) = (&self.args, &self.destination);
        let run = destination.ticket.as_ref().map(TicketLine::run);
        remote.reach(Step::Fetching);
        let mut plan = match kept(run.as_deref(), &args.options)? {
            Some(plan) => fetch::newest(plan, destination)?,
            None => fetch(destination, args, &mut self.may_tell, remote)?,
        };
        remote.reach(Step::Reading);
        args.settings.inputs.put_into(&mut plan.file.node.inputs);
        let mut settings = RunArgs { from: None, ..args.settings.clone() };
        if plan.file.run.tickets_of.is_some() {
            // The length of the run that this line was written for may have been another.
            (settings.rounds, settings.seconds) = (None, None);
        }
        if let Some(contradiction) =
            contradiction(&settings, None, &plan.file, Path::new("the run"))?
        {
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
        let plan = self.plan(remote)?;
        let (args, destination) = (&self.args, &self.destination);
        let own_words = &args.settings.inputs.script;
        let ended = after_end(&plan, own_words, args.options.stay);
        let mut options = args.options.clone();
        options.peer.extend(destination.addresses.iter().cloned());
        let Friend { member, stages, run, has_own_script } = self.friend.insert(Friend {
            stages: Stages::new(&plan, destination, args, remote),
            run: plan.file.run.clone(),
            member: Member::new(plan, options),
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
        if inputs.minimize.is_some() || words.is_empty() {
            return Ok(Preparation::Node);
        }
        stages.enter(Stage::Starting);
        let script = ScriptCommand { place, ..ScriptCommand::new(words, args.options.json) };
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
        if let Some(unfit) = error.and_then(anyhow::Error::downcast_ref).filter(|_| self.may_tell) {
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

/// Lists the runs of the local network.
fn list() -> Result<u8> {
    say!("looking for runs on this network…");
    let runs = runtime()?.block_on(runs_nearby())?;
    if runs.is_empty() {
        return Err(Unreachable(
            "no run was found on this network; ask for a ticket (`rumormill share` prints one), or check the \
             network with `rumormill doctor`"
                .into(),
        )
        .into());
    }
    let mut text = String::new();
    for (run, address) in runs {
        let admission = match run.admission {
            Admission::Open => "open",
            Admission::Invited => "needs a ticket",
            Admission::Closed => "closed",
        };
        text += &format!(
            "{}  {} on {}, {}, {admission}{}\n    rumormill join {address}\n",
            run.name,
            crate::console::model_name(&run.model),
            run.data,
            run.time_limit_s()
                .map_or(format!("{} rounds", run.rounds_total()), crate::console::span),
            if is_here(&run) { ", joined before" } else { "" }
        );
    }
    crate::console::print(&text)?;
    Ok(0)
}

fn is_here(run: &Manifest) -> bool {
    let directory = directory_or_default(None, &run.ticket_id().short());
    directory.is_ok_and(|directory| directory.join("run.toml").exists())
}
