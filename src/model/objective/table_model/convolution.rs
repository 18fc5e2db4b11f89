//! The convolutions of `cnn`, the small network that MoNNA is measured on (Farhadkhani et al., ICML 2023).
//!
//! ```text
//! conv 20@5×5 – pool 2 – ReLU – conv 50@5×5 – pool 2 – ReLU – fc 500 – ReLU – fc classes
//! loss = ln Σ exp(logits) − logits[class]
//! ```
//!
//! Convolutions have no padding, and pools take the maximum of 2×2. The maximum is taken before the rectifier. The
//! result is the same, but only a quarter of the numbers must be rectified.
//!
//! Images have one channel, and inside the network the channels come last. So a filter's patch is a few runs of memory.
//! A convolution copies its patches to rows and is an affine layer on these rows (`im2col`). It works image by image,
//! because the patches of one image fit a cache. The weights of the last two layers do not fit it, so these layers take
//! blocks of rows.
//!
//! The model supports only square images whose sides the two pools can halve without a remainder.

use super::layer::{self, Layer};
use crate::params::TensorSpec;

/// Both convolutions.
#[derive(Clone, Debug)]
pub(super) struct Convolutions([Convolution; 2]);

/// The sizes of the network: those of the published one, or smaller ones in tests.
#[derive(Clone, Copy, Debug)]
pub(super) struct NetworkSizes {
    channels: [usize; 2],
    kernel: usize,
    pub(super) hidden: usize,
}

pub(super) const PUBLISHED: NetworkSizes =
    NetworkSizes { channels: [20, 50], kernel: 5, hidden: 500 };

/// What a gradient needs from the forward pass, and buffers for one image.
#[derive(Clone, Debug, Default)]
pub(super) struct Images {
    /// The inputs, for a block of rows.
    pub(super) pixels: Vec<f32>,
    /// The rectified maxima behind the first convolution.
    pooled: Vec<f32>,
    /// Which of its four outputs each maximum is.
    winners: [Vec<u8>; 2],
    /// The gradients with respect to the first convolution's maxima, of one image.
    pooled_deltas: Vec<f32>,
    /// The patches of an image, one per row, and the gradients with respect to them.
    patches: Vec<f32>,
    patch_deltas: Vec<f32>,
    /// The outputs of a convolution before the maxima, and the gradients with respect to them.
    outputs: Vec<f32>,
}

impl Convolutions {
    /// `None` if the features are not square images with a suitable side.
    pub(super) fn new(features: usize, sizes: NetworkSizes) -> Option<Convolutions> {
        let NetworkSizes { channels, kernel, .. } = sizes;
        let side = Some(features.isqrt()).filter(|side| side * side == features)?;
        let first = Convolution::new(side, 1, kernel, channels[0], 0)?;
        let end = first.filters.end();
        let second = Convolution::new(first.pooled_side, channels[0], kernel, channels[1], end)?;
        Some(Convolutions([first, second]))
    }

    /// Where their parameters end in the flat vector.
    pub(super) fn end(&self) -> usize {
        self.0[1].filters.end()
    }

    /// Number of values that an image becomes.
    pub(super) fn outputs(&self) -> usize {
        self.0[1].pooled_len()
    }

    /// Those of one image's forward pass.
    pub(super) fn multiplications(&self) -> usize {
        self.0.iter().map(|own| own.positions() * own.filters.len()).sum()
    }

    pub(super) fn filters(&self) -> [&Layer; 2] {
        self.0.each_ref().map(|convolution| &convolution.filters)
    }

    pub(super) fn tensors(&self) -> impl Iterator<Item = TensorSpec> {
        self.0.iter().enumerate().flat_map(
            |(index, &Convolution { filters, channels, kernel, .. })| {
                layer::tensors(
                    &format!("conv{index}."),
                    &[kernel, kernel, channels, filters.outputs],
                )
            },
        )
    }

    /// Writes the rectified outputs of `count` images.
    pub(super) fn forward(
        &self,
        params: &[f32],
        count: usize,
        images: &mut Images,
        out: &mut Vec<f32>,
    ) {
        let Images { pixels, pooled, winners, patches, outputs, .. } = images;
        let mut inputs = &*pixels;
        for ((convolution, pooled), winners) in self.0.iter().zip([pooled, out]).zip(winners) {
            pooled.resize(count * convolution.pooled_len(), 0.0);
            winners.resize(pooled.len(), 0);
            for index in 0..count {
                let image = &inputs[convolution.input_range(index)];
                let range = convolution.pooled_range(index);
                let (pooled, winners) = (&mut pooled[range.clone()], &mut winners[range]);
                convolution.forward(params, image, patches, outputs, pooled, winners);
            }
            inputs = pooled;
        }
    }

