//! What all nodes agree on about a height whose records are projected gradients.
//!
//! The run's estimator and its defense each have a part of their own.

use std::sync::Arc;

use bincode::{Decode, Encode};

use crate::aggregation::Reputation;
use crate::aggregation::quorum::Duty;
use crate::base::id::Origin;
use crate::run::manifest::Manifest;
use crate::run::stopping::Schedule;
use crate::spsa::monna::audit::Dossier;
use crate::spsa::monna::bound::Momenta;
use crate::spsa::monna::score::Score;
use crate::spsa::outcome::{SpsaOutcome, SpsaSettings};
use crate::subspace::audit::{Sample, Watch};
use crate::subspace::black_box::momenta::PairMomenta;
use crate::subspace::black_box::noise::TwinSchedule;
use crate::subspace::learning_rate::Lengths;
use crate::subspace::outcome::{BlackBoxOutcome, SubspaceOutcome};
use crate::subspace::pace::{self, Pace};

/// The settings of a height.
#[derive(Clone, Debug)]
pub(in crate::protocol) struct ProjectedSettings {
    /// The scale of its bytes ([`crate::spsa::lb8`]).
    pub exponent: i32,
    /// Records that are expected of each origin in a round.
    pub quotas: Vec<u32>,
    /// The part of the learning rate that applies in each round.
    pub schedule: Schedule,
    /// Maximum number of a member's records in a round that count. The wire format allows more.
    pub assignment_len: usize,
    /// The members whose records count, in order, if not all may send.
    pub senders: Option<Vec<Origin>>,
    /// Members whose records have no weight after the last audits, in order.
    pub suspected: Vec<Origin>,
    /// The members on duty, if its rounds need references.
    pub duty: Option<Duty>,
    /// The additional audits that are made in this height.
    pub watch: Watch,
    /// How much each member agreed with the others in earlier rounds, if the defense compares them.
    pub reputation: Vec<Option<f64>>,
    pub estimator: EstimatorSettings,
}

/// An estimator's part of [`ProjectedSettings`].
#[derive(Clone, Debug)]
pub(in crate::protocol) enum EstimatorSettings {
    Spsa(SpsaSettings),
    /// The numbers of local steps.
    Subspace(Pace),
    /// When members measure twins, if probes adapt.
    BlackBox(Option<TwinSchedule>),
}

/// Why an estimator can rely on finding its own part.
const ONE_ESTIMATOR: &str = "a run has one estimator, which makes the settings";

impl ProjectedSettings {
    /// Whether a member's records may count.
    pub(crate) fn is_sender(&self, origin: Origin) -> bool {
        self.senders.as_ref().is_none_or(|senders| senders.binary_search(&origin).is_ok())
    }

    /// Whether the last audits have taken a member's weight.
    pub(crate) fn is_suspected(&self, origin: Origin) -> bool {
        self.suspected.binary_search(&origin).is_ok()
    }

    pub(crate) fn spsa(&self) -> &SpsaSettings {
        let EstimatorSettings::Spsa(spsa) = &self.estimator else {
            unreachable!("{ONE_ESTIMATOR}")
        };
        spsa
    }

    pub(crate) fn pace(&self) -> &Pace {
        let EstimatorSettings::Subspace(pace) = &self.estimator else {
            unreachable!("{ONE_ESTIMATOR}")
        };
        pace
    }

    /// Whether a member takes more local steps than a probe at their start can tell about.
    pub(crate) fn has_long_path(&self, origin: Origin) -> bool {
        matches!(&self.estimator, EstimatorSettings::Subspace(steps) if steps.steps(origin.index()) > pace::FIRST)
    }

    /// When members measure twins. `None` if they never do.
    pub(crate) fn twins(&self) -> Option<TwinSchedule> {
        let EstimatorSettings::BlackBox(twins) = self.estimator else { return None };
        twins
    }
}

/// What later heights need to know of a certified one.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub(in crate::protocol) struct ProjectedOutcome {
    /// The usual number of records of each origin in a round. It is zero for an origin without
    /// records in the whole height.
    pub quotas: Vec<u32>,
    /// The scale of the bytes in the height after next.
    pub exponent_next: i32,
    /// The norms of all updates up to this height. They tell how far chance alone would lead.
    pub lengths: Lengths,
    /// What the audits in this height found.
    pub audits: Vec<Sample>,
    /// The additional audits of the height after next.
    pub watch: Watch,
    pub estimator: EstimatorOutcome,
    pub defense: DefenseOutcome,
}

/// An estimator's part of a [`ProjectedOutcome`].
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub(in crate::protocol) enum EstimatorOutcome {
    /// It has nothing to remember.
    #[default]
    Nothing,
    Spsa(SpsaOutcome),
    Subspace(SubspaceOutcome),
    BlackBox(BlackBoxOutcome),
}

