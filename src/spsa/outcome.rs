//! What all nodes agree on about a height of SPSA: before it, and after it.

use std::sync::Arc;

use bincode::{Decode, Encode};

use super::committee::Committee;
use super::size::{RoundPlan, RoundSize};
use crate::base::id::NodeId;

/// The settings of a height.
#[derive(Clone, Debug)]
pub struct SpsaSettings {
    /// The probes of its rounds.
    pub plan: RoundPlan,
    /// The members among which the rows are dealt, if each draws only from
    /// [its part](super::row_parts).
    pub row_holders: Option<Arc<[NodeId]>>,
}

/// What later heights need to know of a certified one.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct SpsaOutcome {
    /// The size of the rounds in the height after next.
    pub size_next: Option<RoundSize>,
    /// The committee of the height after next, if one is drawn.
    pub committee: Option<Committee>,
}
