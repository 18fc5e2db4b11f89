//! What is measured on the base model before a run: the scales of its tensors and of its projected gradients, and a first learning rate.

use std::sync::Arc;

use crate::base::float::pow2_f64;
use crate::base::id::{NodeId, Origin, Round, RunId, Slot};
use crate::base::sample::{KeyedRng, minibatch};
use crate::model::direction::Basis;
use crate::model::objective::{Minibatch, ModelSpec, Objective, Scratch};
use crate::model::params::{State, Tensor, Update};
use crate::run::manifest::{Manifest, PROBES, Width};
use crate::spsa::lb8;
use crate::spsa::probe::{self, Directions};
use crate::spsa::size::RoundPlan;
use crate::spsa::update::damping;
use crate::subspace::projected_gradient::Gradient;
use crate::subspace::projection::{by_gradient, projected_gradients};
use crate::subspace::round::{Dealing, MemberUpdates, OuterStep, SlotOrder, mean_update};
use crate::subspace::second_moment::SecondMoment;

/// The largest number of rounds in [`RangeTest::step`].
pub const TRIALS: u64 = 24;

/// The learning rate of its first round.
const FIRST_TRIED: f64 = 0.01;

/// The learning rate of the first trial in runs with local steps.
const LOCAL_FIRST_TRIED: f64 = 0.001;

/// The factor from each round's learning rate to the next.
const GROWTH: f64 = 1.35;

/// The learning rate with the lowest loss is divided by this. The value was chosen by measurements on several tasks.
const MARGIN: f64 = 2.5;

/// With RMSProp, the best learning rate of the trials is divided by this. Its steps do not become shorter near an optimum by themselves.
const RMSPROP_MARGIN: f64 = 5.0;

/// Without trials: the length of the first update, which the members then adjust. A guess.
const USUAL_LENGTH: f64 = 0.05;

/// With RMSProp and without trials: how far a step moves a parameter. Programs use this, because a
/// randomly initialized network learns less with the rate that trials on its base model find.
const RMSPROP_RATE: f64 = 0.004;

/// Part of the smoothed loss that each trial keeps.
const KEPT: f64 = 0.5;

/// The smallest minibatch for the trials. With 32 rows, a good learning rate could raise the loss by chance.
const ROWS_MIN: u32 = 128;

/// Number of minibatches on which the trials of a table's model are evaluated. Its passes are cheap, and its rows may have outliers.
const TABLE_BATCHES: usize = 4;

/// The most parameters of a last tensor whose gradient may be small by chance.
const BIAS_MAX: usize = 64;

/// The largest scale of a tensor, as a binary logarithm.
const SCALE_LOG2_MAX: f64 = 6.0;

/// The magnitude that replaces zeros in tensors that hold nothing else, while scales are measured. Otherwise a new head
/// of zeros would hide the projected gradients of all tensors before it.
const FILLED: f64 = 0.05;

/// The length of directions' entries in each tensor, as [`State::set_scales`] takes it: `2^digit`.
///
/// An update has the same noise in all tensors, and it hides small gradients. So the scale of a tensor is `√(g_max/g)`,
/// rounded to a power of two, where `g` is the root mean square of its gradient. All tensors then take steps of the
/// same size, as with Adam-mini (Zhang et al. 2024).
///
/// The gradient is that of `batch` rows out of a training table of `population`.
pub fn scales(objective: &dyn Objective, base: &State, batch: u32, population: usize) -> String {
    let rows: Vec<u32> = (0..u64::from(batch))
        .map(|index| (index * population as u64 / u64::from(batch)) as u32)
        .collect();
    let mut values = base.values().to_vec();
    let mut rng = KeyedRng::from_seed("rumormill v8 scales", 0, 0);
    for Tensor { offset, len, lsb_log2, .. } in base.layout().tensors() {
        let values = &mut values[*offset..offset + len];
        if values.iter().all(|value| *value == 0) {
            let size = (FILLED * pow2_f64(-lsb_log2)) as i32;
            values.fill_with(|| if rng.symmetric(1.0) < 0.0 { -size } else { size });
        }
    }
    let filled = State::from_values(base.layout().clone(), values).expect("as many as before");
    let mut gradient = vec![0.0; filled.values().len()];
    let mut scratch = Scratch::default();
    let minibatch = objective.minibatch(base, &rows, 0, &mut scratch);
    let Some((objective, rows)) = minibatch.or(objective, &rows) else { return String::new() };
    objective.grads(&filled, &rows, &mut gradient, &mut scratch);
    let size = |tensor: &Tensor| {
        let grads = &gradient[tensor.offset..tensor.offset + tensor.len];
        let squares: f64 = grads.iter().map(|grad| f64::from(*grad).powi(2)).sum();
        (squares / tensor.len.max(1) as f64).sqrt()
    };
    let tensors = base.layout().tensors();
    let mut sizes: Vec<f64> = tensors.iter().map(size).collect();
    // The gradient of a last bias is nearly zero if targets are centered or classes balanced. Its curvature is not small, so a
    // large scale there would force tiny steps on all tensors.
    if let ([.., before, last], Some(tensor)) = (&mut sizes[..], tensors.last())
        && tensor.len <= BIAS_MAX
    {
        *last = last.max(*before);
    }
    let largest = sizes.iter().copied().fold(0.0, f64::max);
    let digit = |size: &f64| {
        let log2 = ((largest / size).log2() / 2.0).round();
        // A tensor without a gradient does not change the loss, so its entries stay short.
        if (0.0..=SCALE_LOG2_MAX).contains(&log2) { char::from(b'0' + log2 as u8) } else { '0' }
    };
    let digits: String = sizes.iter().map(digit).collect();
    if digits.bytes().all(|digit| digit == b'0') { String::new() } else { digits }
}

