//! The trainer: a thread that holds the model and measures projected gradients.
//!
//! It executes commands in order. So an assignment is measured with exactly the changes that were applied before it. Computing
//! never blocks the network, because results come back through a channel.

use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, Once};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rumormill::learner::{Change, Learner, Task};
use rumormill::model::objective::{Evaluation, Objective, Split};
use rumormill::model::params::State;
use rumormill::run::manifest::Manifest;
use rumormill::sparse::job::{Job, Trained};
use rumormill::subspace::job::{Assignment, Trail};
use rumormill::subspace::learning_rate::Distance;
use tokio::sync::{mpsc, oneshot};
use tracing::{info, warn};

use crate::config::prepared::EVALUATION_SHARE;
use crate::daemon::compute::evaluation::FinalEvaluation;
use crate::daemon::compute::script::{ScriptEvent, ScriptMember};
use crate::script::Session;

/// Maximum number of waiting commands. One measurement is under way at a time, and a round brings one list of changes.
const COMMANDS_MAX: usize = 1024;

/// Maximum number of waiting results. One measurement is under way at a time.
const RESULTS_MAX: usize = 4;

/// Maximum number of changes per call. While a node catches up, many lists of changes wait. Together they cost less.
const CHANGES_MAX: usize = 64;

/// The result of a measurement.
#[derive(Clone, Debug)]
pub enum Measured {
    /// The projected gradients of an assignment.
    Gradients(Assignment, Vec<f64>),
    /// A round of the sparse method.
    Trained(Trained),
    /// The model's distance from the base model ([`Learner::distance`]).
    Distance(Distance),
    /// The validation loss ([`Learner::validate`]).
    Validated(Option<f64>),
}

/// A report on the present model.
#[derive(Clone, Debug)]
pub struct ModelReport {
    /// BLAKE3 of layout and parameters.
    pub state_hash: [u8; 32],
    /// Quality on the held-out rows.
    pub test: Evaluation,
    /// Whether a parameter is near the end of its integer range.
    pub out_of_range: bool,
}

/// How good the present model is.
#[derive(Clone, Debug)]
pub struct Quality {
    /// Mean loss over some training rows.
    pub train_loss: f64,
    /// Quality on the held-out rows.
    pub test: Evaluation,
    /// How long the measurement took, without waiting for other nodes of the process.
    pub took: Duration,
}

/// How a node works for the run. Injected faults replace it.
pub trait Measurement: Send {
    /// See [`Learner::measure`].
    fn measure(&mut self, learner: &mut Learner, assignment: &Assignment) -> Vec<f64>;
    /// See [`Learner::train`].
    fn train(&mut self, learner: &mut Learner, job: &Job) -> Trained;
    /// Changes the result of a round, after the node or its script has trained.
    fn forge(&mut self, learner: &Learner, job: &Job, trained: &mut Trained);
}

/// Gets the model of a report, and its quality on the held-out rows.
pub type Keep = Box<dyn FnOnce(&State, &Evaluation) + Send>;

enum TrainerJob {
    Apply(Vec<Change>),
    Measure(Assignment),
    Train(Job),
    Script(ScriptEvent),
    Trail(Trail),
    Repeat(Assignment),
    Distance,
    Validate(Vec<Change>),
    Rows(Arc<Vec<u32>>),
    MeasureWith(Option<Box<dyn Measurement>>),
    Report(oneshot::Sender<ModelReport>, Option<Keep>),
    Quality(oneshot::Sender<Quality>),
    Add(Box<State>),
    Replace(Box<State>),
    Show(Vec<Change>, Box<dyn FnOnce(&State) + Send>),
}

/// A handle to the trainer's thread. Dropping it ends the thread.
pub struct Trainer {
    commands: Option<SyncSender<TrainerJob>>,
    thread: Option<JoinHandle<()>>,
    objective: Arc<dyn Objective>,
}

