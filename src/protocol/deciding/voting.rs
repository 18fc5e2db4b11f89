//! This node's part in the decision on the lowest open height: when it votes, and for what.

use std::sync::Arc;

use super::blobs::BlobStore;
use super::chain::Chain;
use super::heights::HeightState;
use crate::base::id::{Height, Origin};
use crate::base::time::Time;
use crate::consensus::block::{ModelDigest, Proposal, ProposalDigest};
use crate::consensus::simplex::{Decision, Duty, Question, View, VoteKind};
use crate::protocol::output::{Entry, Output};
use crate::protocol::run::Run;
use crate::protocol::run_state::state::RunState;

/// The time for a view doubles up to this number of times. Then a view may take most of a day.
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

/// Maximum time with which a view counts in the mean time of views, in seconds. A node may hear of a decision long after it was made.
const VIEW_S_MAX: f64 = 60.0;

/// How long views take.
#[derive(Clone, Copy, Default)]
pub(super) struct ViewTime {
    /// Mean time of the views in which heights were decided, in seconds.
    mean_s: f64,
}

impl ViewTime {
    /// Notes that a height is decided now.
    pub(super) fn note(&mut self, height: &HeightState, now: Time) {
        if let Some((_, since)) = height.agreement.view_began(height.complete_at) {
            self.mean_s += (now.since(since).as_secs_f64().min(VIEW_S_MAX) - self.mean_s) / 8.0;
        }
    }
}

/// This node as a voter, with what its votes follow from.
pub(super) struct Voter<'a> {
    run: &'a Run,
    state: &'a RunState,
    blobs: &'a BlobStore,
    me: Origin,
    situation: Situation,
    view_time: ViewTime,
}

