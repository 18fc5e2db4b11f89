//! What the shared parts ask of an estimator.
//!
//! An [`Estimator`] has the rules, and no state. Each node has an [`Updater`] and a
//! [`Pacer`] of it, which have the state.

use std::fmt::Debug;
use std::ops::Range;

use super::pacer::Pacer;
use crate::aggregation::{Choice, RoundRecords};
use crate::base::id::{Origin, Slot};
use crate::protocol::agreed::height::HeightSettings;
use crate::protocol::agreed::projected::{EstimatorOutcome, EstimatorSettings, ProjectedOutcome};
use crate::protocol::decided::decision::Update;
use crate::protocol::decided::timeline::Coefficients;
use crate::protocol::rules::Shape;
use crate::protocol::run::Run;
use crate::protocol::run_state::state::RunState;
use crate::protocol::training::projected::height::DecidedHeight;
use crate::protocol::training::projected::records::{Held, HeldRound};
use crate::run::manifest::Manifest;
use crate::spsa::lb8;
use crate::spsa::update::RoundUpdate;
use crate::subspace::audit::Sample;
use crate::subspace::job::Assignment;
use crate::subspace::learning_rate::{self, Distance, Lengths, Path};
use crate::subspace::outer_momentum::OuterMomentum;

/// The most octaves by which the scale of the bytes usually changes in a height.
pub(in crate::protocol) const OCTAVES: i32 = 2;

/// The rules of an estimator. They are the same at every node.
pub(in crate::protocol) trait Estimator: Debug + Send + Sync {
    fn updater(&self, manifest: &Manifest) -> Box<dyn Updater>;

    fn pacer(&self, run: &Run) -> Box<dyn Pacer>;

    /// The number of its bytes in a member's report.
    fn report_len(&self, _: &Manifest) -> usize {
        0
    }

    /// How updates grow after their rounds.
    fn momentum(&self, _: &Manifest) -> Option<OuterMomentum> {
        None
    }

    /// The sizes and habits of a run, as far as they are not the `usual` ones.
    fn shape(&self, _: &Manifest, usual: Shape) -> Shape {
        usual
    }

    /// Those of the active members whose records count in a height. `None` if all may send.
    fn senders(
        &self,
        _: &Manifest,
        _: &RunState,
        _height: u64,
        _: &[Origin],
    ) -> Option<Vec<Origin>> {
        None
    }

    /// What members measure in a height.
    fn plan(&self, planning: &Planning<'_>) -> Plan;

    /// The byte of a projected gradient.
    fn byte(&self, gradient: f64, exponent: i32) -> u8 {
        lb8::encode(gradient, exponent)
    }

    /// Whether a byte of zero is a usual result. Audits cannot rely on correlations then.
    fn has_draws(&self) -> bool {
        false
    }

    /// The steps for which a member is credited in a round. `probes` are the places of that
    /// round's among those that have counted in the height.
    fn steps(&self, height: &DecidedHeight<'_>, member: Origin, probes: Range<usize>) -> u16;

    /// Whether each origin counts as present after a height in which they have these `quotas`.
    fn presence(&self, _: &DecidedHeight<'_>, quotas: &[u32]) -> Vec<bool> {
        quotas.iter().map(|quota| *quota > 0).collect()
    }

    /// Whether members measure the model's distance, from which the learning rate follows.
    fn surveys(&self, manifest: &Manifest) -> bool {
        manifest.subspace.step_auto
    }

    /// The multiple of the last learning rate that a member proposes, if members find the rate.
    fn proposal(&self, survey: &Survey<'_>) -> Option<f64>;

    /// The highest learning rate that proposals may lead to, if the next height has `next`. `None`
    /// if the rate stays.
    fn learning_rate_max(&self, manifest: &Manifest, _next: f64) -> Option<f64> {
        manifest.subspace.step_auto.then_some(f64::INFINITY)
    }

    /// The learning rate below which no rollback leads, if members have reported this `loss`.
    fn learning_rate_min(&self, height: &DecidedHeight<'_>, _loss: f32) -> f64 {
        crate::run::guard::least_step(height.manifest.original_learning_rate(), false)
    }
}

/// What the settings of a height follow from.
pub(in crate::protocol) struct Planning<'a> {
    pub manifest: &'a Manifest,
    pub state: &'a RunState,
    pub height: u64,
    /// The outcome of the height before last.
    pub before: Option<&'a ProjectedOutcome>,
    /// The members that are expected to send.
    pub working: &'a [Origin],
    /// The number of those whose records must fill all slots.
    pub fillers: usize,
    pub suspected: &'a [Origin],
}

/// What members measure in a height.
pub(in crate::protocol) struct Plan {
    pub settings: EstimatorSettings,
    /// The most records of a member in a round.
    pub assignment_len: usize,
    /// The records that are expected of a member about which nothing is known.
    pub first_quota: usize,
}

/// What a member has found out about the run's path.
pub(in crate::protocol) struct Survey<'a> {
    pub manifest: &'a Manifest,
    pub state: &'a RunState,
    /// The settings of the height in which it has measured.
    pub settings: Option<&'a HeightSettings>,
    pub distance: Distance,
    /// The norms of the updates of all closed rounds.
    pub lengths: Lengths,
    /// The number of these rounds.
    pub closed: u64,
    /// The last one's learning rate, before and after the schedule.
    pub learning_rate: f64,
    pub scheduled_rate: f64,
    /// The number of its slots, and the mean square of its update.
    pub slots: usize,
    pub square: f64,
}

impl Survey<'_> {
    /// The path of single steps. All have nearly the same length for one learning rate.
    pub(crate) fn single_steps(&self) -> Path {
        Path {
            squares: self.lengths.squares,
            rescaled: self.square * self.closed as f64,
            share: learning_rate::SINGLE_STEP_SHARE,
            slots: self.slots,
        }
    }

