//! Certified heights: how a decision takes effect, and how history and snapshots stand in for decisions.

use std::sync::Arc;

use super::agreement::Agreement;
use super::chain::Chain;
use super::heights::Heights;
use super::state::Deciding;
use super::state_sync::StateSync;
use crate::base::id::{Height, Origin};
use crate::base::time::Time;
use crate::consensus::blob::BlobId;
use crate::consensus::block::{CertifiedBlock, ControlKey, Proposal, VerifiedHeight};
use crate::consensus::genesis::Founding;
use crate::consensus::header::Header;
use crate::consensus::ledger::Ledger;
use crate::consensus::simplex::{Decision, Question};
use crate::protocol::agreed::height::Conclusion;
use crate::protocol::output::{Entry, Event, Offence, Output};
use crate::protocol::rules::Rules;
use crate::protocol::run::Run;
use crate::protocol::run_state::snapshot::Snapshot;
use crate::protocol::run_state::state::RunState;
use crate::protocol::stored::StoredHeight;

impl Deciding {
    /// The blobs of the lowest open height, once it is decided and all that it needs is here.
    pub(in crate::protocol) fn decided(&self, rules: &Rules) -> Option<Vec<BlobId>> {
        let lowest = self.lowest().filter(|_| !self.blobs.lacks_past())?;
        let (block, ledger) = lowest.agreement.decided(&lowest.ledger)?;
        self.blobs.counted(rules, &lowest.settings, ledger, block)
    }

    /// Makes the [decided](Deciding::decided) records those of the lowest open height, for ever. Returns its block.
    pub(in crate::protocol) fn settle(&mut self, now: Time) -> Arc<Proposal> {
        let lowest = self.heights.get_mut(self.chain.certified()).expect("it is decided");
        let (block, ledger) = lowest.agreement.decided(&lowest.ledger).expect("it is decided");
        let (block, ledger) = (Arc::clone(block), ledger.clone());
        self.view_time.note(lowest, now);
        lowest.settle(&block, ledger);
        if !block.equivocators.is_empty() {
            self.chain.exclude(&block.equivocators);
        }
        block
    }

    /// Ends the settled height with the state that follows from its block, and opens the next one.
    pub(in crate::protocol) fn advance(
        &mut self,
        run: &Run,
        block: &Proposal,
        next: Arc<RunState>,
        verdict: Arc<[u8]>,
        out: &mut Vec<Output>,
    ) {
        let (rules, before) = (&run.rules, self.chain.push(next));
        let (state, height) = (self.chain.state(), before.certified());
        let has_left =
            block.controls.iter().any(|control| control.key() == ControlKey::Leave(run.me))
                && self.origin(&run.me).is_some_and(|me| !state.voters().is_elector(me));
        if has_left {
            self.requests.note_left(state.certified());
        }
        out.extend(news(run, &before, state, block, has_left).into_iter().map(Output::Event));
        let last = self.heights.get(height).expect("it is settled");
        self.sync.note(rules, &self.chain, &before, last);
        let certified = last.export(run.cache.as_ref());
        let (view, records, digest) = (certified.view, block.len(), state.chain());
        let decision = Arc::clone(state.last_decision().expect("a height was decided just now"));
        let stored = StoredHeight { block: certified, verdict };
        out.push(Output::Record(Entry::Decided(stored, decision)));
        out.push(Output::Event(Event::Certified { height: Height(height), view, records, digest }));
        self.heights.forget(self.chain.oldest());
        self.heights.follow(rules, &self.chain);
        self.blobs.forget(rules, height + 1);
        self.ask_to_join(run);
    }

    /// What determines everything that follows from a certified height: the history before it, and what was decided.
    pub(in crate::protocol) fn certified_key(&self, height: u64) -> Option<[u8; 64]> {
        let digest = self.certified_digest(height)?;
        let chain = self.chain.digest_after(Height(height))?;
        let mut key = [0; 64];
        key[..32].copy_from_slice(&chain.0);
        key[32..].copy_from_slice(&digest);
        Some(key)
    }

    /// Takes the decision on the lowest open height from history. Returns `false` for any other height.
    ///
    /// # Errors
    /// Its voters have not signed it, or it does not follow from the heights before.
    pub(in crate::protocol) fn adopt(
        &mut self,
        rules: &Rules,
        certified: &CertifiedBlock,
    ) -> Result<bool, Offence> {
        let (state, height) = (self.chain.state(), certified.height);
        let Some(lowest) = self.heights.get_mut(height).filter(|_| height == state.certified())
        else {
            return Ok(false);
        };
        let VerifiedHeight { mut ledger, proposal, finals } =
            verify(rules, state, certified).map_err(Offence::FalseHistory)?;
        let electorate = state.electorate(rules);
        if !state.is_lawful(rules, &proposal) {
            let problem =
                format!("height {height} has members or voters that the run does not admit");
            return Err(Offence::FalseHistory(problem));
        }
        let (mut decision, digest) =
            (Decision::new(electorate.voters, electorate.quorum), proposal.digest());
        decision.decide(certified.view, digest, Arc::new(proposal), finals);
        keep_signatures(&lowest.ledger, &mut ledger);
        lowest.agreement = Agreement::adopted(decision, digest, ledger);
        Ok(true)
    }

