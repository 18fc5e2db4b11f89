//! What a frame of an exchange tells a neighbor.

use std::sync::Arc;

use super::link::{Link, lens_of};
use super::state::{Asking, Neighbors, own_origin};
use crate::base::codec::encoded_len;
use crate::base::id::{Height, NodeId, Origin};
use crate::base::time::Time;
use crate::consensus::block::Proposal;
use crate::consensus::ledger::{Evidence, SegmentRef};
use crate::consensus::simplex::{Broadcast, Decision};
use crate::consensus::tally::{Teller, VoteRequest};
use crate::protocol::deciding::{Deciding, UNSIGNED};
use crate::protocol::in_process::Passed;
use crate::protocol::limits::OPEN_HEIGHTS;
use crate::protocol::message::{Ballots, Exchange, Frame, Have, Stage, Sums};
use crate::protocol::output::Output;
use crate::protocol::run::Run;

/// Approximate maximum number of segment bytes in one frame. The rest waits for the next exchange.
const SEGMENT_BUDGET: usize = 1 << 18;

/// Maximum number of ballots in one frame. They fill up to a quarter of it. The rest waits for the next exchange.
const BALLOTS_MAX: usize = 2048;

/// With more neighbors, exchanges overlap so often that most records would arrive several times. Then a neighbor that is
/// asking another node gets only this node's own records.
const FEW_NEIGHBORS: usize = 10;

/// Heights of which a neighbor may still need something. Heights that are open only here are left out. The neighbor
/// would ignore their records, and this node would believe that the neighbor holds them.
fn window(deciding: &Deciding, neighbor_certified: u64) -> std::ops::Range<u64> {
    neighbor_certified.max(deciding.chain.oldest())
        ..deciding.certified().min(neighbor_certified) + OPEN_HEIGHTS
}

impl Neighbors {
    /// Builds and sends a frame of an exchange. A closing frame without content is not sent, unless it
    /// says that the run ended here.
    pub(in crate::protocol) fn send_exchange(
        &mut self,
        run: &Run,
        deciding: &Deciding,
        peer: NodeId,
        stage: Stage,
        now: Time,
        out: &mut Vec<Output>,
    ) {
        let usual_s = self.round_trip_without(Some(&peer));
        let (is_recalling, is_dense) = (self.is_recalling(), self.all.len() > FEW_NEIGHBORS);
        let Some(link) = self.all.get_mut(&peer) else { return };
        link.forget(deciding.chain.oldest());
        let mut exchange = empty_exchange(deciding, link, stage, is_recalling);
        exchange.full = link.frames.send_full && stage != Stage::Close;
        exchange.wanted = std::mem::take(&mut link.records.we_want).into_iter().collect();
        if exchange.full {
            link.records.advertised.clear();
            link.frames.send_full = false;
        }
        let me = own_origin(run, deciding);
        let asks_another = is_dense && link.news.heard.wish == VoteRequest::Nothing;
        let withholds = stage != Stage::Open && link.withholds(asks_another || run.follows);
        let fetches_history =
            link.history.certified.saturating_add(OPEN_HEIGHTS) < deciding.certified();
        let (mut segments, mut used) = (Vec::new(), 0);
        for height in window(deciding, link.history.certified) {
            if stage != Stage::Open && !fetches_history {
                // A follower passes on what the decision needs.
                let passes_on = !withholds || (!asks_another && deciding.is_complete(height));
                let is_sent = |origin| passes_on || Some(origin) == me;
                add_segments(deciding, height, link, is_sent, &mut used, &mut segments);
            }
            if stage != Stage::Close {
                exchange.have.extend(changed_lens(deciding, height, link, exchange.full));
            }
            add_controls(deciding, height, link, &mut exchange);
        }
        add_ballots(deciding, peer, link, &mut exchange);
        if stage != Stage::Close {
            exchange.wish = wish(deciding, &mut self.asking, peer, link, usual_s, now);
        }
        if stage == Stage::Open {
            // Once per exchange is enough.
            exchange.sums = sums(deciding).into_iter().collect();
        }
        let empty = segments.is_empty()
            && exchange.ballots.is_empty()
            && exchange.proposals.is_empty()
            && exchange.controls.is_empty()
            && exchange.evidence.is_empty()
            && exchange.wanted.is_empty()
            && exchange.sums.is_empty();
        link.exchanges.quiet =
            if empty && exchange.have.is_empty() { link.exchanges.quiet + 1 } else { 0 };
        let certified = deciding.certified();
        let has_ended = certified == deciding.state().heights(&run.rules.manifest)
            && !link.has_heard_of(certified);
        if stage != Stage::Close || !empty || has_ended {
            self.dispatch(run, deciding, peer, exchange, segments, out);
        }
    }

