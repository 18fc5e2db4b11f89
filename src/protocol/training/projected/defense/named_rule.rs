//! The [aggregation rule](crate::aggregation) that the manifest names, and nothing else.

use super::interface::{Defense, Judgment, reputation_after};
use crate::aggregation::Reputation;
use crate::base::id::Origin;
use crate::protocol::agreed::projected::DefenseOutcome;
use crate::protocol::method::Test;
use crate::protocol::training::projected::estimator::interface::Record;
use crate::protocol::training::projected::height::DecidedHeight;
use crate::protocol::training::projected::records::weightless;
use crate::sparse::finding::Finding;

#[derive(Debug)]
pub(in crate::protocol) struct NamedRule;

/// How members agreed with each other, by the rule's own measure.
pub(in crate::protocol) fn reputation(height: &DecidedHeight<'_>) -> Reputation {
    let weightless = weightless(height.records.state, height.records.settings);
    let counts = |index: usize| weightless.binary_search(&Origin(index as u16)).is_err();
    reputation_after(height, |reputation, trust, _| reputation.add(trust, counts))
}

impl Defense for NamedRule {
    fn reputation(&self, before: &Reputation) -> Vec<Option<f64>> {
        before.values()
    }

    fn judge(
        &self,
        height: &DecidedHeight<'_>,
        _: &dyn Fn(u64) -> Option<Vec<Record>>,
    ) -> Judgment {
        let outcome = DefenseOutcome { reputation: reputation(height), ..Default::default() };
        Judgment { outcome, ..Judgment::default() }
    }

    fn test_within_rounds(&self) -> (Test, Finding) {
        (Test::Rule, Finding::Distrusted)
    }
}
