//! The defense of a black box's pairs: the
//! [distances of their momenta](crate::subspace::black_box::momenta), beside the manifest's rule.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::interface::{Defense, Judgment, Standing};
use super::named_rule::{self, NamedRule};
use super::weighted;
use crate::aggregation::Reputation;
use crate::base::id::{Origin, Round, Slot};
use crate::protocol::agreed::projected::DefenseOutcome;
use crate::protocol::method::Test;
use crate::protocol::training::projected::estimator::interface::Record;
use crate::protocol::training::projected::height::DecidedHeight;
use crate::protocol::training::projected::records::{Held, Records};
use crate::protocol::training::projected::report::ReportLayout;
use crate::sparse::finding::Finding;
use crate::subspace::black_box::momenta::{NUMBERS_MAX, PairMomenta, PairSum};
use crate::subspace::black_box::{self, add_directions};
use crate::subspace::round::{Dealing, SlotOrder};

#[derive(Debug)]
pub(in crate::protocol) struct PairDistances;

impl Defense for PairDistances {
    fn reputation(&self, before: &Reputation) -> Vec<Option<f64>> {
        NamedRule.reputation(before)
    }

    fn standing(&self, _: Held<'_>, records: Records<'_>, _: ReportLayout) -> Standing {
        weighted::standing(records)
    }

    fn judge(
        &self,
        height: &DecidedHeight<'_>,
        _: &dyn Fn(u64) -> Option<Vec<Record>>,
    ) -> Judgment {
        let Records { state, settings, .. } = height.records;
        let mut outcome =
            DefenseOutcome { reputation: named_rule::reputation(height), ..Default::default() };
        let parameters = height.manifest.pair_direction_len();
        let faulty = height.manifest.faulty_of(settings.active.len());
        if faulty > 0 && settings.roster_len * parameters <= NUMBERS_MAX {
            let before = state.last().map(|last| &last.projected().defense);
            let momenta = momenta_after(height, before, faulty);
            outcome.weights = momenta.weights(&settings.active, faulty);
            outcome.pair_momenta = Some(Arc::new(momenta));
        }
        Judgment { outcome, ..Judgment::default() }
    }

    fn test_within_rounds(&self) -> (Test, Finding) {
        NamedRule.test_within_rounds()
    }
}

fn momenta_after(
    height: &DecidedHeight<'_>,
    before: Option<&DefenseOutcome>,
    faulty: usize,
) -> PairMomenta {
    let settings = height.records.settings;
    let rounds = height.run.rules.rounds_of(settings.height).enumerate();
    let rounds: Vec<_> =
        rounds.map(|(within, round)| sums(height, Round(round), within, faulty)).collect();
    let mut sent: Vec<Origin> = rounds.iter().flatten().map(|(origin, _)| *origin).collect();
    sent.sort_unstable();
    sent.dedup();

    let earlier = before.and_then(|before| before.pair_momenta.as_deref());
    let mut momenta = earlier.cloned().unwrap_or_default();
    momenta.fade(settings.roster_len, &sent);
    for sums in &rounds {
        momenta.add_round(sums, |origin| before.map_or(1.0, |before| before.weight(origin)));
    }
    momenta
}

/// Each member's pairs in a round, clipped as in an update.
fn sums(
    &DecidedHeight { manifest, records, .. }: &DecidedHeight<'_>,
    round: Round,
    within: usize,
    faulty: usize,
) -> Vec<(Origin, PairSum)> {
    let settings = records.settings;
    let dealing = Dealing::of(manifest);
    let order =
        SlotOrder::new(dealing, &manifest.draws(), round, settings.roster_len, &settings.active);
    let mut assignments = records.assignments(within);
    assignments.clip_to_honest(faulty);
    let Some(median) = black_box::median_size(assignments.values()) else { return Vec::new() };

    let mut members = BTreeMap::<Origin, Vec<(Slot, f32)>>::new();
    assignments.for_each(&order, |origin, slot, value| {
        let clipped = black_box::in_medians(value, median) as f32;
        members.entry(origin).or_default().push((Slot(slot as u32), clipped));
    });
    let sum = |(origin, values): (Origin, Vec<(Slot, f32)>)| {
        let mut vector = vec![0.0; manifest.pair_direction_len()];
        add_directions(manifest, round, &values, &mut vector);
        let energy = values.iter().map(|(_, value)| value * value).sum();
        (origin, PairSum { vector, energy, pairs: values.len() as f32 })
    };
    members.into_iter().map(sum).collect()
}
