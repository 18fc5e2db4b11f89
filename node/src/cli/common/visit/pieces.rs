//! Which pieces of a file are asked of which node.
//!
//! The host's pieces count as they are, and those of other members only with the hashes that the host has named. The host is asked
//! for whatever is still missing at the end. So a member that is slow or lies holds nothing up.

use std::collections::{BTreeMap, BTreeSet};

use libp2p::PeerId;

use crate::daemon::sync::download::CHUNK;

/// Maximum number of requests to one node at a time. A single one would leave a long line idle most of the time.
const WINDOW_MAX: usize = 4;

/// A node that sends pieces.
#[derive(Default)]
struct Holder {
    asked: BTreeSet<usize>,
    /// The number of further requests that it may have. It grows while answers are quick.
    more: usize,
}

/// A file on its way.
pub(super) struct Pieces {
    host: PeerId,
    total: usize,
    /// The hashes of all pieces, one after the other.
    pub(super) hashes: Vec<u8>,
    missing: BTreeSet<usize>,
    holders: BTreeMap<PeerId, Holder>,
    file: Vec<u8>,
}

impl Pieces {
    /// A file of this length, of which no piece is here.
    pub(super) fn new(host: PeerId, total: usize) -> Pieces {
        let (missing, holders) =
            ((0..total.div_ceil(CHUNK)).collect(), [(host, Holder::default())].into());
        Pieces { host, total, hashes: Vec::new(), missing, holders, file: Vec::new() }
    }

    /// Lets another member send pieces.
    pub(super) fn add_helper(&mut self, helper: PeerId) {
        self.holders.entry(helper).or_default();
    }

    /// The next piece to ask for, and of whom.
    pub(super) fn next(&mut self) -> Option<(PeerId, usize)> {
        let is_asked =
            |piece: &usize| self.holders.values().any(|holder| holder.asked.contains(piece));
        let open = self.missing.iter().copied().find(|piece| !is_asked(piece));
        let mut free =
            self.holders.iter_mut().filter(|(_, holder)| holder.asked.len() <= holder.more);
        let (peer, holder) = free.find(|(peer, _)| open.is_some() || **peer == self.host)?;
        let piece = open.or_else(|| self.missing.difference(&holder.asked).next().copied())?;
        holder.asked.insert(piece);
        Some((*peer, piece))
    }

    /// Takes an answer, or its absence. Returns whether it was the piece. A helper that fails is asked no more.
    pub(super) fn take(
        &mut self,
        from: PeerId,
        piece: usize,
        bytes: &[u8],
        was_quick: bool,
    ) -> bool {
        let hash = self
            .hashes
            .get(piece * blake3::OUT_LEN..)
            .and_then(|hashes| hashes.first_chunk::<{ blake3::OUT_LEN }>());
        let is_right = bytes.len() == CHUNK.min(self.total - piece * CHUNK)
            && (from == self.host || hash.is_some_and(|hash| blake3::hash(bytes) == *hash));
        if let Some(holder) = self.holders.get_mut(&from) {
            holder.asked.remove(&piece);
            holder.more =
                if is_right && was_quick { (holder.more + 1).min(WINDOW_MAX - 1) } else { 0 };
        }
        if is_right && self.missing.remove(&piece) {
            self.file.resize(self.file.len().max(piece * CHUNK + bytes.len()), 0);
            self.file[piece * CHUNK..][..bytes.len()].copy_from_slice(bytes);
        }
        self.holders.retain(|peer, _| is_right || *peer != from || *peer == self.host);
        is_right
    }

    /// Gives up on all requests that are under way.
    pub(super) fn forget_requests(&mut self) {
        self.holders.values_mut().for_each(|holder| *holder = Holder::default());
    }

    /// The file, once it is whole.
    pub(super) fn take_file(&mut self) -> Option<Vec<u8>> {
        self.missing.is_empty().then(|| std::mem::take(&mut self.file))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn helpers_send_pieces_although_one_lies_and_one_never_answers() {
        let file = Vec::from_iter((0..40 * CHUNK + 5).map(|index| (index / 1000) as u8));
        let [host, honest, liar, silent] = [(); 4].map(|()| PeerId::random());
        let mut pieces = Pieces::new(host, file.len());
        pieces.hashes =
            file.chunks(CHUNK).flat_map(|piece| *blake3::hash(piece).as_bytes()).collect();
        [honest, liar, silent].into_iter().for_each(|helper| pieces.add_helper(helper));
        // The first requests are lost with the link.
        assert_eq!(std::iter::from_fn(|| pieces.next()).count(), 4);
        pieces.forget_requests();
        let mut sent = BTreeMap::<PeerId, usize>::new();
        while !pieces.missing.is_empty() {
            let asked = Vec::from_iter(
                std::iter::from_fn(|| pieces.next()).filter(|(peer, _)| *peer != silent),
            );
            assert!(!asked.is_empty());
            for (peer, piece) in asked {
                let bytes = file.chunks(CHUNK).nth(piece + usize::from(peer == liar)).unwrap();
                assert_eq!(pieces.take(peer, piece, bytes, true), peer != liar);
                *sent.entry(peer).or_default() += 1;
            }
        }
        assert!(pieces.take_file() == Some(file));
        assert!(sent[&honest] >= 16 && sent[&liar] == 1, "{sent:?}");
    }
}
