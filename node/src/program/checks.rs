//! Finds the usual mistakes of a program before it trains.

use anyhow::{Result, bail, ensure};
use rumormill::model::objective::{Objective, Scratch, Split};
use rumormill::model::params::{State, TensorSpec};
use rumormill::run::manifest::Width;

use super::ProgramObjective;

/// Two losses of the same question may differ by this part. GPUs add in any order.
const REPEATED_TOLERANCE: f64 = 1e-4;

/// Two gradients for the same rows and seed may differ by this fraction of their norm. Audits
/// compare directions, and these still correlate with 0.95.
const GRADIENT_TOLERANCE: f64 = 0.3;

/// What the first answers of a program have shown.
#[derive(Clone, Copy, Debug)]
pub struct Answers {
    /// Whether it scores held-out rows.
    pub has_score: bool,
    /// Whether the node measures with probes, and not with the program's gradients.
    pub is_probed: bool,
    /// Whether what the node measures is the same for the same rows and seed.
    pub repeats: bool,
}

impl Answers {
    /// Refuses a program that is not deterministic, if the run depends on that. Probes of the usual
    /// width would measure mostly its noise, and audits would take it for a lie.
    ///
    /// # Errors
    /// The cause and its remedies.
    pub fn check_repeats(self, width: Width, has_audits: bool) -> Result<()> {
        if self.repeats {
            return Ok(());
        }
        let measured = if self.is_probed { "losses" } else { "gradients" };
        let cause = format!("your program returns different {measured} for the same rows and seed");
        let remedy =
            "draw all random numbers from the node's seed (in Python: from the default generators)";
        ensure!(
            !self.is_probed || width > Width::USUAL,
            "{cause}, so probes would measure noise; {remedy}. For noise that no seed repeats, use rumormill.minimize or \
             --minimize, or make a run with --method spsa and a wide --probe-width, such as 0.05"
        );
        ensure!(
            !has_audits,
            "{cause}, so audits would exclude you as a liar; {remedy}, or let the creator make a run with --audits 0"
        );
        Ok(())
    }
}

/// Asks a program each kind of question on a minibatch of these training rows.
/// If the node `only_probes`, it asks for no gradient.
///
/// # Errors
/// Its answers cannot train a model.
pub fn check_answers(
    program: &ProgramObjective,
    base: &State,
    rows: &[u32],
    only_probes: bool,
) -> Result<Answers> {
    let is_probed = only_probes || !program.is_differentiable();
    let mut scratch = Scratch::default();
    let held_out = program.rows(Split::Sample);
    let judged = program.mean_at(base, &held_out[..rows.len().min(held_out.len())]);
    let mut gradient = vec![0.0; base.layout().dim()];
    let first = if is_probed {
        program.losses(base, &[None], rows, &mut scratch)[0]
    } else {
        program.grads(base, rows, &mut gradient, &mut scratch)
    };
    let second = program.losses(base, &[None], rows, &mut scratch)[0];
    program.works()?;
    ensure!(
        first.is_finite() && judged.loss.is_some(),
        "your program finds no finite loss before any training; look for NaN in its data"
    );
    let is_noisy = if is_probed {
        (first - second).abs() > REPEATED_TOLERANCE * first.abs()
    } else {
        check_gradient(base, &gradient)?;
        let mut again = vec![0.0; gradient.len()];
        let loss = program.grads(base, rows, &mut again, &mut scratch);
        program.works()?;
        loss.is_finite() && are_apart(&gradient, &again)
    };
    Ok(Answers { has_score: judged.score.is_some(), is_probed, repeats: !is_noisy })
}

fn are_apart(first: &[f32], second: &[f32]) -> bool {
    let square = |value: f32| f64::from(value).powi(2);
    let distance: f64 = first.iter().zip(second).map(|(a, b)| square(a - b)).sum();
    let length: f64 = first.iter().copied().map(square).sum();
    distance.sqrt() > GRADIENT_TOLERANCE * length.sqrt()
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
