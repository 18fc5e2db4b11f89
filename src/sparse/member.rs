//! A member's round, whoever takes its steps: it opens, the pseudo-gradient is added to the residual, and a record closes it.
//!
//! The *residual* is that of error feedback: what the member has learned, and the others do not know yet.

use std::ops::Range;

use multiversion::multiversion;

use super::buffers;
use super::codec::Codec;
use super::fit::Fit;
use super::fragment::Fragment;
use super::job::{Job, LastRecord, Trained};
use super::ratings::Ratings;
use super::settings::Sparse;
use crate::base::id::RunId;
use crate::consensus::blob::Blob;

/// What a member keeps from round to round.
#[derive(Debug)]
pub struct Member {
    tensors: Vec<u64>,
    draws: RunId,
    pub(crate) fit: Fit,
    /// See [`Sparse::overlap`].
    pub(super) overlaps: bool,
    /// See [`Sparse::orthogonalize`].
    pub(crate) orthogonalizes: bool,
    /// One number per parameter, from the first round on.
    pub(super) residual: Vec<f32>,
    /// The last round that has ended, until the next one begins.
    closed: Option<ClosedRound>,
}

#[derive(Debug)]
struct ClosedRound {
    codec: Codec,
    /// The parameters of its fragment.
    range: Range<usize>,
    record: Option<Blob>,
    /// The factor by which the record exceeds the residual.
    weight: f32,
}

/// A round that has begun, and has not ended.
#[derive(Clone, Debug)]
pub struct OpenRound {
    /// Its job.
    pub job: Job,
    /// Whether the member is at the end of its schedule, where steps may be too short to move a weight.
    pub is_near_end: bool,
    /// The part of the residual from which its record is made.
    pub(super) sent_part: f32,
    ratings: Ratings,
}

impl OpenRound {
    /// The result of this round if the member sends nothing.
    pub fn skipped(&self) -> Trained {
        let (round, ratings) = (self.job.round, self.ratings);
        Trained { round, steps: 0, record: None, ratings, is_harmed: false, own_loop: None }
    }
}

impl Member {
    /// A member that has not trained yet. `draws` is the run's shared seed.
    pub fn new(sparse: &Sparse, draws: RunId) -> Member {
        let (tensors, fit, overlaps) = (sparse.tensors.clone(), sparse.fit, sparse.overlap);
        let orthogonalizes = sparse.orthogonalize;
        Member { tensors, draws, fit, overlaps, orthogonalizes, residual: Vec::new(), closed: None }
    }

    /// The numbers from which the last record of a fragment was made. There are none before the first round.
    pub fn residual(&self, fragment: Fragment) -> &[f32] {
        &self.residual[fragment.range(self.residual.len())]
    }

    /// The parameters of a fragment.
    pub fn range(&self, fragment: Fragment) -> Range<usize> {
        fragment.range(self.tensors.iter().sum::<u64>() as usize)
    }

    /// The groups of a job's round, in its fragment.
    pub fn codec(&self, job: &Job) -> Codec {
        let sizes = job.plan.fragment.sizes(&self.tensors);
        Codec::new(&sizes, job.plan.group_log2, &self.draws, job.round)
    }

    /// Begins a round: rates the last one's records, and takes its own out of the residual if that has counted.
    pub fn open(&mut self, job: &Job) -> OpenRound {
        let closed = self.closed.take();
        let ratings = closed.as_ref().map(|last| self.rate(last, job)).unwrap_or_default();
        self.residual.resize(self.range(Fragment::WHOLE).end, 0.0);
        match (job.last, closed) {
            (
                LastRecord::Counted,
                Some(ClosedRound { codec, range, record: Some(record), weight }),
            ) => codec.add_to(record.bytes(), -1.0 / weight, &mut self.residual[range]),
            (LastRecord::Refused, Some(last)) => self.residual[last.range].fill(0.0),
            (LastRecord::Void, _) => self.forget(Fragment::WHOLE),
            _ => {}
        }
        // The rated records must not stay in memory for a whole round.
        OpenRound {
            job: Job { rated: vec![None; job.rated.len()], ..job.clone() },
            is_near_end: false,
            sent_part: 1.0,
            ratings,
        }
    }

    /// Multiplies the residual from this parameter on by `decay`, and adds some values. Returns these numbers of the residual.
    pub(super) fn accumulate(&mut self, offset: usize, decay: f32, values: &[f32]) -> &[f32] {
        let residual = &mut self.residual[offset..][..values.len()];
        accumulate(residual, decay, values);
        residual
    }

