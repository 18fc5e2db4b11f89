//! Agreement on one value: Simplex (Chan and Pass, *Simplex Consensus*, 2023), for a single decision.
//!
//! A decision is made by *voters*, of which fewer than a third may be faulty. It goes through numbered *views*. Every
//! view has a leader, and every voter signs at most one *vote* in it.
//!
//! 1. The leader votes first, for a value of its choice. If an earlier view ended with a quorum of votes, the leader
//!    must take that view's value instead.
//! 2. The others vote for the same value, if they find it valid.
//! 3. A quorum of votes ends the view. A voter that sees it says *final*, unless it has said *skip* in this view.
//! 4. A voter that has waited too long says *skip*, unless it has said *final*. A quorum of skips ends the view, too.
//! 5. A quorum of finals decides.
//!
//! No honest voter says both *final* and *skip* in one view, and two quorums share an honest voter. So once a value is
//! final, no quorum can skip the view, and every later view must carry the value on. Clocks influence how soon a
//! decision is made, never what it is.
//!
//! [`Decision`] has no clock, keys or network. It counts ballots, and says what a voter may say next.

use std::collections::BTreeMap;

use bincode::{Decode, Encode};
use rumormill_base::digest::{ChainDigest, ModelDigest, ProposalDigest};
use rumormill_base::id::{Height, NodeId, Origin, RunId};
use rumormill_base::keys::{Keys, Scheme, Signature};

/// The number of a view, from 1.
pub type View = u32;

/// Ballots are kept for up to this many views after the present one.
const AHEAD_MAX: View = 16;

/// What a voter says in a view.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum VoteKind {
    /// The value may be decided.
    Vote(ProposalDigest),
    /// This view takes too long.
    Skip,
    /// A quorum voted for the value, and this voter will never say that the view was skipped.
    Final(ProposalDigest),
}

/// What a voter adds to a vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct VoteSignature {
    /// The voter's model, which some finals name ([`crate::block::MODEL_EVERY`]).
    pub model: Option<ModelDigest>,
    /// The voter's signature over the question, the view, the vote and the model.
    pub signature: Signature,
}

/// A vote with its view and its voter's signature.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Ballot {
    /// The view.
    pub view: View,
    /// The vote.
    pub kind: VoteKind,
    /// The voter's signature.
    pub signature: VoteSignature,
}

/// What is decided. A signature made for one question is not valid for another.
#[derive(Clone, Copy, Debug)]
pub struct Question<'a> {
    /// The run.
    pub run: &'a RunId,
    /// The height whose records are decided on.
    pub height: Height,
    /// The digest of the history before the height.
    pub chain: &'a ChainDigest,
}

impl Question<'_> {
    fn statement(&self, view: View, kind: &VoteKind, model: &Option<ModelDigest>) -> [u8; 32] {
        let mut hasher = blake3::Hasher::new_derive_key("rumormill v3 ballot");
        hasher.update(&self.run.0).update(&self.height.0.to_le_bytes()).update(&self.chain.0);
        hasher.update(&view.to_le_bytes());
        match kind {
            VoteKind::Vote(digest) => hasher.update(b"vote ").update(digest),
            VoteKind::Skip => hasher.update(b"skip "),
            VoteKind::Final(digest) => hasher.update(b"final").update(digest),
        };
        if let Some(model) = model {
            hasher.update(model);
        }
        *hasher.finalize().as_bytes()
    }

    /// Signs a vote.
    pub fn sign(
        &self,
        keys: &Keys,
        view: View,
        kind: VoteKind,
        model: Option<ModelDigest>,
    ) -> Ballot {
        let signature = keys.sign(&self.statement(view, &kind, &model));
        Ballot { view, kind, signature: VoteSignature { model, signature } }
    }

    /// Whether `voter` signed the ballot.
    pub fn is_signed(&self, scheme: Scheme, voter: &NodeId, ballot: &Ballot) -> bool {
        let Ballot { view, kind, signature } = ballot;
        scheme.verify(voter, &self.statement(*view, kind, &signature.model), &signature.signature)
    }
}

