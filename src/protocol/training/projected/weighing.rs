//! Connects [`crate::spsa::monna`] to the records of a decided height, and to its outcome.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::ProjectedTraining;
use super::rating::{self, NOTABLE_PART, rejected_so_far};
use super::records::Records;
use crate::aggregation::Cosines;
use crate::aggregation::quorum::Duty;
use crate::base::id::{Origin, Round, Slot};
use crate::protocol::Test;
use crate::protocol::agreed::HeightSettings;
use crate::protocol::deciding::Deciding;
use crate::protocol::run::Run;
use crate::protocol::run_state::RunState;
use crate::run::manifest::Manifest;
use crate::spsa::monna::{HeightRecords, Weighing};

/// A member's values of a round, with their slots.
type Record = (Origin, Vec<(Slot, f32)>);

/// What the defense has found before it looks at a round.
#[derive(Default)]
pub(super) struct Standing {
    /// The members without weight.
    pub(super) rejected: Vec<Origin>,
    /// The most weight of each origin. A missing one is 1.
    pub(super) weights: Vec<f32>,
}

impl Standing {
    /// What is known of the members in a height. Until the height before it is certified, its rounds
    /// get the newest weights.
    pub(super) fn of(run: &Run, deciding: &Deciding, records: Records<'_>) -> Standing {
        let Records { state, settings, .. } = records;
        if run.rules.manifest.momentum_len(settings.roster_len).is_none() {
            let rejected = rejected_so_far(run, deciding, records);
            return Standing { rejected, weights: Vec::new() };
        }
        let before = settings.height.min(state.certified()).checked_sub(1);
        let Some(outcome) = before.and_then(|height| state.outcome(height)) else {
            return Standing::default();
        };
        let outcome = outcome.subspace();
        Standing { rejected: outcome.rejected.clone(), weights: outcome.weights.clone() }
    }
}

/// The number of rounds that a member measures before the first of them is closed.
///
/// A member that is always ahead of the others measures at older models, and so agrees less with them.
/// It therefore waits for the newest model when the cosines begin to doubt it.
pub(super) fn staleness_of(manifest: &Manifest, settings: &HeightSettings, member: Origin) -> u64 {
    let is_doubted =
        manifest.has_cosines() && Cosines::doubts(&settings.subspace().reputation, member);
    if is_doubted { 1 } else { manifest.subspace.staleness.into() }
}

/// Whether the loss that is reported in a height may only show the effect of new weights.
///
/// They also apply to the rounds that were closed before they were known. The models of two heights overshoot by
/// that, until later records correct it. A rollback would only lose them.
pub(super) fn follows_large_cut(state: &RunState, settings: &HeightSettings) -> bool {
    let cut = |back: u64| {
        let outcome = settings.height.checked_sub(back).and_then(|height| state.outcome(height));
        let weights = outcome.map_or(&[][..], |outcome| &outcome.subspace().weights);
        weights.iter().map(|weight| 1.0 - weight).sum::<f32>()
    };
    let notable = settings.working().len().max(1) as f32 / NOTABLE_PART as f32;
    // A report has the loss of the model two heights back, and weights count one height later.
    [3, 4].into_iter().any(|back| cut(back) - cut(back + 1) >= notable)
}

impl ProjectedTraining {
    /// Weighs the members after the height that was decided just now, if it has momenta.
    pub(super) fn weigh(&self, run: &Run, deciding: &Deciding) -> Option<Weighing> {
        let height = deciding.certified();
        let settings = deciding.settings(height)?;
        let manifest = &run.rules.manifest;
        let parameters = manifest.momentum_len(settings.roster_len)?;
        let whole = settings.subspace().assignment_len * manifest.rounds_per_height as usize;
        let mut sent = HeightRecords::new(manifest.basis(), parameters, whole);
        if manifest.faulty_of(settings.roster_len) > 0 {
            for round in run.rules.rounds_of(height) {
                for (origin, values) in self.clipped_records(run, deciding, round)? {
                    sent.add(Round(round), origin, values);
                }
            }
        }
        // A liar can go off duty, and still send.
        let on_duty = settings.subspace().duty.as_ref().map_or(0, Duty::faulty);
        let faulty = on_duty.max(manifest.faulty_of(sent.senders()));
        let before = deciding.state().last().and_then(|last| last.subspace().momenta.clone());
        let parts = manifest.subspace.overrides.parts;
        let mut before = before.unwrap_or_default();
        if let Some(senders) = &settings.subspace().senders {
            before = Arc::new(before.of_only(senders));
        }
        let mut weighing = before.weigh(&sent, settings.roster_len, faulty, parts);
        if parts.ratings {
            weighing
                .rejected
                .extend(rating::rejected(manifest, Records::of(deciding, height, None)?));
            weighing.rejected.sort();
            weighing.rejected.dedup();
        }
        Some(weighing)
    }

    /// The values that each member has sent in a round, in typical magnitudes and clipped as in an update.
    fn clipped_records(&self, run: &Run, deciding: &Deciding, round: u64) -> Option<Vec<Record>> {
        let manifest = &run.rules.manifest;
        if manifest.spsa.is_some() {
            let values = self.probed_values(run, deciding, round, |_| true)?;
            return Some(
                values.senders().map(|origin| (origin, values.clipped(manifest, origin))).collect(),
            );
        }
        let decoded = self.rounds.values.get(&round)?;
        let clip = manifest.rule().clip().unwrap_or(f64::INFINITY);
        let unit = decoded.typical().max(f64::MIN_POSITIVE);
        let mut records = BTreeMap::<Origin, Vec<_>>::new();
        for (slot, values) in (0..).map(Slot).zip(&decoded.values().slots) {
            for (origin, value) in values {
                let clipped = (value / unit).clamp(-clip, clip) as f32;
                records.entry(*origin).or_default().push((slot, clipped));
            }
        }
        Some(Vec::from_iter(records))
    }

    /// The members that have values in a round, and none of its `weights`. Each has the first test that it has failed.
    pub(super) fn left_out(
        &self,
        run: &Run,
        deciding: &Deciding,
        round: Round,
        weights: &[f64],
    ) -> Option<Vec<(Origin, Test)>> {
        let manifest = &run.rules.manifest;
        let (records, within) = self.records_of(run, deciding, round.0)?;
        let standing = Standing::of(run, deciding, records);
        let has_momenta = manifest.momentum_len(records.settings.roster_len).is_some();
        let test = |origin: Origin| match standing.rejected.contains(&origin) {
            _ if records.settings.subspace().is_suspected(origin) => Test::Audits,
            true if has_momenta => Test::Judges,
            true => Test::Ratings,
            false if standing.weights.get(origin.index()) == Some(&0.0) => Test::Bound,
            false if manifest.has_spsa_defense() => Test::Cosines,
            false => Test::Rule,
        };
        let senders = records.parts(within).map(|(origin, _)| origin);
        let weightless = senders.filter(|origin| {
            weights.get(origin.index()) == Some(&0.0) && records.has_values(within, *origin)
        });
        Some(weightless.map(|origin| (origin, test(origin))).collect())
    }

    /// Gives new weights to the rounds that are closed already, so that the model changes only once.
    pub(super) fn take_new_weights(&mut self, run: &Run, deciding: &Deciding) {
        let mut weights = deciding.state().recent().map(|outcome| &outcome.subspace().weights);
        if weights.next().is_some_and(|new| !new.is_empty() && Some(new) != weights.next()) {
            let first = run.rules.first_round(deciding.certified());
            self.rounds.dirty.extend(first..self.rounds.closed.max(first));
        }
    }
}
