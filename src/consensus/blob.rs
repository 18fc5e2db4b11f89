//! Blobs: records that are too large for a segment. A segment names one by its hash, and it travels in pieces.
//!
//! The hash is the root of a Merkle tree over the pieces. Each piece comes with its path to the root. So a node can take pieces
//! from any neighbors, and pass them on before it has all.

use std::fmt;
use std::sync::Arc;

use bincode::{Decode, Encode};

type Hash = [u8; 32];

/// A blob has about this number of pieces, unless they would be too short or too long.
const PIECES: usize = 64;

/// The shortest and the longest piece, in bytes. A vote waits behind a few of them.
const PIECE_LEN_MIN: usize = 8 << 10;
const PIECE_LEN_MAX: usize = 256 << 10;

/// The name of a blob.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct BlobId {
    /// The height that it belongs to.
    pub height: u64,
    /// The number of its bytes.
    pub len: u32,
    /// The root of its Merkle tree.
    pub root: Hash,
}

impl BlobId {
    /// The length of all pieces but the last one.
    pub fn piece_len(&self) -> usize {
        (self.len as usize / PIECES).next_power_of_two().clamp(PIECE_LEN_MIN, PIECE_LEN_MAX)
    }

    /// The number of pieces. There is at least one.
    pub fn pieces(&self) -> u32 {
        (self.len as usize).div_ceil(self.piece_len()).max(1) as u32
    }

    /// Where a piece lies in the blob.
    pub fn range(&self, index: u32) -> std::ops::Range<usize> {
        let at = |index: usize| index.saturating_mul(self.piece_len()).min(self.len as usize);
        at(index as usize)..at(index as usize + 1)
    }
}

/// A whole blob. Clones share its bytes.
#[derive(Clone)]
pub struct Blob(Arc<Whole>);

struct Whole {
    id: BlobId,
    bytes: Vec<u8>,
    /// The levels of the Merkle tree, from the pieces up.
    tree: Vec<Vec<Hash>>,
}

impl Blob {
    /// Hashes the bytes.
    ///
    /// # Panics
    /// If there are 4 GiB or more.
    pub fn new(height: u64, bytes: Vec<u8>) -> Blob {
        let id =
            BlobId { height, len: bytes.len().try_into().expect("below 4 GiB"), root: [0; 32] };
        let leaves = (0..id.pieces()).map(|index| leaf(&bytes[id.range(index)])).collect();
        Blob::with_leaves(id, bytes, leaves)
    }

    fn with_leaves(id: BlobId, bytes: Vec<u8>, mut level: Vec<Hash>) -> Blob {
        let mut tree = Vec::new();
        while level.len() > 1 {
            let above = level
                .chunks(2)
                .map(|pair| pair.get(1).map_or(pair[0], |right| parent(&pair[0], right)))
                .collect();
            tree.push(std::mem::replace(&mut level, above));
        }
        Blob(Arc::new(Whole { id: BlobId { root: level[0], ..id }, bytes, tree }))
    }

    /// Its name.
    pub fn id(&self) -> BlobId {
        self.0.id
    }

    /// Its bytes.
    pub fn bytes(&self) -> &[u8] {
        &self.0.bytes
    }

    /// A piece, if the blob has so many.
    pub fn piece(&self, index: u32) -> Option<Piece> {
        let Whole { id, bytes, tree } = &*self.0;
        let siblings =
            tree.iter().enumerate().filter_map(|(up, level)| level.get((index as usize >> up) ^ 1));
        (index < id.pieces()).then(|| Piece {
            id: *id,
            index,
            proof: siblings.copied().collect(),
            bytes: bytes[id.range(index)].to_vec(),
        })
    }
}

impl PartialEq for Blob {
    fn eq(&self, other: &Blob) -> bool {
        self.id() == other.id()
    }
}

impl fmt::Debug for Blob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.id().fmt(f)
    }
}

fn leaf(bytes: &[u8]) -> Hash {
    blake3::derive_key("rumormill v20 piece", bytes)
}

fn parent(left: &Hash, right: &Hash) -> Hash {
    blake3::derive_key("rumormill v20 pieces", [*left, *right].as_flattened())
}

