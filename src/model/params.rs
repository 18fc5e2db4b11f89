//! Parameters: the exact integer state and its floating-point view.
//!
//! The state of a model is one `i32` per parameter, in units of its tensor's LSB. The LSB is a power of two, chosen
//! once from the base model. The coefficients of a page's directions are integers in units of `2^COEFFICIENT_LOG2`. All
//! of them are added in one pass. With `i` the index of a parameter over all tensors:
//!
//! ```text
//! C         = Walsh(c)                                            (exact, in `i64`)
//! state[i] += sign[i] · shift(C[i mod 4096])                      (wrapping)
//! shift(C)  = C · 2^COEFFICIENT_LOG2 · scale / LSB, rounded to the nearest integer, ties to even
//! ```
//!
//! A tensor's *scale* is the length of a direction's entries there. It is a power of two, chosen for the run
//! (`rumormill::subspace::calibrate::scales`).
//!
//! To replace coefficients, `shift(C_to) − shift(C_from)` is added. Wrapping addition is an abelian group. So any order
//! of updates that ends with the same coefficients gives the same bits.
//!
//! The `f32` weights are only a view: `LSB · state`, rounded once. So measuring around a state never changes it. The
//! range of a parameter is 128 times the base model's largest magnitude.

use std::sync::Arc;

use thiserror::Error;

use self::layout::{MAGNITUDE_LOG2_ZERO, MAGNITUDE_MAX, RESOLUTION_LOG2, lsb_log2};
use rumormill_base::float::pow2_f64;

pub mod buffer;
pub mod doubles;
mod kernel;
mod layout;
#[cfg(test)]
mod tests;
mod update;
mod view;

pub use layout::{Layout, Tensor, TensorSpec};
pub use update::{
    COEFFICIENT_LOG2, Update, UpdateTable, coefficient, coefficients, scaled, units_of,
};
pub use view::End;

/// A parameter beyond this magnitude, in units of its tensor's LSB, is about to leave its range.
pub const STATE_MAX: u32 = 1 << 30;

/// The exact parameters of a model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    layout: Layout,
    // One value per parameter, in the layout's order.
    values: Vec<i32>,
    // Every change makes a new mark. All marks are equal, so they take no part in comparisons.
    mark: Mark,
}

/// Identifies the values of a state: two states with the same mark hold the same values. So it tells whether a copy,
/// such as that on a device, is up to date.
///
/// A mark is identified by its address in memory. No other mark gets this address while this one is held.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mark(Arc<()>);

impl Mark {
    /// Whether both are the mark of the same values. Equal values may have different marks.
    pub fn is(&self, other: &Mark) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

/// Why a state could not be made.
#[derive(Clone, Debug, PartialEq, Error)]
pub enum StateError {
    /// The number of values differs from that of the tensors' parameters.
    #[error("{values} values for tensors of {parameters} parameters")]
    Length {
        /// The values given.
        values: usize,
        /// The parameters expected.
        parameters: usize,
    },
    /// A base parameter that no state can hold.
    #[error("parameter {index} of tensor {tensor:?} is {value}, which no state can hold")]
    Value {
        /// The tensor's name.
        tensor: String,
        /// The position within the tensor.
        index: usize,
        /// The parameter.
        value: f32,
    },
}

impl State {
    /// The state nearest to a base model: `base / LSB`, ties to even. It reuses the base model's memory.
    ///
    /// # Errors
    /// If the lengths differ, or a parameter is not finite or above `2^64` in magnitude.
    pub fn from_base(specs: Vec<TensorSpec>, base: Vec<f32>) -> Result<State, StateError> {
        let dim = specs.iter().map(TensorSpec::len).sum();
        if dim != base.len() {
            return Err(StateError::Length { values: base.len(), parameters: dim });
        }
        let mut layout = Layout::new(specs);
        for tensor in &mut layout.tensors {
            let base = &base[tensor.offset..][..tensor.len];
            let unfit = |value: &f32| value.is_nan() || value.abs() > MAGNITUDE_MAX;
            if let Some(index) = base.iter().position(unfit) {
                let value = base[index];
                return Err(StateError::Value { tensor: tensor.name.clone(), index, value });
            }
            tensor.lsb_log2 = lsb_log2(base);
        }
        let units = layout
            .tensors
            .iter()
            .flat_map(|tensor| std::iter::repeat_n(pow2_f64(-tensor.lsb_log2), tensor.len));
        let value =
            |(value, inverse): (f32, f64)| (f64::from(value) * inverse).round_ties_even() as i32;
        // This reuses the memory of `base`, because a model may nearly fill the memory.
        let values = base.into_iter().zip(units).map(value).collect();
        Ok(State::with_values(layout, values))
    }

