//! A learner's work for SPSA and the subspace method: projected gradients of its own assignments, and of those that it audits.

use super::draws::{Draws, Stratum};
use super::{Change, Learner, Replica, seed};
use crate::base::id::{NodeId, Round};
use crate::base::sample::KeyedRng;
use crate::model::objective::{Minibatch, Objective};
use crate::model::params::{Mark, State};
use crate::run::manifest::{Manifest, Width};
use crate::spsa::probe::{self, Directions};
use crate::subspace::black_box::Domain;
use crate::subspace::job::{Assignment, SimulatedMember, Trail};
use crate::subspace::learning_rate::Distance;
use crate::subspace::projected_gradient::Gradient;
use crate::subspace::projection::projected_gradients;

/// The usual size of a mean projected gradient along a path, with RMSProp.
const MEAN_GRAD: f64 = 0.3;

/// What a written minibatch depends on: the model, the member, the round, and how it measures.
type Written = (Mark, NodeId, Round, Gradient);

/// What a learner keeps for the subspace method.
pub(super) struct Projecting {
    /// Number of slots in a round.
    pub(super) slots: usize,
    /// See [`Manifest::probe_factor`].
    probe_factor: usize,
    width: Width,
    /// The parameters of a black box.
    domain: Option<Domain>,
    /// The base model, if the distance from it is needed.
    base: Option<State>,
    /// The model of two heights ago, on which the assignments of others are repeated. Only a member that audits has one.
    pub(super) trailing: Option<State>,
    /// The last minibatch that the model has written itself. All pieces of an assignment are measured on the same one.
    written: Option<(Written, Minibatch)>,
    /// The mean square of probed projected gradients, if they are divided by their size as those of local steps are.
    probed: Option<f64>,
    /// The loss of the base model, in runs with local steps.
    pub(super) base_loss: f64,
    /// The part of the agreed local steps that did not raise the loss since the last [`Learner::distance`].
    pub(super) shortened: f64,
}

impl Projecting {
    pub(super) fn new(manifest: &Manifest, objective: &dyn Objective, base: &State) -> Projecting {
        Projecting {
            slots: manifest.subspace.slots_per_round as usize,
            probe_factor: manifest.probe_factor(),
            width: manifest.probe_width(),
            domain: manifest.black_box.as_ref().map(Domain::new),
            base: manifest.subspace.step_auto.then(|| base.clone()),
            trailing: None,
            written: None,
            probed: (manifest.has_local_steps() && objective.needs_preconditioner()).then_some(0.0),
            base_loss: f64::INFINITY,
            shortened: 1.0,
        }
    }
}

impl Learner {
    /// The part of the agreed local steps that did not raise the loss since the last [`Learner::distance`].
    pub fn shortened(&self) -> f64 {
        self.projecting.shortened
    }

    /// Moves the trailing model.
    pub fn trail(&mut self, trail: &Trail) {
        let trailing = self.projecting.trailing.take().filter(|_| !trail.anew);
        self.projecting.trailing = Some(trailing.unwrap_or_else(|| self.state.clone()));
        self.on_trailing(|learner| learner.apply(&Change::all(trail.changes.clone())));
    }

    /// Runs `work` with the trailing model instead of the present one, if there is a trailing model.
    fn on_trailing<T>(&mut self, work: impl FnOnce(&mut Learner) -> T) -> T {
        let mut trailing = self.projecting.trailing.take();
        if let Some(trailing) = &mut trailing {
            std::mem::swap(&mut self.state, trailing);
        }
        let done = work(self);
        if let Some(trailing) = &mut trailing {
            std::mem::swap(&mut self.state, trailing);
        }
        self.projecting.trailing = trailing;
        done
    }

    /// The projected gradients of an assignment, by slot.
    pub fn measure(&mut self, assignment: &Assignment) -> Vec<f64> {
        self.grads(assignment, None, None)
    }

