//! The links of a node, and what it knows of the nodes at their ends.

use std::collections::{BTreeMap, BTreeSet};

use super::link::Link;
use super::tempo::{DIRECT_SLOWDOWN, HURRY, HURRY_RECORDS, Tempo};
use crate::base::clock::PoissonClock;
use crate::base::id::{Height, NodeId, Origin};
use crate::base::time::Time;
use crate::consensus::tally::Teller;
use crate::protocol::config::EdgeRate;
use crate::protocol::deciding::Deciding;
use crate::protocol::limits::LINKS_MAX;
use crate::protocol::message::{Frame, Start};
use crate::protocol::output::{EdgeCount, Output, Stats};
use crate::protocol::run::Run;

/// A link is slow if an exchange takes longer than this, in seconds.
pub(super) const SLOW_S: f64 = 0.02;

/// Up to this many neighbors on slow links are all told at once what this node says in a decision.
pub(super) const SPOKEN_TO_MAX: usize = 8;

/// A neighbor keeps up while it lacks at most this number of heights. A fast run certifies that many
/// within a long round trip.
pub(super) const BEHIND_MAX: u64 = 64;

/// A member whose link was lost.
pub(super) struct CutOff {
    pub(super) at: Time,
    /// The number of heights that it had certified.
    pub(super) certified: u64,
}

/// All neighbors.
#[derive(Default)]
pub struct Neighbors {
    pub(super) all: BTreeMap<NodeId, Link>,
    /// Neighbors that began an exchange before the run had started here. They are answered when it starts.
    pub(super) unanswered: BTreeSet<NodeId>,
    /// Members whose links were lost before they had certified the end.
    pub(super) cut_off: BTreeMap<NodeId, CutOff>,
    pub(super) clock_streams: u64,
    /// Whether this node has heard something new in the decision, or said something itself. Neighbors wait for both.
    pub(super) has_news: bool,
    pub(super) has_spoken: bool,
    /// Whether records have come that end a round of local steps. Neighbors wait for them.
    pub(super) has_records: bool,
    pub(super) asking: Asking,
    /// The last height at which this node has said that it hears every member directly.
    pub(super) direct_at: Option<u64>,
    /// Set while neighbors are asked what they hold of this node, after a restart.
    pub(super) recall: Option<Recall>,
    pub(super) stats: Stats,
}

/// The state of a node that waits for its neighbors after a restart.
#[derive(Clone, Debug, Default)]
pub(super) struct Recall {
    /// When the time limit began. It begins when a neighbor has answered, and again whenever certified history comes.
    pub(super) since: Option<Time>,
    /// When a neighbor answered first.
    pub(super) answered_at: Option<Time>,
    /// Whether neighbors have had time to notice another node with this key.
    pub(super) is_cleared: bool,
    /// Members that have answered, and had no more heights than this node.
    pub(super) level: BTreeSet<NodeId>,
}

/// What this node asks its neighbors for.
#[derive(Default)]
pub(super) struct Asking {
    /// The neighbor that was asked, and how long the others are not asked.
    pub(super) asked: Option<(NodeId, Time)>,
    /// The height whose ballots are counted.
    pub(super) height: u64,
    pub(super) teller: Teller,
}

impl Neighbors {
    pub(in crate::protocol) fn connect(
        &mut self,
        run: &Run,
        start: Option<Start>,
        peer: NodeId,
        now: Time,
        out: &mut Vec<Output>,
    ) {
        if self.all.len() >= LINKS_MAX || peer == run.me {
            return;
        }
        let clock = PoissonClock::new(&run.config.clock_seed, self.clock_streams);
        self.clock_streams += 1;
        self.all.insert(peer, Link::new(clock, now));
        self.send_hello(run, start, peer, false, out);
    }

    pub(in crate::protocol) fn disconnect(
        &mut self,
        run: &Run,
        deciding: &Deciding,
        peer: NodeId,
        now: Time,
    ) {
        self.unanswered.remove(&peer);
        let Some(link) = self.all.remove(&peer) else { return };
        // A neighbor that never exchanged anything may be leaving just now.
        let exchanged = link.has_exchanged() && !link.has_offended();
        if exchanged && link.certified() < deciding.state().heights(&run.rules.manifest) {
            self.cut_off.insert(peer, CutOff { at: now, certified: link.certified() });
        }
        self.cut_off.retain(|peer, _| deciding.origin(peer).is_some());
    }

