//! What an open height takes in: the statements of neighbors, this node's own, and the entries of its log.

use std::sync::Arc;

use super::heights::HeightState;
use crate::base::id::{Height, Origin};
use crate::base::time::Time;
use crate::consensus::block::{CONTROLS_MAX, Control, Proposal};
use crate::consensus::ledger::{
    Evidence, InsertError, Inserted, Segment, SegmentDelta, SegmentRef, StoredSegment,
};
use crate::consensus::simplex::{Ballot, Heard, Question};
use crate::protocol::message::Ballots;
use crate::protocol::output::{Offence, Stats};
use crate::protocol::run::Run;
use crate::protocol::run_state::state::RunState;

/// A neighbor's statement about an origin's segment.
pub(in crate::protocol) enum Statement {
    Delta(SegmentDelta),
    SegmentRef(SegmentRef),
}

/// What a statement changed.
pub(in crate::protocol) enum Taken {
    /// The statement continues records that this node does not hold.
    NeedsWhole,
    /// This node holds this number of the origin's bytes now.
    Held {
        len: u32,
        /// Number of new records.
        records: u64,
        /// Whether the statement proves that the origin has contradicted itself.
        is_equivocation: bool,
    },
}

impl Statement {
    /// The height and the origin that it is about.
    pub(in crate::protocol) fn subject(&self) -> (u64, Origin) {
        match self {
            Statement::Delta(delta) => (delta.height, Origin(delta.origin)),
            Statement::SegmentRef(reference) => (reference.height, reference.origin),
        }
    }

    pub(in crate::protocol) fn into_delta(self) -> SegmentDelta {
        match self {
            Statement::Delta(delta) => delta,
            Statement::SegmentRef(reference) => reference.delta(),
        }
    }
}

/// What neighbors learn from a ballot that one of them has sent.
pub(in crate::protocol) struct HeardBallot {
    /// The ballot's place in the decision. `None` if it came too early to be kept.
    pub(in crate::protocol) place: Option<usize>,
    /// Whether it was new.
    pub(in crate::protocol) is_new: bool,
}

/// An open height, with what it needs to check statements.
pub(in crate::protocol) struct Intake<'a> {
    pub(super) run: &'a Run,
    pub(super) state: &'a RunState,
    pub(super) height: &'a mut HeightState,
    pub(super) stats: &'a mut Stats,
}