impl Trainer {
    /// Starts the thread. The receiver gives the results in the order of the requests.
    pub fn start(
        task: Task,
        manifest: &Manifest,
        script: Option<Arc<Session>>,
    ) -> (Trainer, mpsc::Receiver<Measured>) {
        let (manifest, objective) = (manifest.clone(), Arc::clone(&task.objective));
        let (commands, inbox) = sync_channel(COMMANDS_MAX);
        let (results, outbox) = mpsc::channel(RESULTS_MAX);
        let thread = std::thread::Builder::new()
            .name("trainer".into())
            .spawn(move || {
                within(task.threads, move || {
                    let limit = manifest
                        .time_limit_s()
                        .map(|limit_s| Duration::from_secs_f64(EVALUATION_SHARE * limit_s));
                    let judge = FinalEvaluation {
                        objective: Arc::downgrade(&task.objective),
                        limit,
                        has_common_rows: !manifest.has_own_rows(),
                    };
                    let learner = Learner::new(task, &manifest);
                    let finds_step = manifest.subspace.step_auto;
                    let (measurement, script) = (None, script.map(ScriptMember::new));
                    TrainerThread { learner, script, judge, measurement, finds_step }
                        .work(&inbox, &results);
                });
            })
            .expect("the system can start a thread");
        (Trainer { commands: Some(commands), thread: Some(thread), objective }, outbox)
    }

    /// Changes the agreed model.
    pub fn apply(&self, changes: Vec<Change>) {
        self.send(TrainerJob::Apply(changes));
    }

    /// Asks for the projected gradients of an assignment.
    pub fn measure(&self, assignment: Assignment) {
        self.send(TrainerJob::Measure(assignment));
    }

    /// Asks for a round of the sparse method.
    pub fn train(&self, job: Job) {
        self.send(TrainerJob::Train(job));
    }

    /// Passes on what has happened to the node's script.
    pub(crate) fn tell_script(&self, event: ScriptEvent) {
        self.send(TrainerJob::Script(event));
    }

    /// Moves the trailing model.
    pub fn trail(&self, trail: Trail) {
        self.send(TrainerJob::Trail(trail));
    }

    /// Asks for the projected gradients of an assignment at the trailing model. They are true even if the node lies.
    pub fn repeat(&self, assignment: Assignment) {
        self.send(TrainerJob::Repeat(assignment));
    }

    /// Asks for the model's distance from the base model.
    pub fn distance(&self) {
        self.send(TrainerJob::Distance);
    }

    /// Asks for the validation loss after the changes in `taken_back`.
    pub fn validate(&self, taken_back: Vec<Change>) {
        self.send(TrainerJob::Validate(taken_back));
    }

    /// From now on, minibatches are drawn from these rows.
    pub fn set_rows(&self, rows: Arc<Vec<u32>>) {
        self.send(TrainerJob::Rows(rows));
    }

    /// From now on, measures the node's own projected gradients in another way, or with `None` in the usual one.
    pub fn measure_with(&self, measurement: Option<Box<dyn Measurement>>) {
        self.send(TrainerJob::MeasureWith(measurement));
    }

    /// Tells the objective that the present model is the one that counts.
    pub fn finish(&self) {
        let objective = Arc::clone(&self.objective);
        self.show(Vec::new(), move |state| objective.finish(state));
    }

    /// Asks for a report on the model, after everything that was sent so far.
    pub fn report(&self, keep: Option<Keep>) -> oneshot::Receiver<ModelReport> {
        let (reply, report) = oneshot::channel();
        self.send(TrainerJob::Report(reply, keep));
        report
    }

    /// Asks how good the model is, after everything that was sent so far.
    pub fn quality(&self) -> oneshot::Receiver<Quality> {
        let (reply, quality) = oneshot::channel();
        self.send(TrainerJob::Quality(reply));
        quality
    }

    /// Adds the difference between a checkpoint's model and the base model. The difference does not include changes
    /// that are applied separately, before or after this call.
    pub fn add(&self, beyond: State) {
        self.send(TrainerJob::Add(Box::new(beyond)));
    }

    /// Replaces the model.
    pub fn replace(&self, state: State) {
        self.send(TrainerJob::Replace(Box::new(state)));
    }

