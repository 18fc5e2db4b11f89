//! The defense of the subspace method where no audits would find a patient liar: the
//! [distances of momenta](crate::spsa::monna::bound), beside the manifest's rule.

use std::sync::Arc;

use super::interface::{Defense, Judgment, Standing};
use super::named_rule::{self, NamedRule};
use super::weighted;
use crate::aggregation::Reputation;
use crate::base::id::Round;
use crate::protocol::agreed::projected::DefenseOutcome;
use crate::protocol::method::Test;
use crate::protocol::training::projected::estimator::interface::Record;
use crate::protocol::training::projected::height::DecidedHeight;
use crate::protocol::training::projected::records::{Held, Records};
use crate::protocol::training::projected::report::ReportLayout;
use crate::run::manifest::Manifest;
use crate::sparse::finding::Finding;
use crate::spsa::monna::bound::{HeightRecords, Weighing};

#[derive(Debug)]
pub(in crate::protocol) struct Distances;

impl Defense for Distances {
    fn reputation(&self, before: &Reputation) -> Vec<Option<f64>> {
        NamedRule.reputation(before)
    }

    fn standing(&self, held: Held<'_>, records: Records<'_>, _: ReportLayout) -> Standing {
        standing(&held.run.rules.manifest, records).unwrap_or_default()
    }

    fn judge(
        &self,
        height: &DecidedHeight<'_>,
        clipped: &dyn Fn(u64) -> Option<Vec<Record>>,
    ) -> Judgment {
        let reputation = named_rule::reputation(height);
        judgment(height, &reputation, clipped)
            .unwrap_or_else(|| weighted::verdict(height, reputation, Vec::new()))
    }

    fn test_within_rounds(&self) -> (Test, Finding) {
        NamedRule.test_within_rounds()
    }
}

/// What the momenta say of the members in a height, if they fit.
pub(in crate::protocol) fn standing(manifest: &Manifest, records: Records<'_>) -> Option<Standing> {
    manifest.momentum_len(records.settings.roster_len)?;
    Some(weighted::standing(records))
}

/// Weighs the members after a height, if their momenta fit. `clipped` gives the values of a round.
pub(in crate::protocol) fn weigh(
    height: &DecidedHeight<'_>,
    clipped: &dyn Fn(u64) -> Option<Vec<Record>>,
) -> Option<Weighing> {
    let DecidedHeight { run, manifest, records, .. } = *height;
    let Records { state, settings, .. } = records;
    let parameters = manifest.momentum_len(settings.roster_len)?;
    let whole = settings.projected().assignment_len * manifest.rounds_per_height as usize;
    let mut sent = HeightRecords::new(manifest.basis(), parameters, whole);
    if manifest.faulty_of(settings.roster_len) > 0 {
        for round in run.rules.rounds_of(settings.height) {
            for (origin, values) in clipped(round)? {
                sent.add(Round(round), origin, values);
            }
        }
    }
    let faulty = height.tolerated(sent.senders());
    let before = state.last().and_then(|last| last.projected().defense.momenta.clone());
    let mut before = before.unwrap_or_default();
    if let Some(senders) = &settings.projected().senders {
        before = Arc::new(before.of_only(senders));
    }
    Some(before.weigh(&sent, settings.roster_len, faulty, manifest.subspace.overrides.parts))
}

/// The judgment by the bound and the panels, if the momenta fit.
pub(in crate::protocol) fn judgment(
    height: &DecidedHeight<'_>,
    reputation: &Reputation,
    clipped: &dyn Fn(u64) -> Option<Vec<Record>>,
) -> Option<Judgment> {
    let Weighing { weights, rejected, momenta } = weigh(height, clipped)?;
    let outcome = DefenseOutcome {
        reputation: reputation.clone(),
        rejected,
        weights,
        momenta: Some(momenta),
        ..DefenseOutcome::default()
    };
    Some(weighted::judgment(height, outcome))
}
