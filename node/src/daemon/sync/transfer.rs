//! Checkpoints and history on their way: what this node downloads, and what it reads for others.

use std::sync::Arc;
use std::time::Instant;

use libp2p::PeerId;
use rumormill::base::id::{Height, NodeId};
use rumormill::consensus::block::ModelDigest;
use rumormill::consensus::header::Header;
use rumormill::protocol::message::{Part, Response};
use rumormill::protocol::{Entry, Protocol};
use rumormill::run::manifest::Manifest;
use tracing::{debug, info, warn};

use crate::daemon::sync::download::{self, Fetch};
use crate::daemon::sync::{Checkpoints, DiskResult, Failed, Next, StateSync};
use crate::net::{Network, RequestId, ResponseToken};
use crate::storage::disk::Disk;
use crate::storage::identity::{name_of, peer_of};
impl StateSync {
    /// Begins to download a checkpoint that the voters have signed. Returns `false` if this node has no place for it.
    pub(crate) fn download(
        &mut self,
        protocol: &Protocol,
        network: &mut Network,
        from: NodeId,
        certified: Height,
        model: ModelDigest,
        handovers: Vec<Header>,
    ) -> bool {
        if self.checkpoints.is_none() {
            return false;
        }
        let (len_max, dim) = (protocol.rules().snapshot_len_max(), self.layout.dim() as u64);
        // Nodes of older programs do not know the request for the hashes of pieces.
        let others = protocol
            .neighbors()
            .edges()
            .map(|edge| edge.peer)
            .filter(|_| protocol.manifest().is_hardened());
        self.fetch =
            Some(Fetch::new(from, certified, model, handovers, len_max, dim).helped_by(others));
        self.fetches += 1;
        if self.fetches == FETCHES_USUAL_MAX + 1 && protocol.stats().slots == 0 {
            warn!(
                "the run goes on faster than this node can fetch its models; this line may be too slow for it. \
                 A lower --gradient-rate on the other nodes slows the run down"
            );
        }
        self.ask_chunk(network);
        true
    }

    /// Asks for the next piece of the download with which the node begins anew.
    fn ask_chunk(&mut self, network: &mut Network) {
        let Some(fetch) = &mut self.fetch else { return };
        let Some(peer) = peer_of(fetch.from) else { return };
        fetch.request = network.request(peer, fetch.question().encode());
        ask_helpers(fetch, network);
    }

    /// Handles a piece of a download, or an answer that came too late. Returns the download that has failed, if one has.
    pub(crate) fn on_chunk(
        &mut self,
        protocol: &Protocol,
        network: &mut Network,
        disk: &mut Disk<DiskResult>,
        id: RequestId,
        answer: Option<Vec<u8>>,
    ) -> Option<Failed> {
        let piece = match answer.and_then(|bytes| Response::decode(&bytes).ok()) {
            Some(Response::Checkpoint { total, bytes }) => Some((total, bytes)),
            _ => None,
        };
        if let Some(fetch) = &mut self.fetch
            && fetch.take_help(id, piece.as_ref().map_or(&[], |(_, bytes)| bytes))
        {
            ask_helpers(fetch, network);
            return None;
        }
        let Some(fetch) = self.fetch.as_mut().filter(|fetch| fetch.request == id) else {
            return self.on_base(network, id, piece);
        };
        let taken = piece.and_then(|(total, bytes)| fetch.take(total, &bytes));
        if taken == Some(false) {
            self.ask_chunk(network);
            return None;
        }
        let (Some(fetch), Some(Checkpoints { directory, .. })) =
            (self.fetch.take(), self.checkpoints.clone())
        else {
            return None;
        };
        let from = fetch.from;
        if taken.is_none() {
            debug!("{} has no such model", name_of(&from));
            return Some(Failed::Checkpoint(from));
        }
        let (run, layout) = (protocol.rules().id, self.layout.clone());
        disk.run(move |_| {
            Some(DiskResult::Fetched { from, result: fetch.finish(&directory, run, &layout) })
        });
        None
    }

