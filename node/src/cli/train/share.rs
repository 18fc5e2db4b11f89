//! `rumormill share`: starts a run for friends, and prints the line with which they join.

pub(crate) mod contradiction;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, bail};
use libp2p::Multiaddr;
use rumormill::base::id::RunId;
use rumormill::consensus::voters::quorum;
use rumormill::run::manifest::{Admission, Manifest};

use crate::cli::common::directory::kept_relays;
use crate::cli::train::init::{InitArgs, admission, create};
use crate::cli::train::invite::{command, secret};
use crate::cli::train::launch::{self, Launch};
use crate::cli::train::options::Options;
use crate::cli::train::share::contradiction::contradiction;
use crate::config::data_files;
use crate::config::gradient::GradientChoice;
use crate::config::node_settings::Participation;
use crate::config::run_args::RunArgs;
use crate::config::run_file::RunFile;
use crate::config::ticket::TicketSecret;
use crate::daemon::report::api::{Handle, Status};
use crate::net::{Reach, reach};
use crate::storage::run_key;
use rumormill::run::manifest::Method;

/// Time for finding out how others reach this machine.
const SEARCH_TIME: Duration = Duration::from_secs(6);

/// Time for getting a place at a relay that the user has named.
const RELAY_TIME: Duration = Duration::from_secs(20);

/// Train with friends: make a run if there is none, start a node, and print the line with which the others join.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ShareArgs {
    /// Run file. If there is none, it is written
    #[arg(long, default_value = "run.toml", value_name = "FILE", env = "RUMORMILL_RUN")]
    pub run: PathBuf,
    /// Number of nodes with which a new run starts, including this one [default: 2; always 1 with --admission invited]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=128))]
    pub members: Option<u16>,
    /// Nodes that may join a new run: open (all, but only friends with the ticket get a vote), invited (only friends with the
    /// ticket; others learn nothing about the run) [default: open]
    #[arg(long, value_parser = admission)]
    pub admission: Option<Admission>,
    /// Number of friends that get a vote with this line
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..))]
    pub uses: u16,
    /// Send your data files to nodes that join. In an open run, every node that can connect can then download them
    #[arg(long, conflicts_with_all = ["program", "script"])]
    pub with_data: bool,
    /// End with the run, instead of staying for friends who come late
    #[arg(long, conflicts_with = "stay")]
    pub no_stay: bool,
    /// What to train in a new run.
    #[command(flatten)]
    pub settings: RunArgs,
    /// How this node behaves.
    #[command(flatten)]
    pub options: Options,
}

/// Runs the command.
pub(crate) fn run(args: &ShareArgs) -> Result<u8> {
    args.settings.check_for_script()?;
    super::with_scripts(&args.settings.inputs, 1, args.options.json, |sessions| {
        share(&ShareArgs { settings: args.settings.with_session(sessions), ..args.clone() })
    })
}

fn share(args: &ShareArgs) -> Result<u8> {
    let file = match args.run.exists() {
        true => existing(args)?,
        false => make_run(args)?,
    };
    let mut plan = Launch::new(file, Some(args.run.clone()), &args.options)?;
    plan.file.node.inputs.take_commands(&args.settings.inputs);
    let run = plan.file.run.run_id();
    let keys = run_key::find(&args.run, &plan.file.run)?;
    let secret = keys.map(|keys| secret(&run, &keys, args.uses));
    if args.with_data {
        plan.shared_data = data_files::pack(&plan.file.node.inputs)?;
    }
    let relays = kept_relays(&plan.directory, &args.options.relay)?;
    let has_relay = !relays.is_empty() || !plan.file.node.part.relays.is_empty();
    // Friends may come late, or may have been away at the end. But a command with a script ends as the script would.
    let stay = !args.no_stay && (args.options.stay || !plan.file.run.has_scripts());
    let options = Options { stay, ..args.options.clone() };
    let script =
        shlex::try_join(args.settings.inputs.script.iter().map(String::as_str)).unwrap_or_default();
    let exposed = exposure(&plan.file.run, args.with_data);
    let on_started = move |handle: Handle| {
        tokio::spawn(async move {
            if let Err(error) = tell(handle, run, secret, has_relay, exposed, script).await {
                tracing::error!("no ticket: {error:#}");
            }
        });
    };
    launch::run(plan, &options, Some(Box::new(on_started)))
}

pub(crate) fn existing(args: &ShareArgs) -> Result<RunFile> {
    let file = RunFile::read(&args.run)?;
    if let Some(contradiction) = contradiction(&args.settings, args.members, &file, &args.run)? {
        bail!("{contradiction}; for a new run, name a new file, such as --run new.toml",);
    }
    if args.admission.is_some_and(|asked| asked != file.run.admission) {
        bail!(
            "--admission differs from that of {}; for a new run, name a new file, such as --run new.toml",
            args.run.display()
        );
    }
    eprintln!("{} exists, so its run goes on", args.run.display());
    Ok(file)
}

