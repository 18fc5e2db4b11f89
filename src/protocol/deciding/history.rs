//! Certified heights: how a decision takes effect, and what other nodes get of it.

use std::sync::Arc;

use super::super::run::Run;
use super::super::run_state::{self, RunState, Verdicts};
use super::super::{Entry, Event, Offence, Output, Rules};
use super::{Agreement, Decided, Deciding, HeightState};
use crate::base::id::{Height, NodeId, Origin};
use crate::base::keys::Signature;
use crate::base::time::Time;
use crate::consensus::block::{
    CertifiedBlock, CertifiedSegment, ControlKey, Proposal, VerifiedHeight,
};
use crate::consensus::ledger::{Ledger, Segment, counts_of_prefix};
use crate::consensus::simplex::{Decision, Question, View};
use crate::subspace::round::RoundUpdate;

/// Number of heights between records and their audit. At height `h`, height `h − 2` is certified at every node.
pub(in crate::protocol) const AUDIT_LAG: u64 = 2;

/// Maximum time with which a view counts in the mean time of views, in seconds. A node may hear of a decision long
/// after it was made.
const VIEW_S_MAX: f64 = 60.0;

/// The signature of records that only a certificate covers.
pub(in crate::protocol) const UNSIGNED: Signature = Signature([0; 64]);

impl Deciding {
    /// The set of the lowest open height, once it is decided and its records are here. Then these are the height's
    /// records.
    pub(in crate::protocol) fn decided(&mut self, now: Time) -> Option<Arc<Proposal>> {
        let began = self.view_began();
        let lowest = self.certified();
        let state = self.heights.get(&lowest)?;
        let decision = state.agreement.decision.as_ref()?;
        let (_, digest) = decision.decided()?;
        let set = Arc::clone(decision.value(&digest)?);
        // Evidence that came since may have removed records that the set counts.
        let held =
            || (set.is_held(&state.ledger) && set.fits(&state.ledger)).then_some(&state.ledger);
        let ledger = state.agreement.backed.get(&digest).or_else(held)?;
        let ledger = self.can_apply(&state.settings, ledger, &set).then(|| ledger.clone())?;
        self.heights.get_mut(&lowest)?.ledger = ledger;
        if let Some((_, since)) = began {
            let took = now.since(since).as_secs_f64().min(VIEW_S_MAX);
            self.view_s += (took - self.view_s) / 8.0;
        }
        Some(set)
    }

    /// Makes the records of this set those of the lowest open height, for ever.
    pub(in crate::protocol) fn settle_on(&mut self, set: &Arc<Proposal>) {
        let height = self.certified();
        let state = self.heights.get_mut(&height).expect("only open heights are certified");
        for index in 0..state.ledger.roster_len() {
            let (origin, len) = (Origin(index as u16), set.lens[index] as usize);
            let Some(segment) = state.ledger.segment(origin) else { continue };
            if segment.bytes.len() > len {
                // A prefix has no signature of its own. The certificate covers it.
                let prefix = Segment {
                    counts: counts_of_prefix(&segment.counts, len),
                    bytes: segment.bytes[..len].to_vec(),
                    closed: true,
                    tag: segment.tag,
                    signature: UNSIGNED,
                };
                state.ledger.set_certified(origin, (len > 0).then_some(prefix));
            }
        }
        state.agreement.backed.clear();
        state.controls.clear();
        state.certified = Some(Decided { digest: set.digest(), set: Arc::clone(set) });
        if !set.equivocators.is_empty() {
            let without = Arc::new(self.state.without(&set.equivocators));
            self.earlier.insert(height, std::mem::replace(&mut self.state, without));
        }
    }

