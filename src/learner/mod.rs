//! A member's model, and everything that is measured on it. The daemon and the simulator share this code.

mod change;
mod own_loop;
mod path;
mod sparse;
mod validation;

pub use change::Change;
pub use own_loop::{OpenRound, Unfit};

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use crate::base::id::{NodeId, Round, RunId};
use crate::base::sample::{KeyedRng, minibatch};
use crate::model::direction::Basis;
use crate::model::objective::{Evaluation, Minibatch, Objective, Scratch, Split};
use crate::model::params::{Mark, State, Update};
use crate::run::manifest::Manifest;
use crate::sparse::feedback::ErrorFeedback;
use crate::subspace::job::{Assignment, SimulatedMember, Trail};
use crate::subspace::learning_rate::Distance;
use crate::subspace::projected_gradient::Gradient;
use crate::subspace::projection::{Directions, projected_gradients};
use validation::Validation;

/// A parameter beyond this magnitude, in units of its tensor's LSB, is about to leave its range.
const STATE_MAX: u32 = 1 << 30;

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

/// A model that learns.
pub struct Learner {
    frames: Basis,
    /// Number of slots in a round.
    slots: usize,
    /// See [`Manifest::probe_factor`].
    probe_factor: usize,
    objective: Arc<dyn Objective>,
    rows: Option<Arc<Vec<u32>>>,
    validation: Validation,
    population: usize,
    threads: usize,
    state: State,
    /// The base model, if the distance from it is needed.
    base: Option<State>,
    /// The model of two heights ago, on which the assignments of others are repeated. Only a member that audits has one.
    trailing: Option<State>,
    scratch: Scratch,
    batch: Vec<u32>,
    /// The last minibatch that the model has written itself. All pieces of an assignment are measured on the same one.
    written: Option<(Written, Minibatch)>,
    /// The mean square of probed projected gradients, if they are divided by their size as those of local steps are.
    probed: Option<f64>,
    /// The loss of the base model, in runs with local steps.
    base_loss: f64,
    /// The part of the agreed local steps that did not raise the loss since the last [`Learner::distance`].
    shortened: f64,
    /// This member's own weights and optimizer, in runs of the sparse method.
    member: Option<sparse::Member>,
    /// The part of such a run's steps that this member takes.
    share: f64,
    feedback: ErrorFeedback,
}

/// The usual size of a mean projected gradient along a path, with RMSProp.
const MEAN_GRAD: f64 = 0.3;

/// What a written minibatch depends on: the model, the member, the round, and how it measures.
type Written = (Mark, NodeId, Round, Gradient);

impl Learner {
    /// A member of a run, at the base model. The base model is moved, not copied, because it may nearly fill the
    /// memory. A copy is kept only if the members find the learning rate.
    pub fn new(task: Task, manifest: &Manifest) -> Learner {
        let Task { objective, rows, population, base, threads } = task;
        let mut validation = Validation::new(manifest, population);
        let mut learner = Learner {
            frames: manifest.basis(),
            slots: manifest.subspace.slots_per_round as usize,
            probe_factor: manifest.probe_factor(),
            probed: (manifest.has_local_steps() && objective.needs_preconditioner()).then_some(0.0),
            objective,
            rows: validation.take_from(rows, population),
            validation,
            population,
            threads,
            base: manifest.subspace.step_auto.then(|| base.clone()),
            state: base,
            trailing: None,
            scratch: Scratch::default(),
            batch: vec![0; manifest.batch as usize],
            written: None,
            base_loss: f64::INFINITY,
            shortened: 1.0,
            member: None,
            share: manifest.schema.as_ref().map_or(1.0, |schema| schema.share(population)),
            feedback: ErrorFeedback::default(),
        };
        if manifest.has_local_steps() {
            learner.base_loss = learner.train_loss();
        }
        learner
    }

    /// The part of the agreed local steps that did not raise the loss since the last [`Learner::distance`].
    pub fn shortened(&self) -> f64 {
        self.shortened
    }

    /// The model on its data.
    pub fn objective(&self) -> &dyn Objective {
        &*self.objective
    }

    /// The model.
    pub fn state(&self) -> &State {
        &self.state
    }

    /// The model's quality on the held-out rows, or on some of them.
    pub fn quality(&mut self, split: Split) -> Evaluation {
        self.objective.quality(&self.state, split, &mut self.scratch)
    }

