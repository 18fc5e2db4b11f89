//! Whether a run borrows public relays: by its flag, by an earlier choice, or by a question if friends could not reach this machine.

use std::io::IsTerminal;
use std::time::Duration;

use anyhow::Result;
use libp2p::Multiaddr;
use rumormill::run::manifest::Admission;

use super::args::ShareArgs;
use crate::config::node_settings::Participation;
use crate::console::refuse_if;
use crate::daemon::runtime;
use crate::net::{Network, NetworkConfig, Reach, ip_of, reach, usable_here};
use crate::storage::identity::Identity;
use crate::terminal::confirm;

/// What using the public network costs.
pub(crate) const STRANGERS_LEARN: &str = "Strangers there learn this machine's addresses, its peer id, and that it runs \
    rumormill. No model, data or name passes through them.";

/// Time in which a router answers the request for a port.
const ROUTER_WAIT: Duration = Duration::from_secs(3);

/// Whether friends elsewhere reach a machine at this address. Many cannot use IPv6.
pub(super) fn is_for_all(address: &Multiaddr) -> bool {
    reach(address) == Reach::Public && ip_of(address).is_none_or(|ip| ip.is_ipv4())
}

/// Whether the user wants public relays. `None` leaves it as the data directory has it.
pub(crate) fn public_relays(args: &ShareArgs) -> Result<Option<bool>> {
    let (options, mut part) = (&args.options, Participation::default());
    options.part.put_into(&mut part);
    let is_open = args.admission == Some(Admission::Open);
    if args.public_relays == Some(true) {
        refuse_if(
            is_open,
            "--public-relays needs a run by invitation; leave --admission open out",
        )?;
        refuse_if(!part.nat, "--public-relays needs hole punching; leave --nat false out")?;
    }
    let has_a_way = !options.relay.is_empty() || !options.announce.is_empty() || options.only_peers;
    let is_local = !part.nat || part.listen.iter().all(|own| reach(own) == Reach::Loopback);
    let may_ask = std::io::stdin().is_terminal() && !args.run.exists() && !is_open;
    if args.public_relays.is_some()
        || !may_ask
        || has_a_way
        || is_local
        || is_reached(part.listen, part.upnp != Some(false))?
    {
        return Ok(args.public_relays);
    }
    say!(
        "Friends in other homes cannot reach this machine. It can meet them through relays of the public IPFS network.\n{STRANGERS_LEARN}"
    );
    confirm("Use public relays?")
}

/// Whether this machine has an address for friends elsewhere, or gets one from its router.
fn is_reached(listen: Vec<Multiaddr>, upnp: bool) -> Result<bool> {
    runtime()?.block_on(async {
        let config = NetworkConfig {
            listen: usable_here(listen),
            kad: None,
            mdns: false,
            upnp,
            ..NetworkConfig::default()
        };
        let mut network = Network::new(Identity::generate().to_keypair(), config)?;
        let is_enough = |address: &Multiaddr| is_for_all(address) || reach(address) == Reach::Vpn;
        let found = async {
            while !network.addresses().iter().any(is_enough) {
                // A router's answer is no event of the network.
                let _ = tokio::time::timeout(ROUTER_WAIT / 30, network.next_event()).await;
            }
        };
        Ok(tokio::time::timeout(ROUTER_WAIT, found).await.is_ok())
    })
}
