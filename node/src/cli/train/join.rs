//! `rumormill join`: takes part in a friend's run, with one line of text.

use std::path::Path;

use anyhow::{Result, anyhow, bail};
use clap::Args;
use libp2p::Multiaddr;
use rumormill::data::source::DIGITS;
use rumormill::run::manifest::{Admission, Manifest};

use crate::cli::common::directory::directory_or_default;
use crate::cli::common::visit::{Joined, runs_nearby, visit};
use crate::cli::runtime;
use crate::cli::train::launch::{self, Launch};
use crate::cli::train::options::Options;
use crate::cli::train::share::contradiction::contradiction;
use crate::config::address;
use crate::config::data_files;
use crate::config::inputs::Inputs;
use crate::config::node_settings::NodeSettings;
use crate::config::run_args::RunArgs;
use crate::config::run_file::RunFile;
use crate::config::ticket::TicketLine;
use crate::console::{Unreachable, refuse_if, usage};

/// Take part in a run: with the ticket that `rumormill share` or `invite` prints, or with a node's address. Without
/// both, list the runs of the local network
#[derive(Clone, Debug, clap::Args)]
#[command(mut_args = hide_settings)]
pub(crate) struct JoinArgs {
    /// Ticket, or address of a node of the run
    #[arg(value_name = "TICKET|ADDRESS", env = TICKET_VARIABLE, hide_env_values = true)]
    pub from: Vec<String>,
    /// What this node reads, if it should not be what the other node says. The run's own settings are only compared.
    #[command(flatten)]
    pub settings: RunArgs,
    #[command(flatten)]
    pub options: Options,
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
pub(crate) struct Destination {
    ticket: Option<TicketLine>,
    addresses: Vec<Multiaddr>,
}

impl JoinArgs {
    /// Takes the words of the ticket out of the arguments from which these were read. Returns the value for [`TICKET_VARIABLE`].
    pub(crate) fn take_ticket<T: PartialEq<str>>(&self, arguments: &mut Vec<T>) -> Option<String> {
        for word in self.from.iter().rev() {
            let own =
                arguments.iter().position(|argument| *argument == *"--").unwrap_or(arguments.len());
            let place = arguments[..own].iter().rposition(|argument| *argument == **word)?;
            arguments.remove(place);
        }
        Some(self.from.join(" ")).filter(|words| !words.is_empty())
    }

    /// Reads the ticket or the address, if there is one.
    pub(crate) fn target(&self) -> Result<Option<Destination>> {
        // People paste the whole line, and tickets that were broken into several.
        let words = self.from.iter().flat_map(|text| text.split_whitespace());
        let from: String = words.filter(|word| !["rumormill", "join"].contains(word)).collect();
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
    // Scripts that call this program may put `--` before the ticket.
    let after = JoinArgs { from: args.settings.inputs.script.clone(), ..args.clone() };
    if args.from.is_empty() && !after.from.is_empty() {
        refuse_if(
            after.target().is_err(),
            "name a ticket before --, as in `rumormill join TICKET -- python train.py`",
        )?;
        let mut args = after;
        args.settings.inputs.script.clear();
        return run(&args);
    }
    let Some(Destination { ticket, addresses }) = args.target()? else {
        if args.options.no_mdns {
            return Err(usage(
                "name a ticket or an address; --no-mdns forbids searching the local network",
            ));
        }
        return list();
    };
    let run = ticket.as_ref().map(TicketLine::run);
    let run = run.as_deref();
    let mut plan = match kept(run, &args.options)? {
        Some(plan) => plan,
        None => join(&addresses, ticket.as_ref(), args)?,
    };
    args.settings.inputs.put_into(&mut plan.file.node.inputs);
    let settings = RunArgs { from: None, ..args.settings.clone() };
    if let Some(contradiction) = contradiction(&settings, None, &plan.file, Path::new("the run"))? {
        bail!("{contradiction}; leave it out");
    }
    plan.ticket = ticket;
    let mut options = args.options.clone();
    options.peer.extend(addresses);
    super::with_scripts(&settings.inputs, 1, options.json, |sessions| {
        plan.file.node.inputs.session = sessions.first().cloned();
        launch::run(plan, &options, None)
    })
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
    let is_same = expected.is_none_or(|expected| file.run.run_id().short() == expected);
    Ok(is_same.then(|| Launch::in_directory(file, directory)))
}

/// Fetches the run from a node.
fn join(addresses: &[Multiaddr], ticket: Option<&TicketLine>, args: &JoinArgs) -> Result<Launch> {
    let (expected, guest) =
        (ticket.map(TicketLine::run), ticket.and_then(|ticket| Some(ticket.secret?.guest())));
    eprintln!("asking the node that invites about its run…");
    let has_data = args.settings.inputs.has("data");
    let Joined { manifest, base, data } =
        runtime()?.block_on(visit(addresses, guest.as_ref(), !has_data))?;
    let found = manifest.run_id().short();
    if let Some(expected) = expected.filter(|expected| *expected != found) {
        bail!(
            "the node that invites takes part in run {found} now, but the ticket is for run {expected}: ask for a \
             new ticket"
        );
    }
    let file = RunFile { run: manifest, node: NodeSettings::default(), faults: None };
    let mut plan = Launch { base, ..Launch::new(file, None, &args.options)? };
    if let Some(data) = data {
        let folder = plan.directory.join("data");
        if data_files::unpack(&data, &folder, &mut plan.file.node.inputs)? {
            tracing::info!("the training data were fetched into {}", folder.display());
        }
    }
    if !has_data && plan.file.node.inputs.data == DIGITS {
        check_data(&plan.file.run)?;
    }
    if plan.file.run.model.starts_with("language") && args.settings.inputs.weights.is_none() {
        bail!(
            "this run tunes a pretrained model, which every node needs: ask for its folder or its name on the hub, \
             and start with --weights PATH"
        );
    }
    Ok(plan)
}

/// Says which file is missing.
fn check_data(run: &Manifest) -> Result<()> {
    if run.data != DIGITS && !run.model.starts_with("program") && !run.has_scripts() {
        bail!(
            "this run trains on '{}', which this machine does not have: ask for the file and start with --data PATH, \
             or let your friend start with `rumormill share --with-data`",
            run.data
        );
    }
    Ok(())
}

/// Lists the runs of the local network.
fn list() -> Result<u8> {
    eprintln!("looking for runs on this network…");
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
            run.model,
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
    let directory = directory_or_default(None, &run.run_id().short());
    directory.is_ok_and(|directory| directory.join("run.toml").exists())
}
