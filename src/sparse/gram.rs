//! The Gram matrix of a round's records: the dot products of all pairs. MoNNA weighs the records by it.
//!
//! Its cost grows with the model and with the square of the senders. So it is a job that another thread can do.

use super::codec::Codec;
use crate::consensus::blob::{Blob, BlobId};

/// Records whose Gram matrix is to be computed.
#[derive(Clone, Debug)]
pub struct Comparison {
    /// The groups of their round.
    pub codec: Codec,
    /// The records.
    pub records: Vec<Blob>,
}

/// The result of a [`Comparison`].
#[derive(Clone, Debug)]
pub struct Gram {
    ids: Vec<BlobId>,
    products: Vec<Vec<f64>>,
}

impl Comparison {
    /// Computes the Gram matrix.
    pub fn run(&self) -> Gram {
        let bytes = Vec::from_iter(self.records.iter().map(Blob::bytes));
        Gram { ids: self.records.iter().map(Blob::id).collect(), products: self.codec.gram(&bytes) }
    }
}

impl Gram {
    /// The Gram matrix of these records. `None` if one of them was not compared.
    pub fn of(&self, ids: &[BlobId]) -> Option<Vec<Vec<f64>>> {
        let place = |id: &BlobId| self.ids.iter().position(|known| known == id);
        let places: Vec<usize> = ids.iter().map(place).collect::<Option<_>>()?;
        let row = |a: &usize| places.iter().map(|b| self.products[*a][*b]).collect();
        Some(places.iter().map(row).collect())
    }
}
