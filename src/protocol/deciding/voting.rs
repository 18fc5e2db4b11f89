//! This node's part in the decision on the lowest open height: when it votes, for what, and what it hears.
//!
//! The rules of the decision itself are in [`crate::consensus::simplex`].

use std::sync::Arc;

use super::super::run::Run;
use super::super::{Entry, Output};
use super::{Deciding, Disputed};
use crate::base::id::{Height, Origin};
use crate::base::time::Time;
use crate::consensus::block::{Proposal, SetDigest};
use crate::consensus::simplex::{Ballot, Broadcast, Duty, Heard, Question, View, VoteKind};
use crate::protocol::message::Ballots;

/// Maximum number of proposals that are kept before a vote for them is known.
const UNNAMED_MAX: usize = 8;

/// The time for a view doubles with each view, up to this number of times. Then a view may take most of a day.
const VIEW_GROWTH_MAX: u32 = 16;

/// What this node's votes depend on besides the decision.
#[derive(Clone, Copy, Debug)]
pub(in crate::protocol) struct Situation {
    /// Whether this node may have forgotten what it said before a restart.
    pub(in crate::protocol) is_recalling: bool,
    /// Number of closed rounds.
    pub(in crate::protocol) closed: u64,
    /// The usual time of an exchange with a neighbor, in seconds.
    pub(in crate::protocol) round_trip_s: f64,
    /// By how much later than this node the leader may complete the height, in seconds.
    pub(in crate::protocol) skew_s: f64,
}

/// What neighbors learn from a ballot that one of them has sent.
pub(in crate::protocol) struct HeardBallot {
    /// The ballot's place in the decision. `None` if it came too early to be kept.
    pub(in crate::protocol) place: Option<usize>,
    /// Whether it was new.
    pub(in crate::protocol) is_new: bool,
}

impl Deciding {
    /// Says everything that this node can say now in the decision under way. Returns `false` if that was nothing.
    pub(in crate::protocol) fn cast_votes(
        &mut self,
        run: &Run,
        situation: Situation,
        now: Time,
        out: &mut Vec<Output>,
    ) -> bool {
        let height = self.certified();
        let Some(me) = self.origin(&run.me).filter(|_| self.may_vote(situation)) else {
            return false;
        };
        match self.model_due(run) {
            Some(due) if now < due => return false,
            Some(_) => self.state_sync.waited = height,
            None => {}
        }
        let mut has_voted = false;
        while let Some(state) = self.heights.get_mut(&height) {
            let Some(decision) = &state.agreement.decision else { break };
            let view = decision.view();
            if state.agreement.view_since.is_none_or(|(last, _)| last != view) {
                state.agreement.view_since = Some((view, now));
            }
            let Some((view, kind)) = self.next_vote(run, me, situation, now, out) else { break };
            self.cast(run, me, view, kind, out);
            has_voted = true;
        }
        has_voted
    }

    /// Whether this node may speak in the decision on the lowest open height.
    fn may_vote(&self, situation: Situation) -> bool {
        let state = self.heights.get(&self.certified());
        !situation.is_recalling && state.is_some_and(|state| !state.agreement.is_mute)
    }

    fn next_vote(
        &mut self,
        run: &Run,
        me: Origin,
        situation: Situation,
        now: Time,
        out: &mut Vec<Output>,
    ) -> Option<(View, VoteKind)> {
        let decision = self.decision(self.certified())?;
        if let Some((view, digest)) = decision.owed(me) {
            return Some((view, VoteKind::Final(digest)));
        }
        let (view, leads) = (decision.view(), decision.leader(decision.view()) == me);
        let waited = |due: Option<Time>| due.is_some_and(|due| due <= now);
        let vote = match decision.duty(me) {
            Some(Duty::Carry(digest)) if !leads || waited(self.repeat_due(run, situation)) => {
                Some(digest)
            }
            Some(Duty::Propose) => self.propose(run, view, situation, now, out),
            Some(Duty::Judge(digest)) => self.judge_set(run, digest, out),
            _ => None,
        };
        match vote {
            Some(digest) => Some((view, VoteKind::Vote(digest))),
            None => waited(self.skip_due(run, situation)).then_some((view, VoteKind::Skip)),
        }
    }