    /// Ends the lowest open height, whose rounds add `updates` to the model, and opens the next one.
    pub(in crate::protocol) fn advance(
        &mut self,
        run: &Run,
        updates: &[(u64, Arc<RoundUpdate>)],
        out: &mut Vec<Output>,
    ) {
        let height = self.certified();
        let (next, verdicts) = self.next_state(run, updates);
        let set =
            self.heights[&height].certified.as_ref().map(|certified| Arc::clone(&certified.set));
        let set = set.expect("the caller has settled on it");
        self.report(&next, &verdicts, out);
        self.verdicts.extend(verdicts);
        self.verdicts.retain(|origin, _| next.failed_audits().contains_key(origin));
        let before = std::mem::replace(&mut self.state, next);
        let before = Arc::clone(self.earlier.entry(height).or_insert(before));
        self.report_members(run, &before, &set, out);
        self.note_header(&run.rules, &before);
        out.push(Output::Record(Entry::Certified(self.export(run, height))));
        out.push(Output::Event(Event::Certified {
            height: Height(height),
            view: self.decided_in(height),
            records: set.len(),
            digest: self.state.chain(),
        }));
        self.forget();
        self.forget_blobs(&run.rules);
        self.open_heights(&run.rules);
        self.wish_to_join(run);
    }

    /// The state after the lowest open height.
    fn next_state(
        &self,
        run: &Run,
        updates: &[(u64, Arc<RoundUpdate>)],
    ) -> (Arc<RunState>, Verdicts) {
        let height = self.certified();
        let (rules, cache) = (&run.rules, run.cache.as_ref());
        let known = self.certified_key(height).filter(|_| cache.is_some());
        if let (Some(cache), Some(key)) = (cache, &known)
            && let Some(next) = cache.lock().next_state(height, key)
        {
            return next;
        }
        let audits = rules.manifest.subspace.audit_permille > 0;
        let audited = height.checked_sub(AUDIT_LAG).filter(|_| audits);
        let certified = self.heights[&height].certified.as_ref().expect("the caller has it");
        let (next, verdicts) = self.state.next(
            rules,
            &run_state::Certified {
                set: &certified.set,
                digest: certified.digest,
                records: self.records(height, None).expect("it is open"),
                blobs: &self.blobs,
                updates,
                audited: audited.and_then(|audited| {
                    Some((self.certified_digest(audited)?, self.records(audited, None)?))
                }),
            },
        );
        let next = (Arc::new(next), verdicts);
        if let (Some(cache), Some(key)) = (cache, known) {
            cache.lock().remember_state(height, key, next.clone());
        }
        next
    }

    /// What determines everything that follows from a certified height: the history before it, and what was decided.
    pub(in crate::protocol) fn certified_key(&self, height: u64) -> Option<[u8; 64]> {
        let digest = self.certified_digest(height)?;
        let chain = self.chain_after(Height(height))?;
        let mut key = [0; 64];
        key[..32].copy_from_slice(&chain.0);
        key[32..].copy_from_slice(&digest);
        Some(key)
    }

    /// Reports who is excluded or suspected in the next state.
    fn report(&self, next: &RunState, verdicts: &Verdicts, out: &mut Vec<Output>) {
        let from = Height(self.certified() + 2);
        let id = |origin: &Origin| next.roster().id(*origin).copied();
        for (origin, score) in verdicts {
            let origin = id(origin).unwrap_or(NodeId([0; 32]));
            out.push(Output::Event(Event::Convicted { origin, from, score: *score }));
        }
        if self.certified() > 0 && self.state.suspected() != next.suspected() {
            let origins = next.suspected().iter().filter_map(id).collect();
            out.push(Output::Event(Event::Suspected { origins, from }));
        }
    }

    /// Reports who joined, left or votes now.
    fn report_members(
        &mut self,
        run: &Run,
        before: &RunState,
        set: &Proposal,
        out: &mut Vec<Output>,
    ) {
        let me = self.origin(&run.me);
        if me.is_some() && before.roster().origin(&run.me).is_none() {
            let height = Height(self.certified() + 1);
            out.push(Output::Event(Event::Joined { height }));
        }
        for id in self.state.voters().tickets().keys().filter(|_| !set.controls.is_empty()) {
            if before.roster().origin(id).is_some() && self.origin(id).is_none() {
                out.push(Output::Event(Event::Removed(*id)));
            }
        }
        let has_left =
            set.controls.iter().any(|control| control.key() == ControlKey::Leave(run.me));
        if has_left && me.is_some_and(|me| !self.state.voters().is_elector(me)) {
            self.wishes.note_left(self.certified());
            out.push(Output::Event(Event::Left));
        }
        if !self.state.voters().are_voting(before.voters()) {
            let voters = self.state.voting().into_iter().map(|(_, id)| id).collect();
            out.push(Output::Event(Event::Elected { voters }));
        }
    }

