//! The cosines of momenta, and their form in a checkpoint.

use bincode::{Decode, Encode};

use crate::spsa::monna::vector::dot;

/// The cosine of each of the `rows` with each of the `columns`. It is 0 for a vector of zeros.
pub(super) fn cosines(rows: &[impl AsRef<[f32]>], columns: &[impl AsRef<[f32]>]) -> Vec<Vec<f64>> {
    let length = |vector: &[f32]| dot(vector, vector).sqrt().max(1e-100);
    let lengths = Vec::from_iter(columns.iter().map(|column| length(column.as_ref())));
    let of_row = |row: &[f32]| {
        let row_length = length(row);
        let all = columns.iter().zip(&lengths);
        all.map(|(column, length)| dot(row, column.as_ref()) / row_length / length).collect()
    };
    rows.iter().map(|row| of_row(row.as_ref())).collect()
}

/// A vector in bfloat16, as checkpoints have it. A momentum is mostly noise, so eight bits of precision are enough.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub(super) struct Packed(Vec<[u8; 2]>);

impl Packed {
    pub(super) fn new(vector: &[f32]) -> Packed {
        let rounded = |value: &f32| (value.to_bits().wrapping_add(1 << 15) >> 16) as u16;
        Packed(vector.iter().map(|value| rounded(value).to_le_bytes()).collect())
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Its numbers, with zeros up to this length.
    pub(super) fn unpack(&self, len: usize) -> Vec<f32> {
        let number = |bytes: &[u8; 2]| f32::from_bits(u32::from(u16::from_le_bytes(*bytes)) << 16);
        let mut vector = Vec::from_iter(self.0.iter().map(number));
        vector.resize(len, 0.0);
        vector
    }

    /// Whether it has no more numbers than a model has `parameters`, and none that records cannot add up to.
    pub(super) fn is_plausible(&self, parameters: u64) -> bool {
        self.len() as u64 <= parameters
            && self.unpack(self.len()).iter().all(|value| value.abs() < 1e12)
    }
}
