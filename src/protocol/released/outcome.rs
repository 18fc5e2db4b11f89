//! The bytes of an outcome in protocols 15 to 25, which voters have signed in snapshots and verdicts.
//!
//! The layout is that of protocol 15. Later protocols have put *sections* before its sum of squares. Each begins with a negative number,
//! which no such sum is. Nothing outside this file knows that.

use std::sync::Arc;

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

use super::habit::Habit;
use crate::aggregation::Reputation;
use crate::base::codec;
use crate::base::id::Origin;
use crate::protocol::agreed::height::{HeightOutcome, MethodOutcome};
use crate::protocol::agreed::projected::{DefenseOutcome, EstimatorOutcome, ProjectedOutcome};
use crate::run::manifest::{Manifest, PROTOCOL_VERSION};
use crate::sparse::fragment::Fragment;
use crate::sparse::outcome::SparseOutcome;
use crate::sparse::plan::Plan;
use crate::sparse::progress::Stage;
use crate::spsa::committee::Committee;
use crate::spsa::monna::bound::Momenta;
use crate::spsa::outcome::SpsaOutcome;
use crate::spsa::size::RoundSize;
use crate::subspace::audit::{Sample, Watch};
use crate::subspace::black_box::Search;
use crate::subspace::learning_rate::Lengths;
use crate::subspace::outcome::{BlackBoxOutcome, SubspaceOutcome};
use crate::subspace::pace::Pace;

/// The section of runs with local steps.
const LOCAL_STEPS: f64 = -1.0;

/// The section of runs that can end early.
const STOPPING: f64 = -2.0;

/// The section of runs with a guard, or with additional audits.
const HARDENED: f64 = -3.0;

/// The section of the sparse method. The fields of protocol 15 are blank then, except for a quota of 1 for each member that was present.
const SPARSE: f64 = -4.0;

/// The section of runs with references. With the sparse method, it ends with the fields that protocol 20 lacks.
const REFERENCES: f64 = -5.0;

/// The section with the members' credits.
const CREDITS: f64 = -6.0;

/// The section with what the sparse method remembers of its members, from protocol 22 on.
const MEMBERS: f64 = -7.0;

/// The section with the calls of a black box.
const CALLS: f64 = -8.0;

/// The section with the search of a black box whose probes adapt.
const SEARCH: f64 = -9.0;

/// The section with the size of SPSA's rounds.
const ROUND_SIZE: f64 = -10.0;

/// The section with the members that ratings have rejected.
const REJECTED: f64 = -11.0;

/// The section with the members' weights and momenta, from protocol 25 on.
const MOMENTA: f64 = -12.0;

/// The section with the committee, from protocol 25 on.
const COMMITTEE: f64 = -13.0;

/// The fields of the sparse method that protocol 20 has. All its records are references.
struct Sparse20<T>(T);

/// The fields of a plan that protocol 20 has. Its members send the whole model, and wait.
struct Plan20(Plan);

impl Encode for Plan20 {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let Plan { first_step, steps, group_log2, decay, timing, is_too_slow, .. } = self.0;
        (first_step, steps, group_log2, decay, timing, is_too_slow).encode(encoder)
    }
}

impl<Context> Decode<Context> for Plan20 {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (first_step, steps, group_log2, decay, timing, is_too_slow) = Decode::decode(decoder)?;
        let (fragment, ahead) = (Fragment::WHOLE, 0);
        Ok(Plan20(Plan {
            first_step,
            steps,
            group_log2,
            decay,
            timing,
            is_too_slow,
            fragment,
            ahead,
        }))
    }
}

impl Encode for Sparse20<&SparseOutcome> {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let SparseOutcome { plan, next, counted, norms, gain, is_robust, trust, .. } = self.0;
        (Plan20(*plan), Plan20(*next), counted, norms, gain, is_robust, trust).encode(encoder)
    }
}

impl<Context> Decode<Context> for Sparse20<SparseOutcome> {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (Plan20(plan), Plan20(next), counted, norms, gain, is_robust, trust): (
            _,
            _,
            Vec<_>,
            _,
            _,
            _,
            _,
        ) = Decode::decode(decoder)?;
        let (references, members) = (counted.len() as u8, Vec::new());
        Ok(Sparse20(SparseOutcome {
            plan,
            next,
            counted,
            norms,
            gain,
            is_robust,
            trust,
            references,
            members,
            outlook: None,
            stage: Stage::Training,
        }))
    }
}

