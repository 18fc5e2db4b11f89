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
    pieces: BTreeMap<usize, Vec<u8>>,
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

    /// Takes an answer. Returns `false` if it is not that of a helper. One that lacks the piece, or sends another, is asked no more.
    pub(super) fn take(&mut self, id: RequestId, bytes: Option<&[u8]>) -> bool {
        let Some((helper, piece)) = self.asked.remove(&id) else { return false };
        let hash = &self.hashes[piece * HASH_LEN..][..HASH_LEN];
        if let Some(bytes) =
            bytes.filter(|bytes| bytes.len() <= CHUNK && blake3::hash(bytes) == *hash)
        {
            self.pieces.insert(piece, bytes.to_vec());
            self.idle.push(helper);
        }
        true
    }

    /// Takes out this piece, if it is here, and forgets the earlier ones.
    pub(super) fn remove(&mut self, piece: usize) -> Option<Vec<u8>> {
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