    /// Tells a neighbor what this node itself said in the decision under way, outside the usual exchanges.
    pub(super) fn send_own_words(
        &mut self,
        run: &Run,
        deciding: &Deciding,
        peer: NodeId,
        out: &mut Vec<Output>,
    ) {
        let is_recalling = self.is_recalling();
        let Some(link) = self.all.get_mut(&peer) else { return };
        let mut exchange = empty_exchange(deciding, link, Stage::Close, is_recalling);
        add_own_words(deciding, own_origin(run, deciding), link, &mut exchange);
        if !exchange.ballots.is_empty() {
            self.dispatch(run, deciding, peer, exchange, Vec::new(), out);
        }
    }

    /// Sends a frame, and notes what the neighbor knows then.
    fn dispatch(
        &mut self,
        run: &Run,
        deciding: &Deciding,
        peer: NodeId,
        mut exchange: Exchange,
        segments: Vec<SegmentRef>,
        out: &mut Vec<Output>,
    ) {
        let link = self.link_mut(peer);
        link.news.said_certified = deciding.certified();
        link.frames.sequence = link.frames.sequence.wrapping_add(1);
        link.frames.lost_track = false;
        self.stats.agreement_bytes +=
            (encoded_len(&exchange.ballots) + encoded_len(&exchange.proposals) - 2) as u64;
        if run.passes_frames {
            let frame = Passed::new(exchange, segments);
            self.stats.bytes_sent += frame.encoded_len() as u64;
            out.push(Output::Pass { to: peer, frame });
        } else {
            exchange.segments = segments.iter().map(SegmentRef::delta).collect();
            self.send_frame(peer, &Frame::Exchange(exchange), out);
        }
    }
}

/// A frame that only says how far this node's history goes.
fn empty_exchange(deciding: &Deciding, link: &Link, stage: Stage, is_recalling: bool) -> Exchange {
    let certified = deciding.certified();
    // If this node does not remember its chain that far back, it names the present one.
    let common = link.history.certified.min(certified);
    let known = deciding.chain.digest_after(Height(common)).map(|chain| (common, chain));
    let (common, chain) = known.unwrap_or_else(|| (certified, deciding.state().chain()));
    Exchange {
        sequence: link.frames.sequence,
        // A neighbor that has not noticed the restart would send only changes.
        ask_full: link.frames.lost_track || (is_recalling && !link.has_answered()),
        common,
        tag: chain.tag(),
        ..Exchange::empty(stage, certified)
    }
}

/// Lengths of held segments that the neighbor does not know of.
fn changed_lens(deciding: &Deciding, height: u64, link: &mut Link, full: bool) -> Option<Have> {
    let held = deciding.ledger(height)?.lens();
    let advertised = lens_of(&mut link.records.advertised, height, held.len());
    if full {
        advertised.fill(0);
    }
    let mut lens = Vec::new();
    for_each_longer(held, advertised, |position| lens.push((position as u16, held[position])));
    for &(origin, len) in &lens {
        advertised[usize::from(origin)] = len;
    }
    (!lens.is_empty()).then_some(Have { height, lens })
}