    /// Shows the model after everything that was sent so far. The changes in `taken_back` are applied first, and undone
    /// afterwards.
    pub fn show(&self, taken_back: Vec<Change>, look: impl FnOnce(&State) + Send + 'static) {
        self.send(TrainerJob::Show(taken_back, Box::new(look)));
    }

    /// Whether its objective can compute nothing any more. The thread still holds the model then.
    pub fn has_failed(&self) -> bool {
        self.objective.failure().is_some()
    }

    /// Why the thread has ended. It ends by itself only if it cannot compute something.
    pub fn failure(&mut self) -> String {
        self.commands = None;
        let ended = self.thread.take().map(JoinHandle::join);
        let Some(Err(payload)) = ended else { return "its thread has ended".into() };
        let text = payload.downcast_ref::<String>().map(String::as_str);
        text.or_else(|| payload.downcast_ref().copied()).unwrap_or("no reason was given").to_owned()
    }

    /// Sends a command. The queue is far longer than the protocol needs. If it is full all the same, the sender waits,
    /// because computing is then the bottleneck.
    fn send(&self, command: TrainerJob) {
        let Some(commands) = &self.commands else { return };
        if let Err(TrySendError::Full(command)) = commands.try_send(command) {
            // The thread never waits for the sender's loop: its results fit their channel.
            let _ = commands.send(command);
        }
    }
}

