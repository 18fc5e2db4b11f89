//! Finds the usual mistakes of a program before it trains.

use anyhow::{Result, bail, ensure};
use rumormill::model::objective::{Objective, Scratch, Split};
use rumormill::model::params::{State, TensorSpec};

use super::ProgramObjective;

/// Two losses of the same question may differ by this part. GPUs add in any order.
const REPEATED_TOLERANCE: f64 = 1e-4;

/// Asks a program each kind of question on a minibatch of these training rows. Returns whether it scores held-out rows.
/// If the node `only_probes`, it asks for no gradient.
///
/// # Errors
/// Its answers cannot train a model.
pub fn check_answers(
    program: &ProgramObjective,
    base: &State,
    rows: &[u32],
    only_probes: bool,
) -> Result<bool> {
    let needs_gradient = program.is_differentiable() && !only_probes;
    let mut scratch = Scratch::default();
    let held_out = program.rows(Split::Sample);
    let judged = program.mean_at(base, &held_out[..rows.len().min(held_out.len())]);
    let mut gradient = vec![0.0; base.layout().dim()];
    let first = match needs_gradient {
        true => program.grads(base, rows, &mut gradient, &mut scratch),
        false => program.losses(base, &[None], rows, &mut scratch)[0],
    };
    let second = program.losses(base, &[None], rows, &mut scratch)[0];
    program.works()?;
    ensure!(
        first.is_finite() && judged.loss.is_some(),
        "your program finds no finite loss before any training; look for NaN in its data"
    );
    if (first - second).abs() > REPEATED_TOLERANCE * first.abs() {
        tracing::warn!(
            "your program finds the losses {first:.6} and {second:.6} for the same rows and seed, so probes and audits fail; \
     draw all random numbers from the node's seed (in Python: from the default generators)"
        );
    }
    if needs_gradient {
        check_gradient(base, &gradient)?;
    }
    Ok(judged.score.is_some())
}

fn check_gradient(base: &State, gradient: &[f32]) -> Result<()> {
    let mut is_unwritten = true;
    for (index, tensor) in base.layout().tensors().iter().enumerate() {
        let grads = &gradient[tensor.offset..][..tensor.len];
        ensure!(
            grads.iter().all(|grad| grad.is_finite()),
            "your program's gradient of {:?} is not finite before any training; look for a root or logarithm of zero",
            tensor.name
        );
        let mut values = vec![0.0; tensor.len];
        base.write_part(index, 0, None, &mut values);
        is_unwritten &= values == grads;
    }
    ensure!(
        !is_unwritten,
        "your program leaves the parameters in the file; write the gradient over them, and flush it"
    );
    Ok(())
}

/// Compares the tensors of a program or a script with those of a run. `owner` is the word for it.
///
/// # Errors
/// The first difference.
pub fn check_tensors(own: &[TensorSpec], run: &[TensorSpec], owner: &str) -> Result<()> {
    let Some(index) = (0..own.len().max(run.len()))
        .find(|index| own.get(*index).map(plain) != run.get(*index).map(plain))
    else {
        return Ok(());
    };
    let [own, run] = [own, run].map(|tensors| match tensors.get(index) {
        Some(TensorSpec { name, shape }) => format!("{name:?} of shape {shape:?}"),
        None => "missing".into(),
    });
    bail!(
        "tensor {} is {own} in your {owner}, but {run} in the run: same model? same frozen parameters?",
        index + 1
    )
}

/// A tensor's name without PyTorch's wrappers, and its shape. Runs of release 0.2.0 may have such names.
fn plain(tensor: &TensorSpec) -> (String, &[usize]) {
    (tensor.name.replace("_orig_mod.", "").trim_start_matches("module.").into(), &tensor.shape)
}
