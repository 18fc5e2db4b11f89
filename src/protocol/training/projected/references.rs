//! Which records count while members are away ([`crate::aggregation::quorum`]).
//!
//! Rounds close before they are decided, so the members on duty are those of the height before last. With local steps, each round needs
//! references. Single steps have a fixed length, and slow members skip many of them. There, a record in the aggregation rule's window is
//! enough.

use std::sync::Arc;

use super::rating::rejected_before;
use super::records::Records;
use crate::aggregation::quorum::{Duty, References};
use crate::base::id::{Height, Origin};
use crate::protocol::agreed::HeightSettings;
use crate::protocol::run_state::RunState;
use crate::run::attendance::Attendance;
use crate::run::manifest::Manifest;
use crate::sparse::finding::Finding;
use crate::spsa::update::RoundUpdate;

/// The members whose records or reports count.
pub(super) enum Heard {
    /// Enough have sent to outvote the tolerated liars.
    All,
    /// Too few have sent, and these voters stand in.
    Voters(References),
    /// Too few voters have sent, too. No record counts.
    Void,
}

impl Heard {
    /// Follows from who has sent.
    pub(super) fn of(settings: &HeightSettings, has_sent: impl Fn(Origin) -> bool) -> Heard {
        let Some(duty) = &settings.subspace().duty else { return Heard::All };
        match duty.references(has_sent, |_, _| true) {
            Some(references) if references.has_only_voters => Heard::Voters(references),
            Some(_) => Heard::All,
            None => Heard::Void,
        }
    }

    pub(super) fn includes(&self, origin: Origin) -> bool {
        match self {
            Heard::All => true,
            Heard::Voters(references) => references.origins.contains(&origin),
            Heard::Void => false,
        }
    }
}

/// Number of the last rounds in which a record makes its member a reference.
pub(super) fn rounds(manifest: &Manifest) -> u32 {
    if manifest.has_local_steps() { 1 } else { manifest.subspace.window }
}

/// The members on duty in a height, without the `suspected` ones. `None` if no liar is tolerated among them.
/// If `senders` are drawn, these are on duty. Few of them vote, so no voters stand in.
pub(super) fn duty(
    manifest: &Manifest,
    state: &RunState,
    height: u64,
    suspected: &[Origin],
    senders: Option<&[Origin]>,
) -> Option<Duty> {
    let mut members = Vec::from_iter((0..state.roster().len_at(Height(height)) as u16).map(Origin));
    let voters = match (senders, state.before_last(height)) {
        (Some(senders), _) => {
            members = senders.to_vec();
            members.retain(|origin| suspected.binary_search(origin).is_err());
            Vec::new()
        }
        (None, Some(before)) => {
            let known_members = &before.attendance.as_ref()?.members;
            members.retain(|origin| {
                known_members.get(origin.index()).is_some_and(|own| own.worked_at.is_some())
                    && suspected.binary_search(origin).is_err()
            });
            members.iter().copied().filter(|origin| known_members[origin.index()].votes).collect()
        }
        (None, None) => Vec::new(),
    };
    Some(Duty { members, voters, tolerance: manifest.faulty })
        .filter(|duty| manifest.has_references() && duty.faulty() > 0)
}

/// The attendance after a decided height, whose rounds have these updates, and whose ballots have
/// `rejected` these members.
pub(super) fn attendance(
    manifest: &Manifest,
    records: Records<'_>,
    updates: &[(u64, Arc<RoundUpdate>)],
    rejected: &[Origin],
) -> Attendance {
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
            let was_rejected = |back| {
                rejected_before(records.state, records.settings.height, back).contains(&origin)
            };
            let finding = match rejected.contains(&origin) {
                true if was_rejected(1) && was_rejected(2) => Finding::Useless,
                true => Finding::Doubted,
                false if manifest.has_spsa_defense() => Finding::Opposed,
                false => Finding::Distrusted,
            };
            attended.note((most == 0.0).then_some(finding));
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
