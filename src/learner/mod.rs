//! A member's model, and everything that is measured on it. The daemon and the simulator share this code.
//!
//! A [`Learner`] computes gradients itself. `projecting` and `path` have its work for the subspace method. With a [`script`], another
//! process takes the steps.

mod change;
mod draws;
mod judging;
mod path;
mod projecting;
pub mod script;
mod validation;

pub use change::Change;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use crate::base::id::{NodeId, Round, RunId};
use crate::base::sample::{KeyedRng, minibatch};
use crate::data::balance::class_counts;
use crate::model::direction::Basis;
use crate::model::objective::{Evaluation, Goals, Objective, Scratch, Split};
use crate::model::params::{State, Update};
use crate::run::manifest::Manifest;
use crate::sparse::built_in::BuiltIn;
use crate::sparse::harm::HarmWatch;
use crate::sparse::job::{Job, Trained};
use crate::sparse::member::Member;
use crate::sparse::orthogonal::Orthogonalizer;
use draws::Balancing;
use judging::Judge;
use projecting::Projecting;
use validation::Validation;

/// What holds a member's copy of the agreed model: a [`Learner`], or the node of a script.
pub trait Replica {
    /// The model.
    fn state(&self) -> &State;

    /// Changes the model.
    fn apply(&mut self, changes: &[Change]);

    /// Adds the difference between a checkpoint's model and the base model. Changes that the checkpoint does not contain may be
    /// applied before or after this.
    fn add(&mut self, beyond: &State);

    /// Replaces the model.
    fn replace(&mut self, state: State);

    /// Shows the model after the changes in `taken_back`, which undo others. They are applied in place and undone afterwards, so no
    /// second model is held. Additions are exact both ways.
    fn show(&mut self, taken_back: &[Change], look: Box<dyn FnOnce(&State) + '_>) {
        self.apply(taken_back);
        look(self.state());
        self.apply(&inverse(taken_back));
    }
}

/// What a member trains on.
#[derive(Clone)]
pub struct Task {
    /// The model on its data.
    pub objective: Arc<dyn Objective>,
    /// Rows of the training table that this member may use; `None` means all.
    pub rows: Option<Arc<Vec<u32>>>,
    /// Number of rows of the training table.
    pub population: usize,
    /// The base model.
    pub base: State,
    /// Number of threads that a measurement may use. Small models use only the caller's own. A large update may use two
    /// in any case.
    pub threads: usize,
}

/// The watch of a member's losses, if some members have other classes than most.
fn harm_watch(manifest: &Manifest, objective: &dyn Objective) -> Option<HarmWatch> {
    let fit = &manifest.sparse.as_ref()?.fit;
    if !fit.has_other_classes() {
        return None;
    }
    let schema = manifest.schema.as_ref()?;
    let Some(Goals::Classes(labels)) = objective.goals() else {
        // Without its labels, a member assumes that it has only one class.
        return Some(HarmWatch::new(fit, 1.0 / schema.classes.len() as f64));
    };
    let counts = class_counts(labels.iter().copied(), schema.classes.len());
    let held = schema.classes.iter().zip(counts).filter(|(_, count)| *count > 0);
    let held: f64 = held.map(|((_, rows), _)| *rows as f64).sum();
    Some(HarmWatch::new(fit, (held / schema.rows as f64).min(1.0)))
}

/// A model that learns.
pub struct Learner {
    basis: Basis,
    objective: Arc<dyn Objective>,
    rows: Option<Arc<Vec<u32>>>,
    validation: Validation,
    /// `None` if all rows are drawn equally often.
    balancing: Option<Balancing>,
    population: usize,
    threads: usize,
    state: State,
    scratch: Scratch,
    /// Number of rows in a minibatch.
    batch: usize,
    /// Number of rows in [`Learner::train_loss`].
    train_loss_rows: usize,
    /// The part of a round's steps that this member takes.
    share: f64,
    projecting: Projecting,
    /// `None` unless members probe each other's momenta.
    judge: Option<Judge>,
    /// Its weights, optimizer and residual, if the run has the sparse method.
    sparse: Option<BuiltIn>,
    /// Its losses, if some members have other classes than most.
    harm: Option<HarmWatch>,
}

impl Replica for Learner {
    fn state(&self) -> &State {
        &self.state
    }

    fn apply(&mut self, changes: &[Change]) {
        for change in changes {
            if let (Some(own), Change::Sparse { update, is_undone }) = (&mut self.sparse, change) {
                own.follow(update, *is_undone, self.threads);
            }
        }
        let updates = Change::apply_records(changes, &self.basis, &mut self.state, self.threads);
        if !updates.is_empty() {
            self.update(&updates);
        }
    }

