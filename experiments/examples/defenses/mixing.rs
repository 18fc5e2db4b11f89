//! A rival rule: nearest-neighbor mixing within each round.

use rumormill::aggregation::{Aggregator, Limits, ProbedRound};
use rumormill::baselines::rule::VectorRule;

/// Nearest-neighbor mixing and a trimmed mean of whole records. All members must probe the same slots.
pub(crate) struct Mixing;

impl Aggregator for Mixing {
    fn combine_round(
        &self,
        ProbedRound { blocks, unit, .. }: ProbedRound<'_>,
        weights: &[f64],
        limits: Limits,
        out: &mut [Option<f64>],
    ) {
        let mut records = vec![Vec::new(); weights.len()];
        let mut slots = std::collections::BTreeSet::new();
        for block in blocks {
            slots.extend(block.first_slot..block.first_slot + block.values.len());
            records[block.origin.index()]
                .extend(block.values.iter().map(|&value| f64::from(value) * unit));
        }
        records.retain(|record| {
            record.len() == slots.len() && record.iter().all(|value| value.is_finite())
        });
        let Some(others) = records.len().checked_sub(1) else { return };
        let faulty = limits.faulty.min(others / 2);
        let rule = VectorRule::Nnm { faulty, rule: &VectorRule::TrimmedMean { faulty } };
        let mut values = vec![0.0; slots.len()];
        let records = Vec::from_iter(records.iter().map(Vec::as_slice));
        rule.combine(0, &records, &mut values).expect("the records are finite");
        for (slot, value) in slots.into_iter().zip(values) {
            out[slot] = Some(value);
        }
    }
}
