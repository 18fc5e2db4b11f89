//! What a run is to all its members.

use std::fmt::Debug;
use std::sync::Arc;

use super::agreed::height::{Conclusion, HeightSettings, MethodSettings};
use super::limits::SNAPSHOT_LEN_MAX;
use super::run_state::state::RunState;
use crate::base::id::{Height, Origin, RunId};
use crate::base::keys::Scheme;
use crate::consensus::blob::BlobId;
use crate::consensus::ledger::{Context, Ledger, SegmentLimits};
use crate::run::manifest::Manifest;

/// The state of a run holds the outcomes of at least this number of heights.
pub(super) const REMEMBERED_MIN: u64 = 32;

/// The usual [`Shape::history_patience`].
pub(super) const HISTORY_PATIENCE: u32 = 3;

/// Assumed speed of a link, in bytes per second: 100 Mbit/s.
pub(super) const LINK_BYTES_PER_S: f64 = 12.5e6;

/// The rules of a training method that consensus needs. They follow from the manifest and the run's state alone.
///
/// A method without blobs needs only the first three.
pub(super) trait MethodRules: Debug + Send + Sync {
    /// The sizes and habits of a run.
    fn shape(&self, manifest: &Manifest) -> Shape;

    /// The method's settings of a height with these active members.
    fn settings(
        &self,
        manifest: &Manifest,
        state: &RunState,
        height: u64,
        active: &[Origin],
    ) -> MethodSettings;

    /// Whether a model with this number of parameters is fetched sooner than the history of so many heights.
    fn is_checkpoint_faster(
        &self,
        rules: &Rules,
        state: &RunState,
        heights: f64,
        parameters: f64,
    ) -> bool;

    /// The blobs that the segments of a ledger name, with their members.
    fn blobs(&self, _: &HeightSettings, _: &Ledger) -> Vec<(Origin, BlobId)> {
        Vec::new()
    }

    /// The number of members whose blobs a fair leader tries to include. Zero if any proposal is fair.
    fn expected_blobs(&self, _: &Manifest, _: &RunState, _: &HeightSettings) -> usize {
        0
    }

    /// The conclusion in the stored verdict on a decided height. `None` if it does not fit the height.
    fn read_verdict(
        &self,
        _: &Manifest,
        _roster_len: usize,
        _: &HeightSettings,
        _: &Ledger,
        _: &[u8],
    ) -> Option<Conclusion> {
        None
    }

    /// The blobs that are in the update of a remembered height.
    fn applied_blobs(&self, _: &RunState, _height: u64) -> Vec<BlobId> {
        Vec::new()
    }
}

/// The sizes and habits of a run that depend on its method.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shape {
    /// The limits of a segment.
    pub(super) limits: SegmentLimits,
    /// About how many bytes the segments of a height have at most.
    pub(super) height_bytes: u64,
    /// See [`Rules::looked_back`].
    pub(super) looked_back: u64,
    /// The byte of a segment that is no record, if there is one.
    pub(super) abstention: Option<u8>,
    /// Whether segments name blobs.
    pub(super) has_blobs: bool,
    /// Whether a member signs one segment in a height, and sends it to all neighbors at once.
    pub(super) pushes_segments: bool,
    /// Whether a member's records end a long round. Then they are passed on at once.
    pub(super) has_long_rounds: bool,
    /// Whether members wait while a height is decided. Then votes are passed on at once.
    pub(super) waits_for_decisions: bool,
    /// A node with up to this number of neighbors may ask for news directly from their authors.
    pub(super) direct_neighbors_max: usize,
    /// A node fetches a height as history once a neighbor has been ahead in this number of exchanges.
    pub(super) history_patience: u32,
}

/// The manifest of a run, and what the signatures in it name.
#[derive(Clone, Debug)]
pub struct Rules {
    /// The manifest.
    pub manifest: Manifest,
    /// The hash of the manifest.
    pub id: RunId,
    /// The identity that tickets name.
    pub ticket_id: RunId,
    /// The identity that signatures name: a hash of the run and its founders.
    pub genesis_id: RunId,
    /// How members sign.
    pub scheme: Scheme,
    pub(super) method: Arc<dyn MethodRules>,
    pub(super) shape: Shape,
}

impl Rules {
    pub(super) fn new(manifest: Manifest, scheme: Scheme, method: Arc<dyn MethodRules>) -> Rules {
        let (id, ticket_id, shape) =
            (manifest.run_id(), manifest.ticket_id(), method.shape(&manifest));
        Rules { manifest, id, ticket_id, genesis_id: id, scheme, method, shape }
    }

    /// The height that a round belongs to.
    pub(super) fn height_of(&self, round: u64) -> u64 {
        round / u64::from(self.manifest.rounds_per_height)
    }

    /// The first round of a height.
    pub(super) fn first_round(&self, height: u64) -> u64 {
        height * u64::from(self.manifest.rounds_per_height)
    }

    /// The rounds of a height.
    pub(super) fn rounds_of(&self, height: u64) -> std::ops::Range<u64> {
        self.first_round(height)..self.first_round(height + 1)
    }

    /// Number of heights that the end of the run or a rollback may take back.
    pub fn revocable(&self) -> u64 {
        self.manifest.revocable()
    }

    /// The context in which segments of a height are signed and checked.
    pub(super) fn context(&self, height: u64) -> Context<'_> {
        let (run, scheme) = (&self.genesis_id, self.scheme);
        Context { run, height: Height(height), scheme, limits: self.shape.limits }
    }

    /// Number of heights that later ones look back at. A snapshot contains them.
    pub fn looked_back(&self) -> u64 {
        self.shape.looked_back
    }

    /// Number of heights whose outcomes the state of a run holds.
    pub(super) fn remembered(&self) -> u64 {
        self.looked_back().max(self.revocable() + 2).max(REMEMBERED_MIN) + 2
    }

    /// The largest snapshot of this run, in bytes.
    pub fn snapshot_len_max(&self) -> u64 {
        // There is also room for the reports, counts and names of the largest roster.
        let height = 2 * self.shape.height_bytes + (1 << 20);
        ((self.looked_back() + 2) * height + (16 << 20)).min(SNAPSHOT_LEN_MAX as u64)
    }
}
