//! The gradients of `linear` and `logistic`. They are computed in `f64`, so that an optimum can be approached to the last digits.

use super::goal::Goal;
use super::{Sparse, TableModel};

impl TableModel {
    /// Adds the gradient to the zeros in `out`, and returns the loss.
    pub(super) fn exact_gradient(
        &self,
        params: &[f64],
        batch: &[u32],
        out: &mut [f64],
        inputs: &mut Sparse,
    ) -> f64 {
        let (table, width) = (&self.dataset.train, self.last().outputs);
        let offset = f64::from(table.features.offset());
        let weights = self.last().weights(params);
        let mut base = params[weights.len()..].to_vec();
        base.resize(width, 0.0);
        for (base, offset) in base.iter_mut().zip(self.logit_offsets()) {
            *base += f64::from(*offset);
        }
        // Avoids `0 · ∞`, as the kernel does. Without an offset, a diverging weight counts only where it is used.
        // One output sums in another order than several. Results for a seed depend on it.
        if offset != 0.0 && width == 1 {
            base[0] += offset * weights.iter().sum::<f64>();
        } else if offset != 0.0 {
            weights.chunks_exact(width).for_each(|row| add_scaled(&mut base, offset, row));
        }
        let (mut loss, mut deltas, mut bias_grad) = (0.0, base.clone(), vec![0.0; width]);
        for &row in batch {
            inputs.take_row(&table.features, row as usize);
            if let Goal::Sign(class) = self.goal(table, row) {
                let products = inputs.entries().map(|(column, x)| x * weights[column]);
                let sign = if class == 1 { 1.0 } else { -1.0 };
                let margin = sign * (base[0] + products.sum::<f64>());
                let tail = libm::exp(-margin.abs());
                loss += (-margin).max(0.0) + libm::log1p(tail);
                // −y / (1 + exp(margin)), without overflow.
                let delta = -sign * if margin >= 0.0 { tail } else { 1.0 } / (1.0 + tail);
                inputs.entries().for_each(|(column, x)| out[column] += x * delta);
                bias_grad[0] += delta;
            } else {
                let entries = || inputs.entries().map(|(column, x)| (column * width, x));
                deltas.copy_from_slice(&base);
                entries()
                    .for_each(|(first, x)| add_scaled(&mut deltas, x, &weights[first..][..width]));
                deltas[usize::from(table.labels[row as usize])] -= 1.0;
                loss += deltas.iter().map(|delta| delta * delta).sum::<f64>() / 2.0;
                entries().for_each(|(first, x)| add_scaled(&mut out[first..][..width], x, &deltas));
                add_scaled(&mut bias_grad, 1.0, &deltas);
            }
        }
        let count = batch.len() as f64;
        let (weights_grad, rest) = out.split_at_mut(weights.len());
        if offset != 0.0 && width == 1 {
            weights_grad.iter_mut().for_each(|grad| *grad += offset * bias_grad[0]);
        }
        weights_grad.iter_mut().chain(&mut bias_grad).for_each(|grad| *grad /= count);
        if offset != 0.0 && width > 1 {
            weights_grad
                .chunks_exact_mut(width)
                .for_each(|row| add_scaled(row, offset, &bias_grad));
        }
        add_scaled(weights_grad, self.l2, weights);
        add_scaled(rest, 1.0, &bias_grad);
        loss / count + self.penalty(params)
    }
}

fn add_scaled(sums: &mut [f64], factor: f64, values: &[f64]) {
    sums.iter_mut().zip(values).for_each(|(sum, value)| *sum += factor * value);
}
