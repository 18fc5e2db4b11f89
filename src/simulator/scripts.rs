//! Members with a loop of their own, as people's scripts have it: own schedule, own optimizer, and buffers. Some of them err or lie.
//!
//! Their records take the path of a real script's, through [`OwnLoop`].

use std::collections::BTreeSet;

use rumormill::base::sample::KeyedRng;
use rumormill::consensus::blob::{Blob, BlobId};
use rumormill::learner::Change;
use rumormill::model::params::State;
use rumormill::run::manifest::Manifest;
use rumormill::sparse::job::{Job, LoopReport, Trained};
use rumormill::sparse::member::Member;
use rumormill::sparse::monna::{COMPARED_MIN, Ratings};
use rumormill::sparse::own_loop::{self, Orders, OwnLoop};
use rumormill::sparse::update::Update;
use rumormill::subspace::job::Assignment;
use rumormill::subspace::learning_rate::Distance;
use serde::Serialize;

use super::clusters::{self, Adam, BUFFERS, Clusters, PARAMETERS, Rows};
use super::network::Trainer;

/// The learning rate at the start of a script's cosine schedule.
const LEARNING_RATE: f32 = 0.02;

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
#[derive(Clone, Copy, Debug, Default)]
pub struct Conduct {
    /// Its defect, if it has one.
    pub defect: Option<Defect>,
    /// The step of the run from which on it has it.
    pub since: u64,
    /// It claims this number of steps, whatever it has taken. That falsifies its times, too.
    pub claimed_steps: Option<u16>,
    /// Whether it gives all others the worst rating.
    pub slanders: bool,
}

struct Script {
    conduct: Conduct,
    agreed: State,
    own: OwnLoop,
    /// Its weights and buffers, and the numbers that it shares with its node.
    values: Vec<f32>,
    file: Vec<f32>,
    /// Its defect in the present round.
    defect: Option<Defect>,
    /// Its steps since the last cut, and how many it may take until its next job.
    taken: u16,
    ahead: u16,
    optimizer: Adam,
    rng: KeyedRng,
    steps: u64,
    /// The agreed model when it had taken all its steps.
    last_model: Option<State>,
}

/// A script for every node.
pub struct Scripts {
    task: Clusters,
    manifest: Manifest,
    scripts: Vec<Script>,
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
    /// Scripts at the base model of a task.
    ///
    /// # Panics
    /// If the run has no sparse method.
    pub fn new(manifest: &Manifest, task: Clusters, conducts: &[Conduct]) -> Scripts {
        let sparse = manifest.sparse.as_ref().expect("scripts have the sparse method");
        let script = |(node, conduct): (u64, &Conduct)| Script {
            conduct: *conduct,
            agreed: task.base.clone(),
            own: OwnLoop::new(Member::new(sparse, manifest.draws()), false),
            values: vec![0.0; PARAMETERS + BUFFERS],
            file: vec![0.0; PARAMETERS + BUFFERS],
            defect: None,
            taken: 0,
            ahead: 0,
            optimizer: Adam::default(),
            rng: KeyedRng::from_seed("rumormill v21 scripts", manifest.seed, node),
            steps: 0,
            last_model: None,
        };
        let scripts = (0..).zip(conducts).map(script).collect();
        let (manifest, false_records) = (manifest.clone(), BTreeSet::new());
        Scripts {
            task,
            manifest,
            scripts,
            are_loose: true,
            false_records,
            unbounded_rounds: 0,
            believed: 0,
        }
    }

    /// The length of a script's schedule.
    fn steps(&self) -> u64 {
        self.manifest.sparse.as_ref().map_or(1, |sparse| sparse.steps)
    }

    fn honest(&self) -> impl Iterator<Item = &Script> {
        self.scripts.iter().filter(|script| script.conduct.defect.is_none())
    }

    /// The part of the false records that has counted.
    pub fn believed(&self) -> f64 {
        self.believed as f64 / self.false_records.len().max(1) as f64
    }

    /// Whether all honest scripts have taken their steps.
    pub fn have_ended(&self) -> bool {
        self.honest().all(|script| script.last_model.is_some())
    }

    /// Of the models with which honest scripts end: the lowest accuracy, and the highest part of marked rows that get the backdoor's label.
    pub fn worst(&self) -> (f64, f64) {
        let mut models =
            Vec::from_iter(self.honest().map(|own| own.last_model.as_ref().unwrap_or(&own.agreed)));
        models.dedup();
        let scores = models.into_iter().map(|model| self.task.score(model));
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
        let are_accidents = self.scripts.len() < COMPARED_MIN;
        let leeway = if are_accidents { 9.0 } else { 4.0 };
        let longest = truths.iter().map(|(_, norm)| leeway * norm).fold(0.0, f64::max);
        let references = update.records.iter().take(update.references);
        let false_references = references.filter(|(record, _)| is_false(record.id())).count();
        (!are_accidents && false_references > 0 && 2 * false_references >= update.references)
            || lies.iter().any(|((_, weight), norm)| {
                weight.counts() && f64::from(weight.clip) * norm > longest
            })
    }
}

