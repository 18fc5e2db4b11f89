//! Balanced draws: rare classes are learned, and members with unlike classes get the same minimum.
//!
//! A defense clips long records, and only a rare row makes a record long. It also takes a member that
//! pulls toward its own mix of classes for a liar. Two steps remove both effects:
//!
//! ```text
//! a member draws each of its classes equally often
//! it adds log(the share that a class then has / its share in the run) to the logits, while it trains
//! ```
//!
//! The second step is logit adjustment (Menon et al. 2021). It keeps the model's probabilities those of
//! the pooled rows.

use serde::{Deserialize, Serialize};

/// A class with fewer rows is drawn as if it had this number, so that a few rows are not learned by heart.
const ROWS_MIN: u64 = 20;

/// Classes need no balancing while the largest has at most this multiple of the smallest one's rows.
const EVEN_RATIO: u64 = 2;

/// Two classes are *apart* if the members keep less than this part of what the pooled rows say about their border.
const APART: f64 = 0.02;

/// The least smoothing, and how it grows with the share of pairs of classes that are apart.
pub(crate) const SMOOTHING_MIN: f64 = 0.01;
const SMOOTHING_GROWTH: f64 = 3.0;

/// Only pairs of this number of the largest classes are looked at.
const PAIRED_MAX: usize = 100;

/// A standardized target is *large* beyond this number of deviations.
const LARGE: f32 = 3.0;

/// Large targets get draws of their own if they have this part of all targets' variance. Those of a
/// normal distribution have 3 %.
const LARGE_VARIANCE_MIN: f64 = 0.25;

/// What the members of a run with balanced draws agree on.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Balance {
    /// The share of each class in the draws of all founders together. A regression has none.
    pub mixture: Vec<f64>,
    /// The part of that mixture in the shares by which a member adjusts its logits. Without it, no
    /// member would teach the border between two classes that none has together.
    pub smoothing: f64,
}

impl Balance {
    /// The balance of a regression.
    pub const OF_TARGETS: Balance = Balance { mixture: Vec::new(), smoothing: 1.0 };

    /// The balance of members that have these numbers of rows, by member and then by class.
    pub fn new(members: &[Vec<u64>]) -> Balance {
        let mut mixture = vec![0.0; members.first().map_or(0, Vec::len)];
        for counts in members {
            for (sum, share) in mixture.iter_mut().zip(draw_shares(counts)) {
                *sum += share / members.len() as f64;
            }
        }
        // People read them in the run file.
        let rounded = |share: f64| format!("{share:.2e}").parse().unwrap_or(share);
        Balance {
            mixture: mixture.into_iter().map(rounded).collect(),
            smoothing: smoothing(members),
        }
    }

    /// What a member adds to each class's logit. It has `own` rows of each, and the run has `pooled` ones.
    pub fn logit_offsets(&self, own: &[u64], pooled: &[u64]) -> Vec<f32> {
        let all = pooled.iter().sum::<u64>() as f64;
        let offset = |((own, mixture), pooled): ((f64, &f64), &u64)| {
            let drawn = (1.0 - self.smoothing) * own + self.smoothing * mixture;
            let offset = libm::log(drawn * all / *pooled as f64);
            // A class may have only held-out rows.
            if offset.is_finite() { offset as f32 } else { 0.0 }
        };
        draw_shares(own).into_iter().zip(&self.mixture).zip(pooled).map(offset).collect()
    }

    /// Whether its numbers are shares. It may come from a peer.
    pub fn is_valid(&self) -> bool {
        self.mixture.len() <= super::CLASSES_MAX
            && self.mixture.iter().all(|share| (0.0..=1.0).contains(share))
            && (SMOOTHING_MIN..=1.0).contains(&self.smoothing)
    }
}

/// The number of these `labels` in each of the `classes`.
pub fn class_counts(labels: impl IntoIterator<Item = u16>, classes: usize) -> Vec<u64> {
    let mut counts = vec![0; classes];
    for label in labels {
        if let Some(count) = counts.get_mut(usize::from(label)) {
            *count += 1;
        }
    }
    counts
}

