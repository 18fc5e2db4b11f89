//! [MoNNA](crate::spsa::monna): each member has a momentum, which must stay near its neighbors.
//!
//! A run can grow until the momenta no longer fit. With SPSA, ratings then take over.

mod weighing;

use crate::aggregation::{Cosines, Reputation};
use crate::base::id::Origin;
use crate::protocol::agreed::height::HeightSettings;
use crate::protocol::method::Test;
use crate::protocol::run::Run;
use crate::protocol::training::projected::defense::interface::{
    Defense, Examiner, Judgment, Standing, reputation_after,
};
use crate::protocol::training::projected::defense::named_rule::{self, NamedRule};
use crate::protocol::training::projected::defense::ratings::{self, Ratings};
use crate::protocol::training::projected::estimator::interface::Record;
use crate::protocol::training::projected::height::DecidedHeight;
use crate::protocol::training::projected::records::{Held, Records};
use crate::protocol::training::projected::report::ReportLayout;
use crate::run::manifest::Manifest;
use crate::sparse::finding::Finding;

/// The defense of SPSA. Within rounds, it compares members by [their cosines](Cosines).
#[derive(Debug)]
pub(in crate::protocol) struct Monna;

impl Defense for Monna {
    fn report_len(&self) -> usize {
        Ratings.report_len()
    }

    fn examiner(&self, run: &Run) -> Option<Box<dyn Examiner>> {
        Ratings.examiner(run)
    }

    fn reputation(&self, before: &Reputation) -> Vec<Option<f64>> {
        Cosines::means(before)
    }

    fn standing(&self, held: Held<'_>, records: Records<'_>, layout: ReportLayout) -> Standing {
        weighing::standing(&held.run.rules.manifest, records)
            .unwrap_or_else(|| Ratings.standing(held, records, layout))
    }

    fn judge(
        &self,
        height: &DecidedHeight<'_>,
        clipped: &dyn Fn(u64) -> Option<Vec<Record>>,
    ) -> Judgment {
        let reputation = reputation_after(height, Cosines::remember);
        let by_ballots = || ratings::rejected(height.records, height.layout);
        let Some(mut weighed) = weighing::weigh(height, clipped) else {
            return ratings::judgment(height, reputation, by_ballots());
        };
        if height.manifest.subspace.overrides.parts.ratings {
            weighed.rejected.extend(by_ballots());
            weighed.rejected.sort();
            weighed.rejected.dedup();
        }
        weighing::judgment(height, reputation, weighed)
    }

    /// A member that is always ahead of the others measures at older models, and so agrees less
    /// with them. It therefore waits for the newest model when the cosines begin to doubt it.
    fn staleness(&self, manifest: &Manifest, settings: &HeightSettings, member: Origin) -> u64 {
        let is_doubted = Cosines::doubts(&settings.projected().reputation, member);
        if is_doubted { 1 } else { manifest.subspace.staleness.into() }
    }

    fn test_within_rounds(&self) -> (Test, Finding) {
        Ratings.test_within_rounds()
    }
}

/// The defense of the subspace method where no audits would find a patient liar: momenta beside the
/// manifest's rule.
#[derive(Debug)]
pub(in crate::protocol) struct UnauditedMonna;

impl Defense for UnauditedMonna {
    fn reputation(&self, before: &Reputation) -> Vec<Option<f64>> {
        NamedRule.reputation(before)
    }

    fn standing(&self, held: Held<'_>, records: Records<'_>, _: ReportLayout) -> Standing {
        weighing::standing(&held.run.rules.manifest, records).unwrap_or_default()
    }

    fn judge(
        &self,
        height: &DecidedHeight<'_>,
        clipped: &dyn Fn(u64) -> Option<Vec<Record>>,
    ) -> Judgment {
        let reputation = named_rule::reputation(height);
        match weighing::weigh(height, clipped) {
            Some(weighed) => weighing::judgment(height, reputation, weighed),
            None => ratings::judgment(height, reputation, Vec::new()),
        }
    }

    fn test_within_rounds(&self) -> (Test, Finding) {
        NamedRule.test_within_rounds()
    }
}