/// Adds the segments that the neighbor lacks.
fn add_segments(
    deciding: &Deciding,
    height: u64,
    link: &mut Link,
    is_sent: impl Fn(Origin) -> bool,
    used: &mut usize,
    segments: &mut Vec<SegmentRef>,
) {
    let Some(ledger) = deciding.ledger(height) else { return };
    let is_certified = deciding.certified_digest(height).is_some();
    let held = ledger.lens();
    let mut candidates: Vec<u16> = Vec::new();
    let closed = link.records.closed.entry(height).or_default();
    closed.resize(held.len(), 0);
    if link.records.peer_wants.range((height, 0)..=(height, u16::MAX)).next().is_some() {
        candidates.extend(0..held.len() as u16);
    } else {
        let known = lens_of(&mut link.records.peer_has, height, held.len());
        for_each_longer(held, known, |position| candidates.push(position as u16));
        for_each_longer(ledger.closed_later(), closed, |position| candidates.push(position as u16));
        candidates.sort_unstable();
        candidates.dedup();
    }
    candidates.retain(|origin| is_sent(Origin(*origin)));
    segments.reserve(candidates.len());
    let lens = ledger.lens();
    let known = lens_of(&mut link.records.peer_has, height, lens.len());
    let advertised = lens_of(&mut link.records.advertised, height, lens.len());
    for position in candidates {
        let index = usize::from(position);
        let (Some(held), len) = (ledger.held(Origin(position)), lens[index]) else { continue };
        let whole = link.records.peer_wants.contains(&(height, position));
        // That a segment is closed may be news without new records.
        let closing = ledger.closed_later()[index] > closed[index];
        let news = len > known[index] || closing;
        // A prefix that only a certificate covers has no signature.
        let unsigned = is_certified && held.segment().signature == UNSIGNED;
        if unsigned || !(news || whole) || *used > SEGMENT_BUDGET {
            continue;
        }
        let offset = if whole { 0 } else { known[index].min(len) as usize };
        *used += budgeted(len as usize - offset);
        link.records.peer_wants.remove(&(height, position));
        if held.is_closed() {
            closed[index] = 1;
        }
        (known[index], advertised[index]) = (len, len);
        segments.push(SegmentRef {
            height,
            origin: Origin(position),
            offset,
            held: Arc::clone(held),
        });
    }
}

/// Adds what the neighbor lacks of the decision on its lowest open height.
fn add_ballots(deciding: &Deciding, peer: NodeId, link: &mut Link, exchange: &mut Exchange) {
    let Some((height, decision)) = told_decision(deciding, link) else { return };
    if exchange.stage == Stage::Open {
        // The neighbor's answer says first what it has heard.
        return;
    }
    let to = deciding.origin(&peer);
    let heard = &mut link.news.heard;
    let mut tally = match &mut heard.wish {
        VoteRequest::Nothing => return,
        VoteRequest::Rest(tally) => decision.first_proposal().map(|proposed| (tally, proposed)),
        VoteRequest::Everything => {
            if std::mem::take(&mut heard.is_thinned) {
                heard.next = 0;
            }
            None
        }
    };
    let mut count = 0;
    while let Some(said) = decision.said().get(heard.next) {
        if count == BALLOTS_MAX {
            break;
        }
        let place = heard.next;
        heard.next += 1;
        if heard.known.remove(&place) || !decision.is_needed(said) {
            continue;
        }
        if let Some((tally, proposed)) = &mut tally
            && !tally.add(decision, *proposed, said, to)
        {
            heard.is_thinned = true;
            continue;
        }
        count += 1;
        tell(height, decision, said, exchange);
    }
}

/// What this node asks a neighbor to tell about its decision. It asks one neighbor at a time. A neighbor that answers
/// slower than most does not hold up the others: they usually take `usual_s`.
fn wish(
    deciding: &Deciding,
    Asking { asked, height, teller }: &mut Asking,
    peer: NodeId,
    link: &Link,
    usual_s: f64,
    now: Time,
) -> VoteRequest {
    let decision = deciding.decision(deciding.certified());
    if std::mem::replace(height, deciding.certified()) != deciding.certified() {
        *teller = Teller::default();
    }
    let Some(tally) = decision.and_then(|decision| teller.count(decision)) else {
        return VoteRequest::Everything;
    };
    if asked.is_some_and(|(_, until)| now < until) {
        return VoteRequest::Nothing;
    }
    let round_trip_s = link.exchanges.round_trip_s.unwrap_or(0.0).min(usual_s);
    *asked = Some((peer, now + Time::from_secs_f64(2.0 * round_trip_s)));
    VoteRequest::Rest(tally.clone())
}

/// Adds what this node itself said in the decision, and the proposals that it made.
fn add_own_words(
    deciding: &Deciding,
    me: Option<Origin>,
    link: &mut Link,
    exchange: &mut Exchange,
) {
    let Some((height, decision)) = told_decision(deciding, link) else { return };
    let is_own = |said: &Broadcast| match said {
        Broadcast::Ballot(origin, _) => Some(*origin) == me,
        Broadcast::Value(digest) => me.is_some_and(|me| decision.has_proposed(me, digest)),
    };
    let places = decision.said().iter().enumerate().skip(link.news.heard.next);
    for (place, said) in places.filter(|(_, said)| is_own(said) && decision.is_needed(said)) {
        if link.news.heard.known.insert(place) {
            tell(height, decision, said, exchange);
        }
    }
}

