//! What all nodes agree on about a height of a [search](crate::search).

use std::sync::Arc;

use bincode::{Decode, Encode};

use crate::run::manifest::Manifest;
use crate::search::{Conviction, Problem, Search};

/// What later heights need to know of a certified one.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(in crate::protocol) struct SearchOutcome {
    /// The model after it, which is the best point so far.
    pub coordinates: Vec<f64>,
    /// The function's value there, once a call has counted.
    pub value: Option<f64>,
    /// The calls that have counted.
    pub calls: u64,
    /// The members that it has excluded.
    pub convictions: Vec<Conviction>,
    /// The search after it. That is large, so only the newest outcome has it.
    pub search: Option<Arc<Search>>,
}

impl SearchOutcome {
    /// Whether these numbers are possible in a run with this number of members.
    pub(crate) fn is_plausible(&self, manifest: &Manifest, roster_len: usize) -> bool {
        let Some(problem) = Problem::new(manifest) else { return false };
        self.coordinates.len() == problem.space.coordinates(&[]).len()
            && self.search.as_ref().is_none_or(|search| search.is_plausible(&problem, roster_len))
    }
}
