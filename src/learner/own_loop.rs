//! A round of a member that trains in a loop of its own: with its own optimizer and data, in another process.
//!
//! The weights go there at the start of the round, and how far they have moved comes back. Both pass in pieces, so the node holds
//! only the agreed model and the rest.

use super::{Learner, STATE_MAX};
use crate::base::float::pow2_f64;
use crate::model::params::{Layout, Tensor};
use crate::sparse::buffers;
use crate::sparse::feedback::own_part;
use crate::sparse::job::{Job, Trained};
use crate::sparse::monna::Ratings;

/// Number of values in a piece. They stay in a core's cache.
const PIECE: usize = 1 << 15;

/// A member that is behind sends records of at most this multiple of the others' length.
const BEHIND_LENGTH: f64 = 1.25;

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

/// A tensor with a number that must not reach the other members.
#[derive(Clone, Debug, PartialEq)]
pub struct Unfit {
    /// Its name.
    pub tensor: String,
    /// The magnitude that a finite number has exceeded. `None` if a number is not finite.
    pub limit: Option<f32>,
}

/// Each piece of each tensor: the tensor with its index, and the range of the piece in it.
fn pieces(layout: &Layout) -> impl Iterator<Item = (usize, &Tensor, usize, usize)> {
    layout.tensors().iter().enumerate().flat_map(|(index, tensor)| {
        let piece = move |first: usize| (index, tensor, first, PIECE.min(tensor.len - first));
        (0..tensor.len).step_by(PIECE).map(piece)
    })
}

impl Learner {
    /// Begins a round. [`Learner::write_weights`] then has the weights to start from.
    pub fn open_round(&mut self, job: Job) -> OpenRound {
        let ratings = self.rate(&job);
        self.feedback.settle(job.last, &self.state);
        OpenRound { job: Job { rated: vec![None; job.rated.len()], ..job }, ratings }
    }

    /// Passes all parameters and buffers to `write`, in order: the agreed ones, or those with which the open round starts.
    ///
    /// # Errors
    /// Those of `write`.
    pub fn write_weights<E>(
        &self,
        open: Option<&OpenRound>,
        mut write: impl FnMut(&[f32]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut piece = vec![0.0; PIECE];
        pieces(self.state.layout()).try_for_each(|(index, tensor, first, len)| {
            self.state.write_part(index, first, None, &mut piece[..len]);
            if let Some(open) = open.filter(|_| !tensor.is_buffer()) {
                self.feedback.add_own(
                    tensor.offset + first,
                    own_part(open.job.is_alone),
                    &mut piece[..len],
                );
            }
            write(&piece[..len])
        })
    }

    /// Ends a round in which the member took `steps` steps. `read` gives how far each parameter has moved, and then the value of each buffer.
    ///
    /// A member `is_behind` if it has taken far fewer steps than the run. Its learning rate may be much higher than the others' then.
    ///
    /// # Errors
    /// Those of `read`. The inner error is a number that cannot be sent. The member's rest is dropped then.
    pub fn close_round<E>(
        &mut self,
        open: &OpenRound,
        steps: u16,
        is_behind: bool,
        mut read: impl FnMut(&mut [f32]) -> Result<(), E>,
    ) -> Result<Result<Trained, Unfit>, E> {
        let (job, codec) = (&open.job, self.codec(&open.job));
        let Learner { state, feedback, .. } = self;
        let (mut piece, mut tail) = (vec![0.0; PIECE], Vec::new());
        for (_, tensor, first, len) in pieces(state.layout()) {
            let (piece, offset) = (&mut piece[..len], tensor.offset + first);
            read(piece)?;
            let agreed = &state.values()[offset..][..len];
            let is_finite = piece.iter().fold(true, |all, value| all & value.is_finite());
            let exceeded = if tensor.is_buffer() {
                tail.extend(buffers::encode(piece, agreed));
                None
            } else {
                exceeded(feedback.add_moves(offset, piece), agreed, tensor)
            };
            if !is_finite || exceeded.is_some() {
                feedback.scale(0.0);
                let limit = exceeded.filter(|_| is_finite);
                return Ok(Err(Unfit { tensor: tensor.name.clone(), limit }));
            }
        }
        let mut record =
            job.sends.then(|| feedback.record(codec.clone(), job.round, &tail)).flatten();
        if let Some((long, usual)) = record.as_ref().zip(job.usual_length).filter(|_| is_behind) {
            let length = codec.gram(&[long.bytes()])[0][0].sqrt();
            let factor = BEHIND_LENGTH * f64::from(usual) / length;
            if factor < 1.0 {
                feedback.scale(factor as f32);
                buffers::shorten(&mut tail, factor);
                record = feedback.record(codec, job.round, &tail);
            }
        }
        Ok(Ok(Trained { steps, record, ..open.skipped() }))
    }
}

/// The limit of a tensor's numbers, if this rest would lead beyond it.
fn exceeded(rest: &[f32], agreed: &[i32], tensor: &Tensor) -> Option<f32> {
    let lsb = pow2_f64(tensor.lsb_log2) as f32;
    let limit = lsb * STATE_MAX as f32;
    let fits = |(rest, agreed): (&f32, &i32)| {
        let weight = lsb * *agreed as f32;
        (weight + rest).abs() <= limit.max(weight.abs())
    };
    (!rest.iter().zip(agreed).fold(true, |all, pair| all & fits(pair))).then_some(limit)
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;
    use crate::base::id::{NodeId, Round};
    use crate::learner::tests::learner;
    use crate::run::manifest::{Manifest, Sparse};
    use crate::sparse::job::Fate;
    use crate::sparse::plan::Plan;

    /// The length of the record of a member whose weights have all moved this far.
    fn sent(moved: f32, is_behind: bool) -> Result<f64, Unfit> {
        let mut learner = learner();
        let sparse = Sparse::new(learner.state.layout().sizes(), 100, false);
        let open = learner.open_round(Job {
            round: Round(3),
            owner: NodeId([1; 32]),
            plan: Plan::first(&Manifest::template(), &sparse, 0, 2),
            steps: 4,
            rate: 0.0,
            sends: true,
            last: Fate::Void,
            rated: Vec::new(),
            rated_group_log2: 0,
            usual_length: Some(0.1),
            member: 0,
            is_alone: false,
        });
        let read = |piece: &mut [f32]| {
            piece.fill(moved);
            Ok::<_, Infallible>(())
        };
        let Ok(trained) = learner.close_round(&open, 4, is_behind, read);
        assert!(learner.rest().iter().all(|rest| rest.is_finite()));
        Ok(learner.codec(&open.job).gram(&[trained?.record.unwrap().bytes()])[0][0].sqrt())
    }

    #[test]
    fn a_member_that_is_behind_sends_little_more_than_the_others() {
        assert!(sent(0.1, false).unwrap() > 1.0);
        assert!((sent(0.1, true).unwrap() - 0.125).abs() < 0.005);
        assert_eq!(sent(1e-4, true), sent(1e-4, false));
    }

    #[test]
    fn numbers_that_the_state_cannot_hold_are_not_sent() {
        assert_eq!(sent(f32::NAN, false).unwrap_err().limit, None);
        assert!(sent(1e4, false).unwrap_err().limit.is_some());
    }
}
