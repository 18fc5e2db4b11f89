//! The threads that hold a model: they compute gradients and evaluate.

use std::sync::Arc;

use rumormill::base::id::Round;
use rumormill::data::shard::Shards;
use rumormill::model::objective::{Evaluation, Scratch, Split};
use rumormill::model::params::State;
use rumormill::protocol::Protocol;
use rumormill::run::failure::{Baseline, Failure};
use rumormill::run::manifest::Manifest;
use rumormill::run::successor::Past;
use rumormill::sparse::gram::{Comparison, Gram};
use rumormill::subspace::projected_gradient::Gradient;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

use crate::black_box::Calls;
use crate::daemon::compute::trainer::{Keep, Measured, ModelReport, Trainer};
use crate::daemon::error::DaemonError;
use crate::daemon::peers::names::Names;
use crate::daemon::report::members;
use crate::prepare::task::TrainingTask;
use crate::script::Session;
use crate::script::message::Said;
use rumormill::learner::script::ScriptEvent;
pub mod backup;
mod calls;
pub(crate) mod evaluation;
mod queue;
pub mod script;
pub mod trainer;

impl Compute {
    /// Starts the trainer's thread.
    pub(crate) fn start(
        task: TrainingTask,
        manifest: &Manifest,
        gradient: Gradient,
        shards: Shards,
        labels: Arc<Vec<u16>>,
        on_model: Option<OnModel>,
    ) -> Compute {
        let said = ScriptLines(task.script().and_then(|session| session.take_lines()));
        let script = task.script().cloned();
        let (trainer, measured) = Trainer::start(task, manifest);
        Compute {
            trainer,
            measured,
            said,
            script,
            grams: Grams::default(),
            calls: calls::Running::default(),
            gradient,
            shards,
            labels,
            on_model,
            baseline: None,
            backup: None,
            report: None,
        }
    }

    /// Whether the node's script has the run's last model, and only runs its own code from now on.
    pub(crate) fn has_script_ended_training(&self) -> bool {
        self.script.as_ref().is_some_and(|session| session.has_last_model())
    }

    /// Lets the final model be compared with this.
    pub(crate) fn with_baseline(self, baseline: Option<Baseline>) -> Compute {
        Compute { baseline, ..self }
    }

    /// With private data, takes the shard for this node's position among the members.
    pub(crate) fn take_shard(&mut self, protocol: &Protocol) -> Result<(), DaemonError> {
        if !self.shards.are_dealt() {
            return Ok(());
        }
        let roster = protocol.state().roster();
        let Some(origin) = roster.origin(&protocol.id()) else { return Ok(()) };
        let founders = roster.len_at(rumormill::base::id::Height(0)).max(1);
        let seed = protocol.manifest().seed;
        let rows = self
            .shards
            .rows(&self.labels, origin.index() % founders, founders, seed)
            .map_err(|error| DaemonError::Shards(error.to_string()))?;
        self.trainer.set_rows(Arc::new(rows));
        Ok(())
    }

    /// Passes the model on as soon as the run is finished. The node may stay for days after that. Returns whether that is now.
    pub(crate) fn report_if_finished(&mut self, protocol: &Protocol, names: &Names) -> bool {
        let is_now = self.report.is_none() && protocol.is_finished();
        if is_now {
            self.report = Some(self.final_report(protocol, names));
        }
        is_now
    }

    /// The report on the final model. The node must not train after this.
    pub(crate) fn take_report(
        &mut self,
        protocol: &Protocol,
        names: &Names,
    ) -> oneshot::Receiver<ModelReport> {
        self.report.take().unwrap_or_else(|| self.final_report(protocol, names))
    }

