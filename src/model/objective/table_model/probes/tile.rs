//! A *tile*: as many rows of a minibatch as a vector has lanes, and their losses.

use pulp::Simd;
use pulp::bytemuck::cast_slice_mut;

use super::super::TableModel;
use super::super::goal::Goal;
use super::aligned::Aligned;
use super::lanes;

/// Rows with their goals. If rows are lacking, the last lanes hold zeros and do not count.
pub(super) struct Tile<S: Simd> {
    /// The features, and then 1 for the biases.
    pub(super) inputs: Aligned<S::f32s>,
    /// What each output should be. For a logistic loss, it is the opposite of the class's sign.
    targets: Aligned<S::f32s>,
    /// The goal of any row, for its kind.
    kind: Goal,
}

impl<S: Simd> Tile<S> {
    /// Takes these rows of the training table.
    #[inline(always)]
    pub(super) fn new(model: &TableModel, rows: &[u32]) -> Tile<S> {
        let table = &model.dataset.train;
        let mut features = vec![1.0; model.dataset.features + 1];
        let mut inputs = Aligned::<S::f32s>::new(0.0, features.len());
        let mut targets = Aligned::<S::f32s>::new(0.0, model.last().outputs);
        for (lane, &row) in rows.iter().enumerate() {
            table.features.write_row(row as usize, &mut features[..model.dataset.features]);
            let vectors = cast_slice_mut(&mut inputs).chunks_exact_mut(S::F32_LANES);
            for (vector, feature) in vectors.zip(&features) {
                vector[lane] = *feature;
            }
            let (output, target) = match model.goal(table, row) {
                Goal::Class(class) | Goal::UnitVector(class) => (class, 1.0),
                Goal::Number(number) => (0, number),
                Goal::Sign(class) => (0, if class == 1 { -1.0 } else { 1.0 }),
            };
            cast_slice_mut(&mut targets)[output * S::F32_LANES + lane] = target;
        }
        Tile { inputs, targets, kind: model.goal(table, rows[0]) }
    }

    /// 1 in the lanes that have a row, and 0 in the others.
    #[inline(always)]
    pub(super) fn mask(&self) -> S::f32s {
        self.inputs[self.inputs.len() - 1]
    }

    /// The loss of each row, as [`Goal::loss`] has it.
    #[inline(always)]
    pub(super) fn losses(&self, simd: S, outputs: &[S::f32s]) -> S::f32s {
        match self.kind {
            Goal::Class(..) => self.cross_entropy(simd, outputs),
            Goal::Number(_) => self.squared_error(simd, outputs),
            Goal::UnitVector(_) => {
                simd.mul_f32s(self.squared_error(simd, outputs), simd.splat_f32s(0.5))
            }
            Goal::Sign(..) => {
                let error = simd.mul_f32s(outputs[0], self.targets[0]);
                let tail = lanes::exp(simd, simd.neg_f32s(simd.abs_f32s(error)));
                let smooth = lanes::ln(simd, simd.add_f32s(tail, simd.splat_f32s(1.0)));
                simd.add_f32s(simd.max_f32s(error, simd.splat_f32s(0.0)), smooth)
            }
        }
    }

    #[inline(always)]
    fn cross_entropy(&self, simd: S, logits: &[S::f32s]) -> S::f32s {
        let mut largest = logits[0];
        for logit in &logits[1..] {
            largest = simd.max_f32s(largest, *logit);
        }
        let mut sum = simd.splat_f32s(0.0);
        let mut of_class = sum;
        for (logit, target) in logits.iter().zip(&*self.targets) {
            let shifted = simd.sub_f32s(*logit, largest);
            sum = simd.add_f32s(sum, lanes::exp(simd, shifted));
            of_class = simd.mul_add_e_f32s(shifted, *target, of_class);
        }
        simd.sub_f32s(lanes::ln(simd, sum), of_class)
    }

    #[inline(always)]
    fn squared_error(&self, simd: S, outputs: &[S::f32s]) -> S::f32s {
        let mut sum = simd.splat_f32s(0.0);
        for (output, target) in outputs.iter().zip(&*self.targets) {
            let error = simd.sub_f32s(*output, *target);
            sum = simd.mul_add_e_f32s(error, error, sum);
        }
        sum
    }
}