    /// Ends a round of `steps` steps. Its record ends with the bytes of the `buffers`. The residual is shortened, if the record's norm
    /// would exceed `norm_max`.
    pub(super) fn close(
        &mut self,
        open: &OpenRound,
        steps: u16,
        mut buffers: Vec<u8>,
        norm_max: Option<f64>,
    ) -> Trained {
        let job = &open.job;
        let (codec, range) = (self.codec(job), self.range(job.plan.fragment));
        let residual = &mut self.residual[range.clone()];
        let weight = job.weight.unwrap_or(1.0);
        scale(residual, weight * open.sent_part);
        let mut record = job.sends.then(|| encode(&codec, job, residual, &buffers)).flatten();
        if let Some((long, norm_max)) = record.as_ref().zip(norm_max) {
            let factor = norm_max / codec.gram(&[long.bytes()])[0][0].sqrt();
            if factor < 1.0 {
                scale(residual, factor as f32);
                buffers::shorten(&mut buffers, factor, self.fit.buffer_octaves);
                record = encode(&codec, job, residual, &buffers);
            }
        }
        scale(residual, 1.0 / (weight * open.sent_part));
        self.closed = Some(ClosedRound { codec, range, record: record.clone(), weight });
        Trained { steps, record, ..open.skipped() }
    }

    /// Drops the residual of a fragment.
    pub(super) fn forget(&mut self, fragment: Fragment) {
        let range = self.range(fragment);
        self.residual[range].fill(0.0);
    }

    /// The cosines between the records of the last round and this member's residual of that round.
    fn rate(&self, last: &ClosedRound, job: &Job) -> Ratings {
        if job.rated.is_empty() {
            return Ratings::default();
        }
        let residual = &self.residual[last.range.clone()];
        let view = ndarray::ArrayView1::from(residual);
        let norm = f64::from(view.dot(&view)).sqrt();
        let cosine = |record: &Option<Blob>| {
            let bytes = Some(record.as_ref()?.bytes());
            let bytes = bytes.filter(|bytes| bytes.len() >= last.codec.record_len())?;
            Some(last.codec.project(bytes, residual) / norm).filter(|cosine| cosine.is_finite())
        };
        Ratings::new(job.rated.iter().map(cosine))
    }
}

/// The record of a residual. If that has grown beyond all bounds, it is dropped instead.
fn encode(codec: &Codec, job: &Job, residual: &mut [f32], buffers: &[u8]) -> Option<Blob> {
    let Some(mut bytes) = codec.encode(residual) else {
        residual.fill(0.0);
        return None;
    };
    bytes.reserve_exact(buffers.len());
    bytes.extend(buffers);
    Some(Blob::new(job.round.0, bytes))
}

fn scale(residual: &mut [f32], factor: f32) {
    if factor != 1.0 {
        residual.iter_mut().for_each(|value| *value *= factor);
    }
}

#[multiversion(targets("x86_64+avx2+bmi2", "aarch64+neon"))]
fn accumulate(residual: &mut [f32], decay: f32, values: &[f32]) {
    residual.iter_mut().zip(values).for_each(|(sum, value)| *sum = decay * *sum + value);
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::base::id::{NodeId, Round};
    use crate::sparse::codec::tests::{DRAWS, noise};
    use crate::sparse::plan::tests::planner;

    /// A member with one tensor of 1,000 parameters, and a job for it.
    pub(in crate::sparse) fn member() -> (Member, Job) {
        let sparse = &Sparse::new(vec![1000], 100, false).fixed(None, Some(8));
        let job = Job {
            round: Round(3),
            owner: NodeId([1; 32]),
            plan: planner(sparse).first(0, 2),
            steps: 4,
            learning_rate: 0.0,
            sends: true,
            last: LastRecord::Void,
            overshoot: 1.0,
            rated: Vec::new(),
            ahead: 0,
            steps_left: 100,
            cut: Fragment::WHOLE,
            usual_norm: Some(0.1),
            member: 0,
            is_alone: false,
            are_most_behind: false,
            is_pause_near: false,
            weight: None,
            resends: false,
            backlog: crate::sparse::job::Backlog::NONE,
        };
        (Member::new(sparse, DRAWS), job)
    }

    #[test]
    fn only_a_record_that_counted_leaves_the_residual() {
        let learned = noise(1000, 1);
        for (last, kept, subtracted) in [
            (LastRecord::Counted, 1.0, 1.0),
            (LastRecord::Unsent, 1.0, 0.0),
            (LastRecord::Void, 0.0, 0.0),
        ] {
            let (mut member, job) = member();
            let open = member.open(&job);
            member.accumulate(0, 0.5, &learned);
            let record = member.close(&open, 4, Vec::new(), None).record.unwrap();
            let sent = member.codec(&job).decode(record.bytes());
            member.open(&Job { last, ..job });
            for (index, found) in member.accumulate(0, 0.5, &[0.0; 1000]).iter().enumerate() {
                assert_eq!(*found, 0.5 * (kept * learned[index] - subtracted * sent[index]));
            }
        }
    }
}
