//! A black box as an [`Objective`], so that protocol and daemon need not know it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use rumormill::data::{listed, printable};
use rumormill::model::objective::{Evaluation, Objective, Scratch, Split};
use rumormill::model::params::{End, State, TensorSpec};
use rumormill::run::manifest::BlackBox;
use rumormill::subspace::black_box::Domain;
use tracing::warn;

use super::pool::{Dropped, Pool};
use super::result::{self, Comparison, mean};
use super::start::name_of;
use super::tally::Tally;
use super::trail::Trail;
use super::{Parent, Start};

/// The first round should begin soon, so the base model is measured with at most this number of seeds until the run's end.
const BASE_SEEDS_MAX: usize = 20;

/// What the function has given, for one seed after the other.
type Answers = Vec<Result<f64, Dropped>>;

/// The running program of a black box.
pub struct Function {
    pub(super) pool: Pool,
    /// The user's first parameters. A friend needs none.
    pub start: Option<Start>,
    /// The Python that has started this program.
    pub(super) parent: Option<Mutex<Parent>>,
    /// The model at the point with which its callback has ended the run.
    accepted: OnceLock<State>,
    tally: Mutex<Tally>,
    trail: Mutex<Trail>,
    calls: AtomicU64,
    /// The values of the first and the last models, by their hashes and by seed.
    pub(super) values: Mutex<BTreeMap<[u8; 32], Answers>>,
    /// Whether its calls were compared alone and together.
    pub(super) was_compared: AtomicBool,
}

impl Function {
    pub(crate) fn new(pool: Pool, start: Option<Start>, parent: Option<Parent>) -> Function {
        pool.is_persistent.store(parent.is_some(), Ordering::Relaxed);
        Function {
            pool,
            start,
            parent: parent.map(Mutex::new),
            accepted: OnceLock::new(),
            tally: Mutex::default(),
            trail: Mutex::default(),
            calls: AtomicU64::default(),
            values: Mutex::default(),
            was_compared: AtomicBool::default(),
        }
    }

    /// Number of calls that a node makes at once.
    pub fn workers(&self) -> usize {
        self.pool.workers
    }

    /// The calls of this process so far, and the pairs that were dropped.
    pub fn counts(&self) -> [u64; 2] {
        [self.calls.load(Ordering::Relaxed), self.tally.lock().dropped]
    }

    /// The usual time of a call, in seconds.
    pub fn call_s(&self) -> f64 {
        self.pool.median(false).unwrap_or_default().as_secs_f64()
    }
}

/// The model of a black box.
pub struct BlackBoxObjective {
    /// Commands that only read a run need no function.
    pub function: Option<Arc<Function>>,
    /// The base model.
    pub base: State,
    /// What its parameters and values mean.
    pub settings: BlackBox,
    /// The sigmas and bounds of its parameters.
    pub domain: Domain,
    /// Number of seeds with which the last model is measured.
    pub seeds: usize,
    /// Whether all seeds have given the same values at the start.
    pub is_exact: bool,
}

impl BlackBoxObjective {
    fn texts(&self, point: &[f64]) -> Vec<String> {
        result::texts(&self.settings, &self.domain, point)
    }

    pub(super) fn line(&self, point: &[f64]) -> String {
        format!(" {}", self.texts(point).join(" "))
    }

    /// The places of a point's parameters on their scales.
    fn places(&self, point: &[f64]) -> Vec<f64> {
        self.domain.axes().iter().zip(point).map(|(axis, value)| axis.place(*value)).collect()
    }

