//! What all nodes agree on about one height. Each value has a common part, and a part of the run's method.
//!
//! Consensus reads only the common parts.

pub(super) mod projected;

use std::sync::Arc;

use bincode::{Decode, Encode};

use super::RunState;
use super::decided::decision::Decision;
use super::released::habit::Habit;
use crate::base::id::{Origin, Round};
use crate::consensus::ledger::SegmentLimits;
use crate::run::attendance::Attendance;
use crate::run::credit::Credit;
use crate::run::guard::Guard;
use crate::run::manifest::Manifest;
use crate::run::stopping::Stopping;
use crate::sparse::outcome::{SparseOutcome, SparseSettings};
use crate::subspace::audit::Score;
use projected::{EstimatorOutcome, ProjectedOutcome, ProjectedSettings};

/// The range of the learning rate, as in the manifest.
pub(super) const LEARNING_RATE_MIN: f64 = 1.0 / (1 << 24) as f64;
pub(super) const LEARNING_RATE_MAX: f64 = 256.0;

/// The settings of a height. They follow from the height before last.
#[derive(Clone, Debug)]
pub(super) struct HeightSettings {
    pub(super) height: u64,
    pub(super) roster_len: usize,
    /// The members that are expected to work, in order.
    pub(super) active: Vec<Origin>,
    /// The learning rate, before the schedule.
    pub(super) learning_rate: f64,
    pub(super) limits: SegmentLimits,
    pub(super) method: MethodSettings,
}

/// A method's part of [`HeightSettings`].
#[derive(Clone, Debug)]
pub(super) enum MethodSettings {
    Projected(Box<ProjectedSettings>),
    Sparse(SparseSettings),
}

/// Why a method can rely on finding its own part.
const ONE_METHOD: &str = "a run has one method, and snapshots are checked for it";

impl HeightSettings {
    pub(super) fn projected(&self) -> &ProjectedSettings {
        let MethodSettings::Projected(own) = &self.method else { unreachable!("{ONE_METHOD}") };
        own
    }

    pub(super) fn sparse(&self) -> &SparseSettings {
        let MethodSettings::Sparse(own) = &self.method else { unreachable!("{ONE_METHOD}") };
        own
    }

    /// Whether a member's second pair in one of its rounds is the twin of its first.
    pub(super) fn has_twin(&self, round: u64, member: Origin) -> bool {
        self.projected().twins().is_some_and(|twins| twins.is_due(Round(round), member, &self.active))
    }

    /// The learning rate of one of its rounds, with projected gradients.
    pub(super) fn learning_rate_in(&self, round: u64) -> f64 {
        self.learning_rate * self.projected().schedule.factor(Round(round))
    }

    /// The number of members whose records may count: those of the committee, or of the whole roster.
    pub(super) fn sender_count(&self) -> usize {
        self.projected().senders.as_ref().map_or(self.roster_len, Vec::len)
    }

    /// Whether a member is there, and waits for its turn in the committee.
    pub(super) fn rests(&self, member: Origin) -> bool {
        !self.projected().is_sender(member) && self.active.binary_search(&member).is_ok()
    }

    /// The members that are expected to send, in order.
    pub(super) fn working(&self) -> &[Origin] {
        self.projected().senders.as_deref().unwrap_or(&self.active)
    }
}

/// What later heights need to know of a certified one.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(super) struct HeightOutcome {
    pub(super) height: u64,
    /// Whether each origin has worked in it.
    pub(super) present: Vec<bool>,
    /// The learning rate of the height after next.
    pub(super) learning_rate_next: f64,
    /// When the run ends, if that can be early.
    pub(super) stopping: Option<Stopping>,
    /// What is known about divergence, if the run watches for it.
    pub(super) guard: Option<Guard>,
    /// The members that the method's defense has left without weight, in order.
    pub(super) distrusted: Vec<Origin>,
    /// What is known about the members' work, if the run has references.
    pub(super) attendance: Option<Attendance>,
    /// What each member has given so far, by origin. Runs of released protocols have none.
    pub(super) credits: Vec<Credit>,
    /// What the sparse method of protocol 21 remembers of each member, by origin. Other runs have none.
    pub(super) habits: Vec<Habit>,
    pub(super) method: MethodOutcome,
}

