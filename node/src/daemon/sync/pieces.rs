//! The download of one file, in pieces from several nodes.
//!
//! The pieces of the *host* count as they are, and those of *helpers* only with the hashes that the host has named. The host is asked
//! for whatever is still missing at the end. So a helper that is slow or lies holds nothing up, and only the host can cause a false file.
//! If the hashes were known before, not even the host can.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use libp2p::PeerId;
use rumormill::protocol::message::Response;

use crate::net::RequestId;

/// Maximum number of bytes of a file in one answer.
pub(crate) const CHUNK: usize = crate::project::listing::PIECE_LEN;

/// Maximum number of helpers.
pub(crate) const HELPERS_MAX: usize = 7;

/// Maximum number of requests to one node at a time. A single one would leave a long line idle most of the time.
const WINDOW_MAX: usize = 4;

/// A line on which a piece takes longer gains nothing from further requests.
const QUICK: Duration = Duration::from_secs(3);

/// A file on its way.
#[derive(Debug)]
pub(crate) struct Pieces {
    host: PeerId,
    len_max: u64,
    /// The size of the file, once the host has told it.
    total: Option<usize>,
    /// The hashes of all pieces, one after the other.
    pub(crate) hashes: Vec<u8>,
    missing: BTreeSet<usize>,
    /// The nodes that send pieces, with the number of requests that each may have. It grows while answers are quick.
    windows: BTreeMap<PeerId, usize>,
    asked: BTreeMap<RequestId, Asked>,
    file: Vec<u8>,
    /// Whether the hashes bind the host, too. Then the caller keeps the pieces, and the file stays empty.
    is_known: bool,
}

#[derive(Debug)]
struct Asked {
    peer: PeerId,
    piece: usize,
    since: Instant,
}

/// What an answer has brought.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Taken {
    /// This piece.
    Piece(usize),
    /// Nothing, but others are on their way. A helper is asked no more, and the host for one piece at a time.
    Lost,
    /// Nothing, although the host was asked for no other piece.
    Refused,
}

impl Pieces {
    /// A file of at most `len_max` bytes, of which nothing is here.
    pub(crate) fn new(host: PeerId, len_max: u64) -> Pieces {
        Pieces {
            host,
            len_max,
            total: None,
            hashes: Vec::new(),
            missing: [0].into(),
            windows: [(host, 1)].into(),
            asked: BTreeMap::new(),
            file: Vec::new(),
            is_known: false,
        }
    }

    /// The `missing` pieces of a stream whose length and hashes are known.
    pub(crate) fn of_hashes(
        host: PeerId,
        len: u64,
        hashes: Vec<u8>,
        missing: BTreeSet<usize>,
    ) -> Pieces {
        Pieces {
            total: Some(len as usize),
            hashes,
            missing,
            is_known: true,
            ..Pieces::new(host, len)
        }
    }

    /// Lets another member send pieces.
    pub(crate) fn add_helper(&mut self, helper: PeerId) {
        self.windows.entry(helper).or_insert(1);
    }

    /// Asks each node with room in its window. `request` sends the request for the piece at an offset.
    pub(crate) fn ask(&mut self, mut request: impl FnMut(PeerId, u64) -> RequestId) {
        while let Some((peer, piece)) = self.next() {
            let asked = Asked { peer, piece, since: Instant::now() };
            self.asked.insert(request(peer, (piece * CHUNK) as u64), asked);
        }
    }

    fn next(&self) -> Option<(PeerId, usize)> {
        let of = |peer: PeerId| self.asked.values().filter(move |asked| asked.peer == peer);
        let is_open = |piece: &usize| self.asked.values().all(|asked| asked.piece != *piece);
        let open = self.missing.iter().copied().find(is_open);
        let may_send = |peer: PeerId| peer == self.host || (open.is_some() && self.total.is_some());
        let mut free = self.windows.iter().filter(|(peer, window)| of(**peer).count() < **window);
        let peer = *free.find(|(peer, _)| may_send(**peer))?.0;
        let is_new = |piece: &usize| of(peer).all(|asked| asked.piece != *piece);
        Some((peer, open.or_else(|| self.missing.iter().copied().find(is_new))?))
    }

    /// Takes the answer to a request, or its absence. `None` if the request is not of this download.
    pub(crate) fn take(&mut self, id: RequestId, answer: Option<&Response>) -> Option<Taken> {
        let Asked { peer, piece, since } = self.asked.remove(&id)?;
        let was_alone = self.asked.values().all(|asked| asked.peer != peer);
        let is_right = answer.is_some_and(|answer| self.put(peer, piece, answer));
        let Some(window) = self.windows.get_mut(&peer) else { return Some(Taken::Lost) };
        let is_refused = peer == self.host && *window == 1 && was_alone;
        *window = if is_right && since.elapsed() < QUICK { WINDOW_MAX.min(*window + 1) } else { 1 };
        self.windows.retain(|other, _| is_right || *other != peer || peer == self.host);
        Some(match () {
            () if is_right => Taken::Piece(piece),
            () if is_refused => Taken::Refused,
            () => Taken::Lost,
        })
    }