    /// Adds the gradients with respect to the filters, given those by the outputs of the last forward pass.
    pub(super) fn backward(
        &self,
        params: &[f32],
        deltas: &[f32],
        images: &mut Images,
        grads: &mut [f32],
    ) {
        let Images { pixels, pooled, winners, patches, patch_deltas, outputs, pooled_deltas } =
            images;
        let [first, second] = &self.0;
        for (index, deltas) in deltas.chunks_exact(self.outputs()).enumerate() {
            second.spread(deltas, &winners[1][second.pooled_range(index)], outputs);
            let pooled = &pooled[second.input_range(index)];
            second.add_grads(pooled, patches, outputs, grads);
            second.filters.backward(params, outputs, patch_deltas, second.positions());
            second.add_patches(patch_deltas, pooled_deltas);
            layer::rectify_grads(pooled_deltas, pooled);
            first.spread(pooled_deltas, &winners[0][first.pooled_range(index)], outputs);
            first.add_grads(&pixels[first.input_range(index)], patches, outputs, grads);
        }
    }
}

/// A valid convolution of a square image, the maxima of 2×2 of its outputs, and a rectifier.
#[derive(Clone, Copy, Debug)]
struct Convolution {
    /// The affine layer that is applied to each patch.
    filters: Layer,
    side: usize,
    channels: usize,
    kernel: usize,
    pooled_side: usize,
}

impl Convolution {
    /// `None` if the number of outputs per side is odd or zero.
    fn new(
        side: usize,
        channels: usize,
        kernel: usize,
        filters: usize,
        offset: usize,
    ) -> Option<Convolution> {
        let outputs_side = (side + 1).checked_sub(kernel)?;
        if outputs_side == 0 || outputs_side % 2 != 0 {
            return None;
        }
        let filters = Layer { inputs: kernel * kernel * channels, outputs: filters, offset };
        Some(Convolution { filters, side, channels, kernel, pooled_side: outputs_side / 2 })
    }

    /// The number of patches of an image.
    fn positions(&self) -> usize {
        4 * self.pooled_side * self.pooled_side
    }

    fn pooled_len(&self) -> usize {
        self.pooled_side * self.pooled_side * self.filters.outputs
    }

    fn pooled_range(&self, index: usize) -> std::ops::Range<usize> {
        index * self.pooled_len()..(index + 1) * self.pooled_len()
    }

    fn input_range(&self, index: usize) -> std::ops::Range<usize> {
        let len = self.side * self.side * self.channels;
        index * len..(index + 1) * len
    }

    fn forward(
        &self,
        params: &[f32],
        image: &[f32],
        patches: &mut Vec<f32>,
        outputs: &mut Vec<f32>,
        pooled: &mut [f32],
        winners: &mut [u8],
    ) {
        self.copy_patches(image, patches);
        self.filters.forward(params, patches, outputs, self.positions());
        let channels = self.filters.outputs;
        let pooled = pooled.chunks_exact_mut(channels).zip(winners.chunks_exact_mut(channels));
        for (place, (pooled, winners)) in pooled.enumerate() {
            pooled.fill(f32::NEG_INFINITY);
            winners.fill(0);
            for (corner, start) in self.corners(place).into_iter().enumerate() {
                let outputs = &outputs[start..][..channels];
                for ((largest, winner), &output) in
                    pooled.iter_mut().zip(&mut *winners).zip(outputs)
                {
                    // NaN wins, and stays.
                    let wins = output > *largest || output.is_nan();
                    *largest = if wins { output } else { *largest };
                    *winner = if wins { corner as u8 } else { *winner };
                }
            }
            layer::rectify(pooled);
        }
    }

    /// Writes the gradients with respect to the outputs. The output that was the maximum gets the gradient with respect to the maximum, and the others
    /// get zero.
    fn spread(&self, pooled_deltas: &[f32], winners: &[u8], outputs: &mut Vec<f32>) {
        let channels = self.filters.outputs;
        outputs.resize(self.positions() * channels, 0.0);
        let pooled = pooled_deltas.chunks_exact(channels).zip(winners.chunks_exact(channels));
        for (place, (deltas, winners)) in pooled.enumerate() {
            for (corner, start) in self.corners(place).into_iter().enumerate() {
                let outputs = &mut outputs[start..][..channels];
                for ((output, &delta), &winner) in outputs.iter_mut().zip(deltas).zip(winners) {
                    *output = if usize::from(winner) == corner { delta } else { 0.0 };
                }
            }
        }
    }

