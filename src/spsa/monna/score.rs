//! From the judges' reports to the members' weights.
//!
//! Of `n` members, `f` may lie. So a member's slope and curvature are compared with the `(n − f)`-th
//! best ones, which liars cannot choose. A low slope shows a push that the others have to undo. A
//! high curvature shows a steady push, also if the liar pays for it with real help.
//!
//! With few probes, it costs little to lower an honest member's weight somewhat, and much to miss a
//! liar. So weights fall early and gently.

use bincode::{Decode, Encode};
use smart_default::SmartDefault;

use super::opinion::Opinion;
use crate::base::id::Origin;
use crate::run::manifest::Parts;

/// The excess at which a member begins to lose weight. Honest slopes and curvatures both have about
/// twice this standard deviation.
const SLACK: f32 = 0.06;

/// The further excess at which it has none.
const RAMP: Opinion = Opinion { slope: 0.25, curvature: 1.0 };

/// Weights are multiples of this, so that noise seldom changes them. A weight rises by at most this
/// in a height.
const STEP: f32 = 1.0 / 8.0;

/// What the judges of a member have found.
#[derive(Clone, Copy, Debug, PartialEq, SmartDefault, Encode, Decode)]
pub struct Score {
    /// The median of their opinions.
    pub opinion: Opinion,
    /// The weight that they leave it.
    #[default(1.0)]
    pub weight: f32,
}

impl Score {
    /// This score with the median of these `opinions`, if there are any.
    pub(crate) fn after(self, opinions: &[Opinion]) -> Score {
        if opinions.is_empty() {
            self
        } else {
            Score { opinion: Opinion::median(opinions), ..self }
        }
    }

    pub(crate) fn is_plausible(&self) -> bool {
        let Opinion { slope, curvature } = self.opinion;
        slope.is_finite() && curvature.is_finite() && (0.0..=1.0).contains(&self.weight)
    }
}

/// The `senders` whose reports count, by the `scores` of all origins. One without weight has no say,
/// so liars that were found cannot help each other back in. But if the `faulty` ones could be half of
/// the rest, all have a say.
pub(crate) fn judges(senders: Vec<Origin>, scores: &[Score], faulty: usize) -> Vec<Origin> {
    let has_weight = |sender: &Origin| scores[sender.index()].weight > 0.0;
    let with_weight: Vec<Origin> = senders.iter().copied().filter(has_weight).collect();
    if with_weight.len() > 2 * faulty { with_weight } else { senders }
}

/// Sets the next weights of the members that have sent in a height. Fewer than half of them are
/// `faulty`, and no more than these lose all weight. `probes_per_parameter` are a member's in that height.
pub(crate) fn weigh(scores: &mut [Score], faulty: usize, probes_per_parameter: f32, parts: Parts) {
    // With many probes, honest members differ by their rows, and not only by the probes' noise. The
    // model answers such a difference as it answers a push.
    let unit = (1.0 + probes_per_parameter).sqrt();
    let slopes = excesses(scores, faulty, |opinion| -opinion.slope / unit);
    let curvatures = excesses(scores, faulty, |opinion| opinion.curvature / unit);
    let cut = |member: usize| {
        let by_slope = if parts.slope { slopes[member] / RAMP.slope } else { 0.0 };
        let by_curvature = if parts.curvature { curvatures[member] / RAMP.curvature } else { 0.0 };
        by_slope.max(by_curvature)
    };
    let mut order: Vec<usize> = (0..scores.len()).collect();
    order.sort_by(|a, b| cut(*b).total_cmp(&cut(*a)));
    for (rank, member) in order.into_iter().enumerate() {
        let allowed = 1.0 - (cut(member) / STEP).floor() * STEP;
        let least = if rank < faulty { 0.0 } else { STEP };
        scores[member].weight = allowed.min(scores[member].weight + STEP).max(least);
    }
}

/// By how much a `number` of each member exceeds the usual one and its slack.
fn excesses(scores: &[Score], faulty: usize, number: impl Fn(Opinion) -> f32) -> Vec<f32> {
    let numbers: Vec<f32> = scores.iter().map(|score| number(score.opinion)).collect();
    let mut sorted = numbers.clone();
    sorted.sort_by(f32::total_cmp);
    let usual = sorted[sorted.len() - 1 - faulty];
    numbers.iter().map(|number| (number - usual - SLACK).max(0.0)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The next weights of seven members with these slopes, curvatures and weights.
    fn next(slopes: [f32; 7], curvatures: [f32; 7], weight: f32, per_parameter: f32) -> [f32; 7] {
        let score = |at: usize| Score {
            opinion: Opinion { slope: slopes[at], curvature: curvatures[at] },
            weight,
        };
        let mut scores: [Score; 7] = std::array::from_fn(score);
        weigh(&mut scores, 2, per_parameter, Parts::default());
        scores.map(|score| score.weight)
    }

    #[test]
    fn weights_fall_with_a_low_slope_or_a_high_curvature_and_less_with_many_probes() {
        let slopes = [0.3, 0.1, 0.0, 0.0, 0.0, -0.2, -0.4];
        assert_eq!(next(slopes, [0.0; 7], 1.0, 0.0), [1.0, 1.0, 1.0, 1.0, 1.0, 0.5, 0.0]);
        assert_eq!(next(slopes, [0.0; 7], 1.0, 24.0), [1.0; 7]);
        let curvatures = [0.6, 0.1, 0.0, 0.0, 0.0, -0.3, -0.3];
        assert_eq!(next([0.0; 7], curvatures, 1.0, 0.0), [0.5, 1.0, 1.0, 1.0, 1.0, 1.0, 1.0]);
    }

    #[test]
    fn no_more_members_lose_all_weight_than_may_lie() {
        let slopes = [-9.0, -9.0, 0.0, 0.0, 0.0, 0.0, 0.0];
        let curvatures = [0.0, 0.0, 2.0, 2.0, 0.0, 0.0, 0.0];
        assert_eq!(next(slopes, curvatures, 1.0, 0.0), [0.0, 0.0, STEP, STEP, 1.0, 1.0, 1.0]);
    }

    #[test]
    fn judges_without_weight_have_a_say_only_if_liars_could_outvote_the_others() {
        let scores = [0.0, 0.0, 1.0, 1.0, 1.0, 1.0, 1.0];
        let scores = scores.map(|weight| Score { weight, ..Score::default() });
        let origins = |range: std::ops::Range<u16>| range.map(Origin).collect::<Vec<_>>();
        assert_eq!(judges(origins(0..7), &scores, 2), origins(2..7));
        assert_eq!(judges(origins(0..5), &scores, 2), origins(0..5));
    }

    #[test]
    fn a_weight_returns_step_by_step() {
        assert_eq!(next([0.0; 7], [0.0; 7], 0.25, 0.0), [0.375; 7]);
    }
}