/// The decision that the neighbor takes part in, if this node can tell it something about it.
fn told_decision<'a>(
    deciding: &'a Deciding,
    link: &mut Link,
) -> Option<(u64, &'a Decision<Arc<Proposal>>)> {
    let height = link.history.certified;
    link.news.heard.about(height);
    let decision = deciding.decision(height)?;
    link.history.difference.is_none().then_some((height, decision))
}

fn add_controls(deciding: &Deciding, height: u64, link: &mut Link, exchange: &mut Exchange) {
    let (Some(controls), Some(ledger)) =
        (deciding.height(height).map(|held| &held.controls), deciding.ledger(height))
    else {
        return;
    };
    for (key, control) in controls {
        if link.news.controls.insert((height, *key)) {
            exchange.controls.push((height, control.clone()));
        }
    }
    if deciding.certified_digest(height).is_some() {
        return;
    }
    for (&origin, evidence) in ledger.evidence() {
        let held: usize = exchange.evidence.iter().map(evidence_len).sum();
        if held <= SEGMENT_BUDGET && link.news.evidence.insert((height, origin)) {
            exchange.evidence.push(evidence.clone());
        }
    }
}

/// Hashes of this node's records, if a proposal counts other records. A neighbor that holds the records of the
/// proposal sends them. Both together prove that their origin contradicted itself.
fn sums(deciding: &Deciding) -> Option<Sums> {
    let height = deciding.certified();
    let (proposal, ledger) =
        (deciding.height(deciding.certified())?.agreement.disputed()?, deciding.ledger(height)?);
    let counted = proposal.lens.iter().enumerate().filter(|(_, len)| **len > 0);
    let sum = |(position, &len): (usize, &u32)| {
        let hash = ledger.held(Origin(position as u16))?.hash_of_prefix(len as usize);
        Some((position as u16, len, hash[..8].try_into().expect("eight bytes")))
    };
    Some(Sums { height, sums: counted.filter_map(sum).collect() })
}

/// Adds something that was said in a decision.
fn tell(
    height: u64,
    decision: &Decision<Arc<Proposal>>,
    said: &Broadcast,
    exchange: &mut Exchange,
) {
    match said {
        Broadcast::Value(digest) => {
            let proposal = decision.value(digest).map(|proposal| (height, Arc::clone(proposal)));
            exchange.proposals.extend(proposal);
        }
        Broadcast::Ballot(origin, ballot) => {
            let (view, kind, signature) = (ballot.view, ballot.kind, (origin.0, ballot.signature));
            let same = |group: &&mut Ballots| (group.view, group.kind) == (view, kind);
            match exchange.ballots.iter_mut().find(same) {
                Some(group) => group.signatures.push(signature),
                None => exchange.ballots.push(Ballots {
                    height,
                    view,
                    kind,
                    signatures: vec![signature],
                }),
            }
        }
    }
}

/// Approximate length of a segment with `new` new records in a frame, in bytes.
fn budgeted(new: usize) -> usize {
    new + 80
}

/// Approximate length of evidence in a frame, in bytes.
fn evidence_len(evidence: &Evidence) -> usize {
    evidence.first.bytes.len() + evidence.second.bytes.len() + 1024
}

/// Calls `visit` with every index at which `ours` is larger than `theirs`. Most entries are equal, so whole blocks are
/// compared at once.
fn for_each_longer<T: Copy + PartialOrd>(ours: &[T], theirs: &[T], mut visit: impl FnMut(usize)) {
    const BLOCK: usize = 64;
    for (block, (ours, theirs)) in ours.chunks(BLOCK).zip(theirs.chunks(BLOCK)).enumerate() {
        let longer = ours.iter().zip(theirs).fold(false, |any, (a, b)| any | (a > b));
        if !longer {
            continue;
        }
        for (index, (a, b)) in ours.iter().zip(theirs).enumerate() {
            if a > b {
                visit(block * BLOCK + index);
            }
        }
    }
}