impl<'a> Voter<'a> {
    /// `None` if this node is no member.
    pub(super) fn new(
        run: &'a Run,
        chain: &'a Chain,
        blobs: &'a BlobStore,
        situation: Situation,
        view_time: ViewTime,
    ) -> Option<Voter<'a>> {
        let (state, me) = (chain.state(), chain.origin(&run.me)?);
        Some(Voter { run, state, blobs, me, situation, view_time })
    }

    /// Whether this node may speak in the decision on a height.
    pub(super) fn may_vote(&self, height: &HeightState) -> bool {
        !self.situation.is_recalling && !height.agreement.is_mute
    }

    /// Casts every vote that is due. A *final* names the `model`. Returns the number of votes.
    pub(super) fn cast_votes(
        &self,
        height: &mut HeightState,
        model: Option<ModelDigest>,
        now: Time,
        out: &mut Vec<Output>,
    ) -> u64 {
        let (number, chain, mut votes) = (self.state.certified(), self.state.chain(), 0);
        let question =
            Question { run: &self.run.rules.genesis_id, height: Height(number), chain: &chain };
        loop {
            height.agreement.time_view(now);
            let Some((view, kind)) = self.next_vote(height, now, out) else { return votes };
            let model = model.filter(|_| matches!(kind, VoteKind::Final(_)));
            let ballot = question.sign(&self.run.keys, view, kind, model);
            height.agreement.cast(number, self.me, ballot, out);
            votes += 1;
        }
    }

    /// When time alone gives this node something to say.
    pub(super) fn deadline(&self, height: &HeightState) -> Option<Time> {
        self.skip_due(height).into_iter().chain(self.repeat_due(height)).min()
    }

    fn next_vote(
        &self,
        height: &mut HeightState,
        now: Time,
        out: &mut Vec<Output>,
    ) -> Option<(View, VoteKind)> {
        let decision = height.agreement.decision()?;
        if let Some((view, digest)) = decision.owed(self.me) {
            return Some((view, VoteKind::Final(digest)));
        }
        let (view, leads) = (decision.view(), decision.leader(decision.view()) == self.me);
        let waited = |due: Option<Time>| due.is_some_and(|due| due <= now);
        let vote = match decision.duty(self.me) {
            Some(Duty::Carry(digest)) if !leads || waited(self.repeat_due(height)) => Some(digest),
            Some(Duty::Propose) => {
                self.propose(height, view, now).map(|own| self.back(height, own.digest(), own, out))
            }
            Some(Duty::Judge(digest)) => {
                self.judge(height, digest).map(|proposal| self.back(height, digest, proposal, out))
            }
            _ => None,
        };
        match vote {
            Some(digest) => Some((view, VoteKind::Vote(digest))),
            None => waited(self.skip_due(height)).then_some((view, VoteKind::Skip)),
        }
    }

    /// As the leader of a view, makes a proposal of everything that this node holds.
    fn propose(&self, height: &HeightState, view: View, now: Time) -> Option<Arc<Proposal>> {
        let rules = &self.run.rules;
        let end = rules.first_round(self.state.certified() + 1);
        // Other voters may have found the height complete before this node did.
        if height.complete_at.is_none() && (view == 1 || self.situation.closed < end) {
            return None;
        }
        let clock = self.run.config.unix_s + now.as_secs_f64() as u64;
        let controls =
            self.state.admissible(rules, height.controls.values().cloned().collect(), clock);
        let proposal = Proposal::new(&self.blobs.available(rules, height), controls, clock);
        let voters = self.state.voters_digest_after(rules, &proposal);
        Some(Arc::new(Proposal { voters, ..proposal }))
    }

    /// The proposal that the leader voted for, if it is valid and fair, and all its records are here.
    fn judge(&self, height: &mut HeightState, digest: ProposalDigest) -> Option<Arc<Proposal>> {
        let rules = &self.run.rules;
        let is_lawful = |proposal: &Proposal| self.state.is_lawful(rules, proposal);
        let proposal = height.agreement.check(digest, &height.ledger, is_lawful)?;
        let counted = self.blobs.counted(rules, &height.settings, &height.ledger, &proposal)?;
        self.is_fair(height, counted.len()).then_some(proposal)
    }

    /// Whether so many blobs are two thirds of those that this node expects, or of those that it holds once it has waited. Otherwise, a
    /// Byzantine leader could leave out honest records until its accomplices are the majority.
    fn is_fair(&self, height: &HeightState, counted: usize) -> bool {
        let (rules, is_enough) = (&self.run.rules, |all: usize| 3 * counted >= 2 * all);
        let named = rules.method.blobs(&height.settings, &height.ledger);
        let held = named.iter().filter(|(_, id)| self.blobs.get(id).is_some());
        is_enough(rules.method.expected_blobs(&rules.manifest, self.state, &height.settings))
            || (height.complete_at.is_some() && is_enough(held.count()))
    }

    /// Keeps the records of a proposal and writes them to the log, before this node votes for it.
    fn back(
        &self,
        height: &mut HeightState,
        digest: ProposalDigest,
        proposal: Arc<Proposal>,
        out: &mut Vec<Output>,
    ) -> ProposalDigest {
        let ledger = &height.ledger;
        let counted = |origin: &Origin| proposal.lens[origin.index()] > 0 && *origin != self.me;
        let origins = (0..ledger.roster_len() as u16).map(Origin).filter(counted);
        let held = |origin| Some((origin, Arc::clone(ledger.held(origin)?)));
        out.push(Output::Record(Entry::Backed {
            height: self.state.certified(),
            proposal: Arc::clone(&proposal),
            segments: origins.filter_map(held).collect(),
            evidence: ledger.evidence().values().cloned().collect(),
        }));
        height.agreement.back(digest, proposal, ledger.clone());
        digest
    }

    /// How long the present view may take. A vote and its answers need two round trips.
    fn view_patience(&self, decision: &Decision<Arc<Proposal>>) -> Time {
        let Situation { round_trip_s, skew_s, .. } = self.situation;
        let usual = Time::from_secs_f64(4.0 * self.view_time.mean_s.max(round_trip_s) + skew_s);
        // With hundreds of voters, a ballot passes more nodes before a quorum has heard it.
        let hops = (self.state.voters().voting().len() / 128).max(2).ilog2();
        let first = Time(self.run.config.patience.0 / 2 * u64::from(hops)).max(usual);
        Time(first.0.saturating_mul(1 << doublings(decision).min(VIEW_GROWTH_MAX)))
    }

    /// When this node gives up the present view.
    fn skip_due(&self, height: &HeightState) -> Option<Time> {
        let (_, since) = height.agreement.view_began(height.complete_at)?;
        let decision = height.agreement.decision()?;
        if !decision.may_skip(self.me) {
            return None;
        }
        if self.is_leader_absent(decision, height) {
            return Some(since);
        }
        Some(since + self.view_patience(decision))
    }

    /// Whether the leader has neither spoken in the decision nor ended its records, although a
    /// quorum has had the time to skip a view.
    ///
    /// A wrong suspicion costs a view, and never changes what is decided. It ends once every voter
    /// has had a turn, so that a decision is made however slow the network is.
    fn is_leader_absent(&self, decision: &Decision<Arc<Proposal>>, height: &HeightState) -> bool {
        let leader = decision.leader(decision.view());
        let has_ended_records = height.ledger.segment(leader).is_some_and(|segment| segment.closed);
        decision.follows_a_skip()
            && decision.view() as usize <= decision.voters().len()
            && leader != self.me
            && !has_ended_records
            && !decision.has_spoken(leader)
    }

    /// When this node carries a value on as the leader. It waits first, because the last view may still decide.
    fn repeat_due(&self, height: &HeightState) -> Option<Time> {
        let decision = height.agreement.decision()?;
        let (view, since) = height.agreement.view_began(height.complete_at)?;
        let carries = matches!(decision.duty(self.me), Some(Duty::Carry(_)));
        (carries && decision.leader(view) == self.me)
            .then(|| since + Time(self.run.config.patience.0 / 2))
    }
}

/// How often the time for a view has doubled in this decision.
///
/// It doubles after the first view, and after each one whose leader has spoken, because that leader
/// may have lacked time. More time would not have helped a silent one. It also doubles whenever all
/// voters have had a turn.
fn doublings<V>(decision: &Decision<V>) -> u32 {
    let ended = decision.view() - 1;
    let was_led = |view: &View| *view == 1 || decision.has_spoken_in(*view, decision.leader(*view));
    (1..=ended).filter(was_led).count() as u32 + ended / decision.voters().len() as u32
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::keys::Signature;
    use crate::consensus::simplex::{Ballot, VoteSignature};

    #[test]
    fn silent_leaders_do_not_double_the_time_for_a_view() {
        let mut decision = Decision::<()>::new((0..10).map(Origin).collect(), 7);
        let signature = VoteSignature { model: None, signature: Signature([0; 64]) };
        let mut counts = vec![doublings(&decision)];
        // The first three leaders are silent.
        for view in 1..=11 {
            for voter in 3..10 {
                decision.hear(Origin(voter), Ballot { view, kind: VoteKind::Skip, signature });
            }
            counts.push(doublings(&decision));
        }
        assert_eq!(counts, [0, 1, 1, 1, 2, 3, 4, 5, 6, 7, 9, 9]);
    }
}
