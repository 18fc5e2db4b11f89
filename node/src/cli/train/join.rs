//! `rumormill join`: takes part in a friend's run, with one line of text.

mod code;
pub(super) mod fetch;
mod follow;
mod stages;

use std::io::IsTerminal;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use clap::Args;
use libp2p::Multiaddr;
use rumormill::protocol::message::Request;
use rumormill::protocol::stage::Stage;
use rumormill::run::manifest::{Admission, Manifest};

use crate::cli::common::directory::{check_new_folder, directory_or_default, saved_ticket};
use crate::cli::common::project::HASH_DIGITS;
use crate::cli::common::rows::Unfit;
use crate::cli::common::signal::was_signalled;
use crate::cli::common::visit::{Visit, runs_nearby};
use crate::cli::runtime;
use crate::cli::train::launch::{Launch, Superseded};
use crate::cli::train::options::Options;
use crate::cli::train::share::contradiction::contradiction;
use crate::cli::train::{restart, scripts};
use crate::config::address;
use crate::config::inputs::Inputs;
use crate::config::node_settings::Participation;
use crate::config::run_args::RunArgs;
use crate::config::run_file::RunFile;
use crate::config::ticket::TicketLine;
use crate::console::{Unreachable, exit_code, refuse_if};
use crate::net::{Reach, has_public_relays, reach};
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
    match join(args) {
        // A script that has started this program cannot be started again.
        Err(error) if error.is::<Superseded>() && args.settings.inputs.script != ["-"] => {
            follow::begin_again()
        }
        ended => ended,
    }
}

fn join(args: &JoinArgs) -> Result<u8> {
    // A node that has joined before needs no ticket, because its data directory has it.
    let joined_directory =
        args.options.data_dir.as_ref().filter(|directory| directory.join("run.toml").exists());
    // Scripts that call this program may put `--` before the ticket.
    let after = JoinArgs { ticket: args.settings.inputs.script.clone(), ..args.clone() };
    if args.ticket.is_empty() && !after.ticket.is_empty() {
        if after.target().is_ok() {
            let mut args = after;
            args.settings.inputs.script.clear();
            return join(&args);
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
    let run = destination.ticket.as_ref().map(TicketLine::run);
    if let Some(plan) = kept(run.as_deref(), &args.options)? {
        return take_part(fetch::newest(plan, &destination)?, &destination, args);
    }
    // Nodes of older programs do not know the request that says why a friend cannot join.
    let mut may_tell = false;
    let ended = fetch(&destination, args, &mut may_tell)
        .and_then(|plan| take_part(plan, &destination, args));
    if let Some(Unfit { misfit, .. }) =
        ended.as_ref().err().filter(|_| may_tell).and_then(|error| error.downcast_ref())
    {
        runtime()?.block_on(async {
            let mut visit = destination.visit()?;
            visit.patience = TELLING_WAIT;
            // The error says enough if the other node is gone.
            let _ = visit.ask(&Request::Unfit(*misfit)).await;
            anyhow::Ok(())
        })?;
    }
    ended
}

fn take_part(mut plan: Launch, destination: &Destination, args: &JoinArgs) -> Result<u8> {
    args.settings.inputs.put_into(&mut plan.file.node.inputs);
    let mut settings = RunArgs { from: None, ..args.settings.clone() };
    if plan.file.run.tickets_of.is_some() {
        // The length of the run that this line was written for may have been another.
        (settings.rounds, settings.seconds) = (None, None);
    }
    if let Some(contradiction) = contradiction(&settings, None, &plan.file, Path::new("the run"))? {
        bail!("{contradiction}; leave it out");
    }
    plan.ticket.clone_from(&destination.ticket);
    let mut options = args.options.clone();
    options.peer.extend(destination.addresses.iter().cloned());
    if super::is_over(&plan) {
        return Ok(0);
    }
    let (run, mut stages) = (plan.file.run.clone(), Stages::new(&plan, destination, args));
    let (directory, mut may_be_mended) = (plan.directory.clone(), true);
    let ended = code::enter(&plan, destination, args, &mut stages).and_then(|project| {
        let (command, place) = project.unzip();
        may_be_mended = place.is_some();
        let command = command.as_ref().unwrap_or(&settings.inputs.script);
        if run.is_black_box() {
            let inputs = &mut plan.file.node.inputs;
            (inputs.script, inputs.function.place) = (command.clone(), place.clone());
            stages.enter(Stage::Training);
        }
        if plan.file.node.inputs.minimize.is_some() || command.is_empty() || run.is_black_box() {
            return super::trainings::run(plan, &options, None, &mut Default::default());
        }
        restart::around(|| {
            stages.enter(Stage::Starting);
            let ended =
                scripts::around(command, place.as_ref(), 1, options.json, Some(&run), |scripts| {
                    fetch::base_of_script(&mut plan, &scripts.sessions[0], destination)?;
                    stages.enter(Stage::Training);
                    super::trainings::run(plan, &options, None, scripts)
                })?;
            match ended {
                _ if was_signalled() => stages.stop(),
                (code, is_scripts)
                    if code != 0 && (is_scripts || stages.stage() == Stage::Starting) =>
                {
                    stages.fail(code)?
                }
                _ => {}
            }
            Ok(ended)
        })
    });
    let code = match ended {
        Err(error)
            if !(error.is::<Superseded>() || error.is::<Unreachable>() || error.is::<Unfit>()) =>
        {
            let text = format!("error: {}", crate::cli::message(&error));
            say!("{text}");
            stages.tail.add(text.as_bytes());
            stages.fail(exit_code(&error))?;
            may_be_mended &= ![Stage::Deciding, Stage::Training].contains(&stages.stage());
            exit_code(&error)
        }
        ended => ended?,
    };
    // Only the creator can mend its project.
    let may_wait = std::io::stdin().is_terminal()
        && !restart::is_wanted()
        && !super::save::has_ended(&directory);
    if may_wait && may_be_mended && stages.has_failed() && follow::await_change(&run, destination)?
    {
        bail!(Superseded);
    }
    Ok(code)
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
