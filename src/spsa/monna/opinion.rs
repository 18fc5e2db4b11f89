//! What a judge thinks of each subject, and the bytes with which it reports that.
//!
//! Rows differ far more than members do. So each measurement is first compared with that of the
//! median subject on the same rows. Then it is averaged over heights. Only these means are reported,
//! because lying judges shift a median in proportion to the noise of the honest ones.

use std::collections::BTreeMap;

use bincode::{Decode, Encode};

use super::job::Subject;
use super::reach::Vote;
use crate::base::id::NodeId;
use crate::spsa::{lb8, median};

/// What remains of an opinion after a job.
const MEMORY: f64 = 0.93;

/// The largest slope and curvature of one job that count.
const SLOPE_MAX: f64 = 6.0;
const CURVATURE_MAX: f64 = 2.0;

/// No opinion is better than this. Otherwise a liar could save up for a late attack.
const CREDIT_MAX: f32 = 0.3;

/// The quantile of the slopes' absolute deviations that is their unit. For normal slopes, that is
/// their standard deviation. A third of liars can hardly change it.
const UNIT_QUANTILE: f64 = 0.7;

/// The scale of a report's bytes.
const EXPONENT: i32 = 0;

/// How a member's momentum compares with that of the median member, for which all numbers are zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Encode, Decode)]
pub struct Opinion {
    /// How much more the loss falls along it, in standard deviations of the members.
    pub slope: f32,
    /// The logarithm of how many times more the loss is curved along it.
    pub curvature: f32,
}

/// What a judge reports after a job.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Opinions {
    /// Its opinion of each subject that it has probed.
    pub of: BTreeMap<NodeId, Opinion>,
    /// How much it would take back.
    pub vote: Vote,
}

impl Opinion {
    /// The number of its bytes in a report.
    pub(crate) const LEN: usize = 2;

    /// The bytes of a judge that has no opinion.
    pub(crate) const NONE: [u8; Opinion::LEN] = [lb8::ABSTAIN; Opinion::LEN];

    /// The worst opinion that a report can have.
    pub const WORST: Opinion = Opinion { slope: -f32::MAX, curvature: f32::MAX };

    /// The best one.
    pub const BEST: Opinion = Opinion { slope: f32::MAX, curvature: -f32::MAX };

    pub(crate) fn to_bytes(self) -> [u8; Opinion::LEN] {
        [self.slope, self.curvature].map(|number| lb8::encode(number.into(), EXPONENT))
    }

    pub(crate) fn from_bytes(bytes: [u8; Opinion::LEN]) -> Option<Opinion> {
        let [slope, curvature] = bytes.map(|byte| lb8::decode(byte, EXPONENT));
        Some(Opinion { slope: slope?, curvature: curvature? })
    }

    /// The median of each number, among at least one opinion.
    pub(crate) fn median(all: &[Opinion]) -> Opinion {
        let of =
            |number: fn(&Opinion) -> f32| median(all.iter().map(|it| number(it).into())) as f32;
        Opinion { slope: of(|it| it.slope), curvature: of(|it| it.curvature) }
    }
}

/// What a probe has found along a member's deviation, in units of that deviation's noise.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Measured {
    pub slope: f64,
    /// The magnitude of the second difference.
    pub curvature: f64,
}

/// Adds the measurements of one job to a judge's opinions.
pub(crate) fn remember(opinions: &mut Opinions, probed: &[(Subject, Measured)]) {
    if probed.is_empty() {
        return;
    }
    let slope = median(probed.iter().map(|(_, it)| it.slope));
    let curvature = median(probed.iter().map(|(_, it)| it.curvature));
    let mut deviations: Vec<f64> = probed.iter().map(|(_, it)| (it.slope - slope).abs()).collect();
    deviations.sort_by(f64::total_cmp);
    let spread = deviations[(UNIT_QUANTILE * deviations.len() as f64) as usize];
    for (subject, measured) in probed {
        let opinion = opinions.of.entry(subject.member).or_insert(subject.score);
        // A flat loss tells nothing.
        if spread.is_normal() {
            let new = (measured.slope - slope) / spread;
            follow(&mut opinion.slope, new, SLOPE_MAX);
        }
        if curvature.is_normal() {
            let new = libm::log(measured.curvature / curvature);
            follow(&mut opinion.curvature, new, CURVATURE_MAX);
        }
        opinion.slope = opinion.slope.min(CREDIT_MAX);
        opinion.curvature = opinion.curvature.max(-CREDIT_MAX);
    }
}

fn follow(mean: &mut f32, new: f64, most: f64) {
    *mean = (MEMORY * f64::from(*mean) + (1.0 - MEMORY) * new.clamp(-most, most)) as f32;
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The opinions after ten jobs that have measured these slopes and curvatures.
    fn opinions(measured: &[(f64, f64)]) -> Vec<Opinion> {
        let probe = |(index, &(slope, curvature)): (u8, &(f64, f64))| {
            let subject =
                Subject { member: NodeId([index; 32]), weight: 1.0, score: Opinion::default() };
            (subject, Measured { slope, curvature })
        };
        let probed: Vec<_> = (0..).zip(measured).map(probe).collect();
        let mut opinions = Opinions::default();
        for _ in 0..10 {
            remember(&mut opinions, &probed);
        }
        opinions.of.into_values().collect()
    }

    #[test]
    fn opinions_do_not_depend_on_the_scale_of_the_loss_and_earn_little_credit() {
        let measured = [(1.0, 1.0), (2.0, 1.0), (3.0, 1.0), (90.0, 0.01), (f64::MIN / 4.0, 1e9)];
        let found = opinions(&measured);
        assert_eq!(
            found,
            opinions(&measured.map(|(slope, curvature)| (slope / 4.0, curvature / 4.0)))
        );
        assert_eq!(found[1], Opinion::default());
        assert_eq!(found[3], Opinion { slope: CREDIT_MAX, curvature: -CREDIT_MAX });
        assert!(found[4].slope < -3.0 && found[4].curvature > 1.0, "{found:?}");
    }

    #[test]
    fn a_flat_loss_changes_no_opinion() {
        assert_eq!(opinions(&[(0.0, 0.0); 4]), [Opinion::default(); 4]);
    }

    #[test]
    fn any_bytes_are_a_finite_opinion_or_none() {
        for byte in 0..=u8::MAX {
            let opinion = Opinion::from_bytes([byte; 2]);
            assert_eq!(opinion.is_none(), byte == lb8::ABSTAIN);
            assert!(opinion.is_none_or(|it| it.slope.abs() < 100.0 && it.to_bytes() == [byte; 2]));
        }
        assert!(Opinion::from_bytes(Opinion::WORST.to_bytes()).unwrap().slope < -SLOPE_MAX as f32);
    }
}
