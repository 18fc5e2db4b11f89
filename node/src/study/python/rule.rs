//! A user's aggregation rule, for rounds of SPSA in which all members probe the same directions.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use rumormill::aggregation::{Aggregator, BlockValues, Limits};
use serde_json::json;

use super::function::Function;

/// The most numbers of earlier results that are remembered.
const REMEMBERED_MAX: usize = 1 << 23;

/// All nodes of a simulated run share one.
pub(crate) struct PythonRule {
    function: Arc<Function>,
    /// Nodes with the same records must get the same result, even from a rule that draws random numbers.
    results: Mutex<VecDeque<(blake3::Hash, Vec<f64>)>>,
}

impl PythonRule {
    pub(crate) fn new(function: Arc<Function>) -> PythonRule {
        PythonRule { function, results: Mutex::default() }
    }

    fn aggregate(&self, rows: &[Vec<f64>], faulty: usize) -> Option<Vec<f64>> {
        let mut hasher = blake3::Hasher::new();
        for row in rows {
            hasher.update(bytemuck::cast_slice(row));
        }
        let key = hasher.update(&rows.len().to_le_bytes()).finalize();
        let mut results = self.results.lock();
        if let Some((_, known)) = results.iter().find(|(other, _)| *other == key) {
            return Some(known.clone());
        }
        let result = self.function.call(rows, json!({ "faulty": faulty }))?;
        results.push_front((key, result.clone()));
        results.truncate(REMEMBERED_MAX.div_ceil(result.len()));
        Some(result)
    }
}

impl Aggregator for PythonRule {
    /// Rules count on `n − f` rows. A round with fewer changes nothing until more records have come.
    fn combine_round(
        &self,
        blocks: &[BlockValues<'_>],
        unit: f64,
        weights: &[f64],
        limits: Limits,
        out: &mut [Option<f64>],
    ) {
        let mut records = BTreeMap::<_, Vec<f32>>::new();
        let mut slots = Vec::new();
        for members in blocks.chunk_by(BlockValues::is_beside) {
            let len = members.iter().map(|member| member.values.len()).max().unwrap_or(0);
            slots.extend(members[0].first_slot..members[0].first_slot + len);
            for member in members {
                records.entry(member.origin).or_default().extend(member.values);
            }
        }
        let has_row =
            |record: &Vec<f32>| record.len() == slots.len() && !record.iter().all(|it| it.is_nan());
        let number = |value: f32| if value.is_nan() { 0.0 } else { f64::from(value) * unit };
        let row = |record: Vec<f32>| Vec::from_iter(record.into_iter().map(number));
        let rows = Vec::from_iter(records.into_values().filter(has_row).map(row));
        if rows.len() + limits.faulty < weights.len() {
            return;
        }
        for (slot, value) in
            slots.into_iter().zip(self.aggregate(&rows, limits.faulty).unwrap_or_default())
        {
            out[slot] = Some(value);
        }
    }
}