    /// The model's quality on the held-out rows, or on those that are done when `hurry` is set.
    pub fn final_quality(&mut self, hurry: Option<Arc<AtomicBool>>) -> Evaluation {
        self.scratch.hurry = hurry;
        let quality = self.quality(Split::Test);
        self.scratch.hurry = None;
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
        let count = self.batch.len().clamp(1, population);
        let some = (0..count).map(|index| index * population / count);
        let batch: Vec<u32> =
            some.map(|index| rows.as_ref().map_or(index as u32, |rows| rows[index])).collect();
        self.objective.losses(&self.state, &[None], &batch, &mut self.scratch)[0]
    }

    /// The mean loss over the rows whose loss this member reports, without the penalty, after the changes in `taken_back`. `None` if it
    /// holds no such rows. With own rows, it is [relative](crate::run::relative_loss).
    pub fn validate(&mut self, taken_back: &[Change]) -> Option<f64> {
        if self.validation.own.is_empty() {
            return None;
        }
        self.apply(taken_back);
        let Learner { objective, state, validation, scratch, batch, .. } = self;
        let loss = objective.validation_loss(state, &validation.own, batch.len(), scratch);
        self.apply(&inverse(taken_back));
        let Validation { reference, own, .. } = &mut self.validation;
        Some(reference.as_mut().map_or(loss, |reference| reference.ratio(loss, own.len())))
    }

    /// Whether a parameter is near the end of its integer range.
    pub fn is_out_of_range(&self) -> bool {
        let parameters = &self.state.values()[..self.state.layout().buffers().start];
        parameters.iter().any(|value| value.unsigned_abs() > STATE_MAX)
    }

    /// Replaces the model.
    pub fn replace(&mut self, state: State) {
        self.state = state;
        self.trailing = None;
    }

    /// Adds the difference between a checkpoint's model and the base model. Changes that the checkpoint does not
    /// contain may be applied before or after this.
    pub fn add(&mut self, beyond: &State) {
        self.state.add(beyond);
    }

    /// Draws minibatches from these rows from now on.
    pub fn set_rows(&mut self, rows: Arc<Vec<u32>>) {
        self.rows = self.validation.take_from(Some(rows), self.population);
    }

    /// Changes the agreed model.
    pub fn apply(&mut self, changes: &[Change]) {
        let updates = Change::apply_records(changes, &self.frames, &mut self.state, self.threads);
        if !updates.is_empty() {
            self.update(&updates);
        }
    }

    /// Changes the model, and the copy that the objective may have of it.
    fn update(&mut self, updates: &[Update]) {
        let before = self.state.mark();
        self.state.apply_in_threads(self.threads.max(2), updates);
        self.objective.applied(&before, updates, &self.state, &mut self.scratch);
    }

    /// Shows the model after the changes in `taken_back`, which undo others. They are applied in place and undone
    /// afterwards, so no second model is held. Additions are exact both ways.
    pub fn show(&mut self, taken_back: &[Change], look: impl FnOnce(&State)) {
        self.apply(taken_back);
        look(&self.state);
        self.apply(&inverse(taken_back));
    }

    /// Moves the trailing model.
    pub fn trail(&mut self, trail: &Trail) {
        let trailing = self.trailing.take().filter(|_| !trail.anew);
        self.trailing = Some(trailing.unwrap_or_else(|| self.state.clone()));
        self.on_trailing(|learner| learner.apply(&Change::all(trail.changes.clone())));
    }

    /// Runs `work` with the trailing model instead of the present one, if there is a trailing model.
    fn on_trailing<T>(&mut self, work: impl FnOnce(&mut Learner) -> T) -> T {
        let mut trailing = self.trailing.take();
        if let Some(trailing) = &mut trailing {
            std::mem::swap(&mut self.state, trailing);
        }
        let done = work(self);
        if let Some(trailing) = &mut trailing {
            std::mem::swap(&mut self.state, trailing);
        }
        self.trailing = trailing;
        done
    }

    /// The projected gradients of an assignment, by slot.
    pub fn measure(&mut self, assignment: &Assignment) -> Vec<f64> {
        self.grads(assignment, None, None)
    }

    /// The projected gradients of an assignment at the trailing model, for an audit.
    pub fn repeat(&mut self, assignment: &Assignment) -> Vec<f64> {
        // Where steps of earlier rounds led says nothing of the present ones.
        let shortened = self.shortened;
        let grads = self.on_trailing(|learner| learner.grads(assignment, None, None));
        self.shortened = shortened;
        grads
    }

