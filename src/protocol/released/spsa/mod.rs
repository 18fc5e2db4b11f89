//! The defenses of SPSA in protocols 24 and 25.
//!
//! Protocol 25 has the [distances of momenta](crate::spsa::monna::bound) where these fit. Other runs
//! have *ratings*: each member's report has a [ballot] against those whose records did not help it.

mod ballot;

use crate::aggregation::{Aggregator, Cosines, Opposition, Reputation};
use crate::base::id::Origin;
use crate::protocol::method::Test;
use crate::protocol::training::projected::defense::distances;
use crate::protocol::training::projected::defense::interface::{
    Defense, Judgment, Standing, rejected_before, reputation_after,
};
use crate::protocol::training::projected::defense::weighted;
use crate::protocol::training::projected::estimator::interface::Record;
use crate::protocol::training::projected::height::DecidedHeight;
use crate::protocol::training::projected::records::{Held, Records};
use crate::protocol::training::projected::report::ReportLayout;
use crate::run::manifest::Manifest;
use crate::sparse::finding::Finding;
use ballot::{Ballot, Circle};

/// The test within the rounds of such a run.
pub(super) fn aggregator(manifest: &Manifest) -> &'static dyn Aggregator {
    if manifest.has_momenta() { &Cosines::USUAL } else { &Opposition }
}

/// The defense of such a run.
pub(in crate::protocol) fn defense(manifest: &Manifest) -> &'static dyn Defense {
    if manifest.has_momenta() {
        &Rated { has_momenta: true }
    } else {
        &Rated { has_momenta: false }
    }
}

#[derive(Debug)]
struct Rated {
    /// Whether the run began with momenta. It can grow until they no longer fit.
    has_momenta: bool,
}

impl Defense for Rated {
    fn report_len(&self, _: &Manifest, _: usize) -> usize {
        Ballot::LEN
    }

    fn reputation(&self, before: &Reputation) -> Vec<Option<f64>> {
        if self.has_momenta { Cosines::means(before) } else { before.totals() }
    }

    /// Until a height is decided, its rounds get the last verdict that is known.
    fn standing(&self, held: Held<'_>, records: Records<'_>, layout: ReportLayout) -> Standing {
        if let Some(standing) = distances::standing(&held.run.rules.manifest, records) {
            return standing;
        }
        let rejected = match held.deciding.certified_digest(records.settings.height) {
            Some(_) => rejected(records, layout),
            None => rejected_before(records.state, held.deciding.certified(), 1).to_vec(),
        };
        Standing { rejected, weights: Vec::new() }
    }

    fn judge(
        &self,
        height: &DecidedHeight<'_>,
        clipped: &dyn Fn(u64) -> Option<Vec<Record>>,
    ) -> Judgment {
        let remember = if self.has_momenta { Cosines::remember } else { Opposition::remember };
        let reputation = reputation_after(height, remember);
        if let Some(judgment) = distances::judgment(height, &reputation, clipped) {
            return judgment;
        }
        weighted::verdict(height, reputation, rejected(height.records, height.layout))
    }

    fn test_within_rounds(&self) -> (Test, Finding) {
        (Test::Cosines, Finding::Opposed)
    }
}

/// The members that the ballots of a decided height reject.
fn rejected(records: Records<'_>, layout: ReportLayout) -> Vec<Origin> {
    let Records { state, settings, .. } = records;
    let Some(duty) = &settings.projected().duty else { return Vec::new() };
    let ballot = |&rater: &Origin| {
        let bytes =
            records.report(rater).and_then(|report| report.get(layout.defense..)?.first_chunk());
        (rater, bytes.map_or(Ballot::default(), |bytes| Ballot::from_bytes(*bytes)))
    };
    let raters = duty.members.iter().filter(|rater| !state.is_excluded(**rater, settings.height));
    ballot::rejected(
        &Circle::new(settings.roster_len),
        &raters.map(ballot).collect::<Vec<_>>(),
        rejected_before(state, settings.height, 1),
        duty.faulty(),
    )
}
