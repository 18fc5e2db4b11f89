//! A node with a gradient clock and a clock per edge, both Poisson: DADAO, one-byte DADAO, A2CiD2.
//!
//! The end with the smaller identity runs an edge's clock, so two exchanges of one edge never cross. (One clock at each
//! end with half the rate would give the same Poisson process.) When the clock fires:
//!
//! ```text
//! i → j   offer   k, w_i          k counts the exchanges of this edge
//! j       m = w_j − w_i;  jump
//! j → i   answer  k, w_j
//! i       m = w_i − w_j, with the w_i that was sent;  jump
//! ```
//!
//! Both ends jump by the same amount with opposite signs. So the sums that DADAO and A2CiD2 conserve over the network
//! are conserved for any delay. A delay only makes `w_i` a little old. Neither node waits for the other. If an answer
//! is lost with the link, the offer is sent again and answered from memory. So both ends apply each exchange exactly
//! once.
//!
//! A gradient also takes time. The residual belongs to the state at which the gradient was requested. The jump is made
//! when the gradient arrives.
//!
//! **Time is algorithmic.** A unit has a fixed duration on the wall clock, but a node's time stands still while an
//! event is due that compute or a link cannot take yet. So a machine that is too slow makes the run longer but does not
//! change it. The rates per unit of time are kept, and with them the conditions under which DADAO converges. A node
//! that has reached the end continues until its neighbors have reached it too.

use std::collections::BTreeMap;

use super::frame::{Body, VectorFrame};
use super::session::{Handled, Method, PeerSession};
use super::{Algorithm, PATIENCE, PeerEvent, PeerOutput, Settings, StepSchedule};
use crate::base::clock::PoissonClock;
use crate::base::id::NodeId;
use crate::base::time::Time;
use crate::baselines::onebyte::{self, Stream, TrackedLb8};
use crate::baselines::{acid, dadao};
use crate::protocol::EdgeCount;

/// Maximum number of an edge clock's events that are made up for when a link comes back.
const BACKLOG_MAX: u32 = 4;

/// Maximum time that an unanswered exchange can stop this node's clocks. A neighbor that does not answer must not stop
/// the other nodes.
const ANSWER_MAX: Time = Time::from_millis(2_000);

/// Number of edge events over which the realized rate is judged. It gives a standard deviation of 3.5 %.
const RATE_EVENTS: f64 = 400.0;

/// Smallest ratio of realized to assumed rate that raises no alarm. The rate is checked after every event, so the limit
/// is seven standard deviations away. Below it, DADAO hardly converges; below 0.6 it diverges.
const RATE_RATIO_MIN: f64 = 0.75;

/// Expected magnitude of the first scalars of one-byte DADAO, as a power of two. The scale follows the stream within a
/// few dozen symbols.
const EXPONENT_FIRST: i32 = 0;

/// The state of the algorithm.
enum Machine {
    Dadao(dadao::Node),
    OneByte(onebyte::Node<TrackedLb8>),
    Acid { node: acid::Node, schedule: StepSchedule, momentum: f64, velocity: Vec<f64> },
}

/// The content of an offer, kept until the answer comes.
enum Offered {
    Vector(Vec<f64>),
    Symbol(u8),
}

#[derive(Default)]
struct EdgeState {
    /// The edge's clock and its rate, if this end runs it.
    clock: Option<(PoissonClock, f64)>,
    /// When the clock fires next, in algorithm time.
    due: Option<Time>,
    /// The neighbor has reached the end.
    done: bool,
    /// Clock events that wait until the current exchange is complete.
    backlog: u32,
    /// The current exchange: its number, what this end offered, and the frame.
    offered: Option<(u64, Offered, Vec<u8>)>,
    /// When the current exchange began.
    offered_at: Time,
    /// When the offer is sent again, if the link could not take it but did not break.
    again_at: Option<Time>,
    /// Number of the last exchange that this end answered, and the answer.
    answered: (u64, Vec<u8>),
    /// One-byte DADAO's shared estimates.
    track: Option<onebyte::Track<TrackedLb8>>,
    fired: u64,
    completed: u64,
}