    /// Calls the function at these points, one for each seed or one for all. Unless another number `at_once` is given, all workers take part.
    /// The answers are the values to minimize.
    pub(super) fn call(
        &self,
        points: &[Vec<f64>],
        seeds: &[u32],
        at_once: Option<usize>,
    ) -> Answers {
        let Some(function) = self.function.as_ref().filter(|_| self.failure().is_none()) else {
            return vec![Ok(f64::NAN); seeds.len()];
        };
        let answers =
            function.pool.call_all(seeds, at_once.unwrap_or(function.workers()), &|index| {
                function.calls.fetch_add(1, Ordering::Relaxed);
                self.line(&points[index % points.len()])
            });
        let minimized = |value: f64| match self.settings.shown(value) {
            f64::NEG_INFINITY => Err(format!("returns {value}").into()),
            minimized => Ok(minimized),
        };
        answers.into_iter().map(|answer| answer.and_then(minimized)).collect()
    }

    /// The values of a model for the first `count` seeds. No node of the process makes such a call twice.
    pub(super) fn answers(&self, state: &State, count: usize) -> Answers {
        let Some(function) = &self.function else { return vec![Ok(f64::NAN); count] };
        let mut all = function.values.lock();
        let known = all.entry(state.hash()).or_default();
        let seeds = Vec::from_iter(known.len() as u32..count as u32);
        known.extend(self.call(&[self.domain.point(state)], &seeds, None));
        known[..count].to_vec()
    }

    /// Those values, with NaN for the missing ones.
    pub fn values_at(&self, state: &State, count: usize) -> Vec<f64> {
        self.answers(state, count).into_iter().map(|answer| answer.unwrap_or(f64::NAN)).collect()
    }

    /// The values that say how good a model is.
    pub fn measure(&self, state: &State) -> Vec<f64> {
        self.values_at(
            state,
            if *state == self.base { self.seeds.min(BASE_SEEDS_MAX) } else { self.seeds },
        )
    }

    /// Whether the run's last model is clearly worse than its base model. The user is told, also if that is unclear.
    fn is_worse_than_start(&self, state: &State) -> bool {
        let [start, end] = [&self.base, state].map(|model| self.values_at(model, self.seeds));
        let comparison = result::compare(&start, &end, self.is_exact);
        let [before, after] = [&start, &end].map(|values| self.settings.shown(mean(values)) as f32);
        let remedy = "a smaller sigma or more evaluations may help";
        match comparison {
            Comparison::Worse => warn!(
                "the run has ended at {after:?}, which is worse than the {before:?} of its start, so the result is the start; {remedy}"
            ),
            Comparison::Unclear => warn!(
                "over {} seeds, the run has ended at {after:?}, and has started at {before:?}. Noise could explain the difference, so \
                 compare both with more calls before you use the result",
                start.len()
            ),
            Comparison::NoWorse => {}
        }
        comparison == Comparison::Worse
    }

    /// Names the parameters that were still on their way at the end.
    fn warn_of_moving(&self, function: &Function, state: &State) {
        let sigmas = Vec::from_iter(self.domain.axes().iter().map(|axis| axis.sigma));
        let moving = std::mem::take(&mut *function.trail.lock())
            .moving(&self.places(&self.domain.point(state)), &sigmas);
        if !moving.is_empty() {
            let tensors = self.tensors();
            let moves = listed(moving.iter().map(|(at, way)| {
                format!("{} by {:.0} sigmas", name_of(&tensors, *at), way.abs() / sigmas[*at])
            }));
            warn!(
                "parameters were still moving when the run ended, so this may not be the minimum. In its second half, it has moved \
                 {moves}; give each parameter a sigma near the distance that it may have to go"
            );
        }
    }

    /// Shows the point of a round to Python's callback, which may end the run with it.
    fn call_back(&self, function: &Function, round: u64, point: &[f64]) {
        let recent = self.settings.shown(function.tally.lock().recent());
        let Some(parent) = &function.parent else { return };
        if parent.lock().is_accepted(round, || self.texts(point), recent) {
            let state = self.domain.state(self.tensors(), &self.domain.coordinates_of(point));
            let state =
                function.accepted.get_or_init(|| state.unwrap_or_else(|| self.base.clone()));
            self.tell(function, state);
        }
    }