    /// Signs a vote, and counts it like the votes of other voters.
    fn cast(&mut self, run: &Run, me: Origin, view: View, kind: VoteKind, out: &mut Vec<Output>) {
        let height = self.certified();
        let model = match kind {
            VoteKind::Final(_) => self.model_of_final(),
            _ => None,
        };
        let (genesis_id, chain) = (&run.rules.genesis_id, self.state.chain());
        let question = Question { run: genesis_id, height: Height(height), chain: &chain };
        let ballot = question.sign(&run.keys, view, kind, model);
        let state = self.heights.get_mut(&height).expect("a decision is under way");
        let decision = state.agreement.decision.as_mut().expect("the caller asked it");
        let heard = |said: &Broadcast| match said {
            Broadcast::Ballot(voter, ballot) if *voter != me => Some((*voter, *ballot)),
            _ => None,
        };
        let ballots: Vec<_> =
            decision.said()[state.agreement.logged..].iter().filter_map(heard).collect();
        state.agreement.logged = decision.said().len();
        if !ballots.is_empty() {
            out.push(Output::Record(Entry::Heard { height, ballots }));
        }
        out.push(Output::Record(Entry::Broadcast { height, ballot }));
        self.stats.ballots += 1;
        decision.remember(view, &kind);
        decision.hear(me, ballot);
    }

    /// Makes a proposal of everything that this node holds. As the leader of a view, the node votes for it.
    fn propose(
        &mut self,
        run: &Run,
        view: View,
        situation: Situation,
        now: Time,
        out: &mut Vec<Output>,
    ) -> Option<SetDigest> {
        let height = self.certified();
        let end = run.rules.first_round(height + 1);
        let state = self.heights.get(&height)?;
        // Other voters may have found the height complete before this node did.
        let is_ready = state.complete_at.is_some() || (view > 1 && situation.closed >= end);
        if !is_ready {
            return None;
        }
        let clock = run.config.unix_s + now.as_secs_f64() as u64;
        let controls =
            self.state.admissible(&run.rules, state.controls.values().cloned().collect(), clock);
        let set = Proposal::new(&self.available(state), controls, clock);
        let voters = self.state.voters_digest_after(&run.rules, &set);
        let set = Arc::new(Proposal { voters, ..set });
        let digest = set.digest();
        self.back(run, digest, &set, out);
        let decision = self.heights.get_mut(&height)?.agreement.decision.as_mut()?;
        decision.learn(digest, set);
        Some(digest)
    }

    /// Checks the set that the leader voted for. Returns its digest if it is valid and all its records are here. Then
    /// this node may vote for it.
    fn judge_set(
        &mut self,
        run: &Run,
        digest: SetDigest,
        out: &mut Vec<Output>,
    ) -> Option<SetDigest> {
        let height = self.certified();
        let state = self.heights.get(&height)?;
        let set = Arc::clone(state.agreement.decision.as_ref()?.value(&digest)?);
        let version = state.ledger.version();
        let disputed = Disputed { digest, version };
        if !set.is_held(&state.ledger) || state.agreement.disputed == Some(disputed) {
            return None;
        }
        if !self.state.is_lawful(&run.rules, &set) {
            return None;
        }
        if !set.fits(&state.ledger) {
            self.heights.get_mut(&height)?.agreement.disputed = Some(disputed);
            return None;
        }
        if !self.holds_blobs(&state.settings, &state.ledger, &set) || !self.is_fair(state, &set) {
            return None;
        }
        self.back(run, digest, &set, out);
        Some(digest)
    }

