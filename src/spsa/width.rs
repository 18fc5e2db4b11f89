//! The width ε of probes.
//!
//! A narrow probe measures the gradient best, but only if the loss can show so small a change. Weights
//! of 16 bits round it away, and so does a loss that moves in steps, such as an error rate. So the
//! creator of a run widens the probes until they agree with those of twice their width.

use super::lb8;
use super::probe::{self, Directions};
use crate::base::id::{NodeId, Round, Slot};
use crate::base::sample::minibatch;
use crate::model::direction::Basis;
use crate::model::objective::{Objective, Scratch};
use crate::model::params::{End, State};
use crate::run::manifest::Width;

/// A width suffices if its probes have this cosine with those of the next one.
const AGREEMENT_ENOUGH: f64 = 0.97;

/// Below this cosine at all widths, probes measure mostly noise.
const AGREEMENT_MIN: f64 = 0.4;

/// The directions of each minibatch on which a width is tried.
const SLOTS: u32 = 8;

/// The widest probes that are tried.
const TRIED_MAX: Width = Width(0);

/// A loss counts as flat only if it is flat on this many minibatches, because only a few rows may
/// have a nonzero gradient.
const FLAT_MINIBATCHES: u64 = 64;

/// Probes of a base model on a few minibatches.
pub struct Trials<'a> {
    /// The model.
    pub objective: &'a dyn Objective,
    /// Its base.
    pub state: &'a State,
    /// What directions and minibatches are drawn from.
    pub basis: Basis,
    /// The number of directions in a round.
    pub slots: u32,
    /// The rows of the training table.
    pub population: usize,
    /// The rows of a probe.
    pub rows: u32,
    /// The number of minibatches on which a width is tried.
    pub minibatches: u64,
}

impl Trials<'_> {
    /// The narrowest width from the usual one on that suffices, or else the best one. `None` if
    /// probes measure nothing at any width.
    pub fn width(&self) -> Option<Width> {
        let mut scratch = Scratch::default();
        let mut narrow = self.grads(Width::USUAL, &mut scratch);
        let mut best = (AGREEMENT_MIN, None);
        for width in (Width::USUAL.0..TRIED_MAX.0).map(Width) {
            let wide = self.grads(Width(width.0 + 1), &mut scratch);
            let agreement = cosine(&narrow, &wide);
            if agreement >= AGREEMENT_ENOUGH {
                return Some(width);
            }
            if agreement > best.0 {
                best = (agreement, Some(width));
            }
            narrow = wide;
        }
        best.1
    }

    /// Whether any probe of this width changes the loss.
    pub fn changes_loss(&self, width: Width) -> bool {
        self.grads(width, &mut Scratch::default()).iter().any(|grad| grad.is_normal())
    }

    /// Whether both ends of the narrowest and the widest probes have exactly the loss of the base
    /// model, on many minibatches. Then no run can learn. A noisy loss and a saddle are not flat.
    pub fn is_flat(&self) -> bool {
        let mut scratch = Scratch::default();
        let mut rows = vec![0; self.rows as usize];
        (0..FLAT_MINIBATCHES).map(Round).all(|round| {
            minibatch(&self.basis.draws, &NodeId([0; 32]), round, self.population, &mut rows);
            let direction = &self.basis.direction(round, Slot(0));
            let end =
                |width: Width, plus| Some(End { direction, epsilon_log2: width.0.into(), plus });
            let ends = [
                None,
                end(Width::USUAL, true),
                end(Width::USUAL, false),
                end(TRIED_MAX, true),
                end(TRIED_MAX, false),
            ];
            let losses = self.objective.losses(self.state, &ends, &rows, &mut scratch);
            losses.iter().all(|loss| *loss == losses[0])
        })
    }

    /// The exponent of the scale that suits the bytes of probes with this width.
    pub fn scale_exponent(&self, width: Width) -> i32 {
        let few = Trials { slots: self.slots.min(SLOTS / 2), ..*self };
        let mut grads = few.grads(width, &mut Scratch::default());
        lb8::scale_exponent(&mut grads).unwrap_or(0).clamp(-60, 60)
    }

    fn grads(&self, width: Width, scratch: &mut Scratch) -> Vec<f64> {
        let slots = Vec::from_iter((0..SLOTS.min(self.slots)).map(Slot));
        let mut rows = vec![0; self.rows as usize];
        let mut grads = Vec::new();
        for round in (0..self.minibatches).map(Round) {
            minibatch(&self.basis.draws, &NodeId([0; 32]), round, self.population, &mut rows);
            let along = Directions { basis: &self.basis, round, slots: &slots };
            grads.extend(probe::two_sided(
                self.objective,
                self.state,
                along,
                width,
                &rows,
                scratch,
            ));
        }
        grads
    }
}