/// What became of a ballot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Heard {
    /// It is at this place in [`Decision::said`]. It may have been there before.
    At(usize),
    /// No node needs it any more.
    Spare,
    /// Its view is too far ahead. Ask for it again later.
    Early,
    /// Its author has no vote.
    Stranger,
}

/// What a voter must do before it can vote in a view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Duty {
    /// Propose any valid value, as the leader.
    Propose,
    /// Vote for this value, because an earlier view ended with it. The leader can wait with this vote, while the last
    /// view may still decide.
    Carry(ProposalDigest),
    /// Check whether this value is valid. The leader voted for it.
    Judge(ProposalDigest),
}

/// Something that other nodes are told. [`Decision::said`] gives the order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Broadcast {
    /// A voter's ballot.
    Ballot(Origin, Ballot),
    /// A value that the leader voted for.
    Value(ProposalDigest),
}

/// What one voter said in a view. Each number is a place in [`Decision::said`] plus one, or zero for nothing.
#[derive(Clone, Copy, Debug, Default)]
struct Voter {
    /// A faulty voter may vote for several values. Two of these votes are kept, and then the voter counts for any
    /// value. So all nodes that have heard both votes come to the same count.
    votes: [u32; 2],
    skip: u32,
    last: u32,
}

/// The value of the vote at a place that a [`Voter`] names.
fn vote_at(said: &[Broadcast], place: u32) -> Option<ProposalDigest> {
    match said.get((place as usize).checked_sub(1)?)? {
        Broadcast::Ballot(_, Ballot { kind: VoteKind::Vote(digest), .. }) => Some(*digest),
        _ => None,
    }
}

/// The ballots of a view.
#[derive(Clone, Debug, Default)]
struct Count {
    voters: Vec<Voter>,
    votes: BTreeMap<ProposalDigest, usize>,
    two_faced: usize,
    skips: usize,
    finals: BTreeMap<ProposalDigest, usize>,
}

/// What this node has said in a view, before or after a restart.
#[derive(Clone, Copy, Debug, Default)]
struct OwnWords {
    voted: bool,
    skipped: bool,
    finished: bool,
}

/// The state of one decision.
#[derive(Clone, Debug)]
pub struct Decision<V> {
    voters: Vec<Origin>,
    leaders: Vec<Origin>,
    quorum: usize,
    view: View,
    views: BTreeMap<View, Count>,
    own: BTreeMap<View, OwnWords>,
    values: BTreeMap<ProposalDigest, V>,
    decided: Option<(View, ProposalDigest)>,
    said: Vec<Broadcast>,
}

impl<V> Decision<V> {
    /// A decision in which nothing was said yet. `leaders` contains all voters, in the order in which they lead. After
    /// the last one, the first one leads again.
    ///
    /// # Panics
    /// If there is no leader.
    pub fn new(leaders: Vec<Origin>, quorum: usize) -> Decision<V> {
        assert!(!leaders.is_empty(), "somebody must lead");
        let mut voters = leaders.clone();
        voters.sort_unstable();
        Decision {
            voters,
            leaders,
            quorum,
            view: 1,
            views: BTreeMap::new(),
            own: BTreeMap::new(),
            values: BTreeMap::new(),
            decided: None,
            said: Vec::new(),
        }
    }

    /// The voters, in the order of the roster.
    pub fn voters(&self) -> &[Origin] {
        &self.voters
    }

    /// The position of a member among the voters.
    pub fn position(&self, voter: Origin) -> Option<usize> {
        // Mostly, the voters are the first members.
        let is_founder = self.voters.get(voter.index()) == Some(&voter);
        if is_founder { Some(voter.index()) } else { self.voters.binary_search(&voter).ok() }
    }

    /// Number of equal votes that make a quorum.
    pub fn quorum(&self) -> usize {
        self.quorum
    }

    /// The present view.
    pub fn view(&self) -> View {
        self.view
    }

    /// The leader of a view.
    pub fn leader(&self, view: View) -> Origin {
        self.leaders[(view as usize - 1) % self.leaders.len()]
    }

    /// Everything that other nodes are told, in order.
    pub fn said(&self) -> &[Broadcast] {
        &self.said
    }