impl Drop for Trainer {
    fn drop(&mut self) {
        self.commands = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Runs the trainer with this number of threads for parallel loops, including its own.
///
/// Otherwise the matrix products of a language model use all cores in every trainer of a process. Eight trainers
/// then slow each other down.
#[cfg(feature = "language")]
fn within(threads: usize, work: impl FnOnce() + Send) {
    match rayon::ThreadPoolBuilder::new().num_threads(threads.max(1)).build() {
        Ok(pool) => pool.install(work),
        Err(error) => {
            tracing::warn!(%error, "cannot start a pool of threads for the trainer");
            work();
        }
    }
}

#[cfg(not(feature = "language"))]
fn within(_: usize, work: impl FnOnce()) {
    work();
}

struct TrainerThread {
    learner: Learner,
    script: Option<ScriptMember>,
    judge: FinalEvaluation,
    measurement: Option<Box<dyn Measurement>>,
    /// Whether the members find the learning rate, instead of the user.
    finds_step: bool,
}

/// The user is told once that steps are too long, and not by every node of the process.
static SHORTENED: Once = Once::new();

impl TrainerThread {
    fn work(mut self, inbox: &Receiver<TrainerJob>, results: &mpsc::Sender<Measured>) {
        let mut next = None;
        while let Some(command) = next.take().or_else(|| inbox.recv().ok()) {
            let learner = &mut self.learner;
            let measured = match command {
                TrainerJob::Apply(mut changes) => {
                    while next.is_none() && changes.len() < CHANGES_MAX {
                        match inbox.try_recv() {
                            Ok(TrainerJob::Apply(more)) => changes.extend(more),
                            Ok(other) => next = Some(other),
                            Err(_) => break,
                        }
                    }
                    learner.apply(&changes);
                    continue;
                }
                TrainerJob::Measure(assignment) => {
                    let grads = match &mut self.measurement {
                        None => learner.measure(&assignment),
                        Some(other) => other.measure(learner, &assignment),
                    };
                    if learner.shortened() < 1.0 {
                        SHORTENED.call_once(|| {
                            match self.finds_step {
                                true => info!("the loss rose, so local steps were shortened"),
                                false => warn!("the loss rose, so local steps were shortened; a smaller --step avoids this"),
                            }
                        });
                    }
                    Measured::Gradients(assignment, grads)
                }
                TrainerJob::Train(job) => match self.train(job) {
                    Some(trained) => Measured::Trained(trained),
                    None => continue,
                },
                TrainerJob::Script(event) => {
                    let Some(script) = &mut self.script else { continue };
                    let Some((job, trained)) = script.handle(learner, event) else { continue };
                    next = script.take_next().map(TrainerJob::Train);
                    Measured::Trained(self.forged(&job, trained))
                }
                TrainerJob::Repeat(assignment) => {
                    let grads = learner.repeat(&assignment);
                    Measured::Gradients(assignment, grads)
                }
                TrainerJob::Distance => Measured::Distance(learner.distance()),
                TrainerJob::Validate(taken_back) => {
                    Measured::Validated(learner.validate(&taken_back))
                }
                TrainerJob::Trail(trail) => {
                    learner.trail(&trail);
                    continue;
                }
                TrainerJob::Rows(rows) => {
                    learner.set_rows(rows);
                    continue;
                }
                TrainerJob::MeasureWith(measurement) => {
                    self.measurement = measurement;
                    continue;
                }
                TrainerJob::Report(reply, keep) => {
                    let report = self.report();
                    if let Some(keep) = keep {
                        keep(self.learner.state(), &report.test);
                    }
                    let _ = reply.send(report);
                    continue;
                }
                TrainerJob::Quality(reply) => {
                    learner.waited();
                    let started = Instant::now();
                    let (train_loss, test) = (learner.train_loss(), learner.quality(Split::Sample));
                    let took = started.elapsed().saturating_sub(learner.waited());
                    let _ = reply.send(Quality { train_loss, test, took });
                    continue;
                }
                TrainerJob::Add(beyond) => {
                    learner.add(&beyond);
                    continue;
                }
                TrainerJob::Replace(state) => {
                    learner.replace(*state);
                    continue;
                }
                TrainerJob::Show(changes, look) => {
                    learner.show(&changes, look);
                    continue;
                }
            };
            if results.blocking_send(measured).is_err() {
                return;
            }
        }
    }

    /// Trains a round. `None` if a script does that, and has not answered yet.
    fn train(&mut self, job: Job) -> Option<Trained> {
        let trained = match (&mut self.script, &mut self.measurement) {
            (Some(script), _) => return script.train(&mut self.learner, job),
            (None, Some(other)) => other.train(&mut self.learner, &job),
            (None, None) => self.learner.train(&job),
        };
        Some(self.forged(&job, trained))
    }

    fn forged(&mut self, job: &Job, mut trained: Trained) -> Trained {
        self.measurement.iter_mut().for_each(|other| other.forge(&self.learner, job, &mut trained));
        trained
    }

    fn report(&mut self) -> ModelReport {
        let state_hash = self.learner.state().hash();
        let test = self.judge.judge(&mut self.learner, state_hash);
        ModelReport { state_hash, test, out_of_range: self.learner.is_out_of_range() }
    }
}

#[cfg(test)]
mod tests {
    use rumormill::base::id::{NodeId, Round, Slot};
    use rumormill::model::objective::TableModel;
    use rumormill::subspace::projected_gradient::Gradient;

    use super::*;

    #[test]
    fn a_thread_that_cannot_compute_says_why_it_ended() {
        let dataset = Arc::new(rumormill::data::digits::dataset(1));
        // The minibatches have rows that do not exist.
        let population = 1000 * dataset.train.rows();
        let objective: Arc<dyn Objective> = Arc::new(TableModel::mlp(dataset, &[], 0.0));
        let base = State::from_base(objective.tensors(), objective.base(1)).unwrap();
        let task = Task { objective, rows: None, population, base, threads: 1 };
        let (mut trainer, mut results) = Trainer::start(task, &Manifest::template(), None);
        let (gradient, slots) = (Gradient::Backprop, [Slot(3)].into());
        let owner = NodeId([2; 32]);
        let assignment =
            Assignment { round: Round(9), slots, owner, rows: gradient, gradient, path: None };
        trainer.measure(assignment.clone());
        assert!(results.blocking_recv().is_none());
        // The thread has ended; nothing takes this.
        trainer.measure(assignment);
        let failure = trainer.failure();
        // The text comes from ndarray, and depends on how that was built.
        let unsaid = ["", "its thread has ended", "no reason was given"];
        assert!(!unsaid.contains(&&*failure), "{failure}");
    }
}