/// A node with a gradient clock and edge clocks.
pub(super) struct Pairwise {
    settings: Settings,
    /// Speed of all clocks, relative to a dense algorithm.
    speed: f64,
    machine: Machine,
    links: BTreeMap<NodeId, EdgeState>,
    clock: PoissonClock,
    /// When the gradient clock fires next, in algorithm time.
    gradient_due: Time,
    /// The gradient clock has fired, but the gradient has not been requested yet.
    gradient_waits: bool,
    /// What belongs to the gradient that is under way. For DADAO it is `−(νx + y~)` at that state, which is added to the gradient. For
    /// one-byte DADAO it is the direction.
    asked: Vec<f64>,
    /// Algorithm time as of `seen`; one second per unit.
    time: Time,
    seen: Time,

    /// When this node reached the end of the run.
    reached: Option<Time>,

    guard: Option<dadao::RateGuard>,
}

impl EdgeState {
    /// Draws the time at which its clock fires next.
    fn wind_up(&mut self) {
        let last = self.due.unwrap_or_default();
        self.due = self.clock.as_mut().map(|(clock, rate)| last + clock.wait(*rate));
    }

    /// The frame of the offer that waits for its answer.
    fn offer(&self) -> Option<Vec<u8>> {
        self.offered.as_ref().map(|(.., frame)| frame.clone())
    }
}

impl Method for Pairwise {
    fn x(&self) -> &[f64] {
        match &self.machine {
            Machine::Dadao(node) => &node.state().x,
            Machine::OneByte(node) => &node.dadao().state().x,
            Machine::Acid { node, .. } => node.x(),
        }
    }

    fn time(&self) -> f64 {
        self.time.as_secs_f64().min(self.settings.duration)
    }

    fn edges(&self) -> Vec<EdgeCount> {
        let begun = |link: &EdgeState| if link.clock.is_some() { link.completed } else { 0 };
        let links = self.links.iter();
        links
            .map(|(&peer, link)| EdgeCount { peer, fired: link.fired, completed: begun(link) })
            .collect()
    }

    fn deadline(&self, session: &PeerSession) -> Option<Time> {
        let links = self.links.values();
        let again = links.clone().filter_map(|link| link.again_at);
        let clocks = if self.is_behind(session) {
            // Time stands still until the awaited input comes or the wait is over. An offer without an answer no longer holds the
            // time up then. A gradient may still do so.
            let offers = links.filter(|link| link.offered.is_some());
            offers.map(|link| link.offered_at + ANSWER_MAX).filter(|over| *over > self.seen).min()
        } else {
            let span = self.next_due().min(self.end()).since(self.time).as_secs_f64();
            Some(self.seen + Time::from_secs_f64(span * self.settings.unit.as_secs_f64()))
        };
        let end = self.reached.map(|reached| reached + PATIENCE);
        again.chain(end).chain(clocks.filter(|_| session.is_running())).min()
    }

    fn on_connected(&mut self, peer: NodeId, session: &mut PeerSession) {
        self.link(peer).again_at = None;
        let ends =
            [self.reached.map(|_| VectorFrame::Done), session.stopped.map(|_| VectorFrame::Left)];
        let ends = ends.iter().flatten().map(VectorFrame::encode);
        self.link(peer).offer().into_iter().chain(ends).for_each(|frame| session.send(peer, frame));
    }

    fn on_not_sent(&mut self, peer: NodeId, now: Time) {
        self.links.entry(peer).and_modify(|link| link.again_at = Some(now + self.settings.unit));
    }

    fn on_frame(&mut self, from: NodeId, frame: VectorFrame, session: &mut PeerSession) -> Handled {
        match frame {
            VectorFrame::Offer { .. } | VectorFrame::Answer { .. } if session.diverged => Ok(()),
            VectorFrame::Offer { number, body } => self.on_offer(from, number, body, session),
            VectorFrame::Answer { number, body } => self.on_answer(from, number, body, session),
            VectorFrame::Done | VectorFrame::Left => {
                self.link(from).done = true;
                session.left.extend((frame == VectorFrame::Left).then_some(from));
                Ok(())
            }
            _ => Err("a half step in an algorithm without rounds".into()),
        }
    }