/// A method's part of a [`HeightOutcome`].
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(super) enum MethodOutcome {
    Projected(ProjectedOutcome),
    Sparse(SparseOutcome),
}

impl HeightOutcome {
    pub(super) fn projected(&self) -> &ProjectedOutcome {
        let MethodOutcome::Projected(own) = &self.method else { unreachable!("{ONE_METHOD}") };
        own
    }

    pub(super) fn sparse(&self) -> &SparseOutcome {
        let MethodOutcome::Sparse(own) = &self.method else { unreachable!("{ONE_METHOD}") };
        own
    }

    /// Whether a member has worked in this height.
    pub(super) fn was_present(&self, origin: Origin) -> bool {
        self.present.get(origin.index()) == Some(&true)
    }

    /// Whether it has something large that only the next height needs.
    pub(super) fn has_momenta(&self) -> bool {
        matches!(&self.method, MethodOutcome::Projected(own) if own.defense.momenta.is_some())
    }

    pub(super) fn drop_momenta(&mut self) {
        if let MethodOutcome::Projected(own) = &mut self.method {
            own.defense.momenta = None;
        }
    }

    /// The estimator's part, if the records are projected gradients.
    pub(super) fn estimator(&self) -> Option<&EstimatorOutcome> {
        let MethodOutcome::Projected(own) = &self.method else { return None };
        Some(&own.estimator)
    }

    /// Forgets the trust of a place's last member, because a new one takes it.
    pub(super) fn forget(&mut self, place: Origin) {
        match &mut self.method {
            MethodOutcome::Projected(own) => own.defense.forget(place),
            MethodOutcome::Sparse(own) => own.forget(place),
        }
        let attended = self.attendance.as_mut().and_then(|own| own.members.get_mut(place.index()));
        attended.map(std::mem::take);
        self.credits.get_mut(place.index()).map(std::mem::take);
        self.habits.get_mut(place.index()).map(std::mem::take);
    }

    /// Whether these numbers are possible in a run with this number of members.
    pub(super) fn is_plausible(&self, manifest: &Manifest, roster_len: usize) -> bool {
        let added = self.attendance.as_ref().map_or(0, |own| own.added_heights);
        let heights_max = manifest.heights_max().saturating_add(added);
        self.stopping.is_none_or(|stopping| stopping.is_plausible(heights_max, self.height))
            && self.attendance.as_ref().map_or(!manifest.has_references(), |own| {
                manifest.has_references() && own.is_plausible(self.height, roster_len)
            })
            && self.guard.as_ref().is_none_or(|guard| guard.is_plausible(self.height))
            && self.distrusted.windows(2).all(|pair| pair[0] < pair[1])
            && self.distrusted.last().is_none_or(|last| last.index() < roster_len)
            && (0.0..=LEARNING_RATE_MAX).contains(&self.learning_rate_next)
            && self.present.len().max(self.credits.len()) <= roster_len
            && match (&self.method, &manifest.sparse) {
                (MethodOutcome::Projected(own), None) => own.is_plausible(manifest, roster_len),
                (MethodOutcome::Sparse(own), Some(sparse)) => own.is_plausible(sparse, roster_len),
                _ => false,
            }
    }
}

/// The run after one more height.
#[derive(Clone, Debug)]
pub(super) struct Successor {
    pub(super) state: Arc<RunState>,
    pub(super) exclusions: Exclusions,
    /// See [`StoredHeight::verdict`](super::StoredHeight::verdict).
    pub(super) verdict: Arc<[u8]>,
}

/// Members that are excluded from now on, with their audit scores.
pub(super) type Exclusions = Vec<(Origin, Score)>;

/// What a method concludes from a decided height.
pub(super) struct Conclusion {
    pub(super) outcome: HeightOutcome,
    /// The bytes that stand for the height's update in the chain digest.
    pub(super) update: Vec<u8>,
    /// What the log keeps of that update. With the sparse method, it keeps the bytes instead.
    pub(super) decision: Option<Arc<Decision>>,
    pub(super) exclusions: Exclusions,
}
