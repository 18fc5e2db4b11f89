//! What a judge probes after a height, and when it has time for that.

use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use super::opinion::Opinion;
use super::reach::SPANS;
use crate::base::id::{NodeId, Round, Slot};
use crate::base::time::Time;
use crate::spsa::update::PageChange;

/// The most of its time that a member spends as a judge.
pub(crate) const TIME_SHARE: f64 = 1.0 / 8.0;

/// A job has the records of at most this number of heights.
pub(crate) const HEIGHTS_MAX: usize = 3;

/// The fewest rows of a job, unless a probe has fewer. A loss may need a pair, as batch
/// normalization does.
pub(crate) const ROWS_MIN: u32 = 2;

/// The rows of a job with this number of `subjects` that takes the judge's share of a height, whose
/// records have `probed` rows in all. That is less than it takes if probes share much of their work.
pub(crate) fn fitting_rows(probed: u64, subjects: usize) -> u32 {
    (TIME_SHARE * probed as f64 / (subjects + SPANS) as f64) as u32
}

/// Probes along the momenta of a judge's subjects.
#[derive(Clone, Debug, PartialEq)]
pub struct JudgingJob {
    /// The member that makes them.
    pub judge: NodeId,
    /// The members that it judges.
    pub subjects: Vec<Subject>,
    /// Their records in the heights that were certified since the last job, from the oldest on.
    pub heights: Vec<Vec<MemberHeight>>,
    /// If others may [repeat](super::audit) the job, the changes that lead back to the certified
    /// model. It then uses nothing that the judge remembers, and gives its own slopes as opinions.
    pub to_certified: Option<Vec<PageChange>>,
    /// The changes that it [votes](super::reach) on, in each span from the newest on.
    pub taken_back: [Vec<PageChange>; SPANS],
    /// The number of rows of each loss.
    pub rows: u32,
    /// Whether each probe has both sides. Otherwise all share the loss at the model, which leaves
    /// time for twice the rows. But in a wide probe, the curvature would then outweigh the slope.
    pub is_two_sided: bool,
    /// The members among which the rows are dealt, if the judge draws only from
    /// [its part](crate::spsa::row_parts).
    pub row_holders: Option<Arc<[NodeId]>>,
    /// Chooses the rows. No member knows it before the job's heights are certified.
    pub secret: u64,
}

impl JudgingJob {
    /// The number of its forward passes: one at the model, one for each side of a probe, and one for
    /// each span in which it could take something back.
    pub fn losses(&self) -> usize {
        let sides = if self.is_two_sided { 2 } else { 1 };
        let spans = self.taken_back.iter().filter(|changes| !changes.is_empty()).count();
        1 + sides * self.subjects.len() + spans
    }
}

/// A member that is judged, and what the run has agreed about it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Subject {
    /// The member.
    pub member: NodeId,
    /// Its weight, also in the mean of the momenta.
    pub weight: f32,
    /// A judge that has no opinion of it begins with this one.
    pub score: Opinion,
}

/// All records of a member in a height.
#[derive(Clone, Debug, PartialEq)]
pub struct MemberHeight {
    /// The member.
    pub member: NodeId,
    /// Its clipped values in each round.
    pub rounds: Vec<(Round, Vec<(Slot, f32)>)>,
}

/// When a judge has time for its next job, and for how many rows.
///
/// A job can use its share of the time since the last one. Nothing else tells how long a loss
/// takes, since ordinary probes may share most of their work.
#[derive(Debug, Default)]
pub(crate) struct Schedule {
    /// The part of the time that its jobs may take.
    share: f64,
    /// The number of heights that were certified at the last job.
    certified: u64,
    /// When the last job began, and its rows.
    began: Time,
    rows: u32,
    /// The time that it took.
    took: Time,
}

/// The size of a job.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Due {
    pub heights: Range<u64>,
    pub rows: u32,
}

impl Schedule {
    pub(crate) fn new(share: f64) -> Schedule {
        Schedule { share, ..Schedule::default() }
    }

    /// The next job after this number of `certified` heights, if there is time for the fewest `rows`.
    pub(crate) fn next(
        &mut self,
        certified: u64,
        rows: RangeInclusive<u32>,
        now: Time,
    ) -> Option<Due> {
        let (least, most) = rows.into_inner();
        let row_s = self.took.as_secs_f64() / f64::from(self.rows.max(1));
        let spare_s = self.share * now.since(self.began).as_secs_f64();
        if certified <= self.certified || spare_s < f64::from(least) * row_s {
            return None;
        }
        let first = self.certified.max(certified.saturating_sub(HEIGHTS_MAX as u64));
        // The first job only times its rows.
        let fitting = if self.rows == 0 { least } else { (spare_s / row_s) as u32 };
        let rows = fitting.clamp(least, most);
        *self = Schedule { certified, began: now, rows, took: Time::ZERO, ..*self };
        Some(Due { heights: first..certified, rows })
    }

    /// Notes the time that the last job has taken.
    pub(crate) fn note_job(&mut self, took: Time) {
        self.took = took;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_has_the_newest_heights_that_no_job_has_had() {
        let mut schedule = Schedule::new(TIME_SHARE);
        let jobs = [0, 1, 1, 3, 9]
            .map(|certified| Some(schedule.next(certified, 2..=8, Time::ZERO)?.heights));
        assert_eq!(jobs, [None, Some(0..1), None, Some(1..3), Some(6..9)]);
    }

    /// The number of jobs in 100 heights of a second, and their milliseconds.
    fn jobs(fixed_ms: u64, row_ms: u64) -> (usize, u64) {
        let mut schedule = Schedule::new(TIME_SHARE);
        let mut jobs = Vec::new();
        for height in 1..=100 {
            if let Some(due) = schedule.next(height, 2..=64, Time::from_millis(1000 * height)) {
                let took_ms = fixed_ms + row_ms * u64::from(due.rows);
                schedule.note_job(Time::from_millis(took_ms));
                jobs.push(took_ms);
            }
        }
        (jobs.len(), jobs.iter().sum())
    }

    #[test]
    fn jobs_get_fewer_rows_and_then_become_rarer_so_that_they_keep_to_their_share() {
        assert_eq!(jobs(0, 1), (100, 2 + 99 * 64));
        assert_eq!(jobs(0, 10), (100, 20 + 99 * 120));
        let (count, took_ms) = jobs(50, 10);
        assert!(count == 100 && (10_000..=12_500).contains(&took_ms), "{took_ms}");
        assert_eq!(jobs(470, 10), (25, 12_250));
    }
}