    /// Begins the log anew with the snapshot of a downloaded checkpoint.
    pub(crate) fn restart_log(
        &mut self,
        disk: &mut Disk<DiskResult>,
        certified: Height,
        entry: Entry,
    ) {
        (self.named_then, self.compacted_then) = (certified.0, certified.0);
        let kept = self.checkpoints.clone();
        disk.run(move |store| {
            if let Err(error) = store.begin(&entry) {
                return Some(DiskResult::Failed(error));
            }
            if let Some(Checkpoints { path, directory, .. }) = kept {
                download::forget_bases(&directory, certified);
                // The checkpoint is older than the new log.
                let _ = std::fs::remove_file(path);
            }
            None
        });
    }

    /// Begins to download the base model of a run that continues this one, unless that is under way.
    pub(crate) fn follow(&mut self, network: &mut Network, peer: NodeId, theirs: &Manifest) {
        if self.following.is_none() {
            info!("{} takes part in a run that continues this one; following it", name_of(&peer));
            let fetch = Fetch::of_base(peer, self.layout.dim() as u64);
            self.following = Some((theirs.clone(), fetch));
            self.ask_base(network);
        }
    }

    fn ask_base(&mut self, network: &mut Network) {
        let Some((_, fetch)) = &mut self.following else { return };
        let Some(peer) = peer_of(fetch.from) else { return };
        fetch.request = network.request(peer, fetch.question().encode());
    }

    /// Handles a piece of the base model of the run that this node follows.
    fn on_base(
        &mut self,
        network: &mut Network,
        id: RequestId,
        piece: Option<(u64, Vec<u8>)>,
    ) -> Option<Failed> {
        let is_asked = |(_, fetch): &mut (Manifest, Fetch)| fetch.request == id;
        let (manifest, mut fetch) = self.following.take_if(is_asked)?;
        match piece.and_then(|(total, bytes)| fetch.take(total, &bytes)) {
            Some(true) => {
                self.next = Some(Arc::new(Next { manifest, base: fetch.into_file() }));
            }
            Some(false) => {
                self.following = Some((manifest, fetch));
                self.ask_base(network);
            }
            // The node asks again when it meets the peer again.
            None => {
                let from = fetch.from;
                warn!("{} does not send the base model of its run", name_of(&from));
                return Some(Failed::Base(from));
            }
        }
        None
    }

    /// Reads certified blocks for a peer. The answer comes from the disk's thread.
    pub(crate) fn read_history(
        &mut self,
        disk: &mut Disk<DiskResult>,
        from: u64,
        peer: PeerId,
        token: ResponseToken,
    ) {
        disk.run(move |store| {
            let response = match store.first() {
                first if from < first => Response::HistoryFrom(first),
                _ => Response::History(store.history(from, HISTORY_BYTES)),
            };
            Some(DiskResult::Answer { peer, token, response })
        });
    }

    /// Reads a chunk of a checkpoint for a peer. The answer comes from the disk's thread.
    pub(crate) fn read_chunk(
        &mut self,
        protocol: &Protocol,
        disk: &mut Disk<DiskResult>,
        (height, part, offset): (Height, Part, u64),
        peer: PeerId,
        token: ResponseToken,
    ) {
        self.downloads.note(height, protocol.certified(), Instant::now());
        let directory = self.checkpoints.as_ref().map(|kept| kept.directory.clone());
        disk.run(move |_| {
            let directory =
                directory.filter(|kept| download::hash_pieces(kept, height, part).is_ok());
            let read = directory.and_then(|kept| {
                download::chunk(&download::path_of(&kept, height, part), offset).ok()
            });
            let response = read
                .map_or(Response::Nothing, |(total, bytes)| Response::Checkpoint { total, bytes });
            Some(DiskResult::Answer { peer, token, response })
        });
    }
}

fn ask_helpers(fetch: &mut Fetch, network: &mut Network) {
    fetch.ask_helpers(|helper, request| Some(network.request(peer_of(helper)?, request.encode())));
}

/// Number of models that a late node fetches before it measures, unless its line is too slow.
const FETCHES_USUAL_MAX: u32 = 2;

/// Maximum number of bytes of history in one answer. It is well below the network's limit.
const HISTORY_BYTES: usize = 1 << 19;
