//! The tickets that a member gives to friends.

use std::num::NonZeroU64;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use libp2p::Multiaddr;
use rumormill::base::id::RunId;
use rumormill::base::keys::Keys;
use rumormill::consensus::ticket::Terms;

use crate::config::ticket::{TicketLine, TicketSecret};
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

/// The terms of a ticket that is made now.
pub(crate) fn terms(uses: u16, lifetime: Option<Duration>) -> Terms {
    Terms {
        uses,
        expires: lifetime.and_then(|lifetime| NonZeroU64::new(unix_s() + lifetime.as_secs())),
    }
}

/// The secret of a new ticket. The data directory notes it.
pub(crate) fn secret(
    run: &RunId,
    run_key: &Keys,
    terms: Terms,
    directory: &Path,
) -> Result<TicketSecret> {
    let secret = draw(run, run_key, terms);
    revoked::note_ticket(directory, secret.guest().ticket.key)?;
    Ok(secret)
}

/// The secret of a new ticket, which no data directory has noted yet.
pub(crate) fn draw(run: &RunId, run_key: &Keys, terms: Terms) -> TicketSecret {
    let random = random_bytes();
    TicketSecret::new(run, run_key, std::array::from_fn(|index| random[index]), terms)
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
