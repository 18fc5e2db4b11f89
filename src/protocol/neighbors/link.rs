//! What a node knows of a neighbor, and what the neighbor knows of it.

use std::collections::{BTreeMap, BTreeSet};

use super::announcing::Announcing;
use crate::base::clock::PoissonClock;
use crate::base::id::{NodeId, Origin};
use crate::base::time::Time;
use crate::consensus::block::ControlKey;
use crate::consensus::tally::VoteRequest;
use crate::protocol::limits::OPEN_HEIGHTS;

/// How long an exchange or a request may stay unanswered.
const ANSWER_WAIT: Time = Time::from_millis(10_000);

/// How long this node does not ask a neighbor for a model after the neighbor had none.
const DECLINED: Time = Time::from_millis(2_000);

/// Maximum number of exchanges in a row without other members' records. A guess.
const WITHHELD_MAX: usize = 7;

/// The state of the link to a neighbor.
pub(super) struct Link {
    greeted: bool,
    offended: bool,
    /// How often the hello was repeated, and the earliest time of the next repetition.
    hellos: (u32, Time),
    /// Heights below this one are forgotten.
    oldest: u64,
    pub(super) exchanges: Exchanges,
    pub(super) announcing: Announcing,
    pub(super) frames: LinkFrames,
    pub(super) records: KnownRecords,
    pub(super) news: LinkNews,
    pub(super) history: History,
}

/// When exchanges with the neighbor begin, and how long they take.
pub(super) struct Exchanges {
    pub(super) clock: PoissonClock,
    pub(super) due: Time,
    /// The clock fired while an exchange was under way.
    pub(super) again: bool,
    /// How often this node's clock fired since the run started, and how many of the exchanges begun then were answered.
    pub(super) fired: u64,
    pub(super) completed: u64,
    /// Frames sent one after another without news in them.
    pub(super) quiet: u32,
    pub(super) opened: Option<Time>,
    /// Number of heights certified here when the exchange under way was opened.
    pub(super) opened_at: u64,
    /// Number of heights certified here when the last answered exchange was opened.
    pub(super) answered_at: Option<u64>,
    /// Mean time from opening an exchange to its answer, in seconds.
    pub(super) round_trip_s: Option<f64>,
    /// The shortest of those times.
    pub(super) shortest_s: Option<f64>,
}

/// The numbers of frames. They show which frames were lost.
#[derive(Default)]
pub(super) struct LinkFrames {
    pub(super) sequence: u8,
    pub(super) received: Option<u8>,
    /// When the last frame of an exchange came.
    pub(super) received_at: Time,
    pub(super) lost_track: bool,
    pub(super) send_full: bool,
}

/// Which records the two nodes hold, as far as they have told each other. All of it is bounded by heights × roster.
#[derive(Default)]
pub(super) struct KnownRecords {
    /// Bytes of each segment that the neighbor holds: by height, by origin.
    pub(super) peer_has: BTreeMap<u64, Vec<u32>>,
    /// Bytes of each segment that the neighbor knows to be held here.
    pub(super) advertised: BTreeMap<u64, Vec<u32>>,
    /// 1 where the neighbor knows a segment to be closed: by height, by origin.
    pub(super) closed: BTreeMap<u64, Vec<u16>>,
    /// Segments that the neighbor wants whole.
    pub(super) peer_wants: BTreeSet<(u64, u16)>,
    /// Segments that this node wants whole.
    pub(super) we_want: BTreeSet<(u64, u16)>,
    /// Number of exchanges in a row that left out the records of other members.
    withheld: usize,
}

/// What the neighbor has heard of decisions and members.
#[derive(Default)]
pub(super) struct LinkNews {
    /// What the neighbor has heard of the decision on its lowest open height.
    pub(super) heard: HeardFrom,
    pub(super) controls: BTreeSet<(u64, ControlKey)>,
    /// Requests of strangers that the neighbor has passed on.
    pub(super) passed_on: BTreeSet<(u64, ControlKey)>,
    pub(super) evidence: BTreeSet<(u64, Origin)>,
    /// The number of certified heights that this node last told the neighbor.
    pub(super) said_certified: u64,
    /// The last height at which the neighbor has said that it hears every member directly.
    pub(super) direct_at: Option<u64>,
    /// The last height in which the neighbor has sent a segment of its own.
    pub(super) own_segment_at: Option<u64>,
}

