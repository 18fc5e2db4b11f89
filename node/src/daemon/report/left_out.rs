//! When each member was left out. The data directory has a line for each change.

use std::collections::BTreeMap;

use rumormill::base::id::NodeId;
use rumormill::protocol::Protocol;
use serde::{Deserialize, Serialize};

use crate::storage::identity::name_of;

/// The file of a data directory that has a [`Change`] on each line.
pub(crate) const FILE_NAME: &str = "left-out.jsonl";

/// A member begins or ceases to lose rounds.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Change {
    /// The number of rounds before the change. It is known to a height.
    pub(crate) round: u64,
    /// The member's libp2p name.
    pub(crate) node: String,
    /// Whether the next heights each have a round in which it has no weight.
    pub(crate) left_out: bool,
}

/// Follows the heights that a node certifies.
#[derive(Default)]
pub(super) struct Watch {
    /// The number of heights that it has seen. `None` before its first look.
    certified: Option<u64>,
    members: BTreeMap<NodeId, Seen>,
}

#[derive(Default)]
struct Seen {
    rounds_left_out: u64,
    /// `None` if an earlier process may have noted that the member was left out.
    is_left_out: Option<bool>,
}

impl Watch {
    /// What the heights since the last call have changed.
    pub(super) fn changes(&mut self, protocol: &Protocol) -> Vec<Change> {
        let before = self.certified.replace(protocol.certified());
        if before == self.certified {
            return Vec::new();
        }
        let manifest = protocol.manifest();
        let credits = protocol.state().credits(manifest);
        let mut changes = Vec::new();
        for ((_, id), credit) in protocol.state().roster().ids().zip(credits) {
            let seen = self.members.entry(*id).or_default();
            let left_out = credit.left_out > seen.rounds_left_out;
            seen.rounds_left_out = credit.left_out;
            if let Some(heights) = before
                && credit.left_out > 0
                && seen.is_left_out.replace(left_out) != Some(left_out)
            {
                let round = heights * u64::from(manifest.rounds_per_height);
                changes.push(Change { round, node: name_of(id), left_out });
            }
        }
        changes
    }
}
