//! The checkpoints that the node writes: its own, and those that voters sign for late nodes.

use std::path::Path;
use std::time::{Duration, Instant};

use rumormill::base::id::{Height, Round};
use rumormill::consensus::block::{CertifiedBlock, MODEL_EVERY, model_digest};
use rumormill::model::params::State;
use rumormill::protocol::message::Part;
use rumormill::protocol::{Protocol, Snapshot};
use tracing::warn;

use crate::daemon::compute::trainer::Trainer;
use crate::daemon::sync::download;
use crate::daemon::sync::state::{Checkpoints, DiskResult, Named, StateSync};
use crate::storage::checkpoint::CheckpointId;
use crate::storage::disk::Disk;

impl StateSync {
    /// Returns whether one was due.
    pub(crate) fn checkpoint_if_due(
        &mut self,
        protocol: &Protocol,
        trainer: &Trainer,
        pause: Duration,
    ) -> bool {
        let Some(every) = self.checkpoints.as_ref().and_then(|checkpoints| checkpoints.every)
        else {
            return false;
        };
        let certified = protocol.certified();
        let every = every.max(pause);
        if self.checkpoint_at.elapsed() < every || certified == self.certified_then {
            return false;
        }
        self.checkpoint(protocol, trainer, |written| {
            if let Err(error) = written {
                // The log has everything. Only the next start takes longer.
                warn!("the checkpoint was not written: {error:#}");
            }
        });
        true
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
        if certified <= self.named_then || self.checkpoints.is_none() || self.has_named_result {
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
        // The result has taken its place.
        if self.has_named_result {
            return;
        }
        let round = certified.0 * u64::from(protocol.manifest().rounds_per_height);
        let Some(snapshot) =
            protocol.deciding().chain.snapshot(protocol.rules(), certified, heights)
        else {
            return;
        };
        let Some(beyond) = protocol.take_back_from(Round(round)) else {
            return;
        };
        let Some(chain) = protocol.deciding().chain.digest_after(certified) else { return };
        let Some(Checkpoints { directory, .. }) = self.checkpoints.clone() else { return };
        let id = CheckpointId { run: protocol.rules().id, height: certified.0, round, chain };
        let fetched = self.downloads.models(certified.0, Instant::now());
        let named = self.named.clone();
        trainer.show(beyond, move |state| {
            let snapshot = snapshot.encode();
            let digest = model_digest(&snapshot, &state.hash());
            // If the channel is full, the loop is far behind. Then the model is not signed.
            let _ = named.try_send(Named::Checkpoint { certified, chain, digest });
            let written = write_served(&directory, &id, &snapshot, state);
            match written {
                Ok(()) => download::forget_served(&directory, certified, &fetched),
                Err(error) => warn!("the model for late nodes was not written: {error:#}"),
            }
        });
    }

    /// At the end of a run whose voters sign its result, keeps the final model for members that are
    /// behind. Its digest follows once they can fetch it.
    pub(crate) fn name_result_if_due(&mut self, protocol: &Protocol, trainer: &Trainer) {
        if self.has_named_result || !protocol.is_finished() || !protocol.manifest().signs_result() {
            return;
        }
        self.has_named_result = true;
        let height = protocol.certified();
        let round = height * u64::from(protocol.manifest().rounds_per_height);
        let id = CheckpointId { run: protocol.rules().id, height, round, chain: protocol.digest() };
        let snapshot = Snapshot::of_end(protocol.state()).encode();
        let directory = self.checkpoints.as_ref().map(|kept| kept.directory.clone());
        let named = self.named.clone();
        trainer.show(Vec::new(), move |state| {
            let written =
                directory.map(|directory| write_served(&directory, &id, &snapshot, state));
            if let Some(Err(error)) = written {
                warn!("the model for late nodes was not written: {error:#}");
            }
            let _ = named.try_send(Named::Result(model_digest(&snapshot, &state.hash())));
        });
    }
}

/// Writes a model and its snapshot where other nodes fetch them.
fn write_served(
    directory: &Path,
    id: &CheckpointId,
    snapshot: &[u8],
    state: &State,
) -> anyhow::Result<()> {
    let path = |part| download::path_of(directory, Height(id.height), part);
    crate::storage::file::write_atomically(&path(Part::Snapshot), snapshot)?;
    crate::storage::checkpoint::write(&path(Part::Model), id, state)
}
