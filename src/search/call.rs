//! A call that counts.

use std::sync::Arc;

use bincode::{Decode, Encode};

use super::matrix::is_finite;
use super::plan::Estimate;
use crate::base::id::Origin;

#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(super) struct Call {
    /// It is higher than that of each earlier call.
    pub serial: u64,
    pub member: Origin,
    pub seed: u32,
    /// Its point before whole numbers were rounded.
    pub drawn: Vec<f64>,
    pub point: Vec<f64>,
    /// `None` if it has failed.
    pub estimate: Option<Estimate>,
    /// What the model had expected.
    pub guess: Option<f64>,
}

impl Call {
    /// A call that has failed is as bad as any.
    pub(super) fn value(&self) -> f64 {
        self.estimate.map_or(f64::INFINITY, |estimate| estimate.value)
    }

    /// How far its value is from the model's guess.
    pub(super) fn surprise(&self) -> Option<f64> {
        Some((self.estimate?.value - self.guess?).abs())
    }

    pub(super) fn is_plausible(&self, n: usize) -> bool {
        is_finite(&self.point, n) && is_finite(&self.drawn, n)
    }
}

/// A call or a repetition, as its member has sent it.
#[derive(Clone, Debug)]
pub struct Reported {
    pub(super) call: Arc<Call>,
    /// The member.
    pub member: Origin,
    /// `None` if it has failed.
    pub estimate: Option<Estimate>,
    /// Whether it repeats the call with its serial number.
    pub is_repetition: bool,
}

impl Reported {
    /// The serial number of the call.
    pub fn serial(&self) -> u64 {
        self.call.serial
    }

    /// Its point.
    pub fn point(&self) -> &[f64] {
        &self.call.point
    }
}