impl HeightOutcome {
    /// The bytes that stand for a round of the sparse method in the chain digest, before protocol 22.
    pub(in crate::protocol) fn sparse_bytes(&self) -> Vec<u8> {
        match &self.attendance {
            None => codec::encode(&Sparse20(self.sparse())),
            Some(attendance) => {
                let own = self.sparse();
                let first = (
                    own.plan,
                    own.next,
                    &own.counted,
                    &own.norms,
                    own.gain,
                    own.is_robust,
                    &own.trust,
                );
                codec::encode(&(
                    first,
                    own.references,
                    &self.habits,
                    own.outlook,
                    own.stage,
                    attendance,
                ))
            }
        }
    }
}

/// An outcome in this layout.
#[derive(Debug, PartialEq)]
pub(super) struct Released<T>(pub(super) T);

impl HeightOutcome {
    /// Its bytes as the verdict on a height of a run.
    pub(in crate::protocol) fn verdict(&self, manifest: &Manifest) -> Vec<u8> {
        if manifest.version < PROTOCOL_VERSION {
            codec::encode(&Released(self))
        } else {
            codec::encode(self)
        }
    }

    /// The outcome in a verdict of at most `LEN_MAX` bytes.
    pub(in crate::protocol) fn of_verdict<const LEN_MAX: usize>(
        manifest: &Manifest,
        verdict: &[u8],
    ) -> Option<HeightOutcome> {
        if manifest.version < PROTOCOL_VERSION {
            Some(codec::decode::<Released<HeightOutcome>, LEN_MAX>(verdict).ok()?.0)
        } else {
            codec::decode::<HeightOutcome, LEN_MAX>(verdict).ok()
        }
    }
}

/// The fields of all estimators and defenses, side by side.
#[derive(Default, PartialEq)]
struct Flat {
    quotas: Vec<u32>,
    exponent_next: i32,
    lengths: Lengths,
    pace: Pace,
    audits: Vec<Sample>,
    watch: Watch,
    reputation: Reputation,
    calls: u64,
    search: Option<Arc<Search>>,
    size_next: Option<RoundSize>,
    rejected: Vec<Origin>,
    weights: Vec<f32>,
    momenta: Option<Arc<Momenta>>,
    committee: Option<Committee>,
}

impl From<ProjectedOutcome> for Flat {
    fn from(outcome: ProjectedOutcome) -> Flat {
        let ProjectedOutcome { quotas, exponent_next, lengths, audits, watch, estimator, defense } =
            outcome;
        let DefenseOutcome { reputation, rejected, weights, momenta, .. } = defense;
        let SubspaceOutcome { pace } = estimator.subspace().cloned().unwrap_or_default();
        let BlackBoxOutcome { calls, search } = estimator.black_box().cloned().unwrap_or_default();
        let SpsaOutcome { size_next, committee } = estimator.spsa().cloned().unwrap_or_default();
        Flat {
            quotas,
            exponent_next,
            lengths,
            pace,
            audits,
            watch,
            reputation,
            calls,
            search,
            size_next,
            rejected,
            weights,
            momenta,
            committee,
        }
    }
}

impl From<Flat> for ProjectedOutcome {
    fn from(flat: Flat) -> ProjectedOutcome {
        let Flat {
            quotas,
            exponent_next,
            lengths,
            pace,
            audits,
            watch,
            reputation,
            calls,
            search,
            size_next,
            rejected,
            weights,
            momenta,
            committee,
        } = flat;
        let estimator = if size_next.is_some() || committee.is_some() {
            EstimatorOutcome::Spsa(SpsaOutcome { size_next, committee })
        } else if calls > 0 || search.is_some() {
            EstimatorOutcome::BlackBox(BlackBoxOutcome { calls, search })
        } else if pace != Pace::default() {
            EstimatorOutcome::Subspace(SubspaceOutcome { pace })
        } else {
            EstimatorOutcome::Nothing
        };
        let defense =
            DefenseOutcome { reputation, rejected, weights, momenta, ..DefenseOutcome::default() };
        ProjectedOutcome { quotas, exponent_next, lengths, audits, watch, estimator, defense }
    }
}