    /// Keeps the records of a set and writes them to the log, before this node votes for it.
    fn back(&mut self, run: &Run, digest: SetDigest, set: &Arc<Proposal>, out: &mut Vec<Output>) {
        let (height, me) = (self.certified(), self.origin(&run.me));
        let Some(state) = self.heights.get_mut(&height) else { return };
        let counted = |origin: &Origin| set.lens[origin.index()] > 0 && Some(*origin) != me;
        let origins = (0..state.ledger.roster_len() as u16).map(Origin).filter(counted);
        let held = |origin| Some((origin, Arc::clone(state.ledger.held(origin)?)));
        let segments = origins.filter_map(held).collect();
        let evidence = state.ledger.evidence().values().cloned().collect();
        let set = Arc::clone(set);
        out.push(Output::Record(Entry::Backed { height, set, segments, evidence }));
        state.agreement.backed.insert(digest, state.ledger.clone());
    }

    /// How long a view may take: twice as long as the one before. A vote and its answers need two round trips.
    fn view_patience(&self, run: &Run, view: View, situation: Situation) -> Time {
        let usual =
            Time::from_secs_f64(4.0 * self.view_s.max(situation.round_trip_s) + situation.skew_s);
        // With hundreds of voters, a ballot passes more nodes before a quorum has heard it.
        let hops = (self.state.voters().voting().len() / 128).max(2).ilog2();
        let first = Time(run.config.patience.0 / 2 * u64::from(hops)).max(usual);
        Time(first.0.saturating_mul(1 << (view - 1).min(VIEW_GROWTH_MAX)))
    }

    /// The present view, and since when this node waits for it.
    pub(super) fn view_began(&self) -> Option<(View, Time)> {
        let state = self.heights.get(&self.certified())?;
        let view = state.agreement.decision.as_ref()?.view();
        match view {
            // The leader of the first view can only be late once the height is complete and the one before is decided.
            1 => Some((1, state.complete_at?.max(state.agreement.view_since?.1))),
            _ => state.agreement.view_since.filter(|(timed_view, _)| *timed_view == view),
        }
    }

    /// Gives the leader of the present view its whole time again.
    pub(in crate::protocol) fn restart_view_clock(&mut self) {
        if let Some(state) = self.heights.get_mut(&self.certified()) {
            state.agreement.view_since = None;
        }
    }

    /// When this node gives up the present view.
    fn skip_due(&self, run: &Run, situation: Situation) -> Option<Time> {
        let me = self.origin(&run.me)?;
        let decision = self.decision(self.certified())?;
        let (view, since) = self.view_began()?;
        (decision.may_skip(me) && self.may_vote(situation))
            .then(|| since + self.view_patience(run, view, situation))
    }

    /// When this node carries a value on as the leader. It waits first, because the last view may still decide.
    fn repeat_due(&self, run: &Run, situation: Situation) -> Option<Time> {
        let me = self.origin(&run.me)?;
        let decision = self.decision(self.certified())?;
        let (view, since) = self.view_began()?;
        let carries = matches!(decision.duty(me), Some(Duty::Carry(_)));
        (carries && decision.leader(view) == me && self.may_vote(situation))
            .then(|| since + Time(run.config.patience.0 / 2))
    }

    /// When time alone gives this node something to say in the decision.
    pub(in crate::protocol) fn view_due(&self, run: &Run, situation: Situation) -> Option<Time> {
        let model_due = self.model_due(run).filter(|_| self.may_vote(situation));
        let others = [self.skip_due(run, situation), self.repeat_due(run, situation)];
        model_due.or(others.into_iter().flatten().min())
    }

