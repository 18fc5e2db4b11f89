//! [Ratings](crate::spsa::rating), the defense of SPSA where momenta do not fit. Members probe
//! along each other's records, and their ballots reject liars.

mod rater;

use crate::aggregation::{Opposition, Reputation};
use crate::base::id::Origin;
use crate::protocol::agreed::projected::DefenseOutcome;
use crate::protocol::method::Test;
use crate::protocol::run::Run;
use crate::protocol::training::projected::defense::interface::{
    Defense, Examiner, Judgment, Standing, rejected_before, reputation_after,
};
use crate::protocol::training::projected::estimator::interface::Record;
use crate::protocol::training::projected::height::DecidedHeight;
use crate::protocol::training::projected::records::{Held, Records};
use crate::protocol::training::projected::report::ReportLayout;
use crate::sparse::finding::Finding;
use crate::spsa::rating::ballot::{self, Ballot, Circle};
use rater::Rater;

/// A verdict changes the model notably if it rejects one in this number of members.
pub(in crate::protocol) const NOTABLE_PART: usize = 8;

#[derive(Debug)]
pub(in crate::protocol) struct Ratings;

impl Defense for Ratings {
    fn report_len(&self) -> usize {
        Ballot::LEN
    }

    fn examiner(&self, run: &Run) -> Option<Box<dyn Examiner>> {
        Some(Box::new(Rater::new(run)))
    }

    fn reputation(&self, before: &Reputation) -> Vec<Option<f64>> {
        before.totals()
    }

    /// Until a height is decided, its rounds get the last verdict that is known.
    fn standing(&self, held: Held<'_>, records: Records<'_>, layout: ReportLayout) -> Standing {
        let rejected = match held.deciding.certified_digest(records.settings.height) {
            Some(_) => rejected(records, layout),
            None => rejected_before(records.state, held.deciding.certified(), 1).to_vec(),
        };
        Standing { rejected, rejected_by: Some(Test::Ratings), weights: Vec::new() }
    }

    fn judge(
        &self,
        height: &DecidedHeight<'_>,
        _: &dyn Fn(u64) -> Option<Vec<Record>>,
    ) -> Judgment {
        let reputation = reputation_after(height, Opposition::remember);
        judgment(height, reputation, rejected(height.records, height.layout))
    }

    fn test_within_rounds(&self) -> (Test, Finding) {
        (Test::Cosines, Finding::Opposed)
    }
}

/// The judgment on a height in whose own rounds these members are `rejected`.
pub(in crate::protocol) fn judgment(
    height: &DecidedHeight<'_>,
    reputation: Reputation,
    rejected: Vec<Origin>,
) -> Judgment {
    Judgment {
        left_out: rejected.clone(),
        outcome: DefenseOutcome { reputation, rejected, ..Default::default() },
        may_overshoot: follows_new_verdict(height.records),
    }
}

/// Whether the loss that is reported in a height may only show the effect of a new verdict.
///
/// A verdict takes the liars out of rounds in which the others have already pushed back. The models of
/// the next two heights overshoot by that, until later records correct it. A rollback would only lose them.
fn follows_new_verdict(Records { state, settings, .. }: Records<'_>) -> bool {
    let rejected = |back| rejected_before(state, settings.height, back);
    // A report has the loss of the model two heights back.
    [2, 3].into_iter().any(|back| {
        let new = rejected(back).iter().filter(|member| !rejected(back + 1).contains(member));
        new.count() * NOTABLE_PART >= settings.active.len().max(1)
    })
}

/// The members that the ballots of a decided height reject.
pub(in crate::protocol) fn rejected(records: Records<'_>, layout: ReportLayout) -> Vec<Origin> {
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
