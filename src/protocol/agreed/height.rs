//! The parts of a height's settings and outcome that all methods have.

use std::sync::Arc;

use bincode::{Decode, Encode};

use super::projected::{EstimatorOutcome, ProjectedOutcome, ProjectedSettings};
use super::search::SearchOutcome;
use crate::base::id::{Origin, Round};
use crate::consensus::ledger::SegmentLimits;
use crate::protocol::decided::decision::TakenBack;
use crate::protocol::decided::decision::{Decision, Sequel, Update};
use crate::protocol::released::habit::Habit;
use crate::run::attendance::Attendance;
use crate::run::credit::Credit;
use crate::run::guard::Guard;
use crate::run::manifest::Manifest;
use crate::run::stopping::Stopping;
use crate::sparse::outcome::{SparseOutcome, SparseSettings};
use crate::subspace::audit::Score;

/// The range of the learning rate, as in the manifest.
pub(in crate::protocol) const LEARNING_RATE_MIN: f64 = 1.0 / (1 << 24) as f64;
pub(in crate::protocol) const LEARNING_RATE_MAX: f64 = 256.0;

/// The settings of a height. They follow from the height before last.
#[derive(Clone, Debug)]
pub(in crate::protocol) struct HeightSettings {
    pub(in crate::protocol) height: u64,
    pub(in crate::protocol) roster_len: usize,
    /// The members that are expected to work, in order.
    pub(in crate::protocol) active: Vec<Origin>,
    /// The learning rate, before the schedule.
    pub(in crate::protocol) learning_rate: f64,
    pub(in crate::protocol) limits: SegmentLimits,
    pub(in crate::protocol) method: MethodSettings,
}

/// A method's part of [`HeightSettings`].
#[derive(Clone, Debug)]
pub(in crate::protocol) enum MethodSettings {
    Projected(Box<ProjectedSettings>),
    Sparse(SparseSettings),
    /// A search needs none, since each call names its plan.
    Search,
}

/// Why a method can rely on finding its own part.
pub(super) const ONE_METHOD: &str = "a run has one method, and snapshots are checked for it";

impl HeightSettings {
    pub(in crate::protocol) fn projected(&self) -> &ProjectedSettings {
        let MethodSettings::Projected(own) = &self.method else { unreachable!("{ONE_METHOD}") };
        own
    }

    pub(in crate::protocol) fn sparse(&self) -> &SparseSettings {
        let MethodSettings::Sparse(own) = &self.method else { unreachable!("{ONE_METHOD}") };
        own
    }

    /// Whether a member's second pair in one of its rounds is the twin of its first.
    pub(in crate::protocol) fn has_twin(&self, round: u64, member: Origin) -> bool {
        self.projected()
            .twins()
            .is_some_and(|twins| twins.is_due(Round(round), member, &self.active))
    }

    /// The learning rate of one of its rounds, with projected gradients.
    pub(in crate::protocol) fn learning_rate_in(&self, round: u64) -> f64 {
        self.learning_rate * self.projected().schedule.factor(Round(round))
    }

    /// The number of members whose records may count: those of the committee, or of the whole roster.
    pub(in crate::protocol) fn sender_count(&self) -> usize {
        self.projected().senders.as_ref().map_or(self.roster_len, Vec::len)
    }

    /// Whether a member is there, and waits for its turn in the committee.
    pub(in crate::protocol) fn rests(&self, member: Origin) -> bool {
        !self.projected().is_sender(member) && self.active.binary_search(&member).is_ok()
    }

    /// The members that are expected to send, in order.
    pub(in crate::protocol) fn working(&self) -> &[Origin] {
        self.projected().senders.as_deref().unwrap_or(&self.active)
    }
}

/// What later heights need to know of a certified one.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(in crate::protocol) struct HeightOutcome {
    pub(in crate::protocol) height: u64,
    /// Whether each origin has worked in it.
    pub(in crate::protocol) present: Vec<bool>,
    /// The learning rate of the height after next.
    pub(in crate::protocol) learning_rate_next: f64,
    /// When the run ends, if that can be early.
    pub(in crate::protocol) stopping: Option<Stopping>,
    /// What is known about divergence, if the run watches for it.
    pub(in crate::protocol) guard: Option<Guard>,
    /// The members that the method's defense has left without weight, in order.
    pub(in crate::protocol) distrusted: Vec<Origin>,
    /// What is known about the members' work, if the run has references.
    pub(in crate::protocol) attendance: Option<Attendance>,
    /// What each member has given so far, by origin. Runs of released protocols have none.
    pub(in crate::protocol) credits: Vec<Credit>,
    /// What the sparse method of protocol 21 remembers of each member, by origin. Other runs have none.
    pub(in crate::protocol) habits: Vec<Habit>,
    pub(in crate::protocol) method: MethodOutcome,
}

/// A method's part of a [`HeightOutcome`].
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(in crate::protocol) enum MethodOutcome {
    Projected(ProjectedOutcome),
    Sparse(SparseOutcome),
    Search(SearchOutcome),
}

