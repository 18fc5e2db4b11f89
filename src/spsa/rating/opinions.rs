//! What one member thinks of the others, from its own probes along their records.
//!
//! ```text
//! rating_i = fading mean of (the loss that i's record saves per value) / (the job's median magnitude)
//! usual    = the (f + 1)-th best rating of the others, which liars cannot raise above an honest one
//! object if  rating_i < min(usual / 2, usual − chance) − gap / 2
//! ```
//!
//! `gap` is how much more the rater's own records help it than the usual ones. It is near zero if all
//! members have like rows. With unlike rows, honest records of others do not help the rater either,
//! and the gap stops its objections.

use std::collections::{BTreeMap, BTreeSet};

use super::median;
use crate::base::id::NodeId;

/// What remains of a member's earlier ratings when it is rated in a new height.
const DECAY: f64 = 0.9;

/// No probe counts for more than this many median magnitudes of its job.
const CLIP: f64 = 3.0;

/// A member needs this part of the usual rating: halfway between pure noise and an honest record.
const USEFUL_MIN: f64 = 0.5;

/// Two ratings may differ by this many standard errors by chance.
const CHANCE: f64 = 2.0;

/// After an objection, a member gets less benefit of the doubt, so that noise does not let a liar in again.
const CHANCE_AFTER_OBJECTION: f64 = 1.0;

/// An objection raises a rating to at least this, so that a member soon counts again when it stops lying.
const RATING_FLOOR: f64 = -0.1;

/// The part of the gap by which an honest member may fall short.
const GAP_SHARE: f64 = 0.5;

/// With a wider gap, the members' rows clearly differ.
const LIKE_GAP_MAX: f64 = 1.0;

/// A job needs this number of other members' records, to tell what is usual.
const RECORDS_MIN: usize = 2;

/// The result of one probe.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rated {
    pub(crate) member: NodeId,
    /// The length of its record, as a part of a whole one.
    pub(crate) share: f64,
    /// How much the loss fell.
    pub(crate) saved: f64,
}

/// A weighted mean in which earlier heights fade.
#[derive(Clone, Copy, Debug, Default)]
struct FadingMean {
    sum: f64,
    weight: f64,
    /// The variance of `sum`, if a value of weight 1 has a variance of 1.
    variance: f64,
    height: u64,
}

impl FadingMean {
    fn add(&mut self, height: u64, value: f64, weight: f64) {
        if height != self.height {
            self.height = height;
            self.sum *= DECAY;
            self.weight *= DECAY;
            self.variance *= DECAY * DECAY;
        }
        self.sum += weight * value;
        self.weight += weight;
        self.variance += weight;
    }

    fn mean(&self) -> f64 {
        self.sum / self.weight
    }

    /// Its standard error, for values with this standard deviation.
    fn error(&self, deviation: f64) -> f64 {
        deviation * self.variance.sqrt() / self.weight
    }
}

/// What a rating is compared with.
struct Standard {
    usual: f64,
    gap: f64,
}

/// One member's ratings. They stay in its memory, and a restart begins them anew.
pub(crate) struct Opinions {
    me: NodeId,
    ratings: BTreeMap<NodeId, FadingMean>,
    /// The standard deviation of the ratings within a job.
    deviation: FadingMean,
    /// The members to which it has objected last.
    objected: BTreeSet<NodeId>,
}

impl Opinions {
    pub(crate) fn new(me: NodeId) -> Opinions {
        Opinions {
            me,
            ratings: BTreeMap::new(),
            deviation: FadingMean::default(),
            objected: BTreeSet::new(),
        }
    }

    /// Adds the probes of a job on a height.
    pub(crate) fn add(&mut self, height: u64, probes: &[Rated]) {
        let per_value = |probe: &Rated| probe.saved / probe.share;
        let others = Vec::from_iter(probes.iter().filter(|probe| probe.member != self.me));
        if others.len() < RECORDS_MIN {
            return;
        }
        // A loss that is not finite along a record speaks against that record.
        let magnitude = |probe: &&Rated| per_value(probe).abs().min(f64::INFINITY);
        let unit = median(others.iter().map(magnitude));
        if !unit.is_normal() {
            return;
        }
        let rating = |probe: &Rated| {
            let clip = CLIP / probe.share.sqrt();
            (per_value(probe) / unit).max(-clip).min(clip)
        };
        let middle = median(others.iter().map(|probe| rating(probe)));
        let distance = |probe: &&Rated| (rating(probe) - middle).abs() * probe.share.sqrt();
        // A few ratings lie nearer to their own median than to the true one.
        let count = others.len() as f64;
        let deviation = median(others.iter().map(distance)) / 0.6745 * count / (count - 1.0);
        self.deviation.add(height, deviation, 1.0);
        for probe in probes {
            self.ratings.entry(probe.member).or_default().add(height, rating(probe), probe.share);
        }
    }

    /// Forgets the members that `keeps` refuses.
    pub(crate) fn keep(&mut self, keeps: impl Fn(&NodeId) -> bool) {
        self.ratings.retain(|member, _| keeps(member));
    }

