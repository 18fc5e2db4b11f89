//! The node that has invited a member.

use std::time::Duration;

use anyhow::Result;
use libp2p::Multiaddr;

use super::visit::Visit;
use crate::config::ticket::TicketLine;

/// Maximum time for reaching the inviting node, to tell it that this one cannot join.
pub(crate) const TELLING_WAIT: Duration = Duration::from_secs(3);

/// The run that the user has named.
#[derive(Clone)]
pub(crate) struct Destination {
    pub(crate) ticket: Option<TicketLine>,
    pub(crate) addresses: Vec<Multiaddr>,
}

impl Destination {
    /// Begins a visit to its node.
    pub(crate) fn visit(&self) -> Result<Visit> {
        Visit::new(
            &self.addresses,
            self.ticket.as_ref().and_then(|ticket| Some(ticket.secret?.guest())),
        )
    }
}