    /// Adds the gradients with respect to the filters, given an image and the gradients by its outputs.
    fn add_grads(&self, image: &[f32], patches: &mut Vec<f32>, deltas: &[f32], out: &mut [f32]) {
        self.copy_patches(image, patches);
        let layer = &self.filters;
        let (weights, bias) = out[layer.offset..].split_at_mut(layer.inputs * layer.outputs);
        layer.add_weight_grads(patches, deltas, weights, self.positions());
        layer.add_bias_grads(deltas, bias);
    }

    /// Where each of the four outputs of a maximum begins.
    fn corners(&self, place: usize) -> [usize; 4] {
        let (y, x) = (place / self.pooled_side, place % self.pooled_side);
        let (row, channels) = (2 * self.pooled_side * self.filters.outputs, self.filters.outputs);
        let start = 2 * y * row + 2 * x * channels;
        [start, start + channels, start + row, start + row + channels]
    }

    fn copy_patches(&self, image: &[f32], patches: &mut Vec<f32>) {
        patches.clear();
        for start in self.starts() {
            for y in 0..self.kernel {
                let start = start + y * self.side * self.channels;
                patches.extend_from_slice(&image[start..][..self.kernel * self.channels]);
            }
        }
    }

    /// Writes the gradients with respect to the image, given those by the patches.
    fn add_patches(&self, patch_deltas: &[f32], image: &mut Vec<f32>) {
        image.clear();
        image.resize(self.side * self.side * self.channels, 0.0);
        let run = self.kernel * self.channels;
        for (start, deltas) in self.starts().zip(patch_deltas.chunks_exact(self.kernel * run)) {
            for (y, deltas) in deltas.chunks_exact(run).enumerate() {
                let image = &mut image[start + y * self.side * self.channels..][..run];
                image.iter_mut().zip(deltas).for_each(|(sum, delta)| *sum += delta);
            }
        }
    }