    fn add(&mut self, beyond: &State) {
        self.state.add(beyond);
        self.sparse.iter_mut().for_each(BuiltIn::rebase);
    }

    fn replace(&mut self, state: State) {
        self.state = state;
        self.projecting.trailing = None;
        self.sparse.iter_mut().for_each(BuiltIn::rebase);
    }
}

impl Learner {
    /// A member of a run, at the base model. The base model is moved, not copied, because it may nearly fill the
    /// memory. A copy is kept only if the members find the learning rate.
    pub fn new(task: Task, manifest: &Manifest) -> Learner {
        let Task { objective, rows, population, base, threads } = task;
        let mut validation =
            Validation::new(manifest, population).sparing_rare_rows(manifest, &*objective);
        let member = manifest.sparse.as_ref().map(|sparse| Member::new(sparse, manifest.draws()));
        let multiplications = objective.step_multiplications(manifest.batch);
        let orthogonalizer = Orthogonalizer::new(base.layout(), multiplications)
            .filter(|_| manifest.orthogonalizes());
        let harm = harm_watch(manifest, &*objective);
        let mut learner = Learner {
            harm,
            basis: manifest.basis(),
            projecting: Projecting::new(manifest, &*objective, &base),
            judge: manifest.probes_momenta().then(|| Judge::new(manifest, base.layout().dim())),
            objective,
            rows: validation.take_from(rows, population),
            validation,
            balancing: Balancing::new(manifest),
            population,
            threads,
            state: base,
            scratch: Scratch::default(),
            batch: manifest.batch as usize,
            // Where each row is costly, as many as in a probe suffice.
            train_loss_rows: match manifest.spsa {
                Some(spsa) if spsa.row_parts || spsa.costly.is_some() => manifest.batch.div_ceil(4),
                _ => manifest.batch,
            } as usize,
            share: manifest.schema.as_ref().map_or(1.0, |schema| schema.share(population)),
            sparse: member.map(|member| BuiltIn::new(member, orthogonalizer)),
        };
        if manifest.has_local_steps() {
            learner.projecting.base_loss = learner.train_loss();
        }
        learner
    }

    /// The model on its data.
    pub fn objective(&self) -> &dyn Objective {
        &*self.objective
    }

    /// The model's quality on the held-out rows, or on some of them.
    pub fn quality(&mut self, split: Split) -> Evaluation {
        self.objective.quality(&self.state, split, &mut self.scratch)
    }

    /// The model's quality on the held-out rows, or on those that are done when `hurry` is set. A model may take only
    /// one in `stride` rows.
    pub fn final_quality(&mut self, hurry: Option<Arc<AtomicBool>>, stride: usize) -> Evaluation {
        self.scratch.hurry = hurry;
        self.scratch.stride = Some(stride);
        let quality = self.quality(Split::Test);
        self.scratch.hurry = None;
        self.scratch.stride = None;
        quality
    }

    /// How long the objective has waited for other nodes of the process since the last call.
    pub fn waited(&mut self) -> Duration {
        std::mem::take(&mut self.scratch.waited)
    }

    /// The mean loss over some of the training rows, the same ones each time.
    pub fn train_loss(&mut self) -> f64 {
        let rows = self.rows.clone();
        let population = rows.as_ref().map_or(self.population, |rows| rows.len());
        let count = self.train_loss_rows.clamp(1, population);
        let some = (0..count).map(|index| index * population / count);
        let batch: Vec<u32> =
            some.map(|index| rows.as_ref().map_or(index as u32, |rows| rows[index])).collect();
        self.objective.losses(&self.state, &[None], &batch, &mut self.scratch)[0]
    }

    /// The mean loss over the rows whose loss this member reports, without the penalty, after the changes in `taken_back`. `None` if it
    /// holds no such rows. With own rows, it is [relative](crate::run::relative_loss).
    pub fn validate(&mut self, taken_back: &[Change]) -> Option<f64> {
        if self.validation.reported.is_empty() {
            return None;
        }
        self.apply(taken_back);
        let Learner { objective, state, validation, scratch, batch, .. } = self;
        let loss = objective.validation_loss(state, &validation.reported, *batch, scratch);
        self.apply(&inverse(taken_back));
        let Validation { reference, reported, .. } = &mut self.validation;
        Some(reference.as_mut().map_or(loss, |reference| reference.ratio(loss, reported.len())))
    }

