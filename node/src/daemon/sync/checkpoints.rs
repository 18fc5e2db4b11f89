//! Models that the node keeps: its own checkpoint, the models that voters sign for late nodes, and the model with which
//! this node begins anew if it is late itself.

use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use anyhow::Context as _;
use rumormill::base::id::{Height, NodeId, Round};
use rumormill::consensus::block::{
    CertifiedBlock, ChainDigest, MODEL_EVERY, ModelDigest, model_digest,
};
use rumormill::consensus::header::Header;
use rumormill::model::params::Layout;
use rumormill::protocol::message::{Part, Response};
use rumormill::protocol::{Entry, Input, Protocol, Snapshot};
use rumormill::run::manifest::Manifest;
use tokio::sync::mpsc;
use tracing::{debug, error, info, warn};

use crate::daemon::report::status::name_of;
use crate::daemon::setup::{Checkpoints, DaemonError, Next};
use crate::daemon::sync::download::{self, Fetch, VerifiedCheckpoint};
use crate::daemon::{Daemon, DiskResult};
use crate::net::RequestId;
use crate::storage::checkpoint::CheckpointId;
use crate::storage::identity::peer_of;
use crate::storage::log::Store;

/// The digest of a model after certified heights. Voters sign it.
pub(crate) struct NamedModel {
    pub(crate) certified: Height,
    pub(crate) chain: ChainDigest,
    pub(crate) digest: ModelDigest,
}

/// Maximum number of digests that wait for the loop. If there are more, the newest one is dropped and not signed.
pub(crate) const MODELS_MAX: usize = 4;

/// The state behind the models that the node keeps.
pub(crate) struct Models {
    pub(crate) checkpoints: Option<Checkpoints>,
    /// When the last checkpoint was taken, and how many heights were certified then.
    pub(crate) checkpoint_at: Instant,
    pub(crate) certified_then: u64,
    /// The model's tensors.
    pub(crate) layout: Layout,
    /// The download of the model with which the node begins anew.
    pub(crate) fetch: Option<Fetch>,
    /// Number of downloads since the node's start.
    pub(crate) fetches: u32,
    /// The run that this node follows, and the download of its base model.
    pub(crate) following: Option<(Manifest, Fetch)>,
    pub(crate) next: Option<Arc<Next>>,
    /// Digests of models after certified heights, from the trainer.
    pub(crate) digests: mpsc::Receiver<NamedModel>,
    pub(crate) named: mpsc::Sender<NamedModel>,
    /// Certified heights of the last model that was due for a signature.
    pub(crate) named_then: u64,
    pub(crate) retain_heights: u64,
    /// Heights certified when the log was last checked for old entries.
    pub(crate) compacted_then: u64,
    pub(crate) downloads: download::Downloads,
}

impl Daemon {
    pub(crate) fn checkpoint_if_due(&mut self) {
        let Some(every) =
            self.models.checkpoints.as_ref().and_then(|checkpoints| checkpoints.every)
        else {
            return;
        };
        let certified = self.protocol.certified();
        let every = every.max(self.throttle.checkpoint_pause(4 * self.models.layout.dim()));
        if self.models.checkpoint_at.elapsed() < every || certified == self.models.certified_then {
            return;
        }
        self.checkpoint(|written| {
            if let Err(error) = written {
                // The log has everything. Only the next start takes longer.
                warn!("the checkpoint was not written: {error:#}");
            }
        });
    }

    /// Writes a checkpoint of the model after the last certified height, and passes the result to `then`.
    pub(crate) fn checkpoint(
        &mut self,
        then: impl FnOnce(anyhow::Result<CheckpointId>) + Send + 'static,
    ) {
        let Some(Checkpoints { path, .. }) = self.models.checkpoints.clone() else {
            return then(Err(anyhow::anyhow!("this node has no data directory")));
        };
        self.models.checkpoint_at = Instant::now();
        self.models.certified_then = self.protocol.certified();
        let per_height = u64::from(self.protocol.manifest().rounds_per_height);
        let round = self.protocol.certified() * per_height;
        let beyond = self.protocol.training().take_back_from(self.protocol.rules(), Round(round));
        let Some(beyond) = beyond else {
            return then(Err(anyhow::anyhow!(
                "the model is still being restored; try again later"
            )));
        };
        let id = CheckpointId {
            run: self.protocol.rules().id,
            height: self.protocol.certified(),
            round,
            chain: self.protocol.digest(),
        };
        self.work.trainer.show(beyond, move |state| {
            then(crate::storage::checkpoint::write(&path, &id, state).map(|()| id));
        });
    }