    /// The multiple of the last learning rate that suits a path.
    pub(crate) fn multiple(&self, path: Path) -> Option<f64> {
        let multiple = path.multiple(self.distance)?;
        Some(learning_rate::with_earlier(self.manifest, multiple, self.learning_rate, self.closed))
    }
}

/// A member's values of a round, with their slots.
pub(in crate::protocol) type Record = (Origin, Vec<(Slot, f32)>);

/// Turns the records of rounds into updates, at one node.
pub(in crate::protocol) trait Updater: Send + Sync {
    /// The slots at these `positions` of a member's assignment.
    fn slots(
        &mut self,
        run: &Run,
        settings: &HeightSettings,
        round: u64,
        member: Origin,
        positions: Range<usize>,
    ) -> Vec<Slot>;

    /// Adds to a member's assignment what its slots do not say. The member has closed `closed`
    /// rounds. `None` if that is not known here.
    fn complete(
        &mut self,
        held: Held<'_>,
        member: Origin,
        closed: u64,
        assignment: Assignment,
    ) -> Option<Assignment>;

    /// What the defense sees of a round.
    fn compared(&mut self, round: HeldRound<'_>) -> RoundRecords;

    /// Whether a late record changes the tentative weights of the rounds after its own.
    fn reweighs_later_rounds(&self) -> bool {
        true
    }

    /// The update of a round in which the defense has no say, if it can be had more cheaply.
    fn plain_update(&mut self, _: HeldRound<'_>) -> Option<RoundUpdate> {
        None
    }

    /// What a round adds to the model, with the weights that the defense has given.
    fn update(&mut self, round: HeldRound<'_>, weighing: Weighing<'_>) -> RoundUpdate;

    /// What a decided round adds with other weights, if the run's defense can change these.
    fn reweighed(
        &self,
        _: HeldRound<'_>,
        _weights: Vec<f64>,
        _faulty: usize,
    ) -> Option<Coefficients> {
        None
    }

    /// Each member's values in a round, in typical magnitudes and clipped as in an update.
    fn clipped(&self, round: HeldRound<'_>, compared: Option<&RoundRecords>)
    -> Option<Vec<Record>>;

    /// The search that the updates steer, if they do not move the model themselves.
    fn search(&self) -> Option<&dyn Search> {
        None
    }

    fn search_mut(&mut self) -> Option<&mut dyn Search> {
        None
    }

    /// The estimator's part of what follows from a height.
    fn conclude(&self, height: &DecidedHeight<'_>, found: Found<'_>) -> Concluded;

    /// Forgets the rounds before this one.
    fn forget(&mut self, _round: u64) {}
}

/// How the members count in a round.
pub(in crate::protocol) struct Weighing<'a> {
    /// The round as the defense has seen it.
    pub compared: &'a RoundRecords,
    pub choice: Choice,
    /// The number of members that may lie.
    pub faulty: usize,
    pub is_decided: bool,
}

/// A search whose state after each round follows from that after the round before. So a late record
/// changes all later rounds.
pub(in crate::protocol) trait Search {
    /// Takes the update of a round, and returns what that adds to the model.
    fn follow(&mut self, held: Held<'_>, round: u64, update: &RoundUpdate) -> Option<Coefficients>;

    /// Whether probes after so many rounds are so narrow that each late record matters.
    fn is_narrow(&self, held: Held<'_>, closed: u64) -> bool;

    /// The model's coordinates after so many rounds.
    fn point(&self, held: Held<'_>, closed: u64) -> Option<Vec<f64>>;
}

/// What is known of a decided height before its estimator concludes.
pub(in crate::protocol) struct Found<'a> {
    pub held: Held<'a>,
    pub samples: &'a [Sample],
    /// Whether each origin counts as present.
    pub present: &'a [bool],
    /// The bytes that stand for the height's update in the chain digest.
    pub digested: &'a mut Vec<u8>,
}

/// What an estimator concludes from a height.
pub(in crate::protocol) struct Concluded {
    pub outcome: EstimatorOutcome,
    /// What the log keeps of the height's update.
    pub update: Update,
    /// The scale of the bytes in the height after next.
    pub exponent_next: i32,
    /// The local steps of the height's rounds, and those of later ones. Zero without local steps.
    pub local_steps: (u16, u16),
    /// The most heights that the run can still have after this one, if the estimator limits them.
    pub heights_left: Option<u64>,
    /// The learning rate of the height after next, if the members' proposals do not set it.
    pub learning_rate: Option<f64>,
}

impl Concluded {
    /// The usual conclusion. The scale moves towards the one that `suits` the height's records.
    pub(crate) fn new(
        height: &DecidedHeight<'_>,
        outcome: EstimatorOutcome,
        update: Update,
        suits: Option<i32>,
        octaves: i32,
    ) -> Concluded {
        let exponent = height.records.settings.projected().exponent;
        let exponent_next =
            suits.unwrap_or(exponent).clamp(exponent - octaves, exponent + octaves).clamp(-60, 60);
        Concluded {
            outcome,
            update,
            exponent_next,
            local_steps: (0, 0),
            heights_left: None,
            learning_rate: None,
        }
    }
}
