//! Visits all schedules of a small decision, as far as time allows.
//!
//! Random schedules find only what is likely. Here a few voters go through every order in which their words can arrive,
//! in a few views. Any word may arrive late, and any voter may time out at any moment. The words of one voter arrive in
//! the order in which it said them. Equal states are visited once.

use std::collections::HashSet;

use rumormill::base::id::Origin;
use rumormill::base::keys::Signature;
use rumormill::consensus::simplex::{Ballot, Decision, Duty, View, VoteKind, VoteSignature};

/// The limits of a small decision. Voters are numbered from zero, and the last ones are faulty.
#[derive(clap::Args, Clone, Copy, Debug)]
pub struct World {
    /// Number of voters.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=7))]
    pub voters: u16,
    /// Number of faulty voters, which may say anything to any voter.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u16).range(0..=2))]
    pub faulty: u16,
    /// Number of honest voters that may crash once and forget what they heard.
    #[arg(long, default_value_t = 0)]
    pub crashes: u16,
    /// Highest view that a voter may enter.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=8))]
    pub views: View,
}

/// The result of an exploration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Explored {
    /// Different states.
    pub states: u64,
    /// States in which at least one voter has decided.
    pub decided: u64,
    /// Whether all states were visited in time.
    pub is_all: bool,
}

/// An honest voter: what it has said, and what it has heard from each other voter.
#[derive(Clone)]
struct HonestVoter {
    decision: Decision<()>,
    said: Vec<(View, VoteKind)>,
    /// Number of words heard from each honest voter.
    heard: Vec<usize>,
    /// Words heard from the faulty voters, in order.
    lies: Vec<(u16, View, VoteKind)>,
    has_crashed: bool,
}

fn ballot((view, kind): (View, VoteKind)) -> Ballot {
    Ballot { view, kind, signature: VoteSignature { model: None, signature: Signature([0; 64]) } }
}

impl World {
    fn honest(&self) -> u16 {
        self.voters - self.faulty
    }

    fn quorum(&self) -> usize {
        let voters = usize::from(self.voters);
        rumormill::consensus::voters::quorum(voters, (voters - 1) / 3)
    }

    fn decision(&self) -> Decision<()> {
        // The faulty voters lead first.
        let leaders = (self.honest()..self.voters).chain(0..self.honest());
        Decision::new(leaders.map(Origin).collect(), self.quorum())
    }

    /// The value that a voter proposes. There is one value per voter; faulty voters may also vote for that of voter 0.
    fn value(voter: u16) -> [u8; 32] {
        [voter as u8 + 1; 32]
    }

    /// Says everything that a voter can say without waiting.
    fn speak(&self, nodes: &mut [HonestVoter], speaker: usize) {
        let me = Origin(speaker as u16);
        loop {
            let node = &nodes[speaker];
            let view = node.decision.view();
            let kind = match (node.decision.owed(me), node.decision.duty(me)) {
                (Some((view, digest)), _) => Some((view, VoteKind::Final(digest))),
                (None, _) if view > self.views => None,
                (None, Some(Duty::Propose)) => {
                    Some((view, VoteKind::Vote(World::value(speaker as u16))))
                }
                (None, Some(Duty::Carry(digest) | Duty::Judge(digest))) => {
                    Some((view, VoteKind::Vote(digest)))
                }
                (None, None) => None,
            };
            let Some(kind) = kind else { break };
            World::say(&mut nodes[speaker], me, kind);
        }
    }

    fn say(node: &mut HonestVoter, me: Origin, kind: (View, VoteKind)) {
        node.decision.remember(kind.0, &kind.1);
        node.decision.hear(me, ballot(kind));
        node.said.push(kind);
    }

