//! A user's attack at one liar.

use std::sync::Arc;

use rumormill::fault::own::{Knowledge, OwnAttack};
use serde_json::json;

use super::function::{Function, Space, hexadecimal};

/// The liars with one file share its function, so they can collude.
pub(crate) struct PythonAttack {
    pub(crate) function: Arc<Function>,
    /// Its place among the faulty nodes, and their number.
    pub(crate) liar: usize,
    pub(crate) liars: usize,
}

impl OwnAttack for PythonAttack {
    fn forge(&self, honest: &[Vec<f64>], known: &Knowledge<'_>) -> Vec<f64> {
        let numbers = Vec::from_iter(known.columns.iter().map(|column| column.to_le_bytes()));
        let keywords = json!({
            "round": known.round.0,
            "rounds": known.sight.rounds,
            "weight": known.sight.weight,
            "liar": self.liar,
            "liars": self.liars,
            "columns": hexadecimal(numbers.as_flattened()),
        });
        let space = known.model.map(|(model, directions)| Space { model, directions });
        // Without an answer, the function has failed or its command ends. A study then discards the run, and a node stops.
        self.function.call(honest, keywords, space).unwrap_or_else(|| vec![0.0; numbers.len()])
    }
}