    /// Halves the values of the first tensor this many times. Its LSB stays, so they can still grow as far.
    pub fn shrink_first(&mut self, halvings: u8) {
        let len = self.layout().tensors().first().map_or(0, |tensor| tensor.len);
        for _ in 0..halvings {
            self.values_mut()[..len].iter_mut().for_each(|value| *value /= 2);
        }
    }

    /// A state from the values of another one of the same layout, such as a checkpoint's.
    ///
    /// # Errors
    /// If the number of values is not that of the layout.
    pub fn from_values(layout: Layout, values: Vec<i32>) -> Result<State, StateError> {
        if values.len() != layout.dim {
            return Err(StateError::Length { values: values.len(), parameters: layout.dim });
        }
        Ok(State::with_values(layout, values))
    }

    fn with_values(layout: Layout, values: Vec<i32>) -> State {
        State { layout, values, mark: Mark::default() }
    }

    /// The tensors and their units.
    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    /// The parameters in units of their tensors' LSBs.
    pub fn values(&self) -> &[i32] {
        &self.values
    }

    /// The parameters in units of their tensors' LSBs, for changes.
    pub fn values_mut(&mut self) -> &mut [i32] {
        self.mark = Mark::default();
        &mut self.values
    }

    /// This model with room for parameters of at least ±128 in each tensor. With AdamW, small tensors grow as much as large ones.
    pub fn widened(mut self) -> State {
        for tensor in self.layout.tensors.iter_mut().filter(|tensor| !tensor.is_buffer()) {
            let shift = (MAGNITUDE_LOG2_ZERO - RESOLUTION_LOG2 - tensor.lsb_log2).max(0);
            for value in &mut self.values[tensor.offset..][..tensor.len] {
                *value = value.saturating_add((1 << shift) / 2) >> shift;
            }
            tensor.lsb_log2 += shift;
        }
        State::with_values(self.layout, self.values)
    }

    /// Sets the length of directions' entries in each tensor: `2^digit`, with one decimal digit per tensor. An empty
    /// text changes nothing.
    ///
    /// Projected gradients along such directions are larger by this factor, and so are the steps taken along them.
    ///
    /// # Errors
    /// If the text is not empty and does not have one digit per tensor.
    pub fn set_scales(&mut self, digits: &str) -> Result<(), String> {
        let tensors = &mut self.layout.tensors;
        let scales: Option<Vec<u32>> = digits.chars().map(|digit| digit.to_digit(10)).collect();
        match scales {
            Some(scales) if scales.is_empty() => {}
            Some(scales) if scales.len() == tensors.len() => {
                tensors
                    .iter_mut()
                    .zip(scales)
                    .for_each(|(tensor, scale)| tensor.scale_log2 = scale as i32);
            }
            _ => return Err(format!("must have a digit for each of {} tensors", tensors.len())),
        }
        Ok(())
    }

