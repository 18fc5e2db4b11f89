//! Members with a loop of their own, as people's scripts have it: own schedule, own optimizer, and buffers. Some of them err or lie.
//!
//! Their nodes have the daemon's [`ScriptLearner`], and their `process`es keep a real script's timing.

pub(crate) mod backups;
pub(crate) mod process;

use std::collections::{BTreeMap, BTreeSet};

use rumormill::base::id::Height;
use rumormill::base::sample::KeyedRng;
use rumormill::base::time::Time;
use rumormill::consensus::blob::{Blob, BlobId};
use rumormill::learner::script::{ScriptEvent, ScriptLearner};
use rumormill::learner::{Change, Replica};
use rumormill::model::params::State;
use rumormill::protocol::Input;
use rumormill::run::manifest::Manifest;
use rumormill::sparse::job::{Job, Trained};
use rumormill::sparse::judge::COMPARED_MIN;
use rumormill::sparse::orthogonal;
use rumormill::sparse::own_loop::write_agreed;
use rumormill::sparse::ratings::Ratings;
use rumormill::sparse::update::Update;
use rumormill::subspace::job::Assignment;
use rumormill::subspace::learning_rate::Distance;
use serde::Serialize;

use super::clusters::{self, Adam, BUFFERS, Clusters, Rows};
use super::network::{ScriptAnswer, ScriptCall, Trainer};
use process::{Pipe, Process, TrainingLoop};

/// What is wrong with a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Defect {
    /// Its learning rate is 100 times too high.
    Rate,
    /// It writes nonsense to its buffers.
    Buffers,
    /// It counts steps, and computes nothing.
    Idle,
    /// Of C classes, it labels class c as C − 1 − c.
    Flip,
    /// It adds noise to its weights, and writes nonsense to its buffers.
    Noise,
    /// It takes its steps in the opposite direction.
    Reverse,
    /// It marks an eighth of its rows, and gives them one label.
    Backdoor,
    /// It reverses every second number in its records of the last fragment, and is honest in the others.
    OneFragment,
    /// It only follows the run.
    Silent,
}

/// What a member's script does.
#[derive(Clone, Debug, Default)]
pub struct Conduct {
    /// Its defect, if it has one.
    pub defect: Option<Defect>,
    /// The step of the run from which on it has it.
    pub since: u64,
    /// It claims this number of steps, whatever it has taken. That falsifies its times, too.
    pub claimed_steps: Option<u16>,
    /// Whether it gives all others the worst rating.
    pub slanders: bool,
    /// The steps before which it evaluates, each with the seconds that this takes.
    pub evaluations: Vec<(u64, f64)>,
}

/// What a member's scripts have done. One that is killed begins anew.
#[derive(Default)]
pub struct Log {
    /// When each step has ended.
    pub steps_at: Vec<Time>,
    /// The steps of the last script, and when its first one has ended.
    pub done: u64,
    /// See [`Log::done`].
    pub began: Time,
    /// When it has kept its model, and the values of that.
    pub saved: Option<(Time, Vec<f32>)>,
}

/// A user's loop.
struct Script {
    conduct: Conduct,
    /// Its defect in the present round.
    defect: Option<Defect>,
    /// The length of its schedule. Bad scripts never end, but begin it again.
    steps: u64,
    /// Its weights and buffers.
    values: Vec<f32>,
    optimizer: Adam,
    /// The sum of its last steps in the hidden layer's matrix. It is empty unless it orthogonalizes them.
    sum: Vec<f32>,
    rng: KeyedRng,
    log: Log,
}

/// A script with its task, and the time of its steps.
struct Running<'a>(&'a mut Script, &'a Clusters, Time);

/// A script, and its node's side.
struct Member {
    script: Script,
    process: Process,
    learner: ScriptLearner<Pipe>,
    /// The model with which its node's log begins, and whether the node skips to it now, while the script runs on.
    base: State,
    skips: bool,
}

/// A script for every node.
pub struct Scripts {
    pub(crate) task: Clusters,
    manifest: Manifest,
    members: Vec<Member>,
    /// Checkpoints, by their number of heights.
    kept: BTreeMap<u64, State>,
    /// Whether scripts have their defects yet. They may wait until the run has enough members to tolerate them.
    pub are_loose: bool,
    /// The records of scripts with a defect.
    false_records: BTreeSet<[u8; 32]>,
    /// The number of rounds in which such records were not outvoted, while an honest script ran.
    pub unbounded_rounds: u64,
    /// The number of such records that have counted.
    believed: usize,
}