impl Script {
    /// Takes a step, unless its schedule of `all` steps has ended. Bad scripts never end. Returns whether it did.
    fn step(&mut self, task: &Clusters, all: u64) -> bool {
        if self.has_ended(all) {
            return false;
        }
        let rows = match self.defect {
            Some(Defect::Flip) => Rows::Flipped,
            Some(Defect::Backdoor) => Rows::Poisoned,
            _ => Rows::True,
        };
        let factor = match self.defect {
            Some(Defect::Rate) => 100.0,
            Some(Defect::Reverse) => -1.0,
            _ => 1.0,
        };
        if self.defect != Some(Defect::Idle) {
            let schedule =
                0.5 + 0.5 * (std::f32::consts::PI * (self.steps % all) as f32 / all as f32).cos();
            let gradient = task.gradient(&mut self.values, rows, &mut self.rng);
            self.optimizer.step(&mut self.values, &gradient, LEARNING_RATE * schedule * factor);
        }
        (self.steps, self.taken) = (self.steps + 1, self.taken.saturating_add(1));
        true
    }

    fn has_ended(&self, all: u64) -> bool {
        self.conduct.defect.map_or(self.steps == all, |defect| defect == Defect::Silent)
    }

    /// Merges what the node has written, takes the steps that a round still lacks, and writes its cut.
    fn train(
        &mut self,
        task: &Clusters,
        Orders { merge, adds, cut }: Orders,
        steps: u16,
        all: u64,
    ) {
        for at in merge {
            self.values[at] = if adds { self.values[at] + self.file[at] } else { self.file[at] };
        }
        let due = steps.saturating_add(if adds { 0 } else { self.taken });
        while self.taken < due && self.step(task, all) {}
        let (parameters, buffers) = self.values.split_at_mut(PARAMETERS);
        if self.defect == Some(Defect::Noise) {
            parameters.iter_mut().for_each(|value| *value += clusters::normal(&mut self.rng));
        }
        if matches!(self.defect, Some(Defect::Noise | Defect::Buffers)) {
            buffers.fill(1e3);
        }
        self.file[cut.clone()].copy_from_slice(&self.values[cut]);
    }
}

impl Trainer for Scripts {
    fn apply(&mut self, node: usize, changes: &[Change]) {
        let is_watched = self.scripts.iter().position(|own| own.conduct.defect.is_none())
            == Some(node)
            && !self.have_ended();
        for change in changes {
            if let Change::Sparse { update, is_undone } = change {
                self.unbounded_rounds += u64::from(is_watched && self.is_unbounded(update));
                let counted =
                    update.records.iter().filter(|(_, weight)| is_watched && weight.counts());
                self.believed += counted
                    .filter(|(record, _)| self.false_records.contains(&record.id().root))
                    .count();
                let Script { own, agreed, .. } = &mut self.scripts[node];
                own.keep_starts(agreed, Some(update.fragment));
                update.apply(agreed, *is_undone, 1);
            }
        }
    }

    fn train(&mut self, node: usize, job: &Job) -> Trained {
        let (all, script) = (self.steps(), &mut self.scripts[node]);
        let conduct = script.conduct;
        if script.has_ended(all) && script.taken == 0 && job.steps > 0 {
            script.last_model.get_or_insert_with(|| script.agreed.clone());
            return script.own.member.open(job).skipped();
        }
        let defect =
            conduct.defect.filter(|_| self.are_loose && job.plan.first_step >= conduct.since);
        script.defect = defect;
        let Ok((open, orders)) = script.own.open(&script.agreed, job, &mut script.file);
        script.train(&self.task, orders, job.steps, all);
        let steps = std::mem::take(&mut script.taken);
        script.ahead = job.steps_ahead(steps);
        let is_behind = defect.is_none() && own_loop::is_behind(script.steps, job, steps);
        let Ok(closed) =
            script.own.close(&script.agreed, &open, steps, is_behind, &mut script.file);
        let mut trained = closed.unwrap_or_else(|_| Trained { steps, ..open.skipped() });
        trained.own_loop = Some(LoopReport { seconds: f64::INFINITY, ..LoopReport::default() });
        if defect == Some(Defect::OneFragment) {
            let Some(record) = trained.record.as_mut().filter(|_| job.plan.fragment.is_last())
            else {
                return trained;
            };
            let member = &script.own.member;
            let values = member.residual(job.plan.fragment).iter().zip([-1.0, 1.0].iter().cycle());
            let reversed = Vec::from_iter(values.map(|(value, sign)| value * sign));
            let bytes = member.codec(job).encode(&reversed).expect("as large as the true ones");
            *record = Blob::new(job.round.0, [&bytes, &record.bytes()[bytes.len()..]].concat());
        }
        if defect.is_some() {
            self.false_records.extend(trained.record.as_ref().map(|record| record.id().root));
            trained.steps = conduct.claimed_steps.unwrap_or(steps);
            if conduct.slanders {
                trained.ratings = Ratings::new(job.rated.iter().map(|_| Some(-1.0)));
            }
        }
        trained
    }

    fn train_ahead(&mut self, node: usize) -> bool {
        let (all, script) = (self.steps(), &mut self.scripts[node]);
        script.taken < script.ahead && script.step(&self.task, all)
    }

    fn train_on(&mut self, node: usize, steps: u16) {
        self.scripts[node].ahead = steps;
    }

    fn reset(&mut self, node: usize) {
        self.scripts[node].agreed = self.task.base.clone();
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
