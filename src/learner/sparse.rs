//! A member's round of the sparse method, for the built-in models: steps of AdamW in all parameters, and the record of where they led.

use super::{Learner, seed};
use crate::base::id::Round;
use crate::base::sample::minibatch;
use crate::consensus::blob::Blob;
use crate::model::objective::Objective;
use crate::model::params::State;
use crate::sparse::adamw::AdamW;
use crate::sparse::codec::Codec;
use crate::sparse::job::{Fate, Job, Trained};
use crate::sparse::monna::Ratings;

/// What a member has besides the agreed model and its rest. It is lost in a restart, which costs a round or two.
pub(super) struct Member {
    weights: State,
    optimizer: AdamW,
}

impl Learner {
    /// Trains a round.
    pub fn train(&mut self, job: &Job) -> Trained {
        self.train_on(job, None)
    }

    /// Trains a round. A Byzantine member may use another objective.
    pub(crate) fn train_on(&mut self, job: &Job, objective: Option<&dyn Objective>) -> Trained {
        let ratings = self.rate(job);
        let steps = (self.share * f64::from(job.steps)).ceil() as u16;
        let codec = job.sends.then(|| self.codec(job));
        let Learner { member, feedback, state, scratch, rows, frames, .. } = self;
        let objective = objective.unwrap_or(&*self.objective);
        let Member { weights, optimizer } = member
            .get_or_insert_with(|| Member { weights: state.clone(), optimizer: AdamW::default() });
        if job.last == Fate::Void {
            *optimizer = AdamW::default();
        }
        feedback.begin(job.last, state, weights);
        let mut drawn = vec![0; self.batch.len() * usize::from(steps)];
        minibatch(
            &frames.draws,
            &job.owner,
            job.round,
            rows.as_ref().map_or(self.population, |rows| rows.len()),
            &mut drawn,
        );
        if let Some(rows) = rows {
            drawn.iter_mut().for_each(|row| *row = rows[*row as usize]);
        }
        let mut gradient = std::mem::take(&mut scratch.gradient);
        gradient.resize(state.layout().dim(), 0.0);
        for (step, rows) in drawn.chunks(self.batch.len()).enumerate() {
            let seed = seed(&frames.draws, &job.owner, job.round).wrapping_add(step as u64);
            let minibatch = objective.minibatch(weights, rows, seed, scratch);
            let Some((objective, rows)) = minibatch.or(objective, rows) else { continue };
            let loss = objective.grads(weights, &rows, &mut gradient, scratch);
            if loss.is_finite()
                && gradient.iter().fold(true, |all, grad| all & (grad.abs() < GRADIENT_MAX))
            {
                optimizer.step(
                    weights,
                    &gradient,
                    job.rate * job.plan.rate_factor(step as f64 / f64::from(steps)),
                );
            }
        }
        scratch.gradient = gradient;
        feedback.end(state, weights);
        Trained {
            round: job.round,
            steps,
            ratings,
            record: codec.and_then(|codec| feedback.record(codec, job.round, &[])),
            own_loop: None,
        }
    }

    /// The cosines between the records of the last round and this member's numbers of that round.
    pub(super) fn rate(&self, job: &Job) -> Ratings {
        let rest = self.rest();
        if job.rated.is_empty() || rest.is_empty() {
            return Ratings::default();
        }
        let (sizes, round) = (self.state.layout().sizes(), Round(job.round.0 - 1));
        let codec = Codec::new(&sizes, job.rated_group_log2, &self.frames.draws, round);
        let length = ndarray::ArrayView1::from(rest);
        let length = f64::from(length.dot(&length)).sqrt();
        let cosine = |record: &Option<Blob>| {
            Some(codec.project(record.as_ref()?.bytes(), rest) / length)
                .filter(|cosine| cosine.is_finite())
        };
        Ratings::new(job.rated.iter().map(cosine))
    }

    /// The groups of a job's round.
    pub(crate) fn codec(&self, job: &Job) -> Codec {
        Codec::new(&self.state.layout().sizes(), job.plan.group_log2, &self.frames.draws, job.round)
    }

    /// The numbers from which this member has made its last record. There are none before its first round.
    pub fn rest(&self) -> &[f32] {
        self.feedback.rest()
    }
}

/// A step with a larger gradient is skipped, because its square would not be finite.
const GRADIENT_MAX: f32 = 1e18;
