//! What a judge thinks of each subject, and the byte with which it reports that.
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

/// The largest slope of one job that counts, in standard deviations.
const SLOPE_MAX: f64 = 6.0;

/// The scale of a report's bytes.
const EXPONENT: i32 = 0;

/// How much more the loss falls along a member's momentum than along that of the median member, in
/// standard deviations of the members. A mean over jobs is at most zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Encode, Decode)]
pub struct Opinion(pub f32);

/// What a judge reports after a job.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Opinions {
    /// Its opinion of each subject that it has probed.
    pub of: BTreeMap<NodeId, Opinion>,
    /// How much it would take back.
    pub vote: Vote,
}

impl Opinion {
    /// The byte of a judge that has no opinion.
    pub(crate) const NONE: u8 = lb8::ABSTAIN;

    /// The worst opinion that a report can have.
    pub const WORST: Opinion = Opinion(-f32::MAX);

    /// The best one.
    pub const BEST: Opinion = Opinion(f32::MAX);

    pub(crate) fn to_byte(self) -> u8 {
        lb8::encode(self.0.into(), EXPONENT)
    }

    pub(crate) fn from_byte(byte: u8) -> Option<Opinion> {
        lb8::decode(byte, EXPONENT).map(Opinion)
    }

    /// This opinion after a job has measured this `slope`.
    pub(crate) fn after(self, slope: f64) -> Opinion {
        let mean = MEMORY * f64::from(self.0) + (1.0 - MEMORY) * slope.clamp(-SLOPE_MAX, SLOPE_MAX);
        // A liar must not save up credit for a late attack.
        Opinion(mean.min(0.0) as f32)
    }

    /// The median of at least one opinion.
    pub(crate) fn median(all: &[Opinion]) -> Opinion {
        Opinion(median(all.iter().map(|opinion| opinion.0.into())) as f32)
    }
}

/// The `slopes` of one job, minus their median, in standard deviations. A flat loss gives none.
pub(crate) fn standardized(slopes: &[(Subject, f64)]) -> Vec<(Subject, f64)> {
    if slopes.is_empty() {
        return Vec::new();
    }
    let usual = median(slopes.iter().map(|(_, slope)| *slope));
    let unit = unit(slopes.iter().map(|(_, slope)| (slope - usual).abs()).collect());
    if !unit.is_normal() {
        return Vec::new();
    }
    let standard = |slope: f64| ((slope - usual) / unit).clamp(-SLOPE_MAX, SLOPE_MAX);
    slopes.iter().map(|(subject, slope)| (*subject, standard(*slope))).collect()
}

/// Adds the `slopes` that one job has measured to a judge's opinions.
pub(crate) fn remember(opinions: &mut Opinions, slopes: &[(Subject, f64)]) {
    for (subject, slope) in standardized(slopes) {
        let opinion = opinions.of.entry(subject.member).or_insert(subject.score);
        *opinion = opinion.after(slope);
    }
}

/// The unit of slopes that have these absolute `deviations`: the largest one that fewer than a third
/// of the subjects cannot choose. For normal slopes, that is about their standard deviation.
fn unit(mut deviations: Vec<f64>) -> f64 {
    deviations.sort_by(|a, b| b.total_cmp(a));
    deviations[(deviations.len() - 1) / 3]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The opinions after ten jobs that have measured these slopes.
    fn opinions(slopes: &[f64]) -> Vec<Opinion> {
        let probe = |(index, &slope): (u8, &f64)| {
            (Subject { member: NodeId([index; 32]), weight: 1.0, score: Opinion::default() }, slope)
        };
        let probed: Vec<_> = (0..).zip(slopes).map(probe).collect();
        let mut opinions = Opinions::default();
        for _ in 0..10 {
            remember(&mut opinions, &probed);
        }
        opinions.of.into_values().collect()
    }

    #[test]
    fn opinions_do_not_depend_on_the_scale_of_the_loss_and_earn_no_credit() {
        let slopes = [1.0, 2.0, 3.0, 90.0, f64::MIN / 4.0];
        let found = opinions(&slopes);
        assert_eq!(found, opinions(&slopes.map(|slope| slope / 4.0)));
        assert_eq!(found[1], Opinion::default());
        assert_eq!(found[3], Opinion::default());
        assert!(found[4].0 < -3.0, "{found:?}");
    }

    #[test]
    fn as_many_liars_as_a_run_tolerates_do_not_widen_the_unit() {
        for members in 4..=40 {
            let liars = (members - 1) / 3;
            let slope = |index| if index < liars { -1e6 } else { index as f64 };
            let found = opinions(&(0..members).map(slope).collect::<Vec<_>>());
            assert!(found[0].0 < -3.0, "{members}: {found:?}");
        }
    }

    #[test]
    fn a_flat_loss_gives_no_opinion() {
        assert_eq!(opinions(&[0.0; 4]), []);
    }

    #[test]
    fn any_byte_is_a_finite_opinion_or_none() {
        for byte in 0..=u8::MAX {
            let opinion = Opinion::from_byte(byte);
            assert_eq!(opinion.is_none(), byte == Opinion::NONE);
            assert!(opinion.is_none_or(|it| it.0.abs() < 100.0 && it.to_byte() == byte));
        }
        assert!(Opinion::from_byte(Opinion::WORST.to_byte()).unwrap().0 < -SLOPE_MAX as f32);
    }
}
