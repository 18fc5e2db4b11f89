//! What a model's outputs are compared with.
//!
//! Exponentials and logarithms come from `libm`. The last bits of the system's differ between
//! machines, and an auditor repeats what a member has computed.

use super::layer;
use crate::objective::Confusion;

/// The goal of a row.
#[derive(Clone, Copy, Debug)]
pub(super) enum Goal {
    /// The outputs are logits, and this is the row's class. The loss is the cross entropy.
    Class(usize),
    /// There is one output, and this is what it should be. The loss is the squared error.
    Number(f32),
    /// The output of this class should be 1, and the others 0. The loss is half the squared error.
    UnitVector(usize),
    /// There is one output. The loss is `ln(1 + exp(−y · output))`, with `y` = −1 for class 0 and +1 for class 1.
    Sign(usize),
}

impl Goal {
    pub(super) fn loss(self, outputs: &[f32]) -> f64 {
        match self {
            Goal::Class(class) => layer::cross_entropy(outputs, class).into(),
            Goal::Number(target) => (outputs[0] - target).powi(2).into(),
            Goal::UnitVector(class) => {
                let error = |index: usize| f64::from(outputs[index]) - f64::from(index == class);
                (0..outputs.len()).map(|index| error(index).powi(2)).sum::<f64>() / 2.0
            }
            Goal::Sign(class) => {
                let margin = if class == 1 { outputs[0] } else { -outputs[0] };
                ((-margin).max(0.0) + libm::log1pf(libm::expf(-margin.abs()))).into()
            }
        }
    }

    /// The squared error of the number, or of the classes' probabilities. It overwrites the outputs.
    pub(super) fn squared_error(self, outputs: &mut [f32]) -> f64 {
        let Goal::Class(class) = self else { return self.loss(outputs) };
        layer::softmax_grads(outputs, class);
        outputs.iter().map(|error| error * error).sum::<f32>().into()
    }

    /// Replaces outputs by the gradients of the loss.
    pub(super) fn grads(self, outputs: &mut [f32]) {
        match self {
            Goal::Class(class) => layer::softmax_grads(outputs, class),
            Goal::Number(target) => outputs[0] = 2.0 * (outputs[0] - target),
            Goal::UnitVector(_) | Goal::Sign(_) => unreachable!("their gradients are exact"),
        }
    }

    /// Counts the class that the outputs predict.
    pub(super) fn count(self, outputs: &[f32], confusion: &mut Confusion) {
        match self {
            Goal::Class(class) | Goal::UnitVector(class) => confusion.add_outputs(class, outputs),
            Goal::Sign(class) => confusion.add_outputs(class, &[0.0, outputs[0]]),
            Goal::Number(_) => {}
        }
    }
}
