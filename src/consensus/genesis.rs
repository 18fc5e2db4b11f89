//! The start of a run whose manifest does not name its founders. The node with the run's key names them.
//!
//! Nodes announce that they are present. The node that has the run's key waits until as many nodes are present as the
//! manifest demands. It signs their list, and writes it to disk before it sends it. The other nodes wait for this list.
//! Every later signature names the list. So two starts that were signed with copies of one key never mix.

use std::collections::BTreeMap;

use bincode::{Decode, Encode};
use rumormill_base::id::{NodeId, RunId};
use rumormill_base::keys::{Keys, Scheme, Signature};
use rumormill_base::time::Time;

use crate::roster::{FOUNDERS_MAX, ROSTER_LEN_MAX};

/// How long a node counts as present after it was last heard.
const PRESENT: Time = Time::from_millis(20_000);

/// Maximum number of present nodes that a neighbor is told.
pub const PRESENT_MAX: usize = 2 * FOUNDERS_MAX;

/// A node's statement that it is present and wants to found the run.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Presence {
    /// The node.
    pub id: NodeId,
    /// A number that grows while the node is present, in seconds.
    pub beat: u64,
    /// The node's signature.
    pub signature: Signature,
}

/// The founders, as the run's key signed them.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Founding {
    /// The founders, by seniority. The node that has the key comes first.
    pub founders: Vec<NodeId>,
    /// The signature of the run's key.
    pub signature: Signature,
}

fn presence_statement(run: &RunId, beat: u64) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new_derive_key("rumormill v1 presence");
    hasher.update(&run.0).update(&beat.to_le_bytes());
    *hasher.finalize().as_bytes()
}

impl Founding {
    /// Signs a list of founders with the run's key.
    pub fn sign(run: &RunId, key: &Keys, founders: Vec<NodeId>) -> Founding {
        let signature = key.sign(&Founding::id(run, &founders).0);
        Founding { founders, signature }
    }

    /// The identity that signatures name: a hash of the run and its founders.
    pub fn id(run: &RunId, founders: &[NodeId]) -> RunId {
        let mut hasher = blake3::Hasher::new_derive_key("rumormill v3 start");
        hasher.update(&run.0);
        for id in founders {
            hasher.update(&id.0);
        }
        RunId(*hasher.finalize().as_bytes())
    }

    /// Whether the run's key signed this list, and it names at least `minimum` nodes, each of them once.
    pub fn is_valid(&self, run: &RunId, scheme: Scheme, key: &NodeId, minimum: usize) -> bool {
        let mut distinct = self.founders.clone();
        distinct.sort_unstable();
        distinct.dedup();
        distinct.len() == self.founders.len()
            && (minimum..=FOUNDERS_MAX).contains(&distinct.len())
            && scheme.verify(key, &Founding::id(run, &self.founders).0, &self.signature)
    }
}

/// The nodes that are present before the run has started.
#[derive(Clone, Debug)]
pub struct Gathering {
    run: RunId,
    minimum: usize,
    /// The nodes that were heard, at most [`ROSTER_LEN_MAX`]. A new node takes the place of the one that was silent
    /// longest.
    seen: BTreeMap<NodeId, Seen>,
    heard: u64,
}

#[derive(Clone, Debug)]
struct Seen {
    presence: Presence,
    time: Time,
    order: u64,
}

impl Gathering {
    /// No node is known yet.
    pub fn new(run: RunId, minimum: usize) -> Gathering {
        Gathering { run, minimum, seen: BTreeMap::new(), heard: 0 }
    }

    fn insert(&mut self, presence: Presence, now: Time) {
        let id = presence.id;
        let order = self.seen.get(&id).map_or(self.heard, |seen| seen.order);
        self.heard += 1;
        if self.seen.len() >= ROSTER_LEN_MAX && !self.seen.contains_key(&id) {
            let silent = self.seen.iter().min_by_key(|(_, seen)| seen.time).map(|(id, _)| *id);
            silent.and_then(|id| self.seen.remove(&id));
        }
        self.seen.insert(id, Seen { presence, time: now, order });
    }

    /// Announces that this node is present. `beat` grows with time. If the clock was set back, the beat goes on from
    /// the last one that this node has heard of itself.
    pub fn beat(&mut self, keys: &Keys, beat: u64, now: Time) {
        let held = self.seen.get(&keys.id());
        if held.is_some_and(|held| {
            held.presence.beat >= beat && now.since(held.time).0 < PRESENT.0 / 4
        }) {
            return;
        }
        let beat = held.map_or(beat, |held| beat.max(held.presence.beat.saturating_add(1)));
        let signature = keys.sign(&presence_statement(&self.run, beat));
        self.insert(Presence { id: keys.id(), beat, signature }, now);
    }

    /// Takes a node's presence. Returns `false` if the node did not sign it.
    pub fn hear(&mut self, presence: Presence, scheme: Scheme, now: Time) -> bool {
        let held = self.seen.get(&presence.id);
        if held.is_some_and(|held| held.presence.beat >= presence.beat) {
            return true;
        }
        let digest = presence_statement(&self.run, presence.beat);
        let signed = scheme.verify(&presence.id, &digest, &presence.signature);
        if signed {
            self.insert(presence, now);
        }
        signed
    }

