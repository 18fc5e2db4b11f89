//! A neighbor as a source of pieces: what it holds, what it was asked for, and how much it may be asked for at once.
//!
//! The *window* is the number of bytes that may be on their way. It grows while pieces come nearly as soon as the fastest one did,
//! and shrinks when they queue up, as with TCP Vegas (Brakmo and Peterson 1995).

use std::collections::BTreeMap;

use crate::base::time::Time;
use crate::consensus::blob::BlobId;

/// The first and the largest window, in bytes. The largest fills 300 Mbit/s with a round trip of 50 ms.
const WINDOW_FIRST: usize = 64 << 10;
pub(super) const WINDOW_MAX: usize = 2 << 20;

/// A piece may take this much longer than twice the fastest one before the window shrinks.
const QUEUE: Time = Time::from_millis(20);

/// The shortest wait for a piece, and that for a neighbor's first one.
pub(super) const WAIT_MIN: Time = Time::from_millis(250);
const WAIT_FIRST: Time = Time::from_millis(1_000);

/// The wait doubles each time that it was in vain, up to this number of times.
const STRIKES_MAX: u32 = 6;

/// Maximum number of blobs of which it is known what the neighbor holds, and the longest bitmap, in bytes.
const KNOWN_MAX: usize = 128;
const BITMAP_MAX: usize = 2048;

#[derive(Default)]
pub(super) struct Holder {
    /// Bitmaps of pieces, each with the number of its announcement. An empty one stands for all pieces.
    has: BTreeMap<BlobId, (u64, Vec<u8>)>,
    announcements: u64,
    /// The pieces that it was asked for, and when.
    asked: BTreeMap<(BlobId, u32), Time>,
    window: Option<usize>,
    /// The shortest and the usual time from a request to its piece.
    delays: Option<[Time; 2]>,
    /// The last height at which it has heard every member directly.
    direct_at: Option<u64>,
    /// The last blob that it has pushed.
    pushed: Option<BlobId>,
    /// The usual time from the start of a push to a piece.
    push_delay: Time,
    /// When its last piece came.
    heard_at: Time,
    strikes: u32,
}

impl Holder {
    /// Notes an announcement.
    pub(super) fn note(&mut self, id: BlobId, mut pieces: Vec<u8>) {
        self.announcements += 1;
        pieces.truncate(BITMAP_MAX);
        // Frames can overtake each other.
        let pieces = if self.has_all(&id) { Vec::new() } else { pieces.to_vec() };
        self.has.insert(id, (self.announcements, pieces));
        if self.has.len() > KNOWN_MAX {
            let oldest = self.has.iter().min_by_key(|(_, (number, _))| *number).map(|(id, _)| *id);
            self.has.retain(|id, _| Some(*id) != oldest);
        }
    }

    /// Notes at which height it hears every member directly. Returns whether that has ended.
    pub(super) fn note_direct(&mut self, height: Option<u64>) -> bool {
        std::mem::replace(&mut self.direct_at, height).is_some() && height.is_none()
    }

    /// Whether it gets a blob from its author without asking.
    pub(super) fn awaits_push(&self, id: &BlobId) -> bool {
        super::sizes::is_small(id)
            && self.direct_at.is_some_and(|height| height.abs_diff(id.height) <= 1)
    }

    /// Notes that it pushes a blob. It owes the pieces as if it had been asked for them. That
    /// counts once for each height, so that it cannot hold up a download by saying it again.
    pub(super) fn expect_push(&mut self, id: BlobId, now: Time) {
        self.note(id, Vec::new());
        if self.pushed.is_none_or(|last| last.height < id.height) {
            self.pushed = Some(id);
            for index in 0..id.pieces() {
                self.ask(id, index, now);
            }
        }
    }

    pub(super) fn has_all(&self, id: &BlobId) -> bool {
        self.has.get(id).is_some_and(|(_, pieces)| pieces.is_empty())
    }

    pub(super) fn has(&self, id: &BlobId, index: u32) -> bool {
        let is_set = |byte: &u8| byte >> (index % 8) & 1 == 1;
        self.has.get(id).is_some_and(|(_, pieces)| {
            pieces.is_empty() || pieces.get(index as usize / 8).is_some_and(is_set)
        })
    }

    /// How often it has let this node wait in vain, since its last piece.
    pub(super) fn strikes(&self) -> u32 {
        self.strikes
    }

    /// Whether it may be asked for one more piece of a blob. Two pieces always fit, so that the link does not run dry.
    pub(super) fn has_room(&self, id: &BlobId) -> bool {
        let on_their_way = (self.asked.len() + 1) * id.piece_len().min(id.len as usize);
        self.has.contains_key(id)
            && (self.asked.len() < 2 || on_their_way <= self.window.unwrap_or(WINDOW_FIRST))
    }

    pub(super) fn ask(&mut self, id: BlobId, index: u32, now: Time) {
        self.asked.insert((id, index), now);
    }

