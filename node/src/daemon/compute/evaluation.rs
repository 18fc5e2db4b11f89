//! Evaluates a run's final model on the held-out rows: once per process, and within the run's time limit.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use rumormill::learner::Learner;
use rumormill::model::objective::{Evaluation, Objective};

use crate::config::busy::busy;

/// The last evaluation of this process. The nodes of a local run end with one model.
static LAST: Mutex<Option<EvaluationResult>> = Mutex::new(None);

struct EvaluationResult {
    objective: Weak<dyn Objective>,
    state_hash: [u8; 32],
    evaluation: Evaluation,
}

/// What a node needs to evaluate its final model.
pub(crate) struct FinalEvaluation {
    /// The learner's objective.
    pub(crate) objective: Weak<dyn Objective>,
    /// After this time, the remaining rows are left out.
    pub(crate) limit: Option<Duration>,
    /// One in this number of the rows is evaluated.
    pub(crate) stride: usize,
    /// Whether the nodes of a process may share their objective and its held-out rows. Otherwise none waits for another.
    pub(crate) is_shared: bool,
}

impl FinalEvaluation {
    /// The quality of the learner's model, which has this hash.
    pub(crate) fn judge(&self, learner: &mut Learner, state_hash: [u8; 32]) -> Evaluation {
        let own = Mutex::new(None);
        let mut last = if self.is_shared { &LAST } else { &own }.lock();
        let is_same = |last: &&EvaluationResult| {
            last.state_hash == state_hash && last.objective.ptr_eq(&self.objective)
        };
        if let Some(last) = last.as_ref().filter(is_same) {
            return last.evaluation.clone();
        }
        let evaluation = self.measure(learner);
        let rows = learner.objective().held_out_rows().unwrap_or(0);
        let count = evaluation.count;
        if self.limit.is_some() && count < rows.div_ceil(self.stride) {
            say!(
                "the time limit left room to evaluate {count} of the {rows} held-out rows; `rumormill predict` evaluates all rows of a file"
            );
        } else if self.stride > 1 {
            say!(
                "this member has evaluated {count} of the {rows} held-out rows, since the members share the forward passes; \
                 `rumormill eval` evaluates all"
            );
        }
        let objective = self.objective.clone();
        last.insert(EvaluationResult { objective, state_hash, evaluation }).evaluation.clone()
    }

    fn measure(&self, learner: &mut Learner) -> Evaluation {
        let (hurry, (working, ended)) = (Arc::new(AtomicBool::new(false)), channel::<()>());
        let signal = self.limit.map(|_| Arc::clone(&hurry));
        // Training is over, so another thread leaves the trainer's pool and uses all cores.
        let measured = std::thread::scope(|scope| {
            let thread = scope.spawn(move || {
                let _working = working;
                busy("evaluating the model on the held-out rows", || {
                    learner.final_quality(signal, self.stride)
                })
            });
            let is_late = |limit| ended.recv_timeout(limit) == Err(RecvTimeoutError::Timeout);
            hurry.store(self.limit.is_some_and(is_late), Ordering::Relaxed);
            thread.join()
        });
        measured.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}
