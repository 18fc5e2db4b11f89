//! The usual size of each parameter's gradients, by which the steps of some models are divided (RMSProp, Hinton 2012).
//!
//! The gradients of a language model differ by orders of magnitude from tensor to tensor, and within tensors. So no single
//! learning rate suits them. Divided by their sizes, all parameters take steps of about the learning rate.

use multiversion::multiversion;

/// The part of the mean squares that each step keeps.
const KEPT: f32 = 0.99;

/// Mean squares of gradients, by parameter.
#[derive(Default)]
pub struct SecondMoment {
    squares: Vec<f32>,
    /// The weight that all steps so far have in the mean squares.
    weight: f32,
}

impl SecondMoment {
    /// Adds a gradient to the mean squares, and divides it by their roots.
    pub fn divide(&mut self, gradient: &mut [f32]) {
        self.squares.resize(gradient.len(), 0.0);
        self.weight = KEPT * self.weight + (1.0 - KEPT);
        divide(gradient, &mut self.squares, self.weight);
    }
}

#[multiversion(targets("x86_64+avx2+bmi2", "aarch64+neon"))]
fn divide(gradient: &mut [f32], squares: &mut [f32], weight: f32) {
    for (grad, square) in gradient.iter_mut().zip(squares) {
        *square = KEPT * *square + (1.0 - KEPT) * *grad * *grad;
        let size = (*square / weight).sqrt();
        // The square of a tiny gradient is zero.
        *grad = if size > 0.0 { *grad / size } else { 0.0 };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grads_of_all_sizes_become_steps_of_one() {
        let mut second_moment = SecondMoment::default();
        for _ in 0..3 {
            let mut gradient = [1e-6, -1e6, 0.0, 1e-30];
            second_moment.divide(&mut gradient);
            assert!((gradient[0] - 1.0).abs() + (gradient[1] + 1.0).abs() < 1e-5, "{gradient:?}");
            assert_eq!(gradient[2..], [0.0; 2]);
        }
        let mut smaller = [5e-7, 0.0, 0.0, 0.0];
        second_moment.divide(&mut smaller);
        assert!((0.5..0.6).contains(&smaller[0]), "{smaller:?}");
    }
}
