//! Finds members that steer the learning rate.
//!
//! The rate grows while slopes agree with the path of earlier updates. That path is public, so a liar could always agree with it,
//! or always oppose it, and so blow the probes up or let them collapse. Honest members measure along random directions, and
//! agree with it equally on average. So the members that stand out most do not count while they do.

use bincode::{Decode, Encode};

use crate::base::id::Origin;

/// The weight of the newest round in a member's mean.
const FADING: f64 = 0.03;

/// A member stands out at this distance from the median. By chance, a mean has a standard deviation of about 0.12.
const OUTLYING: f64 = 0.3;

/// One round counts for at most this number of standard deviations.
const ROUND_MAX: f64 = 3.0;

/// How much each member's slopes have lately agreed with the path, by origin.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub(super) struct Leanings(Vec<f64>);

impl Leanings {
    fn of(&self, member: Origin) -> f64 {
        self.0.get(member.index()).copied().unwrap_or(0.0)
    }

    /// Notes a member's agreement in a round. By chance, it has a variance of 1.
    pub(super) fn note(&mut self, member: Origin, agreement: f64) {
        self.0.resize(self.0.len().max(member.index() + 1), 0.0);
        let mean = &mut self.0[member.index()];
        *mean += FADING * (agreement.clamp(-ROUND_MAX, ROUND_MAX) - *mean);
    }

    /// Up to `most` of these members that stand out.
    pub(super) fn outliers(&self, members: &[Origin], most: usize) -> Vec<Origin> {
        if members.is_empty() {
            return Vec::new();
        }
        let mut means = Vec::from_iter(members.iter().map(|member| self.of(*member)));
        means.sort_by(f64::total_cmp);
        let median = (means[(means.len() - 1) / 2] + means[means.len() / 2]) / 2.0;
        let distance = |member: &Origin| (self.of(*member) - median).abs();
        let mut outliers = members.to_vec();
        outliers.retain(|member| distance(member) > OUTLYING);
        outliers.sort_by(|a, b| distance(b).total_cmp(&distance(a)));
        outliers.truncate(most);
        outliers
    }

    pub(super) fn is_plausible(&self, roster_len: usize) -> bool {
        self.0.len() <= roster_len && self.0.iter().all(|mean| mean.abs() <= ROUND_MAX)
    }
}
