//! A round of a member that trains in a loop of its own: with its own optimizer and data, in another process.
//!
//! The weights go there at the start of the round, and the pseudo-gradient comes back. Both pass in pieces, so the node holds only the
//! agreed model and the residual.

use super::buffers;
use super::job::{Job, Trained};
use super::member::{Member, OpenRound};
use crate::base::float::pow2_f64;
use crate::model::params::{Layout, STATE_MAX, State, Tensor};

/// Number of values in a piece. They stay in a core's cache.
const PIECE: usize = 1 << 15;

/// A member is behind if it has taken less than this part of the run's steps.
const BEHIND: f64 = 0.9;

/// Whether a member has taken far fewer steps than the run: `taken` in all, of which `steps` were in this job. Its learning rate may be
/// much higher than the others' then.
pub fn is_behind(taken: u64, job: &Job, steps: u16) -> bool {
    (taken as f64) < BEHIND * (job.plan.first_step + u64::from(steps)) as f64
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

impl Member {
    /// Passes all parameters and buffers to `write`, in order: the `agreed` ones, or those with which the open round starts. A member
    /// that is alone keeps its whole residual in its weights.
    ///
    /// # Errors
    /// Those of `write`.
    pub fn write_weights<E>(
        &self,
        agreed: &State,
        open: Option<&OpenRound>,
        mut write: impl FnMut(&[f32]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut piece = vec![0.0; PIECE];
        pieces(agreed.layout()).try_for_each(|(index, tensor, first, len)| {
            let piece = &mut piece[..len];
            agreed.write_part(index, first, None, piece);
            if let Some(open) = open.filter(|_| !tensor.is_buffer()) {
                let part = if open.job.is_alone { 1.0 } else { self.fit.script_own_part as f32 };
                let residual = &self.residual()[tensor.offset + first..];
                piece.iter_mut().zip(residual).for_each(|(weight, own)| *weight += part * own);
            }
            write(piece)
        })
    }

    /// Ends a round in which the member took `steps` steps. `read` gives the pseudo-gradient, and then the values of the buffers.
    ///
    /// A member that [`is_behind`] shortens its record.
    ///
    /// # Errors
    /// Those of `read`. The inner error is a number that cannot be sent. The member's residual is dropped then.
    pub fn read_round<E>(
        &mut self,
        agreed: &State,
        open: &OpenRound,
        steps: u16,
        is_behind: bool,
        mut read: impl FnMut(&mut [f32]) -> Result<(), E>,
    ) -> Result<Result<Trained, Unfit>, E> {
        let (mut piece, mut tail, fit) = (vec![0.0; PIECE], Vec::new(), self.fit);
        let mut has_moved = false;
        for (_, tensor, first, len) in pieces(agreed.layout()) {
            let (piece, offset) = (&mut piece[..len], tensor.offset + first);
            read(piece)?;
            let agreed = &agreed.values()[offset..][..len];
            let is_finite = piece.iter().fold(true, |all, value| all & value.is_finite());
            let exceeded = if tensor.is_buffer() {
                tail.extend(buffers::encode(piece, agreed));
                None
            } else {
                has_moved = has_moved || piece.iter().any(|value| *value != 0.0);
                exceeded(self.accumulate(offset, fit.residual_decay as f32, piece), agreed, tensor)
            };
            if !is_finite || exceeded.is_some() {
                self.forget();
                let limit = exceeded.filter(|_| is_finite);
                return Ok(Err(Unfit { tensor: tensor.name.clone(), limit }));
            }
        }
        if !has_moved {
            // Old parts of the residual would pass for work.
            self.forget();
        }
        let usual_norm = open.job.usual_norm.filter(|_| is_behind);
        let norm_max = usual_norm.map(|usual| fit.behind_norm * f64::from(usual));
        Ok(Ok(self.close(open, steps, tail, norm_max)))
    }
}

/// The limit of a tensor's numbers, if this residual would lead beyond it.
fn exceeded(residual: &[f32], agreed: &[i32], tensor: &Tensor) -> Option<f32> {
    let lsb = pow2_f64(tensor.lsb_log2) as f32;
    let limit = lsb * STATE_MAX as f32;
    let fits = |(residual, agreed): (&f32, &i32)| {
        let weight = lsb * *agreed as f32;
        (weight + residual).abs() <= limit.max(weight.abs())
    };
    (!residual.iter().zip(agreed).fold(true, |all, pair| all & fits(pair))).then_some(limit)
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;
    use crate::model::params::TensorSpec;
    use crate::sparse::member::tests::member;

    /// The norm of the record of a member whose weights have all moved this far.
    fn sent(moved: f32, is_behind: bool) -> Result<f64, Unfit> {
        let agreed = State::from_base(vec![TensorSpec::new("w", &[1000])], vec![0.0; 1000]);
        let (mut member, job) = member();
        let open = member.open(&job);
        let read = |piece: &mut [f32]| {
            piece.fill(moved);
            Ok::<_, Infallible>(())
        };
        let Ok(trained) = member.read_round(&agreed.unwrap().widened(), &open, 4, is_behind, read);
        assert!(member.residual().iter().all(|value| value.is_finite()));
        Ok(member.codec(&job).gram(&[trained?.record.unwrap().bytes()])[0][0].sqrt())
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
        assert!(sent(1e6, false).unwrap_err().limit.is_some());
    }
}
