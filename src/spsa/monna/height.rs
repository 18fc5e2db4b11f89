//! The records of a height, rebuilt as vectors of weights.

use std::collections::BTreeMap;

use super::vector::add;
use crate::base::id::{Origin, Round, Slot};
use crate::model::direction::Basis;
use crate::spsa::probe::Directions;

/// A member's clipped values in a round, by slot.
type Record = Vec<(Slot, f32)>;

/// All records of a member in a height.
pub(super) struct Contribution {
    pub(super) origin: Origin,
    /// The sum of its values times their directions. Its squared length is about its `energy`.
    pub(super) vector: Vec<f32>,
    /// The number of its values and the sum of their squares, each divided by the values of a whole height.
    share: f64,
    pub(super) energy: f64,
    /// How its records agree with each other member's records of the next round.
    agreements: BTreeMap<Origin, Agreement>,
}

/// Sums over pairs of records.
#[derive(Default)]
struct Agreement {
    /// Of their products in the weights' space.
    products: f64,
    /// Of the products of their sizes.
    sizes: f64,
}

/// How much of the gradient some values should have, given their number and the sum of their squares.
/// A slow member has fewer values, and a small site smaller ones.
fn size(count: f64, squares: f64) -> f64 {
    (count * squares).sqrt()
}

impl Contribution {
    pub(super) fn size(&self) -> f64 {
        size(self.share, self.energy)
    }

    /// How well its records have pointed along those of a `judge` in the next round, for their sizes.
    /// It is zero if the judge has no such records.
    pub(super) fn usefulness_for(&self, judge: Origin) -> f64 {
        let agreement = self.agreements.get(&judge).filter(|agreement| agreement.sizes > 0.0);
        agreement.map_or(0.0, |agreement| agreement.products / agreement.sizes)
    }
}

/// A member's record of the last round.
struct Lifted {
    origin: Origin,
    vector: Vec<f32>,
    size: f64,
}

/// What the members have sent in a height.
pub struct HeightRecords {
    basis: Basis,
    parameters: usize,
    /// The number of a member's values in a whole height.
    whole: f64,
    members: BTreeMap<Origin, Contribution>,
    last_round: Vec<Lifted>,
}

impl HeightRecords {
    /// No records yet, in a height that has room for `whole` values of each member.
    pub fn new(basis: Basis, parameters: usize, whole: usize) -> HeightRecords {
        HeightRecords {
            basis,
            parameters,
            whole: whole as f64,
            members: BTreeMap::new(),
            last_round: Vec::new(),
        }
    }

    /// Adds the records of the next round.
    pub fn add(&mut self, round: Round, records: &[(Origin, Record)]) {
        self.judge_last_round(round, records);
        self.last_round.clear();
        for &(origin, ref record) in records {
            let mut vector = vec![0.0; self.parameters];
            self.basis.add_directions(round, record, &mut vector);
            let new = || Contribution {
                origin,
                vector: vec![0.0; self.parameters],
                share: 0.0,
                energy: 0.0,
                agreements: BTreeMap::new(),
            };
            let sum = self.members.entry(origin).or_insert_with(new);
            add(&mut sum.vector, (self.whole * self.parameters as f64).sqrt().recip(), &vector);
            sum.share += record.len() as f64 / self.whole;
            sum.energy += squares(record) / self.whole;
            self.last_round.push(Lifted {
                origin,
                vector,
                size: size(record.len() as f64, squares(record)),
            });
        }
    }

    /// The records of a round are probes at nearly the last one's model, on other rows. So they tell
    /// how much of the gradient each record of the last round had.
    fn judge_last_round(&mut self, round: Round, records: &[(Origin, Record)]) {
        let slots = records.iter().flat_map(|(_, record)| record.iter().map(|(slot, _)| *slot));
        let directions = Directions { basis: &self.basis, round, slots: &Vec::from_iter(slots) };
        let sizes = Vec::from_iter(
            records.iter().map(|(_, record)| size(record.len() as f64, squares(record))),
        );
        for last in &self.last_round {
            let Some(member) = self.members.get_mut(&last.origin) else { continue };
            let mut projected = directions.project(&last.vector).into_iter();
            for ((judge, record), size) in records.iter().zip(&sizes) {
                let products = record
                    .iter()
                    .zip(&mut projected)
                    .map(|((_, value), other)| f64::from(*value) * other);
                let agreement = member.agreements.entry(*judge).or_default();
                agreement.products += products.sum::<f64>();
                agreement.sizes += size * last.size;
            }
        }
    }

    /// The members that have sent any value other than zero, in the roster's order.
    pub(super) fn contributions(&self) -> Vec<&Contribution> {
        self.members.values().filter(|member| member.energy > 0.0).collect()
    }
}

fn squares(record: &Record) -> f64 {
    record.iter().map(|(_, value)| f64::from(value * value)).sum()
}
