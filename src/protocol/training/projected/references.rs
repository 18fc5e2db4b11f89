//! Which records count while members are away ([`crate::aggregation::quorum`]).
//!
//! Rounds close before they are decided, so the members on duty are those of the height before last. With local steps, each round needs
//! references. Single steps have a fixed length, and slow members skip many of them. There, a record in the aggregation rule's window is
//! enough.

use crate::aggregation::quorum::{Duty, References};
use crate::base::id::{Height, Origin};
use crate::protocol::agreed::height::HeightSettings;
use crate::protocol::run_state::state::RunState;
use crate::run::manifest::Manifest;

/// The members whose records or reports count.
pub(in crate::protocol) enum Heard {
    /// Enough have sent to outvote the tolerated liars.
    All,
    /// Too few have sent, and these voters stand in.
    Voters(References),
    /// Too few voters have sent, too. No record counts.
    Void,
}

impl Heard {
    /// Follows from who has sent.
    pub(crate) fn of(settings: &HeightSettings, has_sent: impl Fn(Origin) -> bool) -> Heard {
        let Some(duty) = &settings.projected().duty else { return Heard::All };
        match duty.references(has_sent, |_, _| true) {
            Some(references) if references.has_only_voters => Heard::Voters(references),
            Some(_) => Heard::All,
            None => Heard::Void,
        }
    }

    pub(crate) fn includes(&self, origin: Origin) -> bool {
        match self {
            Heard::All => true,
            Heard::Voters(references) => references.origins.contains(&origin),
            Heard::Void => false,
        }
    }
}

/// Number of the last rounds in which a record makes its member a reference.
pub(in crate::protocol) fn rounds(manifest: &Manifest) -> u32 {
    if manifest.has_local_steps() { 1 } else { manifest.subspace.window }
}

/// The members on duty in a height, without the `suspected` ones. `None` if no liar is tolerated among them.
/// If `senders` are drawn, these are on duty. Few of them vote, so no voters stand in.
pub(in crate::protocol) fn duty(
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
