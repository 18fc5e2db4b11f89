//! What all nodes agree on about a height: before it, and after it.

use std::sync::Arc;

use super::audit::{Sample, Watch};
use super::black_box::noise::TwinSchedule;
use super::black_box::{Domain, Search};
use super::learning_rate::Lengths;
use super::pace::Pace;
use crate::aggregation::Reputation;
use crate::aggregation::quorum::Duty;
use crate::base::id::{NodeId, Origin};
use crate::run::manifest::Manifest;
use crate::run::stopping::Schedule;
use crate::spsa::committee::Committee;
use crate::spsa::monna::Momenta;
use crate::spsa::size::{RoundPlan, RoundSize};

/// The settings of a height.
#[derive(Clone, Debug)]
pub struct SubspaceSettings {
    /// The scale of its bytes ([`crate::spsa::lb8`]).
    pub exponent: i32,
    /// Records that are expected of each origin in a round.
    pub quotas: Vec<u32>,
    /// The part of the learning rate that applies in each round.
    pub schedule: Schedule,
    /// The numbers of local steps.
    pub pace: Pace,
    /// Maximum number of a member's records in a round that count. The wire format allows more.
    pub assignment_len: usize,
    /// Members whose records have no weight after the last audits, in order.
    pub suspected: Vec<Origin>,
    /// The members on duty, if its rounds need references.
    pub duty: Option<Duty>,
    /// The additional audits that are made in this height.
    pub watch: Watch,
    /// How much each member agreed with the others in earlier rounds, if the aggregation rule compares them.
    pub reputation: Vec<Option<f64>>,
    /// When members measure twins, if the probes of a black box adapt.
    pub twins: Option<TwinSchedule>,
    /// The probes of its rounds, with SPSA.
    pub spsa: Option<RoundPlan>,
    /// The members whose records count, in order, if a [committee](crate::spsa::committee) is drawn.
    pub senders: Option<Vec<Origin>>,
    /// The members among which the rows are dealt, if each draws only from [its part](crate::spsa::row_parts).
    pub row_holders: Option<Arc<[NodeId]>>,
}

impl SubspaceSettings {
    /// Whether a member is in the committee, or the height has none.
    pub fn is_sender(&self, origin: Origin) -> bool {
        self.senders.as_ref().is_none_or(|senders| senders.binary_search(&origin).is_ok())
    }

    /// Whether the last audits have taken a member's weight.
    pub fn is_suspected(&self, origin: Origin) -> bool {
        self.suspected.binary_search(&origin).is_ok()
    }
}

/// What later heights need to know of a certified one.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SubspaceOutcome {
    /// The usual number of records of each origin in a round. It is zero for an origin without records in the whole height.
    pub quotas: Vec<u32>,
    /// The scale of the bytes in the height after next.
    pub exponent_next: i32,
    /// The norms of all updates up to this height. They tell how far the updates would lead by chance.
    pub lengths: Lengths,
    /// The numbers of local steps in the height after next.
    pub pace: Pace,
    /// What the audits in this height found.
    pub audits: Vec<Sample>,
    /// The additional audits of the height after next.
    pub watch: Watch,
    /// How members agreed with each other in all rounds up to this height, if the aggregation rule compares them.
    pub reputation: Reputation,
    /// The calls of a black box up to this height.
    pub calls: u64,
    /// The search after this height, if the probes of a black box adapt.
    pub search: Option<Arc<Search>>,
    /// The size of the rounds in the height after next, with SPSA.
    pub size_next: Option<RoundSize>,
    /// The members that ratings leave out in this height, or judges in the next one. They are in order.
    pub rejected: Vec<Origin>,
    /// The weight that [MoNNA](crate::spsa::monna) gives each origin in the next height. Empty without momenta.
    pub weights: Vec<f32>,
    /// The members' momenta after this height. Only the newest outcome keeps them.
    pub momenta: Option<Arc<Momenta>>,
    /// The committee of the height after next, if one is drawn.
    pub committee: Option<Committee>,
}

impl SubspaceOutcome {
    /// Whether these numbers are possible in a run with this number of members.
    pub fn is_plausible(&self, manifest: &Manifest, roster_len: usize) -> bool {
        let search_fits = match (&self.search, &manifest.black_box) {
            (Some(search), Some(settings)) if settings.adaptive.is_some() => {
                search.is_plausible(Domain::new(settings).free(), roster_len)
            }
            (search, _) => search.is_none() && !manifest.has_adaptive_probes(),
        };
        search_fits
            && self.watch.is_plausible(roster_len)
            && (-60..=60).contains(&self.exponent_next)
            && self.rejected.is_sorted_by(|a, b| a < b)
            && self.rejected.last().is_none_or(|last| last.index() < roster_len)
            && self.weights.len() <= roster_len
            && self.weights.iter().all(|weight| (0.0..=1.0).contains(weight))
            && self.momenta.as_ref().is_none_or(|momenta| {
                momenta.is_plausible(roster_len, manifest.subspace.parameters)
            })
            && self.committee.as_ref().is_none_or(|committee| committee.is_plausible(roster_len))
            && self.lengths.is_plausible()
            && self.audits.iter().all(Sample::is_plausible)
            && self.reputation.is_plausible(roster_len)
    }
}
