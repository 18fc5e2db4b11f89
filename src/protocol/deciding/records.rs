//! Records that come from neighbors.

use super::super::Rules;
use super::super::run::Run;
use super::Deciding;
use crate::base::id::Origin;
use crate::consensus::ledger::{
    Evidence, InsertError, Inserted, Segment, SegmentDelta, SegmentRef,
};
use crate::subspace::lb8;

/// A neighbor's statement about an origin's segment.
pub(in crate::protocol) enum Statement {
    Delta(SegmentDelta),
    SegmentRef(SegmentRef),
}

/// What a statement changed.
pub(in crate::protocol) enum Taken {
    /// It is about a height that is not open here. The neighbor may be ahead or behind.
    Nothing,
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

impl Deciding {
    /// Takes another member's segment. `changed` is called for each round that has new records.
    pub(in crate::protocol) fn take_segment(
        &mut self,
        run: &Run,
        statement: Statement,
        mut changed: impl FnMut(u64),
    ) -> Result<Taken, InsertError> {
        if let Statement::SegmentRef(reference) = &statement
            && let Some(taken) = self.take_recent(&run.rules, reference, &mut changed)
        {
            return Ok(taken);
        }
        let (height, origin) = statement.subject();
        let is_open = self.open().contains(&height);
        let Some(state) = self.heights.get_mut(&height).filter(|_| is_open) else {
            return Ok(Taken::Nothing);
        };
        if !self.state.has_member(origin, &state.settings) {
            return Err(InsertError::UnknownOrigin(origin.0));
        }
        let before = state.ledger.len_of(origin);
        let known = match &statement {
            Statement::SegmentRef(reference) => {
                state.ledger.insert_held(origin, reference.offset, &reference.held)
            }
            Statement::Delta(delta) => {
                let checked = run.cache.as_ref().map(|cache| cache.lock());
                checked.and_then(|c| state.ledger.insert_checked(delta, &c.segments))
            }
        };
        let inserted = match known {
            Some(inserted) => inserted,
            None => {
                let id = self.state.roster().id(origin);
                let id = id.expect("the roster is as long as the height's");
                self.stats.signatures += 1;
                let context = run.rules.context(height);
                let inserted = state.ledger.insert(&context, id, statement.into_delta())?;
                if let (Some(cache), Inserted::Extended(_)) = (&run.cache, &inserted) {
                    state.ledger.share(height, origin, &mut cache.lock().segments);
                }
                inserted
            }
        };
        let mut records = 0;
        match inserted {
            Inserted::Extended(_) => {
                let limits = state.settings.limits;
                let segment = state.ledger.segment(origin).expect("just extended");
                let all = segment.records(limits);
                let news = &segment.bytes[before.min(all)..all];
                records = news.iter().filter(|&&byte| byte != lb8::ABSTAIN).count() as u64;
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
        self.stats.accepted += records;
        self.stats.accepted_bytes += records * size_of::<u8>() as u64;
        let len = self.heights[&height].ledger.len_of(origin) as u32;
        let is_equivocation = inserted == Inserted::Equivocation;
        Ok(Taken::Held { len, records, is_equivocation })
    }

    /// A fast path for nodes of one process, if a segment has only a few new records. Returns `None` in all other cases, and
    /// then nothing was changed.
    fn take_recent(
        &mut self,
        rules: &Rules,
        reference: &SegmentRef,
        changed: &mut impl FnMut(u64),
    ) -> Option<Taken> {
        let (height, origin) = (reference.height, reference.origin);
        if !self.open().contains(&height) || self.state.is_excluded(origin, height) {
            return None;
        }
        let first = rules.first_round(height);
        let state = self.heights.get_mut(&height)?;
        let before = state.ledger.len_of(origin);
        let rounds = state.settings.limits.rounds;
        // The report comes after the rounds, and is left out.
        let recent = reference.held.recent(before)?.filter(|&(within, _)| within < rounds);
        let inserted = state.ledger.insert_held(origin, reference.offset, &reference.held);
        if !matches!(inserted, Some(Inserted::Extended(_))) {
            return None;
        }
        let len = state.ledger.len_of(origin) as u32;
        let (mut last, mut records) = (None, 0);
        for (within, byte) in recent {
            records += u64::from(byte != lb8::ABSTAIN);
            if last != Some(within) {
                changed(first + within as u64);
            }
            last = Some(within);
        }
        self.stats.accepted += records;
        self.stats.accepted_bytes += records * size_of::<u8>() as u64;
        Some(Taken::Held { len, records, is_equivocation: false })
    }

    /// Takes a proof that a member contradicted itself. Returns whether it is new.
    pub(in crate::protocol) fn take_evidence(
        &mut self,
        rules: &Rules,
        evidence: Evidence,
    ) -> Result<Option<bool>, InsertError> {
        let (height, origin) = (evidence.height, Origin(evidence.origin));
        let is_open = self.open().contains(&height);
        let Some(state) = self.heights.get_mut(&height).filter(|_| is_open) else {
            return Ok(None);
        };
        let id = self.state.roster().id(origin);
        let Some(id) = id.filter(|_| self.state.has_member(origin, &state.settings)) else {
            return Err(InsertError::UnknownOrigin(evidence.origin));
        };
        self.stats.signatures += 2;
        state.ledger.insert_evidence(&rules.context(height), id, evidence).map(Some)
    }

    /// Adds this node's own signed records.
    pub(in crate::protocol) fn set_own(
        &mut self,
        run: &Run,
        height: u64,
        origin: Origin,
        segment: Segment,
    ) {
        let Some(state) = self.heights.get_mut(&height) else { return };
        state.ledger.set_own(origin, segment);
        if let Some(cache) = &run.cache {
            state.ledger.share(height, origin, &mut cache.lock().segments);
        }
    }

    /// Takes this node's own segment from a neighbor, if it is longer than the held one.
    pub(in crate::protocol) fn take_own(
        &mut self,
        run: &Run,
        delta: SegmentDelta,
    ) -> Result<Inserted, InsertError> {
        let nothing = Ok(Inserted::Duplicate(0));
        let (height, origin) = (delta.height, Origin(delta.origin));
        let is_open = self.open().contains(&height);
        let Some(state) = self.heights.get_mut(&height).filter(|_| is_open) else {
            return nothing;
        };
        if delta.offset as usize + delta.bytes.len() <= state.ledger.len_of(origin) {
            return nothing;
        }
        state.ledger.insert(&run.rules.context(height), &run.me, delta)
    }
}
