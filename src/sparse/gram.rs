//! How the records of a round relate to each other. Above all, that is their Gram matrix: the dot products of all pairs.
//!
//! Its cost grows with the model and with the square of the senders. So it is a job that another thread can do.

use super::buffers;
use super::codec::Codec;
use crate::consensus::blob::{Blob, BlobId};

/// Records that are to be compared.
#[derive(Clone, Debug)]
pub struct Comparison {
    /// The groups of their round.
    pub codec: Codec,
    /// The records.
    pub records: Vec<Blob>,
    /// The number of values in their buffers.
    pub buffers: usize,
    /// Values of buffers are far apart if they differ by more than this number of doublings.
    pub buffer_octaves: u16,
}

/// Numbers for each pair of some records.
#[derive(Clone, Debug)]
pub struct Products {
    /// The Gram matrix.
    pub all: Vec<Vec<f64>>,
    /// That of the last tensor alone.
    pub bias: Vec<Vec<f64>>,
    /// The part of the buffers in which they are far apart.
    pub far_buffers: Vec<Vec<f64>>,
}

/// The result of a [`Comparison`].
#[derive(Clone, Debug)]
pub struct Gram {
    ids: Vec<BlobId>,
    products: Products,
}

impl Comparison {
    /// Compares the records.
    pub fn run(&self) -> Gram {
        let bytes = Vec::from_iter(self.records.iter().map(Blob::bytes));
        let far = |a: &&[u8]| {
            bytes
                .iter()
                .map(|b| buffers::far_part(a, b, self.buffers, self.buffer_octaves))
                .collect()
        };
        let products = Products {
            all: self.codec.gram(&bytes),
            bias: self.codec.last_gram(&bytes),
            far_buffers: bytes.iter().map(far).collect(),
        };
        Gram { ids: self.records.iter().map(Blob::id).collect(), products }
    }
}

impl Gram {
    /// The numbers of these records. `None` if one of them was not compared.
    pub fn of(&self, ids: &[BlobId]) -> Option<Products> {
        let place = |id: &BlobId| self.ids.iter().position(|known| known == id);
        Some(self.products.select(&ids.iter().map(place).collect::<Option<Vec<_>>>()?))
    }

    /// That of records which are this many times as long.
    #[cfg(test)]
    pub fn scaled(mut self, factor: f64) -> Gram {
        self.products.all.iter_mut().flatten().for_each(|product| *product *= factor * factor);
        self
    }
}

impl Products {
    /// The norm of a record.
    pub fn norm(&self, index: usize) -> f64 {
        self.all[index][index].sqrt()
    }

    /// The cosine between two records. It is zero if one of both is.
    pub fn cosine(&self, a: usize, b: usize) -> f64 {
        let both = self.norm(a) * self.norm(b);
        if both > 0.0 { self.all[a][b] / both } else { 0.0 }
    }

    /// The cosine between the last tensor of a record and the sum of all others'. It is zero if one of both is.
    pub fn bias_cosine(&self, index: usize) -> f64 {
        let others = || (0..self.bias.len()).filter(|other| *other != index);
        let with_others = |a: usize| others().map(|b| self.bias[a][b]).sum::<f64>();
        let squares = self.bias[index][index] * others().map(with_others).sum::<f64>();
        if squares > 0.0 { with_others(index) / squares.sqrt() } else { 0.0 }
    }

    /// The numbers of some of the records.
    pub fn select(&self, places: &[usize]) -> Products {
        let select = |matrix: &Vec<Vec<f64>>| {
            places.iter().map(|a| places.iter().map(|b| matrix[*a][*b]).collect()).collect()
        };
        Products {
            all: select(&self.all),
            bias: select(&self.bias),
            far_buffers: select(&self.far_buffers),
        }
    }
}