    fn first_round(&self, height: Height) -> u64 {
        height.0 * u64::from(self.protocol.manifest().rounds_per_height)
    }

    /// Asks for the next piece of the download with which the node begins anew.
    pub(crate) fn ask_chunk(&mut self) {
        let Some(fetch) = &mut self.models.fetch else { return };
        let Some(peer) = peer_of(fetch.from) else { return };
        fetch.request = self.network.request(peer, fetch.question().encode());
    }

    /// Handles a piece of a download, or an answer that came too late.
    pub(crate) fn on_chunk(
        &mut self,
        id: RequestId,
        answer: Option<Vec<u8>>,
    ) -> Result<(), DaemonError> {
        let Some(fetch) = self.models.fetch.as_mut().filter(|fetch| fetch.request == id) else {
            self.on_base(id, answer);
            return Ok(());
        };
        let taken = match answer.and_then(|bytes| Response::decode(&bytes).ok()) {
            Some(Response::Checkpoint { total, bytes }) => fetch.take(total, &bytes),
            _ => None,
        };
        if taken == Some(false) {
            self.ask_chunk();
            return Ok(());
        }
        let (Some(fetch), Some(Checkpoints { directory, .. })) =
            (self.models.fetch.take(), self.models.checkpoints.clone())
        else {
            return Ok(());
        };
        let from = fetch.from;
        if taken.is_none() {
            debug!("{} has no such model", name_of(&from));
            return self.feed(Input::SyncFailed { from });
        }
        let (run, layout) = (self.protocol.rules().id, self.models.layout.clone());
        self.disk.run(move |_| {
            Some(DiskResult::Fetched { from, result: fetch.finish(&directory, run, &layout) })
        });
        Ok(())
    }

