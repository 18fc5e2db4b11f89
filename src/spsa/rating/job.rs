//! The probes of a rating, and when a member has time for them.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::base::id::{NodeId, Round, RunId, Slot};
use crate::base::sample::KeyedRng;
use crate::base::time::Time;
use crate::model::direction::Page;
use crate::spsa::update::PageChange;

/// The most of its time that a member spends on ratings.
const TIME_SHARE: f64 = 0.08;

/// Heights are often certified in bursts, so unused time is saved up for this number of jobs.
const SAVED_JOBS_MAX: f64 = 3.0;

/// Jobs are on the newest heights. At most this number of heights is certified at once.
const HEIGHTS_MAX: u64 = 2;

/// A probe follows the sum of a member's records in this number of rounds. Their noise adds up more
/// slowly than their gradient does. Over more rounds, the gradient would change too much.
const ROUNDS: u64 = 2;

/// A job has this many times the rows of a probe, since its noise adds to that of the records.
const ROW_FACTOR: usize = 4;

/// With more records, a job has fewer rows, so that it takes about as long.
const FULL_ROWS_RECORDS_MAX: usize = 16;

/// The rows of a job with this number of `records`, if an ordinary probe has `probe_rows`.
pub(crate) fn rows(probe_rows: u32, records: usize) -> u32 {
    let all = ROW_FACTOR * probe_rows as usize * FULL_ROWS_RECORDS_MAX;
    all.div_ceil(records.max(FULL_ROWS_RECORDS_MAX)) as u32
}

/// Probes along the whole records of a few rounds.
#[derive(Clone, Debug, PartialEq)]
pub struct RatingJob {
    /// The member that makes them.
    pub rater: NodeId,
    /// The members on duty that it rates.
    pub subjects: Vec<NodeId>,
    /// The part of them that may lie.
    pub faulty_share: f64,
    /// The changes that lead to the model at which the records were measured.
    pub to_model: Vec<PageChange>,
    /// The number of rows.
    pub rows: u32,
    /// Chooses the rows. It never leaves the node.
    pub secret: u64,
    /// The records.
    pub records: Vec<RatedRecord>,
    /// The signs of the rater's [sketches](super::drift). They are secret, too.
    pub sketch_signs: Page,
    /// What is to be sketched. These are the newest heights that were certified since the last job.
    pub heights: Vec<Vec<MemberHeight>>,
}

impl RatingJob {
    /// How many may lie among this number of its subjects.
    pub(super) fn faulty_among(&self, subjects: usize) -> usize {
        (self.faulty_share * subjects as f64).round() as usize
    }
}

/// All records of a member in a height.
#[derive(Clone, Debug, PartialEq)]
pub struct MemberHeight {
    /// The member.
    pub member: NodeId,
    /// Its clipped values in each round.
    pub rounds: Vec<(Round, Vec<(Slot, f32)>)>,
}

/// A member's records as a direction.
#[derive(Clone, Debug, PartialEq)]
pub struct RatedRecord {
    /// Their author.
    pub member: NodeId,
    /// Whether the run's last verdict was against it.
    pub is_rejected: bool,
    /// Their length, as a part of whole records.
    pub share: f64,
    /// A short step of descent along them.
    pub step: Vec<PageChange>,
}

/// Whether a rater objects to each member of which it has an opinion.
pub type Objections = BTreeMap<NodeId, bool>;

/// A member's choice of what it rates, and of when.
pub(crate) struct Sampler {
    /// No other node can foresee its draws.
    secret: KeyedRng,
    pub(crate) sketch_signs: Page,
    /// When the jobs so far will have taken no more than their share of the time.
    rests_until: Time,
    rounds_per_height: u64,
    /// The number of heights that were certified at the last job.
    certified: u64,
    /// The rounds of the jobs that are left, from the last one on.
    unrated: Vec<Range<u64>>,
}

/// What a job is about.
pub(crate) struct Sample {
    /// The rounds that it probes. They are in one height.
    pub(crate) rounds: Range<u64>,
    /// Those of the newest heights that no job has sketched yet.
    pub(crate) new_heights: Range<u64>,
}

impl Sampler {
    pub(crate) fn new(mut secret: KeyedRng, rounds_per_height: u32) -> Sampler {
        let key = RunId(std::array::from_fn(|_| secret.next_u32() as u8));
        Sampler {
            secret,
            sketch_signs: Page::new(&key, Round(0), 0),
            rests_until: Time::ZERO,
            rounds_per_height: rounds_per_height.into(),
            certified: 0,
            unrated: Vec::new(),
        }
    }

    /// The next job after this number of `certified` heights, if one is due.
    pub(crate) fn next(&mut self, certified: u64, now: Time) -> Option<Sample> {
        if now < self.rests_until {
            return None;
        }
        let new_heights = self.certified.max(certified.saturating_sub(HEIGHTS_MAX))..certified;
        self.certified = certified;
        if !new_heights.is_empty() {
            self.unrated = new_heights.clone().flat_map(|height| self.parts(height)).collect();
            // If there is time for only a few jobs, no round may be safe from them.
            self.secret.shuffle(&mut self.unrated);
        }
        Some(Sample { rounds: self.unrated.pop()?, new_heights })
    }

    /// The rounds of each job on a height.
    fn parts(&self, height: u64) -> impl Iterator<Item = Range<u64>> {
        let end = (height + 1) * self.rounds_per_height;
        let firsts = (end - self.rounds_per_height..end).step_by(ROUNDS as usize);
        firsts.map(move |first| first..end.min(first + ROUNDS))
    }

    /// The secret of a job's rows.
    pub(crate) fn rows_secret(&mut self) -> u64 {
        self.secret.next_u64()
    }

    /// Notes that a job has ended `now`, and the time that it `took`.
    pub(crate) fn note_job(&mut self, took: Time, now: Time) {
        let price_s = took.as_secs_f64() / TIME_SHARE;
        let saved_since = now.since(Time::from_secs_f64(SAVED_JOBS_MAX * price_s));
        self.rests_until = self.rests_until.max(saved_since) + Time::from_secs_f64(price_s);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sampler() -> Sampler {
        Sampler::new(KeyedRng::from_seed("test", 1, 0), 7)
    }

    #[test]
    fn each_round_is_rated_once_and_any_can_be_the_first() {
        let mut sampler = sampler();
        let mut firsts = std::collections::BTreeSet::new();
        for certified in (2..=100).step_by(2) {
            let jobs = Vec::from_iter(std::iter::from_fn(|| sampler.next(certified, Time::ZERO)));
            assert!(
                jobs.iter().flat_map(|job| job.new_heights.clone()).eq(certified - 2..certified)
            );
            firsts.extend(jobs[0].rounds.clone().map(|round| round % 14));
            let mut rounds = Vec::from_iter(jobs.into_iter().flat_map(|job| job.rounds));
            rounds.sort_unstable();
            assert_eq!(rounds, Vec::from_iter(7 * (certified - 2)..7 * certified));
        }
        assert_eq!(firsts.len(), 14);
    }

    #[test]
    fn jobs_take_their_share_of_the_time_however_long_the_node_was_idle() {
        let mut sampler = sampler();
        let mut jobs = 0;
        for millis in 1_000_000..1_001_000 {
            if sampler.next(millis, Time::from_millis(millis)).is_some() {
                sampler.note_job(Time::from_millis(1), Time::from_millis(millis + 1));
                jobs += 1;
            }
        }
        assert!((80..=84).contains(&jobs), "{jobs}");
    }
}