impl Scripts {
    /// Scripts of this number of steps, at the base model of a task.
    pub fn new(manifest: &Manifest, task: Clusters, steps: u64, conducts: &[Conduct]) -> Scripts {
        let member = |(node, conduct): (u64, &Conduct)| {
            let rng = KeyedRng::from_seed("rumormill v21 scripts", manifest.seed, node);
            let mut script = Script::new(conduct.clone(), &task, steps, rng);
            if manifest.orthogonalizes() {
                script.sum = vec![0.0; task.matrix().0 * task.matrix().1];
            }
            Member {
                script,
                process: Process::default(),
                learner: learner(manifest, &task.base),
                base: task.base.clone(),
                skips: false,
            }
        };
        let members = (0..).zip(conducts).map(member).collect();
        let (manifest, false_records) = (manifest.clone(), BTreeSet::new());
        Scripts {
            task,
            manifest,
            members,
            kept: BTreeMap::new(),
            are_loose: true,
            false_records,
            unbounded_rounds: 0,
            believed: 0,
        }
    }

    /// The accuracy of a script without friends: the mean of three draws of minibatches.
    pub fn alone(task: &Clusters, steps: u64) -> f64 {
        let accuracy = |draw| {
            let mut script = Script::new(
                Conduct::default(),
                task,
                steps,
                KeyedRng::from_seed("rumormill v22 alone", 0, draw),
            );
            (0..steps).for_each(|_| Running(&mut script, task, Time::ZERO).step(Time::ZERO));
            task.score(&script.values).0
        };
        (0..3).map(accuracy).sum::<f64>() / 3.0
    }

    /// What a node's scripts have done.
    pub fn log(&self, node: usize) -> &Log {
        &self.members[node].script.log
    }

    fn honest(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|own| own.script.conduct.defect.is_none())
    }

    /// The part of the false records that has counted.
    pub fn believed(&self) -> f64 {
        self.believed as f64 / self.false_records.len().max(1) as f64
    }

    /// Whether all honest scripts have taken their steps.
    pub fn have_ended(&self) -> bool {
        self.honest().all(|own| own.script.log.saved.is_some())
    }

    /// Of the models with which honest scripts end: the lowest accuracy, and the highest part of marked rows that get the backdoor's label.
    pub fn worst(&self) -> (f64, f64) {
        let kept = |own: &Member| {
            own.script
                .log
                .saved
                .clone()
                .map_or_else(|| values(own.learner.state()), |saved| saved.1)
        };
        let mut models = Vec::from_iter(self.honest().map(kept));
        models.dedup();
        let scores = models.iter().map(|model| self.task.score(model));
        scores.fold((1.0, 0.0), |worst, own| (own.0.min(worst.0), own.1.max(worst.1)))
    }

    /// Whether a false record is far longer than every honest one, or liars are no minority of an update's references.
    fn is_unbounded(&self, update: &Update) -> bool {
        // Empty records are all alike, whoever has sent them.
        if update.records.iter().all(|(_, weight)| !weight.counts()) {
            return false;
        }
        let is_false = |id: BlobId| self.false_records.contains(&id.root);
        let norms = update.norms(&self.task.base.layout().sizes());
        let records = update.records.iter().zip(norms);
        let (lies, truths): (Vec<_>, Vec<_>) =
            records.partition(|((record, _), _)| is_false(record.id()));
        // A slow member's record stands for a longer one. Accidents have more leeway than lies.
        let are_accidents = self.members.len() < COMPARED_MIN;
        let leeway = if are_accidents { 9.0 } else { 4.0 };
        let longest = truths.iter().map(|(_, norm)| leeway * norm).fold(0.0, f64::max);
        let references = update.records.iter().take(update.references);
        let false_references = references.filter(|(record, _)| is_false(record.id())).count();
        (!are_accidents && false_references > 0 && 2 * false_references >= update.references)
            || lies.iter().any(|((_, weight), norm)| {
                weight.counts() && f64::from(weight.clip) * norm > longest
            })
    }

    /// Lets a bad member falsify the result of its job.
    fn forged(&mut self, node: usize, job: &Job, mut trained: Trained) -> Input {
        let Member { script, learner, .. } = &self.members[node];
        if let Some(record) = trained
            .record
            .as_mut()
            .filter(|_| script.defect == Some(Defect::OneFragment) && job.plan.fragment.is_last())
        {
            let member = learner.member();
            let values = member.residual(job.plan.fragment).iter().zip([-1.0, 1.0].iter().cycle());
            let reversed = Vec::from_iter(values.map(|(value, sign)| value * sign));
            let bytes = member.codec(job).encode(&reversed).expect("as large as the true ones");
            *record = Blob::new(job.round.0, [&bytes, &record.bytes()[bytes.len()..]].concat());
        } else if matches!(script.defect, None | Some(Defect::OneFragment | Defect::Silent)) {
            return Input::Trained(trained);
        }
        self.false_records.extend(trained.record.as_ref().map(|record| record.id().root));
        trained.steps = script.conduct.claimed_steps.unwrap_or(trained.steps);
        if script.conduct.slanders {
            trained.ratings = Ratings::new(job.rated.iter().map(|_| Some(-1.0)));
        }
        Input::Trained(trained)
    }

    /// Does what the daemon does with an event of its script.
    fn pass_on(&mut self, node: usize, event: ScriptEvent, answer: &mut ScriptAnswer) {
        answer.has_left |= matches!(event, ScriptEvent::Left);
        answer.inputs.extend(event.progress().map(Input::Progress));
        if let Some((job, trained)) = self.members[node].learner.handle(event) {
            answer.inputs.push(self.forged(node, &job, trained));
            if let Some(next) = self.members[node].learner.take_next() {
                self.hand_out(node, &next, answer);
            }
        }
    }

    fn hand_out(&mut self, node: usize, job: &Job, answer: &mut ScriptAnswer) {
        let Member { script, learner, .. } = &mut self.members[node];
        script.defect = script
            .conduct
            .defect
            .filter(|_| self.are_loose && job.plan.first_step >= script.conduct.since);
        if let Some(trained) = learner.train(job.clone()) {
            answer.inputs.push(self.forged(node, job, trained));
        }
    }
}

