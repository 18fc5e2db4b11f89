//! A user's attack at one liar.

use std::sync::Arc;

use rumormill::base::id::Round;
use rumormill::fault::value_attack::OwnAttack;
use serde_json::json;

use super::function::{Function, hexadecimal};

/// The liars with one file share its function, so they can collude.
pub(crate) struct PythonAttack {
    pub(crate) function: Arc<Function>,
    /// Its place among the faulty nodes, and their number.
    pub(crate) liar: usize,
    pub(crate) liars: usize,
}

impl OwnAttack for PythonAttack {
    fn forge(&self, honest: &[Vec<f64>], round: Round, columns: &[u64]) -> Vec<f64> {
        let numbers = Vec::from_iter(columns.iter().map(|column| column.to_le_bytes()));
        let keywords = json!({
            "round": round.0,
            "liar": self.liar,
            "liars": self.liars,
            "columns": hexadecimal(numbers.as_flattened()),
        });
        self.function.call(honest, keywords).unwrap_or_else(|| vec![0.0; columns.len()])
    }
}
