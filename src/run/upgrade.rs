//! How the voters of a run of an earlier release agree on its one successor.
//!
//! Each node derives a successor from its own last certified height. Nodes have stopped at different
//! heights, so the voters gossip signed [`Statement`]s:
//!
//! | statement | when | choice |
//! |---|---|---|
//! | offer | at once | the voter's own successor |
//! | second offer | a quorum is heard, and nothing as high as its offer is vouched for | that of the height before |
//! | preference | more than `f` voters vouch for a choice, by any statement | the highest such choice; it only rises |
//! | vote | a quorum prefers the same, or the preference can no longer win | the preference, or else the highest of the other votes |
//!
//! A quorum of votes is the certificate. A voter votes once, and two quorums share an honest voter,
//! so there is no second certificate. Any quorum has `f + 1` voters within one height of the newest
//! certified one, so at most one height is lost. A Byzantine voter can delay the agreement for good,
//! as it can in any protocol with a single vote.
//!
//! The last height may have changed the voters, so nodes can differ on who these are. Therefore
//! every member signs, and each node counts only the statements of its own voters. Where the old
//! and the new quorum may share nobody, a voter first hears its [`Witnesses`].

use std::collections::{BTreeMap, BTreeSet};

use bincode::{Decode, Encode};

use crate::base::codec;
use crate::base::id::{NodeId, RunId};
use crate::base::keys::{Keys, Signature};
use crate::consensus::voters::quorum;

/// A successor. A later height is the greater choice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Choice {
    /// The number of the old run's certified heights in its base model.
    pub height: u64,
    /// Its identity, which covers the hash of that model.
    pub run: RunId,
}

/// What a voter says of a choice. A node keeps one statement of each kind per voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
enum Kind {
    Offer,
    SecondOffer,
    Preference,
    Vote,
}

/// The number of kinds.
const KINDS: usize = 4;

/// A voter's signed statement about the successor of an old run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Statement {
    voter: NodeId,
    kind: Kind,
    choice: Choice,
    signature: Signature,
}

/// The voters of an old run, after a node's last certified height.
#[derive(Clone, Debug)]
pub struct OldVoters {
    /// The old run.
    pub run: RunId,
    /// Their keys.
    pub keys: Vec<NodeId>,
    /// The number of them that may be Byzantine.
    pub faulty: usize,
    /// The members that must answer before this node votes.
    pub witnesses: Witnesses,
}

/// Members that would know of a later height, in which others have taken the votes over.
#[derive(Clone, Debug, Default)]
pub struct Witnesses {
    /// Their keys.
    pub keys: Vec<NodeId>,
    /// The number of them that must answer.
    pub needed: usize,
}

impl OldVoters {
    fn quorum(&self) -> usize {
        quorum(self.keys.len(), self.faulty)
    }

    fn digest(&self, kind: Kind, choice: Choice) -> [u8; 32] {
        blake3::derive_key("rumormill v26 upgrade", &codec::encode(&(self.run, kind, choice)))
    }
}

/// One node's part in the agreement.
///
/// The caller must sync [`Agreement::statements`] to disk before any other node sees them, and pass
/// them to [`Agreement::new`] after a restart.
#[derive(Debug)]
pub struct Agreement {
    voters: OldVoters,
    keys: Keys,
    /// The successor of this node's last height.
    own: Choice,
    /// Whether the voters that are unheard are taken to be gone.
    has_waited: bool,
    statements: BTreeMap<(NodeId, Kind), Statement>,
}

impl Agreement {
    /// Begins or resumes the agreement.
    pub fn new(voters: OldVoters, keys: Keys, own: Choice, saved: &[Statement]) -> Agreement {
        let statements = BTreeMap::new();
        let mut agreement = Agreement { voters, keys, own, has_waited: false, statements };
        agreement.keep(saved);
        agreement.sign(Kind::Offer, own);
        agreement.advance();
        agreement
    }

    /// Takes the statements that another node knows.
    pub fn hear(&mut self, heard: &[Statement]) {
        if self.decision().is_none() {
            self.keep(heard);
            self.advance();
        }
    }