/// Whether classes with these numbers of rows are so even that balanced draws would change little.
pub fn are_even(counts: &[u64]) -> bool {
    let largest = counts.iter().copied().max().unwrap_or(0);
    counts.iter().all(|count| *count == 0 || EVEN_RATIO * count >= largest)
}

/// The share of each class in the draws of a member that has these numbers of rows.
pub fn draw_shares(counts: &[u64]) -> Vec<f64> {
    let weights = counts.iter().map(|count| ROWS_MIN.min(*count));
    let sum = weights.clone().sum::<u64>().max(1);
    weights.map(|weight| weight as f64 / sum as f64).collect()
}

/// Whether a standardized target is large.
pub fn is_large(target: f32) -> bool {
    target.abs() > LARGE
}

/// Whether a few large ones among these standardized targets have much of their variance.
pub fn have_large_tail(targets: impl IntoIterator<Item = f32>) -> bool {
    let mut all = 0.0;
    let mut large = 0.0;
    for target in targets {
        let square = f64::from(target).powi(2);
        all += square;
        large += if is_large(target) { square } else { 0.0 };
    }
    large > LARGE_VARIANCE_MIN * all
}

/// The smoothing for members with these numbers of rows, by member and then by class.
///
/// With adjusted logits, only a member that has two classes teaches their border. If none has both, members must also learn that their
/// rows are of no class that they lack.
pub(crate) fn smoothing(members: &[Vec<u64>]) -> f64 {
    let of_class = |class: usize| Vec::from_iter(members.iter().map(|counts| counts[class] as f64));
    let mut rows = Vec::from_iter((0..members.first().map_or(0, Vec::len)).map(of_class));
    rows.sort_by(|a, b| b.iter().sum::<f64>().total_cmp(&a.iter().sum()));
    rows.truncate(PAIRED_MAX);
    let border = |a: f64, b: f64| a * b / (a + b).max(1.0);
    let mut apart = 0.0;
    let mut all = 0.0;
    for (at, a) in rows.iter().enumerate() {
        for b in &rows[..at] {
            let pooled = border(a.iter().sum(), b.iter().sum());
            let kept: f64 = a.iter().zip(b).map(|(a, b)| border(*a, *b)).sum();
            all += pooled;
            apart += if kept < APART * pooled { pooled } else { 0.0 };
        }
    }
    (100.0 * SMOOTHING_GROWTH * apart / all.max(1.0) + 100.0 * SMOOTHING_MIN).round().min(100.0)
        / 100.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classes_are_drawn_equally_often_unless_they_have_few_rows() {
        assert_eq!(draw_shares(&[5000, 20, 10, 0]), [0.4, 0.4, 0.2, 0.0]);
        assert_eq!(draw_shares(&[0, 0]), [0.0, 0.0]);
    }

    /// A model with the pooled shares as its probabilities has no gradient in its biases.
    #[test]
    fn the_pooled_shares_are_the_minimum_of_all_members_together() {
        let alike = [vec![3980, 20, 500], vec![10, 300, 40]];
        let apart = [vec![750, 750, 0], vec![0, 0, 50], vec![0, 0, 50]];
        for members in [&alike[..], &apart] {
            let balance = Balance::new(members);
            let pooled = [0, 1, 2].map(|class| members.iter().map(|counts| counts[class]).sum());
            let mut gradient = [0.0; 3];
            for counts in members {
                let offsets = balance.logit_offsets(counts, &pooled);
                let odds = [0, 1, 2].map(|at| pooled[at] as f64 * f64::from(offsets[at]).exp());
                for (class, drawn) in draw_shares(counts).into_iter().enumerate() {
                    gradient[class] += odds[class] / odds.iter().sum::<f64>() - drawn;
                }
            }
            assert!(gradient.iter().all(|sum| sum.abs() < 0.005), "{gradient:?}");
        }
        assert_eq!(Balance::new(&alike).smoothing, SMOOTHING_MIN);
        assert!(Balance::new(&apart).smoothing > 0.5);
    }

    #[test]
    fn only_targets_with_a_heavy_tail_get_draws_of_their_own() {
        let usual = || (0..1000).map(|row| (row % 7) as f32 / 2.0 - 1.5);
        assert!(!have_large_tail(usual().chain([3.5; 3])));
        assert!(have_large_tail(usual().chain([-12.0; 5])));
    }
}