/// The cosine over the pairs that are finite. It is NaN if one side has only zeros.
fn cosine(first: &[f64], second: &[f64]) -> f64 {
    let mut product = 0.0;
    let mut first_square = 0.0;
    let mut second_square = 0.0;
    for (a, b) in first.iter().zip(second).filter(|(a, b)| a.is_finite() && b.is_finite()) {
        product += a * b;
        first_square += a * a;
        second_square += b * b;
    }
    product / (first_square * second_square).sqrt()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;
    use crate::base::id::RunId;
    use crate::model::objective::{Evaluation, Split, TensorSpec};

    const BASIS: Basis = Basis { draws: RunId([1; 32]), pages: 1 };

    /// A loss of 64 weights, which also gets the number of its call.
    struct Loss(fn(&[f32], usize) -> f64, AtomicUsize);

    impl Objective for Loss {
        fn tensors(&self) -> Vec<TensorSpec> {
            vec![TensorSpec::new("weights", &[64])]
        }

        fn base(&self, _: u64) -> Vec<f32> {
            (0..64).map(|index| 1.0 + index as f32 / 128.0).collect()
        }

        fn losses(
            &self,
            state: &State,
            ends: &[Option<End<'_>>],
            _: &[u32],
            _: &mut Scratch,
        ) -> Vec<f64> {
            let loss = |end: &Option<End<'_>>| {
                let mut weights = [0.0; 64];
                state.write(*end, &mut weights);
                self.0(&weights, self.1.fetch_add(1, Ordering::Relaxed))
            };
            ends.iter().map(loss).collect()
        }

        fn grads(&self, _: &State, _: &[u32], _: &mut [f32], _: &mut Scratch) -> f64 {
            unreachable!("probes need no gradient")
        }

        fn quality(&self, _: &State, _: Split, _: &mut Scratch) -> Evaluation {
            Evaluation::default()
        }
    }

    fn with_state(loss: fn(&[f32], usize) -> f64) -> (Loss, State) {
        let objective = Loss(loss, AtomicUsize::new(0));
        let state = State::from_base(objective.tensors(), objective.base(0)).unwrap();
        (objective, state)
    }

    fn width(loss: fn(&[f32], usize) -> f64) -> Option<Width> {
        tried(loss, |trials| trials.width())
    }

    fn tried<T>(loss: fn(&[f32], usize) -> f64, trial: fn(Trials<'_>) -> T) -> T {
        let (objective, state) = with_state(loss);
        trial(Trials {
            objective: &objective,
            state: &state,
            basis: BASIS,
            slots: 64,
            population: 1,
            rows: 1,
            minibatches: 4,
        })
    }

    fn squares(weights: impl Iterator<Item = f32>) -> f64 {
        weights.map(|weight| f64::from(weight).powi(2)).sum()
    }

    #[test]
    fn probes_are_as_narrow_as_the_loss_allows() {
        assert_eq!(width(|weights, _| squares(weights.iter().copied())), Some(Width::USUAL));
        let in_bfloat16 = |weights: &[f32], _| {
            squares(weights.iter().map(|weight| (weight * 128.0).round() / 128.0))
        };
        assert!((Width(-8)..=Width(-7)).contains(&width(in_bfloat16).unwrap()));
        let in_steps = |weights: &[f32], _| squares(weights.iter().copied()).round();
        assert!((Width(-6)..=Width(-4)).contains(&width(in_steps).unwrap()));
        assert_eq!(width(|_, _| 1.0), None);
    }

    #[test]
    fn only_a_loss_that_never_changes_is_flat() {
        let is_flat = |loss| tried(loss, |trials| trials.is_flat());
        assert!(is_flat(|_, _| 1.0));
        assert!(!is_flat(|_, call| f64::from(call == 200)), "a rare change");
        assert!(!is_flat(|weights, _| f64::from(weights[0] - 1.0).powi(2)), "equal at both ends");
        assert!(!is_flat(|weights, _| f64::from(weights[0] > 1.5)), "a distant step");
    }

    #[test]
    fn a_loss_that_is_not_finite_costs_only_its_own_probe() {
        let slots = Vec::from_iter((0..32).map(Slot));
        let along = Directions { basis: &BASIS, round: Round(0), slots: &slots };
        let measured = |loss| {
            let (objective, state) = with_state(loss);
            probe::measure(
                &objective,
                &state,
                along,
                Width::USUAL,
                &[0],
                1,
                &mut Scratch::default(),
            )
        };
        let sound = measured(|weights, _| squares(weights.iter().copied()));
        // The first call is for the weights themselves.
        let faulty =
            measured(
                |weights, call| {
                    if call % 16 == 0 { f64::NAN } else { squares(weights.iter().copied()) }
                },
            );
        assert_eq!(faulty.iter().filter(|grad| grad.is_nan()).count(), 2);
        assert!(cosine(&sound, &faulty) > 0.95);
    }
}