    /// Votes as if the unheard voters were gone. Call it after a long time without news, since nodes
    /// that know different voters could split their votes by it.
    pub fn stop_waiting(&mut self) {
        self.has_waited = true;
        self.advance();
        self.has_waited = false;
    }

    /// Whether this node should replay its log to the height before, for a second offer.
    pub fn needs_second_offer(&self) -> bool {
        self.may_sign(Kind::SecondOffer)
            && self.said(Kind::SecondOffer).is_none()
            && self.heard(&self.voters.keys) >= self.voters.quorum()
            && self.vouched().last().is_none_or(|highest| *highest < self.own)
    }

    /// Offers the successor of the height before this node's last one.
    pub fn offer_second(&mut self, choice: Choice) {
        self.sign(Kind::SecondOffer, choice);
        self.advance();
    }

    /// The keys of the voters, by seniority.
    pub fn voters(&self) -> &[NodeId] {
        &self.voters.keys
    }

    /// All that this node knows and has said.
    pub fn statements(&self) -> Vec<Statement> {
        self.statements.values().copied().collect()
    }

    /// The choice that has a quorum of votes.
    pub fn decision(&self) -> Option<Choice> {
        let votes = supporters(self.of_kind(Kind::Vote));
        let decided = votes.into_iter().find(|(_, voters)| voters.len() >= self.voters.quorum());
        decided.map(|(choice, _)| choice)
    }

    /// The votes for the [decision](Agreement::decision). They convince any node with the same voters.
    pub fn certificate(&self) -> Vec<Statement> {
        let decision = self.decision();
        let votes = self.statements.values().filter(|said| said.kind == Kind::Vote);
        votes.filter(|vote| Some(vote.choice) == decision).copied().collect()
    }

    /// The voters of which no statement has arrived, and the witnesses if too few have answered.
    pub fn unheard(&self) -> Vec<NodeId> {
        let OldVoters { keys, witnesses, .. } = &self.voters;
        let awaited =
            if self.lacks_witnesses() && keys.len() == 1 { &witnesses.keys } else { keys };
        awaited.iter().filter(|member| self.offer_of(member).is_none()).copied().collect()
    }

    /// Whether too few witnesses have answered.
    pub fn lacks_witnesses(&self) -> bool {
        self.heard(&self.voters.witnesses.keys) < self.voters.witnesses.needed
    }

    /// A witness without a vote that has a later height. This node's log is then an old copy, and
    /// the node does not vote.
    pub fn witness_ahead(&self) -> Option<NodeId> {
        let OldVoters { keys, witnesses, .. } = &self.voters;
        let is_ahead = |member: &&NodeId| {
            !keys.contains(member)
                && self.offer_of(member).is_some_and(|choice| choice.height > self.own.height)
        };
        witnesses.keys.iter().find(is_ahead).copied()
    }

    /// The highest choice that a member has named.
    fn offer_of(&self, member: &NodeId) -> Option<Choice> {
        let said = self.statements.range((*member, Kind::Offer)..=(*member, Kind::Vote));
        said.map(|(_, said)| said.choice).max()
    }

    /// The number of these members that have answered.
    fn heard(&self, members: &[NodeId]) -> usize {
        members.iter().filter(|member| self.offer_of(member).is_some()).count()
    }

    /// Keeps the valid statements that are new, or higher than the known ones.
    fn keep(&mut self, heard: &[Statement]) {
        let OldVoters { keys, witnesses, .. } = &self.voters;
        let me = self.keys.id();
        let known: BTreeSet<&NodeId> = keys.iter().chain(&witnesses.keys).chain([&me]).collect();
        let checked = heard.iter().filter(|said| known.contains(&said.voter));
        let checked = checked.take(KINDS * known.len());
        let valid: Vec<&Statement> = checked.filter(|said| self.is_signed(said)).collect();
        let is_vote = |said: &&Statement| said.kind == Kind::Vote && keys.contains(&said.voter);
        let votes = supporters(valid.iter().copied().filter(is_vote));
        for said in valid {
            let is_news = match self.statements.get(&(said.voter, said.kind)) {
                None => true,
                // A Byzantine voter may have shown this node another vote than the certificate has.
                Some(_) if said.kind == Kind::Vote => {
                    votes.get(&said.choice).is_some_and(|all| all.len() >= self.voters.quorum())
                }
                Some(known) => known.choice < said.choice,
            };
            if is_news {
                self.statements.insert((said.voter, said.kind), *said);
            }
        }
    }

