//! The trainer: a thread that holds the model and measures projected gradients.
//!
//! It executes commands in order. So an assignment is measured with exactly the changes that were applied before it. Computing
//! never blocks the network, because results come back through a channel. With overlap, it takes steps while it has no command.

use std::sync::mpsc::TryRecvError;
use std::sync::{Arc, Once};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rumormill::fault::own::Sight;
use rumormill::learner::script::{ScriptEvent, ScriptLearner};
use rumormill::learner::{Change, Learner, Replica, Task};
use rumormill::model::objective::{Evaluation, Objective, Split};
use rumormill::model::params::State;
use rumormill::run::manifest::{BlackBox, Manifest};
use rumormill::sparse::job::{Job, LoopReport, Trained};
use rumormill::sparse::member::Member;
use rumormill::spsa::monna::job::JudgingJob;
use rumormill::spsa::monna::opinion::Opinions;
use rumormill::subspace::job::{Assignment, Trail};
use rumormill::subspace::learning_rate::Distance;
use tokio::sync::{mpsc, oneshot};
use tracing::{info, warn};

use crate::black_box::first_parameters;
use crate::daemon::compute::evaluation::FinalEvaluation;
use crate::daemon::compute::queue::{Inbox, Queue, queue};
use crate::daemon::compute::script::{Link, TimedLearner};
use crate::daemon::report::sample::Sample;
use crate::prepare::loss::is_run_of_a_loss;
use crate::prepare::prepared::EVALUATION_SHARE;
use crate::prepare::task::{LearnerKind, TrainingTask};

/// Maximum number of waiting results. One measurement is under way at a time.
const RESULTS_MAX: usize = 4;

/// Maximum number of changes per call. While a node catches up, many lists of changes wait. Together they cost less.
const CHANGES_MAX: usize = 64;

/// The page shows this number of a black box's parameters.
const SHOWN_MAX: usize = 100;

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
    /// This member's opinions of the others ([`Learner::judge`]).
    Judged(Opinions),
}

/// A report on the present model.
#[derive(Clone, Debug)]
pub struct ModelReport {
    /// BLAKE3 of layout and parameters.
    pub state_hash: [u8; 32],
    /// Quality on the held-out rows.
    pub test: Evaluation,
    /// Those that were evaluated, unless these are all.
    pub sample: Option<Sample>,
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
    /// Those that were evaluated, unless these are all.
    pub sample: Option<Sample>,
    /// How long the measurement took, without waiting for other nodes of the process.
    pub took: Duration,
    /// The names and the values of a black box's first parameters.
    pub parameters: Vec<(String, String)>,
}

/// How a node works for the run. Injected faults replace it.
pub trait Measurement: Send {
    /// See [`Learner::measure`].
    fn measure(&mut self, learner: &mut Learner, assignment: &Assignment) -> Vec<f64>;
    /// Takes what the node sees of the run now.
    fn observe(&mut self, sight: Sight);
    /// See [`Learner::judge`].
    fn judge(&mut self, learner: &mut Learner, job: &JudgingJob) -> Opinions;
    /// See [`Learner::train`].
    fn train(&mut self, learner: &mut Learner, job: &Job) -> Trained;
    /// See [`Learner::train_ahead`].
    fn train_ahead(&mut self, learner: &mut Learner) -> bool;
    /// Changes the result of a round, after the node or its script has trained.
    fn forge(&mut self, member: &Member, job: &Job, trained: &mut Trained);
}

/// Gets the model of a report, and its quality on the held-out rows.
pub type Keep = Box<dyn FnOnce(&State, &Evaluation) + Send>;

enum TrainerJob {
    Apply(Vec<Change>),
    Add(Box<State>),
    Replace(Box<State>),
    Show(Vec<Change>, Box<dyn FnOnce(&State) + Send>),
    Train(Job),
    Script(ScriptEvent),
    Compute(Computation),
    MeasureWith(Option<Box<dyn Measurement>>),
    Observe(Sight),
    Report(oneshot::Sender<ModelReport>, Option<Keep>),
    Quality(oneshot::Sender<Quality>),
}

/// Work that needs an objective. Runs with scripts have none of it.
enum Computation {
    Measure(Assignment),
    Trail(Trail),
    Repeat(Assignment),
    Judge(JudgingJob),
    Distance,
    Validate(Vec<Change>),
    Rows(Arc<Vec<u32>>),
}

/// A handle to the trainer's thread. Dropping it ends the thread.
pub struct Trainer {
    commands: Option<Queue<TrainerJob>>,
    thread: Option<JoinHandle<()>>,
    kind: LearnerKind,
}

