//! The records of a height, rebuilt as vectors of weights.

use std::collections::BTreeMap;

use crate::base::id::{Origin, Round, Slot};
use crate::model::direction::Basis;

/// All records of a member in a height.
pub(super) struct Contribution {
    pub(super) origin: Origin,
    /// The sum of its values times their directions. Its squared length is about its `energy`.
    pub(super) vector: Vec<f32>,
    /// The number of its values and the sum of their squares, each divided by the values of a whole height.
    share: f64,
    pub(super) energy: f64,
}

impl Contribution {
    /// How much of the gradient it should have. A slow member has fewer values, and a small site smaller ones.
    pub(super) fn size(&self) -> f64 {
        (self.share * self.energy).sqrt()
    }
}

/// What the members have sent in a height.
pub struct HeightRecords {
    basis: Basis,
    parameters: usize,
    /// The number of a member's values in a whole height.
    whole: f64,
    members: BTreeMap<Origin, Contribution>,
}

impl HeightRecords {
    /// No records yet, in a height that has room for `whole` values of each member.
    pub fn new(basis: Basis, parameters: usize, whole: usize) -> HeightRecords {
        HeightRecords { basis, parameters, whole: whole as f64, members: BTreeMap::new() }
    }

    /// Adds a member's clipped values of a round.
    pub fn add(&mut self, round: Round, origin: Origin, mut values: Vec<(Slot, f32)>) {
        let new =
            || Contribution { origin, vector: vec![0.0; self.parameters], share: 0.0, energy: 0.0 };
        let sum = self.members.entry(origin).or_insert_with(new);
        let unit = (self.whole * self.parameters as f64).sqrt() as f32;
        sum.share += values.len() as f64 / self.whole;
        for (_, value) in &mut values {
            sum.energy += f64::from(*value * *value) / self.whole;
            *value /= unit;
        }
        self.basis.add_directions(round, &values, &mut sum.vector);
    }

    /// The number of members that have sent any value other than zero.
    pub fn senders(&self) -> usize {
        self.contributions().len()
    }

    /// The members that have sent any value other than zero, in the roster's order.
    pub(super) fn contributions(&self) -> Vec<&Contribution> {
        self.members.values().filter(|member| member.energy > 0.0).collect()
    }
}
