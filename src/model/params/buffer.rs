//! Buffers: numbers that a model keeps beside its parameters, such as the statistics of BatchNorm.
//!
//! They have any magnitude, so no LSB suits them. The state holds a *key* for each: an integer that has the order of the `f32`, and
//! all its bits. Keys change by integer additions, as parameters do.

use std::ops::Range;

use super::{Layout, State, StateError, Tensor, TensorSpec};

/// The [`Tensor::lsb_log2`] that marks a buffer.
pub(super) const MARK: i32 = -1000;

/// The key of a finite number.
pub fn key(value: f32) -> i32 {
    let magnitude = value.abs().to_bits().cast_signed();
    if value < 0.0 { -magnitude } else { magnitude }
}

/// The number of a key. It is finite for every key.
pub(super) fn value(key: i32) -> f32 {
    let magnitude = f32::from_bits(key.unsigned_abs().min(f32::MAX.to_bits()));
    if key < 0 { -magnitude } else { magnitude }
}

impl Tensor {
    /// Whether it is a buffer, and no parameter.
    pub fn is_buffer(&self) -> bool {
        self.lsb_log2 == MARK
    }
}

impl Layout {
    /// The places of all buffers in the flat arrays. They follow the parameters.
    pub fn buffers(&self) -> Range<usize> {
        let first = self.tensors.iter().find(|tensor| tensor.is_buffer());
        first.map_or(self.dim, |first| first.offset)..self.dim
    }
}

impl State {
    /// This state with buffers after its parameters.
    ///
    /// # Errors
    /// If the lengths differ, or a value is not finite.
    pub fn with_buffers(
        mut self,
        specs: Vec<TensorSpec>,
        values: &[f32],
    ) -> Result<State, StateError> {
        let parameters = specs.iter().map(TensorSpec::len).sum();
        if parameters != values.len() {
            return Err(StateError::Length { values: values.len(), parameters });
        }
        let first = self.layout.dim;
        self.values.reserve_exact(values.len());
        for spec in specs {
            let (offset, len, TensorSpec { name, shape }) = (self.layout.dim, spec.len(), spec);
            let values = &values[offset - first..][..len];
            if let Some(index) = values.iter().position(|value| !value.is_finite()) {
                return Err(StateError::Value { tensor: name, index, value: values[index] });
            }
            self.values.extend(values.iter().copied().map(key));
            let tensor = Tensor { name, shape, offset, len, lsb_log2: MARK, scale_log2: 0 };
            self.layout.tensors.push(tensor);
            self.layout.dim += len;
        }
        Ok(State::with_values(self.layout, self.values))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_keep_all_bits_and_their_order() {
        let values = [-f32::MAX, -3.5, -1e-40, 0.0, 1e-7, 0.1, 16_777_215.0, 1e30];
        assert!(values.map(key).is_sorted());
        let state = State::from_base(vec![TensorSpec::new("w", &[2])], vec![0.5; 2]).unwrap();
        let state = state.with_buffers(vec![TensorSpec::new("b", &[8])], &values).unwrap();
        assert_eq!(state.clone().widened().to_vec()[2..], values);
        assert_eq!((state.layout().sizes(), state.layout().buffers()), (vec![2], 2..10));
        assert!([i32::MIN, i32::MAX].map(value).iter().all(|value| value.is_finite()));
        assert!(state.with_buffers(vec![TensorSpec::new("c", &[1])], &[f32::NAN]).is_err());
    }
}
