//! The tickets that a member gives to friends.

use std::num::NonZeroU64;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use libp2p::Multiaddr;
use rumormill::base::id::RunId;
use rumormill::base::keys::Keys;
use rumormill::consensus::ticket::Terms;
use rumormill::run::ruleset::Ruleset;

use crate::config::ticket::{TicketLine, TicketSecret};
use crate::console::refuse_if;
use crate::daemon::peers::private_runs::unix_s;
use crate::net::peer_of;
use crate::storage::identity::random_bytes;
use crate::storage::revoked;

/// Reads how long a ticket counts.
pub(crate) fn lifetime(text: &str) -> Result<Duration, String> {
    let units = [("s", 1), ("m", 60), ("min", 60), ("h", 3600), ("d", 86_400)];
    let seconds = |(unit, seconds): (&str, u64)| {
        Some(seconds * u64::from(text.strip_suffix(unit)?.trim().parse::<u32>().ok()?))
    };
    let found =
        units.into_iter().find_map(seconds).filter(|seconds| (1..1 << 40).contains(seconds));
    found
        .map(Duration::from_secs)
        .ok_or_else(|| "expected a number with its unit, such as 30m, 12h or 7d".into())
}

/// The terms of a ticket that is made now, for a run with these rules.
pub(crate) fn terms(uses: u16, lifetime: Option<Duration>, rules: &Ruleset) -> Result<Terms> {
    refuse_if(
        lifetime.is_some() && !rules.revocation,
        "--expires: tickets of a run of rumormill 0.2 or older cannot expire; make a new run",
    )?;
    Ok(Terms {
        uses,
        expires: lifetime.and_then(|lifetime| NonZeroU64::new(unix_s() + lifetime.as_secs())),
    })
}

/// The secret of a new ticket. The data directory notes it.
pub(crate) fn secret(
    run: &RunId,
    run_key: &Keys,
    terms: Terms,
    directory: &Path,
) -> Result<TicketSecret> {
    let random = random_bytes();
    let secret = TicketSecret::new(run, run_key, std::array::from_fn(|index| random[index]), terms);
    revoked::note_ticket(directory, secret.guest().ticket.key)?;
    Ok(secret)
}

/// The line with which others join.
pub(crate) fn command(
    run: &RunId,
    addresses: &[Multiaddr],
    secret: Option<TicketSecret>,
) -> Result<String> {
    let inviter = addresses.first().and_then(peer_of).context("this node has no address yet")?;
    let ticket = TicketLine::new(run, inviter, addresses, secret);
    Ok(format!("rumormill join {}\n", ticket.to_text()))
}
