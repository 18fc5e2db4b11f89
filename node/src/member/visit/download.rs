//! A visitor's downloads: the base model of a run, and the data or the project that its creator shares.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use libp2p::{Multiaddr, PeerId};
use rumormill::protocol::message::{Part, Request, Response};

use super::asking::{ATTEMPTS_MAX, Visit};
use crate::config::amount::Bytes;
use crate::daemon::sync::download::{SHORT_LEN_MAX, data_key};
use crate::daemon::sync::pieces::{CHUNK, HELPERS_MAX, Pieces, Taken};
use crate::net::NetworkEvent;
use crate::project::Project;
use crate::project::listing::LISTING_LEN_MAX;
use crate::storage::identity::peer_of;

/// Maximum length of a base model, in bytes.
const BASE_LEN_MAX: u64 = 17 << 30;

const NOT_SENT: &str = "the node does not send the files of its run";

/// The request for a piece. `key` is 0, except for a helper's copy of shared data.
fn question(part: Part, key: u64, offset: u64) -> Request {
    Request::Checkpoint { certified: key, part, offset }
}

impl Visit {
    /// Fetches the base model of the host's run.
    pub(crate) async fn download_base(&mut self) -> Result<Vec<u8>> {
        let file = self.download(Part::Model, BASE_LEN_MAX).await?;
        file.context("the node that invites does not have the base model of its run")
    }

    /// Fetches a file of the host's run. `None` if the host has none, or one of more than `len_max` bytes.
    ///
    /// # Errors
    /// The host cannot be reached in time, or sends something else.
    pub(crate) async fn download(&mut self, part: Part, len_max: u64) -> Result<Option<Vec<u8>>> {
        let first = self.ask(&question(part, 0, 0)).await?;
        let Response::Checkpoint { total, .. } = first else { return Ok(None) };
        if !(1..=len_max).contains(&total) {
            return Ok(None);
        }
        let host = self.reach().await?;
        let mut pieces = Pieces::new(host, len_max);
        ensure!(pieces.put(host, 0, &first), NOT_SENT);
        if total > CHUNK as u64 {
            say!("fetching {} from the run", Bytes(total as f64));
        }
        let mut helpers = BTreeSet::new();
        if total > SHORT_LEN_MAX as u64 {
            // With a ticket, a visitor may cost as much as a member.
            if let Some(pass) = self.pass() {
                self.exchange(&pass).await?;
            }
            let hashes = if part == Part::Data { Part::DataPieces } else { Part::Pieces };
            if let Response::Checkpoint { bytes, .. } = self.ask(&question(hashes, 0, 0)).await? {
                pieces.hashes = bytes;
                helpers = self.call_members().await?;
            }
        }
        let helpers_key = if part == Part::Data { data_key(&pieces.hashes) } else { 0 };
        let ask = |is_host, offset| question(part, if is_host { 0 } else { helpers_key }, offset);
        self.fetch(pieces, helpers, ask, |_, _| Ok(()), NOT_SENT).await.map(Some)
    }

    /// Fetches the listing of the run's project, and ends the visit.
    ///
    /// # Errors
    /// The host cannot be reached in time, or has no project.
    pub(crate) async fn listing(mut self) -> Result<Vec<u8>> {
        let (ask, lacks) = (
            |_, offset| Request::Listing { offset },
            "the node that invites does not have the run's project; ask its creator for a ticket, or put a script of your own after --",
        );
        let (first, host) = (self.ask(&ask(true, 0)).await?, self.reach().await?);
        let mut pieces = Pieces::new(host, LISTING_LEN_MAX);
        ensure!(pieces.put(host, 0, &first), lacks);
        let listing = self.fetch(pieces, BTreeSet::new(), ask, |_, _| Ok(()), lacks).await;
        self.leave().await;
        listing
    }