    fn on_gradient(&mut self, mut gradient: Vec<f64>, session: &mut PeerSession) {
        assert_eq!(gradient.len(), self.x().len(), "a gradient has the length of x");
        let (units, time) = (self.time(), self.time);
        match &mut self.machine {
            Machine::Dadao(node) => {
                gradient.iter_mut().zip(&self.asked).for_each(|(g, c)| *g += c);
                node.advance(time);
                node.jump_gradient(&gradient);
            }
            Machine::OneByte(node) => {
                node.on_gradient(time, &self.asked, |_, direction| {
                    gradient.iter().zip(direction).map(|(g, u)| g * u).sum()
                });
            }
            Machine::Acid { node, schedule, momentum, velocity } => {
                for (v, g) in velocity.iter_mut().zip(&gradient) {
                    *v = *momentum * *v + g;
                }
                let step = schedule.step(units, self.settings.duration);
                node.on_gradient(time, step, &mut gradient, |_, out| out.copy_from_slice(velocity));
            }
        }
        if !crate::baselines::monna::is_finite(self.x()) {
            session.diverge();
        }
    }

    fn start(&mut self, now: Time) {
        self.seen = now;
        self.gradient_due = self.clock.wait(self.speed);
        self.links.values_mut().for_each(EdgeState::wind_up);
        let rate: f64 = self.settings.edges.values().sum();
        if matches!(self.machine, Machine::Dadao(_)) && rate > 0.0 {
            self.guard = Some(dadao::RateGuard::new(rate, RATE_EVENTS));
        }
    }

    fn advance(&mut self, session: &mut PeerSession) {
        self.run_clocks(session);
        // Offers that could not be handed to their links are sent again.
        for (&peer, link) in &mut self.links {
            let again = link.again_at.take_if(|due| *due <= session.now).and_then(|_| link.offer());
            again.into_iter().for_each(|offer| session.send(peer, offer));
        }
        self.finish(session);
    }
}

impl Pairwise {
    /// A node at `x`, with settings that have been checked.
    pub(super) fn new(settings: Settings, x: Vec<f64>) -> Pairwise {
        let (dim, codec) = (x.len(), TrackedLb8::new(EXPONENT_FIRST));
        let machine = match settings.algorithm {
            Algorithm::Dadao(constants) => Machine::Dadao(dadao::Node::new(&constants, x)),
            Algorithm::OneByteDadao(constants) => {
                Machine::OneByte(onebyte::Node::new(&constants, x, codec))
            }
            Algorithm::Acid { constants, schedule, momentum } => {
                let node = acid::Node::new(constants, x);
                Machine::Acid { node, schedule, momentum, velocity: vec![0.0; dim] }
            }
            Algorithm::Monna { .. } => unreachable!("MoNNA has rounds"),
        };
        let one_byte = matches!(machine, Machine::OneByte(_));
        let speed = if one_byte { dim as f64 } else { 1.0 };
        let clock = |stream| PoissonClock::new(&settings.clock_seed, stream);
        let links = settings.edges.iter().zip(1..).map(|((&node, &rate), stream)| {
            let clock = (settings.me < node).then(|| (clock(stream), rate * speed));
            let track = one_byte.then(|| onebyte::Track::new(dim, codec));
            (node, EdgeState { clock, track, ..EdgeState::default() })
        });
        Pairwise {
            speed,
            machine,
            links: links.collect(),
            clock: clock(0),
            gradient_due: Time(u64::MAX),
            gradient_waits: false,
            asked: vec![0.0; dim],
            time: Time::ZERO,
            seen: Time::ZERO,
            reached: None,
            guard: None,
            settings,
        }
    }

    fn link(&mut self, peer: NodeId) -> &mut EdgeState {
        self.links.get_mut(&peer).expect("it is a neighbor")
    }

    /// The algorithm time at which the run is over.
    fn end(&self) -> Time {
        match self.reached {
            None => Time::from_secs_f64(self.settings.duration),
            Some(_) => Time(u64::MAX),
        }
    }

    /// When the next clock fires, in algorithm time.
    fn next_due(&self) -> Time {
        let edges = self.links.values().filter_map(|link| link.due);
        edges.chain([self.gradient_due]).min().expect("there is a gradient clock")
    }

    /// Whether an event is due that cannot be handled yet.
    fn is_behind(&self, session: &PeerSession) -> bool {
        let waits = |link: &EdgeState| {
            let fresh = self.seen.since(link.offered_at) < ANSWER_MAX;
            link.backlog > 0 && link.offered.is_some() && fresh
        };
        self.gradient_waits || session.greeted.iter().any(|peer| waits(&self.links[peer]))
    }

