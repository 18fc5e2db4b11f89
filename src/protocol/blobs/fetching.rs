//! Which pieces this node asks of which neighbor, and which it sends.

use std::collections::BTreeMap;

use super::download::Download;
use super::holder::{Holder, WAIT_MIN, WINDOW_MAX};
use super::lending::Lending;
use super::sizes::{BLOBS_MAX, is_small};
use crate::base::id::NodeId;
use crate::base::time::Time;
use crate::consensus::blob::{Blob, BlobId, Piece};
use crate::protocol::deciding::Deciding;
use crate::protocol::message::{Frame, Transfer};
use crate::protocol::output::{Offence, Output, Stats};
use crate::protocol::run::Run;

/// With more neighbors, most of them are neighbors of a blob's author, too. Then they hear of its pieces in larger batches.
pub(super) const FEW_NEIGHBORS: usize = 4;
pub(super) const BATCH_BYTES: usize = 64 << 10;

/// The shortest and the longest time between two looks at downloads that do not move.
pub(super) const TICK_MIN: Time = Time::from_millis(50);
pub(super) const TICK_MAX: Time = Time::from_millis(5_000);

/// The blobs that are on their way to this node, and what its neighbors hold of them.
#[derive(Default)]
pub(in crate::protocol) struct Blobs {
    pub(super) downloads: BTreeMap<BlobId, Download>,
    pub(super) holders: BTreeMap<NodeId, Holder>,
    pub(super) lending: Lending,
    /// How long the last downloads took, in seconds.
    pub(super) took_s: BTreeMap<BlobId, f64>,
    /// When a download last began or moved.
    pub(super) moved_at: Time,
    /// When downloads are looked at again, even without news.
    pub(super) tick: Option<Time>,
    pub(super) has_news: bool,
    pub(super) stats: Stats,
}

impl Blobs {
    pub(in crate::protocol) fn stats(&self) -> &Stats {
        &self.stats
    }

    /// Takes a neighbor that has greeted, and tells it which blobs of the open heights are here.
    pub(in crate::protocol) fn connect(
        &mut self,
        deciding: &Deciding,
        peer: NodeId,
        out: &mut Vec<Output>,
    ) {
        self.holders.entry(peer).or_default();
        self.answer(deciding, peer, &deciding.blobs.since(deciding.certified()), out);
    }

    pub(in crate::protocol) fn disconnect(&mut self, peer: &NodeId) {
        self.has_news |= self.holders.remove(peer).is_some();
    }

    /// Takes a neighbor's [`Frame::Direct`]. One that needs gossip again is told what is here.
    pub(in crate::protocol) fn note_direct(
        &mut self,
        deciding: &Deciding,
        peer: NodeId,
        height: Option<u64>,
        out: &mut Vec<Output>,
    ) {
        let Some(holder) = self.holders.get_mut(&peer) else { return };
        if holder.note_direct(height) {
            self.connect(deciding, peer, out);
        }
    }

    /// Pushes this node's blob of the lowest open height, after the segment that names it.
    pub(in crate::protocol) fn push_own(
        &mut self,
        run: &Run,
        deciding: &Deciding,
        out: &mut Vec<Output>,
    ) {
        let height = deciding.certified();
        let Some((settings, ledger)) = deciding.settings(height).zip(deciding.ledger(height))
        else {
            return;
        };
        let named = run.rules.method.blobs(settings, ledger);
        let own = named.iter().find(|(origin, _)| Some(*origin) == deciding.origin(&run.me));
        let Some(blob) = own.and_then(|(_, id)| deciding.blobs.get(id)) else { return };
        let waiting = self.holders.iter().filter(|(_, holder)| holder.awaits_push(&blob.id()));
        let mut peers = Vec::from_iter(waiting.map(|(peer, _)| *peer));
        // Authors begin with different neighbors, so that no member is last with all records.
        peers.sort_by_key(|peer| *peer < run.me);
        for to in &peers {
            self.send(*to, Transfer::Push(blob.id()), out);
        }
        // As ordinary frames, these pieces cannot overtake their segment.
        for to in peers {
            for piece in (0..blob.id().pieces()).filter_map(|index| blob.piece(index)) {
                self.send(to, Transfer::Piece(piece), out);
            }
        }
    }