/// The node's side of a script that has just started.
pub(crate) fn learner(manifest: &Manifest, base: &State) -> ScriptLearner<Pipe> {
    ScriptLearner::new(Pipe::new(base.layout().dim()), base.clone(), 1, manifest)
}

/// All parameters and buffers of a model.
pub(crate) fn values(model: &State) -> Vec<f32> {
    let mut values = vec![0.0; model.layout().dim()];
    let Ok(()) = write_agreed(model, 0, &mut values);
    values
}

impl Script {
    fn new(conduct: Conduct, task: &Clusters, steps: u64, rng: KeyedRng) -> Script {
        Script {
            conduct,
            defect: None,
            steps,
            values: values(&task.base),
            optimizer: Adam::default(),
            sum: Vec::new(),
            rng,
            log: Log::default(),
        }
    }
}

impl TrainingLoop for Running<'_> {
    fn values(&mut self) -> &mut [f32] {
        &mut self.0.values
    }

    fn next_step_time(&mut self) -> Time {
        let evaluations =
            self.0.conduct.evaluations.iter().filter(|(step, _)| *step == self.0.log.done);
        self.2 + Time::from_secs_f64(evaluations.map(|(_, seconds)| seconds).sum::<f64>().abs())
    }

    fn step(&mut self, now: Time) {
        let Running(Script { defect, steps, values, optimizer, sum, rng, log, .. }, task, _) = self;
        let rows = match defect {
            Some(Defect::Flip) => Rows::Flipped,
            Some(Defect::Backdoor) => Rows::Poisoned,
            _ => Rows::True,
        };
        let factor = match defect {
            Some(Defect::Rate) => 100.0,
            Some(Defect::Reverse) => -1.0,
            _ => 1.0,
        };
        if *defect != Some(Defect::Idle) {
            let schedule = 0.5
                + 0.5 * (std::f32::consts::PI * (log.done % *steps) as f32 / *steps as f32).cos();
            let gradient = task.gradient(values, rows, rng);
            sum.iter_mut().zip(&*values).for_each(|(sum, value)| *sum -= value);
            optimizer.step(values, &gradient, task.size.learning_rate * schedule * factor);
            sum.iter_mut().zip(&*values).for_each(|(sum, value)| *sum += value);
            if !sum.is_empty() && (log.done + 1).is_multiple_of(orthogonal::STEPS) {
                let change = orthogonal::correction(task.matrix(), sum, &gradient[..sum.len()]);
                values.iter_mut().zip(&change).for_each(|(value, change)| *value += change);
                sum.fill(0.0);
            }
        }
        let (parameters, buffers) = values.split_at_mut(task.base.layout().dim() - BUFFERS);
        if *defect == Some(Defect::Noise) {
            parameters.iter_mut().for_each(|value| *value += 0.5 * clusters::normal(rng));
        }
        if matches!(defect, Some(Defect::Noise | Defect::Buffers)) {
            buffers.fill(1e3);
        }
        (log.began, log.done) = (if log.done == 0 { now } else { log.began }, log.done + 1);
        log.steps_at.push(now);
    }

    fn progress(&self) -> (u64, Option<u64>) {
        let Script { conduct, steps, log, .. } = &*self.0;
        (log.done, conduct.defect.is_none().then(|| steps - log.done))
    }

    fn save(&mut self, now: Time) {
        self.0.log.saved = Some((now, self.0.values.clone()));
    }
}

