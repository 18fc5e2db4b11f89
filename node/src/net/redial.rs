//! Decides when to dial wanted peers again.
//!
//! Pauses double from half a second up to a limit. Each pause is changed by up to a quarter. So nodes that lost each
//! other at one moment do not all return at one moment. The change is a hash of both peers and the number of attempts,
//! so it needs no random generator.
//!
//! If two peers want each other, the one with the smaller id dials. The other one waits a little longer, in case the
//! first does not know its address. So simultaneous dials are rare.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::{Duration, Instant};

use libp2p::{Multiaddr, PeerId};

use super::address::without_peer;

/// The target of a dial.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum DialTarget {
    /// A peer by its id.
    Peer(PeerId),
    /// An address. When a peer answers there, that peer becomes the target.
    Address(Multiaddr),
}

/// How a target became known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AddressSource {
    /// The user has named it.
    User,
    /// It was found, and probably finds this node, too.
    Search,
    /// It was met before this node was restarted.
    Past,
}

/// The peers and addresses with which this node wants a connection.
#[derive(Debug)]
pub(super) struct Redial {
    local: PeerId,
    pause_max: Duration,
    wanted: BTreeMap<DialTarget, Wanted>,
}

#[derive(Debug)]
struct Wanted {
    /// Known addresses of the peer, without its id, newest last; at most [`ADDRESSES_MAX`]. Empty if the target is an
    /// address.
    addresses: Vec<Multiaddr>,
    /// Addresses of the peer where another one answered; at most [`ADDRESSES_MAX`].
    wrong: Vec<Multiaddr>,
    /// Attempts since the last connection that lasted.
    attempts: u32,
    /// Whether the peer was ever connected.
    met: bool,
    /// Whether the user has given this target: the peer's id, or the address.
    is_given: bool,
    /// The addresses that the user has given without an id, and at which this peer has answered.
    answered_at: Vec<Multiaddr>,
    state: DialState,
}