    /// Draws minibatches from these rows from now on.
    pub fn set_rows(&mut self, rows: Arc<Vec<u32>>) {
        self.rows = self.validation.take_from(Some(rows), self.population);
        if let Some(balancing) = &mut self.balancing {
            balancing.forget();
        }
    }

    /// Changes the model, and the copy that the objective may have of it.
    fn update(&mut self, updates: &[Update]) {
        let before = self.state.mark();
        self.state.apply_in_threads(self.threads.max(2), updates);
        self.objective.applied(&before, updates, &self.state, &mut self.scratch);
    }

    /// Trains a round of the sparse method. A Byzantine member may use another objective.
    ///
    /// # Panics
    /// If the run has another method.
    pub fn train(&mut self, job: &Job, objective: Option<&dyn Objective>) -> Trained {
        let loss = self.harm.is_some().then(|| self.train_loss());
        let is_harmed =
            self.harm.as_mut().zip(loss).is_some_and(|(watch, loss)| watch.observe(loss));
        let due = self.share * f64::from(job.steps);
        let steps = due.ceil() as u16;
        let rows = self.rows.as_deref().map(Vec::as_slice);
        let drawn = self.draw(&job.owner, job.round, rows, steps.into());
        let seed = seed(&self.basis.draws, &job.owner, job.round);
        let Learner { sparse, state, scratch, batch, .. } = self;
        let objective = objective.unwrap_or(&*self.objective);
        let backward = |step: usize, weights: &State, gradient: &mut [f32]| {
            let (rows, seed) = (&drawn[step * *batch..][..*batch], seed.wrapping_add(step as u64));
            backward(objective, weights, (rows, seed), gradient, scratch)
        };
        let member = sparse.as_mut().expect("the run's method asks");
        Trained { is_harmed, ..member.train(job, due, state, backward) }
    }

    /// Takes a step of the sparse method while the last record travels. Returns `false` if the member must wait for its next job.
    pub fn train_ahead(&mut self, objective: Option<&dyn Objective>) -> bool {
        let Some((job, step)) = self.sparse.as_ref().and_then(BuiltIn::next_ahead) else {
            return false;
        };
        // No round has these minibatches.
        let round = Round(!(job.round.0 << 17 | step as u64));
        let rows = self.draw(&job.owner, round, self.rows.as_deref().map(Vec::as_slice), 1);
        let seed = seed(&self.basis.draws, &job.owner, round);
        let (objective, scratch) = (objective.unwrap_or(&*self.objective), &mut self.scratch);
        if let Some(own) = &mut self.sparse {
            own.train_ahead(|_, weights, gradient| {
                backward(objective, weights, (&rows, seed), gradient, scratch)
            });
        }
        true
    }

    /// This member's residual and records, if the run has the sparse method.
    pub fn member(&self) -> Option<&Member> {
        Some(&self.sparse.as_ref()?.member)
    }

    /// Draws a member's minibatches of a round, out of these rows of the training table or of all.
    fn draw(&self, node: &NodeId, round: Round, rows: Option<&[u32]>, count: usize) -> Vec<u32> {
        let mut drawn = vec![0; self.batch * count];
        let population = rows.map_or(self.population, <[u32]>::len);
        minibatch(&self.basis.draws, node, round, population, &mut drawn);
        if let Some(rows) = rows {
            drawn.iter_mut().for_each(|row| *row = rows[*row as usize]);
        }
        drawn
    }
}

/// Writes the gradient of a minibatch, given by its rows and its seed. Returns the loss.
fn backward(
    objective: &dyn Objective,
    weights: &State,
    (rows, seed): (&[u32], u64),
    gradient: &mut [f32],
    scratch: &mut Scratch,
) -> f64 {
    let minibatch = objective.minibatch(weights, rows, seed, scratch);
    let on = minibatch.or(objective, rows);
    on.map_or(f64::NAN, |(on, rows)| on.grads(weights, &rows, gradient, scratch))
}

/// The seed with which a member writes its minibatch of a round. Every node can repeat it.
fn seed(run: &RunId, node: &NodeId, round: Round) -> u64 {
    let parts: [&[u8]; 2] = [&node.0, &round.0.to_le_bytes()];
    KeyedRng::new("rumormill v1 completions", run, &parts).next_u64()
}

/// The changes that undo these.
fn inverse(changes: &[Change]) -> Vec<Change> {
    changes.iter().map(Change::inverse).collect()
}
