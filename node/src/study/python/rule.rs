//! A user's aggregation rule, for rounds of SPSA in which all members probe the same directions.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use rumormill::aggregation::{Aggregator, BlockValues, Limits, ProbedRound};
use rumormill::base::id::{Origin, Slot};
use rumormill::model::direction::Basis;
use rumormill::model::params::State;
use rumormill::spsa::probe::Directions;
use serde_json::{Value, json};

use crate::program::python::{Function, Space};

/// The most numbers of earlier results that are remembered.
const REMEMBERED_MAX: usize = 1 << 23;

/// All nodes of a simulated run share one.
pub(crate) struct PythonRule {
    function: Arc<Function>,
    basis: Basis,
    /// The base model. It tells the number of parameters, and their scales.
    base: State,
    /// Nodes with the same records must get the same result, even from a rule that draws random numbers.
    results: Mutex<VecDeque<(blake3::Hash, Vec<f64>)>>,
}

impl PythonRule {
    pub(crate) fn new(function: Arc<Function>, basis: Basis, base: State) -> PythonRule {
        PythonRule { function, basis, base, results: Mutex::default() }
    }

    fn aggregate(
        &self,
        rows: &[Vec<f64>],
        keywords: Value,
        directions: Directions<'_>,
    ) -> Option<Vec<f64>> {
        let mut hasher = blake3::Hasher::new();
        for row in rows {
            hasher.update(bytemuck::cast_slice(row));
        }
        let key = hasher.update(keywords.to_string().as_bytes()).finalize();
        let mut results = self.results.lock();
        if let Some((_, known)) = results.iter().find(|(other, _)| *other == key) {
            return Some(known.clone());
        }
        let result =
            self.function.call(rows, keywords, Some(Space { model: &self.base, directions }))?;
        results.push_front((key, result.clone()));
        results.truncate(REMEMBERED_MAX.div_ceil(result.len()));
        Some(result)
    }
}

impl Aggregator for PythonRule {
    /// Rules count on `n − f` rows. A round with fewer changes nothing until more records have come.
    fn combine_round(
        &self,
        round: ProbedRound<'_>,
        weights: &[f64],
        limits: Limits,
        out: &mut [Option<f64>],
    ) {
        let mut records = BTreeMap::<Origin, Vec<f32>>::new();
        let mut slots = Vec::new();
        for members in round.blocks.chunk_by(BlockValues::is_beside) {
            let len = members.iter().map(|member| member.values.len()).max().unwrap_or(0);
            slots.extend((members[0].first_slot as u32..).take(len).map(Slot));
            for member in members {
                records.entry(member.origin).or_default().extend(member.values);
            }
        }
        let has_row =
            |record: &Vec<f32>| record.len() == slots.len() && !record.iter().all(|it| it.is_nan());
        records.retain(|_, record| has_row(record));
        if records.len() + limits.faulty < weights.len() {
            return;
        }
        let keywords = json!({
            "faulty": limits.faulty,
            "round": round.round.0,
            "members": Vec::from_iter(records.keys().map(|origin| origin.0)),
            "is_decided": round.is_decided,
        });
        let number = |value: f32| if value.is_nan() { 0.0 } else { f64::from(value) * round.unit };
        let row = |record: Vec<f32>| Vec::from_iter(record.into_iter().map(number));
        let rows = Vec::from_iter(records.into_values().map(row));
        let directions = Directions { basis: &self.basis, round: round.round, slots: &slots };
        let values = self.aggregate(&rows, keywords, directions).unwrap_or_default();
        for (slot, value) in slots.iter().zip(values) {
            out[slot.0 as usize] = Some(value);
        }
    }
}