    /// Multiplies a gradient by the scales of the tensors.
    pub fn scale(&self, gradient: &mut [f32]) {
        for tensor in self.layout.tensors.iter().filter(|tensor| tensor.scale_log2 != 0) {
            let factor = pow2_f64(tensor.scale_log2) as f32;
            gradient[tensor.offset..tensor.offset + tensor.len]
                .iter_mut()
                .for_each(|grad| *grad *= factor);
        }
    }

    /// The mark of the values as they are now.
    pub fn mark(&self) -> Mark {
        self.mark.clone()
    }

    /// Whether a parameter is near the end of its integer range.
    pub fn is_out_of_range(&self) -> bool {
        let parameters = &self.values[..self.layout.buffers().start];
        parameters.iter().any(|value| value.unsigned_abs() > STATE_MAX)
    }

    /// Adds another state of the same layout, such as the difference between a model and its base model.
    ///
    /// # Panics
    /// If the layouts differ.
    pub fn add(&mut self, other: &State) {
        self.change_by(other, i32::wrapping_add);
    }

    /// Subtracts another state of the same layout.
    ///
    /// # Panics
    /// If the layouts differ.
    pub fn subtract(&mut self, other: &State) {
        self.change_by(other, i32::wrapping_sub);
    }

    /// The root mean square difference of the parameters of two states of one layout. Each difference is in units of
    /// its tensor's scale.
    ///
    /// # Panics
    /// If the layouts differ.
    pub fn distance(&self, other: &State) -> f64 {
        assert!(self.layout == other.layout, "states of one layout");
        let squares = |tensor: &Tensor| {
            let range = tensor.offset..tensor.offset + tensor.len;
            let pairs = self.values[range.clone()].iter().zip(&other.values[range]);
            let sum: f64 = pairs.map(|(a, b)| f64::from(a.wrapping_sub(*b)).powi(2)).sum();
            sum * 4f64.powi(tensor.unit_log2())
        };
        let sum: f64 = self.layout.tensors().iter().map(squares).sum();
        (sum / self.layout.dim().max(1) as f64).sqrt()
    }

    fn change_by(&mut self, other: &State, with: impl Fn(i32, i32) -> i32) {
        assert!(self.layout == other.layout, "states of one layout");
        self.mark = Mark::default();
        for (own, other) in self.values.iter_mut().zip(&other.values) {
            *own = with(*own, *other);
        }
    }

    /// The hash of layout and values. Two states with the same hash are the same model.
    ///
    /// The hash is BLAKE3 under the context `rumormill v1 state`. Its input begins with the number of tensors. For each
    /// tensor follow its name and shape (lengths as `u64`), `offset`, `len` (as `u64`) and LSB logarithm (`i32`). The
    /// values come last. All numbers are little-endian.
    pub fn hash(&self) -> [u8; 32] {
        /// Number of values that are turned to bytes at a time. The hash is fastest with several kilobytes at once.
        const CHUNK: usize = 4096;
        let mut hasher = blake3::Hasher::new_derive_key("rumormill v1 state");
        let count = |hasher: &mut blake3::Hasher, count: usize| {
            hasher.update(&(count as u64).to_le_bytes());
        };
        count(&mut hasher, self.layout.tensors.len());
        for tensor in &self.layout.tensors {
            count(&mut hasher, tensor.name.len());
            hasher.update(tensor.name.as_bytes());
            count(&mut hasher, tensor.shape.len());
            tensor.shape.iter().for_each(|&extent| count(&mut hasher, extent));
            count(&mut hasher, tensor.offset);
            count(&mut hasher, tensor.len);
            hasher.update(&tensor.lsb_log2.to_le_bytes());
        }
        let mut bytes = [0; 4 * CHUNK];
        for values in rumormill_base::progress::through("the parameters", self.values.chunks(CHUNK))
        {
            let bytes = &mut bytes[..4 * values.len()];
            for (bytes, value) in bytes.as_chunks_mut::<4>().0.iter_mut().zip(values) {
                *bytes = value.to_le_bytes();
            }
            hasher.update(bytes);
        }
        hasher.finalize().into()
    }
}