impl Wanted {
    /// Whether the user has named it, by its id or its address. Then it is never given up.
    fn is_named(&self) -> bool {
        self.is_given || !self.answered_at.is_empty()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DialState {
    Waiting { until: Instant },
    Dialing,
    Connected { since: Instant },
}

const ADDRESSES_MAX: usize = 16;
const PAUSE_MIN: Duration = Duration::from_millis(500);

/// The longest pause for a lost peer that the user has named. If it is a relay, other links may wait for it.
const NAMED_PAUSE_MAX: Duration = Duration::from_secs(5);
/// How long the peer with the larger id waits for the other one to dial. A guess: slightly longer than a handshake.
const PATIENCE: Duration = Duration::from_millis(1500);
/// A connection that ends sooner counts as a failure, because the peer may refuse this node each time. A guess.
const LASTING: Duration = Duration::from_secs(10);

impl Redial {
    pub(super) fn new(local: PeerId, pause_max: Duration) -> Self {
        Self { local, pause_max, wanted: BTreeMap::new() }
    }

    /// Adds a target, or more addresses to a known target. Returns whether the target is new.
    pub(super) fn want(
        &mut self,
        target: DialTarget,
        addresses: Vec<Multiaddr>,
        source: AddressSource,
        now: Instant,
    ) -> bool {
        let wait = match target {
            DialTarget::Peer(peer) if source == AddressSource::Search && peer < self.local => {
                PATIENCE
            }
            _ => Duration::ZERO,
        };
        let mut is_new = false;
        let wanted = self.wanted.entry(target).or_insert_with(|| {
            is_new = true;
            Wanted {
                addresses: Vec::new(),
                wrong: Vec::new(),
                attempts: 0,
                met: source == AddressSource::Past,
                is_given: false,
                answered_at: Vec::new(),
                state: DialState::Waiting { until: now + wait },
            }
        });
        wanted.is_given |= source == AddressSource::User;
        for address in addresses.into_iter().map(without_peer) {
            if !wanted.wrong.contains(&address) {
                wanted.addresses.retain(|known| *known != address);
                wanted.addresses.push(address);
            }
        }
        let surplus = wanted.addresses.len().saturating_sub(ADDRESSES_MAX);
        wanted.addresses.drain(..surplus);
        is_new
    }

    /// Whether a connection with the peer is wanted.
    pub(super) fn wants(&self, peer: PeerId) -> bool {
        self.wanted.contains_key(&DialTarget::Peer(peer))
    }

    /// Leaves out an address where another peer answered, until the right one was reached. Returns whether there are
    /// other addresses. These are tried at once.
    pub(super) fn drop_address(
        &mut self,
        target: &DialTarget,
        wrong: &Multiaddr,
        now: Instant,
    ) -> bool {
        let Some(wanted) = self.wanted.get_mut(target) else { return false };
        let wrong = without_peer(wrong.clone());
        let is_known = wanted.addresses.contains(&wrong);
        if !is_known || wanted.addresses.len() == 1 || wanted.state != DialState::Dialing {
            return false;
        }
        wanted.addresses.retain(|known| *known != wrong);
        if wanted.wrong.len() < ADDRESSES_MAX {
            wanted.wrong.push(wrong);
        }
        wanted.state = DialState::Waiting { until: now };
        true
    }

    /// Gives up a target.
    pub(super) fn unwant(&mut self, target: &DialTarget) {
        self.wanted.remove(target);
    }

    /// Gives up all targets that are not to be kept. Returns the peers among them.
    pub(super) fn retain(&mut self, is_kept: impl Fn(&DialTarget) -> bool) -> Vec<PeerId> {
        let others = self.wanted.extract_if(.., |target, _| !is_kept(target));
        let peer = |(target, _)| match target {
            DialTarget::Peer(peer) => Some(peer),
            DialTarget::Address(_) => None,
        };
        others.filter_map(peer).collect()
    }

    /// Whether the user has named the peer.
    pub(super) fn is_named(&self, peer: PeerId) -> bool {
        self.wanted.get(&DialTarget::Peer(peer)).is_some_and(Wanted::is_named)
    }

    /// Whether the user has given the peer's id.
    pub(super) fn is_id_given(&self, peer: PeerId) -> bool {
        self.wanted.get(&DialTarget::Peer(peer)).is_some_and(|wanted| wanted.is_given)
    }

    /// Wants the addresses again that the user has given without an id, because another peer has
    /// answered in place of this one. Returns whether there are any.
    pub(super) fn on_replaced(&mut self, target: &DialTarget, now: Instant) -> bool {
        let Some(wanted) = self.wanted.get_mut(target) else { return false };
        let addresses = std::mem::take(&mut wanted.answered_at);
        for address in &addresses {
            self.want(DialTarget::Address(address.clone()), Vec::new(), AddressSource::User, now);
        }
        !addresses.is_empty()
    }

    /// Whether one of a target's first two dials is still to come or under way. The first one can
    /// fail because the peer dials at the same moment.
    pub(super) fn has_early_dials(&self) -> bool {
        let is_connected = |wanted: &Wanted| matches!(wanted.state, DialState::Connected { .. });
        self.wanted.values().any(|wanted| wanted.attempts < 2 && !is_connected(wanted))
    }

    /// The time of the next dial.
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.wanted
            .values()
            .filter_map(|wanted| match wanted.state {
                DialState::Waiting { until } => Some(until),
                DialState::Dialing | DialState::Connected { .. } => None,
            })
            .min()
    }

    /// Takes one target that is due. The caller dials it and reports the result.
    pub(super) fn take_due(&mut self, now: Instant) -> Option<(DialTarget, Vec<Multiaddr>)> {
        let (target, wanted) = self.wanted.iter_mut().find(
            |(_, wanted)| matches!(wanted.state, DialState::Waiting { until } if until <= now),
        )?;
        wanted.state = DialState::Dialing;
        Some((target.clone(), wanted.addresses.clone()))
    }

    /// Records a failed dial. Returns the pause before the next attempt, if the target is still wanted.
    pub(super) fn on_failed(&mut self, target: &DialTarget, now: Instant) -> Option<Duration> {
        let (local, pause_max) = (self.local, self.pause_max);
        let wanted = self.wanted.get_mut(target)?;
        if let DialState::Connected { .. } = wanted.state {
            return None;
        }
        wanted.attempts = wanted.attempts.saturating_add(1);
        let pause_max = if wanted.is_named() && wanted.met {
            pause_max.min(NAMED_PAUSE_MAX)
        } else {
            pause_max
        };
        let pause = pause(local, target, wanted.attempts, pause_max);
        wanted.state = DialState::Waiting { until: now + pause };
        Some(pause)
    }

    /// Tries all lost peers again soon, because there is a new way to them.
    pub(super) fn hurry(&mut self, now: Instant) {
        for wanted in self.wanted.values_mut() {
            if let DialState::Waiting { until } = &mut wanted.state {
                (*until, wanted.attempts) = ((now + PATIENCE).min(*until), 0);
            }
        }
    }

    /// Tries again after `pause`, without counting a failure.
    pub(super) fn postpone(&mut self, target: &DialTarget, pause: Duration, now: Instant) {
        if let Some(wanted) = self.wanted.get_mut(target)
            && !matches!(wanted.state, DialState::Connected { .. })
        {
            wanted.state = DialState::Waiting { until: now + pause };
        }
    }

    /// Records that a peer answered at a wanted address. From now on that peer is wanted there.
    pub(super) fn on_answered(&mut self, address: &Multiaddr, peer: PeerId, now: Instant) {
        if self.wanted.remove(&DialTarget::Address(address.clone())).is_none() {
            return;
        }
        let target = DialTarget::Peer(peer);
        self.want(target.clone(), vec![address.clone()], AddressSource::Search, now);
        let wanted = self.wanted.get_mut(&target).expect("it was just added");
        if !wanted.answered_at.contains(address) {
            wanted.answered_at.push(address.clone());
        }
    }

    pub(super) fn on_connected(&mut self, peer: PeerId, now: Instant) {
        if let Some(wanted) = self.wanted.get_mut(&DialTarget::Peer(peer)) {
            wanted.state = DialState::Connected { since: now };
            wanted.met = true;
            wanted.wrong.clear();
        }
    }

    /// Whether a wanted peer was never connected.
    pub(super) fn awaits_somebody(&self) -> bool {
        self.wanted.values().any(|wanted| !wanted.met)
    }

    pub(super) fn on_disconnected(&mut self, peer: PeerId, now: Instant) {
        let (local, pause_max) = (self.local, self.pause_max);
        let target = DialTarget::Peer(peer);
        let Some(wanted) = self.wanted.get_mut(&target) else { return };
        let DialState::Connected { since } = wanted.state else { return };
        wanted.attempts = if now.duration_since(since) >= LASTING {
            1
        } else {
            wanted.attempts.saturating_add(1)
        };
        let mut pause = pause(local, &target, wanted.attempts, pause_max);
        if peer < local {
            pause += PATIENCE;
        }
        wanted.state = DialState::Waiting { until: now + pause };
    }
}

fn pause(local: PeerId, target: &DialTarget, attempts: u32, pause_max: Duration) -> Duration {
    let doubled = PAUSE_MIN * 2u32.saturating_pow(attempts.saturating_sub(1).min(16));
    let mut hasher = DefaultHasher::new();
    (local, target, attempts).hash(&mut hasher);
    let chunk = 0.75 + 0.5 * (hasher.finish() as f64 / u64::MAX as f64);
    doubled.mul_f64(chunk).min(pause_max.mul_f64(0.375 + chunk / 2.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX: Duration = Duration::from_secs(30);

    fn redial() -> (Redial, Instant) {
        (Redial::new(PeerId::random(), MAX), Instant::now())
    }

    fn address() -> Multiaddr {
        "/ip4/127.0.0.1/tcp/4001".parse().unwrap()
    }

    #[test]
    fn pauses_double_to_their_bound() {
        let (mut redial, now) = redial();
        let target = DialTarget::Address(address());
        redial.want(target.clone(), Vec::new(), AddressSource::User, now);
        let pauses: Vec<Duration> =
            (0..12).map(|_| redial.on_failed(&target, now).expect("wanted")).collect();
        assert!(pauses[0] >= PAUSE_MIN.mul_f64(0.75) && pauses[0] <= PAUSE_MIN.mul_f64(1.25));
        assert!(pauses[3] > 3 * pauses[0]);
        assert!(pauses.iter().all(|pause| *pause <= MAX));
        assert!(pauses[11] >= MAX.mul_f64(0.75));
    }

    #[test]
    fn a_target_is_dialed_once_at_a_time() {
        let (mut redial, now) = redial();
        redial.want(DialTarget::Address(address()), Vec::new(), AddressSource::User, now);
        assert!(redial.take_due(now).is_some());
        assert!(redial.take_due(now + MAX).is_none());
        assert_eq!(redial.next_due(), None);
    }

    #[test]
    fn an_address_becomes_the_peer_that_answered() {
        let (mut redial, now) = redial();
        let peer = PeerId::random();
        redial.want(DialTarget::Address(address()), Vec::new(), AddressSource::User, now);
        redial.take_due(now).unwrap();
        redial.on_answered(&address(), peer, now);
        assert!(redial.awaits_somebody());
        redial.on_connected(peer, now);
        assert_eq!(redial.next_due(), None);
        assert!(!redial.awaits_somebody());
        redial.on_disconnected(peer, now + LASTING);
        let (target, addresses) = redial.take_due(now + LASTING + 2 * MAX).expect("wanted again");
        assert_eq!((target, addresses), (DialTarget::Peer(peer), vec![address()]));
        assert!(!redial.awaits_somebody(), "it was met before");
    }

    #[test]
    fn an_address_without_an_id_is_dialed_again_when_its_peer_is_replaced() {
        let (mut redial, now) = redial();
        let peer = PeerId::random();
        redial.want(DialTarget::Address(address()), Vec::new(), AddressSource::User, now);
        redial.on_answered(&address(), peer, now);
        assert!(redial.is_named(peer) && !redial.is_id_given(peer));
        let target = DialTarget::Peer(peer);
        redial.on_failed(&target, now);
        assert!(redial.on_replaced(&target, now) && !redial.is_named(peer));
        assert_eq!(redial.take_due(now), Some((DialTarget::Address(address()), Vec::new())));

        redial.want(target.clone(), vec![address()], AddressSource::User, now);
        assert!(!redial.on_replaced(&target, now) && redial.is_id_given(peer));
    }

    #[test]
    fn short_connections_do_not_reset_the_pause() {
        let (mut redial, mut now) = redial();
        let peer = PeerId::random();
        redial.want(DialTarget::Peer(peer), vec![address()], AddressSource::User, now);
        let mut last = Duration::ZERO;
        for _ in 0..6 {
            redial.on_connected(peer, now);
            redial.on_disconnected(peer, now);
            let due = redial.next_due().expect("waiting");
            last = due - now;
            now = due;
        }
        assert!(last >= 8 * PAUSE_MIN);
    }

    #[test]
    fn addresses_are_bounded() {
        let (mut redial, now) = redial();
        let target = DialTarget::Peer(PeerId::random());
        for port in 1..100 {
            let address = format!("/ip4/127.0.0.1/tcp/{port}").parse().unwrap();
            redial.want(target.clone(), vec![address], AddressSource::User, now);
        }
        assert_eq!(redial.wanted[&target].addresses.len(), ADDRESSES_MAX);
    }

    #[test]
    fn an_address_where_another_peer_answers_does_not_hide_the_right_one() {
        let (mut redial, now) = redial();
        let (peer, wrong) = (PeerId::random(), "/ip4/172.17.0.1/tcp/4001".parse().unwrap());
        let target = DialTarget::Peer(peer);
        redial.want(target.clone(), vec![address(), wrong], AddressSource::User, now);
        let wrong = redial.take_due(now).unwrap().1.pop().unwrap();
        assert!(redial.drop_address(&target, &wrong, now));
        // The peer announces it again.
        redial.want(target.clone(), vec![wrong.clone()], AddressSource::User, now);
        assert_eq!(redial.take_due(now), Some((target.clone(), vec![address()])));
        assert!(!redial.drop_address(&target, &address(), now), "it is the only one");
        redial.on_connected(peer, now);
        redial.want(target.clone(), vec![wrong], AddressSource::User, now);
        assert_eq!(redial.wanted[&target].addresses.len(), 2);
    }
}
