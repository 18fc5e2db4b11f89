//! Connects [`crate::spsa::committee`] to the settings of a height, and to its outcome.
//!
//! A member outside the committee sends nothing, and counts as present until it misses a turn. One that was away
//! sends records unasked. They have no weight, but it can be drawn again.

use super::records::Records;
use crate::base::id::{Origin, RunId};
use crate::protocol::agreed::HeightSettings;
use crate::protocol::run_state::RunState;
use crate::run::manifest::{DataMode, Manifest};
use crate::spsa::committee::{self, Committee};

/// The committee of the first two heights. No records are decided by then, so it follows from the run's seed.
fn first(manifest: &Manifest) -> Option<Committee> {
    let founders = Vec::from_iter((0..manifest.founders.count() as u16).map(Origin));
    Committee::default().next(&founders, 0, &manifest.draws())
}

/// The `active` members that send in a height. `None` if all may.
pub(super) fn senders(
    manifest: &Manifest,
    state: &RunState,
    height: u64,
    active: &[Origin],
) -> Option<Vec<Origin>> {
    if !manifest.draws_senders() {
        return None;
    }
    let senders = match state.before_last(height) {
        Some(before) => before.subspace().committee.as_ref()?.senders(active),
        None => first(manifest)?.senders(active),
    };
    (!senders.is_empty()).then_some(senders)
}

/// Whether a member is there, and waits for its turn.
pub(super) fn rests(settings: &HeightSettings, member: Origin) -> bool {
    !settings.subspace().is_sender(member) && settings.active.binary_search(&member).is_ok()
}

/// Whether each origin counts as present after a decided height, in which the senders have these `quotas`.
pub(super) fn presence(records: Records<'_>, quotas: &[u32]) -> Vec<bool> {
    let Records { state, settings, .. } = records;
    let is_present = |(origin, quota): (Origin, &u32)| {
        if settings.subspace().is_sender(origin) {
            return *quota > 0;
        }
        // A member that has joined is in no earlier list.
        let is_new = state.roster().from(origin).is_some_and(|from| from.0 == settings.height);
        let has_sent = (0..settings.limits.rounds).any(|within| records.has_values(within, origin));
        !state.is_excluded(origin, settings.height)
            && (state.was_present(origin) || is_new || has_sent)
    };
    (0..).map(Origin).zip(quotas).map(is_present).collect()
}

/// The committee of the height after next. The decided height has added this `update` to the model.
pub(super) fn next(
    manifest: &Manifest,
    state: &RunState,
    present: &[bool],
    update: &[u8],
) -> Option<Committee> {
    if !manifest.draws_senders() {
        return None;
    }
    let members = (0..).map(Origin).zip(present).filter(|(_, is_present)| **is_present);
    let members = Vec::from_iter(members.map(|(origin, _)| origin));
    let before = match state.last() {
        Some(last) => last.subspace().committee.clone(),
        None => first(manifest),
    };
    let is_private = manifest.data_mode == DataMode::Private;
    let turnover = committee::turnover(members.len(), is_private.then(|| state.heights(manifest)));
    let mut hasher = blake3::Hasher::new_derive_key("rumormill v25 committee seed");
    let seed = hasher.update(&state.chain().0).update(update).finalize();
    before.unwrap_or_default().next(&members, turnover, &RunId(*seed.as_bytes()))
}
