//! What a neighbor's frame says about the neighbor: what it holds, knows and wants.

use super::link::lens_of;
use super::state::Neighbors;
use crate::base::id::{Height, NodeId, Origin};
use crate::base::time::Time;
use crate::consensus::block::ControlKey;
use crate::protocol::deciding::{Deciding, HeardBallot};
use crate::protocol::message::{Exchange, Request, Stage};
use crate::protocol::output::{Event, Output};

/// Maximum number of strangers' requests that a neighbor can pass on in a height, besides its own.
const STRANGERS_PASSED: usize = 2;

impl Neighbors {
    pub(in crate::protocol) fn count_received(&mut self, bytes: usize) {
        self.stats.bytes_received += bytes as u64;
    }

    /// Takes an exchange before the run has started here. The neighbor knows the founders, so it is asked for them.
    pub(in crate::protocol) fn hear_early(
        &mut self,
        from: NodeId,
        stage: Stage,
        now: Time,
        out: &mut Vec<Output>,
    ) {
        let link = self.link_mut(from);
        if link.ask(now) {
            out.push(Output::Request { to: from, request: Request::Founders });
        }
        if stage == Stage::Open {
            link.lose_track();
            self.unanswered.insert(from);
        }
    }

    /// Notes what the neighbor holds and knows.
    pub(in crate::protocol) fn hear(
        &mut self,
        deciding: &Deciding,
        from: NodeId,
        exchange: &Exchange,
        now: Time,
        out: &mut Vec<Output>,
    ) {
        if exchange.stage != Stage::Open && self.asking.asked.is_some_and(|(peer, _)| peer == from)
        {
            self.asking.asked = None;
        }
        self.cut_off.remove(&from);
        let own_height = deciding.certified();
        let own_tag = deciding.chain.digest_after(Height(exchange.common)).map(|chain| chain.tag());
        let roster_len = |height: u64| deciding.ledger(height).map(|ledger| ledger.roster_len());
        let link = self.link_mut(from);
        let expected = link.frames.received.map(|last| last.wrapping_add(1));
        if expected.is_some_and(|expected| expected != exchange.sequence) {
            link.lose_track();
        }
        link.frames.received = Some(exchange.sequence);
        link.frames.received_at = now;
        if exchange.ask_full {
            link.resend();
        }
        if exchange.full {
            link.records.peer_has.clear();
        }
        if exchange.stage != Stage::Close || exchange.certified >= link.history.certified {
            link.history.certified = exchange.certified;
        }
        if exchange.stage != Stage::Close {
            link.news.heard.about(exchange.certified).wish =
                exchange.wish.within(deciding.state().roster().len());
        }
        if own_tag.is_some_and(|own| own != exchange.tag) && link.history.difference.is_none() {
            link.history.difference = Some(exchange.common);
            let height = Height(exchange.common);
            out.push(Output::Event(Event::Differs { peer: from, height }));
        }
        if link.history.certified > own_height && exchange.stage != Stage::Close {
            let count =
                if link.history.ahead.0 == own_height { link.history.ahead.1 + 1 } else { 1 };
            link.history.ahead = (own_height, count);
        }
        for have in &exchange.have {
            let Some(roster_len) = roster_len(have.height) else { continue };
            let known = lens_of(&mut link.records.peer_has, have.height, roster_len);
            for &(origin, len) in &have.lens {
                if let Some(known) = known[..roster_len].get_mut(usize::from(origin)) {
                    *known = len.max(*known);
                }
            }
        }
        for &(height, origin) in &exchange.wanted {
            if roster_len(height).is_some_and(|len| usize::from(origin) < len) {
                link.records.peer_wants.insert((height, origin));
            }
        }
        for sums in exchange.sums.iter().take(1) {
            let Some(ledger) = deciding.ledger(sums.height) else { continue };
            // The number is bounded, because a frame could ask for the same long hash thousands of times.
            for &(origin, len, hash) in sums.sums.iter().take(ledger.roster_len()) {
                let Some(segment) = ledger.held(Origin(origin)) else { continue };
                let len = len as usize;
                let holds = (1..=ledger.len_of(Origin(origin))).contains(&len);
                if holds && segment.hash_of_prefix(len)[..8] != hash {
                    link.records.peer_wants.insert((sums.height, origin));
                }
            }
        }
        // After a lost frame, no other news may come that would begin an exchange.
        self.has_news |= link.is_direct(own_height) && link.frames.send_full;
    }

