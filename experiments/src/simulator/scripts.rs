//! Members with a loop of their own, as people's scripts have it: own schedule, own optimizer, and buffers. Some of them err or lie.
//!
//! Their records take the path of a real script's, through [`Member::write_weights`] and [`Member::read_round`].

use std::collections::BTreeSet;
use std::convert::Infallible;

use rumormill::base::sample::KeyedRng;
use rumormill::consensus::blob::BlobId;
use rumormill::learner::Change;
use rumormill::model::params::State;
use rumormill::run::manifest::Manifest;
use rumormill::sparse::job::{Job, LoopReport, Trained};
use rumormill::sparse::member::Member;
use rumormill::sparse::monna::{COMPARED_MIN, Ratings};
use rumormill::sparse::own_loop;
use rumormill::sparse::update::Update;
use rumormill::subspace::job::Assignment;
use rumormill::subspace::learning_rate::Distance;
use serde::Serialize;

use super::clusters::{self, Adam, Clusters, PARAMETERS, Rows};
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
    /// It sends its pseudo-gradient with the opposite sign.
    Reverse,
    /// It marks an eighth of its rows, and gives them one label.
    Backdoor,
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
    member: Member,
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
            member: Member::new(sparse, manifest.draws()),
            optimizer: Adam::default(),
            rng: KeyedRng::from_seed("rumormill v21 scripts", manifest.seed, node),
            steps: 0,
            last_model: None,
        };
        let scripts = (0..).zip(conducts).map(script).collect();
        let (manifest, false_records) = (manifest.clone(), BTreeSet::new());
        Scripts { task, manifest, scripts, are_loose: true, false_records, unbounded_rounds: 0 }
    }

    fn honest(&self) -> impl Iterator<Item = &Script> {
        self.scripts.iter().filter(|script| script.conduct.defect.is_none())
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
    /// Takes steps, of a schedule with `all`.
    fn train(
        &mut self,
        task: &Clusters,
        values: &mut [f32],
        steps: u16,
        all: u64,
        defect: Option<Defect>,
    ) {
        let rows = match defect {
            Some(Defect::Flip) => Rows::Flipped,
            Some(Defect::Backdoor) => Rows::Poisoned,
            _ => Rows::True,
        };
        for step in (self.steps..).take(steps.into()).filter(|_| defect != Some(Defect::Idle)) {
            let schedule =
                0.5 + 0.5 * (std::f32::consts::PI * (step % all) as f32 / all as f32).cos();
            let rate =
                LEARNING_RATE * schedule * if defect == Some(Defect::Rate) { 100.0 } else { 1.0 };
            let gradient = task.gradient(values, rows, &mut self.rng);
            self.optimizer.step(values, &gradient, rate);
        }
        self.steps += u64::from(steps);
        let (parameters, buffers) = values.split_at_mut(PARAMETERS);
        if defect == Some(Defect::Noise) {
            parameters.iter_mut().for_each(|value| *value += clusters::normal(&mut self.rng));
        }
        if matches!(defect, Some(Defect::Noise | Defect::Buffers)) {
            buffers.fill(1e3);
        }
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
                update.apply(&mut self.scripts[node].agreed, *is_undone, 1);
            }
        }
    }

    fn train(&mut self, node: usize, job: &Job) -> Trained {
        let (script, all) =
            (&mut self.scripts[node], self.manifest.sparse.as_ref().map_or(1, |own| own.steps));
        let (conduct, open) = (script.conduct, script.member.open(job));
        let left = if conduct.defect.is_some() { u64::MAX } else { all - script.steps };
        if left == 0 || conduct.defect == Some(Defect::Silent) {
            script.last_model.get_or_insert_with(|| script.agreed.clone());
            return open.skipped();
        }
        let defect =
            conduct.defect.filter(|_| self.are_loose && job.plan.first_step >= conduct.since);
        let mut start = Vec::new();
        let Ok(()) =
            script.member.write_weights::<Infallible>(&script.agreed, Some(&open), |piece| {
                start.extend_from_slice(piece);
                Ok(())
            });
        let (mut values, steps) = (start.clone(), left.min(job.steps.into()) as u16);
        script.train(&self.task, &mut values, steps, all, defect);
        let sign = if defect == Some(Defect::Reverse) { -1.0 } else { 1.0 };
        values
            .iter_mut()
            .zip(&start[..PARAMETERS])
            .for_each(|(value, start)| *value = sign * (*value - start));
        let is_behind = defect.is_none() && own_loop::is_behind(script.steps, job, steps);
        let mut rest = &values[..];
        let Ok(closed) = script.member.read_round::<Infallible>(
            &script.agreed,
            &open,
            steps,
            is_behind,
            |piece| {
                piece.copy_from_slice(rest.split_off(..piece.len()).unwrap_or_default());
                Ok(())
            },
        );
        let mut trained = closed.unwrap_or_else(|_| Trained { steps, ..open.skipped() });
        trained.own_loop = Some(LoopReport { seconds: f64::INFINITY, minibatch: 0 });
        if defect.is_some() {
            self.false_records.extend(trained.record.as_ref().map(|record| record.id().root));
            trained.steps = conduct.claimed_steps.unwrap_or(steps);
            if conduct.slanders {
                trained.ratings = Ratings::new(job.rated.iter().map(|_| Some(-1.0)));
            }
        }
        trained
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