/// How far the neighbor's history goes, and what this node asks of it.
#[derive(Default)]
pub(super) struct History {
    /// Number of heights that the neighbor has certified.
    pub(super) certified: u64,
    /// Certified heights after which the neighbor has another history.
    pub(super) difference: Option<u64>,
    /// The first height that the neighbor keeps the history of, as far as it has said so.
    pub(super) history_from: u64,
    /// This node does not ask the neighbor for a model before this time. The neighbor had none of use.
    pub(super) declined_until: Time,
    /// This node's number of certified heights, and the number of exchanges since then in which the neighbor was ahead.
    pub(super) ahead: (u64, u32),
    /// When this node sent a request that is still unanswered.
    pub(super) asked: Option<Time>,
}

impl Exchanges {
    /// Sets the clock anew.
    pub(super) fn wait(&mut self, rate: f64, now: Time) {
        self.due = now + self.clock.wait(rate).max(Time(1));
    }
}

/// What a neighbor has heard of a decision. Everything that was said in it has a place
/// ([`crate::consensus::simplex::Decision::said`]).
#[derive(Debug, Default)]
pub(super) struct HeardFrom {
    pub(super) height: u64,
    /// The neighbor was told everything before this place, or does not need it.
    pub(super) next: usize,
    /// Later places that the neighbor itself has told this node.
    pub(super) known: BTreeSet<usize>,
    /// What the neighbor wants to be told.
    pub(super) wish: VoteRequest,
    /// Whether something was left out because of its tally.
    pub(super) is_thinned: bool,
}

impl HeardFrom {
    /// Forgets everything if it is about another height.
    pub(super) fn about(&mut self, height: u64) -> &mut HeardFrom {
        if self.height != height {
            *self = HeardFrom { height, ..HeardFrom::default() };
        }
        self
    }
}

impl Link {
    pub(super) fn new(clock: PoissonClock, now: Time) -> Link {
        Link {
            greeted: false,
            offended: false,
            hellos: (0, now),
            oldest: 0,
            exchanges: Exchanges {
                clock,
                due: now,
                again: false,
                fired: 0,
                completed: 0,
                quiet: 0,
                opened: None,
                opened_at: 0,
                answered_at: None,
                round_trip_s: None,
                shortest_s: None,
            },
            announcing: Announcing::default(),
            frames: LinkFrames { send_full: true, ..LinkFrames::default() },
            records: KnownRecords::default(),
            news: LinkNews::default(),
            history: History::default(),
        }
    }

    pub(super) fn realised(&self) -> (u64, u64) {
        (self.exchanges.fired, self.exchanges.completed)
    }

    /// How long an exchange may stay unanswered. If it takes much longer than usual, frames were lost.
    pub(super) fn answer_wait(&self) -> Time {
        let usual = self.exchanges.round_trip_s.map(|usual| Time::from_secs_f64(16.0 * usual));
        usual.map_or(ANSWER_WAIT, |usual| usual.min(ANSWER_WAIT))
    }

    /// Whether the next frame leaves out other members' records, if the neighbor probably `has_source` for them. That source
    /// may fail, so some frames have them anyway.
    pub(super) fn withholds(&mut self, has_source: bool) -> bool {
        let is_served = has_source && self.records.withheld < WITHHELD_MAX;
        self.records.withheld = if is_served { self.records.withheld + 1 } else { 0 };
        is_served
    }

    pub(super) fn due(&self) -> Time {
        self.exchanges.due
    }

    pub(super) fn certified(&self) -> u64 {
        self.history.certified
    }

    /// Whether the neighbor gets all news from their authors, if `certified` heights are certified
    /// here. One that has fallen behind needs exchanges.
    pub(super) fn is_direct(&self, certified: u64) -> bool {
        self.news.direct_at.is_some_and(|height| height.abs_diff(certified) <= 1)
    }