    /// Notes that the neighbor has answered an exchange. Returns whether the next one is to be opened at once.
    pub(in crate::protocol) fn answered(&mut self, from: NodeId, now: Time, is_first: bool) {
        let link = self.link_mut(from);

        if let Some(opened) = link.exchanges.opened.take() {
            link.exchanges.completed += 1;
            link.exchanges.answered_at = Some(link.exchanges.opened_at);
            if is_first {
                // The neighbor may have waited for the run to start there.
                return;
            }
            let took = now.since(opened).as_secs_f64();
            link.exchanges.shortest_s = Some(link.exchanges.shortest_s.unwrap_or(took).min(took));
            link.exchanges.round_trip_s =
                link.exchanges.round_trip_s.map(|mean| mean + (took - mean) / 8.0).or(Some(took));
        }
    }

    /// Whether the clock of the edge has fired during the last exchange. Then the next one follows right after it.
    pub(in crate::protocol) fn opens_again(&self, peer: &NodeId) -> bool {
        let link = self.all.get(peer);
        link.is_some_and(|link| link.exchanges.again && link.exchanges.opened.is_none())
    }

    /// Whether a frame of an exchange came from the neighbor before.
    pub(in crate::protocol) fn has_exchanged(&self, peer: &NodeId) -> bool {
        self.all.get(peer).is_some_and(|link| link.has_exchanged())
    }

    /// Notes that the neighbor holds this number of an origin's bytes, and knows that this node does.
    pub(in crate::protocol) fn note_held(
        &mut self,
        from: NodeId,
        height: u64,
        origin: Origin,
        roster_len: usize,
        held: u32,
    ) {
        let link = self.link_mut(from);
        for lens in [&mut link.records.peer_has, &mut link.records.advertised] {
            let len = &mut lens_of(lens, height, roster_len)[origin.index()];
            *len = (*len).max(held);
        }
    }

    /// Asks the neighbor for the whole of a segment.
    pub(in crate::protocol) fn want_whole(&mut self, from: NodeId, height: u64, origin: Origin) {
        self.link_mut(from).records.we_want.insert((height, origin.0));
    }

    /// Notes a proof of equivocation that the neighbor has.
    pub(in crate::protocol) fn note_evidence(&mut self, from: NodeId, height: u64, origin: Origin) {
        self.link_mut(from).news.evidence.insert((height, origin));
    }

    /// Notes a request to join or leave that the neighbor knows.
    pub(in crate::protocol) fn note_control(&mut self, from: NodeId, height: u64, key: ControlKey) {
        self.link_mut(from).news.controls.insert((height, key));
    }

    /// Whether a neighbor may pass on one more request of a stranger. There is a limit, because the neighbor could invent
    /// such requests.
    pub(in crate::protocol) fn passes_on(
        &mut self,
        from: NodeId,
        height: u64,
        wish: ControlKey,
    ) -> bool {
        let passed = &mut self.link_mut(from).news.passed_on;
        let of_height = (height, ControlKey::Join(NodeId([0; 32])))
            ..=(height, ControlKey::Join(NodeId([255; 32])));
        let is_known = passed.contains(&(height, wish));
        if !is_known && passed.range(of_height).count() < STRANGERS_PASSED {
            return passed.insert((height, wish));
        }
        is_known
    }

    /// Whether the neighbor has another history. Its signatures name that one, so they are not valid here.
    pub(in crate::protocol) fn differs(&self, peer: &NodeId) -> bool {
        self.all.get(peer).is_some_and(|link| link.difference().is_some())
    }

    /// Notes a ballot that the neighbor knows.
    pub(in crate::protocol) fn note_ballot(
        &mut self,
        from: NodeId,
        height: u64,
        ballot: &HeardBallot,
    ) {
        self.has_news |= ballot.is_new;
        let link = self.link_mut(from);
        match ballot.place {
            Some(place) => link.note_said(height, place),
            None => link.lose_track(),
        }
    }

    /// Notes a proposal that the neighbor knows.
    pub(in crate::protocol) fn note_proposal(&mut self, from: NodeId, height: u64, place: usize) {
        self.link_mut(from).note_said(height, place);
    }
}