    /// The view that decided, and its value.
    pub fn decided(&self) -> Option<(View, ProposalDigest)> {
        self.decided
    }

    /// The finals that made the decision.
    pub fn finals(&self) -> impl Iterator<Item = (Origin, VoteSignature)> + '_ {
        self.said.iter().filter_map(|said| match said {
            Broadcast::Ballot(origin, ballot) if self.is_deciding(ballot) => {
                Some((*origin, ballot.signature))
            }
            _ => None,
        })
    }

    fn is_deciding(&self, ballot: &Ballot) -> bool {
        self.decided.is_some_and(|(view, decided)| {
            ballot.view == view && ballot.kind == VoteKind::Final(decided)
        })
    }

    /// Whether a node that lacks the decision still needs something that was said.
    pub fn is_needed(&self, said: &Broadcast) -> bool {
        match (said, self.decided) {
            (_, None) => true,
            (Broadcast::Ballot(_, ballot), Some(_)) => self.is_deciding(ballot),
            (Broadcast::Value(digest), Some((_, decided))) => *digest == decided,
        }
    }

    /// Whether the view before the present one has ended without a quorum of votes.
    pub fn follows_a_skip(&self) -> bool {
        self.view > 1 && self.notarized(self.view - 1).is_none()
    }

    /// Whether a voter has said anything in this decision.
    pub fn has_spoken(&self, voter: Origin) -> bool {
        self.views.keys().any(|view| self.has_spoken_in(*view, voter))
    }

    /// Whether a voter has said anything in a view.
    pub fn has_spoken_in(&self, view: View, voter: Origin) -> bool {
        let Some((count, position)) = self.views.get(&view).zip(self.position(voter)) else {
            return false;
        };
        count.voters.get(position).is_some_and(|said| said.votes[0] + said.skip + said.last > 0)
    }

    /// The value of a digest.
    pub fn value(&self, digest: &ProposalDigest) -> Option<&V> {
        self.values.get(digest)
    }

    /// Whether a value is worth keeping: a leader, or a quorum, has named it.
    pub fn is_named(&self, digest: &ProposalDigest) -> bool {
        let led = |(&view, count): (&View, &Count)| {
            self.vote_of(count, self.leader(view)).contains(&Some(*digest))
                || self.notarized(view) == Some(*digest)
        };
        self.decided.is_some_and(|(_, decided)| decided == *digest) || self.views.iter().any(led)
    }

    /// The value that the leader of the first view proposed, as far as it is known.
    pub fn first_proposal(&self) -> Option<ProposalDigest> {
        self.vote_of(self.views.get(&1)?, self.leader(1))[0]
    }

    /// Whether a voter has proposed a value, as the leader of a view.
    pub fn has_proposed(&self, voter: Origin, digest: &ProposalDigest) -> bool {
        self.views.iter().any(|(&view, count)| {
            self.leader(view) == voter && self.vote_of(count, voter).contains(&Some(*digest))
        })
    }

    /// Keeps a value. Returns its place in [`Decision::said`].
    pub fn learn(&mut self, digest: ProposalDigest, value: V) -> usize {
        if self.values.insert(digest, value).is_none() {
            self.said.push(Broadcast::Value(digest));
        }
        let index = self.said.iter().rposition(|said| *said == Broadcast::Value(digest));
        index.expect("it was told when it was learned")
    }

    fn vote_of(&self, count: &Count, voter: Origin) -> [Option<ProposalDigest>; 2] {
        let voter = self.position(voter).and_then(|index| count.voters.get(index));
        voter.copied().unwrap_or_default().votes.map(|place| vote_at(&self.said, place))
    }

    /// Number of values that are kept.
    pub fn values(&self) -> usize {
        self.values.len()
    }

    /// The place of a voter's vote in [`Decision::said`], if it is there.
    pub fn find(&self, voter: Origin, ballot: &Ballot) -> Option<usize> {
        let position = self.position(voter)?;
        let known = self.views.get(&ballot.view)?.voters.get(position)?;
        let places = [known.votes[0], known.votes[1], known.skip, known.last];
        let places = places.into_iter().filter_map(|place| (place as usize).checked_sub(1));
        let is_it = |place: &usize| match &self.said[*place] {
            Broadcast::Ballot(_, said) => said.kind == ballot.kind,
            Broadcast::Value(_) => false,
        };
        places.into_iter().find(is_it)
    }

    /// Takes a decision that was made elsewhere, with the finals that prove it.
    pub fn decide(
        &mut self,
        view: View,
        digest: ProposalDigest,
        value: V,
        finals: BTreeMap<Origin, VoteSignature>,
    ) {
        self.learn(digest, value);
        self.decided = Some((view, digest));
        let ballot = |signature| Ballot { view, kind: VoteKind::Final(digest), signature };
        self.said.extend(
            finals
                .into_iter()
                .map(|(voter, signature)| Broadcast::Ballot(voter, ballot(signature))),
        );
    }

    /// Counts a ballot. The caller has checked its signature.
    pub fn hear(&mut self, voter: Origin, ballot: Ballot) -> Heard {
        let Some(position) = self.position(voter) else { return Heard::Stranger };
        if ballot.view == 0 || ballot.view > self.view.saturating_add(AHEAD_MAX) {
            return Heard::Early;
        }
        let is_ended = self.notarized(ballot.view).is_some();
        let (quorum, place) = (self.quorum, self.said.len() as u32 + 1);
        let count = self.views.entry(ballot.view).or_default();
        count.voters.resize(self.voters.len(), Voter::default());
        let known = &mut count.voters[position];
        let slot = match ballot.kind {
            VoteKind::Vote(digest) => match known.votes.map(|place| vote_at(&self.said, place)) {
                [Some(first), _] if first == digest => &mut known.votes[0],
                [_, Some(second)] if second == digest => &mut known.votes[1],
                [_, Some(_)] => return Heard::Spare,
                _ if is_ended => return Heard::Spare,
                [Some(first), None] => {
                    let votes = count.votes.get_mut(&first).expect("it was counted");
                    *votes -= 1;
                    count.two_faced += 1;
                    &mut known.votes[1]
                }
                [None, None] => {
                    *count.votes.entry(digest).or_default() += 1;
                    &mut known.votes[0]
                }
            },
            VoteKind::Skip if known.skip == 0 && count.skips >= quorum => return Heard::Spare,
            VoteKind::Skip => {
                count.skips += usize::from(known.skip == 0);
                &mut known.skip
            }
            VoteKind::Final(_) if known.last == 0 && self.decided.is_some() => return Heard::Spare,
            VoteKind::Final(digest) => {
                if known.last == 0 {
                    *count.finals.entry(digest).or_default() += 1;
                }
                &mut known.last
            }
        };
        if *slot != 0 {
            return Heard::At(*slot as usize - 1);
        }
        *slot = place;
        // Most decisions have a value, a quorum of votes, and a quorum of finals. Doubling would waste much in a large run.
        self.said.reserve_exact((2 * quorum + 2).saturating_sub(self.said.len()));
        self.said.push(Broadcast::Ballot(voter, ballot));
        let last = count.finals.iter().find(|(_, finals)| **finals >= quorum);
        if let (Some((&digest, _)), None) = (last, self.decided) {
            self.decided = Some((ballot.view, digest));
        }
        let ended = self.views.range(self.view..).rev().map(|(view, _)| *view);
        if let Some(last) = ended.into_iter().find(|view| self.has_ended(*view)) {
            self.view = last + 1;
        }
        Heard::At(place as usize - 1)
    }

    /// The value for which a quorum voted in a view. There is at most one, because an honest voter votes once.
    fn notarized(&self, view: View) -> Option<ProposalDigest> {
        let count = self.views.get(&view)?;
        let enough = |votes: &usize| *votes > 0 && votes + count.two_faced >= self.quorum;
        count.votes.iter().find(|(_, votes)| enough(votes)).map(|(digest, _)| *digest)
    }

    fn is_skipped(&self, view: View) -> bool {
        self.views.get(&view).is_some_and(|count| count.skips >= self.quorum)
    }

    fn has_ended(&self, view: View) -> bool {
        self.is_skipped(view) || self.notarized(view).is_some()
    }

    /// The value that the leader of a view must carry on. `None` means that it is not known yet. `Some(None)` means
    /// that there is none.
    fn carried(&self, view: View) -> Option<Option<ProposalDigest>> {
        for before in (1..view).rev() {
            if let Some(digest) = self.notarized(before) {
                return Some(Some(digest));
            }
            if !self.is_skipped(before) {
                return None;
            }
        }
        Some(None)
    }

    /// Whether an earlier view ended with a value, so that voters need not check it again.
    ///
    /// `Some(true)`: an earlier view ended with it, and all views since were skipped. `Some(false)`: all earlier views
    /// were skipped, so a new value may be voted for. `None`: the value may not be voted for now.
    fn is_carried(&self, view: View, digest: &ProposalDigest) -> Option<bool> {
        for before in (1..view).rev() {
            if self.notarized(before) == Some(*digest) {
                return Some(true);
            }
            if !self.is_skipped(before) {
                return None;
            }
        }
        Some(false)
    }

    /// Remembers a vote that this node has cast, now or before a restart.
    pub fn remember(&mut self, view: View, kind: &VoteKind) {
        let own = self.own.entry(view).or_default();
        match kind {
            VoteKind::Vote(_) => own.voted = true,
            VoteKind::Skip => own.skipped = true,
            VoteKind::Final(_) => own.finished = true,
        }
    }

    /// Whether this node remembers a vote of the same kind in the same view.
    pub fn remembers(&self, ballot: &Ballot) -> bool {
        let own = self.own.get(&ballot.view).copied().unwrap_or_default();
        match ballot.kind {
            VoteKind::Vote(_) => own.voted,
            VoteKind::Skip => own.skipped,
            VoteKind::Final(_) => own.finished,
        }
    }

    /// The *final* that `me` still has to say, if there is one.
    pub fn owed(&self, me: Origin) -> Option<(View, ProposalDigest)> {
        if self.decided.is_some() || self.voters.binary_search(&me).is_err() {
            return None;
        }
        self.views.keys().find_map(|&view| {
            let own = self.own.get(&view).copied().unwrap_or_default();
            let digest = self.notarized(view).filter(|_| !own.skipped && !own.finished)?;
            Some((view, digest))
        })
    }

    /// What `me` must do before it can vote in the present view.
    pub fn duty(&self, me: Origin) -> Option<Duty> {
        let own = self.own.get(&self.view).copied().unwrap_or_default();
        if self.decided.is_some() || own.voted || self.voters.binary_search(&me).is_err() {
            return None;
        }
        let leader = self.leader(self.view);
        if leader == me {
            return match self.carried(self.view)? {
                Some(digest) => Some(Duty::Carry(digest)),
                None => Some(Duty::Propose),
            };
        }
        let [first, _] = self.vote_of(self.views.get(&self.view)?, leader);
        let digest = first?;
        match self.is_carried(self.view, &digest)? {
            true => Some(Duty::Carry(digest)),
            false => Some(Duty::Judge(digest)),
        }
    }

    /// Whether `me` may say *skip* in the present view.
    pub fn may_skip(&self, me: Origin) -> bool {
        let own = self.own.get(&self.view).copied().unwrap_or_default();
        let is_voter = self.voters.binary_search(&me).is_ok();
        self.decided.is_none() && is_voter && !own.skipped && !own.finished
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: ProposalDigest = [1; 32];
    const B: ProposalDigest = [2; 32];

    /// Four voters, of which one may be faulty.
    fn decision() -> Decision<()> {
        Decision::new((0..4).map(Origin).collect(), 3)
    }

    fn say(decision: &mut Decision<()>, voters: &[u16], view: View, kind: VoteKind) {
        let signature = VoteSignature { model: None, signature: Signature([0; 64]) };
        for &voter in voters {
            decision.hear(Origin(voter), Ballot { view, kind, signature });
        }
    }

    #[test]
    fn a_quorum_of_votes_and_one_of_finals_decide() {
        let mut decision = decision();
        assert_eq!(decision.duty(Origin(0)), Some(Duty::Propose));
        assert_eq!(decision.duty(Origin(1)), None, "the leader has not spoken");
        say(&mut decision, &[0], 1, VoteKind::Vote(A));
        assert_eq!(decision.duty(Origin(1)), Some(Duty::Judge(A)));
        assert_eq!((decision.owed(Origin(1)), decision.view()), (None, 1));
        say(&mut decision, &[1, 2], 1, VoteKind::Vote(A));
        assert_eq!((decision.owed(Origin(1)), decision.view()), (Some((1, A)), 2));
        say(&mut decision, &[0, 3], 1, VoteKind::Final(A));
        assert_eq!(decision.decided(), None);
        say(&mut decision, &[1], 1, VoteKind::Final(A));
        assert_eq!(decision.decided(), Some((1, A)));
        assert_eq!(decision.finals().count(), 3);
    }

    /// The value is locked: the next leader must take it.
    #[test]
    fn what_a_quorum_voted_for_is_carried_on() {
        let mut decision = decision();
        say(&mut decision, &[0, 1, 2], 1, VoteKind::Vote(A));
        assert_eq!(decision.duty(Origin(1)), Some(Duty::Carry(A)));
        say(&mut decision, &[1], 2, VoteKind::Vote(B));
        assert_eq!(decision.duty(Origin(2)), None, "the leader of the second view breaks the rule");
        say(&mut decision, &[0, 2, 3], 2, VoteKind::Skip);
        assert_eq!(
            decision.duty(Origin(2)),
            Some(Duty::Carry(A)),
            "from the view before the skipped one"
        );
        say(&mut decision, &[0, 2, 3], 1, VoteKind::Skip);
        say(&mut decision, &[2], 3, VoteKind::Vote(B));
        assert_eq!(decision.duty(Origin(3)), Some(Duty::Judge(B)), "all views before were skipped");
    }

    #[test]
    fn who_said_final_never_skips_and_who_skipped_never_says_final() {
        let mut decision = decision();
        let me = Origin(3);
        assert!(decision.may_skip(me));
        decision.remember(1, &VoteKind::Skip);
        assert!(!decision.may_skip(me));
        say(&mut decision, &[0, 1, 2], 1, VoteKind::Vote(A));
        assert_eq!(decision.owed(me), None);
        decision.remember(2, &VoteKind::Final(A));
        assert!(!decision.may_skip(me));
    }

    /// What a voter remembers from before a restart binds it.
    #[test]
    fn nobody_votes_twice_in_a_view_after_a_restart() {
        let mut decision = decision();
        decision.remember(1, &VoteKind::Vote(B));
        say(&mut decision, &[0], 1, VoteKind::Vote(A));
        assert_eq!((decision.duty(Origin(1)), decision.duty(Origin(0))), (None, None));
    }

    /// One node sees a quorum with a vote of the two-faced voter. The other nodes hear its other votes first.
    #[test]
    fn two_votes_of_one_voter_count_for_any_value() {
        let mut decision = decision();
        say(&mut decision, &[3], 1, VoteKind::Vote(B));
        say(&mut decision, &[3], 1, VoteKind::Vote([9; 32]));
        say(&mut decision, &[3], 1, VoteKind::Vote([8; 32]));
        say(&mut decision, &[0], 1, VoteKind::Vote(A));
        assert_eq!(decision.view(), 1);
        say(&mut decision, &[1], 1, VoteKind::Vote(A));
        assert_eq!((decision.view(), decision.owed(Origin(0))), (2, Some((1, A))));
    }

    #[test]
    fn strangers_and_far_views_are_not_counted() {
        let mut decision = decision();
        let signature = VoteSignature { model: None, signature: Signature([0; 64]) };
        let skip = |view| Ballot { view, kind: VoteKind::Skip, signature };
        assert_eq!(decision.hear(Origin(4), skip(1)), Heard::Stranger);
        for view in [0, 1 + AHEAD_MAX + 1, View::MAX] {
            assert_eq!(decision.hear(Origin(1), skip(view)), Heard::Early);
        }
        assert_eq!(decision.hear(Origin(1), skip(1 + AHEAD_MAX)), Heard::At(0));
        assert_eq!(decision.hear(Origin(1), skip(1 + AHEAD_MAX)), Heard::At(0), "once");
        assert_eq!(decision.said().len(), 1);
    }
}