    /// Projected gradients on the minibatch of the member that the assignment names, or of a member that a Byzantine member simulates. The Byzantine member may use another
    /// objective.
    pub(crate) fn grads(
        &mut self,
        assignment: &Assignment,
        simulated: Option<&SimulatedMember>,
        objective: Option<&dyn Objective>,
    ) -> Vec<f64> {
        let rows = self.rows.clone();
        let (node, rows) = match simulated {
            Some(member) => (&member.id, &member.rows),
            None => (&assignment.owner, &rows),
        };
        let rows = rows.as_deref().map(Vec::as_slice);
        if let Some(path) = assignment.path.filter(|_| assignment.gradient == Gradient::Backprop) {
            return self.along_path(assignment, path, node, rows, objective);
        }
        self.draw(node, assignment.round, rows);
        let rows = assignment.rows.rows(&self.batch);
        let factor = if assignment.rows == Gradient::Probe { self.probe_factor } else { 1 };
        let drawn = (objective.unwrap_or(&*self.objective), &rows[..rows.len().div_ceil(factor)]);
        let along = Directions {
            frames: &self.frames,
            round: assignment.round,
            slots: &assignment.slots[..],
        };
        let written = (self.state.mark(), *node, assignment.round, assignment.rows);
        let minibatch =
            match self.written.take().filter(|(key, _)| *key == written && objective.is_none()) {
                Some((_, minibatch)) => minibatch,
                None => {
                    let seed = seed(&self.frames.draws, node, assignment.round);
                    drawn.0.minibatch(&self.state, drawn.1, seed, &mut self.scratch)
                }
            };
        let mut found = match minibatch.or(drawn.0, drawn.1) {
            Some((on, rows)) => projected_gradients(
                on,
                &self.state,
                along,
                assignment.gradient,
                &rows,
                &mut self.scratch,
            ),
            None => vec![f64::NAN; assignment.slots.len()],
        };
        if assignment.gradient == Gradient::Probe {
            self.size_probed(&mut found);
        }
        self.written = Some((written, minibatch)).filter(|_| objective.is_none());
        found
    }

    /// Gives probed projected gradients the size that those of local steps have, where these are divided by their sizes.
    fn size_probed(&mut self, grads: &mut [f64]) {
        let Some(mean) = &mut self.probed else { return };
        for grad in grads.iter().filter(|grad| grad.is_finite()) {
            let square = grad * grad;
            *mean = if *mean > 0.0 { *mean + (square - *mean) / 64.0 } else { square };
        }
        let moved = self.state.layout().dim() as f64 / f64::from(self.frames.pages);
        let size = MEAN_GRAD * (moved / mean.max(f64::MIN_POSITIVE)).sqrt();
        grads.iter_mut().for_each(|grad| *grad *= size);
    }

    /// Draws a member's minibatch of a round, out of these rows of the training table or of all.
    fn draw(&mut self, node: &NodeId, round: Round, rows: Option<&[u32]>) {
        let population = rows.map_or(self.population, <[u32]>::len);
        minibatch(&self.frames.draws, node, round, population, &mut self.batch);
        if let Some(rows) = rows {
            self.batch.iter_mut().for_each(|row| *row = rows[*row as usize]);
        }
    }

    /// How far the model has come from the base model: the root mean square difference of its parameters. It is NaN if
    /// the base model was not kept.
    pub fn distance(&mut self) -> Distance {
        let rms = self.base.as_ref().map_or(f64::NAN, |base| self.state.distance(base));
        let shortened = std::mem::replace(&mut self.shortened, 1.0);
        let share = self.objective.step_share();
        Distance { rms, parameters: self.state.layout().dim(), shortened, share }
    }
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::Slot;
    use crate::model::direction::{PAGE_SLOTS, Page};
    use crate::model::objective::TableModel;
    use crate::model::params::coefficient;
    use crate::run::manifest::Subspace;
    use crate::subspace::job::PageChange;

    const RUN: RunId = RunId([1; 32]);
    const FRAMES: Basis = Basis { draws: RUN, pages: 1 };

