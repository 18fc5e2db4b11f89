//! Restores a node from its log, and from a checkpoint if that fits the log.
//!
//! The protocol is always derived from the log, and every signature is checked again. The model is replayed from the
//! base model, or taken from a checkpoint. The checkpoint's digest chain must be the one that follows from the log.
//! Then only later changes are replayed.

use rumormill::base::id::Height;
use rumormill::base::keys::Keys;
use rumormill::learner::Change;
use rumormill::model::params::State;
use rumormill::protocol::{Config, Entry, Output, Protocol};
use rumormill::run::manifest::{Manifest, ManifestError};

use crate::storage::checkpoint::{CheckpointDelta, CheckpointId};
use crate::storage::log::{Logged, open_height};
use crate::storage::records::Records;

/// A change of the model. Changes may be applied in any order.
pub enum ModelUpdate {
    /// Adds the difference between a checkpoint's model and the base model.
    Add(State),
    /// Adds the updates of some rounds.
    Apply(Vec<Change>),
}

/// Why a node cannot be restored from its log. Nothing was changed on disk.
#[derive(Debug, thiserror::Error)]
pub enum ResumeError {
    /// A value of the manifest is out of range.
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    /// The history before the log's first height was dropped, and there is no model to continue from.
    #[error(
        "ledger.log begins at height {height}, because older history was dropped, but no \
         checkpoint fits it: base-{height}.safetensors and checkpoint.safetensors are missing, \
         damaged or of another history; restore them, or start once with --rejoin"
    )]
    NoModel {
        /// The log's first height.
        height: u64,
    },
    /// The log names large records that are not in their folder.
    #[error(
        "files that height {height} needs are missing or damaged in the folder `records`; start once with --repair, \
         which goes on from the height before"
    )]
    Records {
        /// The height.
        height: u64,
        /// Where its first entry begins in the log.
        offset: u64,
    },
    /// An entry is not damaged, but it does not follow from the earlier ones.
    #[error(
        "the entry at byte {offset} of ledger.log does not follow from the earlier entries: \
         {problem}; restore the file, or start once with --rejoin"
    )]
    Entry {
        /// Where it begins.
        offset: u64,
        /// What is wrong.
        problem: String,
    },
}

/// Derives the protocol from the log. Uses the first checkpoint that has the log's digest chain at its height.
///
/// # Errors
/// See [`ResumeError`].
pub fn resume(
    manifest: &Manifest,
    keys: &Keys,
    config: &Config,
    log: &[Logged],
    records: &Records,
    checkpoints: impl IntoIterator<Item = CheckpointDelta>,
    moves: &mut dyn FnMut(ModelUpdate),
) -> Result<Protocol, ResumeError> {
    for checkpoint in checkpoints {
        let mut protocol = Protocol::new(manifest.clone(), keys.clone(), config.clone())?;
        let CheckpointId { height, chain, .. } = checkpoint.id;
        protocol.await_model(Height(height), chain);
        // These changes are few, because most are in the checkpoint. They wait until the checkpoint is known to fit.
        let mut kept = Vec::new();
        restore(&mut protocol, log, records, &mut |changes| kept.extend(changes))?;
        if protocol.training().awaited_fits() == Some(true) {
            moves(ModelUpdate::Add(checkpoint.beyond));
            moves(ModelUpdate::Apply(kept));
            return Ok(protocol);
        }
        tracing::warn!(
            height,
            "a checkpoint does not fit the log; the model is replayed from an older checkpoint or \
             from the base model"
        );
    }
    if let Some(height) = begins_at(log) {
        return Err(ResumeError::NoModel { height });
    }
    let mut protocol = Protocol::new(manifest.clone(), keys.clone(), config.clone())?;
    restore(&mut protocol, log, records, &mut |changes| {
        if !changes.is_empty() {
            moves(ModelUpdate::Apply(changes));
        }
    })?;
    Ok(protocol)
}

/// The first height of a log whose older history was dropped.
pub fn begins_at(log: &[Logged]) -> Option<u64> {
    match &log.first()?.entry {
        Entry::Snapshot(snapshot, _) => Some(snapshot.certified()),
        _ => None,
    }
}

/// Replays a log; `watch` sees the changes of every entry.
fn restore(
    protocol: &mut Protocol,
    log: &[Logged],
    records: &Records,
    watch: &mut dyn FnMut(Vec<Change>),
) -> Result<(), ResumeError> {
    let mut outputs = Vec::new();
    for (at, Logged { offset, entry }) in log.iter().enumerate() {
        let following =
            entry.block().and_then(|_| log[at + 1..].iter().find_map(|own| own.entry.block()));
        let restored =
            protocol.restore(entry.clone(), following, &|id| records.get(id), &mut outputs);
        restored.map_err(|offence| match protocol.deciding().awaits_blobs() {
            true => {
                let height = protocol.certified();
                let first = log.iter().find(|own| open_height(&own.entry) >= Some(height));
                let offset = first.map_or(*offset, |first| first.offset.min(*offset));
                ResumeError::Records { height, offset }
            }
            false => ResumeError::Entry { offset: *offset, problem: offence.to_string() },
        })?;
        let changes = outputs.drain(..).flat_map(|output| match output {
            Output::Apply(changes) => changes,
            _ => Vec::new(),
        });
        watch(changes.collect());
    }
    Ok(())
}
