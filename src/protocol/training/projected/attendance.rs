//! What a decided height tells about each member's work: its attendance and its credit.

use std::sync::Arc;

use super::estimator::interface::Estimator;
use super::height::DecidedHeight;
use crate::base::id::Origin;
use crate::run::attendance::Attendance;
use crate::run::credit::Credit;
use crate::sparse::finding::Finding;
use crate::spsa::update::RoundUpdate;

/// The attendance after a height. `finding` says why a member has had no weight in it.
pub(in crate::protocol) fn attendance(
    height: &DecidedHeight<'_>,
    finding: impl Fn(Origin) -> Finding,
) -> Attendance {
    let DecidedHeight { manifest, records, updates, .. } = *height;
    let rounds = || 0..manifest.rounds_per_height as usize;
    let has_measured = |origin| rounds().any(|within| records.has_values(within, origin));
    let trains = |origin: Origin| {
        // Only abstentions say that a member follows. A slow one may get no more than its report into a height.
        let is_here = origin.index() < records.settings.roster_len
            && rounds().any(|within| !records.part(within, origin).is_empty());
        is_here.then(|| has_measured(origin))
    };
    let mut attendance = records.state.attendance_now(manifest, trains, |_, _| false);
    let credits = records.state.credits(manifest);
    // Only rounds with trust have compared all who have sent.
    let judged = || updates.iter().enumerate().filter(|(_, (_, own))| !own.trust.is_empty());
    for (origin, attended) in (0..).map(Origin).zip(&mut attendance.members) {
        let sent = judged().filter(|(within, _)| records.has_values(*within, origin));
        let weights = sent.filter_map(|(_, (_, update))| update.weights.get(origin.index()));
        let weights = Vec::from_iter(weights.copied());
        // People are told of a finding in a member's first height. But one or two records fail by chance.
        let left_out = credits.get(origin.index()).map_or(0, |credit| credit.left_out);
        let is_too_early = attended.judged == 0
            && weights.iter().all(|weight| *weight == 0.0)
            && 2 * (left_out + weights.len() as u64) < manifest.rounds_per_height.into();
        if is_too_early && manifest.awaits_members() {
            continue;
        }
        if let Some(most) = weights.into_iter().reduce(f64::max) {
            attended.note((most == 0.0).then(|| finding(origin)));
        }
    }
    // Members without weight cannot use up the run while the others pause.
    let is_void = |(within, (_, update)): &(usize, &(u64, Arc<RoundUpdate>))| {
        let origins = records.parts(*within).map(|(origin, _)| origin);
        let sent = Vec::from_iter(origins.filter(|origin| records.has_values(*within, *origin)));
        let has_weight = |own: &Origin| update.weights.get(own.index()).is_some_and(|w| *w > 0.0);
        !sent.is_empty() && !sent.iter().any(has_weight)
    };
    attendance.void_rounds += updates.iter().enumerate().filter(is_void).count() as u32;
    attendance.has_only_voters =
        updates.iter().any(|(_, update)| update.trust.is_empty() && !update.weights.is_empty());
    attendance
}

/// The members' credits after a height.
pub(in crate::protocol) fn credits(
    height: &DecidedHeight<'_>,
    estimator: &dyn Estimator,
) -> Vec<Credit> {
    let DecidedHeight { manifest, records, updates, .. } = *height;
    let mut credits = records.state.credits(manifest);
    let mut counted_probes = vec![0; credits.len()];
    for (within, (_, update)) in updates.iter().enumerate() {
        if update.weights.iter().all(|weight| *weight == 0.0) {
            continue;
        }
        let members = (0..).map(Origin).zip(&update.weights).zip(&mut credits);
        for (((origin, weight), credit), probes) in members.zip(&mut counted_probes) {
            if !records.has_values(within, origin) {
                continue;
            }
            let has_counted = *weight > 0.0;
            let len = records.part(within, origin).len();
            credit.note(estimator.steps(height, origin, *probes..*probes + len), has_counted);
            *probes += if has_counted { len } else { 0 };
        }
    }
    credits
}