    /// Fetches these pieces of a project from all members that have it, and ends the visit.
    ///
    /// # Errors
    /// The host cannot be reached in time, or its files have changed.
    pub(crate) async fn project(
        mut self,
        project: &Project,
        missing: BTreeSet<usize>,
    ) -> Result<()> {
        if let Some(pass) = self.pass() {
            self.exchange(&pass).await?;
        }
        let (helpers, host) = (self.call_members().await?, self.reach().await?);
        let pieces = Pieces::of_hashes(host, project.total_len(), project.hashes(), missing);
        let changed = "the node that invites has other files than its run was made with, so nothing was run; its log says which";
        let ask = |_, offset| Request::Project { offset };
        self.fetch(pieces, helpers, ask, |piece, bytes| project.write(piece, bytes), changed)
            .await?;
        self.leave().await;
        Ok(())
    }

    /// Calls some other members of the run, and returns them.
    async fn call_members(&mut self) -> Result<BTreeSet<PeerId>> {
        let Response::Addresses(members) = self.ask(&Request::Addresses).await? else {
            return Ok(BTreeSet::new());
        };
        let call = |(node, addresses): (_, Vec<Vec<u8>>)| {
            let peer = peer_of(node).filter(|peer| Some(*peer) != self.host)?;
            let addresses =
                addresses.into_iter().take(8).filter_map(|bytes| Multiaddr::try_from(bytes).ok());
            self.network.dial_peer(peer, addresses.collect());
            Some(peer)
        };
        Ok(members.into_iter().filter_map(call).take(HELPERS_MAX).collect())
    }

    /// `ask` makes the request to the host or a helper for an offset, and `keep` gets each piece. `problem` is the error if the host does not
    /// send them.
    async fn fetch(
        &mut self,
        mut pieces: Pieces,
        mut helpers: BTreeSet<PeerId>,
        ask: impl Fn(bool, u64) -> Request,
        keep: impl Fn(usize, &[u8]) -> Result<()>,
        problem: &'static str,
    ) -> Result<Vec<u8>> {
        let (mut greetings, mut failures) = (BTreeSet::new(), 0);
        // They have sent pieces of an earlier file, so they know the ticket.
        for helper in helpers.extract_if(.., |helper| self.network.is_connected(*helper)) {
            pieces.add_helper(helper);
        }
        loop {
            if let Some(file) = pieces.take_file() {
                return Ok(file);
            }
            // Answers are lost while this waits for the host.
            if !self.host.is_some_and(|host| self.network.is_connected(host)) {
                pieces.forget_requests();
            }
            let host = self.reach().await?;
            pieces
                .ask(|peer, offset| self.network.request(peer, ask(peer == host, offset).encode()));
            match self.next_event(true).await {
                Some(NetworkEvent::Connected { peer, .. }) if helpers.remove(&peer) => {
                    let greeting = self.pass().unwrap_or(Request::Manifest);
                    greetings.insert(self.network.request(peer, greeting.encode()));
                }
                Some(NetworkEvent::Response { id, peer, .. }) if greetings.remove(&id) => {
                    pieces.add_helper(peer);
                }
                Some(NetworkEvent::Response { id, peer, result }) => {
                    let answer = result.ok().and_then(|bytes| Response::decode(&bytes).ok());
                    match pieces.take(id, answer.as_ref()) {
                        Some(Taken::Piece(piece)) => {
                            tracing::debug!(%peer, piece, "a piece has arrived");
                            if let Some(Response::Checkpoint { bytes, .. }) = &answer {
                                keep(piece, bytes)?;
                            }
                            failures = 0;
                        }
                        Some(_) if peer == host => failures += 1,
                        _ => {}
                    }
                    ensure!(failures < 4 * ATTEMPTS_MAX, problem);
                    // The host forgets a ticket with the connection.
                    if let Some(pass) =
                        self.pass().filter(|_| peer == host && answer == Some(Response::Private))
                    {
                        self.network.request(host, pass.encode());
                    }
                }
                _ => {}
            }
        }
    }
}
