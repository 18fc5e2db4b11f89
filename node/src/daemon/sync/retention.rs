//! When a node drops old history from its disk: the log and the large records before a checkpoint that the voters have signed.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Instant;

use anyhow::Context as _;
use rumormill::base::id::Height;
use rumormill::consensus::block::{ChainDigest, MODEL_EVERY};
use rumormill::consensus::header::Header;
use rumormill::protocol::message::Part;
use rumormill::protocol::{Protocol, Snapshot};
use rumormill::run::manifest::Manifest;
use rumormill::sparse::update::SENDERS_MAX;
use tracing::{debug, warn};

use crate::daemon::sync::download;
use crate::daemon::sync::state::{DiskResult, StateSync};
use crate::storage::disk::Disk;
use crate::storage::log::Store;

/// The large records of the retained heights have at most this number of bytes, unless those between two checkpoints have more.
const RETAINED_BYTES: u64 = 1 << 30;

/// The interval at which a node drops old history, if its user has set this one.
pub(crate) fn retained(heights: u64, manifest: &Manifest) -> u64 {
    let fitting = manifest
        .sparse
        .as_ref()
        .map(|sparse| RETAINED_BYTES / sparse.round_bytes(SENDERS_MAX).max(1));
    fitting.map_or(heights, |fitting| heights.min((fitting / MODEL_EVERY).max(1) * MODEL_EVERY))
}

impl StateSync {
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
            Some((checkpoints.directory.clone(), protocol.deciding().chain.digest_after(height)?))
        });
        let (handovers, revocable) =
            (protocol.deciding().sync.handovers(height), protocol.rules().revocable());
        let unread = self.first_unread(protocol).min(settled);
        disk.run(move |store| {
            let done = match base.filter(|_| settled > store.first() + spared) {
                Some((directory, chain)) => {
                    drop_history(store, &directory, height, chain, handovers)
                }
                None if store.is_in_memory() => store.forget_before(unread).map_err(Into::into),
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

    /// The first height that another node may still ask for.
    fn first_unread(&self, protocol: &Protocol) -> u64 {
        let Some(readers) = &self.history_readers else { return 0 };
        let certified = BTreeMap::from_iter(protocol.neighbors().greeted());
        let all = readers.iter().map(|reader| certified.get(reader).copied().unwrap_or(0));
        all.min().unwrap_or(u64::MAX)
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