    /// Nodes that are present, in the order in which they were first heard.
    pub fn present(&self, now: Time) -> Vec<Presence> {
        let fresh = self.seen.values().filter(|seen| now.since(seen.time) <= PRESENT);
        let mut fresh: Vec<&Seen> = fresh.collect();
        fresh.sort_unstable_by_key(|seen| seen.order);
        fresh.into_iter().map(|seen| seen.presence.clone()).collect()
    }

    /// The present nodes that a neighbor is told, at most [`PRESENT_MAX`].
    pub fn to_announce(&self, now: Time) -> Vec<Presence> {
        let mut present = self.present(now);
        present.truncate(PRESENT_MAX);
        present
    }

    /// Lets the run wait for this number of founders, which is at least one.
    pub fn await_founders(&mut self, count: usize) {
        self.minimum = count.clamp(1, FOUNDERS_MAX);
    }

    /// Number of founders that are needed.
    pub fn minimum(&self) -> usize {
        self.minimum
    }

    /// The founders, as soon as enough nodes are present: this node, which has the run's key, and the nodes that it
    /// heard first.
    pub fn found(&self, me: &NodeId, now: Time) -> Option<Vec<NodeId>> {
        let present = self.present(now).into_iter().map(|node| node.id);
        let others = present.filter(|id| id != me);
        let founders: Vec<NodeId> = std::iter::once(*me).chain(others).take(self.minimum).collect();
        (founders.len() == self.minimum).then_some(founders)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RUN: RunId = RunId([9; 32]);

    #[test]
    fn founders_are_the_node_with_the_key_and_those_who_came_first() {
        let keys: Vec<Keys> = (0..5).map(Keys::simulated).collect();
        let mut gathering = Gathering::new(RUN, 3);
        let me = keys[4].id();
        for (time, key) in [(0, 2), (1, 0), (2, 4), (3, 1), (30, 4), (30, 3), (30, 0)] {
            let now = Time::from_millis(1000 * time);
            let mut other = Gathering::new(RUN, 3);
            other.beat(&keys[key], time, now);
            assert!(gathering.hear(other.present(now)[0].clone(), Scheme::Simulated, now));
            let expected = (1..30).contains(&time).then(|| vec![me, keys[2].id(), keys[0].id()]);
            if time < 30 {
                assert_eq!(gathering.found(&me, now), expected, "at {time} s");
            }
        }
        let now = Time::from_millis(30_000);
        let expected = vec![me, keys[0].id(), keys[3].id()];
        assert_eq!(gathering.found(&me, now), Some(expected), "who was silent is gone");
    }

    #[test]
    fn a_clock_that_was_set_back_does_not_make_a_node_absent() {
        let keys = Keys::simulated(0);
        let (mut here, mut there) = (Gathering::new(RUN, 1), Gathering::new(RUN, 1));
        here.beat(&keys, 5_000, Time::ZERO);
        assert!(there.hear(here.present(Time::ZERO)[0].clone(), Scheme::Simulated, Time::ZERO));
        // It is started again with its clock an hour earlier, and hears its own last beat.
        let mut here = Gathering::new(RUN, 1);
        let later = Time::from_millis(60_000);
        here.beat(&keys, 1_400, later);
        for presence in there.present(Time::ZERO) {
            assert!(here.hear(presence, Scheme::Simulated, later));
        }
        here.beat(&keys, 1_401, later + PRESENT);
        assert!(there.hear(here.present(later + PRESENT)[0].clone(), Scheme::Simulated, later));
        assert_eq!(there.present(later).len(), 1);
    }

    #[test]
    fn a_list_counts_only_with_the_signature_of_the_runs_key() {
        let key = Keys::simulated(77);
        let founders: Vec<NodeId> = (0..3).map(|node| Keys::simulated(node).id()).collect();
        let founding = Founding::sign(&RUN, &key, founders.clone());
        let is_valid = |founding: &Founding, minimum| {
            founding.is_valid(&RUN, Scheme::Simulated, &key.id(), minimum)
        };
        assert!(is_valid(&founding, 3) && !is_valid(&founding, 4));
        let other = Founding { founders: founders[1..].to_vec(), ..founding.clone() };
        assert!(!is_valid(&other, 2));
        let twice = Founding::sign(&RUN, &key, vec![founders[0]; 3]);
        assert!(!is_valid(&twice, 1));
        assert!(!is_valid(&Founding::sign(&RUN, &Keys::simulated(1), founders), 3));
    }

    #[test]
    fn invented_identities_make_room_for_those_that_are_there() {
        let mut gathering = Gathering::new(RUN, 2);
        let presence = |node: u64, beat| {
            let keys = Keys::simulated(node);
            let signature = keys.sign(&presence_statement(&RUN, beat));
            Presence { id: keys.id(), beat, signature }
        };
        for node in 0..ROSTER_LEN_MAX as u64 + 10 {
            assert!(gathering.hear(presence(node, 1), Scheme::Simulated, Time(node)));
        }
        assert_eq!(gathering.seen.len(), ROSTER_LEN_MAX);
        let late = presence(1_000_000, 1);
        assert!(gathering.hear(late.clone(), Scheme::Simulated, Time(9_999)));
        assert!(gathering.seen.contains_key(&late.id));
        assert_eq!(gathering.to_announce(Time(9_999)).len(), PRESENT_MAX);
    }
}
