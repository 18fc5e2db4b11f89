//! Connects [`crate::spsa::monna`] to the records of a decided height, and to its outcome.

use super::ProjectedTraining;
use super::rating::{self, rejected_so_far};
use super::records::Records;
use crate::aggregation::Cosines;
use crate::aggregation::quorum::Duty;
use crate::base::id::{Origin, Round};
use crate::protocol::Test;
use crate::protocol::agreed::{HeightOutcome, HeightSettings};
use crate::protocol::deciding::Deciding;
use crate::protocol::run::Run;
use crate::run::manifest::Manifest;
use crate::spsa::monna::{HeightRecords, Weighing};

/// The last heights of a run keep the weights that they begin with. New weights take a liar out of rounds in
/// which the others have already pushed back, and the model needs about this long to recover from that.
const SETTLED_HEIGHTS: u64 = 2;

/// What the defense has found before it looks at a round.
#[derive(Default)]
pub(super) struct Standing {
    /// The members without weight.
    pub(super) rejected: Vec<Origin>,
    /// The most weight of each origin. A missing one is 1.
    pub(super) weights: Vec<f32>,
}

/// The number of rounds that a member measures before the first of them is closed.
///
/// A member that is always ahead of the others measures at older models, and so agrees less with them.
/// It therefore waits for the newest model when the cosines begin to doubt it.
pub(super) fn staleness_of(manifest: &Manifest, settings: &HeightSettings, member: Origin) -> u64 {
    let is_doubted =
        manifest.has_momenta() && Cosines::doubts(&settings.subspace().reputation, member);
    if is_doubted { 1 } else { manifest.subspace.staleness.into() }
}

impl ProjectedTraining {
    /// Weighs the members of the height that was decided just now, if it has momenta.
    pub(super) fn weigh(&self, run: &Run, deciding: &Deciding) -> Option<Weighing> {
        let height = deciding.certified();
        let settings = deciding.settings(height)?;
        let manifest = &run.rules.manifest;
        let parameters = manifest.momentum_len(settings.roster_len)?;
        let cache = run.cache.as_ref().zip(deciding.certified_key(height));
        if let Some(known) = cache.and_then(|(cache, key)| cache.lock().next_state(height, &key)) {
            let outcome = known.state.last()?.subspace();
            return Some(Weighing {
                weights: outcome.weights.clone(),
                rejected: outcome.rejected.clone(),
                momenta: outcome.momenta.clone()?,
            });
        }
        let faulty = settings.subspace().duty.as_ref().map_or(0, Duty::faulty);
        let whole = settings.subspace().assignment_len * manifest.rounds_per_height as usize;
        let mut sent = HeightRecords::new(manifest.basis(), parameters, whole);
        if faulty > 0 {
            for round in run.rules.rounds_of(height) {
                let values = self.probed_values(run, deciding, round, |_| true)?;
                for origin in values.senders() {
                    sent.add(Round(round), origin, values.clipped(manifest, origin));
                }
            }
        }
        let state = deciding.state();
        let last = state.last().map(HeightOutcome::subspace);
        let before = last.and_then(|last| last.momenta.clone());
        let parts = manifest.subspace.overrides.parts;
        let mut weighing =
            before.unwrap_or_default().weigh(&sent, settings.roster_len, faulty, parts);
        if let Some(last) = last
            && height + SETTLED_HEIGHTS >= state.stopping(manifest).heights()
        {
            weighing.rejected.clone_from(&last.rejected);
            for (weight, before) in weighing.weights.iter_mut().zip(&last.weights) {
                *weight = *before;
            }
        }
        if parts.ratings {
            weighing
                .rejected
                .extend(rating::rejected(manifest, Records::of(deciding, height, None)?));
            weighing.rejected.sort();
            weighing.rejected.dedup();
        }
        Some(weighing)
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
        let standing = self.standing(run, deciding, records);
        let has_momenta = manifest.momentum_len(records.settings.roster_len).is_some();
        let test = |origin: Origin| match standing.rejected.contains(&origin) {
            _ if records.settings.subspace().is_suspected(origin) => Test::Audits,
            _ if !manifest.has_spsa_defense() => Test::Rule,
            true if has_momenta => Test::Judges,
            true => Test::Ratings,
            false if standing.weights.get(origin.index()) == Some(&0.0) => Test::Bound,
            false => Test::Cosines,
        };
        let senders = records.parts(within).map(|(origin, _)| origin);
        let weightless = senders.filter(|origin| {
            weights.get(origin.index()) == Some(&0.0) && records.has_values(within, *origin)
        });
        Some(weightless.map(|origin| (origin, test(origin))).collect())
    }

    /// Whether the height that was decided just now weighs the members differently from the one before.
    pub(super) fn has_new_weights(&self, deciding: &Deciding) -> bool {
        let Some(weighing) = &self.weighing else { return false };
        let last = deciding.state().last().map(HeightOutcome::subspace);
        last.is_none_or(|last| {
            last.weights != weighing.weights || last.rejected != weighing.rejected
        })
    }

    /// What is known of the members in a height. Until it is decided, its rounds get what the last
    /// decided height has found.
    pub(super) fn standing(
        &self,
        run: &Run,
        deciding: &Deciding,
        records: Records<'_>,
    ) -> Standing {
        let Records { state, settings, .. } = records;
        if run.rules.manifest.momentum_len(settings.roster_len).is_none() {
            let rejected = rejected_so_far(run, deciding, records);
            return Standing { rejected, weights: Vec::new() };
        }
        if let Some(weighing) = &self.weighing
            && settings.height >= state.certified()
        {
            return Standing {
                rejected: weighing.rejected.clone(),
                weights: weighing.weights.clone(),
            };
        }
        let Some(outcome) = state.outcome(settings.height).or(state.last()) else {
            return Standing::default();
        };
        let outcome = outcome.subspace();
        Standing { rejected: outcome.rejected.clone(), weights: outcome.weights.clone() }
    }
}
