//! What a certified height means for later ones.

use std::sync::Arc;

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode, impl_borrow_decode};

use super::super::rules::Rules;
use super::sparse::SparseOutcome;
use super::{Certified, HeightSettings, RunState};
use crate::aggregation::Reputation;
use crate::base::id::Origin;
use crate::consensus::ledger::Ledger;
use crate::run::guard::{self, Guard, Rollback};
use crate::run::stopping::{self, Stopping};
use crate::subspace::audit::{Sample, Watch};
use crate::subspace::lb8;
use crate::subspace::learning_rate::{self, Lengths};
use crate::subspace::pace::{self, Pace};
use crate::subspace::round::RoundUpdate;

/// Bounds of the learning rate, as in the manifest.
const STEP_MIN: f64 = 1.0 / (1 << 24) as f64;
const STEP_MAX: f64 = 256.0;

/// What later heights need to know of a certified one.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct HeightOutcome {
    pub(super) height: u64,
    /// The usual number of records of each origin in a round. It is zero for an origin without records in the whole
    /// height.
    pub(super) quotas: Vec<u32>,
    /// The learning rate of the height after next.
    pub(super) step_next: f64,
    /// When the run ends, if that can be early.
    pub(super) stopping: Option<Stopping>,
    /// What is known about divergence, if the run watches for it.
    pub(super) guard: Option<Guard>,
    /// Members that are suspected after the audits up to this height. Their records of the height after next have no weight. With
    /// the sparse method, these are the members that MoNNA has left out of this height.
    pub(super) suspected: Vec<Origin>,
    pub(super) subspace: SubspaceOutcome,
    pub(super) sparse: Option<SparseOutcome>,
}

/// The subspace method's part of a [`HeightOutcome`].
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct SubspaceOutcome {
    pub(super) exponent_next: i32,
    /// The lengths of all updates up to this height. They tell how far the updates would lead by chance.
    pub(super) lengths: Lengths,
    /// The numbers of local steps in the height after next.
    pub(super) pace: Pace,
    /// What the audits in this height found.
    pub(super) audits: Vec<Sample>,
    /// The additional audits of the height after next.
    pub(super) watch: Watch,
    /// How members agreed with each other in all rounds up to this height, if the aggregation rule compares them.
    pub(super) reputation: Reputation,
}

/// What follows from the loss and the time that members have reported in a height.
pub(super) struct Watched {
    pub(super) stopping: Stopping,
    pub(super) guard: Option<Guard>,
    /// The rollback that undoes the height.
    pub(super) rollback: Option<Rollback>,
    /// The highest learning rate of the height after next.
    pub(super) step_max: f64,
}

impl RunState {
    /// Follows the median report of a height. Its rounds had the first number of local steps, and later ones have the second.
    pub(super) fn watch_loss(
        &self,
        rules: &Rules,
        height: u64,
        report: stopping::Report,
        steps: [u16; 2],
    ) -> Watched {
        let manifest = &rules.manifest;
        let guard = manifest.guard.then(|| {
            let rates =
                (height.saturating_sub(2)..height + 2).map(|height| self.step_of(manifest, height));
            let adjusts = manifest.subspace.step_auto && manifest.has_local_steps();
            let least = guard::least_step(self.step_of(manifest, 0), adjusts);
            let before =
                self.guard().cloned().unwrap_or_default().within(height, manifest.reach()[0]);
            before.next(height, report.loss, rates.fold(STEP_MAX, f64::min), least)
        });
        let rollback = guard.as_ref().and_then(|guard| guard.undoing(height));
        let (before, loss) = match rollback {
            Some(rollback) => (self.stopping(manifest).rolled_back(&rollback), f32::NAN),
            None => (self.stopping(manifest), report.loss),
        };
        Watched {
            stopping: before.next(
                manifest,
                height,
                stopping::Report { loss, ..report },
                steps[0],
                steps[1],
            ),
            step_max: guard.as_ref().map_or(STEP_MAX, |guard| guard.step_max().max(STEP_MIN)),
            guard,
            rollback,
        }
    }

