//! An adaptive outer step, like that of FedAdam (Reddi et al. 2021), without a server.
//!
//! The pseudo-gradients of sites with different rows mostly cancel. Longer inner steps would only let the sites drift apart. So each member
//! lengthens its pseudo-gradient instead, in those parameters in which the agreed model has hardly moved:
//!
//! ```text
//! square ← 0.7 · square + 0.3 · (update / length)²
//! gain   ← min(1 / square, outer_gain_max)
//! ```
//!
//! All members see the same updates, so they find the same gains, and no state is sent. One that comes late has them after a few rounds.

use std::ops::Range;

use super::fit::Fit;
use super::job::Job;
use crate::model::params::State;

/// The part of the last update in the mean square.
const NEWEST: f32 = 0.3;

/// What a member knows about the last updates.
#[derive(Debug)]
pub(super) struct Outer {
    /// The agreed model at each parameter's last cut.
    seen: State,
    /// The mean square of the updates, in units of their aimed length.
    squares: Vec<f32>,
}

impl Outer {
    /// Begins with a gain of 1. Returns `None` if the run has no outer step of this kind.
    pub(super) fn new(fit: &Fit, agreed: &State) -> Option<Outer> {
        let squares = || vec![1.0; agreed.layout().dim()];
        (fit.outer_gain_max > 1.0).then(|| Outer { seen: agreed.clone(), squares: squares() })
    }

    /// Notes how far these parameters of the agreed model have moved. `scratch` has a number for each parameter of the model.
    pub(super) fn observe(
        &mut self,
        (fit, job): (&Fit, &Job),
        agreed: &State,
        range: Range<usize>,
        scratch: &mut [f32],
    ) {
        super::built_in::subtract(agreed, &self.seen, &range, scratch);
        self.seen.values_mut()[range.clone()].copy_from_slice(&agreed.values()[range.clone()]);
        let rate = job.learning_rate * job.plan.rate_factor(fit, 0.5) / fit.adam_epsilon;
        let length = (fit.outer_length * rate * f64::from(job.plan.steps).sqrt()).max(1e-12) as f32;
        for (square, update) in self.squares[range.clone()].iter_mut().zip(&scratch[range]) {
            *square += NEWEST * ((update / length).powi(2).min(1e12) - *square);
        }
    }

    /// Multiplies a pseudo-gradient by the gains, from this parameter on.
    pub(super) fn lengthen(&self, fit: &Fit, offset: usize, pseudo_gradient: &mut [f32]) {
        for (value, square) in pseudo_gradient.iter_mut().zip(&self.squares[offset..]) {
            *value *= square.recip().min(fit.outer_gain_max as f32);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::params::TensorSpec;
    use crate::sparse::member::tests::member;

    #[test]
    fn parameters_that_hardly_move_get_the_largest_gain_and_a_late_member_finds_the_same() {
        let fit = Fit { outer_gain_max: 30.0, adam_epsilon: 1.0, ..Fit::default() };
        let job = Job { learning_rate: 0.1, ..member().1 };
        let mut agreed = State::from_base(vec![TensorSpec::new("w", &[2])], vec![1.0; 2]).unwrap();
        let jump = agreed.values()[1] / 4;
        let mut members = vec![Outer::new(&fit, &agreed).unwrap()];
        for round in 0..40 {
            if round == 15 {
                members.extend(Outer::new(&fit, &agreed));
            }
            agreed.values_mut()[1] += if round % 2 == 0 { jump } else { -jump };
            for outer in &mut members {
                outer.observe((&fit, &job), &agreed, 0..2, &mut [0.0; 2]);
            }
        }
        let [early, late] = [0, 1].map(|index| {
            let mut gains = [1.0; 2];
            members[index].lengthen(&fit, 0, &mut gains);
            gains
        });
        assert!(early[0] == 30.0 && late[0] == 30.0 && early[1] < 1.0, "{early:?}");
        assert!((late[1] / early[1] - 1.0).abs() < 0.001, "{early:?} {late:?}");
        assert!(Outer::new(&Fit::default(), &agreed).is_none());
    }
}