    /// Notes that the neighbor may not have heard what was said last.
    pub(super) fn forget_sent(&mut self) {
        self.news.said_certified = 0;
    }

    /// Begins the next exchange now.
    pub(super) fn hurry(&mut self, now: Time) {
        self.exchanges.due = now;
    }

    /// Whether the neighbor was told that `certified` heights are certified here.
    pub(super) fn has_heard_of(&self, certified: u64) -> bool {
        self.news.said_certified >= certified
    }

    /// Notes that the edge's clock has fired. Returns whether the next exchange can begin.
    pub(super) fn fire(&mut self, wait_min: Time, now: Time) -> bool {
        self.exchanges.fired += 1;
        match self.exchanges.opened {
            // The last exchange is under way. This one follows right after it.
            Some(opened) if now.since(opened) < self.answer_wait().max(wait_min) => {
                self.exchanges.again = true;
                return false;
            }
            Some(_) => self.lose_track(),
            None => {}
        }
        true
    }

    /// Notes that an exchange begins, after this number of heights was certified here.
    pub(super) fn open(&mut self, certified: u64, now: Time) {
        self.exchanges.opened = Some(now);
        self.exchanges.opened_at = certified;
        self.exchanges.again = false;
    }

    /// A link to a neighbor that has greeted, and that claims `certified` heights. `answered` says whether it has
    /// answered an exchange.
    #[cfg(test)]
    pub(super) fn greeted(clock: PoissonClock, certified: u64, answered: bool) -> Link {
        let mut link = Link::new(clock, Time::ZERO);
        link.greeted = true;
        link.history.certified = certified;
        link.exchanges.answered_at = answered.then_some(0);
        link.frames.received = answered.then_some(0);
        link
    }

    pub(super) fn greet(&mut self) {
        self.greeted = true;
    }

    /// Whether the hello is to be sent again now. A hello has the whole manifest, and a visitor that only downloads never answers it.
    /// So after a few repetitions the pauses double, from 0.1 s to 12.8 s.
    pub(super) fn repeats_hello(&mut self, pause_min: Time, now: Time) -> bool {
        let (count, due) = self.hellos;
        if now >= due {
            let pause_ms = count.checked_sub(4).map_or(0, |doublings| 100 << doublings.min(7));
            self.hellos =
                (count.saturating_add(1), now + Time::from_millis(pause_ms).max(pause_min));
        }
        now >= due
    }

    pub(super) fn is_greeted(&self) -> bool {
        self.greeted
    }

    /// Whether a frame of an exchange came from the neighbor.
    pub(super) fn has_exchanged(&self) -> bool {
        self.frames.received.is_some()
    }

    pub(super) fn offend(&mut self) {
        self.offended = true;
    }

    pub(super) fn has_offended(&self) -> bool {
        self.offended
    }

    /// Whether an exchange that was begun here was answered.
    pub(super) fn has_answered(&self) -> bool {
        self.exchanges.answered_at.is_some()
    }

    /// Whether the neighbor has been asked what it holds of a height, and has said so.
    pub(super) fn has_told(&self, height: u64) -> bool {
        self.exchanges.answered_at.is_some_and(|certified| height < certified + OPEN_HEIGHTS)
    }

    /// Whether the neighbor has been asked what was said in the decision on a height, and has said so.
    pub(super) fn has_told_ballots(&self, height: u64) -> bool {
        self.exchanges.answered_at.is_some_and(|certified| certified >= height)
    }

    /// Bytes of an origin's segment that the neighbor holds, as it says.
    pub(super) fn known_len(&self, height: u64, origin: Origin) -> usize {
        len_at(&self.records.peer_has, height, origin.0) as usize
    }

    /// Certified heights after which the neighbor has another history.
    pub(super) fn difference(&self) -> Option<u64> {
        self.history.difference
    }

