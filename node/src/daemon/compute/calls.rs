//! The calls of a search that are under way. Each has a thread, and needs no model.

use std::sync::Arc;

use rumormill::model::objective::Objective;
use rumormill::search::Job;
use tokio::task::JoinSet;

#[derive(Default)]
pub(crate) struct Running(JoinSet<(Job, f64)>);

impl Running {
    pub(crate) fn begin(&mut self, function: Arc<dyn Objective>, job: Job) {
        self.0.spawn_blocking(move || {
            if let Some((point, value)) = &job.best {
                function.note_best(job.id.round, point, *value);
            }
            let value = function.values(std::slice::from_ref(&job.point), &[job.seed])[0];
            (job, value)
        });
    }

    /// Waits for the next call that ends, with its value. `None` if none is under way.
    pub(crate) async fn next(&mut self) -> Option<(Job, f64)> {
        Some(self.0.join_next().await?.expect("a call that fails gives NaN"))
    }
}
