//! Scripts whose weights show how much training they have had: each step adds about the same amount to all of them.
//!
//! So a check for lost work need not trust anybody's count of steps.

use std::collections::BTreeMap;

use rumormill::base::id::Height;
use rumormill::base::sample::KeyedRng;
use rumormill::base::time::Time;
use rumormill::learner::script::{Backup, Restart, ScriptEvent, ScriptLearner};
use rumormill::learner::{Change, Replica};
use rumormill::model::params::{State, TensorSpec};
use rumormill::protocol::{Input, Protocol};
use rumormill::run::manifest::Manifest;
use rumormill::sparse::job::{Job, Trained};
use rumormill::subspace::job::Assignment;
use rumormill::subspace::learning_rate::Distance;
use rumormill_supervisor::ScriptPhase;

use crate::network::{ScriptAnswer, ScriptCall, Trainer};
use crate::scripts::backups::{Backups, Files};
use crate::scripts::process::{Pipe, Process, TrainingLoop};
use crate::scripts::{learner, values};

const PARAMETERS: usize = 256;

/// What a step adds to a weight, in the mean.
const STEP: f32 = 1e-3;

/// A script with checkpoints writes one after each such number of steps.
const CHECKPOINT_STEPS: u64 = 50;

/// The first weights. Their signs alternate, so their mean is zero.
pub(super) fn base() -> State {
    let first = (0..PARAMETERS).map(|at| if at % 2 == 0 { 0.1 } else { -0.1 }).collect();
    let base = State::from_base(vec![TensorSpec::new("w", &[PARAMETERS])], first);
    base.expect("all numbers are finite").widened()
}

/// The number of steps that these weights are worth.
fn worth(values: &[f32]) -> f32 {
    values.iter().sum::<f32>() / (PARAMETERS as f32 * STEP)
}

/// The steps of all certified rounds.
pub(super) fn run_step(protocol: &Protocol) -> u64 {
    protocol.state().last_plan().map_or(0, |plan| plan.first_step + u64::from(plan.steps))
}

/// A user's loop, and the files that it writes.
pub(super) struct Script {
    steps: u64,
    step_time: Time,
    writes_checkpoints: bool,
    /// How far a step of a weight can be from the mean step, in such steps.
    noise: f32,
    values: Vec<f32>,
    /// The steps of its loop so far, and those of all its starts.
    done: u64,
    taken: u64,
    rng: KeyedRng,
    checkpoint: Option<(u64, Vec<f32>)>,
    model: Option<Vec<f32>>,
}

impl Script {
    pub(super) fn new(
        steps: u64,
        step_time: Time,
        writes_checkpoints: bool,
        noise: f32,
        rng: KeyedRng,
    ) -> Script {
        let values = values(&base());
        Script {
            steps,
            step_time,
            writes_checkpoints,
            noise,
            values,
            done: 0,
            taken: 0,
            rng,
            checkpoint: None,
            model: None,
        }
    }
}

impl TrainingLoop for Script {
    fn values(&mut self) -> &mut [f32] {
        &mut self.values
    }

    fn next_step_time(&mut self) -> Time {
        self.step_time
    }

    fn step(&mut self, _: Time) {
        for value in &mut self.values {
            *value += STEP * (1.0 + self.rng.symmetric(self.noise));
        }
        self.done += 1;
        self.taken += 1;
        if self.writes_checkpoints
            && self.done.is_multiple_of(CHECKPOINT_STEPS)
            && self.done < self.steps
        {
            self.checkpoint = Some((self.done, self.values.clone()));
        }
    }

    fn progress(&self) -> (u64, Option<u64>) {
        (self.done, Some(self.steps - self.done))
    }

    fn save(&mut self, _: Time) {
        self.model = Some(self.values.clone());
    }
}

/// A script, its node's side, and their data directory.
pub(super) struct Member {
    script: Script,
    pub(super) process: Process,
    learner: ScriptLearner<Pipe>,
    /// The model with which its node's log begins, and whether the node skips to it now.
    base: State,
    skips: bool,
    /// Whether its node has just been started.
    is_new: bool,
    /// The last step of its loop that the run has got, and the run's step at that time.
    stated: Option<(u64, u64)>,
}

impl Member {
    pub(super) fn phase(&self) -> ScriptPhase {
        self.process.phase(&self.learner.link)
    }

    /// Whether the script needs its node.
    pub(super) fn is_stuck(&self) -> bool {
        !self.process.is_gone() && !self.learner.link.has_finished
    }

    /// Lets a script that is being ended write its backup.
    pub(super) fn save_unsent(&mut self) {
        if !self.process.is_gone() {
            self.process.backups.at_end(&self.script.values);
        }
    }

    /// Notes the script's last certified statement, as the daemon does.
    pub(super) fn follow(&mut self, protocol: &Protocol) {
        let state = protocol.state();
        let progress = state.roster().origin(&protocol.id()).and_then(|me| state.progress(me));
        let done = progress.map_or(0, |progress| u64::from(progress.done));
        if done > 0 && self.stated.is_none_or(|(last, _)| last != done) {
            self.stated = Some((done, run_step(protocol)));
        }
    }

    /// The worth of the script's weights, while it trains with them.
    pub(super) fn worth_in_training(&self) -> Option<f32> {
        (self.phase() > ScriptPhase::Starting).then(|| worth(&self.script.values))
    }

