//! `rumormill join`: takes part in a friend's run, with one line of text.

use anyhow::Result;
use rumormill::run::manifest::{Admission, Manifest};

use crate::cli::supervised;
use crate::config::node_settings::Participation;
use crate::console::{Unreachable, refuse_if};
use crate::daemon::runtime;
use crate::jobs::join::Join;
use crate::jobs::join::args::JoinArgs;
use crate::jobs::share::STRANGERS_LEARN;
use crate::member::destination::Destination;
use crate::member::directory::{directory_or_default, saved_ticket};
use crate::member::visit::runs_nearby;
use crate::net::{Reach, has_public_relays, reach};
use crate::script::process::PARENT;
use crate::storage::file::newest;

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
    args.options.check_outputs()?;
    let mut destination = match (args.target()?, joined_directory) {
        (Some(destination), _) => destination,
        (None, Some(directory)) => {
            let ticket = saved_ticket(&newest(directory))?;
            let addresses = ticket.iter().flat_map(|ticket| ticket.addresses.clone()).collect();
            Destination::new(ticket, addresses)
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
                STRANGERS_LEARN
            ),
            false => destination
                .addresses
                .retain(|own| ![Reach::Relayed, Reach::PublicRelays].contains(&reach(own))),
        }
    }
    // A script that has started this program cannot be started again.
    let follows = args.settings.inputs.script != [PARENT];
    let mut args = args.clone();
    if destination.ticket.as_ref().is_some_and(|ticket| ticket.secret.is_some()) {
        args.options.secret_ticket.clone_from(&args.ticket);
    }
    let timeout = args.options.timeout;
    supervised::run(Join::new(args, destination), timeout, follows)
}

/// Lists the runs of the local network.
fn list() -> Result<u8> {
    say!("looking for runs on this network…");
    let found = runtime()?.block_on(runs_nearby())?;
    if !found.private.is_empty() {
        say!(
            "nodes of invitation-only runs: {}; to join one, ask its creator for a ticket, and use `rumormill join TICKET`",
            found.private.len()
        );
    } else if found.open.is_empty() {
        return Err(Unreachable(
            "no run was found on this network; ask for a ticket (`rumormill share` prints one), or check the \
             network with `rumormill doctor`"
                .into(),
        )
        .into());
    }
    let mut text = String::new();
    for (run, address) in found.open {
        let admission = match run.admission {
            Admission::Open => "open",
            Admission::Invited => "needs a ticket",
            Admission::Closed => "closed",
        };
        text += &format!(
            "{}  {} on {}, {}, {admission}{}\n    rumormill join {address}\n",
            crate::console::inline(&run.name),
            crate::console::model_name(&run.model),
            crate::console::inline(&run.data),
            run.time_limit_s()
                .map_or(format!("{} rounds", run.expected_rounds()), crate::console::span),
            if is_here(&run) { ", joined before" } else { "" }
        );
    }
    crate::terminal::print(&text)?;
    Ok(0)
}

fn is_here(run: &Manifest) -> bool {
    let directory = directory_or_default(None, &run.ticket_id().short());
    directory.is_ok_and(|directory| directory.join("run.toml").exists())
}