fn make_run(args: &ShareArgs) -> Result<RunFile> {
    let admission = args.admission.unwrap_or(Admission::Open);
    let members = args.members.unwrap_or(if admission == Admission::Invited { 1 } else { 2 });
    let mut part = Participation::default();
    args.options.part.put_into(&mut part);
    let probes = part.gradient == GradientChoice::Probe;
    let file = create(&InitArgs {
        out: args.run.clone(),
        members: Some(members),
        admission,
        force: false,
        lab: false,
        run: RunArgs {
            method: args.settings.method.or(probes.then_some(Method::Subspace)),
            ..args.settings.clone()
        },
    })?;
    let start = match members {
        1 => "at once, and others join while it runs".into(),
        _ => format!("as soon as {members} nodes are present"),
    };
    eprintln!(
        "made a new run, {}: {} on {}; it starts {start}",
        args.run.display(),
        file.run.model,
        file.run.data,
    );
    Ok(file)
}

/// Waits until it is known how others reach this machine. Then prints the line for friends, and says where it works.
async fn tell(
    mut handle: Handle,
    run: RunId,
    secret: Option<TicketSecret>,
    has_relay: bool,
    exposed: String,
    script: String,
) -> Result<()> {
    let is_ipv6 = |address: &Multiaddr| address.to_string().starts_with("/ip6/");
    // An IPv6 address is there at once, but many friends cannot use it.
    let is_enough = |address: &Multiaddr| match reach(address) {
        Reach::Relayed => true,
        Reach::Public => !has_relay && !is_ipv6(address),
        Reach::Private | Reach::Loopback => false,
    };
    let found = handle.progress.wait_for(|progress| progress.addresses.iter().any(is_enough));
    // Without such an address, the ticket has those of the local network.
    let patience = if has_relay { RELAY_TIME } else { SEARCH_TIME };
    if matches!(tokio::time::timeout(patience, found).await, Ok(Err(_))) {
        // The node has ended.
        return Ok(());
    }
    let addresses = handle.progress.borrow().addresses.clone();
    let line = command(&run, &addresses, secret)?;
    eprintln!("\nSend this line to your friends:\n");
    crate::console::print(&line)?;
    if !["", "-"].contains(&script.as_str()) {
        eprintln!("\nThey add their own script to it, such as: -- {script}");
    }
    const RELAY: &str =
        "run `rumormill relay` on any server, then `rumormill share --relay ADDRESS` here";
    eprintln!(
        "\n{}\n",
        match addresses.iter().map(reach).min() {
            _ if addresses.iter().any(is_enough) =>
                "It works from every network, unless a firewall blocks this machine's port.".into(),
            _ if has_relay =>
                "It works on this network only, because the relay does not answer: see `rumormill doctor --relay ADDRESS`."
                    .into(),
            Some(Reach::Public | Reach::Relayed) => format!(
                "It works on this network, and for friends with IPv6 if no firewall is in between. For others, {RELAY}."
            ),
            Some(Reach::Private) =>
                format!("It works on this network only. For friends elsewhere, {RELAY}."),
            Some(Reach::Loopback) | None =>
                "It works on this machine only, because this machine has no network.".into(),
        }
    );
    if let Some(status_report) = handle.status_report().await {
        eprintln!(
            "{}",
            decides(&status_report.status, status_report.gathering.map(|(_, needed)| needed))
        );
        eprintln!("The run now {}.\n{exposed}\n", status_report.status.defense);
    }
    Ok(())
}

/// What nodes without a ticket can get.
fn exposure(run: &Manifest, with_data: bool) -> String {
    if run.is_private() {
        return "This run is by invitation: nodes without the ticket learn nothing about it."
            .into();
    }
    format!(
        "Anybody who reaches a member can download {}the model, all gradients, and the names of columns and members; a new run \
         with --admission invited prevents that.",
        if with_data { "your data files, " } else { "" }
    )
}

/// Who decides which records count, for the creator of a run.
fn decides(status: &Status, founders: Option<usize>) -> String {
    if let Some(founders @ 3..) = founders {
        return format!("The first {founders} nodes will decide together which records count.");
    }
    match status.voters.len() {
        0..3 => "Your node decides alone which records count. Once there are three friends who have joined with this line and \
                 worked for an hour, all four decide. Then the run needs three of them."
            .into(),
        voters => format!(
            "{voters} members decide which records count. The run goes on while {} of them are there.",
            quorum(voters, status.tolerated)
        ),
    }
}