impl Trainer {
    /// Starts the thread. The receiver gives the results in the order of the requests.
    pub fn start(task: TrainingTask, manifest: &Manifest) -> (Trainer, mpsc::Receiver<Measured>) {
        let (manifest, kind, threads) = (manifest.clone(), task.learner.clone(), task.threads);
        let (commands, inbox) = queue();
        let (results, outbox) = mpsc::channel(RESULTS_MAX);
        let work = move || TrainerThread::new(task, &manifest).work(&inbox, &results);
        let thread = std::thread::Builder::new()
            .name("trainer".into())
            .spawn(move || within(threads, work))
            .expect("the system can start a thread");
        (Trainer { commands: Some(commands), thread: Some(thread), kind }, outbox)
    }

    /// Changes the agreed model.
    pub fn apply(&self, changes: Vec<Change>) {
        self.send(TrainerJob::Apply(changes));
    }

    /// Asks for the projected gradients of an assignment.
    pub fn measure(&self, assignment: Assignment) {
        self.send(TrainerJob::Compute(Computation::Measure(assignment)));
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
        self.send(TrainerJob::Compute(Computation::Trail(trail)));
    }

    /// Asks for the projected gradients of an assignment at the trailing model. They are true even if the node lies.
    pub fn repeat(&self, assignment: Assignment) {
        self.send(TrainerJob::Compute(Computation::Repeat(assignment)));
    }

    /// Asks for probes along the momenta of members.
    pub fn judge(&self, job: JudgingJob) {
        self.send(TrainerJob::Compute(Computation::Judge(job)));
    }

    /// Asks for the model's distance from the base model.
    pub fn distance(&self) {
        self.send(TrainerJob::Compute(Computation::Distance));
    }

    /// Asks for the validation loss after the changes in `taken_back`.
    pub fn validate(&self, taken_back: Vec<Change>) {
        self.send(TrainerJob::Compute(Computation::Validate(taken_back)));
    }

    /// From now on, minibatches are drawn from these rows.
    pub fn set_rows(&self, rows: Arc<Vec<u32>>) {
        self.send(TrainerJob::Compute(Computation::Rows(rows)));
    }

    /// See [`Measurement::observe`].
    pub fn observe(&self, sight: Sight) {
        self.send(TrainerJob::Observe(sight));
    }

    /// From now on, measures the node's own projected gradients in another way, or with `None` in the usual one.
    pub fn measure_with(&self, measurement: Option<Box<dyn Measurement>>) {
        self.send(TrainerJob::MeasureWith(measurement));
    }

