//! Krum on masked momenta: the origins with the nearest neighborhoods.
//!
//! An origin's score is the sum of its squared distances to its `n − f − 2` nearest origins. The original Krum keeps
//! only the origin with the lowest score. Here, one origin measures only a part of the directions, so most slots would
//! be lost. So the `n − f` origins with the lowest scores are kept, with equal weights (multi-Krum).

use super::nearest::densest;
use super::sums::Window;
use super::{Aggregator, Choice, Momenta, trust};

/// Multi-Krum.
pub(super) struct Krum;

impl Aggregator for Krum {
    fn uses_window(&self) -> bool {
        true
    }

    fn choose(&self, momenta: &Momenta<'_>, faulty: usize) -> Choice {
        let window = Window::new(momenta);
        let members = window.members();
        let keep = members.len().saturating_sub(faulty).max(1);
        let mut weights = vec![0.0; momenta.origins];
        for kept in densest(&members, faulty, keep, |a, b| window.distance(a, b)) {
            weights[kept.index] = 1.0;
        }
        Choice { weights, trust: trust::scores(&window, &members) }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{momenta, round};
    use super::*;

    #[test]
    fn the_loosest_neighborhoods_are_left_out() {
        // Scores over the 6 − 1 − 2 = 3 nearest: 0 → 1 + 1 + 4, 1 → 1 + 1 + 4 (of 0, 2, 3), 2 → 6,
        // 3 → 1 + 4 + 9, 7 → 16 + 25 + 36, 8 → 1 + 25 + 36.
        let round = round(&[&[0.0, 1.0, -1.0, 2.0, 7.0, 8.0]]);
        let kept = |faulty| Krum.choose(&momenta(&[&round], 6), faulty).weights;
        assert_eq!(kept(1), [1.0, 1.0, 1.0, 1.0, 1.0, 0.0]);
        // With two faulty over the two nearest: 2, 2, 5, 5, 26, 37.
        assert_eq!(kept(2), [1.0, 1.0, 1.0, 1.0, 0.0, 0.0]);
    }
}
