//! A blob of which some pieces are here.

use crate::base::time::Time;
use crate::consensus::blob::{Blob, BlobId, Piece};

pub(super) struct Download {
    id: BlobId,
    /// When it began.
    pub(super) since: Time,
    pieces: Vec<Option<Piece>>,
    held: usize,
    /// Bytes that neighbors were not told of.
    unannounced: usize,
}

impl Download {
    pub(super) fn new(id: BlobId, since: Time) -> Download {
        Download { id, since, pieces: vec![None; id.pieces() as usize], held: 0, unannounced: 0 }
    }

    pub(super) fn piece(&self, index: u32) -> Option<&Piece> {
        self.pieces.get(index as usize)?.as_ref()
    }

    pub(super) fn lacks(&self, index: u32) -> bool {
        self.pieces.get(index as usize).is_some_and(Option::is_none)
    }

    /// Adds a valid piece that it lacks. Returns the blob if that was the last one.
    pub(super) fn add(&mut self, piece: Piece) -> Option<Blob> {
        let index = piece.index as usize;
        (self.held, self.unannounced) = (self.held + 1, self.unannounced + piece.bytes.len());
        self.pieces[index] = Some(piece);
        (self.held == self.pieces.len()).then(|| {
            let pieces: Vec<&[u8]> =
                self.pieces.iter().flatten().map(|piece| &piece.bytes[..]).collect();
            Blob::new(self.id.height, pieces.concat())
        })
    }

    /// A bit for each piece, which is set if it is here. `None` if none is.
    pub(super) fn bitmap(&self) -> Option<Vec<u8>> {
        let byte = |pieces: &[Option<Piece>]| {
            pieces.iter().rev().fold(0, |byte, piece| byte << 1 | u8::from(piece.is_some()))
        };
        (self.held > 0).then(|| self.pieces.chunks(8).map(byte).collect())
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
