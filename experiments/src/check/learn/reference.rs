//! The reference: the run's model, trained in one place by Adam, with the same kind of gradient and as many.

use anyhow::Result;
use rumormill::base::sample::KeyedRng;
use rumormill::model::objective::{Objective, Scratch, Split, TableModel};
use rumormill::model::params::State;
use rumormill::run::manifest::PROBES;
use rumormill::subspace::projected_gradient::Gradient;
use rumormill_node::prepare::prepared::Prepared;

/// The learning rates that are tried, without and with hidden layers. Each falls linearly to zero.
const RATES: [[f64; 2]; 2] = [[0.1, 0.01], [0.02, 0.003]];

/// Adam's factors for its two moments.
const BETA_1: f64 = 0.9;
const BETA_2: f64 = 0.99;

/// Number of checkpoints among which validation rows choose.
const CHECKPOINTS: u64 = 32;

/// Accuracy or R² of the reference on the held-out rows.
pub(super) fn score(run: &Prepared, gradient: Gradient, gradients: u64) -> Result<f64> {
    let params = train(run, gradient, gradients)?;
    let model = TableModel::new(&run.spec, run.dataset.clone())?;
    Ok(model.evaluate(&params, Split::Test, &mut Scratch::default()).accuracy)
}

/// The reference's parameters. If the run has validation rows, as many rows choose the learning rate and the checkpoint
/// here. Otherwise, the training loss chooses the learning rate.
pub(super) fn train(run: &Prepared, gradient: Gradient, gradients: u64) -> Result<Vec<f32>> {
    let model = TableModel::new(&run.spec, run.dataset.clone())?;
    let mut rng = KeyedRng::from_seed("rumormill v20 reference", run.manifest.seed, 0);
    let rows = rng.permutation(run.task.population as u32);
    let (validation, training) = rows.split_at(run.manifest.validation_rows as usize);
    let mut base = State::from_base(model.tensors(), model.base(run.manifest.seed))?;
    base.shrink_first(run.manifest.base_halvings);
    let (mut scratch, mut best) = (Scratch::default(), (f64::INFINITY, base.to_vec()));
    let mut batch = vec![0; run.manifest.batch as usize];
    for rate in RATES[usize::from(run.spec.has_hidden_layers())] {
        let mut params: Vec<f64> = base.to_vec().into_iter().map(f64::from).collect();
        let (mut grads, mut moments) = (vec![0.0; params.len()], vec![[0.0_f64; 2]; params.len()]);
        for step in 1..=gradients {
            batch.fill_with(|| training[rng.index(training.len() as u32) as usize]);
            model.gradient(&params, gradient.rows(&batch), &mut grads, &mut scratch);
            if gradient == Gradient::Probe {
                grads = spsa_estimate(&grads, &mut rng);
            }
            let [first, second] = [BETA_1, BETA_2].map(|kept| 1.0 - kept.powf(step as f64));
            let rate = rate * (1.0 - (step - 1) as f64 / gradients as f64) * second.sqrt() / first;
            for ((param, grad), [mean, square]) in params.iter_mut().zip(&grads).zip(&mut moments) {
                *mean += (1.0 - BETA_1) * (grad - *mean);
                *square += (1.0 - BETA_2) * (grad * grad - *square);
                *param -= rate * *mean / (square.sqrt() + 1e-8);
            }
            let is_checkpoint =
                !validation.is_empty() && step % gradients.div_ceil(CHECKPOINTS) == 0;
            if is_checkpoint || step == gradients {
                let narrow: Vec<f32> = params.iter().map(|param| *param as f32).collect();
                let loss = match validation {
                    [] => model.gradient(&params, training, &mut grads, &mut scratch),
                    rows => model.squared_error(&narrow, rows, &mut scratch),
                };
                if loss < best.0 {
                    best = (loss, narrow);
                }
            }
        }
    }
    Ok(best.1)
}

/// What probes along random directions of signs find of a gradient, if their differences are exact.
fn spsa_estimate(gradient: &[f64], rng: &mut KeyedRng) -> Vec<f64> {
    // One bit for each direction.
    let signs: Vec<u64> = gradient.iter().map(|_| rng.next_u64()).collect();
    let signed = |value: f64, bits: u64, probe: usize| {
        f64::from_bits(value.to_bits() ^ (bits >> probe) << 63)
    };
    let mut grads = [0.0; PROBES];
    for (value, bits) in gradient.iter().zip(&signs) {
        grads
            .iter_mut()
            .enumerate()
            .for_each(|(probe, grad)| *grad += signed(*value, *bits, probe));
    }
    let estimate = |bits: &u64| {
        grads.iter().enumerate().map(|(probe, grad)| signed(*grad, *bits, probe)).sum::<f64>()
    };
    signs.iter().map(|bits| estimate(bits) / PROBES as f64).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mean_of_many_estimates_is_the_gradient() {
        let (gradient, mut rng) =
            ([3.0, -1.0, 0.0, 0.5], KeyedRng::from_seed("rumormill v1 test", 1, 0));
        let estimates: Vec<_> = (0..400).map(|_| spsa_estimate(&gradient, &mut rng)).collect();
        for (index, expected) in gradient.into_iter().enumerate() {
            let mean = estimates.iter().map(|estimate| estimate[index]).sum::<f64>() / 400.0;
            assert!((mean - expected).abs() < 0.1, "{index}: {mean}");
        }
    }
}
