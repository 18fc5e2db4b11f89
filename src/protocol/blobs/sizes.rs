//! The sizes of blobs and of their messages.

use crate::consensus::blob::BlobId;

/// Maximum number of blobs in a message. It suffices for all records of two heights.
pub(super) const BLOBS_MAX: usize = 32;

/// Whether a blob may be pushed. Any window has room for its pieces.
pub(in crate::protocol) fn is_small(id: &BlobId) -> bool {
    id.pieces() <= 2
}
