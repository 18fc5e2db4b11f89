//! Checkpoints and history on their way: what this node downloads, and what it reads for others.

use std::sync::Arc;
use std::time::{Duration, Instant};

use libp2p::PeerId;
use rumormill::base::id::{Height, NodeId};
use rumormill::consensus::block::ModelDigest;
use rumormill::consensus::header::Header;
use rumormill::protocol::message::{Part, Response};
use rumormill::protocol::{Entry, Protocol};
use rumormill::run::manifest::Manifest;
use tracing::{debug, info, warn};

use crate::daemon::sync::download::{self, Fetch, Fetching};
use crate::daemon::sync::state::{Checkpoints, DiskResult, Failed, Next, StateSync};
use crate::net::{Network, RequestId, ResponseToken};
use crate::storage::disk::Disk;
use crate::storage::identity::name_of;
use crate::storage::upgrade;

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
        let others = protocol.neighbors().edges().map(|edge| edge.peer);
        let Some(fetch) = Fetch::new(from, certified, model, handovers, len_max, dim) else {
            return false;
        };
        ask(self.fetch.insert(fetch.helped_by(others)), network);
        self.fetches += 1;
        let slots = protocol.stats().slots;
        let has_measured = std::mem::replace(&mut self.slots_at_fetch, slots) < slots;
        if self.fetches == FETCHES_USUAL_MAX + 1 && !has_measured {
            warn!(
                "the run goes on faster than this node can fetch its models; this line may be too slow for it. \
                 A lower --gradient-rate on the other nodes slows the run down"
            );
        }
        true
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
        let answer = answer.and_then(|bytes| Response::decode(&bytes).ok());
        let Some(taken) =
            self.fetch.as_mut().and_then(|fetch| take(fetch, network, id, answer.as_ref()))
        else {
            return self.on_base(network, id, answer.as_ref());
        };
        if taken == Fetching::Open {
            return None;
        }
        let (Some(fetch), Some(Checkpoints { directory, .. })) =
            (self.fetch.take(), self.checkpoints.clone())
        else {
            return None;
        };
        let from = fetch.from;
        if taken == Fetching::Failed {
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
        disk.write(move |store| {
            store.begin(&entry)?;
            if let Some(Checkpoints { path, directory, .. }) = kept {
                download::forget_bases(&directory, certified);
                // The checkpoint is older than the new log.
                let _ = std::fs::remove_file(path);
            }
            Ok(None)
        });
    }

    /// Begins to download the base model of a run that continues this one, unless that is under way.
    pub(crate) fn follow(&mut self, network: &mut Network, peer: NodeId, theirs: &Manifest) {
        if self.following.is_none()
            && let Some(fetch) = Fetch::of_base(peer, self.layout.dim() as u64)
        {
            info!("{} takes part in a run that continues this one; following it", name_of(&peer));
            ask(&mut self.following.insert((theirs.clone(), fetch)).1, network);
        }
    }

    /// Whether the base model of a run that continues this one is on its way, or will be asked for
    /// again.
    pub(crate) fn means_to_follow(&self) -> bool {
        self.following.is_some()
            || self.following_failed_at.is_some_and(|at| at.elapsed() < FOLLOW_AGAIN_WAIT)
    }

    /// Handles a piece of the base model of the run that this node follows.
    fn on_base(
        &mut self,
        network: &mut Network,
        id: RequestId,
        answer: Option<&Response>,
    ) -> Option<Failed> {
        let taken = take(&mut self.following.as_mut()?.1, network, id, answer)?;
        let (manifest, fetch) = self.following.take_if(|_| taken != Fetching::Open)?;
        if taken == Fetching::Failed {
            // The node asks again when it meets the peer again.
            self.following_failed_at = Some(Instant::now());
            warn!("{} does not send the base model of its run", name_of(&fetch.from));
            return Some(Failed::Base(fetch.from));
        }
        self.next = Some(Arc::new(Next { manifest, base: fetch.into_file() }));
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
                _ => Response::of_heights(store.history(from, HISTORY_BYTES)),
            };
            Some(DiskResult::Answer { peer, token, response })
        });
    }

    /// Reads a piece of the project, or of its listing, for a peer. The answer comes from the disk's thread.
    pub(crate) fn read_project(
        &self,
        disk: &mut Disk<DiskResult>,
        (is_listing, offset): (bool, u64),
        peer: PeerId,
        token: ResponseToken,
    ) {
        let project = self.project.clone();
        disk.run(move |_| {
            let read = project.and_then(|project| match is_listing {
                true => download::chunk(&project.listing_path(), offset).ok(),
                false => Some((project.total_len(), project.serve(offset)?)),
            });
            let response = read
                .map_or(Response::Nothing, |(total, bytes)| Response::Checkpoint { total, bytes });
            Some(DiskResult::Answer { peer, token, response })
        });
    }

    /// Reads the votes for this run, if it is an upgrade. The answer comes from the disk's thread.
    pub(crate) fn read_upgrade(
        &self,
        disk: &mut Disk<DiskResult>,
        peer: PeerId,
        token: ResponseToken,
    ) {
        let path = self.checkpoints.as_ref().map(|kept| kept.directory.join(upgrade::CERTIFICATE));
        disk.run(move |_| {
            let votes = path.and_then(|path| upgrade::read(&path).ok());
            let votes = votes.filter(|votes| !votes.is_empty());
            let response = votes.map_or(Response::Nothing, Response::Upgrade);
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

fn ask(fetch: &mut Fetch, network: &mut Network) {
    fetch.ask(|peer, request| network.request(peer, request.encode()));
}

/// Passes an answer to a download, and asks for more.
fn take(
    fetch: &mut Fetch,
    network: &mut Network,
    id: RequestId,
    answer: Option<&Response>,
) -> Option<Fetching> {
    let progress = fetch.take(id, answer)?;
    if progress == Fetching::Open {
        ask(fetch, network);
    }
    Some(progress)
}

/// The time in which a node meets a successor again after a download has failed. A guess.
const FOLLOW_AGAIN_WAIT: Duration = Duration::from_secs(30);

/// Number of models that a late node fetches before it measures, unless its line is too slow.
const FETCHES_USUAL_MAX: u32 = 2;

/// Maximum number of bytes of history in one answer. It is well below the network's limit.
const HISTORY_BYTES: usize = 1 << 19;
