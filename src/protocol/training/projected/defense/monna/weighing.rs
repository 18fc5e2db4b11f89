//! Connects [`crate::spsa::monna`] to the records of a decided height, and to its outcome.

use std::sync::Arc;

use crate::aggregation::Reputation;
use crate::aggregation::quorum::Duty;
use crate::base::id::Round;
use crate::protocol::agreed::projected::DefenseOutcome;
use crate::protocol::method::Test;
use crate::protocol::training::projected::defense::interface::{
    Judgment, Standing, rejected_before,
};
use crate::protocol::training::projected::defense::ratings::NOTABLE_PART;
use crate::protocol::training::projected::estimator::interface::Record;
use crate::protocol::training::projected::height::DecidedHeight;
use crate::protocol::training::projected::records::Records;
use crate::run::manifest::Manifest;
use crate::spsa::monna::{HeightRecords, Weighing};

/// What the momenta say of the members in a height, if they fit. Until the height before it is
/// certified, its rounds get the newest weights.
pub(in crate::protocol) fn standing(
    manifest: &Manifest,
    Records { state, settings, .. }: Records<'_>,
) -> Option<Standing> {
    manifest.momentum_len(settings.roster_len)?;
    let before = settings.height.min(state.certified()).checked_sub(1);
    let Some(before) = before.and_then(|height| state.outcome(height)) else {
        return Some(Standing::default());
    };
    let DefenseOutcome { rejected, weights, .. } = &before.projected().defense;
    let rejected_by = Some(Test::Judges);
    Some(Standing { rejected: rejected.clone(), rejected_by, weights: weights.clone() })
}

/// Weighs the members after a height, if their momenta fit. `clipped` gives the values of a round.
pub(in crate::protocol) fn weigh(
    DecidedHeight { run, manifest, records, .. }: &DecidedHeight<'_>,
    clipped: &dyn Fn(u64) -> Option<Vec<Record>>,
) -> Option<Weighing> {
    let Records { state, settings, .. } = *records;
    let parameters = manifest.momentum_len(settings.roster_len)?;
    let whole = settings.projected().assignment_len * manifest.rounds_per_height as usize;
    let mut sent = HeightRecords::new(manifest.basis(), parameters, whole);
    if manifest.faulty_of(settings.roster_len) > 0 {
        for round in run.rules.rounds_of(settings.height) {
            for (origin, values) in clipped(round)? {
                sent.add(Round(round), origin, values);
            }
        }
    }
    // A liar can go off duty, and still send.
    let on_duty = settings.projected().duty.as_ref().map_or(0, Duty::faulty);
    let faulty = on_duty.max(manifest.faulty_of(sent.senders()));
    let before = state.last().and_then(|last| last.projected().defense.momenta.clone());
    let mut before = before.unwrap_or_default();
    if let Some(senders) = &settings.projected().senders {
        before = Arc::new(before.of_only(senders));
    }
    Some(before.weigh(&sent, settings.roster_len, faulty, manifest.subspace.overrides.parts))
}

/// The judgment with these weights. They count from the next height on.
pub(in crate::protocol) fn judgment(
    height: &DecidedHeight<'_>,
    reputation: Reputation,
    weighed: Weighing,
) -> Judgment {
    let Weighing { weights, rejected, momenta } = weighed;
    let Records { state, settings, .. } = height.records;
    Judgment {
        outcome: DefenseOutcome { reputation, rejected, weights, momenta: Some(momenta) },
        left_out: rejected_before(state, settings.height, 1).to_vec(),
        may_overshoot: follows_large_cut(height.records),
    }
}

/// Whether the loss that is reported in a height may only show the effect of new weights.
///
/// They also apply to the rounds that were closed before they were known. The models of two heights overshoot by
/// that, until later records correct it. A rollback would only lose them.
fn follows_large_cut(Records { state, settings, .. }: Records<'_>) -> bool {
    let cut = |back: u64| {
        let outcome = settings.height.checked_sub(back).and_then(|height| state.outcome(height));
        let weights = outcome.map_or(&[][..], |outcome| &outcome.projected().defense.weights);
        weights.iter().map(|weight| 1.0 - weight).sum::<f32>()
    };
    let notable = settings.working().len().max(1) as f32 / NOTABLE_PART as f32;
    // A report has the loss of the model two heights back, and weights count one height later.
    [3, 4].into_iter().any(|back| cut(back) - cut(back + 1) >= notable)
}
