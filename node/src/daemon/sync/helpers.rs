//! The other neighbors, from which pieces of a model come at the same time.
//!
//! The neighbor that has offered the model sends it from the start, and names the hash of each piece. The helpers send pieces from
//! the end, until both meet. So a helper that is slow or lies holds nothing up, and only the first neighbor can cause a false model.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::Path;

use rumormill::base::id::NodeId;

use super::download::CHUNK;
use crate::net::RequestId;

/// Maximum number of helpers.
const HELPERS_MAX: usize = 7;

/// The length of a piece's hash.
pub(super) const HASH_LEN: usize = blake3::OUT_LEN;

/// The helpers of one download. Each is asked for one piece at a time, by its number.
#[derive(Debug, Default)]
pub(super) struct Helpers {
    idle: Vec<NodeId>,
    asked: BTreeMap<RequestId, (NodeId, usize)>,
    /// The hashes of all pieces, one after the other.
    pub(super) hashes: Vec<u8>,
    /// The pieces that have come, with their lengths.
    pieces: BTreeMap<usize, usize>,
}

impl Helpers {
    pub(super) fn new(neighbors: impl Iterator<Item = NodeId>) -> Helpers {
        Helpers { idle: neighbors.take(HELPERS_MAX).collect(), ..Helpers::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.idle.is_empty() && self.asked.is_empty()
    }

    /// The number of bytes that wait for the pieces before them.
    pub(super) fn bytes(&self) -> usize {
        self.pieces.len() * CHUNK
    }

    /// Lets each idle helper send the last piece after `head` that nobody has been asked for.
    pub(super) fn ask(
        &mut self,
        head: usize,
        mut request: impl FnMut(NodeId, usize) -> Option<RequestId>,
    ) {
        let is_asked = |piece: &usize| self.asked.values().any(|(_, asked)| asked == piece);
        let open = (head + 1..self.hashes.len() / HASH_LEN).rev();
        let open = open.filter(|piece| !self.pieces.contains_key(piece) && !is_asked(piece));
        for piece in Vec::from_iter(open.take(self.idle.len())) {
            let Some(helper) = self.idle.pop() else { return };
            self.asked.extend(request(helper, piece).map(|id| (id, (helper, piece))));
        }
    }

    /// Whether a helper was asked so.
    pub(super) fn awaits(&self, id: RequestId) -> bool {
        self.asked.contains_key(&id)
    }

    /// Checks the answer of a helper. Returns the number of the piece if it is right. Otherwise, the helper is asked no more.
    pub(super) fn check(&mut self, id: RequestId, bytes: &[u8]) -> Option<usize> {
        let (helper, piece) = self.asked.remove(&id)?;
        let hash = &self.hashes[piece * HASH_LEN..][..HASH_LEN];
        ((1..=CHUNK).contains(&bytes.len()) && blake3::hash(bytes) == *hash).then(|| {
            self.pieces.insert(piece, bytes.len());
            self.idle.push(helper);
            piece
        })
    }

    /// The length of this piece, if it has come. It and the earlier ones are forgotten.
    pub(super) fn remove(&mut self, piece: usize) -> Option<usize> {
        self.pieces = self.pieces.split_off(&piece);
        self.pieces.remove(&piece)
    }
}

/// The hashes of a file's pieces.
pub(super) fn hashes_of(path: &Path) -> io::Result<Vec<u8>> {
    let file = std::fs::File::open(path)?;
    let mut hashes = Vec::new();
    for _ in 0..file.metadata()?.len().div_ceil(CHUNK as u64) {
        hashes.extend(
            blake3::Hasher::new().update_reader((&file).take(CHUNK as u64))?.finalize().as_bytes(),
        );
    }
    Ok(hashes)
}