    /// The model on its data, unless a script trains it.
    pub fn objective(&self) -> Option<Arc<dyn Objective>> {
        match &self.kind {
            LearnerKind::Objective(objective) => Some(Arc::clone(objective)),
            _ => None,
        }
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

    /// Whether its learner can compute nothing any more. The thread still holds the model then.
    pub fn has_failed(&self) -> bool {
        self.kind.failure().is_some()
    }

    /// Whether its objective has failed, so that its results say nothing about the model.
    pub(crate) fn has_void_results(&self) -> bool {
        matches!(self.kind, LearnerKind::Objective(_)) && self.has_failed()
    }

    /// Why the thread has ended. It ends by itself only if it cannot compute something.
    pub fn failure(&mut self) -> String {
        self.commands = None;
        let ended = self.thread.take().map(JoinHandle::join);
        let Some(Err(payload)) = ended else { return "its thread has ended".into() };
        crate::error::panic_message(&*payload)
    }

    /// Whether so many commands wait that the node should take no further rounds from its peers.
    pub(crate) fn is_behind(&self) -> bool {
        self.commands.as_ref().is_some_and(Queue::is_long)
    }

    /// Sends a command. If the queue is full, as during a replay of the log, this waits. The thread
    /// never waits for the sender, because its results fit their channel.
    fn send(&self, command: TrainerJob) {
        if let Some(commands) = &self.commands {
            commands.send(command);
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

/// What holds the model, and trains it.
enum AnyLearner {
    Computing(Box<Learner>, FinalEvaluation),
    Script(Box<TimedLearner>),
}

struct TrainerThread {
    learner: AnyLearner,
    measurement: Option<Box<dyn Measurement>>,
    /// Whether the members find the learning rate, instead of the user.
    finds_learning_rate: bool,
    /// With overlap: how long the learner's steps have taken since its last cut.
    stepping: Option<Duration>,
    has_measured_quality: bool,
    black_box: Option<BlackBox>,
}

/// The user is told once that steps are too long, and not by every node of the process.
static SHORTENED: Once = Once::new();

impl TrainerThread {
    fn new(task: TrainingTask, manifest: &Manifest) -> TrainerThread {
        let TrainingTask { base, learner, population, threads, held_out_stride } = task;
        let learner = match learner {
            LearnerKind::Objective(objective) => {
                let share = |limit_s| Duration::from_secs_f64(EVALUATION_SHARE * limit_s);
                let judge = FinalEvaluation {
                    objective: Arc::downgrade(&objective),
                    limit: manifest.time_limit_s().map(share),
                    stride: held_out_stride,
                    is_shared: !manifest.has_own_rows() && !is_run_of_a_loss(manifest),
                };
                let task = Task { objective, rows: None, population, base, threads };
                AnyLearner::Computing(Box::new(Learner::new(task, manifest)), judge)
            }
            LearnerKind::Script(session) => {
                let session = session.expect("a node starts only with its script");
                let learner = ScriptLearner::new(Link(session), base, threads, manifest);
                AnyLearner::Script(Box::new(TimedLearner { learner, busy: Duration::ZERO }))
            }
        };
        TrainerThread {
            has_measured_quality: false,
            black_box: manifest.black_box.clone(),
            learner,
            measurement: None,
            finds_learning_rate: manifest.subspace.step_auto,
            stepping: manifest.has_overlap().then_some(Duration::ZERO),
        }
    }

    fn work(mut self, inbox: &Inbox<TrainerJob>, results: &mpsc::Sender<Measured>) {
        let mut next = None;
        while let Some(mut job) = next.take().or_else(|| self.next_job(inbox)) {
            while let TrainerJob::Apply(changes) = &mut job
                && next.is_none()
                && changes.len() < CHANGES_MAX
            {
                match inbox.try_recv() {
                    Ok(TrainerJob::Apply(more)) => changes.extend(more),
                    Ok(other) => next = Some(other),
                    Err(_) => break,
                }
            }
            let Some(measured) = self.run(job) else { continue };
            if let AnyLearner::Script(script) = &mut self.learner {
                next = script.learner.take_next().map(TrainerJob::Train);
            }
            if results.blocking_send(measured).is_err() {
                return;
            }
        }
    }

    /// Trains ahead until a job comes. `None` if no more can.
    fn next_job(&mut self, inbox: &Inbox<TrainerJob>) -> Option<TrainerJob> {
        while let (AnyLearner::Computing(learner, _), Some(stepping)) =
            (&mut self.learner, &mut self.stepping)
        {
            match inbox.try_recv() {
                Err(TryRecvError::Empty) => {}
                received => return received.ok(),
            }
            let began = Instant::now();
            let has_stepped = match &mut self.measurement {
                Some(other) => other.train_ahead(learner),
                None => learner.train_ahead(None),
            };
            if !has_stepped {
                break;
            }
            *stepping += began.elapsed();
        }
        inbox.recv()
    }

    fn replica(&mut self) -> &mut dyn Replica {
        match &mut self.learner {
            AnyLearner::Computing(learner, _) => &mut **learner,
            AnyLearner::Script(script) => &mut script.learner,
        }
    }

    /// Does a job, and returns its result for the protocol if it has one.
    fn run(&mut self, job: TrainerJob) -> Option<Measured> {
        match job {
            TrainerJob::Apply(changes) => {
                let began = Instant::now();
                self.replica().apply(&changes);
                if let AnyLearner::Script(script) = &mut self.learner {
                    script.busy = began.elapsed();
                }
            }
            TrainerJob::Add(beyond) => self.replica().add(&beyond),
            TrainerJob::Replace(state) => self.replica().replace(*state),
            TrainerJob::Show(taken_back, look) => self.replica().show(&taken_back, look),
            TrainerJob::Train(job) => return self.train(&job).map(|own| self.forged(&job, own)),
            TrainerJob::Script(event) => {
                let AnyLearner::Script(script) = &mut self.learner else { return None };
                return script.handle(event).map(|(job, trained)| self.forged(&job, trained));
            }
            TrainerJob::Compute(computation) => return self.compute(computation),
            TrainerJob::MeasureWith(measurement) => self.measurement = measurement,
            TrainerJob::Observe(sight) => self.measurement.as_mut()?.observe(sight),
            TrainerJob::Report(reply, keep) => {
                let report = self.report();
                keep.into_iter().for_each(|keep| keep(self.replica().state(), &report.test));
                let _ = reply.send(report);
            }
            TrainerJob::Quality(reply) => _ = reply.send(self.quality()),
        }
        None
    }

    fn compute(&mut self, computation: Computation) -> Option<Measured> {
        let AnyLearner::Computing(learner, _) = &mut self.learner else { return None };
        match computation {
            Computation::Measure(assignment) => {
                let grads = match &mut self.measurement {
                    None => learner.measure(&assignment),
                    Some(other) => other.measure(learner, &assignment),
                };
                if learner.shortened() < 1.0 {
                    SHORTENED.call_once(|| match self.finds_learning_rate {
                        true => info!("the loss rose, so local steps were shortened"),
                        false => warn!("the loss rose, so local steps were shortened; a smaller --step avoids this"),
                    });
                }
                return Some(Measured::Gradients(assignment, grads));
            }
            Computation::Repeat(assignment) => {
                let grads = learner.repeat(&assignment);
                return Some(Measured::Gradients(assignment, grads));
            }
            Computation::Judge(job) => {
                return Some(Measured::Judged(match &mut self.measurement {
                    None => learner.judge(&job),
                    Some(other) => other.judge(learner, &job),
                }));
            }
            Computation::Distance => return Some(Measured::Distance(learner.distance())),
            Computation::Validate(taken_back) => {
                return Some(Measured::Validated(learner.validate(&taken_back)));
            }
            Computation::Trail(trail) => learner.trail(&trail),
            Computation::Rows(rows) => learner.set_rows(rows),
        }
        None
    }

    /// Trains a round. `None` if a script does that, and has not answered yet.
    fn train(&mut self, job: &Job) -> Option<Trained> {
        let began = Instant::now();
        let trained = match (&mut self.learner, &mut self.measurement) {
            (AnyLearner::Script(script), _) => return script.train(job.clone()),
            (AnyLearner::Computing(learner, _), Some(other)) => other.train(learner, job),
            (AnyLearner::Computing(learner, _), None) => learner.train(job, None),
        };
        let stepping = self
            .stepping
            .as_mut()
            .filter(|_| !job.resends)
            .map(|before| std::mem::take(before) + began.elapsed());
        let own_loop =
            stepping.map(|all| LoopReport { seconds: all.as_secs_f64(), ..LoopReport::default() });
        Some(Trained { own_loop, ..trained })
    }

    fn forged(&mut self, job: &Job, mut trained: Trained) -> Measured {
        let member = match &self.learner {
            AnyLearner::Computing(learner, _) => learner.member(),
            AnyLearner::Script(script) => Some(script.learner.member()),
        };
        if let Some((other, member)) = self.measurement.as_mut().zip(member) {
            other.forge(member, job, &mut trained);
        }
        Measured::Trained(trained)
    }

    fn quality(&mut self) -> Quality {
        match &mut self.learner {
            AnyLearner::Computing(learner, _) => {
                learner.waited();
                let is_first = !std::mem::replace(&mut self.has_measured_quality, true);
                // A model that keeps its rows' hidden states will not need this time again.
                let fills_cache = is_first && learner.objective().batched_probes().is_some();
                let started = Instant::now();
                let (train_loss, test) = (learner.train_loss(), learner.quality(Split::Sample));
                let took = started.elapsed().saturating_sub(learner.waited());
                let took = if fills_cache { Duration::ZERO } else { took };
                let shown = |settings| first_parameters(learner.state(), settings, SHOWN_MAX);
                let parameters = self.black_box.as_ref().map(shown).unwrap_or_default();
                let sample = Sample::new(&test, learner.objective());
                Quality { train_loss, test, sample, took, parameters }
            }
            AnyLearner::Script(script) => {
                let test = script.learner.evaluation();
                Quality {
                    train_loss: test.loss,
                    test,
                    sample: None,
                    took: Duration::ZERO,
                    parameters: Vec::new(),
                }
            }
        }
    }

    fn report(&mut self) -> ModelReport {
        let state = self.replica().state();
        let (state_hash, out_of_range) = (state.hash(), state.is_out_of_range());
        let (test, sample) = match &mut self.learner {
            AnyLearner::Computing(learner, judge) => {
                let test = judge.judge(learner, state_hash);
                let sample = Sample::new(&test, learner.objective());
                (test, sample)
            }
            AnyLearner::Script(script) => (script.learner.evaluation(), None),
        };
        ModelReport { state_hash, test, sample, out_of_range }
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
        let task = TrainingTask {
            base,
            learner: LearnerKind::Objective(objective),
            population,
            threads: 1,
            held_out_stride: 1,
        };
        let (mut trainer, mut results) = Trainer::start(task, &Manifest::template());
        let (gradient, slots) = (Gradient::Backprop, [Slot(3)].into());
        let owner = NodeId([2; 32]);
        let assignment = Assignment {
            round: Round(9),
            slots,
            owner,
            rows: gradient,
            gradient,
            path: None,
            probes: None,
            spsa_rows: None,
            row_holders: None,
        };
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