    /// `None` before the rater has rated itself and enough of these members.
    fn standard(&self, members: &[NodeId], faulty: usize) -> Option<Standard> {
        let ratings = members.iter().filter_map(|member| self.ratings.get(member));
        let mut means = Vec::from_iter(ratings.map(FadingMean::mean));
        means.sort_by(|a, b| b.total_cmp(a));
        let usual = *means.get(faulty)?;
        let own = self.ratings.get(&self.me)?;
        let gap = own.mean() - CHANCE * own.error(self.deviation.mean()) - usual;
        Some(Standard { usual, gap: gap.max(0.0) })
    }

    /// Whether the usual one of these members seems to have rows like the rater's.
    pub(crate) fn has_like_rows(&self, members: &[NodeId], faulty: usize) -> bool {
        self.standard(members, faulty).is_some_and(|standard| standard.gap < LIKE_GAP_MAX)
    }

    /// Decides whether the rater objects to each of these members, of which `faulty` may lie. `None`
    /// where it has no opinion.
    pub(crate) fn objections(&mut self, members: &[NodeId], faulty: usize) -> Vec<Option<bool>> {
        let Some(Standard { usual, gap }) = self.standard(members, faulty) else {
            return vec![None; members.len()];
        };
        let deviation = self.deviation.mean();
        let before = std::mem::take(&mut self.objected);
        let objects = |member: &NodeId| {
            let rating = self.ratings.get_mut(member)?;
            let chance = if before.contains(member) { CHANCE_AFTER_OBJECTION } else { CHANCE };
            let by_chance = usual - chance * rating.error(deviation);
            let objects = rating.mean() < by_chance.min(USEFUL_MIN * usual) - GAP_SHARE * gap;
            if objects {
                rating.sum = rating.sum.max(RATING_FLOOR * rating.weight);
                self.objected.insert(*member);
            }
            Some(objects)
        };
        members.iter().map(objects).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::sample::KeyedRng;

    const MEMBERS: [NodeId; 7] = {
        let mut members = [NodeId([0; 32]); 7];
        let mut index = 0;
        while index < members.len() {
            members[index].0[0] = index as u8;
            index += 1;
        }
        members
    };

    /// The members to which the first one objects after some periods. In each of these, the members'
    /// records save so much on average, for a number of heights.
    fn objected(periods: &[([f64; 7], u64)], noise: f32) -> Vec<usize> {
        let mut rng = KeyedRng::from_seed("test", 1, 0);
        let mut opinions = Opinions::new(MEMBERS[0]);
        let heights = periods.iter().flat_map(|&(saved, heights)| (0..heights).map(move |_| saved));
        for (height, saved) in (0..).zip(heights) {
            for _ in 0..3 {
                let probe = |(member, saved)| Rated {
                    member,
                    share: 1.0,
                    saved: saved + f64::from(rng.symmetric(noise)),
                };
                opinions.add(height, &Vec::from_iter(MEMBERS.into_iter().zip(saved).map(probe)));
            }
        }
        let objections = (1..).zip(opinions.objections(&MEMBERS[1..], 2));
        objections.filter(|(_, objects)| objects.unwrap()).map(|(member, _)| member).collect()
    }

    #[test]
    fn a_rater_objects_to_records_that_do_not_help_unless_honest_ones_do_not_either() {
        for (case, saved, expected) in [
            ("all help", [1.0; 7], &[][..]),
            ("two harm", [1.0, 1.0, 1.0, 1.0, 1.0, -1.0, -1.0], &[5, 6]),
            ("two do nothing", [1.0, 1.0, 1.0, 1.0, 1.0, 0.0, 0.0], &[5, 6]),
            ("two shine", [1.0, 1.0, 1.0, 1.0, 1.0, 100.0, 100.0], &[]),
            ("one breaks the loss", [1.0, 1.0, 1.0, 1.0, 1.0, 1.0, f64::NAN], &[6]),
            ("the model has converged", [0.0; 7], &[]),
            ("the rows differ", [4.0, 0.5, 0.3, 0.0, -0.3, -0.5, -0.5], &[]),
        ] {
            assert_eq!(objected(&[(saved, 20)], 0.7), expected, "{case}");
        }
    }

    #[test]
    fn opinions_follow_a_member_that_turns_and_returns() {
        let honest = [1.0; 7];
        let turned = [1.0, 1.0, 1.0, 1.0, 1.0, 1.0, -1.0];
        assert_eq!(objected(&[(honest, 50), (turned, 4)], 0.5), [6]);
        assert_eq!(objected(&[(honest, 50), (turned, 50), (honest, 15)], 0.5), [0; 0]);
    }

    #[test]
    fn a_doubtful_rating_keeps_the_last_opinion() {
        let objects_after = |heights: &[f64]| {
            let mut opinions = Opinions::new(MEMBERS[0]);
            let mut objects = None;
            for (height, &last) in (0..).zip(heights) {
                let saved = [1.0, 2.0, 1.5, 1.0, 0.5, 0.0, last];
                let probe = |(member, saved)| Rated { member, share: 1.0, saved };
                opinions.add(height, &Vec::from_iter(MEMBERS.into_iter().zip(saved).map(probe)));
                objects = opinions.objections(&MEMBERS[1..], 2)[5];
            }
            objects
        };
        assert_eq!(objects_after(&[-0.3, -0.3]), Some(false));
        assert_eq!(objects_after(&[-3.0, -0.3]), Some(true));
    }

    #[test]
    fn a_rater_without_probes_has_no_opinion() {
        assert_eq!(Opinions::new(MEMBERS[0]).objections(&MEMBERS[1..], 2), [None; 6]);
    }
}