    pub(super) fn learner() -> Learner {
        let dataset = Arc::new(crate::data::digits::dataset(1));
        let population = dataset.train.rows();
        let objective: Arc<dyn Objective> = Arc::new(TableModel::mlp(dataset, &[], 0.0));
        let base = State::from_base(objective.tensors(), objective.base(1)).unwrap();
        let task = Task { objective, rows: None, population, base, threads: 1 };
        Learner::new(
            task,
            &Manifest {
                batch: 32,
                subspace: Subspace { step_auto: true, ..Subspace::default() },
                ..Manifest::template()
            },
        )
    }

    fn change(round: u64, to: i64) -> Change {
        Change::Subspace(PageChange {
            round: Round(round),
            page: 0,
            from: Arc::default(),
            to: Arc::new([to, -to]),
        })
    }

    fn trail(anew: bool, changes: &[Change]) -> Trail {
        let page = |change: &Change| match change {
            Change::Subspace(change) => change.clone(),
            Change::Sparse { .. } => unreachable!(),
        };
        Trail { anew, changes: changes.iter().map(page).collect() }
    }

    fn assignment() -> Assignment {
        let (owner, slots) = (NodeId([2; 32]), [Slot(3), Slot(5), Slot(9)].into());
        let gradient = Gradient::Probe;
        Assignment { round: Round(9), slots, owner, rows: gradient, gradient, path: None }
    }

    /// What is measured after these changes.
    fn after(changes: &[Change]) -> Vec<f64> {
        let mut learner = learner();
        learner.apply(changes);
        learner.measure(&assignment())
    }

    #[test]
    fn repetitions_are_measured_on_the_trailing_model_and_assignments_on_the_present_one() {
        let changes = [0, 1, 2].map(|round| change(round, 1 << 34));
        let mut learner = learner();
        learner.apply(&changes[..2]);
        learner.trail(&trail(true, &inverse(&changes[..2])));
        learner.apply(&changes[2..]);
        assert_eq!(learner.repeat(&assignment()), after(&[]));
        assert_eq!(learner.measure(&assignment()), after(&changes));
        learner.trail(&trail(false, &changes[..1]));
        assert_eq!(learner.repeat(&assignment()), after(&changes[..1]));
        assert_eq!(learner.measure(&assignment()), after(&changes));
        learner.trail(&trail(true, &inverse(&changes[2..])));
        assert_eq!(learner.repeat(&assignment()), after(&changes[..2]));
        assert_ne!(after(&changes[..2]), after(&changes[..1]));
    }

    #[test]
    fn the_distance_from_the_base_model_is_that_of_the_updates() {
        let mut learner = learner();
        assert_eq!(learner.distance().rms, 0.0);
        // Two directions, 1/64 along each.
        learner.apply(&[change(0, 1 << 34)]);
        let expected = 2f64.sqrt() / 64.0;
        assert!((learner.distance().rms / expected - 1.0).abs() < 0.1, "{:?}", learner.distance());
    }

    fn some() -> (TableModel, State) {
        let network = TableModel::mlp(Arc::new(crate::data::digits::dataset(1)), &[32], 0.0);
        let state = State::from_base(network.tensors(), network.base(1)).unwrap();
        (network, state)
    }

    /// The projected gradients of a member that takes this number of steps, and the model afterwards.
    fn along(steps: u16) -> (Vec<f64>, [u8; 32]) {
        let mut learner = learner();
        let gradient = Gradient::Backprop;
        let path = Some(crate::subspace::job::LocalPath { steps, rate: 0.1 });
        let found = learner.measure(&Assignment { rows: gradient, gradient, path, ..assignment() });
        (found, learner.state().hash())
    }

    #[test]
    fn a_path_of_one_step_measures_ordinary_grads_and_longer_ones_lead_somewhere() {
        let gradient = Gradient::Backprop;
        let exact = learner().measure(&Assignment { rows: gradient, gradient, ..assignment() });
        let [one, four] = [1, 4].map(|steps| along(steps).0);
        assert!(exact.iter().zip(&one).all(|(a, b)| (a - b).abs() < 1e-6), "{exact:?} {one:?}");
        assert_ne!(one, four);
    }

    #[test]
    fn after_a_path_the_model_is_what_it_was() {
        assert_eq!(along(8).1, learner().state().hash());
    }

    /// A member of a run with local steps, with minibatches of this number of rows.
    fn stepping(batch: u32) -> Learner {
        let (network, base) = some();
        let objective: Arc<dyn Objective> = Arc::new(network);
        let task = Task { objective, rows: None, population: 1000, base, threads: 1 };
        let (local_steps, local_steps_max) = (2, 2);
        let manifest = Manifest {
            batch,
            subspace: Subspace { local_steps, local_steps_max, ..Subspace::default() },
            ..Manifest::template()
        };
        Learner::new(task, &manifest)
    }