    /// When time alone gives this part something to do.
    pub(in crate::protocol) fn deadline(&self) -> Option<Time> {
        self.tick
    }

    /// When a download last began or moved.
    pub(in crate::protocol) fn moved_at(&self) -> Time {
        self.moved_at
    }

    /// Whether blobs are on their way, and arriving.
    pub(in crate::protocol) fn is_moving(&self, now: Time) -> bool {
        !self.downloads.is_empty() && now.since(self.moved_at) < TICK_MAX
    }

    /// The time from the first news of a recent blob to its last piece, in seconds. `None` if it was not downloaded.
    pub(in crate::protocol) fn took_s(&self, id: &BlobId) -> Option<f64> {
        self.took_s.get(id).copied()
    }

    /// Takes a neighbor's message. Returns the blob that it completes.
    ///
    /// # Errors
    /// It has a false piece.
    pub(in crate::protocol) fn on_transfer(
        &mut self,
        deciding: &Deciding,
        from: NodeId,
        transfer: Transfer,
        now: Time,
        out: &mut Vec<Output>,
    ) -> Result<Option<Blob>, Offence> {
        let Some(holder) = self.holders.get_mut(&from) else { return Ok(None) };
        match transfer {
            Transfer::Have(blobs) => {
                blobs.into_iter().take(BLOBS_MAX).for_each(|(id, pieces)| holder.note(id, pieces));
                self.has_news = true;
            }
            Transfer::Push(id) if is_small(&id) && self.downloads.contains_key(&id) => {
                holder.expect_push(id, now);
            }
            // Its segment was lost, so its pieces will be dropped, and asked for later.
            Transfer::Push(id) => holder.note(id, Vec::new()),
            Transfer::Ask(ids) => self.answer(deciding, from, &ids, out),
            Transfer::Want(wanted) => self.serve(deciding, from, wanted, out),
            Transfer::Piece(piece) => return self.on_piece(from, piece, now),
        }
        Ok(None)
    }

    /// Tells a neighbor what is here of some blobs. Old ones are read from the disk first.
    pub(super) fn answer(
        &mut self,
        deciding: &Deciding,
        to: NodeId,
        ids: &[BlobId],
        out: &mut Vec<Output>,
    ) {
        let mut have = Vec::new();
        for id in ids.iter().take(BLOBS_MAX) {
            match self.downloads.get(id) {
                _ if deciding.blobs.get(id).is_some() || self.lending.get(id).is_some() => {
                    have.push((*id, Vec::new()))
                }
                Some(download) => have.extend(download.bitmap().map(|pieces| (*id, pieces))),
                None => self.load(deciding, *id, to, Vec::new(), out),
            }
        }
        if !have.is_empty() {
            self.send(to, Transfer::Have(have), out);
        }
    }

    /// Has an old blob read from the disk, for a neighbor that waits for these of its pieces.
    pub(super) fn load(
        &mut self,
        deciding: &Deciding,
        id: BlobId,
        to: NodeId,
        pieces: Vec<u32>,
        out: &mut Vec<Output>,
    ) {
        if id.height < deciding.certified() && self.lending.load(id, to, pieces) {
            self.stats.loaded += u64::from(id.len);
            out.push(Output::Load(id));
        }
    }

    /// Sends the pieces that a neighbor asks for. One that is behind may ask long after their announcement, when they are only on the disk.
    pub(super) fn serve(
        &mut self,
        deciding: &Deciding,
        to: NodeId,
        wanted: Vec<(BlobId, Vec<u32>)>,
        out: &mut Vec<Output>,
    ) {
        let mut room = WINDOW_MAX;
        for (id, mut indices) in wanted.into_iter().take(BLOBS_MAX) {
            indices.truncate(room / id.piece_len());
            room -= indices.len() * id.piece_len();
            let whole = deciding.blobs.get(&id).or_else(|| self.lending.get(&id));
            let pieces = match (whole, self.downloads.get(&id)) {
                (Some(blob), _) => {
                    Vec::from_iter(indices.iter().filter_map(|index| blob.piece(*index)))
                }
                (None, Some(partial)) => {
                    indices.iter().filter_map(|index| partial.pieces.piece(*index)).collect()
                }
                (None, None) => {
                    self.load(deciding, id, to, indices, out);
                    continue;
                }
            };
            pieces.into_iter().for_each(|piece| self.send_piece(to, piece, out));
        }
    }

