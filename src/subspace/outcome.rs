//! What all nodes agree on after a height of the subspace method, or of a black box.

use std::sync::Arc;

use bincode::{Decode, Encode};

use super::black_box::{Domain, Search};
use super::pace::Pace;
use crate::run::manifest::Manifest;

/// What later heights of the subspace method need to know of a certified one.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct SubspaceOutcome {
    /// The numbers of local steps in the height after next.
    pub pace: Pace,
}

/// What later heights of a black box need to know of a certified one.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct BlackBoxOutcome {
    /// The calls up to this height.
    pub calls: u64,
    /// The search after this height, if probes adapt.
    pub search: Option<Arc<Search>>,
}

impl BlackBoxOutcome {
    /// Whether these numbers are possible in a run with this number of members.
    pub fn is_plausible(&self, manifest: &Manifest, roster_len: usize) -> bool {
        match (&self.search, &manifest.black_box) {
            (Some(search), Some(settings)) if settings.adaptive.is_some() => {
                search.is_plausible(Domain::new(settings).free(), roster_len)
            }
            (search, _) => search.is_none() && !manifest.has_adaptive_probes(),
        }
    }
}