    /// Continues with the model that the voters have signed, and with a protocol that begins there.
    pub(crate) fn begin(&mut self, begun: VerifiedCheckpoint) -> Result<(), DaemonError> {
        let VerifiedCheckpoint { from, snapshot, handovers, state } = begun;
        let certified = Height(snapshot.certified());
        let manifest = self.protocol.manifest().clone();
        let mut protocol = Protocol::new(manifest, self.keys.clone(), self.config.clone())?;
        let entry = Entry::Snapshot(snapshot, handovers);
        if let Err(offence) = protocol.restore(entry.clone(), &mut Vec::new()) {
            error!("cannot continue from the model that the voters have signed: {offence}");
            return self.feed(Input::SyncFailed { from });
        }
        info!(
            "the model after {} heights is the one that the voters name; the history before it is left out",
            certified.0
        );
        // The rounds that are left out say nothing about the speed.
        self.life.speed = Default::default();
        let kept = self.models.checkpoints.clone();
        self.disk.run(move |store| {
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
        self.protocol = protocol;
        self.work.trainer.replace(state);
        (self.models.named_then, self.models.compacted_then) = (certified.0, certified.0);
        for node in self.peers.links.keys().copied().collect::<Vec<NodeId>>() {
            self.feed(Input::Connected(node))?;
        }
        Ok(())
    }

    /// After every [`MODEL_EVERY`] certified heights, prepares to sign the model together with this node's *final*, and
    /// to keep it for late nodes.
    pub(crate) fn name_model_if_due(&mut self) {
        let certified = self.protocol.certified() / MODEL_EVERY * MODEL_EVERY;
        if certified <= self.models.named_then || self.models.checkpoints.is_none() {
            return;
        }
        self.models.named_then = certified;
        let past = certified.saturating_sub(self.protocol.rules().looked_back())..certified;
        self.disk.run(move |store| {
            Some(DiskResult::Past { certified: Height(certified), heights: store.heights(past)? })
        });
    }

    pub(crate) fn name_model(&mut self, certified: Height, heights: Vec<CertifiedBlock>) {
        let round = self.first_round(certified);
        let Some(snapshot) =
            self.protocol.deciding().snapshot(self.protocol.rules(), certified, heights)
        else {
            return;
        };
        let Some(beyond) =
            self.protocol.training().take_back_from(self.protocol.rules(), Round(round))
        else {
            return;
        };
        let Some(chain) = self.protocol.deciding().chain_after(certified) else { return };
        let Some(Checkpoints { directory, .. }) = self.models.checkpoints.clone() else { return };
        let id = CheckpointId { run: self.protocol.rules().id, height: certified.0, round, chain };
        let fetched = self.models.downloads.models(certified.0, Instant::now());
        let named = self.models.named.clone();
        self.work.trainer.show(beyond, move |state| {
            let snapshot = snapshot.encode();
            let digest = model_digest(&snapshot, &state.hash());
            // If the channel is full, the loop is far behind. Then the model is not signed.
            let _ = named.try_send(NamedModel { certified, chain, digest });
            let path = |part| download::path_of(&directory, certified, part);
            let written = crate::storage::file::write_atomically(&path(Part::Snapshot), &snapshot)
                .and_then(|()| crate::storage::checkpoint::write(&path(Part::Model), &id, state));
            match written {
                Ok(()) => download::forget_served(&directory, certified, &fetched),
                Err(error) => warn!("the model for late nodes was not written: {error:#}"),
            }
        });
    }

    /// After every [`MODEL_EVERY`] certified heights, drops entries from the log that are no longer needed.
    pub(crate) fn compact_if_due(&mut self) {
        let certified = self.protocol.certified() / MODEL_EVERY * MODEL_EVERY;
        // The model after `settled` heights is still kept for late nodes.
        let Some(settled) = certified.checked_sub(MODEL_EVERY) else { return };
        if certified == self.models.compacted_then {
            return;
        }
        self.models.compacted_then = certified;
        let every = self.models.retain_heights.checked_next_multiple_of(MODEL_EVERY);
        let drops = every.is_some_and(|every| every > 0 && settled % every == 0);
        let fetched = self.models.downloads.models(certified, Instant::now());
        let spared =
            if fetched.iter().any(|model| *model < settled) { download::BEHIND_MAX } else { 0 };
        let height = Height(settled);
        let base = self.models.checkpoints.as_ref().filter(|_| drops);
        let base = base.and_then(|checkpoints| {
            Some((checkpoints.directory.clone(), self.protocol.deciding().chain_after(height)?))
        });
        let handovers = self.protocol.deciding().handovers(height);
        self.disk.run(move |store| {
            let done = match base.filter(|_| settled > store.first() + spared) {
                Some((directory, chain)) => {
                    drop_history(store, &directory, height, chain, handovers)
                }
                None if store.has_grown() => store.compact(settled, None).map_err(Into::into),
                None => Ok(()),
            };
            if let Err(error) = done {
                // Nothing is lost. The node tries again later.
                warn!("the log was not shortened; the node tries again later: {error:#}");
            }
            None
        });
    }
}

/// Drops the history before a height from the log. The model and the snapshot of this height are still there, as they
/// are kept for late nodes.
fn drop_history(
    store: &mut Store,
    directory: &Path,
    height: Height,
    chain: ChainDigest,
    handovers: Vec<Header>,
) -> anyhow::Result<()> {
    let path = download::path_of(directory, height, Part::Snapshot);
    if !path.exists() || !download::path_of(directory, height, Part::Model).exists() {
        // The node was behind at this height, so it has no model of it.
        return Ok(());
    }
    let bytes = std::fs::read(&path).with_context(|| path.display().to_string())?;
    let snapshot = Snapshot::decode(&bytes).with_context(|| path.display().to_string())?;
    anyhow::ensure!(snapshot.chain() == chain, "{} is of another history", path.display());
    // The model comes first. With it, the old log is as good as the new one.
    download::keep_as_base(directory, height)?;
    store.compact(height.0, Some((Box::new(snapshot), handovers)))?;
    download::forget_bases(directory, height);
    debug!(height = height.0, "the history before this height was dropped");
    Ok(())
}