    /// Forgets a neighbor that takes part in another run.
    pub(in crate::protocol) fn dismiss(&mut self, peer: &NodeId) {
        self.all.remove(peer);
    }

    /// Notes that a frame did not reach the neighbor.
    pub(in crate::protocol) fn not_sent(&mut self, peer: NodeId) {
        if let Some(link) = self.all.get_mut(&peer) {
            link.lose_track();
            link.forget_sent();
        }
    }

    pub(in crate::protocol) fn offend(&mut self, peer: NodeId) {
        self.stats.offences += 1;
        if let Some(link) = self.all.get_mut(&peer) {
            link.offend();
        }
    }

    /// Whether frames of this neighbor are taken. `None` if there is no link to it, `false` until it has greeted.
    pub(in crate::protocol) fn is_greeted(&self, peer: &NodeId) -> Option<bool> {
        self.all.get(peer).map(Link::is_greeted)
    }

    /// The neighbors that have greeted, with their numbers of certified heights.
    pub fn greeted(&self) -> impl Iterator<Item = (&NodeId, u64)> {
        let greeted = self.all.iter().filter(|(_, link)| link.is_greeted());
        greeted.map(|(peer, link)| (peer, link.certified()))
    }

    /// The neighbors that answer, and are not far behind this number of `certified` heights.
    pub(in crate::protocol) fn keeping_up(
        &self,
        run: &Run,
        certified: u64,
        now: Time,
    ) -> impl Iterator<Item = &NodeId> {
        let patience = run.config.patience;
        let keeps_up = move |link: &Link| {
            link.has_exchanged()
                && link.difference().is_none()
                && now.since(link.frames.received_at) <= patience
                && certified.saturating_sub(link.certified()) <= BEHIND_MAX
        };
        self.all.iter().filter(move |(_, link)| keeps_up(link)).map(|(peer, _)| peer)
    }

    /// Whether more of the neighbors that vote have certified a height than can be faulty.
    pub(in crate::protocol) fn have_certified(
        &self,
        run: &Run,
        deciding: &Deciding,
        height: u64,
    ) -> bool {
        let voters = deciding.state().voters().voting();
        let votes = |peer: &NodeId| deciding.origin(peer).is_some_and(|it| voters.contains(&it));
        let ahead = self.greeted().filter(|(peer, certified)| *certified > height && votes(peer));
        ahead.count() > run.rules.manifest.faulty_of(voters.len())
    }

    pub(in crate::protocol) fn greet(&mut self, peer: NodeId) {
        self.link_mut(peer).greet();
    }

    pub(in crate::protocol) fn stats(&self) -> &Stats {
        &self.stats
    }

    /// Notes that this node has said something in the decision.
    pub(in crate::protocol) fn note_spoken(&mut self) {
        self.has_spoken = true;
    }

    /// Notes that there are records that end a round of local steps.
    pub(in crate::protocol) fn note_records(&mut self) {
        self.has_records = true;
    }

    /// Tells neighbors about news sooner than usual.
    pub(in crate::protocol) fn spread_news(
        &mut self,
        run: &Run,
        deciding: &Deciding,
        tempo: Tempo,
        now: Time,
        out: &mut Vec<Output>,
    ) {
        if std::mem::take(&mut self.has_spoken) {
            self.has_news = true;
            self.speak_up(run, deciding, out);
        }
        if std::mem::take(&mut self.has_records) {
            self.hurry(run, tempo, now, HURRY_RECORDS);
        }
        if std::mem::take(&mut self.has_news) {
            self.hurry(
                run,
                tempo,
                now,
                if run.rules.shape.waits_for_decisions { HURRY_RECORDS } else { HURRY },
            );
        }
    }

    /// The neighbors whose edges' clocks have fired.
    pub(in crate::protocol) fn due(&self, now: Time) -> Vec<NodeId> {
        self.all.iter().filter(|(_, link)| link.due() <= now).map(|(peer, _)| *peer).collect()
    }