    /// Notes that the neighbor keeps the history only from this height on.
    pub(super) fn note_history_from(&mut self, first: u64) {
        self.history.history_from = first;
    }

    /// Whether the neighbor does not keep the history from `certified` heights on.
    pub(super) fn lacks(&self, certified: u64) -> bool {
        self.history.history_from > certified
    }

    /// Notes that the neighbor has no model to begin with. It may have one later.
    pub(super) fn decline(&mut self, now: Time) {
        self.history.declined_until = now + DECLINED;
    }

    /// Whether it is too early to ask the neighbor for a model again.
    pub(super) fn has_declined(&self, now: Time) -> bool {
        now < self.history.declined_until
    }

    /// Notes that the neighbor knows what stands at a place of a decision.
    pub(super) fn note_said(&mut self, height: u64, place: usize) {
        if height == self.news.heard.height && place >= self.news.heard.next {
            self.news.heard.known.insert(place);
        }
    }

    pub(super) fn lose_track(&mut self) {
        self.frames.lost_track = true;
        self.resend();
    }

    /// Says everything again, because earlier frames may be lost.
    pub(super) fn resend(&mut self) {
        self.frames.send_full = true;
        self.news.heard = HeardFrom { height: self.news.heard.height, ..HeardFrom::default() };
        self.news.controls.clear();
        self.news.evidence.clear();
        self.records.closed.clear();
    }

    /// Whether the neighbor has been ahead of `mine` certified heights for some exchanges. Then ballots alone will not
    /// help.
    pub(super) fn is_ahead_for_long(&self, own_height: u64, exchanges: u32) -> bool {
        self.history.certified > own_height + 1
            || (self.history.ahead.0 == own_height && self.history.ahead.1 >= exchanges)
    }

    /// Notes that a request is sent. Returns `false` while another one is unanswered.
    pub(super) fn ask(&mut self, now: Time) -> bool {
        let free = self.history.asked.is_none_or(|asked| now.since(asked) > ANSWER_WAIT);
        if free {
            self.history.asked = Some(now);
        }
        free
    }

    pub(super) fn answered(&mut self) {
        self.history.asked = None;
        self.history.ahead.1 = 0;
    }

    /// Forgets what is known about heights below `oldest`, and about heights that the neighbor has certified. Nothing
    /// more is said about them. One such height is kept, because frames can overtake each other.
    pub(super) fn forget(&mut self, oldest: u64) {
        let needed = oldest.max(self.history.certified.saturating_sub(1));
        while self.records.peer_has.first_key_value().is_some_and(|(&height, _)| height < needed) {
            self.records.peer_has.pop_first();
        }
        while self.records.advertised.first_key_value().is_some_and(|(&height, _)| height < needed)
        {
            self.records.advertised.pop_first();
        }
        while self.records.closed.first_key_value().is_some_and(|(&height, _)| height < needed) {
            self.records.closed.pop_first();
        }
        if oldest == self.oldest {
            return;
        }
        self.oldest = oldest;
        let least = ControlKey::Join(NodeId([0; 32]));
        self.news.controls = self.news.controls.split_off(&(oldest, least));
        self.news.passed_on = self.news.passed_on.split_off(&(oldest, least));
        self.news.evidence = self.news.evidence.split_off(&(oldest, Origin(0)));
        self.records.peer_wants = self.records.peer_wants.split_off(&(oldest, 0));
        self.records.we_want = self.records.we_want.split_off(&(oldest, 0));
    }
}

pub(super) fn len_at(lens: &BTreeMap<u64, Vec<u32>>, height: u64, origin: u16) -> u32 {
    let lens = lens.get(&height).and_then(|lens| lens.get(usize::from(origin)));
    lens.copied().unwrap_or(0)
}

/// A height's lengths, for as many origins as the roster has.
pub(super) fn lens_of(
    lens: &mut BTreeMap<u64, Vec<u32>>,
    height: u64,
    roster_len: usize,
) -> &mut Vec<u32> {
    let lens = lens.entry(height).or_default();
    if lens.len() < roster_len {
        lens.resize(roster_len, 0);
    }
    lens
}