    /// What the members' reports say together, if `faulty` of them may lie.
    pub(super) fn agreed_report(
        &self,
        rules: &Rules,
        reports: &[stopping::Report],
        faulty: usize,
    ) -> stopping::Report {
        let mut report = stopping::Report::median(reports, faulty);
        if rules.manifest.has_own_rows() {
            let lowest = self.guard().and_then(Guard::lowest);
            report.loss = crate::run::relative_loss::loss(lowest, reports, report.loss);
        }
        report
    }
}

impl HeightOutcome {
    /// Derives everything but what follows from the audits. The scale follows the median rule, and changes by at most two octaves.
    pub(super) fn new(state: &RunState, rules: &Rules, certified: &Certified<'_>) -> HeightOutcome {
        let records = &certified.records;
        let settings = records.settings;
        let mut counts: Vec<Vec<u32>> = vec![Vec::new(); settings.roster_len];
        let mut magnitudes = Vec::new();
        let has_weight = |origin: Origin| certified.has_weight(rules, origin);
        for within in 0..rules.manifest.rounds_per_height as usize {
            let mut assignments = records.assignments(within);
            assignments.retain(has_weight);
            magnitudes.extend(assignments.values());
            for (origin, part) in records.parts(within) {
                let records = part.iter().filter(|&&byte| byte != lb8::ABSTAIN).count();
                counts[origin.index()].push(records as u32);
            }
        }
        let scale = lb8::scale_exponent(&mut magnitudes).unwrap_or(settings.exponent);
        let add = |sum, (round, update): &(u64, Arc<RoundUpdate>)| {
            with_update(sum, rules, settings.step_in(*round), update)
        };
        let pace = next_pace(rules, records.ledger);
        let reports: Vec<&[u8]> = records.reports(has_weight).collect();
        let report = median_report(state, rules, &reports);
        let Watched { stopping, guard, rollback, step_max } =
            state.watch_loss(rules, settings.height, report, [settings.pace.usual, pace.usual]);
        HeightOutcome {
            height: settings.height,
            quotas: counts.into_iter().map(quota).collect(),
            step_next: match rollback {
                Some(_) => step_max,
                None => next_step(state, rules, settings, &reports).min(step_max),
            },
            stopping: rules.manifest.may_stop_early().then_some(stopping),
            guard,
            suspected: Vec::new(),
            subspace: SubspaceOutcome {
                exponent_next: scale
                    .clamp(settings.exponent - 2, settings.exponent + 2)
                    .clamp(-60, 60),
                lengths: match rollback {
                    Some(rollback) => state.lengths_after(rollback.to.heights),
                    None => certified.updates.iter().fold(state.lengths(), add),
                },
                pace,
                audits: state.samples(rules, certified),
                watch: Watch::default(),
                reputation: reputation(state, settings, certified.updates),
            },
            sparse: None,
        }
    }

    /// Whether these numbers are possible in a run with this number of members.
    pub(super) fn is_plausible(&self, rules: &Rules, roster_len: usize) -> bool {
        self.stopping.is_none_or(|stopping| stopping.is_plausible(&rules.manifest, self.height))
            && self.guard.as_ref().is_none_or(|guard| guard.is_plausible(self.height))
            && self.subspace.watch.is_plausible(roster_len)
            && self.suspected.windows(2).all(|pair| pair[0] < pair[1])
            && self.suspected.last().is_none_or(|last| last.index() < roster_len)
            && (-60..=60).contains(&self.subspace.exponent_next)
            && (0.0..=STEP_MAX).contains(&self.step_next)
            && self.subspace.lengths.is_plausible()
            && self.subspace.audits.iter().all(Sample::is_plausible)
            && self.quotas.len() <= roster_len
            && self.subspace.reputation.is_plausible(roster_len)
            && match (&self.sparse, &rules.manifest.sparse) {
                (Some(outcome), Some(sparse)) => outcome.is_plausible(sparse, roster_len),
                (outcome, sparse) => outcome.is_none() && sparse.is_none(),
            }
    }
}

