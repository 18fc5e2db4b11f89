//! A member's opinions of the others, after both of its tests.

use super::drift::{Drifts, Sketched};
use super::job::{Objections, RatingJob};
use super::usefulness::{Rated, Usefulness};

/// What a member remembers of its jobs. It is not stored, so after a restart the member begins with
/// the run's last verdict.
#[derive(Default)]
pub(crate) struct Rater {
    usefulness: Usefulness,
    drifts: Drifts,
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

        for height in sketches {
            self.drifts.add(height, job.faulty_among(job.subjects.len()));
        }

        let mut objections = self.usefulness.objections();
        if self.usefulness.has_like_rows() {
            objections.extend(self.drifts.drifting().into_iter().map(|member| (member, true)));
        }
        objections
    }
}