    pub(super) fn send_piece(&mut self, to: NodeId, piece: Piece, out: &mut Vec<Output>) {
        let bytes = Frame::Transfer(Transfer::Piece(piece)).encode();
        self.stats.bytes_sent += bytes.len() as u64;
        out.push(Output::SendPiece { to, bytes });
    }

    pub(super) fn on_piece(
        &mut self,
        from: NodeId,
        piece: Piece,
        now: Time,
    ) -> Result<Option<Blob>, Offence> {
        let (id, index, len) = (piece.id, piece.index, piece.bytes.len());
        let mut download =
            self.downloads.get_mut(&id).filter(|download| download.pieces.lacks(index));
        self.has_news = true;
        if download.as_mut().is_some_and(|download| !download.pieces.add(piece)) {
            self.holders.entry(from).or_default().distrust();
            return Err(Offence::InvalidStatement(
                "a piece of a record does not fit its hash".into(),
            ));
        }
        self.holders.entry(from).or_default().delivered(id, index, now);
        let Some(download) = download else {
            self.stats.duplicates += len as u64;
            return Ok(None);
        };
        self.moved_at = now;
        download.unannounced += len;
        let Some(blob) = download.pieces.take_whole() else { return Ok(None) };
        self.took_s.insert(id, now.since(download.since).as_secs_f64());
        if self.took_s.len() > 2 * BLOBS_MAX {
            self.took_s.pop_first();
        }
        self.stats.accepted += u64::from(id.len);
        self.stats.accepted_bytes += u64::from(id.len);
        Ok(Some(blob))
    }

    /// Takes what the caller has read from its disk, and tells the neighbors that wait for it.
    pub(in crate::protocol) fn on_loaded(
        &mut self,
        id: BlobId,
        blob: Option<Blob>,
        out: &mut Vec<Output>,
    ) {
        for (to, indices) in self.lending.loaded(id, blob.clone()) {
            self.send(to, Transfer::Have(vec![(id, Vec::new())]), out);
            for piece in indices.into_iter().filter_map(|index| blob.as_ref()?.piece(index)) {
                self.send_piece(to, piece, out);
            }
        }
    }

    /// Tells the neighbors that lack it that a blob is here: whole, or these pieces of it.
    pub(in crate::protocol) fn announce(
        &mut self,
        id: BlobId,
        pieces: Vec<u8>,
        out: &mut Vec<Output>,
    ) {
        let lacking = self
            .holders
            .iter()
            .filter(|(_, holder)| !holder.has_all(&id) && !holder.awaits_push(&id));
        for to in lacking.map(|(peer, _)| *peer).collect::<Vec<NodeId>>() {
            self.send(to, Transfer::Have(vec![(id, pieces.clone())]), out);
        }
    }

    /// Begins and ends downloads, announces new pieces, and asks for more.
    pub(in crate::protocol) fn step(
        &mut self,
        run: &Run,
        deciding: &Deciding,
        now: Time,
        out: &mut Vec<Output>,
    ) {
        let wanted = deciding.lacking_blobs(&run.rules);
        self.downloads.retain(|id, _| wanted.contains(id));
        let mut is_due = self.tick.is_some_and(|tick| tick <= now);
        for id in wanted {
            self.downloads.entry(id).or_insert_with(|| {
                (self.has_news, self.moved_at) = (true, now);
                // Nobody announces the blobs of a height that is decided.
                is_due |= deciding.is_decided(id.height);
                Download::new(id, now)
            });
        }
        if !std::mem::take(&mut self.has_news) && !is_due && !self.downloads.is_empty() {
            return;
        }
        let downloads = &self.downloads;
        self.holders
            .values_mut()
            .for_each(|holder| holder.expire(|id| downloads.contains_key(id), now));
        if self.downloads.is_empty() {
            self.tick = None;
            return;
        }
        let batch = if self.holders.len() > FEW_NEIGHBORS { BATCH_BYTES } else { 1 };
        let news = self
            .downloads
            .iter_mut()
            .filter_map(|(id, download)| Some((*id, download.news(batch)?)));
        for (id, pieces) in news.filter(|_| !run.follows).collect::<Vec<_>>() {
            self.announce(id, pieces, out);
        }
        self.request(run, now, out);
        if is_due {
            self.search(deciding, now, out);
        }
        let tick = now + Time(now.since(self.moved_at).0 / 2).clamp(TICK_MIN, TICK_MAX);
        self.tick = Some(self.tick.filter(|_| !is_due).map_or(tick, |before| before.min(tick)));
    }

