//! From the judges' reports to the members' weights.
//!
//! Of `n` members, `f` may lie. So a member's score is compared with the `(n − f)`-th best one, which
//! liars cannot choose. A low score shows a push that the others have to undo.
//!
//! With few probes, it costs little to lower an honest member's weight somewhat, and much to miss a
//! liar. So weights fall early and gently.

use bincode::{Decode, Encode};
use smart_default::SmartDefault;

use super::opinion::Opinion;
use super::widening;
use crate::base::id::Origin;

/// The shortfall at which a member begins to lose weight.
const SLACK: f32 = 0.08;

/// The further shortfall at which it has none.
const RAMP: f32 = 0.14;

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
        self.opinion.0.is_finite() && (0.0..=1.0).contains(&self.weight)
    }
}

/// The `senders` whose reports count, by the `scores` of all origins. One without weight has no say,
/// so liars that were found cannot help each other back in. Nor has one that audits have
/// `discredited`. But if the `faulty` ones could be half of the rest, all have a say.
pub(crate) fn judges(
    senders: Vec<Origin>,
    scores: &[Score],
    discredited: &[Origin],
    faulty: usize,
) -> Vec<Origin> {
    let has_say =
        |sender: &Origin| scores[sender.index()].weight > 0.0 && !discredited.contains(sender);
    let heard: Vec<Origin> = senders.iter().copied().filter(has_say).collect();
    if heard.len() > 2 * faulty { heard } else { senders }
}

/// Sets the next weights of the members that have sent in a height. Fewer than half of them are
/// `faulty`, and only so many lose weight. `probes_per_parameter` are a member's in that height.
pub(crate) fn weigh(scores: &mut [Score], faulty: usize, probes_per_parameter: f32) {
    // With many probes, honest members differ by their rows, and not only by the probes' noise. The
    // model answers such a difference as it answers a push.
    let by_rows = (1.0 + probes_per_parameter).sqrt();
    // Few members are also few judges.
    let widening = widening(scores.len());
    let unit = by_rows * (widening * widening) as f32;
    let mut sorted: Vec<f32> = scores.iter().map(|score| score.opinion.0).collect();
    sorted.sort_by(f32::total_cmp);
    let usual = sorted[faulty];
    for score in scores {
        let shortfall = (usual - score.opinion.0) / unit;
        let cut = ((shortfall - SLACK) / RAMP).clamp(0.0, 1.0);
        let allowed = 1.0 - (cut / STEP).floor() * STEP;
        score.weight = allowed.min(score.weight + STEP);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The next weights of seven members with these opinions, which all have this weight.
    fn next(opinions: [f32; 7], weight: f32, per_parameter: f32) -> [f32; 7] {
        let mut scores = opinions.map(|opinion| Score { opinion: Opinion(opinion), weight });
        weigh(&mut scores, 2, per_parameter);
        scores.map(|score| score.weight)
    }

    #[test]
    fn weights_fall_with_a_low_score_and_less_with_many_probes() {
        let opinions = [0.3, 0.1, 0.0, 0.0, 0.0, -0.16, -0.36];
        assert_eq!(next(opinions, 1.0, 0.0), [1.0, 1.0, 1.0, 1.0, 1.0, 0.5, 0.0]);
        assert_eq!(next(opinions, 1.0, 24.0), [1.0; 7]);
    }

    #[test]
    fn few_members_lose_weight_later() {
        let mut scores =
            [0.0, 0.0, 0.0, -0.3].map(|it| Score { opinion: Opinion(it), weight: 1.0 });
        weigh(&mut scores, 1, 0.0);
        assert_eq!(scores[3].weight, 0.375);
        assert_eq!(next([0.0, 0.0, 0.0, 0.0, 0.0, 0.0, -0.3], 1.0, 0.0)[6], 0.0);
    }

    #[test]
    fn no_more_members_lose_weight_than_may_lie() {
        let opinions = [-9.0, -8.0, -7.0, 0.0, 0.0, 0.0, 0.0];
        assert_eq!(next(opinions, 1.0, 0.0), [0.0, 0.0, 1.0, 1.0, 1.0, 1.0, 1.0]);
    }

    #[test]
    fn judges_without_weight_have_a_say_only_if_liars_could_outvote_the_others() {
        let scores = [0.0, 0.0, 1.0, 1.0, 1.0, 1.0, 1.0];
        let scores = scores.map(|weight| Score { weight, ..Score::default() });
        let origins = |range: std::ops::Range<u16>| range.map(Origin).collect::<Vec<_>>();
        assert_eq!(judges(origins(0..7), &scores, &[], 2), origins(2..7));
        assert_eq!(judges(origins(0..7), &scores, &[Origin(2)], 1), origins(3..7));
        assert_eq!(judges(origins(0..5), &scores, &[], 2), origins(0..5));
    }

    #[test]
    fn a_weight_returns_step_by_step() {
        assert_eq!(next([0.0; 7], 0.25, 0.0), [0.375; 7]);
    }
}