    /// Handles an offer: the other end's clock fired. This end now knows both parts of the exchange.
    fn on_offer(
        &mut self,
        from: NodeId,
        number: u64,
        body: Body,
        session: &mut PeerSession,
    ) -> Handled {
        let link = &self.links[&from];
        if link.clock.is_some() {
            return Err("offers on an edge whose clock runs at the other end".into());
        }
        if number == link.answered.0 && number > 0 {
            let answer = link.answered.1.clone();
            session.send(from, answer);
            return Ok(());
        }
        if number != link.answered.0 + 1 {
            return Err(format!("exchange {number} after {}", link.answered.0));
        }
        let offered = self.read(body)?;
        let (body, own) = self.message(from, number);
        self.jump(from, number, &own, &offered);
        let answer = VectorFrame::Answer { number, body }.encode();
        let link = self.link(from);
        link.answered = (number, answer.clone());
        link.completed += 1;
        self.count_edge(session);
        session.send(from, answer);
        Ok(())
    }

    /// Handles the answer to an offer of this end.
    fn on_answer(
        &mut self,
        from: NodeId,
        number: u64,
        body: Body,
        session: &mut PeerSession,
    ) -> Handled {
        let answered = self.read(body)?;
        let link = self.link(from);
        match link.offered.take_if(|(awaited, ..)| *awaited == number) {
            Some((_, own, _)) => {
                link.completed += 1;
                link.again_at = None;
                session.stats.exchanges += 1;
                self.jump(from, number, &own, &answered);
                self.begin(session);
                Ok(())
            }
            // The second answer to an offer that was sent twice.
            None if number <= link.completed => Ok(()),
            None => Err(format!("answers exchange {number}, which was not offered")),
        }
    }

    fn read(&self, body: Body) -> Result<Offered, String> {
        match (&self.machine, body) {
            (Machine::OneByte(_), Body::Symbol(symbol)) => Ok(Offered::Symbol(symbol)),
            (Machine::OneByte(_), _) => Err("no symbol".into()),
            (_, body) => {
                body.into_vector(self.settings.precision, self.x().len()).map(Offered::Vector)
            }
        }
    }

    /// This end's part of an exchange: the body to send, and the value that both ends use.
    fn message(&mut self, peer: NodeId, number: u64) -> (Body, Offered) {
        let time = self.time;
        let mut vector = vec![0.0; self.x().len()];
        match &mut self.machine {
            Machine::Dadao(node) => node.message(time, &mut vector),
            Machine::Acid { node, .. } => {
                node.advance(time);
                vector.copy_from_slice(node.x());
            }
            Machine::OneByte(node) => {
                let direction = edge_direction(&self.settings, peer, number, vector.len());
                let track = self.links[&peer].track.as_ref().expect("one-byte links have a track");
                let symbol = node.on_edge(time, &direction, track);
                return (Body::Symbol(symbol), Offered::Symbol(symbol));
            }
        }
        let body = Body::vector(self.settings.precision, &mut vector);
        (body, Offered::Vector(vector))
    }

    /// Applies an exchange at this end.
    fn jump(&mut self, peer: NodeId, number: u64, own: &Offered, other: &Offered) {
        let difference = |a: &[f64], b: &[f64]| Vec::from_iter(a.iter().zip(b).map(|(a, b)| a - b));
        let (time, dim) = (self.time, self.x().len());
        match (&mut self.machine, own, other) {
            (Machine::Dadao(node), Offered::Vector(own), Offered::Vector(other)) => {
                node.on_edge(time, &difference(own, other))
            }
            (Machine::Acid { node, .. }, Offered::Vector(own), Offered::Vector(other)) => {
                node.on_edge(time, &difference(own, other))
            }
            (Machine::OneByte(node), &Offered::Symbol(own), &Offered::Symbol(other)) => {
                let direction = edge_direction(&self.settings, peer, number, dim);
                let link = self.links.get_mut(&peer).expect("the link was there");
                let track = link.track.as_mut().expect("one-byte links have a track");
                node.on_symbols(time, &direction, track, own, other);
            }
            _ => unreachable!("both parts of an exchange were read for one algorithm"),
        }
    }