    /// When the next clock fires.
    pub(in crate::protocol) fn deadline(&self) -> Option<Time> {
        self.all.values().map(Link::due).min()
    }

    /// Sets the clock of an edge anew, after it has fired. Returns whether an exchange is to be opened.
    pub(in crate::protocol) fn fire(
        &mut self,
        run: &Run,
        deciding: &Deciding,
        peer: NodeId,
        mut tempo: Tempo,
        now: Time,
        out: &mut Vec<Output>,
    ) -> bool {
        if self.needs_no_gossip(&peer) {
            tempo.round_s *= DIRECT_SLOWDOWN;
        }
        let rate = self.edge_rate(run, peer, tempo) / 2.0;
        let link = self.link_mut(peer);
        link.exchanges.wait(rate, now);
        if !link.is_greeted() {
            if link.repeats_hello(run.config.repeat_pause_min, now) {
                self.send_hello(run, deciding.start(run), peer, true, out);
            }
            return false;
        }
        if let Some(present) = deciding.present(now) {
            if let Some(present) = link.announcing.news(present, run.config.repeat_pause_min, now) {
                self.send_frame(peer, &Frame::Start { present, founding: None }, out);
            }
            return false;
        }
        if link.announcing.end() {
            let founding = deciding.state().founding().cloned();
            self.send_frame(peer, &Frame::Start { present: Vec::new(), founding }, out);
        }
        self.link_mut(peer).fire(run.config.answer_wait_min, now)
    }

    /// Tells what this node said in the decision at once: to neighbors that want it directly, and
    /// to those on slow links, with which an exchange may be under way for long.
    ///
    /// If many are slow, only those at distances 1, 2, 4, … after this node are told, in the order of identities. The
    /// news is with everybody after a few steps, and every node sends little.
    pub(super) fn speak_up(&mut self, run: &Run, deciding: &Deciding, out: &mut Vec<Output>) {
        let direct = self.all.iter().filter(|(_, link)| link.is_direct(deciding.certified()));
        for peer in Vec::from_iter(direct.map(|(peer, _)| *peer)) {
            self.send_own_words(run, deciding, peer, out);
        }
        let is_slow = |link: &Link| {
            let round_trip_s = link.exchanges.round_trip_s;
            link.is_greeted() && round_trip_s.is_some_and(|round_trip| round_trip > SLOW_S)
        };
        let slow = self.all.iter().filter(|(_, link)| is_slow(link));
        let slow: Vec<NodeId> = slow.map(|(peer, _)| *peer).collect();
        let next = slow.partition_point(|peer| *peer < run.me);
        let are_few = slow.len() <= SPOKEN_TO_MAX;
        let is_told = |distance: &usize| are_few || distance.is_power_of_two();
        for distance in (1..=slow.len()).filter(is_told) {
            self.send_own_words(run, deciding, slow[(next + distance - 1) % slow.len()], out);
        }
    }

    /// Lets the next exchanges begin within this part of the usual time, because others wait for
    /// news. A rate that the user has set stays as it is.
    pub(super) fn hurry(&mut self, run: &Run, tempo: Tempo, now: Time, part: u64) {
        if let EdgeRate::PerSecond(_) = run.config.edge_rate {
            return;
        }
        let waiting: Vec<NodeId> = self.all.keys().copied().collect();
        for peer in waiting {
            self.link_mut(peer).exchanges.quiet = 0;
            if self.needs_no_gossip(&peer) {
                continue;
            }
            let usual = Time::from_secs_f64(1.0 / self.edge_rate(run, peer, tempo));
            let link = self.link_mut(peer);
            link.exchanges.due = link.exchanges.due.min(now + Time(usual.0 / part));
        }
    }

    /// Lets all exchanges begin now.
    pub(in crate::protocol) fn hurry_all(&mut self, now: Time) {
        self.all.values_mut().for_each(|link| link.hurry(now));
    }

    /// Notes that an exchange begins.
    pub(in crate::protocol) fn open(&mut self, deciding: &Deciding, peer: NodeId, now: Time) {
        self.link_mut(peer).open(deciding.certified(), now);
        self.stats.exchanges += 1;
    }