    /// The projected gradients of an assignment at the trailing model, for an audit.
    pub fn repeat(&mut self, assignment: &Assignment) -> Vec<f64> {
        // Where steps of earlier rounds led says nothing of the present ones.
        let shortened = self.projecting.shortened;
        let grads = self.on_trailing(|learner| learner.grads(assignment, None, None));
        self.projecting.shortened = shortened;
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
        if let Some(draws) = self.balanced_draws(simulated, objective) {
            let node = simulated.map_or(&assignment.owner, |member| &member.id);
            return self.balanced_grads(assignment, node, &draws);
        }
        let along = Directions {
            basis: &self.basis,
            round: assignment.round,
            slots: &assignment.slots[..],
        };
        if let Some(domain) = &self.projecting.domain {
            return domain.slopes(&*self.objective, &self.state, along, assignment.probes.as_ref());
        }
        let rows = self.rows.clone();
        let (node, rows) = match simulated {
            Some(member) => (&member.id, &member.rows),
            None => (&assignment.owner, &rows),
        };
        let rows = rows.as_deref().map(Vec::as_slice);
        if let Some(path) = assignment.path.filter(|_| assignment.gradient == Gradient::Backprop) {
            return self.along_path(assignment, path, node, rows, objective);
        }
        let batch = match self.part(assignment, node) {
            Some(part) => self.draw_from_part(&part, node, assignment.round, rows),
            None => self.draw(node, assignment.round, rows, 1),
        };
        let rows = assignment.rows.rows(&batch);
        let factor =
            if assignment.rows == Gradient::Probe { self.projecting.probe_factor } else { 1 };
        let used = assignment.spsa_rows.map_or(rows.len().div_ceil(factor), |rows| rows as usize);
        let drawn = (objective.unwrap_or(&*self.objective), &batch[..used.min(batch.len())]);
        let written = (self.state.mark(), *node, assignment.round, assignment.rows);
        let minibatch = match self
            .projecting
            .written
            .take()
            .filter(|(key, _)| *key == written && objective.is_none())
        {
            Some((_, minibatch)) => minibatch,
            None => {
                let seed = seed(&self.basis.draws, node, assignment.round);
                drawn.0.minibatch(&self.state, drawn.1, seed, &mut self.scratch)
            }
        };
        let mut found = match minibatch.or(drawn.0, drawn.1) {
            Some((on, rows))
                if assignment.spsa_rows.is_some() && assignment.gradient == Gradient::Probe =>
            {
                let width = self.projecting.width;
                probe::measure(
                    on,
                    &self.state,
                    along,
                    width,
                    &rows,
                    self.threads,
                    &mut self.scratch,
                )
            }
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
        self.projecting.written = objective.is_none().then_some((written, minibatch));
        found
    }

    /// Projected gradients on the balanced minibatch of a member. Only a Byzantine one asks for a backward pass.
    fn balanced_grads(
        &mut self,
        assignment: &Assignment,
        node: &NodeId,
        draws: &Draws,
    ) -> Vec<f64> {
        let Assignment { round, ref slots, gradient, spsa_rows, .. } = *assignment;
        let parts: [&[u8]; 2] = [&node.0, &round.0.to_le_bytes()];
        let rng = KeyedRng::new("rumormill v25 balanced minibatch", &self.basis.draws, &parts);
        let count = spsa_rows.map_or(self.batch, |rows| self.batch.min(rows as usize));
        let part = self.part(assignment, node);
        let Learner { basis, state, scratch, threads, .. } = self;
        let along = Directions { basis, round, slots };
        let on = &*draws.objective;
        let width = self.projecting.width;
        let mut sums = vec![0.0; slots.len()];
        for Stratum { rows, weight } in draws.minibatch(rng, count, part.as_ref()) {
            let grads = match gradient {
                Gradient::Probe => {
                    probe::measure(on, state, along, width, &rows, *threads, scratch)
                }
                Gradient::Backprop => {
                    projected_gradients(on, state, along, gradient, &rows, scratch)
                }
            };
            for (sum, grad) in sums.iter_mut().zip(grads) {
                *sum += weight * grad;
            }
        }
        sums
    }

    /// The number of slots in a round.
    pub(crate) fn slots(&self) -> usize {
        self.projecting.slots
    }

    /// The directions of an assignment.
    pub(crate) fn directions<'a>(&'a self, assignment: &'a Assignment) -> Directions<'a> {
        Directions { basis: &self.basis, round: assignment.round, slots: &assignment.slots }
    }

    /// Gives probed projected gradients the size that those of local steps have, where these are divided by their sizes.
    fn size_probed(&mut self, grads: &mut [f64]) {
        let Some(mean) = &mut self.projecting.probed else { return };
        for grad in grads.iter().filter(|grad| grad.is_finite()) {
            let square = grad * grad;
            *mean = if *mean > 0.0 { *mean + (square - *mean) / 64.0 } else { square };
        }
        let moved = self.state.layout().dim() as f64 / f64::from(self.basis.pages);
        let size = MEAN_GRAD * (moved / mean.max(f64::MIN_POSITIVE)).sqrt();
        grads.iter_mut().for_each(|grad| *grad *= size);
    }

    /// How far the model has come from the base model: the root mean square difference of its parameters. It is NaN if
    /// the base model was not kept.
    pub fn distance(&mut self) -> Distance {
        let rms = self.projecting.base.as_ref().map_or(f64::NAN, |base| self.state.distance(base));
        let shortened = std::mem::replace(&mut self.projecting.shortened, 1.0);
        let share = self.objective.step_share();
        Distance { rms, parameters: self.state.layout().dim(), shortened, share }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::base::id::RunId;
    use crate::base::id::Slot;
    use crate::learner::{Task, inverse};
    use crate::model::direction::Basis;
    use crate::model::direction::{PAGE_SLOTS, Page};
    use crate::model::objective::TableModel;
    use crate::model::objective::{Scratch, Split};
    use crate::model::params::{Update, coefficient};
    use crate::run::manifest::Subspace;
    use crate::spsa::update::PageChange;

    const RUN: RunId = RunId([1; 32]);
    const BASIS: Basis = Basis { draws: RUN, pages: 1 };

    fn learner() -> Learner {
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
        Assignment {
            round: Round(9),
            slots,
            owner,
            rows: gradient,
            gradient,
            path: None,
            probes: None,
            spsa_rows: None,
            row_holders: None,
        }
    }

    /// What is measured after these changes.
    fn after(changes: &[Change]) -> Vec<f64> {
        let mut learner = learner();
        learner.apply(changes);
        learner.measure(&assignment())
    }

    #[test]
    #[ignore = "longer: takes a few seconds"]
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
        learner.projecting.base_loss = 0.0;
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
                Directions { basis: &BASIS, round: Round(3), slots },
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
            let way = Directions { basis: &BASIS, round, slots: &slots[..] };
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