    /// Asks each neighbor with room in its window for pieces, those of the rarest blobs first.
    pub(super) fn request(&mut self, run: &Run, now: Time, out: &mut Vec<Output>) {
        let mut asked: BTreeMap<(BlobId, u32), Time> = BTreeMap::new();
        for (piece, since) in self.holders.values().flat_map(Holder::waits) {
            asked.entry(piece).and_modify(|known| *known = since.max(*known)).or_insert(since);
        }
        let mut ids: Vec<BlobId> = self.downloads.keys().copied().collect();
        ids.sort_by_cached_key(|id| {
            self.holders.values().filter(|holder| holder.has_all(id)).count()
        });
        let mut peers: Vec<NodeId> = self.holders.keys().copied().collect();
        peers.sort_by_key(|peer| self.holders[peer].strikes());
        // Nodes begin with different pieces, so that they can exchange them.
        let turn = u32::from(u16::from_le_bytes([run.me.0[0], run.me.0[1]]));
        for peer in peers {
            let holder = self.holders.get_mut(&peer).expect("listed above");
            let (overdue, mut wanted) = (holder.takes_over_after(), Vec::new());
            for id in &ids {
                let (download, mut indices) = (&self.downloads[id], Vec::new());
                for index in (0..id.pieces()).map(|index| (index + turn) % id.pieces()) {
                    if !holder.has_room(id) {
                        break;
                    }
                    let is_free = asked
                        .get(&(*id, index))
                        .is_none_or(|since| overdue.is_some_and(|after| now.since(*since) > after));
                    if is_free && download.pieces.lacks(index) && holder.has(id, index) {
                        holder.ask(*id, index, now);
                        asked.insert((*id, index), now);
                        indices.push(index);
                    }
                }
                wanted.extend((!indices.is_empty()).then_some((*id, indices)));
            }
            for wanted in wanted.chunks(BLOBS_MAX) {
                self.send(peer, Transfer::Want(wanted.to_vec()), out);
            }
        }
    }

    /// Asks neighbors about the blobs of which no piece is on its way. Their announcements may be lost.
    pub(super) fn search(&mut self, deciding: &Deciding, now: Time, out: &mut Vec<Output>) {
        // A third node can bring a segment before its author's push begins.
        let may_be_pushed = |id: &BlobId| {
            self.holders.values().all(|holder| holder.awaits_push(id))
                && !deciding.is_decided(id.height)
                && now.since(self.downloads[id].since) < WAIT_MIN
        };
        let is_coming = |id: &&BlobId| {
            may_be_pushed(id)
                || self.holders.values().any(|holder| holder.strikes() == 0 && holder.has_all(id))
        };
        let stuck: Vec<BlobId> =
            self.downloads.keys().filter(|id| !is_coming(id)).copied().collect();
        for peer in self.holders.keys().copied().collect::<Vec<NodeId>>() {
            let unknown: Vec<BlobId> = stuck
                .iter()
                .rev()
                .filter(|id| !self.holders[&peer].has_all(id))
                .take(BLOBS_MAX)
                .copied()
                .collect();
            if !unknown.is_empty() {
                self.send(peer, Transfer::Ask(unknown), out);
            }
        }
    }

    pub(super) fn send(&mut self, to: NodeId, transfer: Transfer, out: &mut Vec<Output>) {
        let bytes = Frame::Transfer(transfer).encode();
        self.stats.bytes_sent += bytes.len() as u64;
        out.push(Output::Send { to, bytes });
    }
}
