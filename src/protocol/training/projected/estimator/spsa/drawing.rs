//! Connects [`crate::spsa::committee`] to the settings of a height, and to its outcome.
//!
//! A member outside the committee sends nothing, and counts as present until it misses a turn. One that was away
//! sends records unasked. They have no weight, but it can be drawn again.

use crate::base::id::{Origin, RunId};
use crate::protocol::run_state::state::RunState;
use crate::protocol::training::projected::records::Records;
use crate::run::manifest::{DataMode, Manifest};
use crate::spsa::committee::{self, Committee};

/// The committee of the first two heights. No records are decided by then, so it follows from the run's seed.
fn first(manifest: &Manifest) -> Option<Committee> {
    let founders: Vec<Origin> = (0..manifest.founders.count() as u16).map(Origin).collect();
    Committee::default().next(&founders, 0, &manifest.draws())
}

/// The `active` members that send in a height. `None` if all may.
pub(in crate::protocol) fn senders(
    manifest: &Manifest,
    state: &RunState,
    height: u64,
    active: &[Origin],
) -> Option<Vec<Origin>> {
    if !manifest.draws_senders() {
        return None;
    }
    let senders = match state.before_last(height) {
        Some(before) => before.estimator()?.spsa()?.committee.as_ref()?.senders(active),
        None => first(manifest)?.senders(active),
    };
    (!senders.is_empty()).then_some(senders)
}

/// Whether each origin counts as present after a decided height, in which the senders have these `quotas`.
pub(in crate::protocol) fn presence(records: Records<'_>, quotas: &[u32]) -> Vec<bool> {
    let Records { state, settings, .. } = records;
    let is_present = |(origin, quota): (Origin, &u32)| {
        if settings.projected().is_sender(origin) {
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
pub(in crate::protocol) fn next(
    manifest: &Manifest,
    state: &RunState,
    present: &[bool],
    update: &[u8],
) -> Option<Committee> {
    if !manifest.draws_senders() {
        return None;
    }
    let members = (0..).map(Origin).zip(present).filter(|(_, is_present)| **is_present);
    let members: Vec<Origin> = members.map(|(origin, _)| origin).collect();
    let before = match state.last() {
        Some(last) => last.projected().estimator.spsa().and_then(|last| last.committee.clone()),
        None => first(manifest),
    };
    let is_private = manifest.data_mode == DataMode::Private;
    let turnover = committee::turnover(members.len(), is_private.then(|| state.heights(manifest)));
    let mut hasher = blake3::Hasher::new_derive_key("rumormill v25 committee seed");
    let seed = hasher.update(&state.chain().0).update(update).finalize();
    before.unwrap_or_default().next(&members, turnover, &RunId(*seed.as_bytes()))
}
