//! [The subspace method](crate::subspace) as an estimator.
//!
//! With a backward pass, a node fills its whole assignment from one minibatch, or from a path of
//! local steps. With probes, it fills the first [`PROBES`](crate::run::manifest::PROBES) slots, a
//! few at a time. While others take local steps, it fills more.

pub(in crate::protocol) mod pacing;
pub(in crate::protocol) mod paths;
pub(in crate::protocol) mod slots;

use std::ops::Range;

use crate::base::id::Origin;
use crate::protocol::agreed::projected::EstimatorSettings;
use crate::protocol::run::Run;
use crate::protocol::training::projected::estimator::interface::{
    Estimator, Plan, Planning, Survey, Updater,
};
use crate::protocol::training::projected::estimator::pacer::Pacer;
use crate::protocol::training::projected::height::DecidedHeight;
use crate::run::guard;
use crate::run::manifest::Manifest;
use crate::subspace::learning_rate::{self, Path};
use crate::subspace::outer_momentum::OuterMomentum;
use crate::subspace::pace::{self, Pace};
use pacing::SubspacePacer;
use paths::{Paths, SubspaceUpdater};
use slots::{ASSIGNMENT_MIN, assignment_len, least_len};

#[derive(Debug)]
pub(in crate::protocol) struct Subspace;

/// The numbers of local steps that members have agreed on for a height.
pub(in crate::protocol) fn agreed_pace(Planning { manifest, before, .. }: &Planning<'_>) -> Pace {
    match before {
        _ if !manifest.has_local_steps() => Pace::default(),
        Some(before) => before.estimator.subspace().map(|it| it.pace.clone()).unwrap_or_default(),
        None => Pace::first(manifest),
    }
}

/// The plan with this pace, in which assignments of single steps have at least `least` slots.
pub(in crate::protocol) fn plan_with(planning: &Planning<'_>, pace: Pace, least: usize) -> Plan {
    let least = if planning.manifest.has_local_steps() { ASSIGNMENT_MIN } else { least };
    Plan {
        assignment_len: assignment_len(planning, pace.copies.max(1).into(), least),
        first_quota: planning.manifest.probes(),
        settings: EstimatorSettings::Subspace(pace),
    }
}

impl Estimator for Subspace {
    fn updater(&self, _: &Manifest) -> Box<dyn Updater> {
        Box::new(SubspaceUpdater::new(&Paths))
    }

    fn pacer(&self, run: &Run) -> Box<dyn Pacer> {
        Box::new(SubspacePacer::new(run))
    }

    fn report_len(&self, manifest: &Manifest) -> usize {
        if manifest.has_local_steps() { pace::REPORT_LEN } else { 0 }
    }

    fn momentum(&self, manifest: &Manifest) -> Option<OuterMomentum> {
        manifest.has_local_steps().then_some(OuterMomentum::USUAL)
    }

    fn plan(&self, planning: &Planning<'_>) -> Plan {
        let mut pace = agreed_pace(planning);
        if planning.manifest.has_local_steps() {
            // Their records have no weight anyway, and even probes can repeat a single step.
            for origin in planning.suspected {
                pace.take_one_step(origin.index());
            }
        }
        plan_with(planning, pace, least_len(planning))
    }

    fn steps(&self, height: &DecidedHeight<'_>, member: Origin, _: Range<usize>) -> u16 {
        // Without local steps, the pace has none.
        let steps = height.records.settings.projected().pace().steps(member.index());
        steps.max(height.manifest.ruleset().steps_as_taken.into())
    }

    fn surveys(&self, manifest: &Manifest) -> bool {
        manifest.subspace.step_auto || manifest.has_local_steps()
    }

    fn proposal(&self, survey: &Survey<'_>) -> Option<f64> {
        let Some(momentum) = self.momentum(survey.manifest) else {
            return survey.multiple(survey.single_steps());
        };
        survey.multiple(Path {
            squares: survey.lengths.squares * momentum.carried() * momentum.carried(),
            rescaled: survey.lengths.unscaled * survey.scheduled_rate.powi(2),
            share: learning_rate::LOCAL_STEPS_SHARE,
            slots: survey.slots,
        })
    }

    fn learning_rate_max(&self, manifest: &Manifest, next: f64) -> Option<f64> {
        match (manifest.subspace.step_auto, manifest.has_local_steps()) {
            (true, true) => {
                Some(learning_rate::longest(&manifest.model, manifest.original_learning_rate()))
            }
            (true, false) => Some(f64::INFINITY),
            // A given rate only falls, if it raises the loss.
            (false, true) => Some(next),
            (false, false) => None,
        }
    }

    fn learning_rate_min(&self, DecidedHeight { manifest, .. }: &DecidedHeight<'_>, _: f32) -> f64 {
        let adjusts = manifest.subspace.step_auto && manifest.has_local_steps();
        guard::least_step(manifest.original_learning_rate(), adjusts)
    }
}