    /// The next neighbor that began an exchange before the run had started here. Until it is answered, it begins no
    /// other.
    pub(in crate::protocol) fn next_unanswered(&mut self) -> Option<NodeId> {
        self.unanswered.pop_first()
    }

    /// Tells a neighbor in which run this node takes part. `answer` asks the neighbor for the same.
    pub(in crate::protocol) fn send_hello(
        &mut self,
        run: &Run,
        start: Option<Start>,
        to: NodeId,
        answer: bool,
        out: &mut Vec<Output>,
    ) {
        let manifest = Box::new(run.rules.manifest.clone());
        self.send_frame(to, &Frame::Hello { manifest, start, answer }, out);
    }

    pub(in crate::protocol) fn send_frame(
        &mut self,
        to: NodeId,
        frame: &Frame,
        out: &mut Vec<Output>,
    ) {
        let bytes = frame.encode();
        self.stats.bytes_sent += bytes.len() as u64;
        out.push(Output::Send { to, bytes });
    }

    pub(super) fn link_mut(&mut self, peer: NodeId) -> &mut Link {
        self.all.get_mut(&peer).expect("frames are taken from links only")
    }

    /// Whether all neighbors hold the same chain as this node, which has certified the end, and no member is waited for
    /// whose link was lost. `awaits` says whether neighbors are expected that were never connected.
    pub(in crate::protocol) fn have_ended(
        &self,
        run: &Run,
        certified: u64,
        now: Time,
        awaits: bool,
    ) -> bool {
        let same = |link: &Link| {
            let ended = link.certified() == certified && link.difference().is_none();
            ended && link.has_heard_of(certified)
        };
        let is_gone = |lost: &CutOff| now.since(lost.at) > run.config.linger;
        !awaits && self.cut_off.values().all(is_gone) && self.all.values().all(same)
    }

    /// The members whose links were lost within the last `span`, with their numbers of certified heights.
    pub(in crate::protocol) fn lost_within(
        &self,
        span: Time,
        now: Time,
    ) -> impl Iterator<Item = (&NodeId, u64)> {
        let recent = self.cut_off.iter().filter(move |(_, lost)| now.since(lost.at) <= span);
        recent.map(|(member, lost)| (member, lost.certified))
    }

    /// The members whose links were lost before they had certified the end.
    pub fn cut_off(&self) -> impl Iterator<Item = &NodeId> {
        self.cut_off.keys()
    }

    /// The exchanges with every neighbor. DADAO's constants hold for the realized rate.
    pub fn edges(&self) -> impl Iterator<Item = EdgeCount> + '_ {
        self.all.iter().map(|(peer, link)| {
            let (fired, completed) = link.realised();
            EdgeCount { peer: *peer, fired, completed }
        })
    }

    /// Neighbors that have another history, with the certified heights after which it differs.
    pub fn differences(&self) -> impl Iterator<Item = (NodeId, Height)> + '_ {
        self.all.iter().filter_map(|(peer, link)| Some((*peer, Height(link.difference()?))))
    }
}