    fn is_signed(&self, said: &Statement) -> bool {
        let digest = self.voters.digest(said.kind, said.choice);
        self.statements.get(&(said.voter, said.kind)) == Some(said)
            || self.keys.scheme().verify(&said.voter, &digest, &said.signature)
    }

    /// Makes the statements that are due.
    fn advance(&mut self) {
        if let Some(highest) = self.vouched().pop_last() {
            self.sign(Kind::Preference, highest);
        }
        // A node with other voters may still need this node's vote for the decision.
        if let Some(choice) = self.decision().or_else(|| self.due_vote()) {
            self.sign(Kind::Vote, choice);
        }
    }

    /// The preference, once a quorum shares it. If so many have voted otherwise that it cannot win,
    /// it is the highest of their choices that is vouched for.
    fn due_vote(&self) -> Option<Choice> {
        if self.lacks_witnesses() || self.witness_ahead().is_some() {
            return None;
        }
        let preference = self.said(Kind::Preference)?;
        let quorum = self.voters.quorum();
        let backing = supporters(self.of_kind(Kind::Preference).chain(self.of_kind(Kind::Vote)));
        let others: Vec<Choice> = self
            .of_kind(Kind::Vote)
            .map(|vote| vote.choice)
            .filter(|choice| *choice != preference)
            .collect();
        let voters = &self.voters.keys;
        let present = if self.has_waited { self.heard(voters) } else { voters.len() };
        if others.len() > present.saturating_sub(quorum) {
            let vouched = self.vouched();
            return others.into_iter().filter(|choice| vouched.contains(choice)).max();
        }
        (backing.get(&preference)?.len() >= quorum).then_some(preference)
    }

    /// The choices that an honest voter has offered, because more than `f` voters name them.
    fn vouched(&self) -> BTreeSet<Choice> {
        let all = supporters(self.of_voters());
        let vouched = all.into_iter().filter(|(_, voters)| voters.len() > self.voters.faulty);
        vouched.map(|(choice, _)| choice).collect()
    }

    /// Signs a statement, unless this node has voted, has said as much, or would lose more than one
    /// height by it.
    fn sign(&mut self, kind: Kind, choice: Choice) {
        let is_recent = choice.height >= self.own.height.saturating_sub(1);
        if self.may_sign(kind) && is_recent && self.said(kind) < Some(choice) {
            let voter = self.keys.id();
            let signature = self.keys.sign(&self.voters.digest(kind, choice));
            self.statements.insert((voter, kind), Statement { voter, kind, choice, signature });
        }
    }

    fn may_sign(&self, kind: Kind) -> bool {
        self.said(Kind::Vote).is_none() && (kind != Kind::SecondOffer || self.own.height > 0)
    }

    /// The choice in this node's own statement of a kind.
    fn said(&self, kind: Kind) -> Option<Choice> {
        self.statements.get(&(self.keys.id(), kind)).map(|said| said.choice)
    }

    fn of_kind(&self, kind: Kind) -> impl Iterator<Item = &Statement> {
        self.of_voters().filter(move |said| said.kind == kind)
    }

    fn of_voters(&self) -> impl Iterator<Item = &Statement> {
        self.statements.values().filter(|said| self.voters.keys.contains(&said.voter))
    }
}