    fn count_edge(&mut self, session: &mut PeerSession) {
        let time = self.time;
        let Some(guard) = &mut self.guard else { return };
        guard.on_edge(time);
        if let Some(ratio) = guard.ratio(time).filter(|ratio| *ratio < RATE_RATIO_MIN) {
            self.guard = None;
            session.out.push(PeerOutput::Event(PeerEvent::RateLow { ratio }));
        }
    }

    /// Advances the time to `now`, event by event. It stops at the first event that cannot be handled yet. The rest of
    /// the time is then not counted.
    fn run_clocks(&mut self, session: &mut PeerSession) {
        let passed = session.now.since(self.seen).as_secs_f64() / self.settings.unit.as_secs_f64();
        self.seen = session.now;
        if !session.is_running() {
            return;
        }
        let target = (self.time + Time::from_secs_f64(passed)).min(self.end());
        self.begin(session);
        while !self.is_behind(session) {
            let due = self.next_due();
            if due > target {
                self.time = self.time.max(target);
                return;
            }
            self.time = self.time.max(due);
            if self.gradient_due <= self.time {
                self.gradient_due = self.gradient_due + self.clock.wait(self.speed);
                self.gradient_waits = true;
            }
            for link in self.links.values_mut().filter(|link| link.due == Some(due)) {
                link.wind_up();
                link.fired += 1;
                link.backlog = (link.backlog + 1).min(BACKLOG_MAX);
            }
            self.begin(session);
        }
    }

    /// Begins all events that are due and can begin.
    fn begin(&mut self, session: &mut PeerSession) {
        if !session.is_running() {
            return;
        }
        if self.gradient_waits && session.asked.is_none() {
            self.gradient_waits = false;
            self.ask(session);
        }
        for peer in session.greeted.clone() {
            let link = self.link(peer);
            if link.backlog == 0 || link.offered.is_some() {
                continue;
            }
            link.backlog -= 1;
            // If this end runs the edge's clock, it has offered all completed exchanges.
            let number = link.completed + 1;
            let (body, own) = self.message(peer, number);
            let offer = VectorFrame::Offer { number, body }.encode();
            let link = self.links.get_mut(&peer).expect("a link is never removed");
            link.offered = Some((number, own, offer.clone()));
            link.offered_at = self.seen;
            self.count_edge(session);
            session.send(peer, offer);
        }
    }

    fn ask(&mut self, session: &mut PeerSession) {
        let number = session.stats.gradients;
        match &mut self.machine {
            Machine::Dadao(node) => {
                node.advance(self.time);
                self.asked.fill(0.0);
                node.residual(&mut self.asked);
            }
            Machine::OneByte(node) => {
                node.advance(self.time);
                let stream = Stream::Gradient(self.settings.origin(self.settings.me));
                onebyte::direction(self.settings.run, stream, number, &mut self.asked);
            }
            Machine::Acid { node, .. } => node.advance(self.time),
        }
        session.ask(number, self.x());
    }

    /// Tells the neighbors that this node reached the end, and later that its clocks have stopped.
    fn finish(&mut self, session: &mut PeerSession) {
        let is_over = self.time >= self.end() || session.diverged;
        if session.started.is_some() && self.reached.is_none() && is_over {
            self.reached = Some(session.now);
            session.broadcast(&VectorFrame::Done.encode());
        }
        let Some(reached) = self.reached.filter(|_| session.stopped.is_none()) else { return };
        let is_gone = |peer| session.left.contains(peer) || !session.connected.contains(peer);
        let settled =
            |(peer, link): (_, &EdgeState)| link.done && (link.offered.is_none() || is_gone(peer));
        let all = session.asked.is_none() && self.links.iter().all(settled);
        if all || session.now.since(reached) >= PATIENCE || session.diverged {
            session.stop(&VectorFrame::Left);
        }
    }
}

/// One-byte DADAO's direction for an exchange with a neighbor.
fn edge_direction(settings: &Settings, peer: NodeId, number: u64, dim: usize) -> Vec<f64> {
    let stream = Stream::Edge(settings.origin(settings.me), settings.origin(peer));
    let mut direction = vec![0.0; dim];
    onebyte::direction(settings.run, stream, number, &mut direction);
    direction
}