    /// Takes voters' ballots. `heard` is called for each of them. Returns `false` if one is not signed by its voter.
    pub(in crate::protocol) fn take_ballots(
        &mut self,
        run: &Run,
        ballots: Ballots,
        are_checked: bool,
        mut heard: impl FnMut(HeardBallot),
    ) -> bool {
        let Ballots { height, view, kind, seals } = ballots;
        if height != self.certified() {
            return true;
        }
        let (rules, chain) = (&run.rules, self.state.chain());
        let question = Question { run: &rules.genesis_id, height: Height(height), chain: &chain };
        let voters = self.state.voters().voting().len();
        let Some(state) = self.heights.get_mut(&height) else { return true };
        let Some(decision) = &mut state.agreement.decision else { return true };
        for (origin, seal) in seals.into_iter().take(voters) {
            let (origin, ballot) = (Origin(origin), Ballot { view, kind, seal });
            if let Some(place) = decision.find(origin, &ballot) {
                heard(HeardBallot { place: Some(place), is_new: false });
                continue;
            }
            let Some(id) = self.state.roster().id(origin) else { return false };
            self.stats.signatures += u64::from(!are_checked);
            if !are_checked && !question.is_signed(rules.scheme, id, &ballot) {
                return false;
            }
            if *id == run.me && !decision.remembers(&ballot) {
                // The ballot is from before a restart. There may be more that this node does not remember.
                if voters == 1 {
                    // Nobody else can end this decision. A height that it ended before would come as history.
                    continue;
                }
                state.agreement.is_mute = true;
            }
            match decision.hear(origin, ballot) {
                Heard::At(place) => heard(HeardBallot { place: Some(place), is_new: true }),
                Heard::Early => heard(HeardBallot { place: None, is_new: false }),
                Heard::Stranger => return false,
                Heard::Spare => {}
            }
        }
        true
    }

    /// Takes a proposal that ballots may name. Returns its place in the decision, if it is kept.
    pub(in crate::protocol) fn take_set(
        &mut self,
        height: u64,
        set: Arc<Proposal>,
    ) -> Option<usize> {
        if height != self.certified() {
            return None;
        }
        let state = self.heights.get_mut(&height)?;
        let decision = state.agreement.decision.as_mut()?;
        if !set.is_well_formed(state.ledger.roster_len()) {
            return None;
        }
        let digest = set.digest();
        (decision.is_named(&digest) || decision.values() < UNNAMED_MAX)
            .then(|| decision.learn(digest, set))
    }

    /// The proposed set that counts other records than this node holds.
    pub(in crate::protocol) fn disputed(&self) -> Option<&Proposal> {
        let agreement = &self.heights.get(&self.certified())?.agreement;
        let digest = agreement.disputed?.digest;
        agreement.decision.as_ref()?.value(&digest).map(Arc::as_ref)
    }

    /// Why the run does not go on, in words. `closed` is the number of rounds that are closed here.
    pub(in crate::protocol) fn missing(&self, closed: u64) -> String {
        let height = self.certified();
        let Some(decision) = self.decision(height) else { return format!("height {height}") };
        format!(
            "an agreement on height {height} (view {}: {} of {} voters were heard, {} are needed; rounds closed here: {closed})",
            decision.view(),
            decision.heard(),
            decision.voters().len(),
            decision.quorum(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::keys::Keys;
    use crate::protocol::deciding::tests::run_of_four;

    /// It has signed ballots in a decision, and its log does not contain them.
    #[test]
    fn a_voter_that_has_forgotten_its_words_says_nothing_more_in_that_height() {
        let run = run_of_four(0, 8);
        let mut deciding = Deciding::new(&run.rules);
        let (me, chain) = (Keys::simulated(0), deciding.state().chain());
        let question = Question { run: &run.rules.genesis_id, height: Height(0), chain: &chain };
        let situation =
            Situation { is_recalling: false, closed: 0, round_trip_s: 0.0, skew_s: 0.0 };
        assert!(deciding.may_vote(situation));
        for kind in [VoteKind::Skip, VoteKind::Vote([3; 32])] {
            let seal = question.sign(&me, 2, kind, None).seal;
            let ballots = Ballots { height: 0, view: 2, kind, seals: vec![(0, seal)] };
            assert!(deciding.take_ballots(&run, ballots, false, |_| ()));
            assert!(!deciding.may_vote(situation));
        }
        let seals = vec![(1, question.sign(&me, 1, VoteKind::Skip, None).seal)];
        let forged = Ballots { height: 0, view: 1, kind: VoteKind::Skip, seals };
        assert!(!deciding.take_ballots(&run, forged, false, |_| ()));
    }
}
