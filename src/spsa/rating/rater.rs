//! A member's opinions of the others, after both of its tests.

use super::drift::{Drifts, Sketched};
use super::job::{Objections, RatingJob};
use super::usefulness::{Rated, Usefulness};
use crate::base::id::NodeId;

/// What a member remembers of its jobs. It is not stored, so after a restart the member begins with
/// the run's last verdict.
#[derive(Default)]
pub(crate) struct Rater {
    usefulness: Usefulness,
    drifts: Drifts,
    /// Whether the usual member has ever seemed to have rows like the rater's.
    had_like_rows: bool,
}

impl Rater {
    /// Takes the results of a job: the loss that each of its records has `saved`, and the sketches of
    /// each of its heights.
    pub(crate) fn judge(
        &mut self,
        job: &RatingJob,
        saved: &[f64],
        sketches: &[Vec<Sketched>],
    ) -> Objections {
        let is_present = |member: &_| *member == job.rater || job.subjects.contains(member);
        self.usefulness.keep(is_present);
        self.drifts.keep(is_present);

        let probes = job.records.iter().zip(saved).map(|(record, &saved)| Rated {
            member: record.member,
            is_rejected: record.is_rejected,
            share: record.share,
            saved,
        });
        let (own, others): (Vec<_>, Vec<_>) = probes.partition(|probe| probe.member == job.rater);
        self.usefulness.add(own.first(), &others, job.faulty_among(others.len()));

        let faulty = job.faulty_among(job.subjects.len());
        for height in sketches {
            self.drifts.add(height, faulty);
        }

        let mut objections = self.usefulness.objections();
        let has_like_rows = self.usefulness.has_like_rows();
        self.had_like_rows |= has_like_rows;
        if self.had_like_rows {
            // Once small shards are learned by heart, they look unlike. Drift then only keeps a verdict.
            let is_rejected = |member: &NodeId| {
                job.records.iter().any(|record| record.member == *member && record.is_rejected)
            };
            let mut drifting = self.drifts.drifting();
            drifting
                .retain(|member| *member != job.rater && (has_like_rows || is_rejected(member)));
            // If more members drift than may lie, the most useful ones only answer a push.
            drifting
                .sort_by(|a, b| self.usefulness.rating(a).total_cmp(&self.usefulness.rating(b)));
            drifting.truncate(faulty);
            objections.extend(drifting.into_iter().map(|member| (member, true)));
        }
        objections
    }
}

#[cfg(test)]
mod tests {
    use super::super::job::RatedRecord;
    use super::*;
    use crate::base::id::{Round, RunId};
    use crate::base::sample::KeyedRng;
    use crate::model::direction::Page;

    const MEMBERS: [u8; 7] = [0, 1, 2, 3, 4, 5, 6];

    /// The members to which the first one objects after ten heights. In each, the members' records
    /// have `saved` this loss, and have these steady `pushes`.
    fn objections(
        rater: &mut Rater,
        saved: [f64; 7],
        pushes: [f32; 7],
        rejected: &[u8],
    ) -> Vec<u8> {
        let members = MEMBERS.map(|index| NodeId([index; 32]));
        let record = |member: NodeId| RatedRecord {
            member,
            is_rejected: rejected.contains(&member.0[0]),
            share: 1.0,
            step: Vec::new(),
        };
        let job = RatingJob {
            rater: members[0],
            subjects: members[1..].to_vec(),
            faulty_share: 2.0 / 6.0,
            to_model: Vec::new(),
            rows: 1,
            secret: 0,
            records: members.map(record).to_vec(),
            sketch_signs: Page::new(&RunId([0; 32]), Round(0), 0),
            heights: Vec::new(),
        };
        let mut rng = KeyedRng::from_seed("test", 1, 0);
        let mut objections = Objections::new();
        for _ in 0..10 {
            let height = members.into_iter().zip(pushes).map(|(member, push)| Sketched {
                member,
                values: 96,
                sketch: (0..2048).map(|_| push + rng.symmetric(1.0)).collect(),
            });
            objections = rater.judge(&job, &saved, &[height.collect()]);
        }
        objections
            .into_iter()
            .filter(|(_, objects)| *objects)
            .map(|(member, _)| member.0[0])
            .collect()
    }

    #[test]
    fn a_push_against_an_honest_member_is_blamed_on_the_less_useful_side() {
        let saved = [1.0, 1.0, 1.0, 1.0, 1.0, 0.8, 0.8];
        let pushes = [0.0, 1.0, 0.0, 0.0, 0.0, -0.5, -0.5];
        assert_eq!(objections(&mut Rater::default(), saved, pushes, &[]), [5, 6]);
    }

    #[test]
    fn drift_only_keeps_a_verdict_once_like_rows_look_unlike() {
        let unlike = [9.0, 1.0, 1.0, 1.0, 1.0, 1.0, 1.0];
        let pushes = [0.0, 0.0, 0.0, 0.0, 0.0, 0.5, 0.5];
        for (at_first, expected) in [([1.0; 7], &[6][..]), (unlike, &[])] {
            let mut rater = Rater::default();
            objections(&mut rater, at_first, pushes, &[]);
            objections(&mut rater, unlike, pushes, &[]);
            assert_eq!(objections(&mut rater, unlike, pushes, &[6]), expected);
        }
    }
}