/// The median of a member's records in the rounds of a height. A member that worked in less than half of the rounds gets
/// a quota of 1. So it stays active, but a round hardly waits for it.
fn quota(mut counts: Vec<u32>) -> u32 {
    counts.sort_unstable();
    let median = counts.get(counts.len().saturating_sub(1) / 2).copied().unwrap_or(0);
    median.max(counts.last().map_or(0, |&most| most.min(1)))
}

/// Adds the length of a round's update. `step` is the learning rate of this round.
pub(in crate::protocol) fn with_update(
    sum: Lengths,
    rules: &Rules,
    step: f64,
    update: &RoundUpdate,
) -> Lengths {
    let manifest = &rules.manifest;
    let scheduled = if manifest.has_local_steps() { step } else { 0.0 };
    sum.with(update.length(manifest.basis().pages).1, scheduled)
}

/// The numbers of local steps that follow from the times that members have reported.
fn next_pace(rules: &Rules, ledger: &Ledger) -> Pace {
    if !rules.manifest.has_local_steps() {
        return Pace::default();
    }
    let limits = rules.limits();
    let report = |origin: u16| {
        let segment = ledger.segment(Origin(origin))?;
        let times = segment.bytes.get(segment.records(limits) + 1..)?.first_chunk()?;
        Some(pace::PaceReport { gradient: segment.tag.into(), times: *times })
    };
    let reports: Vec<_> = (0..ledger.roster_len() as u16).map(report).collect();
    Pace::next(&rules.manifest, &reports)
}

/// The learning rate of the height after next.
fn next_step(state: &RunState, rules: &Rules, settings: &HeightSettings, reports: &[&[u8]]) -> f64 {
    let manifest = &rules.manifest;
    let after = state.step_of(manifest, settings.height + 1);
    let most = match (manifest.subspace.step_auto, manifest.has_local_steps()) {
        (true, true) => {
            learning_rate::longest(&manifest.model, state.step_of(manifest, 0)).min(STEP_MAX)
        }
        (true, false) => STEP_MAX,
        // A given size only falls, if it raises the loss.
        (false, true) => after,
        (false, false) => return after,
    };
    let strides = reports.iter().filter_map(|report| report.first().copied());
    learning_rate::next(settings.step, after, strides).clamp(STEP_MIN.min(most), most)
}

/// The medians of the losses and times that members have reported.
fn median_report(state: &RunState, rules: &Rules, reports: &[&[u8]]) -> stopping::Report {
    let decode = |report: &&[u8]| stopping::Report::decode(report.get(rules.before_stopping()..)?);
    let known: Vec<_> = reports.iter().filter_map(decode).collect();
    state.agreed_report(rules, &known, rules.manifest.faulty_of(reports.len()))
}

/// How members agreed with each other in all rounds up to this height.
fn reputation(
    state: &RunState,
    settings: &HeightSettings,
    updates: &[(u64, Arc<RoundUpdate>)],
) -> Reputation {
    let mut reputation =
        state.last().map(|before| before.subspace.reputation.clone()).unwrap_or_default();
    let weightless = state.weightless(settings);
    let counts = |index: usize| weightless.binary_search(&Origin(index as u16)).is_err();
    for (_, update) in updates.iter().filter(|(_, update)| !update.trust.is_empty()) {
        reputation.add(&update.trust, counts);
    }
    reputation
}

/// Stands before what only runs with local steps have. Other runs have a sum of squares there, which is not negative.
const LOCAL_STEPS: f64 = -1.0;

/// Stands before the fields of runs that can end early.
const STOPPING: f64 = -2.0;

/// Stands before the fields of runs with a guard, or with additional audits.
const HARDENED: f64 = -3.0;

/// Stands before the fields of runs of the sparse method.
const SPARSE: f64 = -4.0;

