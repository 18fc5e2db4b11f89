//! A probe: the projected gradient of a minibatch's loss `L` along a direction `d`, from losses alone.
//!
//! ```text
//! (L(θ + ε·d) − L(θ)) / ε             one forward pass per slot, and one for L(θ)
//! (L(θ + ε·d) − L(θ − ε·d)) / 2ε      for one slot or two (Spall 1992)
//! ```

use crate::base::id::{Round, Slot};
use crate::model::direction::{Basis, Direction, PAGE_SLOTS};
use crate::model::objective::{Objective, PageProbes, Scratch};
use crate::model::params::{End, State};

/// Binary logarithm of ε. With `2⁻¹¹`, the correlation of one-sided projected gradients with exact ones is at least 0.998. With
/// `2⁻⁸`, it is 0.97 (measured on MNIST, `mlp:32`).
pub const EPSILON_LOG2: i32 = -11;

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

/// The projected gradients of the mean loss over `rows`, in the order of the slots. A model with
/// [batched probes](Objective::batched_probes) computes them in up to this number of `threads`.
///
/// A loss that is not finite gives a result that is not finite.
pub fn measure(
    objective: &dyn Objective,
    state: &State,
    along: Directions<'_>,
    rows: &[u32],
    threads: usize,
    scratch: &mut Scratch,
) -> Vec<f64> {
    let Some(batched) = objective.batched_probes() else {
        return one_by_one(objective, state, along, rows, scratch);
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
            epsilon_log2: EPSILON_LOG2,
        };
        for (&position, change) in
            positions.iter().zip(batched.loss_changes(state, probes, threads))
        {
            grads[position] = change * 2f64.powi(-EPSILON_LOG2);
        }
    }
    grads
}

/// The projected gradients of the mean loss over `rows`, from a whole forward pass per probe.
pub fn one_by_one(
    objective: &dyn Objective,
    state: &State,
    Directions { basis, round, slots }: Directions<'_>,
    rows: &[u32],
    scratch: &mut Scratch,
) -> Vec<f64> {
    let directions: Vec<Direction> =
        slots.iter().map(|slot| basis.direction(round, *slot)).collect();
    let end = |direction, plus| Some(End { direction, epsilon_log2: EPSILON_LOG2, plus });
    let inverse = 2f64.powi(-EPSILON_LOG2);
    if slots.len() <= TWO_SIDED_MAX {
        let ends: Vec<_> = directions
            .iter()
            .flat_map(|direction| [end(direction, true), end(direction, false)])
            .collect();
        let losses = objective.losses(state, &ends, rows, scratch);
        return losses.chunks(2).map(|pair| (pair[0] - pair[1]) * inverse / 2.0).collect();
    }
    let ends: Vec<_> = std::iter::once(None)
        .chain(directions.iter().map(|direction| end(direction, true)))
        .collect();
    let losses = objective.losses(state, &ends, rows, scratch);
    losses[1..].iter().map(|loss| (loss - losses[0]) * inverse).collect()
}