fn blank(present: &[bool]) -> Flat {
    Flat { quotas: present.iter().map(|is| u32::from(*is)).collect(), ..Flat::default() }
}

impl Encode for Released<&HeightOutcome> {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let outcome = self.0;
        let (first, sparse) = match &outcome.method {
            MethodOutcome::Projected(own) => (Flat::from(own.clone()), None),
            MethodOutcome::Sparse(own) => (blank(&outcome.present), Some(own)),
            MethodOutcome::Search(_) => return Err(EncodeError::Other("no release had a search")),
        };
        (outcome.height, &first.quotas, first.exponent_next, outcome.learning_rate_next)
            .encode(encoder)?;
        if first.pace != Pace::default() {
            (LOCAL_STEPS, &first.pace, first.lengths.unscaled).encode(encoder)?;
        }
        if let Some(stopping) = &outcome.stopping {
            (STOPPING, stopping).encode(encoder)?;
        }
        if outcome.guard.is_some() || first.watch != Watch::default() {
            (HARDENED, &outcome.guard, &first.watch).encode(encoder)?;
        }
        if let Some(sparse) = sparse {
            (SPARSE, Sparse20(sparse)).encode(encoder)?;
        }
        if let Some(attendance) = &outcome.attendance {
            (REFERENCES, attendance).encode(encoder)?;
            if let Some(SparseOutcome { plan, next, references, outlook, stage, .. }) = sparse {
                (
                    plan.fragment,
                    plan.ahead,
                    next.fragment,
                    next.ahead,
                    references,
                    &outcome.habits,
                    outlook,
                    stage,
                )
                    .encode(encoder)?;
            }
        }
        if !outcome.credits.is_empty() {
            (CREDITS, &outcome.credits).encode(encoder)?;
        }
        if let Some(own) = sparse.filter(|own| outcome.habits.is_empty() && !own.members.is_empty())
        {
            (MEMBERS, &own.members).encode(encoder)?;
        }
        if first.calls > 0 {
            (CALLS, first.calls).encode(encoder)?;
        }
        if let Some(search) = &first.search {
            (SEARCH, search).encode(encoder)?;
        }
        if let Some(size) = first.size_next {
            (ROUND_SIZE, size).encode(encoder)?;
        }
        if !first.rejected.is_empty() {
            (REJECTED, &first.rejected).encode(encoder)?;
        }
        if !first.weights.is_empty() {
            (MOMENTA, &first.weights, &first.momenta).encode(encoder)?;
        }
        if first.committee.is_some() {
            (COMMITTEE, &first.committee).encode(encoder)?;
        }
        (first.lengths.squares, &first.audits, &outcome.distrusted, &first.reputation)
            .encode(encoder)
    }
}

