//! A noisy quadratic loss for tests. It uses only additions and multiplications in a fixed order, so every CPU gets the same bits.

use rumormill::base::sample::KeyedRng;
use rumormill::model::objective::{Evaluation, Objective, Scratch, Split};
use rumormill::model::params::{End, State, TensorSpec};

/// The loss of a minibatch is half the squared distance from a point near the optimum.
pub(crate) struct Bowl {
    tensors: [usize; 2],
    optimum: Vec<f32>,
    /// A minibatch's point is off by a stretch of these numbers.
    noise: Vec<f32>,
}

impl Bowl {
    /// The number of training rows.
    pub(crate) const ROWS: usize = 64;

    /// A model with two tensors of these sizes.
    pub(crate) fn new(tensors: [usize; 2]) -> Bowl {
        let mut rng = KeyedRng::from_seed("bowl", 0, 0);
        let mut draw = |len: usize| (0..len).map(|_| rng.symmetric(0.3)).collect();
        let dim = tensors[0] + tensors[1];
        Bowl { tensors, optimum: draw(dim), noise: draw(2 * dim) }
    }

    /// Turns parameters into their gradient, and returns the loss.
    fn gradient(&self, batch: &[u32], values: &mut [f32]) -> f64 {
        let first = batch.iter().fold(0, |sum, row| (31 * sum + *row as usize) % values.len());
        let points = self.optimum.iter().zip(&self.noise[first..]);
        values.iter_mut().zip(points).for_each(|(value, (best, noise))| *value -= best + noise);
        values.iter().map(|grad| 0.5 * f64::from(grad * grad)).sum()
    }
}

impl Objective for Bowl {
    fn tensors(&self) -> Vec<TensorSpec> {
        self.tensors.map(|len| TensorSpec::new(len.to_string(), &[len])).into()
    }

    fn base(&self, _: u64) -> Vec<f32> {
        self.noise[..self.optimum.len()].to_vec()
    }

    fn losses(
        &self,
        state: &State,
        ends: &[Option<End<'_>>],
        batch: &[u32],
        _: &mut Scratch,
    ) -> Vec<f64> {
        let mut values = self.optimum.clone();
        let loss = |end: &Option<End<'_>>| {
            state.write(*end, &mut values);
            self.gradient(batch, &mut values)
        };
        ends.iter().map(loss).collect()
    }

    fn grads(&self, state: &State, batch: &[u32], out: &mut [f32], _: &mut Scratch) -> f64 {
        state.write(None, out);
        self.gradient(batch, out)
    }

    fn quality(&self, state: &State, _: Split, scratch: &mut Scratch) -> Evaluation {
        Evaluation { loss: self.losses(state, &[None], &[0], scratch)[0], ..Evaluation::default() }
    }
}
