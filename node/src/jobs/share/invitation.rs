//! The line for friends, and what its owner should know of it.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use libp2p::Multiaddr;
use rumormill::base::id::RunId;
use rumormill::base::keys::Keys;

use super::args::ShareArgs;
use super::reach::{STRANGERS_LEARN, is_for_all};
use crate::config::ticket::TicketSecret;
use crate::daemon::report::api::Handle;
use crate::launch::node::OnStarted;
use crate::member::directory::{kept_public_relays, kept_relays, public_starts};
use crate::member::project::HASH_DIGITS;
use crate::member::tickets::{command, secret, terms};
use crate::net::{Reach, has_public_relays, reach};

/// Time for finding out how others reach this machine.
const SEARCH_TIME: Duration = Duration::from_secs(6);

/// Time for getting a place at a relay.
const RELAY_TIME: Duration = Duration::from_secs(20);

/// What the user is told as soon as others can reach the node.
pub(super) struct Invitation {
    run: RunId,
    secret: Option<TicketSecret>,
    pub(super) has_relay: bool,
    /// What nodes without a ticket can get.
    exposed: String,
    /// A sentence that says what friends add to the line.
    addition: Option<String>,
}

impl Invitation {
    pub(super) fn new(
        args: &ShareArgs,
        run: RunId,
        keys: Option<Keys>,
        directory: &Path,
        exposed: String,
    ) -> Result<Invitation> {
        let terms = terms(args.uses, args.expires);
        let secret = keys.map(|keys| secret(&run, &keys, terms, directory)).transpose()?;
        let inputs = &args.settings.inputs;
        let addition = match crate::system::join(&inputs.script).unwrap_or_default() {
            _ if args.settings.has_own_files() => Some(format!(
                "Each friend appends their own data file to that line: --data FILE{}",
                if inputs.weights.is_some() { " --weights PATH" } else { "" }
            )),
            _ if inputs.is_from_python() => None,
            script => (!["", "-"].contains(&script.as_str())).then(|| {
                format!("Each friend appends -- and a training command, such as: -- {script}")
            }),
        };
        Ok(Invitation { run, secret, has_relay: false, exposed, addition })
    }

    /// Notes the hash of the run's project, if it has one. Then friends need no script.
    pub(super) fn offer(&mut self, code: Option<&str>) {
        if let Some(hash) = code {
            self.addition = Some(format!(
                "Friends run that line as it is, and are asked before your code runs. Without a terminal, they add --trust {}",
                &hash[..HASH_DIGITS]
            ));
        }
    }

    /// What tells it, once the node runs.
    pub(super) fn teller(mut self, args: &ShareArgs, directory: &Path) -> Result<OnStarted> {
        self.has_relay |= !kept_relays(directory, &args.options.relay)?.is_empty()
            || kept_public_relays(directory, args.options.borrows_relays)?;
        Ok(Box::new(move |handle: Handle| {
            tokio::spawn(async move {
                if let Err(error) = tell(handle, self).await {
                    tracing::error!("no ticket: {error:#}");
                }
            });
        }))
    }
}

/// Waits until it is known how others reach this machine. Then prints the line for friends, and says where it works.
async fn tell(mut handle: Handle, invitation: Invitation) -> Result<()> {
    let Invitation { run, secret, has_relay, exposed, addition } = invitation;
    let is_enough = |address: &Multiaddr| {
        reach(address) == Reach::Relayed || (!has_relay && is_for_all(address))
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
    say!("\nSend this line to your friends:\n");
    crate::terminal::print(&line)?;
    addition.iter().for_each(|addition| say!("\n{addition}"));
    say!("\n{}\n", where_it_works(&addresses, has_relay));
    if let Some(status_report) = handle.status_report().await {
        if let Some((_, founders @ 3..)) = status_report.gathering {
            say!("The first {founders} nodes will decide together which updates count.");
        }
        say!("The run {}.", status_report.status.defense);
    }
    say!("{exposed}\n");
    Ok(())
}

/// Where a ticket with these addresses works, and what helps friends elsewhere.
fn where_it_works(addresses: &[Multiaddr], has_relay: bool) -> String {
    const OTHERS: &str = "`share --public-relays` meets them through the public IPFS network; a VPN such as Tailscale, a forwarded port \
        or a relay of your own work too";
    let has = |kind: Reach| addresses.iter().any(|address| reach(address) == kind);
    match () {
        () if has_public_relays(addresses) && has(Reach::Relayed) => format!(
            "This ticket works from most homes, through relays of the public IPFS network, and also after this machine's address has changed. \
             {STRANGERS_LEARN}"
        ),
        () if has_public_relays(addresses) => format!(
            "No relay has taken this node yet. It keeps looking, and this ticket works as soon as it has one. If that lasts, {}. \
             {STRANGERS_LEARN}",
            public_starts().map_or_else(|error| error.to_string(), |starts| starts.silence())
        ),
        () if has(Reach::Relayed) || (!has_relay && addresses.iter().any(is_for_all)) => {
            "This ticket works from every network, unless a firewall blocks this machine's port.".into()
        }
        () if has_relay => {
            "This ticket works on this network only, because the relay does not answer: see `rumormill doctor --relay ADDRESS`.".into()
        }
        () if has(Reach::Vpn) => format!(
            "This ticket works on this network, and from everywhere for friends in this machine's VPN. For others, {OTHERS}."
        ),
        () if has(Reach::Public) => format!(
            "This ticket works on this network, and for friends with IPv6 if no firewall is in between. For others, {OTHERS}."
        ),
        () if has(Reach::Private) => {
            format!("This ticket works on this network only. For friends elsewhere, {OTHERS}.")
        }
        () => "This ticket works on this machine only, because your node has no network address. For friends on other machines, \
               connect to a network and run `share` again. If you set --listen, use an address such as 0.0.0.0:4001.".into(),
    }
}

/// What nodes without a ticket can get.
pub(super) fn exposure(is_private: bool, with_data: bool) -> String {
    if is_private {
        return "This run is by invitation: nodes without the ticket learn nothing about it."
            .into();
    }
    format!(
        "This run is open: anybody who can connect to a member needs no ticket to download {}the model, all gradients, \
         and the names of columns and members. To prevent that, create a new run without --admission open.",
        if with_data { "your files, " } else { "" }
    )
}
