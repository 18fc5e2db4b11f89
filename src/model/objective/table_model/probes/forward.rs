//! The forward passes of many probes through affine layers.

use pulp::bytemuck::cast_slice_mut;
use pulp::{Simd, WithSimd};

use super::super::TableModel;
use super::aligned::Aligned;
use super::first_layer::{Changes, Spans};
use super::lanes::{self, WIDEST};
use super::tile::Tile;

/// The most rows whose features are held at a time.
const HELD_ROWS: usize = 256;

/// The probes of one thread. The result is each slot's change of the summed losses.
pub(super) struct Forward<'a> {
    pub(super) model: &'a TableModel,
    /// The unperturbed parameters, with zeros up to a multiple of [`WIDEST`].
    pub(super) weights: &'a [f32],
    /// The perturbation at the page's first slot, of the same length.
    pub(super) steps: &'a [f32],
    pub(super) spans: Spans,
    /// In increasing order.
    pub(super) slots: &'a [usize],
    pub(super) batch: &'a [u32],
}

/// A tile at the unperturbed parameters.
struct Unperturbed<S: Simd> {
    tile: Tile<S>,
    first_outputs: Aligned<S::f32s>,
    losses: S::f32s,
}

impl WithSimd for Forward<'_> {
    type Output = Vec<f64>;

    #[inline(always)]
    fn with_simd<S: Simd>(self, simd: S) -> Vec<f64> {
        let mut upper = UpperLayers::new(simd, self.model, self.weights);
        let mut changes = Changes::new(simd, &self.model.layers[0], self.spans);
        // Each row is added to the same lane with vectors of any width, so all give the same sums.
        let mut sums = Aligned::<[f32; WIDEST]>::new(0.0, self.slots.len());
        for rows in self.batch.chunks(HELD_ROWS) {
            let mut tiles = Vec::new();
            for rows in rows.chunks(S::F32_LANES) {
                tiles.push(upper.unperturbed(self.weights, rows));
            }
            let mut done = 0;
            for slots in self.spans.split(self.slots) {
                changes.enter(self.steps, slots[0]);
                for (number, base) in tiles.iter().enumerate() {
                    changes.compute(&base.tile.inputs);
                    for (&slot, sums) in slots.iter().zip(&mut sums[done..]) {
                        upper.perturb(self.weights, self.steps, slot);
                        changes.add_to(
                            &base.first_outputs,
                            slot,
                            upper.floor,
                            &mut upper.values[0],
                        );
                        let change = simd.sub_f32s(upper.losses(&base.tile), base.losses);
                        let sum =
                            &mut S::as_mut_simd_f32s(sums).0[number % (WIDEST / S::F32_LANES)];
                        *sum = simd.mul_add_e_f32s(change, base.tile.mask(), *sum);
                    }
                }
                done += slots.len();
            }
        }
        sums.iter().map(|lanes| lanes.iter().sum::<f32>().into()).collect()
    }
}

/// The layers after the first one. They run once for each probe, with its own weights.
struct UpperLayers<'a, S: Simd> {
    simd: S,
    model: &'a TableModel,
    /// The number of the first parameter in `weights`.
    first: usize,
    weights: Aligned<f32>,
    /// The outputs of each layer, and then 1 for the next layer's biases.
    values: Vec<Aligned<S::f32s>>,
    /// The lowest output of the first layer: zero if a rectifier follows it.
    floor: f32,
}

impl<'a, S: Simd> UpperLayers<'a, S> {
    #[inline(always)]
    fn new(simd: S, model: &'a TableModel, weights: &[f32]) -> Self {
        let first = model.layers[0].end() / WIDEST * WIDEST;
        UpperLayers {
            simd,
            model,
            first,
            weights: Aligned::new(0.0, weights.len() - first),
            values: model.layers.iter().map(|layer| Aligned::new(1.0, layer.outputs + 1)).collect(),
            floor: if model.layers.len() > 1 { 0.0 } else { f32::NEG_INFINITY },
        }
    }

    #[inline(always)]
    fn unperturbed(&mut self, weights: &[f32], rows: &[u32]) -> Unperturbed<S> {
        let tile = Tile::new(self.model, rows);
        let floor = self.simd.splat_f32s(self.floor);
        let mut first_outputs = Aligned::new(0.0, self.model.layers[0].outputs);
        lanes::product(self.simd, &tile.inputs, 1, weights, &mut first_outputs);
        for (lane, &row) in rows.iter().enumerate() {
            let vectors = cast_slice_mut::<_, f32>(&mut first_outputs).chunks_mut(S::F32_LANES);
            for (vector, offset) in vectors.zip(self.model.row_offsets(row)) {
                vector[lane] += offset;
            }
        }
        for (value, output) in self.values[0].iter_mut().zip(&*first_outputs) {
            *value = self.simd.max_f32s(*output, floor);
        }
        self.weights.copy_from_slice(&weights[self.first..]);
        Unperturbed { losses: self.losses(&tile), tile, first_outputs }
    }

    #[inline(always)]
    fn perturb(&mut self, weights: &[f32], steps: &[f32], slot: usize) {
        let first = self.first;
        let weights = Some(&weights[first..]);
        lanes::perturb(self.simd, weights, &steps[first..], first, slot, &mut self.weights);
    }

    /// The losses of a tile, whose outputs of the first layer are in `values`.
    #[inline(always)]
    fn losses(&mut self, tile: &Tile<S>) -> S::f32s {
        let simd = self.simd;
        let last = self.model.layers.len() - 1;
        for (index, layer) in self.model.layers.iter().enumerate().skip(1) {
            let (before, after) = self.values.split_at_mut(index);
            let outputs = &mut after[0][..layer.outputs];
            let weights = &self.weights[layer.offset - self.first..];
            lanes::product(simd, &before[index - 1], 1, weights, outputs);
            if index < last {
                for output in outputs {
                    *output = simd.max_f32s(*output, simd.splat_f32s(0.0));
                }
            }
        }
        tile.losses(simd, &self.values[last][..self.model.last().outputs])
    }
}