    /// The view in which a certified height was decided.
    fn decided_in(&self, height: u64) -> View {
        self.decision(height).and_then(Decision::decided).map_or(0, |(view, _)| view)
    }

    /// A certified height in the form that other nodes need.
    fn export(&self, run: &Run, height: u64) -> CertifiedBlock {
        let state = &self.heights[&height];
        let Decided { set, digest } = state.certified.as_ref().expect("only certified heights");
        let segments = || {
            let segments = (0..state.ledger.roster_len() as u16).filter_map(|origin| {
                let segment = state.ledger.segment(Origin(origin))?;
                (!segment.bytes.is_empty()).then(|| CertifiedSegment {
                    origin,
                    tag: segment.tag,
                    counts: segment.counts.clone(),
                    bytes: segment.bytes.clone(),
                })
            });
            segments.collect()
        };
        let decision = state.agreement.decision.as_ref().expect("a certified height was decided");
        CertifiedBlock {
            height,
            segments: match &run.cache {
                Some(cache) => cache.lock().export(height, *digest, segments),
                None => Arc::new(segments()),
            },
            equivocators: set.equivocators.iter().map(|origin| origin.0).collect(),
            controls: set.controls.clone(),
            clock: set.clock,
            voters: set.voters,
            view: self.decided_in(height),
            finals: decision.finals().map(|(origin, seal)| (origin.0, seal)).collect(),
        }
    }

    /// Takes the records of the lowest open height from history. Returns `None` for any other height, and if blobs
    /// are missing. Then the height is [decided](Deciding::decided) when they are here.
    ///
    /// # Errors
    /// Its voters have not signed it, or it does not follow from the heights before.
    pub(in crate::protocol) fn adopt(
        &mut self,
        rules: &Rules,
        certified: &CertifiedBlock,
    ) -> Result<Option<Arc<Proposal>>, Offence> {
        let height = certified.height;
        if !self.is_started() || height != self.certified() || !self.heights.contains_key(&height) {
            return Ok(None);
        }
        let chain = self.state.chain();
        let question = Question { run: &rules.genesis_id, height: Height(height), chain: &chain };
        let electorate = self.state.electorate(rules);
        let (roster, limits) = (self.state.roster(), rules.limits());
        let VerifiedHeight { mut ledger, set, finals } = certified
            .check(&question, rules.scheme, roster, &electorate, limits)
            .map_err(|error| Offence::FalseHistory(error.to_string()))?;
        if !self.state.is_lawful(rules, &set) {
            let problem =
                format!("height {height} has members or voters that the run does not admit");
            return Err(Offence::FalseHistory(problem));
        }
        let set = Arc::new(set);
        let mut decision = Decision::new(electorate.voters, electorate.quorum);
        decision.decide(certified.view, set.digest(), Arc::clone(&set), finals);
        let can_apply = self.can_apply(&self.heights[&height].settings, &ledger, &set);
        let held: &mut HeightState = self.heights.get_mut(&height).expect("looked up above");
        keep_signatures(&held.ledger, &mut ledger);
        held.agreement = Agreement { decision: Some(decision), ..Agreement::default() };
        if can_apply {
            held.ledger = ledger;
        } else {
            // Its segments have no signatures, so neighbors must not get them.
            held.agreement.backed.insert(set.digest(), ledger);
            (held.agreement.is_adopted, held.agreement.is_mute) = (true, true);
        }
        Ok(can_apply.then_some(set))
    }

    /// Begins with the last heights before a snapshot.
    pub(super) fn take_past(
        &mut self,
        rules: &Rules,
        heights: &[CertifiedBlock],
    ) -> Result<(), String> {
        for certified in heights {
            let height = certified.height;
            let settings = self.state.settings(rules, height);
            let settings = Arc::new(settings.ok_or("what a height follows from is missing")?);
            let opened = certified.open(settings.roster_len, settings.limits);
            let (ledger, set) = opened.map_err(|error| error.to_string())?;
            let certified = Some(Decided { digest: set.digest(), set: Arc::new(set) });
            let agreement = Agreement::default();
            let state = HeightState { ledger, certified, agreement, ..HeightState::new(settings) };
            self.heights.insert(height, state);
        }
        Ok(())
    }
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
