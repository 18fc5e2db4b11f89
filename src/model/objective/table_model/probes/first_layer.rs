//! How the first layer's outputs change at many probes, from one transform.
//!
//! The layer is linear in its weights. Let the weight from input `j` to unit `k` be parameter `i`,
//! and let `step[i]` be the perturbation of the first slot of a *span* of aligned slots. Then
//!
//! ```text
//! change_k(first + w) = Σ_j step[i] · (−1)^popcount(w AND i) · x_j
//! ```
//!
//! is a Walsh–Hadamard transform over `w`. If the number of units is a multiple of `2^a`, the last
//! `a` bits of `i` are those of `k`. They only set a unit's sign, so the transform is `2^a` times
//! shorter than the span. With 32 units, transforms of 128 numbers serve all 4,096 slots of a page.

use pulp::Simd;

use super::super::layer::Layer;
use super::aligned::Aligned;
use super::lanes::{self, WIDEST};
use crate::direction::PAGE_SLOTS;

/// The most vectors in a table of changes, so that it stays in a cache.
const TABLE_MAX: usize = 1 << 14;

/// The size of the spans, as binary logarithms.
#[derive(Clone, Copy, Debug)]
pub(super) struct Spans {
    /// The last bits of a slot, which only set the units' signs.
    sign_bits: u32,
    /// The next bits, which choose a row of the transform.
    row_bits: u32,
}

impl Spans {
    /// The spans that need the fewest operations for these sorted slots. Each span costs a pass over
    /// the layer, and a long one also computes changes that no slot needs.
    pub(super) fn cheapest(layer: &Layer, slots: &[usize]) -> Spans {
        let sign_bits = layer.outputs.trailing_zeros().min(PAGE_SLOTS.ilog2());
        let cost = |spans: &Spans| {
            let transform = (2 + spans.row_bits as usize) << spans.row_bits;
            spans.split(slots).count() * (layer.inputs + 1 + transform)
        };
        (0..=PAGE_SLOTS.ilog2() - sign_bits)
            .filter(|&row_bits| row_bits == 0 || layer.outputs << row_bits <= TABLE_MAX)
            .map(|row_bits| Spans { sign_bits, row_bits })
            .min_by_key(cost)
            .expect("a single row is always possible")
    }

    /// Groups sorted slots by their spans.
    pub(super) fn split(self, slots: &[usize]) -> impl Iterator<Item = &[usize]> {
        slots.chunk_by(move |a, b| self.first_slot(*a) == self.first_slot(*b))
    }

    fn first_slot(self, slot: usize) -> usize {
        slot & usize::MAX << (self.sign_bits + self.row_bits)
    }

    /// The row of the transform that a slot or a parameter belongs to.
    #[inline(always)]
    fn row(self, index: usize) -> usize {
        index >> self.sign_bits & !(usize::MAX << self.row_bits)
    }
}

/// The changes of the layer's outputs at all slots of one span, for one vector of rows.
pub(super) struct Changes<S: Simd> {
    simd: S,
    spans: Spans,
    /// The perturbation of the layer's parameters at the span's first slot.
    steps: Aligned<f32>,
    /// A vector for each row of the transform and each unit.
    table: Aligned<S::f32s>,
    sums: Aligned<S::f32s>,
    ones: Aligned<f32>,
    signs: Aligned<f32>,
}

impl<S: Simd> Changes<S> {
    #[inline(always)]
    pub(super) fn new(simd: S, layer: &Layer, spans: Spans) -> Changes<S> {
        let signs = layer.outputs.next_multiple_of(WIDEST);
        Changes {
            simd,
            spans,
            steps: Aligned::new(0.0, layer.len().next_multiple_of(WIDEST)),
            table: Aligned::new(0.0, layer.outputs << spans.row_bits),
            sums: Aligned::new(0.0, layer.outputs),
            ones: Aligned::new(1.0, signs),
            signs: Aligned::new(1.0, signs),
        }
    }

    /// Goes to the span of a slot. `page_steps` is the perturbation at the page's first slot.
    #[inline(always)]
    pub(super) fn enter(&mut self, page_steps: &[f32], slot: usize) {
        let first = self.spans.first_slot(slot);
        lanes::perturb(self.simd, None, page_steps, 0, first, &mut self.steps);
    }

    /// Computes the changes for these inputs. The last input is 1, for the biases.
    #[inline(always)]
    pub(super) fn compute(&mut self, inputs: &[S::f32s]) {
        let units = self.sums.len();
        let rows = 1 << self.spans.row_bits;
        let table = &mut *self.table;
        if inputs.len() < rows {
            table.fill(self.simd.splat_f32s(0.0));
        }
        // Inputs that are `rows` apart belong to the same row of a unit, and no others do.
        for input in 0..rows.min(inputs.len()) {
            let first = input * units;
            lanes::product(self.simd, &inputs[input..], rows, &self.steps[first..], &mut self.sums);
            for (unit, sum) in self.sums.iter().enumerate() {
                table[self.spans.row(first + unit) * units + unit] = *sum;
            }
        }
        lanes::transform(self.simd, table, units);
    }

    /// Writes the layer's outputs at a slot of the span, but no value below `floor`.
    #[inline(always)]
    pub(super) fn add_to(
        &mut self,
        base: &[S::f32s],
        slot: usize,
        floor: f32,
        out: &mut [S::f32s],
    ) {
        let simd = self.simd;
        let sign_slot = slot & !(usize::MAX << self.spans.sign_bits);
        lanes::perturb(simd, None, &self.ones, 0, sign_slot, &mut self.signs);
        let changes = self.table[self.spans.row(slot) * base.len()..].iter().zip(&*self.signs);
        for ((out, base), (change, sign)) in out.iter_mut().zip(base).zip(changes) {
            let output = simd.mul_add_e_f32s(*change, simd.splat_f32s(*sign), *base);
            *out = simd.max_f32s(output, simd.splat_f32s(floor));
        }
    }
}
