//! The node that has invited a member.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use libp2p::Multiaddr;
use rumormill::base::keys::Keys;
use rumormill::consensus::ticket::Guest;

use super::invitation;
use super::visit::Visit;
use crate::config::ticket::TicketLine;
use crate::storage::identity::{FILE_NAME, Identity};

/// Maximum time for reaching the inviting node, to tell it that this one cannot join.
pub(crate) const TELLING_WAIT: Duration = Duration::from_secs(3);

/// The run that the user has named.
#[derive(Clone)]
pub(crate) struct Destination {
    pub(crate) ticket: Option<TicketLine>,
    pub(crate) addresses: Vec<Multiaddr>,
    /// This machine's data directory for that run, once it is known.
    pub(crate) directory: Option<PathBuf>,
}

impl Destination {
    /// The run at these addresses, for a node that has no data directory yet.
    pub(crate) fn new(ticket: Option<TicketLine>, addresses: Vec<Multiaddr>) -> Destination {
        Destination { ticket, addresses, directory: None }
    }

    /// Begins a visit to its node. A member shows its own key first, because its ticket may be
    /// spent.
    pub(crate) fn visit(&self) -> Result<Visit> {
        let mut secret = self.ticket.as_ref().and_then(|ticket| ticket.secret);
        let mut guests = VecDeque::new();
        if let Some(directory) = self.directory.as_ref().filter(|path| Identity::exists(path)) {
            let identity = Identity::load(&directory.join(FILE_NAME))?;
            guests.push_back(Guest::of_member(Keys::from_seed(identity.seed())));
            secret = secret.or(invitation::kept(directory)?);
        }
        guests.extend(secret.map(|secret| secret.guest()));
        Visit::new(&self.addresses, guests)
    }
}
