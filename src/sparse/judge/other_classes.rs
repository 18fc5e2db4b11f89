//! The limits of a run in which some members have other classes than most.
//!
//! Such members would be clipped and distrusted as liars are. So the limits are wide, unless more
//! members than may lie report [harm](crate::sparse::harm).

use super::Round;
use super::quorum::faulty_senders;
use crate::sparse::fit::Fit;

/// No two cosines are further apart. With this gap, no member is left out for its trust.
const TRUST_GAP_MAX: f64 = 2.0;

/// The numbers with which a round is judged.
pub(super) fn fit(round: &Round<'_>) -> Fit {
    let mut fit = *round.fit;
    let harmed = round.duty.members.iter().filter(|origin| round.claim(**origin).is_harmed);
    if fit.has_other_classes() && harmed.count() <= faulty_senders(round) {
        // The clip widens slowly, so that members first see how low their loss can be.
        let widened = (round.height as f64 / f64::from(fit.harm_rounds)).min(1.0);
        fit.median_clip += widened * (fit.other_classes_clip - fit.median_clip);
        fit.trust_gap = TRUST_GAP_MAX;
    }
    fit
}
