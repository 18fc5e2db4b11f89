//! The third principle: a member earns trust by agreeing with its nearest neighbors, as in MoNNA (Farhadkhani et al. 2023).
//!
//! The paper averages each node's nearest vectors by Euclidean distance, and the senders keep the momentum. Sparse records are nearly
//! orthogonal, so here neighbors are nearest by cosine. And the judge keeps the momentum, of that cosine, so that all nodes make one choice.

use super::quorum::faulty_senders;
use super::{Memory, Round, nth_largest};
use crate::base::id::Origin;
use crate::sparse::finding::Finding;
use crate::sparse::ratings::Ratings;

/// Moves the trust of each member toward the lower one of its score and its median rating.
pub(super) fn follow(round: &Round<'_>, memory: &mut [Memory]) {
    let faulty = faulty_senders(round);
    // A liar must not earn trust on one fragment, and spend it on another. So the average spans several passes over the model.
    let rate = round.fit.trust_rate / f64::from(round.fragment.count());
    let records = Vec::from_iter(round.senders().filter_map(|own| round.claim(own).record));
    for &origin in &round.duty.members {
        let own = round.claim(origin).record;
        let others = records.iter().filter(|other| Some(**other) != own);
        let cosines =
            others.filter_map(|other| Some(round.products.cosine(own?, *other))).collect();
        let raters = round.duty.members.iter().filter(|by| **by != origin);
        let ratings = raters.map(|by| round.claim(*by).ratings);
        let rating =
            round.claim(origin).rated_at.and_then(|at| Ratings::median(ratings, at, faulty));
        if let Some(now) = score(cosines, faulty).into_iter().chain(rating).reduce(f64::min) {
            let trust = &mut memory[origin.index()].trust;
            let before = trust.map_or(now, f64::from);
            *trust = Some((before + rate * (now - before)) as f32);
        }
    }
}

/// The mean of a record's cosines with the others, without the `faulty` farthest. `None` if honest records may be no majority.
fn score(mut cosines: Vec<f64>, faulty: usize) -> Option<f64> {
    cosines.sort_by(|a, b| b.total_cmp(a));
    let nearest = cosines.len().checked_sub(faulty).filter(|len| *len >= faulty.max(1))?;
    // The very nearest may be accomplices with the same record. So they count no more than the next one.
    let most = cosines[faulty.min(nearest - 1)];
    Some(cosines[..nearest].iter().map(|cosine| cosine.min(most)).sum::<f64>() / nearest as f64)
}

/// Whether a member's trust is far below the median one.
pub(super) fn is_low(round: &Round<'_>, memory: &[Memory], origin: Origin) -> bool {
    let (fit, trust) =
        (round.fit, |own: &Origin| f64::from(memory[own.index()].trust.unwrap_or(0.0)));
    let all = round.duty.members.iter().filter(|own| round.claim(**own).is_drawn).map(trust);
    let (own, count) = (trust(&origin), all.clone().count());
    let usual = nth_largest(all.clone(), count / 2);
    let chance = (fit.trust_noise / (round.parameters as f64).sqrt()).min(-fit.opposed_cosine);
    // Where honest records hardly agree, half of them could be below any threshold. So only as many are left out as may lie. They stay
    // out if members leave, and fewer may lie.
    let is_among_lowest = own < nth_largest(all, count.saturating_sub(faulty_senders(round) + 1));
    // Scripts that train other models need not agree, and are no measure for the rest. They must only not oppose each other.
    let is_off = |own: &Origin| round.claim(*own).is_off_schedule;
    let is_apart =
        is_off(&origin) || 2 * round.senders().filter(is_off).count() > round.senders().count();
    own < usual - fit.trust_gap.max(chance).max(fit.trust_margin * usual.abs())
        && (!is_apart || own < fit.opposed_cosine)
        && (is_among_lowest || memory[origin.index()].finding == Some(Finding::Distrusted))
}