    /// The worth of the agreed model at its node.
    pub(super) fn worth_of_run(&self) -> f32 {
        worth(&values(self.learner.state()))
    }

    /// The steps of all starts of its script.
    pub(super) fn steps_taken(&self) -> u64 {
        self.script.taken
    }

    /// The worth of the best backup, which a message has named or a restart would load.
    pub(super) fn worth_of_backups(&self) -> f32 {
        let files = self.process.backups.files.iter();
        let all = files.flat_map(|files| {
            files.of_run.values().chain(files.ahead.values()).chain(&files.replaced)
        });
        all.map(|values| worth(values)).fold(0.0, f32::max)
    }

    /// The worth of the best weights on its disk: the script's own files, its backups, and the agreed model.
    pub(super) fn worth_on_disk(&self) -> f32 {
        let Script { checkpoint, model, .. } = &self.script;
        let files = checkpoint.iter().map(|(_, values)| values).chain(model);
        let others = self.worth_of_backups().max(self.worth_of_run());
        files.map(|values| worth(values)).fold(others, f32::max)
    }

    pub(super) fn has_model(&self) -> bool {
        self.script.model.is_some()
    }

    /// Does what the daemon does with an event of its script.
    fn pass_on(&mut self, event: ScriptEvent, answer: &mut ScriptAnswer) {
        answer.has_left |= matches!(event, ScriptEvent::Left);
        answer.inputs.extend(event.progress().map(Input::Progress));
        if let Some((_, trained)) = self.learner.handle(event) {
            answer.inputs.push(Input::Trained(trained));
            let next = self.learner.take_next().and_then(|job| self.learner.train(job));
            answer.inputs.extend(next.map(Input::Trained));
        }
    }
}

/// A script for every node.
pub(super) struct Odometers {
    manifest: Manifest,
    pub(super) members: Vec<Member>,
    /// Checkpoints of the run, by their number of heights.
    kept: BTreeMap<u64, State>,
}

impl Odometers {
    pub(super) fn new(manifest: &Manifest, scripts: Vec<Script>, write_backups: bool) -> Odometers {
        let member = |script| {
            let mut process = Process::supervised(Backups::new(write_backups.then(Files::default)));
            process.kill();
            let learner = learner(manifest, &base());
            Member {
                script,
                process,
                learner,
                base: base(),
                skips: false,
                is_new: false,
                stated: None,
            }
        };
        let members = scripts.into_iter().map(member).collect();
        Odometers { manifest: manifest.clone(), members, kept: BTreeMap::new() }
    }
}

impl Trainer for Odometers {
    fn apply(&mut self, node: usize, changes: &[Change]) {
        self.members[node].learner.apply(changes);
    }

    fn run_script(&mut self, node: usize, call: ScriptCall, _: Time, now: Time) -> ScriptAnswer {
        let member = &mut self.members[node];
        let mut answer = ScriptAnswer::default();
        match call {
            ScriptCall::Train(job) => {
                answer.inputs.extend(member.learner.train(*job).map(Input::Trained));
            }
            ScriptCall::Event(event) => member.pass_on(event, &mut answer),
            ScriptCall::Kill if member.process.kill() => {
                member.pass_on(ScriptEvent::Left, &mut answer)
            }
            ScriptCall::Pause(_) | ScriptCall::Kill | ScriptCall::Wake => {}
        }
        while let Some(event) =
            member.process.run(&mut member.script, &mut member.learner.link, now)
        {
            member.pass_on(event, &mut answer);
        }
        ScriptAnswer { due: member.process.due(now), ..answer }
    }

    fn reset(&mut self, node: usize) {
        let member = &mut self.members[node];
        if std::mem::take(&mut member.skips) {
            return member.learner.replace(member.base.clone());
        }
        member.is_new = true;
        member.learner = learner(&self.manifest, &member.base);
        member.process = Process::supervised(Backups::new(member.process.backups.files.take()));
        let script = &mut member.script;
        (script.done, script.values) = script.checkpoint.clone().unwrap_or((0, values(&base())));
    }

    fn restored(&mut self, node: usize, protocol: &Protocol) {
        let member = &mut self.members[node];
        if !std::mem::take(&mut member.is_new) {
            return;
        }
        member.follow(protocol);
        let step = run_step(protocol);
        let files = member.process.backups.files.as_ref();
        let newest = files.and_then(|files| files.of_run.range(step + 1..).next_back());
        let restart = Restart {
            step: member.stated.map_or(step, |(_, run_step)| run_step),
            counted: member.stated.map(|(done, _)| done),
            resumed_at: member.script.done,
            backup: newest.map(|(step, values)| Backup { step: *step, values: values.clone() }),
            member: node as u16,
        };
        member.learner.handle(ScriptEvent::Restarts(Box::new(restart)));
    }

    fn keep(&mut self, certified: Height, node: usize, taken_back: &[Change]) {
        let kept = &mut self.kept;
        let keep = Box::new(|model: &State| _ = kept.insert(certified.0, model.clone()));
        self.members[node].learner.show(taken_back, keep);
    }

    fn begin(&mut self, node: usize, certified: Height) -> bool {
        let Some(model) = self.kept.get(&certified.0) else { return false };
        self.members[node].base = model.clone();
        self.members[node].skips = true;
        true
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