    /// Where each patch begins in the image.
    fn starts(&self) -> impl Iterator<Item = usize> + use<> {
        let Convolution { side, channels, pooled_side, .. } = *self;
        let row = move |y| (0..2 * pooled_side).map(move |x| (y * side + x) * channels);
        (0..2 * pooled_side).flat_map(row)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::super::tests::{difference, narrow, slow_loss, some_digits, three_classes};
    use super::super::*;
    use super::*;

    const TINY: NetworkSizes = NetworkSizes { channels: [3, 5], kernel: 3, hidden: 8 };

    /// Four noisy images of 10×10 and three classes.
    fn noise(bytes: bool) -> Arc<Dataset> {
        let mut rng = KeyedRng::from_seed("rumormill v1 test", 7, 0);
        let values = ndarray::Array2::from_shape_simple_fn((4, 100), || rng.symmetric(1.0));
        let features = if bytes {
            let values = values.mapv(|value| (200.0 * value).max(0.0) as u8);
            Features::U8 { values, scale: 0.01, offset: -0.4 }
        } else {
            Features::F32(values)
        };
        three_classes(features, vec![0, 2, 1, 2])
    }

    /// Both convolutions straight from the formula.
    pub(in super::super) fn slow_convolutions(
        both: &Convolutions,
        params: &[f64],
        image: Vec<f64>,
    ) -> Vec<f64> {
        both.0.iter().fold(image, |image, each| slow_convolution(each, params, &image))
    }

    /// A convolution, the rectifier and the pool, in the order of the paper and in `f64`.
    fn slow_convolution(c: &Convolution, params: &[f64], image: &[f64]) -> Vec<f64> {
        let (n, outputs) = (2 * c.pooled_side, c.filters.outputs);
        let (weights, bias) =
            params[c.filters.offset..c.filters.end()].split_at(c.filters.inputs * outputs);
        let output = |y: usize, x: usize, o: usize| {
            let mut sum = bias[o];
            for (dy, dx) in (0..c.kernel).flat_map(|dy| (0..c.kernel).map(move |dx| (dy, dx))) {
                for i in 0..c.channels {
                    let weight = weights[((dy * c.kernel + dx) * c.channels + i) * outputs + o];
                    sum += weight * image[((y + dy) * c.side + x + dx) * c.channels + i];
                }
            }
            sum.max(0.0)
        };
        let mut pooled = Vec::new();
        for (y, x) in (0..n / 2).flat_map(|y| (0..n / 2).map(move |x| (2 * y, 2 * x))) {
            for o in 0..outputs {
                let four = [(y, x), (y, x + 1), (y + 1, x), (y + 1, x + 1)];
                pooled.push(four.map(|(y, x)| output(y, x, o)).into_iter().fold(0.0, f64::max));
            }
        }
        pooled
    }

    #[test]
    fn mnist_takes_the_published_number_of_parameters() {
        let mut dataset = Dataset::clone(&noise(true));
        (dataset.features, dataset.classes) = (784, 10);
        let cnn = TableModel::new(&ModelSpec::Cnn, Arc::new(dataset)).unwrap();
        let dim: usize = cnn.tensors().iter().map(TensorSpec::len).sum();
        assert_eq!((dim, cnn.base(0).len(), cnn.layers[0].inputs), (431_080, 431_080, 800));
    }

    #[test]
    fn only_sides_that_halve_twice_fit() {
        let fits = |features: usize| {
            let mut dataset = Dataset::clone(&noise(true));
            dataset.features = features;
            TableModel::new(&ModelSpec::Cnn, Arc::new(dataset)).is_ok()
        };
        let sides: Vec<usize> = (0..=32).filter(|side| fits(side * side)).collect();
        assert_eq!(sides, [16, 20, 24, 28, 32]);
        assert!(!fits(783) && !fits(785));
    }

    #[test]
    fn gradient_is_the_grad_of_the_loss() {
        for bytes in [true, false] {
            let cnn = TableModel::convolutional(noise(bytes), TINY).unwrap();
            let mut scratch = Scratch::default();
            let mut rng = KeyedRng::from_seed("rumormill v1 test", 8, 0);
            let params: Vec<f32> = cnn.base(5).iter().map(|v| v + rng.symmetric(0.1)).collect();
            let wide: Vec<f64> = params.iter().map(|&param| f64::from(param)).collect();
            // More than a block of rows, and after it a few in the same scratch.
            for batch in [(0..70).map(|row| row % 4).collect(), vec![1, 3, 1]] {
                let mut gradient = vec![f64::NAN; params.len()];
                let loss = cnn.gradient(&wide, &batch, &mut gradient, &mut scratch);
                let slow = slow_loss(&cnn, &wide, &batch);
                assert!((loss - slow).abs() < 1e-6, "{loss} {slow}");
                let [plus, minus] = cnn.losses_at([&params, &params], &batch, &mut scratch);
                assert!((plus - slow).abs() < 1e-6 && plus == minus);
                for (place, &grad) in gradient.iter().enumerate() {
                    let difference = difference(&cnn, &wide, &batch, place, 1e-6);
                    assert!(
                        (grad - difference).abs() < 3e-6 * (1.0 + difference.abs()),
                        "{place}: {grad} {difference}"
                    );
                }
                let alive = gradient.iter().filter(|&&grad| grad != 0.0).count();
                assert!(alive > gradient.len() / 2, "{alive} of {}", gradient.len());
            }
            let whole = cnn.evaluate(&params, Split::Test, &mut scratch);
            assert!((whole.loss - slow_loss(&cnn, &wide, &[0, 1, 2, 3])).abs() < 1e-6);
        }
    }

    #[test]
    fn losses_that_are_not_finite_flow_through() {
        let cnn = TableModel::convolutional(noise(true), TINY).unwrap();
        let mut scratch = Scratch::default();
        let good = cnn.base(0);
        for value in [f32::NAN, f32::INFINITY] {
            let bad = vec![value; good.len()];
            let [bad, good] = cnn.losses_at([&bad, &good], &[0, 1], &mut scratch);
            assert!(!bad.is_finite() && good.is_finite(), "{value}: {bad} {good}");
        }
    }

    #[test]
    fn a_few_steps_lower_the_loss_of_the_built_in_task() {
        let cnn = TableModel::new(&ModelSpec::Cnn, some_digits()).unwrap();
        let mut scratch = Scratch::default();
        let mut params: Vec<f64> = cnn.base(1).into_iter().map(f64::from).collect();
        let mut grads = vec![0.0; params.len()];
        let mut losses = Vec::new();
        for step in 0..48 {
            let batch: Vec<u32> = (0..50).map(|row| (50 * step + row) % 600).collect();
            losses.push(cnn.gradient(&params, &batch, &mut grads, &mut scratch));
            params.iter_mut().zip(&grads).for_each(|(param, grad)| *param -= 0.05 * grad);
        }
        let evaluation = cnn.evaluate(&narrow(&params), Split::Test, &mut scratch);
        println!("first loss {}, after 48 steps {evaluation:?}", losses[0]);
        assert!(evaluation.loss < 0.8 * losses[0] && evaluation.accuracy > 0.4, "{evaluation:?}");
    }
}