    /// Reads the verdict on the adopted height. The voters of the `following` one do not depend on it, and have signed its hash.
    ///
    /// # Errors
    /// It is malformed, or they have signed another one.
    pub(in crate::protocol) fn check_verdict(
        &self,
        rules: &Rules,
        verdict: &[u8],
        following: &CertifiedBlock,
    ) -> Result<Conclusion, Offence> {
        let (state, height) = (self.chain.state(), self.certified());
        let refused = |problem: &str| {
            Offence::FalseHistory(format!("the verdict on height {height} {problem}"))
        };
        let lowest = self.lowest().expect("it is adopted");
        let (block, ledger) = lowest.agreement.decided(&lowest.ledger).expect("it is adopted");
        let conclusion = (rules.method)
            .read_verdict(&rules.manifest, state.roster().len(), &lowest.settings, ledger, verdict)
            .ok_or_else(|| refused("is impossible"))?;
        let next = state.without(&block.equivocators).next(rules, block, &conclusion);
        verify(rules, &next, following)
            .map_err(|problem| refused(&format!("is not certified by the next one: {problem}")))?;
        Ok(conclusion)
    }

    /// Begins with a snapshot, before anything else is restored.
    pub(in crate::protocol) fn build_on(
        &mut self,
        rules: &mut Rules,
        snapshot: Snapshot,
        handovers: Vec<Header>,
    ) -> Result<(), Offence> {
        let refused = |problem: &str| Offence::FalseHistory(format!("a snapshot: {problem}"));
        if self.certified() > 0 {
            return Err(refused("it is not at the beginning"));
        }
        snapshot.check(rules).map_err(refused)?;
        let Snapshot { state, heights } = snapshot;
        if let Some(founding) = state.founding() {
            rules.genesis_id = Founding::id(&rules.id, &founding.founders);
        }
        self.heights =
            Heights::before(rules, &state, &heights).map_err(|problem| refused(&problem))?;
        self.blobs.begin_after(rules, &state);
        (self.gathering, self.chain, self.sync) =
            (None, Chain::new(state), StateSync::after(handovers));
        self.heights.follow(rules, &self.chain);
        Ok(())
    }
}

/// Checks that the voters have signed this block after this state.
fn verify(
    rules: &Rules,
    state: &RunState,
    certified: &CertifiedBlock,
) -> Result<VerifiedHeight, String> {
    let (height, chain) = (Height(state.certified()), state.chain());
    let question = Question { run: &rules.genesis_id, height, chain: &chain };
    let (electorate, limits) = (state.electorate(rules), rules.shape.limits);
    let checked = certified.check(&question, rules.scheme, state.roster(), &electorate, limits);
    checked.map_err(|error| error.to_string())
}

/// Who has lost weight, joined, left or votes after a block.
fn news(
    run: &Run,
    before: &RunState,
    state: &RunState,
    block: &Proposal,
    has_left: bool,
) -> Vec<Event> {
    let (mut news, from) = (Vec::new(), Height(state.certified() + 1));
    if before.suspected() != state.suspected() {
        let origins = state.suspected().iter().filter_map(|origin| state.roster().id(*origin));
        news.push(Event::Suspected { origins: origins.copied().collect(), from });
    }
    let is_in = |state: &RunState, id| state.roster().origin(id).is_some();
    if is_in(state, &run.me) && !is_in(before, &run.me) {
        news.push(Event::Joined { height: from });
    }
    let known = state.voters().tickets().keys().filter(|_| !block.controls.is_empty());
    news.extend(
        known.filter(|id| is_in(before, id) && !is_in(state, id)).map(|id| Event::Removed(*id)),
    );
    news.extend(has_left.then_some(Event::Left));
    if !state.voters().are_voting(before.voters()) {
        news.push(Event::Elected {
            voters: state.voting().into_iter().map(|(_, id)| id).collect(),
        });
    }
    news
}

/// Copies origins' signatures to certified records, where this node holds the same records. So neighbors that are
/// behind can still get them in exchanges.
fn keep_signatures(held: &Ledger, certified: &mut Ledger) {
    for index in 0..certified.roster_len() {
        let origin = Origin(index as u16);
        let same = match (held.segment(origin), certified.segment(origin)) {
            (Some(held), Some(new)) => {
                (held.tag, &held.counts, &held.bytes) == (new.tag, &new.counts, &new.bytes)
            }
            _ => false,
        };
        if same {
            certified.set_certified(origin, held.segment(origin).cloned());
        }
    }
}