/// The voters that name each choice in these statements.
fn supporters<'a>(
    statements: impl Iterator<Item = &'a Statement>,
) -> BTreeMap<Choice, BTreeSet<NodeId>> {
    let mut supporters: BTreeMap<Choice, BTreeSet<NodeId>> = BTreeMap::new();
    for said in statements {
        supporters.entry(said.choice).or_default().insert(said.voter);
    }
    supporters
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::sample::KeyedRng;
    use crate::consensus::voters::{EARLY_VOTERS, faulty_of};

    fn choice(height: u64) -> Choice {
        Choice { height, run: RunId([height as u8; 32]) }
    }

    fn ids(members: &[usize]) -> Vec<NodeId> {
        members.iter().map(|index| Keys::simulated(*index as u64).id()).collect()
    }

    fn voters_of(members: &[usize]) -> OldVoters {
        OldVoters {
            run: RunId([200; 32]),
            keys: ids(members),
            faulty: faulty_of(members.len(), None),
            witnesses: Witnesses::default(),
        }
    }

    fn voters(count: usize) -> OldVoters {
        voters_of(&(0..count).collect::<Vec<_>>())
    }

    fn awaiting(voters: OldVoters, witnesses: &[usize], needed: usize) -> OldVoters {
        OldVoters { witnesses: Witnesses { keys: ids(witnesses), needed }, ..voters }
    }

    fn node(voters: &OldVoters, index: usize, height: u64, saved: &[Statement]) -> Agreement {
        Agreement::new(voters.clone(), Keys::simulated(index as u64), choice(height), saved)
    }

    fn nodes(voters: &OldVoters, heights: &[u64]) -> Vec<Agreement> {
        let all = heights.iter().enumerate();
        all.map(|(index, height)| node(voters, index, *height, &[])).collect()
    }

    fn signed(voters: &OldVoters, index: usize, kind: Kind, choice: Choice) -> Statement {
        let keys = Keys::simulated(index as u64);
        let signature = keys.sign(&voters.digest(kind, choice));
        Statement { voter: keys.id(), kind, choice, signature }
    }

    fn tell(node: &mut Agreement, statements: &[Statement]) {
        node.hear(statements);
        if node.needs_second_offer() {
            node.offer_second(choice(node.own.height - 1));
        }
    }

    /// Lets all nodes hear each other until nothing changes. Returns the heights that they decide.
    fn settle(nodes: &mut [Agreement]) -> Vec<Option<u64>> {
        loop {
            let before: Vec<_> = nodes.iter().map(Agreement::statements).collect();
            for node in &mut *nodes {
                for statements in &before {
                    tell(node, statements);
                }
            }
            if nodes.iter().map(Agreement::statements).eq(before) {
                return nodes.iter().map(|node| Some(node.decision()?.height)).collect();
            }
        }
    }

    /// Like [`settle`], but the nodes also stop waiting for unheard voters.
    fn settle_at_length(nodes: &mut [Agreement]) -> Vec<Option<u64>> {
        settle(nodes);
        for node in &mut *nodes {
            node.stop_waiting();
        }
        settle(nodes)
    }

    #[test]
    fn voters_agree_on_the_highest_height_that_an_honest_one_has() {
        // The number of voters, the heights of the nodes that are there, and their decision.
        for (count, heights, decided) in [
            (1, &[7][..], Some(7)),
            (1, &[7, 3, 8], Some(7)),
            (3, &[6, 7], Some(7)),
            (3, &[7], None),
            (4, &[0, 0, 0], Some(0)),
            (4, &[7, 7, 2, 2], Some(7)),
            (4, &[8, 7, 7], Some(7)),
            (4, &[8, 7, 2], Some(7)),
            (4, &[7, 7], None),
            (4, &[9, 2, 2], None),
            (7, &[8, 8, 7, 1, 1], Some(7)),
        ] {
            let decisions = settle(&mut nodes(&voters(count), heights));
            assert_eq!(decisions, vec![decided; heights.len()], "{count} voters at {heights:?}");
        }
    }

    #[test]
    fn a_voter_that_may_have_been_replaced_waits_for_all() {
        let voters = awaiting(voters(3), &[0, 1, 2], 3);
        assert_eq!(settle(&mut nodes(&voters, &[7, 7])), [None; 2]);
        assert_eq!(settle(&mut nodes(&voters, &[7, 7, 8])), [Some(8); 3]);
    }

    #[test]
    fn a_voter_that_decides_alone_hears_a_witness_and_does_not_vote_on_an_old_copy() {
        let decisions = |heights: &[u64]| {
            let mut nodes = nodes(&voters(1), heights);
            nodes[0] = node(&awaiting(voters(1), &[1, 2], 1), 0, heights[0], &[]);
            settle(&mut nodes)
        };
        assert_eq!(decisions(&[7]), [None]);
        assert_eq!(decisions(&[7, 5]), [Some(7); 2]);
        assert_eq!(decisions(&[7, 8])[0], None);
    }

    /// Each node has the height before the change, or that after it. One of the old voters has the
    /// latter, and those of a quorum have backed it.
    #[test]
    fn nodes_on_both_sides_of_a_change_of_voters_agree() {
        const MEMBERS: [usize; 4] = [0, 1, 2, 3];
        let changes: [(&[usize], &[usize]); 6] = [
            (&[0], &[1]),
            (&[0], &[0, 1, 2]),
            (&[0], &MEMBERS),
            (&[0, 1, 2], &[1]),
            (&[0, 1, 2], &MEMBERS),
            (&MEMBERS, &[1, 2, 3]),
        ];
        for seed in 0..3_000 {
            let mut rng = KeyedRng::from_seed("test of changed voters", seed, 0);
            let mut draw = |count: usize| rng.index(count as u32) as usize;
            let (before, after) = changes[draw(changes.len())];
            let first_ahead = before[draw(before.len())];
            let mut nodes = Vec::new();
            for index in MEMBERS {
                let has_backed = before.len() == EARLY_VOTERS && index < 2;
                nodes.push(if index == first_ahead || draw(2) == 0 {
                    node(&voters_of(after), index, 8, &[])
                } else if has_backed {
                    node(&awaiting(voters_of(before), before, EARLY_VOTERS), index, 7, &[])
                } else {
                    node(&voters_of(before), index, 7, &[])
                });
            }
            for _ in 0..draw(12) {
                let said = nodes[draw(4)].statements();
                nodes[draw(4)].hear(&said);
            }
            let decisions = settle_at_length(&mut nodes);
            let case = format!("seed {seed}: {before:?} to {after:?} gives {decisions:?}");
            assert_eq!(decisions.iter().flatten().collect::<BTreeSet<_>>().len(), 1, "{case}");
            // A node without a certificate follows if an honest one of its voters has gone on.
            let decided: Vec<usize> =
                MEMBERS.into_iter().filter(|index| decisions[*index].is_some()).collect();
            for node in nodes.iter().filter(|node| node.decision().is_none()) {
                let gone_on = ids(&decided).into_iter().filter(|id| node.voters().contains(id));
                assert!(gone_on.count() > node.voters.faulty, "{case}");
            }
        }
    }

    #[test]
    fn early_votes_draw_the_others_if_a_voter_stays_away() {
        for (count, early, late) in [(6, &[8, 7, 7, 7][..], 8), (7, &[8, 8, 7, 7, 7], 8)] {
            let voters = voters(count);
            let mut nodes = nodes(&voters, early);
            // All prefer the lower height, but only the last two learn that, and vote.
            let offers: Vec<Statement> = nodes.iter().flat_map(Agreement::statements).collect();
            for node in &mut nodes {
                node.hear(&offers);
            }
            let preferences: Vec<Statement> =
                nodes.iter().flat_map(Agreement::statements).collect();
            for node in nodes.iter_mut().rev().take(2) {
                node.hear(&preferences);
            }
            nodes.push(node(&voters, early.len(), late, &[]));
            let arrival = nodes[early.len()].statements();
            for node in &mut nodes {
                node.hear(&arrival);
            }
            assert_eq!(settle(&mut nodes), vec![None; count - 1]);
            assert_eq!(settle_at_length(&mut nodes), vec![Some(7); count - 1]);
        }
    }

    #[test]
    fn a_vote_stands_after_a_restart_with_a_later_height() {
        let voters = voters(1);
        let saved = node(&voters, 0, 7, &[]).statements();
        assert_eq!(node(&voters, 0, 8, &saved).statements(), saved);
    }

    #[test]
    fn strangers_forgeries_and_votes_of_other_runs_count_for_nothing() {
        let voters = voters(1);
        let other_run = OldVoters { run: RunId([201; 32]), ..voters.clone() };
        let vote = signed(&voters, 0, Kind::Vote, choice(7));
        let mut listener = node(&voters, 1, 7, &[]);
        let before = listener.statements();
        listener.hear(&[
            signed(&voters, 2, Kind::Vote, choice(7)),
            signed(&other_run, 0, Kind::Vote, choice(7)),
            Statement { choice: choice(8), ..vote },
            Statement { kind: Kind::Vote, ..signed(&voters, 0, Kind::Offer, choice(7)) },
        ]);
        assert_eq!(listener.statements(), before);
        listener.hear(&[vote]);
        assert_eq!(listener.decision(), Some(choice(7)));
    }

    #[test]
    fn a_certificate_convinces_a_node_that_has_another_vote_of_a_liar() {
        let voters = voters(4);
        let mut listener = node(&voters, 4, 7, &[]);
        listener.hear(&[signed(&voters, 0, Kind::Vote, choice(9))]);
        listener.hear(&[0, 1, 2].map(|index| signed(&voters, index, Kind::Vote, choice(7))));
        assert_eq!(listener.decision(), Some(choice(7)));
    }

    #[test]
    fn no_order_restart_or_liar_gives_a_second_successor_or_loses_two_heights() {
        const NEWEST: u64 = 10;
        for seed in 0..2_000 {
            let mut rng = KeyedRng::from_seed("test of upgrades", seed, 0);
            let mut draw = |count: usize| rng.permutation(count as u32)[0] as usize;
            let count = [3, 4, 4, 5, 7][draw(5)];
            let voters = voters(count);
            let has_liar = voters.faulty > 0 && draw(2) == 0;
            let honest = count - usize::from(has_liar);
            // A quorum has certified the newest height, so it has the one before.
            let recent = voters.quorum() - usize::from(has_liar);
            let mut heights = vec![NEWEST];
            for index in 1..honest {
                heights.push(NEWEST - draw(if index < recent { 2 } else { 5 }) as u64);
            }
            let mut nodes = nodes(&voters, &heights);
            let mut votes = BTreeSet::new();
            for _ in 0..draw(80) {
                let to = draw(honest);
                let mut said = nodes[draw(honest)].statements();
                match draw(8) {
                    0 => nodes[to] = node(&voters, to, heights[to], &nodes[to].statements()),
                    1 | 2 if has_liar => {
                        let kind = [Kind::Offer, Kind::Preference, Kind::Vote][draw(3)];
                        let lie = signed(&voters, honest, kind, choice(6 + draw(7) as u64));
                        tell(&mut nodes[to], &[lie]);
                    }
                    _ => {
                        said.truncate(1 + draw(2 * KINDS * count));
                        tell(&mut nodes[to], &said);
                    }
                }
                votes.extend(nodes[to].said(Kind::Vote).map(|vote| (to, vote)));
            }
            let decisions: BTreeSet<Option<u64>> = settle(&mut nodes).into_iter().collect();
            for (index, node) in nodes.iter().enumerate() {
                votes.extend(node.said(Kind::Vote).map(|vote| (index, vote)));
            }
            let voted: BTreeSet<usize> = votes.iter().map(|(index, _)| *index).collect();
            assert_eq!(voted.len(), votes.len(), "seed {seed}: a voter has voted twice");
            assert_eq!(decisions.len(), 1, "seed {seed}: {heights:?} gives {decisions:?}");
            match decisions.first().unwrap() {
                Some(height) => assert!((NEWEST - 1..=NEWEST).contains(height), "seed {seed}"),
                None => assert!(has_liar, "seed {seed}: {heights:?} gives no decision"),
            }
        }
    }
}
