//! [A black box](crate::subspace::black_box) as an estimator: mirrored pairs of calls.
//!
//! `searching` adapts its probes, and `pacing` lets them begin at the newest point.

mod pacing;
mod searching;
mod updates;

use std::ops::Range;

use crate::base::id::Origin;
use crate::protocol::agreed::projected::EstimatorSettings;
use crate::protocol::run::Run;
use crate::protocol::training::projected::estimator::interface::{
    Estimator, Plan, Planning, Survey, Updater,
};
use crate::protocol::training::projected::estimator::pacer::Pacer;
use crate::protocol::training::projected::estimator::subspace::slots::{assignment_len, least_len};
use crate::protocol::training::projected::height::DecidedHeight;
use crate::run::manifest::Manifest;
use crate::subspace::black_box::{self, Search, Start};
use pacing::BlackBoxPacer;
use updates::BlackBoxUpdater;

#[derive(Debug)]
pub(in crate::protocol) struct BlackBox;

impl Estimator for BlackBox {
    fn updater(&self, manifest: &Manifest) -> Box<dyn Updater> {
        Box::new(BlackBoxUpdater::new(manifest))
    }

    fn pacer(&self, run: &Run) -> Box<dyn Pacer> {
        Box::new(BlackBoxPacer::new(run))
    }

    fn plan(&self, planning: &Planning<'_>) -> Plan {
        let Planning { manifest, before, working, .. } = *planning;
        let settings = manifest.black_box.as_ref().expect("the run has a black box");
        let quotas = before.map_or(&[][..], |before| &before.quotas);
        let pairs = settings.counted_pairs(quotas, manifest.faulty_of(working.len()));
        let twins = match before {
            Some(before) => {
                before.estimator.black_box().and_then(|it| it.search.as_deref()).map(Search::twins)
            }
            None => Search::first(manifest).as_ref().map(Search::twins),
        };
        Plan {
            settings: EstimatorSettings::BlackBox(twins),
            assignment_len: assignment_len(planning, 1, least_len(planning)).min(pairs),
            first_quota: manifest.probes(),
        }
    }

    fn byte(&self, gradient: f64, exponent: i32) -> u8 {
        black_box::byte(gradient, exponent)
    }

    fn has_draws(&self) -> bool {
        true
    }

    /// The steps of a black box are its calls.
    fn steps(&self, _: &DecidedHeight<'_>, _: Origin, probes: Range<usize>) -> u16 {
        2 * probes.len().min(1 << 14) as u16
    }

    /// A search has a rate of its own.
    fn surveys(&self, manifest: &Manifest) -> bool {
        manifest.subspace.step_auto && !manifest.has_adaptive_probes()
    }

    fn proposal(&self, survey: &Survey<'_>) -> Option<f64> {
        let start = Start::of(survey.manifest);
        let rate = start.learning_rate(survey.distance, survey.lengths.squares, survey.closed);
        Some(rate / survey.learning_rate)
    }
}
