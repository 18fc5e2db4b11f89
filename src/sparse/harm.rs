//! Whether the agreed model has become worse on a member's rows than honest members could make it.
//!
//! A site with classes of its own opposes the others' records as a liar does, and its records are
//! the longest. Only the effect differs. An honest site takes from the others no more probability
//! than its classes have, whereas a liar raises their loss without a bound. So each member watches
//! its own loss, and the [judge](super::judge) is strict only if enough members report harm.

use super::fit::Fit;

/// A loss may rise by this much for no reason, in nats.
const CHANCE: f64 = 0.1;

/// The losses of the agreed model on a member's rows.
#[derive(Clone, Debug)]
pub struct HarmWatch {
    /// How far the loss may rise above the lowest one, in nats.
    margin: f64,
    lowest: f64,
    /// The rounds with a loss beyond the margin, less those without.
    bad_rounds: u16,
    /// The member is harmed when they reach this number.
    bad_rounds_max: u16,
}

impl HarmWatch {
    /// The watch of a member whose classes have the part `held` of the run's rows. If the other
    /// classes looked just like its own, learning them would raise its loss by `−ln(held)`.
    pub fn new(fit: &Fit, held: f64) -> HarmWatch {
        HarmWatch {
            margin: CHANCE - held.ln(),
            lowest: f64::INFINITY,
            bad_rounds: 0,
            bad_rounds_max: fit.harm_rounds,
        }
    }

    /// Takes the loss of a round, and returns whether the member is harmed. Harm is never
    /// forgotten, or a liar would be let in again as soon as the model had recovered.
    pub fn observe(&mut self, loss: f64) -> bool {
        self.lowest = self.lowest.min(loss);
        if self.bad_rounds < self.bad_rounds_max {
            if loss <= self.lowest + self.margin {
                self.bad_rounds = self.bad_rounds.saturating_sub(1);
            } else {
                self.bad_rounds += 1;
            }
        }
        self.bad_rounds == self.bad_rounds_max
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The report after this number of rounds with each loss.
    fn is_harmed(held: f64, rounds: usize, losses: &[f64]) -> bool {
        let mut watch = HarmWatch::new(&Fit::default(), held);
        let all = losses.iter().flat_map(|loss| std::iter::repeat_n(*loss, rounds));
        let reports: Vec<bool> = all.map(|loss| watch.observe(loss)).collect();
        reports[reports.len() - 1]
    }

    #[test]
    fn only_a_lasting_rise_beyond_what_other_classes_explain_is_harm_and_it_is_not_forgotten() {
        assert!(!is_harmed(0.2, 20, &[2.0, 0.1, 0.4]));
        assert!(!is_harmed(0.9, 2, &[2.0, 0.1, 3.0, 0.1, 3.0, 0.1, 3.0]));
        assert!(is_harmed(0.9, 20, &[2.0, 0.1, 0.4]));
        assert!(is_harmed(0.9, 20, &[2.0, 0.1, 0.4, 0.1]));
        assert!(is_harmed(0.2, 20, &[2.0, f64::NAN]));
    }
}
