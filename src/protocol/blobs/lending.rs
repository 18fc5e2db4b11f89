//! Blobs of old heights, which the caller reads from its disk for neighbors that are behind.

use std::collections::{BTreeMap, VecDeque};

use super::sizes::BLOBS_MAX;
use crate::base::id::NodeId;
use crate::consensus::blob::{Blob, BlobId};

/// Beyond this number of bytes, only the blobs of one height stay in memory.
const BYTES_MAX: usize = 64 << 20;

#[derive(Default)]
pub(super) struct Lending {
    /// From the first read to the last.
    blobs: VecDeque<Blob>,
    /// The blobs that are being read, and the neighbors that wait for them, each with the pieces that it has asked for.
    loading: BTreeMap<BlobId, BTreeMap<NodeId, Vec<u32>>>,
}

impl Lending {
    pub(super) fn get(&self, id: &BlobId) -> Option<&Blob> {
        self.blobs.iter().find(|blob| blob.id() == *id)
    }

    /// Notes that a neighbor waits for a blob, and for these of its pieces. Returns whether the caller is to read it.
    pub(super) fn load(&mut self, id: BlobId, peer: NodeId, pieces: Vec<u32>) -> bool {
        let is_new = !self.loading.contains_key(&id);
        if is_new && self.loading.len() >= BLOBS_MAX {
            return false;
        }
        let wanted = self.loading.entry(id).or_default().entry(peer).or_default();
        if !pieces.is_empty() {
            *wanted = pieces;
        }
        is_new
    }

    /// Takes a blob that was read, or the news that the disk does not have it. Returns the neighbors that can get it now.
    pub(super) fn loaded(&mut self, id: BlobId, blob: Option<Blob>) -> BTreeMap<NodeId, Vec<u32>> {
        let Some((peers, blob)) = self.loading.remove(&id).zip(blob) else {
            return BTreeMap::new();
        };
        self.blobs.push_back(blob);
        let count = (BYTES_MAX / (id.len as usize).max(1)).clamp(BLOBS_MAX / 2, 4 * BLOBS_MAX);
        self.blobs.drain(..self.blobs.len().saturating_sub(count));
        peers
    }
}