impl HeightOutcome {
    pub(in crate::protocol) fn projected(&self) -> &ProjectedOutcome {
        let MethodOutcome::Projected(own) = &self.method else { unreachable!("{ONE_METHOD}") };
        own
    }

    pub(in crate::protocol) fn sparse(&self) -> &SparseOutcome {
        let MethodOutcome::Sparse(own) = &self.method else { unreachable!("{ONE_METHOD}") };
        own
    }

    /// Whether a member has worked in this height.
    pub(in crate::protocol) fn was_present(&self, origin: Origin) -> bool {
        self.present.get(origin.index()) == Some(&true)
    }

    /// The search's part, if the run has one.
    pub(in crate::protocol) fn search(&self) -> Option<&SearchOutcome> {
        let MethodOutcome::Search(own) = &self.method else { return None };
        Some(own)
    }

    /// Whether it has something large that only the next height needs.
    pub(in crate::protocol) fn has_large_parts(&self) -> bool {
        match &self.method {
            MethodOutcome::Projected(own) => {
                own.defense.momenta.is_some()
                    || own.defense.pair_momenta.is_some()
                    || !own.defense.dossiers.is_empty()
            }
            MethodOutcome::Sparse(_) => false,
            MethodOutcome::Search(own) => own.search.is_some(),
        }
    }

    pub(in crate::protocol) fn drop_large_parts(&mut self) {
        match &mut self.method {
            MethodOutcome::Projected(own) => {
                own.defense.momenta = None;
                own.defense.pair_momenta = None;
                own.defense.dossiers = Vec::new();
            }
            MethodOutcome::Sparse(_) => {}
            MethodOutcome::Search(own) => own.search = None,
        }
    }

    /// The estimator's part, if the records are projected gradients.
    pub(in crate::protocol) fn estimator(&self) -> Option<&EstimatorOutcome> {
        let MethodOutcome::Projected(own) = &self.method else { return None };
        Some(&own.estimator)
    }

    /// Forgets the trust of a place's last member, because a new one takes it.
    pub(in crate::protocol) fn forget(&mut self, place: Origin) {
        match &mut self.method {
            MethodOutcome::Projected(own) => own.defense.forget(place),
            MethodOutcome::Sparse(own) => own.forget(place),
            MethodOutcome::Search(own) => {
                if let Some(search) = &mut own.search {
                    Arc::make_mut(search).forget(place);
                }
            }
        }
        let attended = self.attendance.as_mut().and_then(|own| own.members.get_mut(place.index()));
        attended.map(std::mem::take);
        self.credits.get_mut(place.index()).map(std::mem::take);
        self.habits.get_mut(place.index()).map(std::mem::take);
    }

    /// Whether these numbers are possible in a run with this number of members.
    pub(in crate::protocol) fn is_plausible(&self, manifest: &Manifest, roster_len: usize) -> bool {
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
                (MethodOutcome::Search(own), None) => own.is_plausible(manifest, roster_len),
                (MethodOutcome::Projected(own), None) => {
                    manifest.surrogate().is_none() && own.is_plausible(manifest, roster_len)
                }
                (MethodOutcome::Sparse(own), Some(sparse)) => own.is_plausible(sparse, roster_len),
                _ => false,
            }
    }
}

/// Members that are excluded from now on, with their audit scores if the method has such.
pub(in crate::protocol) type Exclusions = Vec<(Origin, Option<Score>)>;

/// What a method concludes from a decided height.
#[derive(Clone)]
pub(in crate::protocol) struct Conclusion {
    pub(in crate::protocol) outcome: HeightOutcome,
    /// The bytes that stand for the height's update in the chain digest.
    pub(in crate::protocol) update: Vec<u8>,
    /// What the log keeps of that update.
    pub(in crate::protocol) decision: Arc<Decision>,
    pub(in crate::protocol) exclusions: Exclusions,
}

impl HeightOutcome {
    /// What the log keeps of this height, if it has this `update`, no momentum, and convicts nobody.
    pub(in crate::protocol) fn decision(&self, manifest: &Manifest, update: Update) -> Decision {
        let first_round = |height: u64| height * u64::from(manifest.rounds_per_height);
        let rollback = self.guard.as_ref().and_then(Guard::last);
        let rollback = rollback.filter(|rollback| rollback.height == self.height);
        let stopping = self.stopping.unwrap_or_else(|| Stopping::first(manifest));
        let is_last = self.height + 1 == stopping.heights();
        let best = if is_last { stopping.earlier_best(manifest) } else { None };
        let origins = (0..self.present.len() as u16).map(Origin);
        Decision {
            rounds: first_round(self.height)..first_round(self.height + 1),
            update,
            momentum: None,
            reweighing: None,
            taken_back: rollback.map(|it| TakenBack::by(&it, manifest.rounds_per_height)),
            best: best.map(|best| first_round(best.heights)),
            sequel: Sequel {
                heights: stopping.heights(),
                learning_rate: self.learning_rate_next,
                absent: origins.filter(|origin| !self.was_present(*origin)).collect(),
                convicted: Vec::new(),
            },
        }
    }
}