impl Intake<'_> {
    /// Takes another member's segment. `changed` is called for each round that has new records.
    pub(in crate::protocol) fn take_segment(
        &mut self,
        statement: Statement,
        mut changed: impl FnMut(u64),
    ) -> Result<Taken, InsertError> {
        if let Statement::SegmentRef(reference) = &statement
            && let Some(taken) = self.take_recent(reference, &mut changed)
        {
            return Ok(taken);
        }
        let (run, (height, origin)) = (self.run, statement.subject());
        let HeightState { settings, ledger, .. } = &mut *self.height;
        if !self.state.has_member(origin, settings) {
            return Err(InsertError::UnknownOrigin(origin.0));
        }
        let before = ledger.len_of(origin);
        let known = match &statement {
            Statement::SegmentRef(reference) => {
                ledger.insert_held(origin, reference.offset, &reference.held)
            }
            Statement::Delta(delta) => {
                let checked = run.cache.as_ref().map(|cache| cache.lock());
                checked.and_then(|c| ledger.insert_checked(delta, &c.segments))
            }
        };
        let inserted = match known {
            Some(inserted) => inserted,
            None => {
                let id = self.state.roster().id(origin);
                let id = id.expect("the roster is as long as the height's");
                self.stats.signatures += 1;
                let context = run.rules.context(height);
                let inserted = ledger.insert(&context, id, statement.into_delta())?;
                if let (Some(cache), Inserted::Extended(_)) = (&run.cache, &inserted) {
                    ledger.share(height, origin, &mut cache.lock().segments);
                }
                inserted
            }
        };
        let mut records = 0;
        match inserted {
            Inserted::Extended(_) => {
                self.stats.statements += 1;
                let limits = settings.limits;
                let segment = ledger.segment(origin).expect("just extended");
                let all = segment.records(limits);
                let news = &segment.bytes[before.min(all)..all];
                records =
                    news.iter().filter(|&&byte| Some(byte) != run.rules.shape.abstention).count()
                        as u64;
                // The report comes after the rounds, and is left out.
                let counts = segment.counts.iter().take(limits.rounds);
                let mut end = 0;
                for (round, &count) in (run.rules.first_round(height)..).zip(counts) {
                    end += usize::from(count);
                    if end > before && count > 0 {
                        changed(round);
                    }
                }
            }
            Inserted::Duplicate(records) => self.stats.duplicates += records as u64,
            Inserted::NeedsWhole => return Ok(Taken::NeedsWhole),
            Inserted::Equivocation => {}
        }
        Ok(self.held(origin, records, inserted == Inserted::Equivocation))
    }

    /// A fast path for nodes of one process, if a segment has only a few new records. Returns `None` in all other cases, and
    /// then nothing was changed.
    fn take_recent(
        &mut self,
        reference: &SegmentRef,
        changed: &mut impl FnMut(u64),
    ) -> Option<Taken> {
        let (rules, height, origin) = (&self.run.rules, reference.height, reference.origin);
        if self.state.is_excluded(origin, height) {
            return None;
        }
        let (first, state) = (rules.first_round(height), &mut *self.height);
        let before = state.ledger.len_of(origin);
        let rounds = state.settings.limits.rounds;
        // The report comes after the rounds, and is left out.
        let recent = reference.held.recent(before)?.filter(|&(within, _)| within < rounds);
        let inserted = state.ledger.insert_held(origin, reference.offset, &reference.held);
        if !matches!(inserted, Some(Inserted::Extended(_))) {
            return None;
        }
        self.stats.statements += 1;
        let (mut last, mut records) = (None, 0);
        for (within, byte) in recent {
            records += u64::from(Some(byte) != rules.shape.abstention);
            if last != Some(within) {
                changed(first + within as u64);
            }
            last = Some(within);
        }
        Some(self.held(origin, records, false))
    }

    fn held(&mut self, origin: Origin, records: u64, is_equivocation: bool) -> Taken {
        self.stats.accepted += records;
        self.stats.accepted_bytes += records * size_of::<u8>() as u64;
        Taken::Held { len: self.height.ledger.len_of(origin) as u32, records, is_equivocation }
    }

    /// Takes a proof that a member contradicted itself. Returns whether it is new.
    pub(in crate::protocol) fn take_evidence(
        &mut self,
        evidence: Evidence,
    ) -> Result<bool, InsertError> {
        let (origin, context) = (Origin(evidence.origin), self.run.rules.context(evidence.height));
        let id = self.state.roster().id(origin);
        let Some(id) = id.filter(|_| self.state.has_member(origin, &self.height.settings)) else {
            return Err(InsertError::UnknownOrigin(evidence.origin));
        };
        self.stats.signatures += 2;
        self.height.ledger.insert_evidence(&context, id, evidence)
    }

    /// Adds this node's own signed records.
    pub(in crate::protocol) fn set_own(&mut self, origin: Origin, segment: Segment) {
        let HeightState { settings, ledger, .. } = &mut *self.height;
        ledger.set_own(origin, segment);
        if let Some(cache) = &self.run.cache {
            ledger.share(settings.height, origin, &mut cache.lock().segments);
        }
    }

    /// Notes that this node adds no more records.
    pub(in crate::protocol) fn set_complete(&mut self, now: Time) {
        self.height.complete_at = Some(now);
    }

    /// Takes this node's own segment from a neighbor, if it is longer than the held one.
    pub(in crate::protocol) fn take_own(
        &mut self,
        delta: SegmentDelta,
    ) -> Result<Inserted, InsertError> {
        let ledger = &mut self.height.ledger;
        if delta.offset as usize + delta.bytes.len() <= ledger.len_of(Origin(delta.origin)) {
            return Ok(Inserted::Duplicate(0));
        }
        ledger.insert(&self.run.rules.context(delta.height), &self.run.me, delta)
    }

    /// Takes a request to change members or voters. Returns `false` if it is forged.
    pub(in crate::protocol) fn take_control(&mut self, control: Control) -> bool {
        let HeightState { settings, controls, .. } = &mut *self.height;
        let is_known = controls.contains_key(&control.key());
        let is_stranger =
            |control: &Control| matches!(control, Control::Join { invitation: None, .. });
        // An invited node takes the place of a stranger.
        let has_room = controls.len() < CONTROLS_MAX
            || (!is_stranger(&control) && controls.values().any(is_stranger));
        let (roster, voters) = (self.state.roster(), self.state.voters());
        let says_something = match &control {
            Control::Hand { id, to, .. } if id == to => {
                roster.origin(id).is_some_and(|origin| voters.may_withdraw(origin))
            }
            Control::Leave { id, .. } | Control::Hand { id, .. } => {
                roster.origin(id).is_some_and(|origin| voters.is_elector(origin))
            }
            Control::Join { id, .. } => roster.origin(id).is_none() && !voters.is_revoked(id),
            Control::Revoke(revocation) => !voters.is_revoked(&revocation.key),
        };
        if is_known || !has_room || !says_something {
            return true;
        }
        // Signatures of the request, of the ticket, and of the ticket's use.
        self.stats.signatures += 3;
        if !self.run.rules.is_wish(settings.height, &control) {
            return false;
        }
        if controls.len() >= CONTROLS_MAX {
            let stranger = controls.iter().find(|(_, control)| is_stranger(control));
            if let Some(key) = stranger.map(|(key, _)| *key) {
                controls.remove(&key);
            }
        }
        controls.insert(control.key(), control);
        true
    }

    /// Takes voters' ballots. `heard` is called for each of them. Returns `false` if one is not signed by its voter.
    pub(in crate::protocol) fn take_ballots(
        &mut self,
        Ballots { height, view, kind, signatures }: Ballots,
        are_checked: bool,
        mut heard: impl FnMut(HeardBallot),
    ) -> bool {
        let (rules, chain) = (&self.run.rules, self.state.chain());
        let question = Question { run: &rules.genesis_id, height: Height(height), chain: &chain };
        let (voters, agreement) = (self.state.voters().voting().len(), &mut self.height.agreement);
        for (origin, signature) in signatures.into_iter().take(voters) {
            let Some(decision) = agreement.decision() else { break };
            let (origin, ballot) = (Origin(origin), Ballot { view, kind, signature });
            if let Some(place) = decision.find(origin, &ballot) {
                heard(HeardBallot { place: Some(place), is_new: false });
                continue;
            }
            let Some(id) = self.state.roster().id(origin) else { return false };
            self.stats.statements += 1;
            self.stats.signatures += u64::from(!are_checked);
            if !are_checked && !question.is_signed(rules.scheme, id, &ballot) {
                return false;
            }
            if *id == self.run.me && !decision.remembers(&ballot) {
                // The ballot is from before a restart. There may be more that this node does not remember.
                if voters == 1 {
                    // Nobody else can end this decision. A height that it ended before would come as history.
                    continue;
                }
                agreement.is_mute = true;
            }
            match agreement.hear(origin, ballot) {
                Some(Heard::At(place)) => heard(HeardBallot { place: Some(place), is_new: true }),
                Some(Heard::Early) => heard(HeardBallot { place: None, is_new: false }),
                Some(Heard::Stranger) => return false,
                Some(Heard::Spare) | None => {}
            }
        }
        true
    }

    /// Takes a proposal that ballots may name. Returns its place in the decision, if it is kept.
    pub(in crate::protocol) fn take_proposal(&mut self, proposal: Arc<Proposal>) -> Option<usize> {
        let HeightState { agreement, ledger, .. } = &mut *self.height;
        proposal.is_well_formed(ledger.roster_len()).then(|| agreement.learn(proposal))?
    }

    /// Remembers a proposal that this node voted for.
    pub(in crate::protocol) fn restore_backed(
        &mut self,
        proposal: Arc<Proposal>,
        segments: Vec<(Origin, Arc<StoredSegment>)>,
        evidence: Vec<Evidence>,
    ) -> Result<(), Offence> {
        let HeightState { settings, ledger, agreement, .. } = &mut *self.height;
        if agreement.decision().is_none() {
            return Ok(());
        }
        let height = settings.height;
        if segments.iter().any(|(_, stored)| !stored.segment().fits(settings.limits)) {
            let problem = format!("a segment of height {height} that was voted for is malformed");
            return Err(Offence::InvalidStatement(problem));
        }
        for (origin, segment) in segments {
            if origin.index() < ledger.roster_len() {
                ledger.set_certified(origin, Some(segment.segment().clone()));
            }
        }
        for evidence in evidence {
            ledger.restore_evidence(evidence);
        }
        if proposal.is_held(ledger) && proposal.fits(ledger) {
            agreement.back(proposal.digest(), proposal, ledger.clone());
        }
        Ok(())
    }

    /// Remembers a ballot of this node.
    pub(in crate::protocol) fn restore_said(&mut self, ballot: Ballot) {
        let me = self.state.roster().origin(&self.run.me);
        if me.is_some_and(|me| self.height.agreement.remember(me, ballot)) {
            self.height.complete_at = Some(Time::ZERO);
        }
    }

    /// Remembers ballots of other voters.
    pub(in crate::protocol) fn restore_heard(&mut self, ballots: Vec<(Origin, Ballot)>) {
        ballots
            .into_iter()
            .for_each(|(voter, ballot)| _ = self.height.agreement.hear(voter, ballot));
    }

    /// Remembers a signed segment of this node. Returns `false` if it does not continue the one before.
    pub(in crate::protocol) fn restore_own(&mut self, segment: &Segment) -> bool {
        let HeightState { settings, ledger, .. } = &mut *self.height;
        let me = self.state.roster().origin(&self.run.me);
        let Some(origin) = me.filter(|origin| origin.index() < settings.roster_len) else {
            return false;
        };
        // This program never writes a segment that contradicts an earlier one. In such a log, the first one counts.
        let grows =
            |held: &Segment| !held.contradicts(segment) && held.bytes.len() <= segment.bytes.len();
        if !segment.fits(settings.limits) || !ledger.segment(origin).is_none_or(grows) {
            return false;
        }
        ledger.set_own(origin, segment.clone());
        true
    }
}
