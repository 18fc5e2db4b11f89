//! The whole stack: gate, size, reputation, trust, then nearest-neighbor mixing among the rest.
//!
//! Each part finds what the others cannot. The gate finds values of another size: zeros and huge values. Trust finds
//! origins that are inside the honest ball but point elsewhere (half means). Mixing finds origins that agree with the
//! direction but stand apart. Size, reputation, trust and mixing drop at most `f` origins in all. If the first three have
//! dropped `f`, mixing drops no more.

use super::nearest::votes;
use super::sums::Window;
use super::trust::{AVERAGING_CLIP, newest, scores, trusted};
use super::{Aggregator, Choice, Momenta};

/// Gate, trust, nearest-neighbor mixing.
pub(super) struct Stack;

impl Aggregator for Stack {
    fn uses_window(&self) -> bool {
        true
    }

    fn clip(&self) -> Option<f64> {
        Some(AVERAGING_CLIP)
    }

    fn choose(&self, momenta: &Momenta<'_>, faulty: usize) -> Choice {
        let window = Window::new(&newest(momenta));
        let members = window.members();
        let held = trusted(&window, momenta.reputation, faulty);
        let kept = members.len().saturating_sub(faulty).clamp(1, held.len().max(1));
        let weights = votes(&held, kept, window.origins, |a, b| window.clipped_distance(a, b));
        Choice { weights, trust: scores(&window, &members) }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{gradient, momenta, round, share_of_last};
    use super::super::trust::Trust;
    use super::*;

    #[test]
    fn mixing_drops_who_agrees_and_yet_stands_apart() {
        // The last two origins measure the honest mean plus or minus 1.5. They pass the gate, but they are not among
        // the nearest neighbors of honest origins.
        for seed in 0..10 {
            let mut values = gradient(9, 0.3, seed);
            for (index, slot) in values.iter_mut().enumerate() {
                let mean = slot.iter().sum::<f64>() / 9.0;
                let apart = if index.is_multiple_of(2) { 1.5 } else { -1.5 };
                slot.extend([mean + apart; 2]);
            }
            let round = round(&values.iter().map(Vec::as_slice).collect::<Vec<_>>());
            let rounds = [&round];
            let momenta = momenta(&rounds, 11);
            let trust = share_of_last(&Trust.choose(&momenta, 2), 2);
            let stack = share_of_last(&Stack.choose(&momenta, 2), 2);
            assert!(stack <= trust && stack < 0.05, "seed {seed}: {stack}, trust {trust}");
        }
    }

    #[test]
    fn without_liars_nearly_everybody_counts_alike() {
        let values = gradient(9, 1.0, 1);
        let round = round(&values.iter().map(Vec::as_slice).collect::<Vec<_>>());
        let weights = Stack.choose(&momenta(&[&round], 9), 0).weights;
        assert!(weights.iter().all(|weight| (weight - 1.0).abs() < 1e-12), "{weights:?}");
    }
}