    /// Gives the result to Python, or prints it.
    fn tell(&self, function: &Function, state: &State) {
        let (point, tensors) = (self.domain.point(state), state.layout().named_tensors());
        if let Some(parent) = &function.parent {
            let ([calls, dropped], value) =
                (function.counts(), self.settings.shown(mean(&self.measure(state))));
            // JSON has no infinity.
            let line = serde_json::json!({"x": self.texts(&point), "fun": value.to_string(), "calls": calls, "dropped": dropped});
            parent.lock().send(&line);
        } else if tensors.len() == point.len() {
            let each = tensors.iter().zip(point).enumerate().map(|(index, (tensor, value))| {
                let name = self.settings.names_of(index).map(|names| names[value as usize].clone());
                let value = name.unwrap_or_else(|| (value as f32).to_string());
                format!("{} = {}", printable(&tensor.name), printable(&value))
            });
            say!("the agreed parameters: {}", listed(each));
        }
    }
}

impl Objective for BlackBoxObjective {
    fn tensors(&self) -> Vec<TensorSpec> {
        let tensors = self.base.layout().named_tensors().iter();
        tensors.map(|tensor| TensorSpec::new(&tensor.name, &tensor.shape)).collect()
    }

    fn base(&self, _: u64) -> Vec<f32> {
        self.domain.point(&self.base).into_iter().map(|value| value as f32).collect()
    }

    /// The mean of the last calls, whatever the state.
    fn losses(&self, _: &State, ends: &[Option<End<'_>>], _: &[u32], _: &mut Scratch) -> Vec<f64> {
        let recent = self.function.as_ref().map(|function| function.tally.lock().recent());
        vec![self.settings.shown(recent.unwrap_or(f64::NAN)); ends.len()]
    }

    fn note_round(&self, round: u64, point: &[f64]) {
        let Some(function) = &self.function else { return };
        function.trail.lock().note(round, &self.places(point));
        self.call_back(function, round, point);
    }

    fn note_best(&self, round: u64, point: &[f64], value: f64) {
        let Some(function) = &self.function else { return };
        function.tally.lock().note_best(value);
        self.call_back(function, round, point);
    }

    fn values(&self, points: &[Vec<f64>], seeds: &[u32]) -> Vec<f64> {
        let Some(function) = &self.function else { return vec![f64::NAN; points.len()] };
        let answers = self.call(points, seeds, None);
        let mut tally = function.tally.lock();
        if tally.failure.is_none() {
            answers.chunks(2).for_each(|pair| tally.note(pair));
        }
        answers.into_iter().map(|answer| answer.unwrap_or(f64::NAN)).collect()
    }

    fn grads(&self, _: &State, _: &[u32], out: &mut [f32], _: &mut Scratch) -> f64 {
        out.fill(f32::NAN);
        f64::NAN
    }

    fn quality(&self, state: &State, split: Split, scratch: &mut Scratch) -> Evaluation {
        let mut values = match split {
            Split::Sample => self.losses(state, &[None], &[], scratch),
            _ => self.measure(state).into_iter().map(|it| self.settings.shown(it)).collect(),
        };
        values.retain(|value| !value.is_nan());
        let loss = mean(&values);
        Evaluation { loss, accuracy: -loss, count: values.len(), ..Evaluation::default() }
    }

    fn is_differentiable(&self) -> bool {
        false
    }

    fn failure(&self) -> Option<String> {
        const ABSENT: &str = "this run minimizes a function, which each member starts itself: ask the run's creator for it, read it, and \
            put its command after --, or use rumormill.minimize in Python";
        self.function.as_ref().map_or(Some(ABSENT.into()), |own| own.tally.lock().failure.clone())
    }

    fn finish(&self, state: &State) -> Option<State> {
        let function = self.function.as_ref()?;
        function.tally.lock().conclude();
        let start = || self.is_worse_than_start(state).then(|| self.base.clone());
        let other = function.accepted.get().cloned().or_else(start);
        if other.is_none() {
            self.warn_of_moving(function, state);
        }
        self.tell(function, other.as_ref().unwrap_or(state));
        other
    }
}