    /// The pieces that it owes, each with the time since which it has sent nothing.
    pub(super) fn waits(&self) -> impl Iterator<Item = ((BlobId, u32), Time)> + '_ {
        self.asked.iter().map(|(piece, since)| (*piece, self.heard_at.max(*since)))
    }

    /// If it owes nothing: how long another neighbor may be silent before this one is asked for the same piece.
    pub(super) fn takes_over_after(&self) -> Option<Time> {
        let usual = self.delays.map_or(WAIT_MIN, |[_, usual]| Time(3 * usual.0) + QUEUE);
        (self.asked.is_empty() && self.strikes == 0).then_some(usual)
    }

    /// Notes that a piece has come.
    pub(super) fn delivered(&mut self, id: BlobId, index: u32, now: Time) {
        let was_full = !self.has_room(&id);
        let Some(asked) = self.asked.remove(&(id, index)) else { return };
        let delay = now.since(asked);
        self.heard_at = now;
        self.strikes = 0;
        if self.pushed == Some(id) {
            // It had no round trip, so it says nothing about requests and their window.
            self.push_delay = Time((3 * self.push_delay.0 + delay.0) / 4);
            return;
        }
        let [least, usual] = self.delays.unwrap_or([delay; 2]);
        // The shortest delay is forgotten slowly, because pieces become longer and routes change.
        let least = delay.min(Time(least.0 + least.0 / 1024));
        self.delays = Some([least, Time((3 * usual.0 + delay.0) / 4)]);
        let (window, len) = (self.window.unwrap_or(WINDOW_FIRST), id.range(index).len());
        self.window = Some(match delay > Time(2 * least.0) + QUEUE {
            true => window.saturating_sub(len / 2).max(2 * id.piece_len()),
            false => (window + if was_full { len } else { 0 }).min(WINDOW_MAX),
        });
    }

    /// Forgets what it holds, after a false piece. It is asked last from now on.
    pub(super) fn distrust(&mut self) {
        *self = Holder { strikes: STRIKES_MAX, window: Some(0), ..Holder::default() };
    }

    /// Gives up requests that are not needed any more, or that have waited too long.
    pub(super) fn expire(&mut self, is_needed: impl Fn(&BlobId) -> bool, now: Time) {
        self.asked.retain(|(id, _), _| is_needed(id));
        let wait = self.delays.map_or(WAIT_FIRST, |[_, usual]| WAIT_MIN.max(Time(4 * usual.0)));
        // A pushed piece can queue behind its copies for all other members.
        let is_pushing = self.asked.keys().any(|(id, _)| Some(*id) == self.pushed);
        let wait = if is_pushing { WAIT_FIRST.max(Time(4 * self.push_delay.0)) } else { wait };
        let (heard_at, wait) = (self.heard_at, Time(wait.0 << self.strikes));
        let (expired, waiting): (BTreeMap<_, _>, _) = std::mem::take(&mut self.asked)
            .into_iter()
            .partition(|(_, since)| now.since(heard_at.max(*since)) > wait);
        self.asked = waiting;
        if !expired.is_empty() {
            // The neighbor may have dropped these blobs. Requests for them must not crowd out all others.
            self.has.retain(|id, _| self.strikes == 0 || expired.keys().all(|(of, _)| of != id));
            self.strikes = (self.strikes + 1).min(STRIKES_MAX);
            self.window = Some(self.window.unwrap_or(WINDOW_FIRST) / 2);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: BlobId = BlobId { height: 0, len: 64 << 20, root: [0; 32] };

    /// The part of the time in which a link of 50 ms is busy, and the longest wait of a frame behind its pieces, in seconds.
    fn use_of_link(mbit: f64) -> (f64, f64) {
        let (mut holder, piece_s) = (Holder::default(), ID.piece_len() as f64 * 8e-6 / mbit);
        holder.note(ID, Vec::new());
        let (mut now_s, mut free_s, mut longest_s, mut next) = (0.0_f64, 0.0_f64, 0.0_f64, 0);
        let mut arrivals = std::collections::VecDeque::new();
        for index in 0..ID.pieces() {
            while holder.has_room(&ID) && next < ID.pieces() {
                holder.ask(ID, next, Time::from_secs_f64(now_s));
                (free_s, next) = (free_s.max(now_s + 0.025) + piece_s, next + 1);
                longest_s = longest_s.max(free_s - now_s - 0.025);
                arrivals.push_back(free_s + 0.025);
            }
            now_s = arrivals.pop_front().unwrap();
            holder.delivered(ID, index, Time::from_secs_f64(now_s));
        }
        (f64::from(ID.pieces()) * piece_s / now_s, longest_s)
    }

    #[test]
    fn the_window_fills_a_link_and_keeps_its_queue_short() {
        let [(slow, slow_wait_s), (fast, fast_wait_s)] = [10.0, 100.0].map(use_of_link);
        assert!(slow > 0.95 && fast > 0.95, "{slow} {fast}");
        assert!(slow_wait_s < 1.5 && fast_wait_s < 0.25, "{slow_wait_s} {fast_wait_s}");
    }

    #[test]
    fn a_silent_neighbor_loses_its_requests_and_takes_over_nothing() {
        let mut holder = Holder::default();
        holder.note(ID, vec![0b10]);
        assert!(holder.has(&ID, 1) && !holder.has(&ID, 0) && !holder.has(&ID, 9));
        holder.ask(ID, 1, Time::ZERO);
        holder.expire(|_| true, WAIT_FIRST);
        assert_eq!(holder.waits().count(), 1);
        holder.expire(|_| true, WAIT_FIRST + Time(1));
        assert_eq!((holder.waits().count(), holder.takes_over_after()), (0, None));
    }
}