impl Trainer for Scripts {
    fn apply(&mut self, node: usize, changes: &[Change]) {
        let is_running =
            |own: &Member| own.script.conduct.defect.is_none() && own.script.log.saved.is_none();
        let is_watched = self.members.iter().position(is_running) == Some(node)
            && !self.false_records.is_empty();
        for change in changes.iter().filter(|_| is_watched) {
            if let Change::Sparse { update, .. } = change {
                self.unbounded_rounds += u64::from(self.is_unbounded(update));
                let counted = update.records.iter().filter(|(_, weight)| weight.counts());
                self.believed += counted
                    .filter(|(record, _)| self.false_records.contains(&record.id().root))
                    .count();
            }
        }
        self.members[node].learner.apply(changes);
    }

    fn run_script(
        &mut self,
        node: usize,
        call: ScriptCall,
        step_time: Time,
        now: Time,
    ) -> ScriptAnswer {
        let (mut answer, Member { process, .. }) =
            (ScriptAnswer::default(), &mut self.members[node]);
        match call {
            ScriptCall::Train(job) => self.hand_out(node, &job, &mut answer),
            ScriptCall::Event(event) => self.pass_on(node, event, &mut answer),
            ScriptCall::Pause(length) => process.paused_until = now + length,
            ScriptCall::Kill if process.kill() => {
                self.pass_on(node, ScriptEvent::Left, &mut answer)
            }
            ScriptCall::Kill | ScriptCall::Wake => {}
        }
        loop {
            let Member { script, process, learner, .. } = &mut self.members[node];
            match process.run(&mut Running(script, &self.task, step_time), &mut learner.link, now) {
                Some(event) => self.pass_on(node, event, &mut answer),
                None => return ScriptAnswer { due: process.due(now), ..answer },
            }
        }
    }

    fn reset(&mut self, node: usize) {
        let own = &mut self.members[node];
        if std::mem::take(&mut own.skips) {
            return own.learner.replace(own.base.clone());
        }
        (own.process, own.learner) = (Process::default(), learner(&self.manifest, &own.base));
        (own.script.optimizer, own.script.log.done) = (Adam::default(), 0);
        own.script.sum.fill(0.0);
        if own.script.conduct.defect == Some(Defect::Silent) {
            own.process.kill();
            own.learner.handle(ScriptEvent::Left);
        }
    }

    fn keep(&mut self, certified: Height, node: usize, taken_back: &[Change]) {
        let kept = &mut self.kept;
        self.members[node]
            .learner
            .show(taken_back, Box::new(|model| _ = kept.insert(certified.0, model.clone())));
    }

    fn begin(&mut self, node: usize, certified: Height) -> bool {
        let own = &mut self.members[node];
        own.skips = self.kept.get(&certified.0).map(|model| own.base = model.clone()).is_some();
        own.skips
    }

    fn train(&mut self, _: usize, _: &Job) -> Trained {
        unreachable!("scripts take their own steps")
    }

    fn validate(&mut self, _: usize, _: &[Change]) -> Option<f64> {
        None
    }

    fn measure(&mut self, _: usize, _: &Assignment) -> Vec<f64> {
        unreachable!("scripts have the sparse method")
    }

    fn distance(&mut self, _: usize) -> Distance {
        unreachable!("scripts have the sparse method")
    }
}