/// Number of rows in a trial's minibatch. A text whose tokens are all predicted counts like many rows, and costs as much.
fn rows(manifest: &Manifest) -> u32 {
    match manifest.model.parse() {
        Ok(ModelSpec::Language(spec)) if spec.task.predicts() => manifest.batch,
        // More rows may not fit its memory.
        Ok(ModelSpec::Program { .. }) => manifest.batch,
        _ => manifest.batch.max(ROWS_MIN),
    }
}

/// A learning-rate range test: trial rounds of a single member, from the base model on.
pub struct RangeTest<'a> {
    objective: &'a dyn Objective,
    base: &'a State,
    population: usize,
    basis: Basis,
    slot_order: SlotOrder,
    assignment: Vec<Slot>,
    gradient: Gradient,
    rows: Vec<u32>,
    /// Number of minibatches on which a trial's loss is measured.
    evaluation_batches: usize,
    has_local_steps: bool,
    /// The width of probes, with SPSA.
    spsa_width: Option<Width>,
    /// The factor by which the learning rate is lowered for the noise of few probes.
    damping: f64,
    /// The second moment of the gradients, with RMSProp.
    sizes: Option<SecondMoment>,
    scratch: Scratch,
}

impl<'a> RangeTest<'a> {
    /// A member that measures projected gradients in this way, on a training table of `population` rows.
    pub fn new(
        manifest: &Manifest,
        objective: &'a dyn Objective,
        base: &'a State,
        gradient: Gradient,
        population: usize,
    ) -> RangeTest<'a> {
        let run = RunId(blake3::derive_key("rumormill v2 scale", manifest.base_hash.as_bytes()));
        let basis = Basis { draws: run, ..manifest.basis() };
        let slot_order = SlotOrder::new(Dealing::of(manifest), &run, Round(0), 1, &[Origin(0)]);
        let plan = RoundPlan::new(manifest, manifest.founders.count(), None);
        // Costly probes are as few as in the subspace method. Cheap ones are those of a whole round.
        let is_cheap = manifest.has_cheap_probes() && objective.batched_probes().is_some();
        let plan = if is_cheap { plan } else { None };
        let count = match gradient {
            Gradient::Backprop => slot_order.slots(),
            Gradient::Probe => plan.map_or(PROBES, |plan| plan.table.directions()),
        };
        let assignment: Vec<Slot> = slot_order.assignment(Origin(0)).take(count).collect();
        let rows = vec![0; rows(manifest) as usize];
        let has_sizes = manifest.has_local_steps()
            && gradient == Gradient::Backprop
            && objective.needs_preconditioner();
        RangeTest {
            objective,
            base,
            population,
            basis,
            slot_order,
            assignment,
            gradient,
            rows,
            evaluation_batches: match manifest.model.parse() {
                Ok(ModelSpec::Mlp { .. } | ModelSpec::Regression { .. }) => TABLE_BATCHES,
                _ => 1,
            },
            has_local_steps: manifest.has_local_steps(),
            spsa_width: manifest.spsa.map(|spsa| spsa.width),
            damping: plan.map_or(1.0, |plan| damping(manifest, plan.table.directions())),
            sizes: has_sizes.then(SecondMoment::default),
            scratch: Scratch::default(),
        }
    }

    /// The same member with this number of rows per trial.
    pub fn with_rows(self, rows: u32) -> RangeTest<'a> {
        RangeTest { rows: vec![0; rows as usize], ..self }
    }

    /// The same member with at most this number of probes per trial.
    pub fn with_probes(mut self, probes: usize) -> RangeTest<'a> {
        self.assignment.truncate(probes);
        self
    }

    /// Number of rows that a trial measures. It may be more than a minibatch.
    pub fn rows(&self) -> usize {
        self.rows.len()
    }

    /// The work of a member's gradient, as a multiple of that of a trial.
    pub fn trials_per_gradient(&self, manifest: &Manifest) -> f64 {
        let Some(plan) = RoundPlan::new(manifest, manifest.founders.count(), None) else {
            return f64::from(manifest.batch) / self.rows.len() as f64;
        };
        let trial = self.assignment.len() * self.gradient.rows(&self.rows).len();
        plan.table.probes() as f64 * f64::from(plan.rows) / trial as f64
    }

    fn draw(&mut self, round: Round) {
        minibatch(&self.basis.draws, &NodeId([0; 32]), round, self.population, &mut self.rows);
    }

    /// The scale exponent that suits the projected gradients on the rows of a round.
    pub fn scale_exponent(&mut self, round: Round) -> i32 {
        let mut found = self.grads_on_base(round);
        lb8::scale_exponent(&mut found).unwrap_or(0).clamp(-60, 60)
    }

    /// Projected gradients on the rows of a round. There are none if the model has nothing to learn from.
    fn grads_on_base(&mut self, round: Round) -> Vec<f64> {
        self.draw(round);
        let drawn = self.gradient.rows(&self.rows).to_vec();
        let minibatch = self.objective.minibatch(self.base, &drawn, 0, &mut self.scratch);
        let Some((objective, rows)) = minibatch.or(self.objective, &drawn) else {
            return Vec::new();
        };
        self.grads(objective, self.base, Round(0), &rows)
    }

    /// Projected gradients along the assignment of a round, as a member's first local step or its only step has them.
    fn grads(
        &mut self,
        objective: &dyn Objective,
        state: &State,
        round: Round,
        rows: &[u32],
    ) -> Vec<f64> {
        let RangeTest { basis, assignment, gradient, sizes, scratch, spsa_width, .. } = self;
        let along = Directions { basis: &*basis, round, slots: &assignment[..] };
        match (sizes, *spsa_width) {
            (Some(sizes), _) => by_gradient(objective, state, along, rows, Some(sizes), scratch),
            (None, Some(width)) => probe::measure(objective, state, along, width, rows, 1, scratch),
            (None, None) => projected_gradients(objective, state, along, *gradient, rows, scratch),
        }
    }

    /// The first learning rate, found in rounds of ever longer steps: the one at which the loss is lowest, divided by
    /// `MARGIN`. Longer steps undo what the model has learned (Smith 2017, *Cyclical learning rates*, section 3.3).
    ///
    /// Minibatches that the model writes itself are too different for this. With them, the learning rate is that of the first
    /// trial, and the members adjust it.
    pub fn step(&mut self) -> f64 {
        self.step_with(|_| true)
    }

    /// Like [`RangeTest::step`], but `goes_on` gets the number of each trial, and can end the search before it.
    pub fn step_with(&mut self, mut goes_on: impl FnMut(u64) -> bool) -> f64 {
        if !matches!(
            self.objective.minibatch(self.base, &self.rows[..1], 0, &mut self.scratch),
            Minibatch::Drawn
        ) {
            return FIRST_TRIED;
        }
        // With local steps, the trials are of SGD. This learning rate makes the first update as long as a step of 1 is.
        let unit = self.has_local_steps.then(|| 1.0 / self.gradient_rms().max(f64::MIN_POSITIVE));
        let mut state = self.base.clone();
        let first_tried = if unit.is_some() { LOCAL_FIRST_TRIED } else { FIRST_TRIED };
        let (mut step, mut smoothed, mut weight) = (first_tried, 0.0, 0.0);
        let (mut first, mut best) = (f64::NAN, (f64::INFINITY, first_tried));
        // All trials are evaluated on the same rows. On fresh ones, an outlier would look like a step that is too long.
        let mut evaluation = vec![0; self.evaluation_batches * self.rows.len()];
        minibatch(&self.basis.draws, &NodeId([0; 32]), Round(0), self.population, &mut evaluation);
        for round in (1..=TRIALS).take_while(|trial| goes_on(*trial)).map(Round) {
            self.draw(round);
            let loss = self.objective.losses(&state, &[None], &evaluation, &mut self.scratch)[0];
            smoothed = KEPT * smoothed + (1.0 - KEPT) * loss;
            weight = KEPT * weight + (1.0 - KEPT);
            let mean = smoothed / weight;
            if first.is_nan() {
                first = mean;
            }
            if mean < best.0 {
                best = (mean, step);
            }
            let is_worse = mean > best.0 + 0.5 * (first - best.0) + 0.25 * first.abs();
            if is_worse || !mean.is_finite() {
                break;
            }
            let outer_step = match unit {
                Some(unit) => OuterStep::Path(step * unit),
                None => OuterStep::Length(step),
            };
            state.apply(&self.updates(&state, round, outer_step));
            step *= GROWTH;
        }
        let margin = if self.sizes.is_some() { RMSPROP_MARGIN } else { MARGIN };
        self.damping * best.1 * unit.unwrap_or(1.0) / margin
    }

    /// A first learning rate without trials.
    pub fn usual_step(&mut self) -> f64 {
        match (&self.sizes, self.has_local_steps) {
            // A step moves each parameter by the rate times the root of the parameters per slot.
            (Some(_), _) => {
                RMSPROP_RATE
                    / (self.base.layout().dim() as f64 / self.assignment.len() as f64)
                        .max(1.0)
                        .sqrt()
            }
            (None, true) => USUAL_LENGTH / self.gradient_rms().max(f64::MIN_POSITIVE),
            (None, false) => USUAL_LENGTH,
        }
    }

    /// The root mean square of the projected gradients on the base model.
    fn gradient_rms(&mut self) -> f64 {
        let found = self.grads_on_base(Round(0));
        let finite = found.iter().filter(|grad| grad.is_finite());
        (finite.map(|grad| grad * grad).sum::<f64>() / found.len().max(1) as f64).sqrt()
    }

    /// The update of a round that this member measures alone.
    fn updates(&mut self, state: &State, round: Round, outer_step: OuterStep) -> Vec<Update> {
        let rows = self.gradient.rows(&self.rows).to_vec();
        let found = self.grads(self.objective, state, round, &rows);
        let finite = |value: &f64| Some(if value.is_finite() { *value } else { 0.0 });
        let mut assignments = MemberUpdates::default();
        assignments.push(Origin(0), found.iter().map(finite));
        let update = mean_update(&self.slot_order, outer_step, &assignments, 1);
        let page = |(number, to)| Update {
            page: self.basis.page(round, number),
            from: Arc::default(),
            to,
        };
        (0..).zip(update.pages).map(page).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::file::Found;
    use crate::data::source::{Content, DataSource};
    use crate::model::objective::TableModel;

    #[test]
    fn texts_of_predicted_tokens_need_no_more_rows_than_a_minibatch() {
        let rows = |model: &str| {
            super::rows(&Manifest { model: model.into(), batch: 8, ..Manifest::template() })
        };
        assert_eq!(rows("language:causal"), 8);
        assert_eq!([rows("language:classify"), rows("mlp:32")], [ROWS_MIN; 2]);
    }

    #[test]
    fn outliers_do_not_end_the_search_for_a_step() {
        let step = |far: f32| {
            let mut rng = KeyedRng::from_seed("points", 1, 0);
            let row = |index: usize| {
                let [x, y] = [(); 2].map(|()| rng.symmetric(1.0));
                format!("{x},{y},{}\n", (x + y) * if index.is_multiple_of(400) { far } else { 1.0 })
            };
            let text: String = (0..4000).map(row).collect();
            let (content, columns) = (Content::Targets, Default::default());
            let source =
                DataSource { data: "a.csv".into(), test: None, format: None, content, columns };
            let dataset = source.load(&|_| Ok(Found::bytes(text.clone().into_bytes()))).unwrap();
            let population = dataset.train.rows();
            let network = TableModel::mlp(Arc::new(dataset), &[16], 0.0);
            let base = State::from_base(network.tensors(), network.base(1)).unwrap();
            let manifest = Manifest { model: "regression:16".into(), ..Manifest::template() };
            RangeTest::new(&manifest, &network, &base, Gradient::Backprop, population).step()
        };
        let (clean, with_outliers) = (step(1.0), step(20.0));
        assert!(with_outliers > clean / 4.0, "{clean} {with_outliers}");
    }

    #[test]
    fn the_step_found_lowers_the_loss_for_either_kind() {
        let dataset = Arc::new(crate::data::digits::dataset(1));
        let population = dataset.train.rows();
        let network = TableModel::mlp(dataset, &[32], 0.0);
        let base = State::from_base(network.tensors(), network.base(1)).unwrap();
        let manifest = Manifest::template();
        let found = [Gradient::Backprop, Gradient::Probe].map(|gradient| {
            let mut round = RangeTest::new(&manifest, &network, &base, gradient, population);
            (round.step(), round.scale_exponent(Round(0)))
        });
        let [(exact, exponent), (probed, other)] = found;
        assert!((0.05..2.0).contains(&exact), "{found:?}");
        assert!(probed < exact, "few slots allow a short step only: {found:?}");
        assert!(exponent.abs_diff(other) <= 1, "{found:?}");
    }
}