    /// Adds a piece if it is right. It must have its full size, so a node cannot prolong the download with short ones.
    pub(crate) fn put(&mut self, from: PeerId, piece: usize, answer: &Response) -> bool {
        let Response::Checkpoint { total, bytes } = answer else { return false };
        let (total, offset) = (*total.min(&(self.len_max + 1)) as usize, piece * CHUNK);
        let hash = self.hashes.as_chunks::<{ blake3::OUT_LEN }>().0.get(piece);
        let is_right = (offset + 1..=self.len_max as usize).contains(&total)
            && self.total.is_none_or(|known| known == total)
            && bytes.len() == CHUNK.min(total - offset)
            && ((from == self.host && !self.is_known)
                || hash.is_some_and(|hash| blake3::hash(bytes) == *hash));
        if is_right && self.total.replace(total).is_none() {
            self.missing = (0..total.div_ceil(CHUNK)).collect();
        }
        if is_right && self.missing.remove(&piece) && !self.is_known {
            self.file.resize(self.file.len().max(offset + bytes.len()), 0);
            self.file[offset..][..bytes.len()].copy_from_slice(bytes);
        }
        is_right
    }

    /// Gives up on all requests that are under way.
    pub(crate) fn forget_requests(&mut self) {
        self.asked.clear();
        self.windows.values_mut().for_each(|window| *window = 1);
    }

    /// About how many bytes are here, and the size of the file once that is known.
    pub(crate) fn progress(&self) -> Option<(usize, usize)> {
        self.total.map(|total| (total.saturating_sub(self.missing.len() * CHUNK), total))
    }

    /// The file, once it is whole.
    pub(crate) fn take_file(&mut self) -> Option<Vec<u8>> {
        self.missing.is_empty().then(|| std::mem::take(&mut self.file))
    }
}

/// The hashes of the pieces of a file.
pub(super) fn hashes_of(mut file: impl std::io::Read) -> std::io::Result<Vec<u8>> {
    let mut hashes = Vec::new();
    loop {
        let mut hasher = blake3::Hasher::new();
        if hasher.update_reader(std::io::Read::take(&mut file, CHUNK as u64))?.count() == 0 {
            return Ok(hashes);
        }
        hashes.extend(hasher.finalize().as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The requests that are due, by their ids from `first` on.
    fn ask(pieces: &mut Pieces, first: u64) -> Vec<(RequestId, PeerId, usize)> {
        let mut asked = Vec::new();
        pieces.ask(|peer, offset| {
            asked.push((RequestId(first + asked.len() as u64), peer, offset as usize));
            asked[asked.len() - 1].0
        });
        asked
    }

    #[test]
    fn helpers_send_pieces_although_one_lies_and_one_never_answers() {
        let file = Vec::from_iter((0..40 * CHUNK + 5).map(|index| (index / 1000) as u8));
        let [host, honest, liar, silent] = [(); 4].map(|()| PeerId::random());
        let mut pieces = Pieces::new(host, u32::MAX.into());
        pieces.hashes = hashes_of(&file[..]).unwrap();
        [honest, liar, silent].into_iter().for_each(|helper| pieces.add_helper(helper));
        // The first request is lost with the link.
        assert_eq!(ask(&mut pieces, 0), [(RequestId(0), host, 0)]);
        pieces.forget_requests();
        let mut sent = BTreeMap::<PeerId, usize>::new();
        for turn in 1..20 {
            for (id, peer, offset) in
                ask(&mut pieces, 100 * turn).into_iter().filter(|to| to.1 != silent)
            {
                let mut bytes = file[offset..file.len().min(offset + CHUNK)].to_vec();
                bytes[0] ^= u8::from(peer == liar);
                let taken = pieces
                    .take(id, Some(&Response::Checkpoint { total: file.len() as u64, bytes }));
                assert_eq!(
                    taken,
                    Some(if peer == liar { Taken::Lost } else { Taken::Piece(offset / CHUNK) })
                );
                *sent.entry(peer).or_default() += 1;
            }
        }
        assert!(pieces.take_file() == Some(file));
        assert!(sent[&honest] >= 15 && sent[&liar] == 1, "{sent:?}");
    }

    #[test]
    fn known_hashes_bind_the_host_too() {
        let host = PeerId::random();
        let mut pieces = Pieces::of_hashes(host, 1, hashes_of(&[7][..]).unwrap(), [0].into());
        let put = |byte| pieces.put(host, 0, &Response::Checkpoint { total: 1, bytes: vec![byte] });
        assert_eq!([8, 7].map(put), [false, true]);
    }

    #[test]
    fn a_host_keeps_to_its_size_and_sends_whole_pieces() {
        let (host, most) = (PeerId::random(), 3 * CHUNK);
        let answer =
            |total: usize, len| Response::Checkpoint { total: total as u64, bytes: vec![0; len] };
        for (total, len) in [(5, 0), (5, 4), (5, 6), (0, 0), (most + 1, CHUNK), (CHUNK, CHUNK + 1)]
        {
            assert!(
                !Pieces::new(host, most as u64).put(host, 0, &answer(total, len)),
                "{total} {len}"
            );
        }
        let mut pieces = Pieces::new(host, most as u64);
        let first = ask(&mut pieces, 0)[0].0;
        assert_eq!(pieces.take(first, Some(&answer(most, CHUNK))), Some(Taken::Piece(0)));
        // A busy host drops one of two requests. Then its file shrinks.
        let [(second, ..), (third, ..)] = ask(&mut pieces, 1)[..] else {
            panic!("a window of two")
        };
        assert_eq!(pieces.take(second, None), Some(Taken::Lost));
        assert_eq!(pieces.take(third, Some(&answer(most - 1, CHUNK - 1))), Some(Taken::Refused));
    }
}
