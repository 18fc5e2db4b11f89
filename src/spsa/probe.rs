//! A probe: the projected gradient of a minibatch's loss `L` along a direction `d`, from losses alone.
//!
//! ```text
//! (L(θ + ε·d) − L(θ)) / ε             one forward pass per slot, and one for L(θ)
//! (L(θ + ε·d) − L(θ − ε·d)) / 2ε      for one slot or two (Spall 1992), and for wide plain probes
//! ```

use crate::base::id::{Round, Slot};
use crate::model::direction::{Basis, Direction, PAGE_SLOTS};
use crate::model::objective::{Objective, PageProbes, Scratch};
use crate::model::params::{End, State};
use crate::run::manifest::Width;

/// Maximum number of slots that are measured at both ends. With more, one loss at the state itself is cheaper.
pub const TWO_SIDED_MAX: usize = 2;

/// Some directions of a round.
#[derive(Clone, Copy)]
pub struct Directions<'a> {
    /// What directions are made from.
    pub basis: &'a Basis,
    /// The round.
    pub round: Round,
    /// Their numbers.
    pub slots: &'a [Slot],
}

impl Directions<'_> {
    /// The product of a vector with each direction.
    pub fn project(&self, vector: &[f32]) -> Vec<f64> {
        let last = self.slots.iter().map(|slot| slot.0 as usize / PAGE_SLOTS).max();
        let pages: Vec<Vec<f32>> = (0..last.map_or(0, |last| last as u32 + 1))
            .map(|page| self.basis.page(self.round, page).grads(vector))
            .collect();
        let product =
            |slot: &Slot| pages[slot.0 as usize / PAGE_SLOTS][slot.0 as usize % PAGE_SLOTS];
        self.slots.iter().map(|slot| product(slot).into()).collect()
    }

    /// The sum of the directions times their values, with this number of `parameters`. Values that are
    /// not finite count as zero.
    pub fn lift(&self, values: &[f64], parameters: usize) -> Vec<f32> {
        let known = self.slots.iter().zip(values).filter(|(_, value)| value.is_finite());
        let known = Vec::from_iter(known.map(|(slot, value)| (*slot, *value as f32)));
        let mut vector = vec![0.0; parameters];
        self.basis.add_directions(self.round, &known, &mut vector);
        vector
    }

    fn all(self) -> Vec<Direction> {
        self.slots.iter().map(|slot| self.basis.direction(self.round, *slot)).collect()
    }
}

/// The projected gradients of the mean loss over `rows`, in the order of the slots. A model with
/// [batched probes](Objective::batched_probes) computes them in up to this number of `threads`.
///
/// A loss that is not finite gives a result that is not finite.
pub fn measure(
    objective: &dyn Objective,
    state: &State,
    along: Directions<'_>,
    width: Width,
    rows: &[u32],
    threads: usize,
    scratch: &mut Scratch,
) -> Vec<f64> {
    let Some(batched) = objective.batched_probes() else {
        return one_by_one(objective, state, along, width, rows, scratch);
    };
    let slot_at = |position: &usize| along.slots[*position].0 as usize;
    let page_at = |position: &usize| slot_at(position) / PAGE_SLOTS;
    let mut positions = Vec::from_iter(0..along.slots.len());
    positions.sort_by_key(slot_at);
    let mut grads = vec![0.0; positions.len()];
    for positions in positions.chunk_by(|a, b| page_at(a) == page_at(b)) {
        let probes = PageProbes {
            page: along.basis.page(along.round, page_at(&positions[0]) as u32),
            slots: &Vec::from_iter(positions.iter().map(|at| slot_at(at) % PAGE_SLOTS)),
            batch: rows,
            epsilon_log2: width.0.into(),
        };
        for (&position, change) in
            positions.iter().zip(batched.loss_changes(state, probes, threads))
        {
            grads[position] = change / width.epsilon();
        }
    }
    grads
}

/// The projected gradients of the mean loss over `rows`, from a whole forward pass per probe.
pub fn one_by_one(
    objective: &dyn Objective,
    state: &State,
    along: Directions<'_>,
    width: Width,
    rows: &[u32],
    scratch: &mut Scratch,
) -> Vec<f64> {
    // On one side alone, the loss's curvature would outweigh the gradient in a wide probe.
    if along.slots.len() <= TWO_SIDED_MAX || width > Width::USUAL {
        return two_sided(objective, state, along, width, rows, scratch);
    }
    let directions = along.all();
    let plus = |direction| Some(End { direction, epsilon_log2: width.0.into(), plus: true });
    let ends = Vec::from_iter(std::iter::once(None).chain(directions.iter().map(plus)));
    let losses = objective.losses(state, &ends, rows, scratch);
    // Random directions lead up as often as down, so their mean loss can stand in for the state's.
    let finite = || losses.iter().filter(|loss| loss.is_finite());
    let at_state = if losses[0].is_finite() {
        losses[0]
    } else {
        finite().sum::<f64>() / finite().count() as f64
    };
    losses[1..].iter().map(|loss| (loss - at_state) / width.epsilon()).collect()
}

/// The projected gradients of the mean loss over `rows`, from two forward passes per probe.
pub(super) fn two_sided(
    objective: &dyn Objective,
    state: &State,
    along: Directions<'_>,
    width: Width,
    rows: &[u32],
    scratch: &mut Scratch,
) -> Vec<f64> {
    let directions = along.all();
    let both = |direction| {
        [true, false].map(|plus| Some(End { direction, epsilon_log2: width.0.into(), plus }))
    };
    let losses =
        objective.losses(state, &Vec::from_iter(directions.iter().flat_map(both)), rows, scratch);
    losses.chunks(2).map(|pair| (pair[0] - pair[1]) / (2.0 * width.epsilon())).collect()
}
