//! The tensors of a model: their names, shapes, places and units.

use super::buffer;

/// Binary logarithm of the smallest magnitude for which an LSB is chosen. It lets small tensors grow.
const MAGNITUDE_LOG2_MIN: i32 = -6;

/// Binary logarithm of the magnitude that is assumed for a tensor that starts at zero, as its scale is unknown.
pub(super) const MAGNITUDE_LOG2_ZERO: i32 = 0;

/// The largest magnitude a base model may hold, `2^64`, so that all views are finite.
pub(super) const MAGNITUDE_MAX: f32 = (1u128 << 64) as f32;

/// Binary logarithm of a base tensor's largest magnitude, in LSBs. As `2^31 / 2^24 = 128`, parameters can grow by that
/// factor.
pub(super) const RESOLUTION_LOG2: i32 = 24;

/// The name and shape of a tensor, as a model declares it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TensorSpec {
    /// The name, unique within the model.
    pub name: String,
    /// The extents, outermost first; the product is the number of parameters.
    pub shape: Vec<usize>,
}

impl TensorSpec {
    /// A tensor of that name and shape.
    pub fn new(name: impl Into<String>, shape: &[usize]) -> TensorSpec {
        TensorSpec { name: name.into(), shape: shape.to_vec() }
    }

    /// The number of parameters.
    ///
    /// # Panics
    /// If it does not fit a `usize`.
    #[expect(clippy::len_without_is_empty, reason = "a count of parameters, not a collection")]
    pub fn len(&self) -> usize {
        let product = self.shape.iter().try_fold(1usize, |len, &extent| len.checked_mul(extent));
        product.expect("a tensor's size fits the address space")
    }
}

/// A tensor within a layout.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tensor {
    /// The name, unique within the model.
    pub name: String,
    /// The extents, outermost first.
    pub shape: Vec<usize>,
    /// Where its parameters begin in the flat arrays.
    pub offset: usize,
    /// The number of its parameters.
    pub len: usize,
    /// Binary logarithm of the unit of its state.
    pub lsb_log2: i32,
    /// Binary logarithm of the length of a direction's entries here; 0 by default ([`State::set_scales`]).
    pub scale_log2: i32,
}

impl Tensor {
    /// Binary logarithm of the unit of its state, divided by the length of a direction's entries.
    pub fn unit_log2(&self) -> i32 {
        self.lsb_log2 - self.scale_log2
    }
}

/// The tensors of a model in the order of the flat arrays.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    pub(super) tensors: Vec<Tensor>,
    pub(super) dim: usize,
}

impl Layout {
    /// These tensors, as if all their values were zero.
    pub fn new(specs: Vec<TensorSpec>) -> Layout {
        let mut dim = 0;
        let tensor = |spec: TensorSpec| {
            let (offset, len, TensorSpec { name, shape }) = (dim, spec.len(), spec);
            dim += len;
            Tensor { name, shape, offset, len, lsb_log2: lsb_log2(&[]), scale_log2: 0 }
        };
        let tensors = specs.into_iter().map(tensor).collect();
        Layout { tensors, dim }
    }

    /// The same tensors with the LSBs of another base model. `None` if no base model has these.
    pub fn with_lsbs(&self, lsbs_log2: &[i32]) -> Option<Layout> {
        let possible = lsb_log2(&[f32::MIN_POSITIVE])..=lsb_log2(&[MAGNITUDE_MAX]);
        let tensors = self
            .tensors
            .iter()
            .zip(lsbs_log2)
            .map(|(tensor, &lsb_log2)| Tensor { lsb_log2, ..tensor.clone() });
        let parameters = lsbs_log2.iter().rev().skip_while(|lsb| **lsb == buffer::MARK);
        let fits = lsbs_log2.len() == self.tensors.len()
            && parameters.into_iter().all(|lsb| possible.contains(lsb));
        fits.then(|| Layout { tensors: tensors.collect(), dim: self.dim })
    }

    /// The tensors.
    pub fn tensors(&self) -> &[Tensor] {
        &self.tensors
    }

    /// The number of parameters of each tensor, without the buffers.
    pub fn sizes(&self) -> Vec<u64> {
        self.tensors
            .iter()
            .filter(|tensor| !tensor.is_buffer())
            .map(|tensor| tensor.len as u64)
            .collect()
    }

    /// The number of parameters of all tensors together.
    pub fn dim(&self) -> usize {
        self.dim
    }
}

/// The binary logarithm of a tensor's LSB: that of its largest magnitude, rounded up, minus [`RESOLUTION_LOG2`].
pub(super) fn lsb_log2(base: &[f32]) -> i32 {
    let magnitude = base.iter().fold(0f32, |largest, value| largest.max(value.abs()));
    if magnitude == 0.0 {
        return MAGNITUDE_LOG2_ZERO - RESOLUTION_LOG2;
    }
    // Below the minimum, subnormal numbers included, the logarithm does not matter.
    let bits = magnitude.to_bits();
    let floor = (bits >> 23) as i32 - 127;
    let ceil = floor + i32::from(bits & ((1 << 23) - 1) != 0);
    ceil.max(MAGNITUDE_LOG2_MIN) - RESOLUTION_LOG2
}
