//! A script's model as an [`Objective`]. Only the script can compute anything, so this knows just the tensors and the last loss.

use std::sync::Arc;

use rumormill::model::objective::{Evaluation, Objective, Scratch, Split};
use rumormill::model::params::{End, State, TensorSpec};

use super::Session;

/// The model of a script.
pub struct ScriptObjective {
    /// Its parameters and buffers.
    pub tensors: Vec<TensorSpec>,
    /// Commands that only read a run need no script.
    pub session: Option<Arc<Session>>,
}

impl ScriptObjective {
    fn loss(&self) -> f64 {
        self.session.as_ref().map_or(f64::NAN, |session| session.loss())
    }
}

impl Objective for ScriptObjective {
    fn tensors(&self) -> Vec<TensorSpec> {
        self.tensors.clone()
    }

    /// No seed gives the base model: it is that of the run's creator.
    fn base(&self, _: u64) -> Vec<f32> {
        Vec::new()
    }

    fn losses(&self, _: &State, ends: &[Option<End<'_>>], _: &[u32], _: &mut Scratch) -> Vec<f64> {
        vec![self.loss(); ends.len()]
    }

    fn grads(&self, _: &State, _: &[u32], _: &mut [f32], _: &mut Scratch) -> f64 {
        f64::NAN
    }

    /// The training loss. Its negative stands for the score.
    fn quality(&self, _: &State, _: Split, _: &mut Scratch) -> Evaluation {
        Evaluation { loss: self.loss(), accuracy: -self.loss(), ..Evaluation::default() }
    }

    fn failure(&self) -> Option<String> {
        const ABSENT: &str = "only its members' scripts can compute this run's model: put yours after the command, as in \
             `rumormill join TICKET -- python train.py`; `rumormill export` writes the weights";
        self.session.as_ref().map_or(Some(ABSENT.into()), |session| session.failure())
    }
}