    /// Projected gradients along a path with this learning rate, and the part of it that steps had.
    fn stepped(learner: &mut Learner, round: u64, steps: u16, rate: f64) -> (Vec<f64>, f64) {
        let gradient = Gradient::Backprop;
        let path = Some(crate::subspace::job::LocalPath { steps, rate });
        let before = learner.state().hash();
        let round = Round(round);
        let found =
            learner.measure(&Assignment { round, rows: gradient, gradient, path, ..assignment() });
        assert!(found.iter().all(|grad| grad.is_finite()), "{found:?}");
        assert_eq!(learner.state().hash(), before);
        (found, learner.distance().shortened)
    }

    #[test]
    fn steps_that_raise_the_loss_are_shortened_and_an_auditor_finds_the_same() {
        let mut learner = stepping(256);
        assert_eq!(stepped(&mut learner, 9, 8, 0.1).1, 1.0);
        let first = stepped(&mut learner, 9, 8, 100.0);
        assert!((1e-4..0.1).contains(&first.1), "{}", first.1);
        assert_eq!(stepped(&mut learner, 9, 8, 100.0), first);
    }

    #[test]
    fn rows_unlike_the_others_shorten_no_steps() {
        // In some of these rounds, a later row has more than twice the loss of the first one.
        let mut learner = stepping(1);
        learner.base_loss = 0.0;
        assert!((0..16).all(|round| stepped(&mut learner, round, 64, 1e-6).1 == 1.0));
    }

    fn correlation(a: &[f64], b: &[f64]) -> f64 {
        let dot = |a: &[f64], b: &[f64]| a.iter().zip(b).map(|(a, b)| a * b).sum::<f64>();
        dot(a, b) / (dot(a, a) * dot(b, b)).sqrt()
    }

    #[test]
    fn probes_and_a_backward_pass_measure_the_same_grads() {
        let (network, state) = some();
        let rows: Vec<u32> = (0..64).collect();
        let mut scratch = Scratch::default();
        let slots: Vec<Slot> = (0..40).map(|index| Slot(211 * index)).collect();
        let mut grads = |gradient, slots: &[Slot]| {
            projected_gradients(
                &network,
                &state,
                Directions { frames: &FRAMES, round: Round(3), slots },
                gradient,
                &rows,
                &mut scratch,
            )
        };
        let exact = grads(Gradient::Backprop, &slots);
        let one_sided = grads(Gradient::Probe, &slots);
        let two_sided: Vec<f64> =
            slots.chunks(2).flat_map(|pair| grads(Gradient::Probe, pair)).collect();
        let found = [&one_sided, &two_sided].map(|probed| correlation(probed, &exact));
        println!("correlation of probes with exact projected gradients: {found:?}");
        assert!(found[0] > 0.99 && found[1] > 0.999, "{found:?}");
    }

    /// 4,096 projected gradients and one update per round, as in a run of one node.
    #[test]
    fn rounds_of_grads_train_the_built_in_task() {
        let (network, mut state) = some();
        let mut scratch = Scratch::default();
        let slots: Vec<Slot> = (0..PAGE_SLOTS as u32).map(Slot).collect();
        let mut rng = crate::base::sample::KeyedRng::from_seed("rumormill v2 test", 5, 0);
        for round in (0..150).map(Round) {
            let rows: Vec<u32> = (0..256).map(|_| rng.index(10_000)).collect();
            let way = Directions { frames: &FRAMES, round, slots: &slots[..] };
            let found =
                projected_gradients(&network, &state, way, Gradient::Backprop, &rows, &mut scratch);
            let rms = (found.iter().map(|s| s * s).sum::<f64>() / found.len() as f64).sqrt();
            let to = found.iter().map(|s| coefficient(-0.2 * s / rms / found.len() as f64));
            let page = Page::new(&RUN, round, 0);
            state.apply(&[Update { page, from: Arc::new([]), to: to.collect() }]);
        }
        let evaluation = network.quality(&state, Split::Test, &mut scratch);
        println!("150 rounds: {evaluation:?}");
        assert!(evaluation.accuracy > 0.85, "{evaluation:?}");
    }
}