impl EstimatorOutcome {
    pub(crate) fn spsa(&self) -> Option<&SpsaOutcome> {
        if let EstimatorOutcome::Spsa(outcome) = self { Some(outcome) } else { None }
    }

    pub(crate) fn subspace(&self) -> Option<&SubspaceOutcome> {
        if let EstimatorOutcome::Subspace(outcome) = self { Some(outcome) } else { None }
    }

    pub(crate) fn black_box(&self) -> Option<&BlackBoxOutcome> {
        if let EstimatorOutcome::BlackBox(outcome) = self { Some(outcome) } else { None }
    }

    fn is_plausible(&self, manifest: &Manifest, roster_len: usize) -> bool {
        let committee = self.spsa().and_then(|spsa| spsa.committee.as_ref());
        let black_box = self.black_box().cloned().unwrap_or_default();
        committee.is_none_or(|committee| committee.is_plausible(roster_len))
            && black_box.is_plausible(manifest, roster_len)
    }
}

/// A defense's part of a [`ProjectedOutcome`].
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub(in crate::protocol) struct DefenseOutcome {
    /// How members agreed with each other in all rounds up to this height, if they are compared.
    pub reputation: Reputation,
    /// The members that the judges leave out in the next height, in order.
    pub rejected: Vec<Origin>,
    /// The most weight of each origin in the next height. A missing one is 1.
    pub weights: Vec<f32>,
    /// What the judges of each origin have found, with SPSA.
    pub scores: Vec<Score>,
    /// The judges whose reports have failed their audits, in order.
    pub discredited: Vec<Origin>,
    /// What is known of each origin as an audited judge. Only the newest outcome has these.
    pub dossiers: Vec<Dossier>,
    /// The members' momenta after this height. They are large, so only the newest outcome has them.
    pub momenta: Option<Arc<Momenta>>,
    /// Their momenta in a run with a black box's pairs. Only the newest outcome has them.
    pub pair_momenta: Option<Arc<PairMomenta>>,
}

impl DefenseOutcome {
    pub(crate) fn weight(&self, member: Origin) -> f32 {
        self.weights.get(member.index()).copied().unwrap_or(1.0)
    }

    pub(crate) fn score(&self, member: Origin) -> Score {
        self.scores.get(member.index()).copied().unwrap_or_default()
    }

    /// Forgets the trust of a place's last member, because a new one takes it.
    pub(crate) fn forget(&mut self, place: Origin) {
        self.reputation.forget(place.index());
        self.rejected.retain(|origin| *origin != place);
        if let Some(weight) = self.weights.get_mut(place.index()) {
            *weight = 1.0;
        }
        self.scores.get_mut(place.index()).map(std::mem::take);
        self.discredited.retain(|origin| *origin != place);
        self.dossiers.get_mut(place.index()).map(std::mem::take);
        for dossier in &mut self.dossiers {
            dossier.forget(place);
        }
        if let Some(momenta) = &mut self.momenta {
            Arc::make_mut(momenta).forget(place);
        }
        if let Some(momenta) = &mut self.pair_momenta {
            Arc::make_mut(momenta).forget(place);
        }
    }

    fn is_plausible(&self, manifest: &Manifest, roster_len: usize) -> bool {
        let parameters = manifest.subspace.parameters;
        self.rejected.is_sorted_by(|a, b| a < b)
            && self.rejected.last().is_none_or(|last| last.index() < roster_len)
            && self.weights.len().max(self.scores.len()) <= roster_len
            && self.scores.iter().all(Score::is_plausible)
            && self.discredited.len().max(self.dossiers.len()) <= roster_len
            && self.dossiers.iter().all(|dossier| dossier.is_plausible(roster_len))
            && self.weights.iter().all(|weight| (0.0..=1.0).contains(weight))
            && self.momenta.as_ref().is_none_or(|all| all.is_plausible(roster_len, parameters))
            && self
                .pair_momenta
                .as_ref()
                .is_none_or(|all| all.is_plausible(roster_len, manifest.pair_direction_len()))
            && self.reputation.is_plausible(roster_len)
    }
}

impl ProjectedOutcome {
    /// Whether these numbers are possible in a run with this number of members.
    pub(crate) fn is_plausible(&self, manifest: &Manifest, roster_len: usize) -> bool {
        (-60..=60).contains(&self.exponent_next)
            && self.lengths.is_plausible()
            && self.audits.iter().all(Sample::is_plausible)
            && self.watch.is_plausible(roster_len)
            && self.estimator.is_plausible(manifest, roster_len)
            && self.defense.is_plausible(manifest, roster_len)
    }
}