    /// Visits all states that follow from one state.
    fn next(&self, nodes: &[HonestVoter], visit: &mut impl FnMut(Vec<HonestVoter>)) {
        let mut step = |node: usize, change: &mut dyn FnMut(&mut Vec<HonestVoter>)| {
            let mut next = nodes.to_vec();
            change(&mut next);
            self.speak(&mut next, node);
            visit(next);
        };
        let crashed = nodes.iter().filter(|node| node.has_crashed).count();
        for (index, node) in nodes.iter().enumerate() {
            if node.decision.decided().is_some() {
                continue;
            }
            let me = Origin(index as u16);
            let view = node.decision.view();
            if view <= self.views && node.decision.may_skip(me) {
                step(index, &mut |next| World::say(&mut next[index], me, (view, VoteKind::Skip)));
            }
            if !node.has_crashed && crashed < usize::from(self.crashes) {
                step(index, &mut |next| {
                    next[index].decision = self.decision();
                    for kind in std::mem::take(&mut next[index].said) {
                        World::say(&mut next[index], me, kind);
                    }
                    next[index].heard.fill(0);
                    next[index].lies.clear();
                    next[index].has_crashed = true;
                });
            }
            for attacker in self.honest()..self.voters {
                let values = [World::value(attacker), World::value(0)];
                let words = values
                    .iter()
                    .flat_map(|&value| [VoteKind::Vote(value), VoteKind::Final(value)]);
                for kind in words.chain([VoteKind::Skip]) {
                    for view in 1..=self.views {
                        let lie = (attacker, view, kind);
                        // Each lie is told once, in ascending order. The order makes no difference to the voter that
                        // hears it.
                        let last = node.lies.last();
                        if last.is_some_and(|last| *last >= lie) {
                            continue;
                        }
                        step(index, &mut |next| {
                            next[index].lies.push(lie);
                            next[index].decision.hear(Origin(attacker), ballot((view, kind)));
                        });
                    }
                }
            }
            // These steps come last, so that they are followed first.
            for other in (0..nodes.len()).filter(|&other| other != index) {
                let Some(&kind) = nodes[other].said.get(node.heard[other]) else { continue };
                step(index, &mut |next| {
                    next[index].heard[other] += 1;
                    next[index].decision.hear(Origin(other as u16), ballot(kind));
                });
            }
        }
    }

    fn key(nodes: &[HonestVoter]) -> u128 {
        let mut bytes = Vec::with_capacity(256);
        let kind = |bytes: &mut Vec<u8>, view: View, kind: &VoteKind| {
            let (kind, value) = match kind {
                VoteKind::Vote(digest) => (1, digest[0]),
                VoteKind::Skip => (2, 0),
                VoteKind::Final(digest) => (3, digest[0]),
            };
            bytes.extend([view as u8, kind, value]);
        };
        for node in nodes {
            node.said.iter().for_each(|(view, spoken)| kind(&mut bytes, *view, spoken));
            bytes.push(255);
            bytes.extend(node.heard.iter().map(|&heard| heard as u8));
            for (attacker, view, spoken) in &node.lies {
                bytes.push(*attacker as u8);
                kind(&mut bytes, *view, spoken);
            }
            bytes.extend([255, u8::from(node.has_crashed)]);
        }
        let hash = blake3::hash(&bytes);
        u128::from_le_bytes(hash.as_bytes()[..16].try_into().expect("16 bytes"))
    }

    /// Visits states until none is left, or their number `is_enough`.
    ///
    /// # Errors
    /// If two honest voters decided differently: all that they said.
    pub fn explore(&self, is_enough: impl Fn(u64) -> bool) -> Result<Explored, String> {
        let node = || HonestVoter {
            decision: self.decision(),
            said: Vec::new(),
            heard: vec![0; usize::from(self.honest())],
            lies: Vec::new(),
            has_crashed: false,
        };
        let mut first: Vec<HonestVoter> = (0..self.honest()).map(|_| node()).collect();
        (0..first.len()).for_each(|node| self.speak(&mut first, node));
        let mut found = Explored::default();
        let (mut seen, mut open) = (HashSet::from([World::key(&first)]), vec![first]);
        while let Some(nodes) = open.pop() {
            found.states += 1;
            let decided: Vec<_> = nodes.iter().filter_map(|node| node.decision.decided()).collect();
            found.decided += u64::from(!decided.is_empty());
            if decided.windows(2).any(|pair| pair[0].1 != pair[1].1) {
                let said: Vec<_> = nodes.iter().map(|node| &node.said).collect();
                return Err(format!("two decisions: {said:?}"));
            }
            if found.states % 1024 == 0 && is_enough(found.states) {
                return Ok(found);
            }
            self.next(&nodes, &mut |next| {
                if seen.insert(World::key(&next)) {
                    open.push(next);
                }
            });
        }
        Ok(Explored { is_all: true, ..found })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `rumormill-lab explore` runs a longer search.
    #[test]
    #[ignore = "sweeps: takes long"]
    fn no_schedule_of_a_small_decision_divides_the_honest() {
        let small = World { voters: 3, faulty: 0, crashes: 0, views: 2 };
        let found = small.explore(|_| false).unwrap();
        assert!(found.is_all && found.decided > 0, "{found:?}");
        for world in [
            World { voters: 3, faulty: 0, crashes: 1, views: 3 },
            World { voters: 4, faulty: 1, crashes: 0, views: 2 },
        ] {
            let found = world.explore(|states| states > 30_000).unwrap();
            assert!(found.decided > 0, "{found:?}");
        }
    }

    /// With one faulty voter of three the protocol promises nothing. The search must find the disagreement.
    #[test]
    fn too_many_faulty_voters_are_found_to_divide_the_others() {
        let world = World { voters: 3, faulty: 1, crashes: 0, views: 1 };
        assert!(world.explore(|_| false).is_err());
    }
}
