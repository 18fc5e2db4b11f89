//! A member's round, whoever takes its steps: it opens, the pseudo-gradient is added to the residual, and a record closes it.
//!
//! The *residual* is that of error feedback: what the member has learned, and the others do not know yet.

use multiversion::multiversion;

use super::buffers;
use super::codec::Codec;
use super::fit::Fit;
use super::job::{Fate, Job, Trained};
use super::monna::Ratings;
use super::settings::Sparse;
use crate::base::id::{Round, RunId};
use crate::consensus::blob::Blob;

/// What a member keeps from round to round.
#[derive(Debug)]
pub struct Member {
    tensors: Vec<u64>,
    draws: RunId,
    pub(super) fit: Fit,
    /// One number per parameter, from the first round on.
    residual: Vec<f32>,
    /// The last record, until it is known whether it counts.
    sent: Option<(Codec, Blob)>,
}

/// A round that has begun, and has not ended.
#[derive(Clone, Debug)]
pub struct OpenRound {
    /// Its job.
    pub job: Job,
    ratings: Ratings,
}

impl OpenRound {
    /// The result of this round if the member sends nothing.
    pub fn skipped(&self) -> Trained {
        let (round, ratings) = (self.job.round, self.ratings);
        Trained { round, steps: 0, record: None, ratings, own_loop: None }
    }
}

impl Member {
    /// A member that has not trained yet. `draws` is the run's shared seed.
    pub fn new(sparse: &Sparse, draws: RunId) -> Member {
        let (tensors, fit) = (sparse.tensors.clone(), sparse.fit);
        Member { tensors, draws, fit, residual: Vec::new(), sent: None }
    }

    /// The numbers from which the last record was made. There are none before the first round.
    pub fn residual(&self) -> &[f32] {
        &self.residual
    }

    /// The groups of a job's round.
    pub fn codec(&self, job: &Job) -> Codec {
        Codec::new(&self.tensors, job.plan.group_log2, &self.draws, job.round)
    }

    /// Begins a round: rates the last one's records, and takes its own out of the residual if that has counted.
    pub fn open(&mut self, job: &Job) -> OpenRound {
        let ratings = self.rate(job);
        self.residual.resize(self.tensors.iter().sum::<u64>() as usize, 0.0);
        match (job.last, self.sent.take()) {
            (Fate::Counted, Some((codec, record))) => {
                codec.add_to(record.bytes(), -1.0, &mut self.residual)
            }
            (Fate::Refused | Fate::Void, _) => self.forget(),
            _ => {}
        }
        // The rated records must not stay in memory for a whole round.
        OpenRound { job: Job { rated: vec![None; job.rated.len()], ..job.clone() }, ratings }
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
        let mut record = job.sends.then(|| self.record(job, &buffers)).flatten();
        if let Some((long, norm_max)) = record.as_ref().zip(norm_max) {
            let factor = norm_max / self.codec(job).gram(&[long.bytes()])[0][0].sqrt();
            if factor < 1.0 {
                self.residual.iter_mut().for_each(|value| *value *= factor as f32);
                buffers::shorten(&mut buffers, factor);
                record = self.record(job, &buffers);
            }
        }
        Trained { steps, record, ..open.skipped() }
    }

    /// Drops the residual.
    pub(super) fn forget(&mut self) {
        self.residual.fill(0.0);
    }

    /// Encodes the residual. If it has grown beyond all bounds, it is dropped instead.
    fn record(&mut self, job: &Job, buffers: &[u8]) -> Option<Blob> {
        let codec = self.codec(job);
        let Some(mut bytes) = codec.encode(&self.residual) else {
            self.forget();
            return None;
        };
        bytes.reserve_exact(buffers.len());
        bytes.extend(buffers);
        Some(self.sent.insert((codec, Blob::new(job.round.0, bytes))).1.clone())
    }

    /// The cosines between the records of the last round and this member's residual of that round.
    fn rate(&self, job: &Job) -> Ratings {
        if job.rated.is_empty() || self.residual.is_empty() {
            return Ratings::default();
        }
        let round = Round(job.round.0 - 1);
        let codec = Codec::new(&self.tensors, job.rated_group_log2, &self.draws, round);
        let residual = ndarray::ArrayView1::from(&self.residual);
        let norm = f64::from(residual.dot(&residual)).sqrt();
        let cosine = |record: &Option<Blob>| {
            Some(codec.project(record.as_ref()?.bytes(), &self.residual) / norm)
                .filter(|cosine| cosine.is_finite())
        };
        Ratings::new(job.rated.iter().map(cosine))
    }
}

#[multiversion(targets("x86_64+avx2+bmi2", "aarch64+neon"))]
fn accumulate(residual: &mut [f32], decay: f32, values: &[f32]) {
    residual.iter_mut().zip(values).for_each(|(sum, value)| *sum = decay * *sum + value);
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::base::id::NodeId;
    use crate::sparse::codec::tests::{DRAWS, noise};
    use crate::sparse::plan::Planner;

    /// A member with one tensor of 1,000 parameters, and a job for it.
    pub(in crate::sparse) fn member() -> (Member, Job) {
        let sparse = &Sparse::new(vec![1000], 100, false).fixed(None, Some(8));
        let planner =
            Planner { sparse, decay_from_permille: 700, time_limit_s: None, has_own_files: false };
        let job = Job {
            round: Round(3),
            owner: NodeId([1; 32]),
            plan: planner.first(0, 2),
            steps: 4,
            learning_rate: 0.0,
            sends: true,
            last: Fate::Void,
            rated: Vec::new(),
            rated_group_log2: 0,
            usual_norm: Some(0.1),
            member: 0,
            is_alone: false,
        };
        (Member::new(sparse, DRAWS), job)
    }

    #[test]
    fn only_a_record_that_counted_leaves_the_residual() {
        let learned = noise(1000, 1);
        for (last, kept, subtracted) in
            [(Fate::Counted, 1.0, 1.0), (Fate::Unsent, 1.0, 0.0), (Fate::Void, 0.0, 0.0)]
        {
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