/// A blob of which some pieces are here. Each is hashed and copied once, when it arrives, so the last one costs no more than the others.
pub struct Partial {
    id: BlobId,
    bytes: Vec<u8>,
    /// The hash and the proof of each piece that is here.
    held: Vec<Option<(Hash, Vec<Hash>)>>,
}

impl Partial {
    /// A blob without any piece.
    pub fn new(id: BlobId) -> Partial {
        Partial { id, bytes: Vec::new(), held: vec![None; id.pieces() as usize] }
    }

    /// Whether each piece is here.
    pub fn held(&self) -> impl Iterator<Item = bool> {
        self.held.iter().map(Option::is_some)
    }

    /// Whether the blob has such a piece, and it is not here.
    pub fn lacks(&self, index: u32) -> bool {
        self.held.get(index as usize).is_some_and(Option::is_none)
    }

    /// A piece, if it is here.
    pub fn piece(&self, index: u32) -> Option<Piece> {
        let (_, proof) = self.held.get(index as usize)?.clone()?;
        Some(Piece { id: self.id, index, proof, bytes: self.bytes[self.id.range(index)].to_vec() })
    }

    /// Adds a piece. Returns `false` if it is none of this blob.
    pub fn add(&mut self, piece: Piece) -> bool {
        let hash = leaf(&piece.bytes);
        if piece.id != self.id || !piece.has_leaf(hash) {
            return false;
        }
        if self.bytes.is_empty() {
            self.bytes = vec![0; self.id.len as usize];
        }
        self.bytes[self.id.range(piece.index)].copy_from_slice(&piece.bytes);
        self.held[piece.index as usize] = Some((hash, piece.proof));
        true
    }

    /// Takes the blob out, once all pieces are here.
    pub fn take_whole(&mut self) -> Option<Blob> {
        let leaves = self.held.iter().map(|held| Some(held.as_ref()?.0)).collect::<Option<_>>()?;
        self.held.clear();
        Some(Blob::with_leaves(self.id, std::mem::take(&mut self.bytes), leaves))
    }
}

/// A piece of a blob.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Piece {
    /// The blob.
    pub id: BlobId,
    /// Its number.
    pub index: u32,
    /// The siblings on its way to the root.
    pub proof: Vec<Hash>,
    /// Its bytes.
    pub bytes: Vec<u8>,
}

impl Piece {
    /// Whether it is a piece of the blob that it names.
    pub fn is_valid(&self) -> bool {
        self.has_leaf(leaf(&self.bytes))
    }

    fn has_leaf(&self, leaf: Hash) -> bool {
        let (mut index, mut width) = (self.index, self.id.pieces());
        if index >= width || self.bytes.len() != self.id.range(index).len() {
            return false;
        }
        let (mut hash, mut proof) = (leaf, self.proof.iter());
        while width > 1 {
            if index ^ 1 < width {
                let Some(sibling) = proof.next() else { return false };
                hash = if index % 2 == 0 { parent(&hash, sibling) } else { parent(sibling, &hash) };
            }
            (index, width) = (index / 2, width.div_ceil(2));
        }
        hash == self.id.root && proof.next().is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_make_up_the_blob_and_no_other_piece_is_valid() {
        for len in [0, 1, 8192, 8193, 5 * 8192 - 1, 1_200_000] {
            let blob = Blob::new(3, (0..len).map(|index| (index % 251) as u8).collect());
            let pieces: Vec<Piece> = (0..).map_while(|index| blob.piece(index)).collect();
            assert_eq!(
                pieces.iter().flat_map(|piece| piece.bytes.clone()).collect::<Vec<u8>>(),
                blob.bytes()
            );
            let spoilers: [fn(&mut Piece); 5] = [
                |piece| piece.index ^= 1,
                |piece| piece.index = u32::MAX,
                |piece| piece.bytes.push(0),
                |piece| piece.proof.push([0; 32]),
                |piece| *piece.bytes.first_mut().unwrap_or(&mut piece.id.root[0]) ^= 1,
            ];
            for piece in pieces {
                assert!(piece.is_valid());
                for spoil in spoilers {
                    let mut piece = piece.clone();
                    spoil(&mut piece);
                    assert!(!piece.is_valid(), "{len}");
                }
            }
        }
    }
}
