//! What the defenses share that give each member a weight for the next height.

use super::interface::{Judgment, Standing, rejected_before};
use crate::aggregation::Reputation;
use crate::base::id::Origin;
use crate::protocol::agreed::projected::DefenseOutcome;
use crate::protocol::training::projected::height::DecidedHeight;
use crate::protocol::training::projected::records::Records;

/// A verdict changes the model notably if it takes the weight of one in this number of members.
const NOTABLE_PART: usize = 8;

/// The weights in a height. Until the one before it is certified, its rounds get the newest weights.
pub(in crate::protocol) fn standing(Records { state, settings, .. }: Records<'_>) -> Standing {
    let before = settings.height.min(state.certified()).checked_sub(1);
    let Some(before) = before.and_then(|height| state.outcome(height)) else {
        return Standing::default();
    };
    let DefenseOutcome { rejected, weights, .. } = &before.projected().defense;
    Standing { rejected: rejected.clone(), weights: weights.clone() }
}

/// The judgment with this outcome, whose weights count from the next height on.
pub(in crate::protocol) fn judgment(
    height: &DecidedHeight<'_>,
    outcome: DefenseOutcome,
) -> Judgment {
    let Records { state, settings, .. } = height.records;
    Judgment {
        outcome,
        left_out: rejected_before(state, settings.height, 1).to_vec(),
        may_overshoot: follows_large_cut(height.records),
        reweighing: None,
    }
}

/// Whether the loss that is reported in a height may only show the effect of new weights.
///
/// They also apply to the rounds that were closed before they were known. The models of two heights
/// overshoot by that, until later records correct it. A rollback would only lose them.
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

/// The judgment without weights, on a height in whose own rounds these members are `rejected`.
pub(in crate::protocol) fn verdict(
    height: &DecidedHeight<'_>,
    reputation: Reputation,
    rejected: Vec<Origin>,
) -> Judgment {
    Judgment {
        left_out: rejected.clone(),
        outcome: DefenseOutcome { reputation, rejected, ..Default::default() },
        may_overshoot: follows_new_verdict(height.records),
        reweighing: None,
    }
}

/// Whether the loss that is reported in a height may only show the effect of a new verdict.
///
/// A verdict takes the liars out of rounds in which the others have already pushed back. The models of
/// the next two heights overshoot by that, until later records correct it. A rollback would only lose them.
fn follows_new_verdict(Records { state, settings, .. }: Records<'_>) -> bool {
    let rejected = |back| rejected_before(state, settings.height, back);
    // A report has the loss of the model two heights back.
    [2, 3].into_iter().any(|back| {
        let new = rejected(back).iter().filter(|member| !rejected(back + 1).contains(member));
        new.count() * NOTABLE_PART >= settings.active.len().max(1)
    })
}
