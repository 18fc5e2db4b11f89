//! The checkpoints that the node writes: its own, and those that voters sign for late nodes. The log before them can be dropped.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use rumormill::base::id::{Height, Round};
use rumormill::consensus::block::{CertifiedBlock, ChainDigest, MODEL_EVERY, model_digest};
use rumormill::consensus::header::Header;
use rumormill::protocol::message::Part;
use rumormill::protocol::{Protocol, Snapshot};
use tracing::{debug, warn};

use crate::daemon::compute::trainer::Trainer;
use crate::daemon::sync::{Checkpoints, DiskResult, NamedModel, StateSync, download};
use crate::storage::checkpoint::CheckpointId;
use crate::storage::disk::Disk;
use crate::storage::log::Store;

impl StateSync {
    pub(crate) fn checkpoint_if_due(
        &mut self,
        protocol: &Protocol,
        trainer: &Trainer,
        pause: Duration,
    ) {
        let Some(every) = self.checkpoints.as_ref().and_then(|checkpoints| checkpoints.every)
        else {
            return;
        };
        let certified = protocol.certified();
        let every = every.max(pause);
        if self.checkpoint_at.elapsed() < every || certified == self.certified_then {
            return;
        }
        self.checkpoint(protocol, trainer, |written| {
            if let Err(error) = written {
                // The log has everything. Only the next start takes longer.
                warn!("the checkpoint was not written: {error:#}");
            }
        });
    }

    /// Writes a checkpoint of the model after the last certified height, and passes the result to `then`.
    pub(crate) fn checkpoint(
        &mut self,
        protocol: &Protocol,
        trainer: &Trainer,
        then: impl FnOnce(anyhow::Result<CheckpointId>) + Send + 'static,
    ) {
        let Some(Checkpoints { path, .. }) = self.checkpoints.clone() else {
            return then(Err(anyhow::anyhow!("this node has no data directory")));
        };
        self.checkpoint_at = Instant::now();
        self.certified_then = protocol.certified();
        let per_height = u64::from(protocol.manifest().rounds_per_height);
        let round = protocol.certified() * per_height;
        let beyond = protocol.take_back_from(Round(round));
        let Some(beyond) = beyond else {
            return then(Err(anyhow::anyhow!(
                "the model is still being restored; try again later"
            )));
        };
        let id = CheckpointId {
            run: protocol.rules().id,
            height: protocol.certified(),
            round,
            chain: protocol.digest(),
        };
        trainer.show(beyond, move |state| {
            then(crate::storage::checkpoint::write(&path, &id, state).map(|()| id));
        });
    }

    /// After every [`MODEL_EVERY`] certified heights, prepares to sign the model together with this node's *final*, and
    /// to keep it for late nodes.
    pub(crate) fn name_model_if_due(&mut self, protocol: &Protocol, disk: &mut Disk<DiskResult>) {
        let certified = protocol.certified() / MODEL_EVERY * MODEL_EVERY;
        if certified <= self.named_then || self.checkpoints.is_none() {
            return;
        }
        self.named_then = certified;
        let past = certified.saturating_sub(protocol.rules().looked_back())..certified;
        disk.run(move |store| {
            Some(DiskResult::Past { certified: Height(certified), heights: store.heights(past)? })
        });
    }

    pub(crate) fn name_model(
        &mut self,
        protocol: &Protocol,
        trainer: &Trainer,
        certified: Height,
        heights: Vec<CertifiedBlock>,
    ) {
        let round = certified.0 * u64::from(protocol.manifest().rounds_per_height);
        let Some(snapshot) = protocol.deciding().snapshot(protocol.rules(), certified, heights)
        else {
            return;
        };
        let Some(beyond) = protocol.take_back_from(Round(round)) else {
            return;
        };
        let Some(chain) = protocol.deciding().chain_after(certified) else { return };
        let Some(Checkpoints { directory, .. }) = self.checkpoints.clone() else { return };
        let id = CheckpointId { run: protocol.rules().id, height: certified.0, round, chain };
        let fetched = self.downloads.models(certified.0, Instant::now());
        let named = self.named.clone();
        trainer.show(beyond, move |state| {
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
    pub(crate) fn compact_if_due(&mut self, protocol: &Protocol, disk: &mut Disk<DiskResult>) {
        let certified = protocol.certified() / MODEL_EVERY * MODEL_EVERY;
        // The model after `settled` heights is still kept for late nodes.
        let Some(settled) = certified.checked_sub(MODEL_EVERY) else { return };
        if certified == self.compacted_then {
            return;
        }
        self.compacted_then = certified;
        let every = self.retain_heights.checked_next_multiple_of(MODEL_EVERY);
        let drops = every.is_some_and(|every| every > 0 && settled % every == 0);
        let fetched = self.downloads.models(certified, Instant::now());
        let spared =
            if fetched.iter().any(|model| *model < settled) { download::BEHIND_MAX } else { 0 };
        let height = Height(settled);
        let base = self.checkpoints.as_ref().filter(|_| drops);
        let base = base.and_then(|checkpoints| {
            Some((checkpoints.directory.clone(), protocol.deciding().chain_after(height)?))
        });
        let (handovers, revocable) =
            (protocol.deciding().handovers(height), protocol.rules().revocable());
        disk.run(move |store| {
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
            store.records.forget(store.first().saturating_sub(revocable));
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
