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
//! the pooled rows. A member with few of these rows also gives its loss less weight, so that they are not
//! learned by heart. A regression has one class.

use serde::{Deserialize, Serialize};

/// A class with fewer rows is drawn as if it had this number, so that a few rows are not learned by heart.
const ROWS_MIN: u64 = 20;

/// The least weight of a member's loss. Even the smallest site shapes the model.
const WEIGHT_MIN: f64 = 0.125;

/// The largest [`Balance::gain`]. It is that of one row in 400.
const GAIN_MAX: f64 = 10.0;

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
    /// The share of each class in the draws of all founders together.
    pub mixture: Vec<f64>,
    /// The part of that mixture in the shares by which a member adjusts its logits. Without it, no
    /// member would teach the border between two classes that none has together.
    pub smoothing: f64,
    /// The part of the run's rows from which a member's loss has its whole weight. It is the median
    /// founder's, because the defense clips records to the median size. Of two, it is the larger one's.
    pub full_part: f64,
}

impl Balance {
    /// The balance of members that have these numbers of rows, by member and then by class.
    pub fn new(members: &[Vec<u64>]) -> Balance {
        let classes = members.first().map_or(0, Vec::len);
        let of_class = |class: usize| members.iter().map(|counts| counts[class]).sum();
        let pooled = Vec::from_iter((0..classes).map(of_class));
        let mut parts = Vec::from_iter(members.iter().map(|counts| part_of(counts, &pooled)));
        parts.sort_by(f64::total_cmp);
        let full = if parts.len() == 2 { 1 } else { parts.len().saturating_sub(1) / 2 };
        let mut balance = Balance {
            mixture: vec![0.0; classes],
            smoothing: smoothing(members),
            full_part: rounded(parts.get(full).copied().unwrap_or(1.0)),
        };
        let weights = Vec::from_iter(members.iter().map(|counts| balance.weight(counts, &pooled)));
        let all: f64 = weights.iter().sum();
        for (counts, weight) in members.iter().zip(weights) {
            for (sum, share) in balance.mixture.iter_mut().zip(draw_shares(counts)) {
                *sum += share * weight / all;
            }
        }
        Balance { mixture: balance.mixture.into_iter().map(rounded).collect(), ..balance }
    }

    /// The weight of a member's loss. It has `own` rows of each class, and the run has `pooled` ones.
    pub fn weight(&self, own: &[u64], pooled: &[u64]) -> f64 {
        (part_of(own, pooled) / self.full_part.max(f64::MIN_POSITIVE)).clamp(WEIGHT_MIN, 1.0)
    }

    /// How many times as steep the loss of the draws is as that of the `pooled` rows. Two classes meet at
    /// their border in proportion to the root of the product of their shares.
    pub fn gain(&self, pooled: &[u64]) -> f64 {
        let borders = |shares: &[f64]| {
            let roots: f64 = shares.iter().map(|share| share.sqrt()).sum();
            roots * roots / shares.iter().sum::<f64>() - 1.0
        };
        let pooled = Vec::from_iter(pooled.iter().map(|rows| *rows as f64));
        let gain = borders(&self.mixture) / borders(&pooled);
        if gain.is_nan() { 1.0 } else { gain.clamp(1.0, GAIN_MAX) }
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
            && self.mixture.iter().chain([&self.full_part]).all(|share| (0.0..=1.0).contains(share))
            && (SMOOTHING_MIN..=1.0).contains(&self.smoothing)
    }
}

/// A member's part of the `pooled` rows, in the mean over the classes.
fn part_of(own: &[u64], pooled: &[u64]) -> f64 {
    let parts = own.iter().zip(pooled).map(|(own, all)| *own as f64 / (*all).max(1) as f64);
    parts.sum::<f64>() / pooled.len().max(1) as f64
}

/// Three digits of a share. People read it in the run file.
fn rounded(share: f64) -> f64 {
    format!("{share:.2e}").parse().unwrap_or(share)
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

/// The rows with these `labels` whose class has few rows, in order.
pub fn rare_rows(labels: &[u16], classes: usize) -> Vec<u32> {
    let counts = class_counts(labels.iter().copied(), classes);
    let is_rare = |label: u16| counts.get(usize::from(label)).is_some_and(|rows| *rows < ROWS_MIN);
    (0..).zip(labels).filter(|(_, label)| is_rare(**label)).map(|(row, _)| row).collect()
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
                    let error = odds[class] / odds.iter().sum::<f64>() - drawn;
                    gradient[class] += balance.weight(counts, &pooled) * error;
                }
            }
            assert!(gradient.iter().all(|sum| sum.abs() < 0.005), "{gradient:?}");
        }
        assert_eq!(Balance::new(&alike).smoothing, SMOOTHING_MIN);
        assert!(Balance::new(&apart).smoothing > 0.5);
    }

    #[test]
    fn a_member_with_few_rows_has_less_weight_unless_its_classes_are_rare() {
        let weights = |members: &[Vec<u64>], pooled: &[u64]| {
            let balance = Balance::new(members);
            Vec::from_iter(
                members.iter().map(|counts| (100.0 * balance.weight(counts, pooled)).round()),
            )
        };
        assert_eq!(weights(&[vec![500], vec![100], vec![400]], &[1000]), [100.0, 25.0, 100.0]);
        assert_eq!(weights(&[vec![800], vec![200]], &[1000]), [100.0, 25.0]);
        assert_eq!(weights(&[vec![990, 0], vec![0, 10]], &[990, 10]), [100.0, 100.0]);
    }

    #[test]
    fn the_loss_of_balanced_draws_is_steeper_the_rarer_a_class_is() {
        let gain = |counts: &[u64]| Balance::new(&[counts.to_vec()]).gain(counts);
        assert_eq!(
            [gain(&[500, 500]), gain(&[1000]), gain(&[1_000_000, 20])],
            [1.0, 1.0, GAIN_MAX]
        );
        assert!((gain(&[9900, 100]) - 5.0).abs() < 0.1);
    }

    #[test]
    fn only_targets_with_a_heavy_tail_get_draws_of_their_own() {
        let usual = || (0..1000).map(|row| (row % 7) as f32 / 2.0 - 1.5);
        assert!(!have_large_tail(usual().chain([3.5; 3])));
        assert!(have_large_tail(usual().chain([-12.0; 5])));
    }
}