/// The position of this node among all members, if it is one.
pub(super) fn own_origin(run: &Run, deciding: &Deciding) -> Option<Origin> {
    deciding.origin(&run.me)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::keys::Keys;
    use crate::protocol::deciding::tests::run_of_four;
    use crate::protocol::message::{Exchange, Stage};
    use crate::protocol::{Config, Input, Protocol};

    const END: u64 = 4;

    /// The view of member 0 of four after the end of the run, with a neighbor that has certified this number of heights.
    /// `exchanged` says whether they have exchanged frames.
    struct Ended {
        run: Run,
        deciding: Deciding,
        neighbors: Neighbors,
        neighbor: NodeId,
    }

    impl Ended {
        fn new(neighbor: u64, certified: u64, exchanged: bool) -> Ended {
            let run = run_of_four(0, 2 * END);
            let neighbor = Keys::simulated(neighbor).id();
            let mut neighbors = Neighbors::default();
            let link = Link::greeted(PoissonClock::new(&[0; 32], 1), certified, exchanged);
            neighbors.all.insert(neighbor, link);
            Ended { deciding: Deciding::after(&run, END), run, neighbors, neighbor }
        }

        /// Sends a closing frame, and returns whether there was anything to send.
        fn close(&mut self) -> bool {
            let mut out = Vec::new();
            let Ended { run, deciding, neighbors, neighbor } = self;
            neighbors.send_exchange(run, deciding, *neighbor, Stage::Close, Time::ZERO, &mut out);
            !out.is_empty()
        }

        fn lose(&mut self, time: Time) {
            self.neighbors.disconnect(&self.run, &self.deciding, self.neighbor, time);
        }

        fn may_exit(&self, now: Time, awaits: bool) -> bool {
            self.neighbors.have_ended(&self.run, END, now, awaits)
        }
    }

    #[test]
    fn a_node_leaves_when_all_have_ended_and_have_heard_that_it_has() {
        let mut node = Ended::new(1, END, true);
        assert!(!node.may_exit(Time::ZERO, false), "it was not told");
        assert!(node.close());
        assert!(node.may_exit(Time::ZERO, false));
        assert!(!node.may_exit(Time::ZERO, true), "somebody is expected");
        node.neighbors.not_sent(node.neighbor);
        assert!(!node.may_exit(Time::ZERO, false), "the frame was not sent");
        let mut node = Ended::new(1, END - 1, true);
        node.close();
        assert!(!node.may_exit(Time::ZERO, false), "it has not ended");
    }

    #[test]
    fn the_end_is_said_in_a_closing_frame_of_its_own() {
        let mut node = Ended::new(1, END, true);
        assert_eq!([node.close(), node.close()], [true, false]);
    }

    #[test]
    fn a_member_that_is_cut_off_before_the_end_is_waited_for_a_while() {
        let time = Time::from_millis(5_000);
        let lost = |number: u64, certified: u64, exchanged: bool| {
            let mut node = Ended::new(number, certified, exchanged);
            node.lose(time);
            node
        };
        let later = time + Config::default().linger + Time(1);
        let node = lost(1, END - 1, true);
        assert!(!node.may_exit(time, false) && node.may_exit(later, false));
        assert!(lost(1, END, true).may_exit(time, false), "it had certified the end");
        assert!(lost(1, END - 1, false).may_exit(time, false), "it was never there");
        assert!(lost(9, END - 1, true).may_exit(time, false), "it is no member");
        let mut node = Ended::new(1, END - 1, true);
        node.neighbors.offend(node.neighbor);
        node.lose(time);
        assert!(node.may_exit(time, false), "it is faulty");
    }

    #[test]
    fn a_member_that_is_back_is_no_longer_waited_for_as_cut_off() {
        let mut node = Ended::new(1, END - 1, true);
        node.lose(Time::ZERO);
        assert!(!node.may_exit(Time::ZERO, false));
        node.neighbors.all.append(&mut Ended::new(1, END - 1, true).neighbors.all);
        let exchange = Exchange { sequence: 1, ..Exchange::empty(Stage::Close, END) };
        node.neighbors.hear(&node.deciding, node.neighbor, &exchange, Time::ZERO, &mut Vec::new());
        node.close();
        assert!(node.may_exit(Time::ZERO, false));
    }

    /// A neighbor's answer may never come. Then the exchanges that the neighbor begins must be enough.
    #[test]
    fn history_is_asked_for_in_exchanges_that_a_neighbor_begins() {
        let manifest = run_of_four(0, 8).rules.manifest;
        let mut node = Protocol::new(manifest, Keys::simulated(0), Config::default()).unwrap();
        let from = Keys::simulated(1).id();
        let mut out = Vec::new();
        node.handle(Input::Connected(from), Time::ZERO, &mut out);
        node.neighbors.greet(from);
        let asked =
            |out: &[Output]| out.iter().any(|output| matches!(output, Output::Request { .. }));
        for sequence in 1..=3 {
            assert!(!asked(&out), "answers may be on their way");
            let exchange = Exchange { sequence, ..Exchange::empty(Stage::Open, 1) };
            let bytes = Frame::Exchange(exchange).encode();
            node.handle(Input::Frame { from, bytes }, Time::ZERO, &mut out);
        }
        assert!(asked(&out));
    }
}
