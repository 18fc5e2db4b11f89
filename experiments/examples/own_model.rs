//! An own model in the simulator: `cargo run --example own_model`. SPSA needs only its loss.

use std::sync::Arc;

use anyhow::Result;
use rumormill::model::objective::{Evaluation, Objective, Scratch, Split};
use rumormill::model::params::{End, State, TensorSpec};
use rumormill_node::LocalPlan;
use rumormill_node::study::simulated;

const WAVES: usize = 32;

/// Fits a sum of sine waves to a sawtooth. Each row's number stands for a point on the x-axis.
struct Fourier;

/// The mean squared error at some points. That of a model of zeros is 1.
fn loss(state: &State, probe: Option<End<'_>>, points: &[u32]) -> f64 {
    let mut amplitudes = [0.0; WAVES];
    state.write(probe, &mut amplitudes);
    let error = |&point: &u32| {
        let x = (f64::from(point) * 0.618_034).fract() * 2.0 - 1.0;
        let waves = (1_u32..).map(|wave| (f64::from(wave) * std::f64::consts::PI * x).sin());
        let y: f64 = waves.zip(amplitudes).map(|(wave, own)| wave * f64::from(own)).sum();
        3.0 * (y - x).powi(2)
    };
    points.iter().map(error).sum::<f64>() / points.len() as f64
}

impl Objective for Fourier {
    fn tensors(&self) -> Vec<TensorSpec> {
        vec![TensorSpec::new("amplitudes", &[WAVES])]
    }

    fn base(&self, _seed: u64) -> Vec<f32> {
        vec![0.1; WAVES]
    }

    fn losses(
        &self,
        state: &State,
        probes: &[Option<End<'_>>],
        batch: &[u32],
        _: &mut Scratch,
    ) -> Vec<f64> {
        probes.iter().map(|probe| loss(state, *probe, batch)).collect()
    }

    fn quality(&self, state: &State, _: Split, _: &mut Scratch) -> Evaluation {
        let held_out = Vec::from_iter(100_000..100_500);
        let loss = loss(state, None, &held_out);
        Evaluation { loss, accuracy: 1.0 - loss, count: held_out.len(), ..Evaluation::default() }
    }

    fn is_differentiable(&self) -> bool {
        false
    }

    fn grads(&self, _: &State, _: &[u32], _: &mut [f32], _: &mut Scratch) -> f64 {
        unreachable!("SPSA needs no backward pass")
    }
}

/// R² after a run with one liar.
fn train() -> Result<f64> {
    let flags = "--method spsa --model softmax --nodes 4 --rounds 80 --faulty 1:sign-flip";
    let flags = Vec::from_iter(flags.split(' ').map(String::from));
    let mut plan = LocalPlan::from_flags(&flags, simulated::id, &[])?;
    plan.prepared.replace_model(Arc::new(Fourier))?;
    Ok(simulated::run(&plan, &|| false)?.score)
}

fn main() -> Result<()> {
    println!("R² {:.3}", train()?);
    Ok(())
}

#[test]
fn the_own_model_learns_beside_a_liar() {
    let score = train().unwrap();
    assert!(score > 0.95, "{score}");
}
