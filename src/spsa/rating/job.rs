//! The probes of a rating, and when a member has time for them.

use crate::base::id::{NodeId, Round, RunId, Slot};
use crate::base::sample::KeyedRng;
use crate::base::time::Time;
use crate::model::direction::Page;
use crate::spsa::update::PageChange;

/// The most of its time that a member spends on ratings.
const TIME_SHARE: f64 = 0.08;

/// The most jobs for one height. More would add little.
const JOBS_MAX: u32 = 3;

/// The most records of a job, so that it takes no longer than a member's own record.
const RECORDS_MAX: usize = 16;

/// A job has this many times the rows of a probe, since its noise adds to that of the records.
pub(crate) const ROW_FACTOR: u32 = 4;

/// Probes along whole records of one round.
#[derive(Clone, Debug, PartialEq)]
pub struct RatingJob {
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
    /// What is to be sketched. Only the first job on a height has any.
    pub heights: Vec<MemberHeight>,
}

/// All records of a member in a height.
#[derive(Clone, Debug, PartialEq)]
pub struct MemberHeight {
    /// The member.
    pub member: NodeId,
    /// Its clipped values in each round.
    pub rounds: Vec<(Round, Vec<(Slot, f32)>)>,
}

/// A record as a direction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RatedRecord {
    /// Its author.
    pub member: NodeId,
    /// The number of its values.
    pub values: usize,
    /// A short step of descent along it.
    pub step: Vec<PageChange>,
}

/// What a job has found.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Probed {
    /// How much the step along each record has lowered the loss. Empty if the rows had no loss.
    pub saved: Vec<f64>,
    /// The sketch of each member's height.
    pub sketches: Vec<Vec<f32>>,
}

/// A member's choice of what it rates, and of when.
pub(crate) struct Sampler {
    /// No other node can foresee its draws.
    secret: KeyedRng,
    pub(crate) sketch_signs: Page,
    rests_until: Time,
    /// The height that was rated last, and the number of its jobs.
    height: u64,
    jobs: u32,
}

impl Sampler {
    pub(crate) fn new(mut secret: KeyedRng) -> Sampler {
        let key = RunId(std::array::from_fn(|_| secret.next_u32() as u8));
        let sketch_signs = Page::new(&key, Round(0), 0);
        Sampler { secret, sketch_signs, rests_until: Time::ZERO, height: 0, jobs: 0 }
    }

    /// A round of the newest certified height, if a job is due.
    pub(crate) fn round(&mut self, height: u64, rounds: u32, now: Time) -> Option<Round> {
        if height != self.height {
            self.height = height;
            self.jobs = 0;
        }
        if now < self.rests_until || self.jobs >= JOBS_MAX {
            return None;
        }
        self.jobs += 1;
        Some(Round(height * u64::from(rounds) + u64::from(self.secret.index(rounds))))
    }

    /// Whether the last job is the first one on its height.
    pub(crate) fn is_first_job(&self) -> bool {
        self.jobs == 1
    }

    /// Keeps as many of the other members as a job has room for, beside the rater's own record.
    pub(crate) fn keep_some<T>(&mut self, others: &mut Vec<T>) {
        self.secret.shuffle(others);
        others.truncate(RECORDS_MAX - 1);
    }

    /// The secret of a job's rows.
    pub(crate) fn rows_secret(&mut self) -> u64 {
        self.secret.next_u64()
    }

    /// Notes that a job has ended `now`, and the time that it `took`.
    pub(crate) fn note_job(&mut self, took: Time, now: Time) {
        let rest_s = took.as_secs_f64() * (1.0 / TIME_SHARE - 1.0);
        self.rests_until = now + Time::from_secs_f64(rest_s);
    }
}
