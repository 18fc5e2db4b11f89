//! The frames that nodes of vector algorithms send to each other.

use bincode::{Decode, Encode};
use serde::Deserialize;

use super::{Algorithm, Settings};
use crate::base::codec::{self, DecodeError};

/// Length of the longest frame, in bytes: two million numbers in `f64`.
pub const FRAME_LEN_MAX: usize = 16 << 20;

/// Maximum number of bytes in a frame besides its vector.
const FRAME_HEAD_LEN: usize = 32;

/// How a vector's numbers are encoded on a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Precision {
    /// Four bytes per number.
    F32,
    /// Eight bytes per number, exact.
    F64,
}

impl Precision {
    /// Bytes per number.
    pub fn bytes(self) -> usize {
        match self {
            Precision::F32 => 4,
            Precision::F64 => 8,
        }
    }
}

crate::base::named!(Precision, "precision");

/// Length of the longest frame of a run, in bytes.
pub fn frame_len(settings: &Settings) -> usize {
    FRAME_HEAD_LEN
        + match settings.algorithm {
            Algorithm::OneByteDadao(_) => 1,
            _ => settings.start.len() * settings.precision.bytes(),
        }
}

#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(super) enum VectorFrame {
    /// The first frame on a link.
    Hello { version: u16, run: [u8; 32] },
    /// One end of an edge begins exchange `number` of that edge. Numbers start at 1.
    Offer { number: u64, body: Body },
    /// The other end's part of the exchange.
    Answer { number: u64, body: Body },
    /// A half step of a round.
    HalfStep { round: u64, body: Body },
    /// The sender has reached the end of the run.
    Done,
    /// The sender computes no more gradients and begins no more exchanges.
    Left,
}

/// What an exchange carries.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(super) enum Body {
    F32(Vec<f32>),
    F64(Vec<f64>),
    Symbol(u8),
}

impl VectorFrame {
    pub(super) fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<VectorFrame, DecodeError> {
        codec::decode::<VectorFrame, FRAME_LEN_MAX>(bytes)
    }
}

impl Body {
    /// Encodes a vector at the precision of the run. `vector` is rounded to what the other end will read.
    pub(super) fn vector(precision: Precision, vector: &mut [f64]) -> Body {
        match precision {
            Precision::F64 => Body::F64(vector.to_vec()),
            Precision::F32 => {
                let rounded: Vec<f32> = vector.iter().map(|&value| value as f32).collect();
                vector.iter_mut().zip(&rounded).for_each(|(v, &r)| *v = f64::from(r));
                Body::F32(rounded)
            }
        }
    }

    /// The vector, if it has this precision and length and all numbers are finite.
    pub(super) fn into_vector(self, precision: Precision, dim: usize) -> Result<Vec<f64>, String> {
        let vector = match (self, precision) {
            (Body::F64(vector), Precision::F64) => vector,
            (Body::F32(vector), Precision::F32) => vector.into_iter().map(f64::from).collect(),
            _ => return Err(format!("no vector of {precision} numbers")),
        };
        if vector.len() != dim {
            return Err(format!("a vector of {} numbers, the model has {dim}", vector.len()));
        }
        match vector.iter().all(|value| value.is_finite()) {
            true => Ok(vector),
            false => Err("a vector that is not finite".into()),
        }
    }
}