impl Encode for HeightOutcome {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.height.encode(encoder)?;
        self.quotas.encode(encoder)?;
        self.subspace.exponent_next.encode(encoder)?;
        self.step_next.encode(encoder)?;
        if self.subspace.pace != Pace::default() {
            LOCAL_STEPS.encode(encoder)?;
            self.subspace.pace.encode(encoder)?;
            self.subspace.lengths.unscaled.encode(encoder)?;
        }
        if let Some(stopping) = &self.stopping {
            STOPPING.encode(encoder)?;
            stopping.encode(encoder)?;
        }
        if self.guard.is_some() || self.subspace.watch != Watch::default() {
            HARDENED.encode(encoder)?;
            self.guard.encode(encoder)?;
            self.subspace.watch.encode(encoder)?;
        }
        if let Some(sparse) = &self.sparse {
            SPARSE.encode(encoder)?;
            sparse.encode(encoder)?;
        }
        self.subspace.lengths.squares.encode(encoder)?;
        self.subspace.audits.encode(encoder)?;
        self.suspected.encode(encoder)?;
        self.subspace.reputation.encode(encoder)
    }
}

impl<Context> Decode<Context> for HeightOutcome {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let height = Decode::decode(decoder)?;
        let quotas = Decode::decode(decoder)?;
        let exponent_next = Decode::decode(decoder)?;
        let step_next = Decode::decode(decoder)?;
        let mut pace = Pace::default();
        let mut lengths = Lengths { squares: Decode::decode(decoder)?, unscaled: 0.0 };
        if lengths.squares == LOCAL_STEPS {
            pace = Decode::decode(decoder)?;
            lengths.unscaled = Decode::decode(decoder)?;
            lengths.squares = Decode::decode(decoder)?;
        }
        let mut stopping = None;
        if lengths.squares == STOPPING {
            stopping = Some(Decode::decode(decoder)?);
            lengths.squares = Decode::decode(decoder)?;
        }
        let (mut guard, mut watch) = (None, Watch::default());
        if lengths.squares == HARDENED {
            (guard, watch, lengths.squares) = Decode::decode(decoder)?;
        }
        let mut sparse = None;
        if lengths.squares == SPARSE {
            sparse = Some(Decode::decode(decoder)?);
            lengths.squares = Decode::decode(decoder)?;
        }
        let audits = Decode::decode(decoder)?;
        let suspected = Decode::decode(decoder)?;
        let reputation = Decode::decode(decoder)?;
        let subspace = SubspaceOutcome { exponent_next, lengths, pace, audits, watch, reputation };
        Ok(HeightOutcome {
            height,
            quotas,
            step_next,
            stopping,
            guard,
            suspected,
            subspace,
            sparse,
        })
    }
}

impl_borrow_decode!(HeightOutcome);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::codec;
    use crate::run::manifest::Manifest;
    use crate::run::manifest::Subspace;

    fn outcome(lengths: Lengths, pace: Pace) -> HeightOutcome {
        HeightOutcome {
            height: 3,
            quotas: vec![5, 0],
            step_next: 0.5,
            stopping: None,
            guard: None,
            suspected: vec![Origin(1)],
            subspace: SubspaceOutcome {
                exponent_next: -2,
                lengths,
                pace,
                ..SubspaceOutcome::default()
            },
            sparse: None,
        }
    }

    /// Voters of runs without local steps have signed these bytes.
    #[test]
    fn an_outcome_without_local_steps_is_its_fields_in_order() {
        let old = outcome(Lengths { squares: 2.5, unscaled: 0.0 }, Pace::default());
        let expected =
            [&[3, 2, 5, 0, 3][..], &0.5f64.to_le_bytes(), &2.5f64.to_le_bytes(), &[0, 1, 1, 0]];
        assert_eq!(codec::encode(&old), expected.concat());
        assert_eq!(codec::decode::<HeightOutcome, 256>(&codec::encode(&old)), Ok(old));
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
        for new in [new, guarded] {
            assert_eq!(codec::decode::<HeightOutcome, 512>(&codec::encode(&new)), Ok(new));
        }
    }
}
