//! The `f32` weights of a state, as they are or at an end of a probe.

use std::ops::Range;

use super::{State, Tensor, buffer, kernel};
use crate::direction::{Direction, PAGE_SLOTS};
use rumormill_base::float::pow2_f64;

impl State {
    /// All parameters.
    pub fn to_vec(&self) -> Vec<f32> {
        let mut params = vec![0.0; self.layout().dim()];
        self.write(None, &mut params);
        params
    }

    /// Writes the weights: `LSB · state`, rounded once to `f32`. At an end of a probe, `ε · direction` is added or
    /// subtracted, and the result is rounded once more.
    ///
    /// # Panics
    /// If `out` does not hold exactly [`Layout::dim`] values, or ε is not a normal `f32`.
    pub fn write(&self, end: Option<End<'_>>, out: &mut [f32]) {
        assert_eq!(out.len(), self.layout.dim, "a view has the model's size");
        for (tensor, Tensor { offset, len, .. }) in self.layout.tensors.iter().enumerate() {
            self.write_part(tensor, 0, end, &mut out[*offset..offset + len]);
        }
    }

    /// The weights, in the order of the flat parameters.
    pub fn to_weights(&self) -> Vec<f32> {
        let mut weights = vec![0.0; self.layout.dim];
        self.write(None, &mut weights);
        weights
    }

    /// Writes `± ε · direction`: what an end of a probe adds to the weights.
    pub(crate) fn write_perturbation(&self, end: End<'_>, out: &mut [f32]) {
        State::with_values(self.layout.clone(), vec![0; self.layout.dim]).write(Some(end), out);
    }

    /// Writes a part of one tensor as [`State::write`] does, from its parameter `first` on. It is for models that do
    /// not hold all weights at once.
    ///
    /// # Panics
    /// If the tensor does not have these parameters, or ε is not a normal `f32`.
    pub fn write_part(&self, tensor: usize, first: usize, end: Option<End<'_>>, out: &mut [f32]) {
        let Tensor { offset, len, .. } = self.layout.tensors[tensor];
        assert!(first + out.len() <= len, "parameters of one tensor");
        let values = &self.values[offset + first..offset + first + out.len()];
        if self.layout.tensors[tensor].is_buffer() {
            return out.iter_mut().zip(values).for_each(|(out, key)| *out = buffer::value(*key));
        }
        let lsb = self.lsb(tensor);
        let Some(end) = end else { return kernel::view(values, lsb, out) };
        let step = end.step(self.layout.tensors[tensor].scale_log2);
        by_period(offset + first, values.len(), |range, period, first| {
            if !end.direction.page().moves(period) {
                return kernel::view(&values[range.clone()], lsb, &mut out[range]);
            }
            let signs = end.direction.signs(period);
            kernel::end(&values[range.clone()], &signs, first, lsb, step, &mut out[range]);
        });
    }

    /// The unit of a tensor's state.
    fn lsb(&self, tensor: usize) -> f32 {
        pow2_f64(self.layout.tensors[tensor].lsb_log2) as f32
    }

    /// Passes the weights of a tensor to `take`, piece by piece, as little-endian `f32`.
    ///
    /// # Errors
    /// Those of `take`.
    pub fn weight_bytes<E>(
        &self,
        tensor: usize,
        mut take: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let len = self.layout.tensors[tensor].len;
        let mut weights = [0.0; PAGE_SLOTS];
        let mut bytes = Vec::with_capacity(4 * weights.len());
        for first in (0..len).step_by(weights.len()) {
            let weights = &mut weights[..(len - first).min(PAGE_SLOTS)];
            self.write_part(tensor, first, None, weights);
            bytes.clear();
            bytes.extend(weights.iter().flat_map(|weight| weight.to_le_bytes()));
            take(&bytes)?;
        }
        Ok(())
    }
}

/// One end of a probe: `view ± ε · direction` with `ε = 2^epsilon_log2`.
#[derive(Clone, Copy, Debug)]
pub struct End<'a> {
    /// The direction.
    pub direction: &'a Direction,
    /// Binary logarithm of ε.
    pub epsilon_log2: i32,
    /// Whether it is the plus end.
    pub plus: bool,
}

impl End<'_> {
    /// The value that is added in a tensor of this scale where the direction's sign is plus.
    ///
    /// # Panics
    /// If it is not a normal `f32`.
    pub fn step(&self, scale_log2: i32) -> f32 {
        let log2 = self.epsilon_log2 + scale_log2;
        assert!((-126..=127).contains(&log2), "2^{log2} is a normal f32");
        let epsilon = pow2_f64(log2) as f32;
        if self.plus { epsilon } else { -epsilon }
    }
}

/// Splits `len` parameters, from number `first` of all tensors on, into periods. For each part, `take` gets its range,
/// the number of its period, and the place of its first parameter in that period.
fn by_period(first: usize, len: usize, mut take: impl FnMut(Range<usize>, u64, usize)) {
    let mut start = 0;
    while start < len {
        let within = (first + start) % PAGE_SLOTS;
        let end = len.min(start + PAGE_SLOTS - within);
        take(start..end, ((first + start) / PAGE_SLOTS) as u64, within);
        start = end;
    }
}