    /// Asks for the report on the best certified model. The node must not train after this.
    fn final_report(
        &mut self,
        protocol: &Protocol,
        names: &Names,
    ) -> oneshot::Receiver<ModelReport> {
        let manifest = protocol.manifest();
        let best = protocol.state().stopping(manifest).earlier_best(manifest);
        let round = best.map_or(protocol.certified(), |best| best.heights)
            * u64::from(manifest.rounds_per_height);
        if let Some(changes) = protocol.take_back_from(Round(round)) {
            self.trainer.apply(changes);
        }
        let is_finished = protocol.is_finished();
        if let Some(plan) = protocol.state().last_plan().filter(|_| is_finished) {
            self.trainer
                .tell_script(ScriptEvent::RunEnded(plan.first_step + u64::from(plan.steps)));
        }
        let keep = self.on_model.take().map(|on_model| -> Keep {
            let past = Some(protocol.past());
            let members = members::exported(&members::contributions(protocol, names));
            let calls = Calls::of(protocol, |id| names.label(id));
            let baseline = self.baseline.filter(|_| is_finished);
            let objective = self.trainer.objective().filter(|_| round > 0);
            Box::new(move |state, test| {
                let better = objective.and_then(|objective| {
                    let better = objective.finish(state)?;
                    Some((objective.quality(&better, Split::Test, &mut Scratch::default()), better))
                });
                let (test, state) =
                    better.as_ref().map_or((test, state), |(test, state)| (test, state));
                let failure = baseline.and_then(|baseline| baseline.failure(test));
                on_model(FinalModel {
                    state,
                    test,
                    round,
                    is_finished,
                    failure,
                    members,
                    calls,
                    past,
                });
            })
        });
        self.trainer.report(keep)
    }
}

/// The model that counts at the end of a node's training.
pub struct FinalModel<'a> {
    /// Its parameters.
    pub state: &'a State,
    /// Its quality on the held-out rows.
    pub test: &'a Evaluation,
    /// Number of rounds in it.
    pub round: u64,
    /// Whether all rounds of the run are certified.
    pub is_finished: bool,
    /// How training has failed, if the run is finished and it has.
    pub failure: Option<Failure>,
    /// What each member has given, as JSON, if that is known.
    pub members: Option<String>,
    /// The calls that have led to it, if the run has a search.
    pub calls: Option<Calls>,
    /// The training that it has had, if that is known.
    pub past: Option<Past>,
}

/// Gets the final model, in the trainer's thread.
pub type OnModel = Box<dyn FnOnce(FinalModel<'_>) + Send>;

/// The trainer, and how this node measures.
pub(crate) struct Compute {
    pub(crate) trainer: Trainer,
    pub(crate) measured: mpsc::Receiver<Measured>,
    pub(crate) said: ScriptLines,
    pub(crate) script: Option<Arc<Session>>,
    pub(crate) grams: Grams,
    pub(crate) calls: calls::Running,
    /// How this node measures.
    pub(crate) gradient: Gradient,
    pub(crate) shards: Shards,
    pub(crate) labels: Arc<Vec<u16>>,
    on_model: Option<OnModel>,
    pub(crate) baseline: Option<Baseline>,
    pub(crate) backup: Option<backup::Backup>,
    /// The report on the final model, once it was asked for.
    report: Option<oneshot::Receiver<ModelReport>>,
}

/// The Gram matrices that are being computed. The trainer's thread may be busy for a whole round, so they have their own.
#[derive(Default)]
pub(crate) struct Grams(JoinSet<Gram>);

impl Grams {
    pub(crate) fn compare(&mut self, comparison: Comparison) {
        self.0.spawn_blocking(move || comparison.run());
    }

    /// Waits for the next result. `None` if none is under way.
    pub(crate) async fn next(&mut self) -> Option<Gram> {
        Some(self.0.join_next().await?.expect("any bytes of the right size are a record"))
    }
}

/// What the node's script says, while it has one.
pub(crate) struct ScriptLines(Option<mpsc::Receiver<Said>>);

impl ScriptLines {
    /// Waits for the script's next line, or for its end. Without a script, this never returns.
    pub(crate) async fn next(&mut self) -> ScriptEvent {
        let Some(lines) = &mut self.0 else { return std::future::pending().await };
        let event = lines.recv().await.map(script::event_of);
        self.0.take_if(|_| event.is_none());
        event.unwrap_or(ScriptEvent::Left)
    }
}
