//! A blob that is on its way.

use crate::base::time::Time;
use crate::consensus::blob::{BlobId, Partial};

pub(super) struct Download {
    /// When it began.
    pub(super) since: Time,
    pub(super) pieces: Partial,
    /// Bytes that neighbors were not told of.
    pub(super) unannounced: usize,
}

impl Download {
    pub(super) fn new(id: BlobId, since: Time) -> Download {
        Download { since, pieces: Partial::new(id), unannounced: 0 }
    }

    /// A bit for each piece, which is set if it is here. `None` if none is.
    pub(super) fn bitmap(&self) -> Option<Vec<u8>> {
        let held = Vec::from_iter(self.pieces.held());
        let byte = |held: &[bool]| held.iter().rev().fold(0, |byte, is| byte << 1 | u8::from(*is));
        held.contains(&true).then(|| held.chunks(8).map(byte).collect())
    }

    /// The bitmap, if at least this number of bytes have come since the last one.
    pub(super) fn news(&mut self, bytes_min: usize) -> Option<Vec<u8>> {
        if self.unannounced < bytes_min {
            return None;
        }
        self.unannounced = 0;
        self.bitmap()
    }
}