impl<Context> Decode<Context> for Released<HeightOutcome> {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (mut first, mut stopping, mut guard, mut sparse) = (Flat::default(), None, None, None);
        let (height, learning_rate_next, distrusted);
        let mut next: f64;
        (height, first.quotas, first.exponent_next, learning_rate_next, next) =
            Decode::decode(decoder)?;
        if next == LOCAL_STEPS {
            (first.pace, first.lengths.unscaled, next) = Decode::decode(decoder)?;
        }
        if next == STOPPING {
            (stopping, next) = (Some(Decode::decode(decoder)?), Decode::decode(decoder)?);
        }
        if next == HARDENED {
            (guard, first.watch, next) = Decode::decode(decoder)?;
        }
        if next == SPARSE {
            let Sparse20(own) = Decode::decode(decoder)?;
            (sparse, next) = (Some(own), Decode::decode(decoder)?);
        }
        let attendance = (next == REFERENCES).then(|| Decode::decode(decoder)).transpose()?;
        let mut habits: Vec<Habit> = Vec::new();
        if attendance.is_some() {
            if let Some(SparseOutcome { plan, next, references, outlook, stage, members, .. }) =
                &mut sparse
            {
                (
                    plan.fragment,
                    plan.ahead,
                    next.fragment,
                    next.ahead,
                    *references,
                    habits,
                    *outlook,
                    *stage,
                ) = Decode::decode(decoder)?;
                *members = habits.iter().map(Habit::state).collect();
            }
            next = Decode::decode(decoder)?;
        }
        let mut credits = Vec::new();
        if next == CREDITS {
            (credits, next) = Decode::decode(decoder)?;
        }
        if let Some(own) = sparse.as_mut().filter(|_| next == MEMBERS && habits.is_empty()) {
            (own.members, next) = Decode::decode(decoder)?;
        }
        if next == CALLS {
            (first.calls, next) = Decode::decode(decoder)?;
        }
        if next == SEARCH {
            (first.search, next) = (Some(Decode::decode(decoder)?), Decode::decode(decoder)?);
        }
        if next == ROUND_SIZE {
            first.size_next = Some(Decode::decode(decoder)?);
            next = Decode::decode(decoder)?;
        }
        if next == REJECTED {
            (first.rejected, next) = Decode::decode(decoder)?;
        }
        if next == MOMENTA {
            (first.weights, first.momenta, next) = Decode::decode(decoder)?;
        }
        if next == COMMITTEE {
            (first.committee, next) = Decode::decode(decoder)?;
        }
        first.lengths.squares = next;
        (first.audits, distrusted, first.reputation) = Decode::decode(decoder)?;
        let present = Vec::from_iter(first.quotas.iter().map(|quota| *quota > 0));
        let method = match sparse {
            None => MethodOutcome::Projected(first.into()),
            Some(sparse) if first == blank(&present) => MethodOutcome::Sparse(sparse),
            Some(_) => return Err(DecodeError::Other("an outcome has parts of two methods")),
        };
        Ok(Released(HeightOutcome {
            height,
            present,
            learning_rate_next,
            stopping,
            guard,
            distrusted,
            attendance,
            credits,
            habits,
            method,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::guard::Guard;
    use crate::run::manifest::Subspace;

    fn outcome(lengths: Lengths, pace: Pace) -> HeightOutcome {
        let quotas = vec![5, 0];
        let own = Flat { quotas, exponent_next: -2, lengths, pace, ..Default::default() };
        HeightOutcome {
            height: 3,
            present: vec![true, false],
            learning_rate_next: 0.5,
            stopping: None,
            guard: None,
            distrusted: vec![Origin(1)],
            attendance: None,
            credits: Vec::new(),
            habits: Vec::new(),
            method: MethodOutcome::Projected(own.into()),
        }
    }

    /// Voters of runs without local steps have signed these bytes.
    #[test]
    fn an_outcome_without_local_steps_is_its_fields_in_order() {
        let old = outcome(Lengths { squares: 2.5, unscaled: 0.0 }, Pace::default());
        let expected =
            [&[3, 2, 5, 0, 3][..], &0.5f64.to_le_bytes(), &2.5f64.to_le_bytes(), &[0, 1, 1, 0]];
        assert_eq!(codec::encode(&Released(&old)), expected.concat());
        assert_eq!(
            codec::decode::<Released<HeightOutcome>, 256>(&codec::encode(&Released(&old))),
            Ok(Released(old))
        );
    }

    #[test]
    fn an_outcome_with_local_steps_comes_back_whole() {
        let lengths = Lengths { squares: 2.5, unscaled: 0.25 };
        let new = outcome(
            lengths,
            Pace::first(&Manifest {
                subspace: Subspace { local_steps: 20, ..Subspace::default() },
                ..Manifest::template()
            }),
        );
        let guarded =
            HeightOutcome { guard: Some(Guard::default().next(3, 0.5, 1.0, 1.0)), ..new.clone() };
        let credits = vec![crate::run::credit::Credit { steps: 7, left_out: 1 }];
        let of_black_box = Flat { quotas: vec![5, 0], calls: 9, ..Flat::default() };
        let method = MethodOutcome::Projected(of_black_box.into());
        for new in [HeightOutcome { credits, method, ..new.clone() }, new, guarded] {
            assert_eq!(
                codec::decode::<Released<HeightOutcome>, 512>(&codec::encode(&Released(&new))),
                Ok(Released(new))
            );
        }
    }
}
