//! [MoNNA for SPSA](crate::spsa::monna). A member has the lower one of the weights that the bound
//! and its judges leave it. Within rounds, [the cosines](Cosines) find plain lies.

mod auditor;
mod dossiers;
mod jobs;
mod judge;
mod report;
mod scoring;
mod taking_back;

use super::interface::{Defense, Examiner, Judgment, Standing, reputation_after};
use super::{distances, weighted};
use crate::aggregation::{Cosines, Reputation};
use crate::base::id::Origin;
use crate::protocol::agreed::height::HeightSettings;
use crate::protocol::agreed::projected::DefenseOutcome;
use crate::protocol::method::Test;
use crate::protocol::run::Run;
use crate::protocol::training::projected::estimator::interface::Record;
use crate::protocol::training::projected::height::DecidedHeight;
use crate::protocol::training::projected::records::{Held, Records};
use crate::protocol::training::projected::report::ReportLayout;
use crate::run::manifest::Manifest;
use crate::sparse::finding::Finding;
use judge::Judge;
use report::Report;
pub(in crate::protocol) use scoring::has_judges;

#[derive(Debug)]
pub(in crate::protocol) struct Monna;

impl Defense for Monna {
    fn report_len(&self, manifest: &Manifest, roster_len: usize) -> usize {
        Report::len(manifest, roster_len)
    }

    fn examiner(&self, run: &Run) -> Option<Box<dyn Examiner>> {
        Some(Box::new(Judge::new(run)))
    }

    fn reputation(&self, before: &Reputation) -> Vec<Option<f64>> {
        Cosines::means(before)
    }

    fn standing(&self, _: Held<'_>, records: Records<'_>, _: ReportLayout) -> Standing {
        weighted::standing(records)
    }

    fn judge(
        &self,
        height: &DecidedHeight<'_>,
        clipped: &dyn Fn(u64) -> Option<Vec<Record>>,
    ) -> Judgment {
        let dossiers = dossiers::after(height);
        let mut outcome = DefenseOutcome {
            reputation: reputation_after(height, Cosines::remember),
            scores: scoring::scores(height, &dossiers),
            discredited: dossiers::discredited(height, &dossiers),
            dossiers,
            ..DefenseOutcome::default()
        };
        for (member, score) in (0..).map(Origin).zip(&outcome.scores) {
            outcome.weights.push(score.weight);
            if score.weight == 0.0 {
                outcome.rejected.push(member);
            }
        }
        if let Some(bound) = distances::weigh(height, clipped) {
            for (weight, most) in outcome.weights.iter_mut().zip(bound.weights) {
                *weight = weight.min(most);
            }
            outcome.rejected.extend(bound.rejected);
            outcome.rejected.sort_unstable();
            outcome.rejected.dedup();
            outcome.momenta = Some(bound.momenta);
        }
        Judgment { reweighing: taking_back::decided(height), ..weighted::judgment(height, outcome) }
    }

    /// A member that is always ahead of the others measures at older models, and so agrees less
    /// with them. It therefore waits for the newest model when the cosines begin to doubt it.
    fn staleness(&self, manifest: &Manifest, settings: &HeightSettings, member: Origin) -> u64 {
        let is_doubted = Cosines::doubts(&settings.projected().reputation, member);
        if is_doubted { 1 } else { manifest.subspace.staleness.into() }
    }

    fn test_within_rounds(&self) -> (Test, Finding) {
        (Test::Cosines, Finding::Opposed)
    }
}
