//! The loss of a run in which each member has rows of its own.
//!
//! The members' losses have different sizes. Their median would ignore a member with unusual rows, and would jump when one comes or
//! goes. So each member reports its loss as a part of its own best one. The run's loss falls while that of any member does, unless most
//! have become clearly worse. It rises only with the median. So a liar can prolong a run, but can neither end it nor roll it back.

use super::stopping::Report;

/// A member's loss has fallen if it is at most this part of the last one that had.
const FALLEN: f32 = 0.994;

/// A best loss is partly luck. So a later one counts as worse only by what it exceeds this part of it.
const NOISE: f32 = 0.1;

/// The loss of few rows is noisier. So a member reports less of a rise: by this part, divided by the root of its rows.
const ROW_NOISE: f64 = 1.5;

/// A member's own first loss, and its best one. A restart forgets them.
#[derive(Clone, Copy, Debug, Default)]
pub struct Reference(Option<(f64, f64)>);

impl Reference {
    /// What the member reports for the loss of these rows: 1 if it equals the best one. A program's loss may be negative.
    pub fn ratio(&mut self, loss: f64, rows: usize) -> f64 {
        if !loss.is_finite() {
            return loss;
        }
        let (first, best) = *self.0.get_or_insert((loss, loss));
        // A loss near zero may double without harm.
        let size = if loss > best { best.abs().max(first - best) } else { best.abs() };
        let ratio = 1.0 + (loss - best) / size.max(f64::MIN_POSITIVE);
        if ratio as f32 <= FALLEN {
            self.0 = Some((first, loss));
        }
        (ratio - ROW_NOISE / (rows as f64).sqrt()).max(ratio.min(1.0))
    }
}

/// The run's loss after these reports, of which `median` is the median loss. `lowest` is the lowest one before.
pub fn loss(lowest: Option<f32>, reports: &[Report], median: f32) -> f32 {
    let has_fallen = reports.iter().any(|report| report.loss <= FALLEN);
    let lowest = lowest.unwrap_or(1.0).max(1e-30);
    let loss = match median - NOISE {
        // As at a member, a rise is a part of the best loss, or of what was gained.
        worse if worse > 1.0 || worse.is_nan() => lowest + (worse - 1.0) * lowest.max(1.0 - lowest),
        _ if has_fallen => lowest * median.clamp(NOISE, FALLEN),
        _ => lowest,
    };
    loss.clamp(0.0, f32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(ratios: [f32; 5]) -> f32 {
        let reports = ratios.map(|loss| Report { loss, elapsed_s: 0.0 });
        loss(Some(1.0), &reports, Report::median(&reports, 1).loss)
    }

    #[test]
    fn one_member_keeps_a_run_going_and_cannot_make_it_worse() {
        assert_eq!(of([1.0, 1.02, 1.05, 0.999, 1.0]), 1.0);
        assert_eq!(of([1.0, 1.02, 1.05, 0.98, 1.0]), FALLEN);
        assert_eq!(of([1.0, 1.02, 1.05, 1e9, 1.0]), 1.0);
        assert!(of([2.0, 3.0, 2.5, 0.5, 1.0]) > 1.8);
    }

    #[test]
    fn a_loss_that_returns_to_its_start_does_so_in_the_run() {
        let (mut reference, mut lowest) = (Reference::default(), None);
        let run = [2.3, 0.4, 2.3].map(|own| {
            let report = Report { loss: reference.ratio(own, 2000) as f32, elapsed_s: 0.0 };
            lowest = Some(loss(lowest, &[report], report.loss));
            lowest.unwrap()
        });
        assert!(run[1] < 0.2 && run[2] > 0.85, "{run:?}");
    }

    #[test]
    fn slow_progress_adds_up() {
        let mut reference = Reference::default();
        let fallen = (0..20)
            .filter(|round| reference.ratio(1.0 - 0.002 * f64::from(*round), 100) as f32 <= FALLEN);
        assert!((5..=7).contains(&fallen.count()));
    }
}
