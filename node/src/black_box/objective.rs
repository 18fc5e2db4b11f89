//! A black box as an [`Objective`], so that protocol and daemon need not know it.

use std::collections::BTreeMap;
use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Result, bail};
use parking_lot::Mutex;
use rumormill::data::{listed, printable};
use rumormill::model::objective::{Evaluation, Objective, Scratch, Split};
use rumormill::model::params::{End, State, TensorSpec};
use rumormill::subspace::black_box::point;

use super::Start;
use super::pool::{Dropped, Pool};
use super::tally::Tally;
use crate::script::Workplace;
use crate::system::Stream;

/// A function that gives no number for this many seeds at the start has a mistake.
const TRIES: usize = 8;

/// The first round should begin soon, so the base model is measured with at most this number of seeds.
const BASE_SEEDS_MAX: usize = 20;

/// What the function has given, for one seed after the other.
type Answers = Vec<Result<f64, Dropped>>;

/// The running program of a black box.
pub struct Function {
    pool: Pool,
    /// The user's first parameters. A friend needs none.
    pub start: Option<Start>,
    /// The way to the Python that has started this program.
    parent: Option<Mutex<Stream>>,
    tally: Mutex<Tally>,
    calls: AtomicU64,
    /// The values of the first and the last models, by their hashes and by seed.
    values: Mutex<BTreeMap<[u8; 32], Answers>>,
}

impl Function {
    /// The function of a command, which is not empty. No process starts yet.
    pub(crate) fn new(
        (words, place): (&[String], Option<Workplace>),
        (start, parent): (Option<Start>, Option<Stream>),
        workers: usize,
        timeout: Duration,
    ) -> Function {
        let pool = Pool::new(words, place, workers, timeout);
        pool.is_persistent.store(parent.is_some(), Ordering::Relaxed);
        let (tally, calls, values) = Default::default();
        Function { pool, start, parent: parent.map(Mutex::new), tally, calls, values }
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
    /// The sigma of each parameter.
    pub sigmas: Vec<f64>,
    /// Number of seeds with which the last model is measured.
    pub seeds: usize,
}

impl BlackBoxObjective {
    fn line(&self, state: &State, end: Option<End<'_>>) -> String {
        point(state, end, &self.sigmas).iter().map(|value| format!(" {value:?}")).collect()
    }

    fn call(&self, state: &State, ends: &[Option<End<'_>>], seeds: &[u32]) -> Answers {
        let Some(function) = self.function.as_ref().filter(|_| self.failure().is_none()) else {
            return vec![Ok(f64::NAN); seeds.len()];
        };
        function.pool.call_all(seeds, &|index| {
            function.calls.fetch_add(1, Ordering::Relaxed);
            self.line(state, ends[index])
        })
    }

    /// The values of a model for the first `count` seeds. No node of the process makes such a call twice.
    fn answers(&self, state: &State, count: usize) -> Answers {
        let Some(function) = &self.function else { return Vec::new() };
        let mut all = function.values.lock();
        let known = all.entry(state.hash()).or_default();
        let seeds = Vec::from_iter(known.len() as u32..count as u32);
        known.extend(self.call(state, &vec![None; seeds.len()], &seeds));
        known[..count].to_vec()
    }

    /// Those values, with NaN for the missing ones.
    pub fn values(&self, state: &State, count: usize) -> Vec<f64> {
        self.answers(state, count).into_iter().map(|own| own.unwrap_or(f64::NAN)).collect()
    }

    /// The values that say how good a model is.
    pub fn measure(&self, state: &State) -> Vec<f64> {
        self.values(
            state,
            if *state == self.base { self.seeds.min(BASE_SEEDS_MAX) } else { self.seeds },
        )
    }

    /// Makes the first calls, and finds out how the program reads its input.
    ///
    /// # Errors
    /// The function gives no number at the base model.
    pub fn try_out(&self) -> Result<()> {
        let Some(function) = &self.function else { return Ok(()) };
        let is_first = function.values.lock().is_empty();
        let mut answers = self.answers(&self.base, function.workers().min(2));
        if answers.iter().all(|own| own.as_ref().is_err_and(|dropped| !dropped.is_stuck)) {
            answers = self.answers(&self.base, TRIES);
        }
        match (answers.iter().position(Result::is_ok), answers.pop()) {
            (None, Some(Err(Dropped { why, .. }))) => bail!(
                "at the first parameters, your function {why}{}",
                if function.parent.is_none() {
                    "; it must read a line with a seed and the parameters, and print a number"
                } else {
                    ""
                }
            ),
            (Some(seed), _) if is_first && function.parent.is_none() => {
                function.pool.try_persistence(&format!("{seed}{}\n", self.line(&self.base, None)));
            }
            _ => {}
        }
        Ok(())
    }
}

impl Objective for BlackBoxObjective {
    fn tensors(&self) -> Vec<TensorSpec> {
        self.base
            .layout()
            .tensors()
            .iter()
            .map(|own| TensorSpec::new(&own.name, &own.shape))
            .collect()
    }

    fn base(&self, _: u64) -> Vec<f32> {
        self.base.to_vec()
    }

    fn losses(
        &self,
        state: &State,
        ends: &[Option<End<'_>>],
        seeds: &[u32],
        _: &mut Scratch,
    ) -> Vec<f64> {
        let Some(function) = &self.function else { return vec![f64::NAN; ends.len()] };
        if let [None] = ends {
            return vec![function.tally.lock().recent()];
        }
        let answers = self.call(state, ends, seeds);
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
            _ => self.measure(state),
        };
        values.retain(|value| value.is_finite());
        let loss = values.iter().sum::<f64>() / values.len() as f64;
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

    fn finish(&self, state: &State) {
        let Some(function) = &self.function else { return };
        function.tally.lock().conclude();
        let known = function.values.lock().get(&self.base.hash()).map_or(0, Vec::len);
        let (first, last) = (self.values(&self.base, known), self.measure(state));
        if known >= TRIES && first.iter().zip(&last).all(|(first, last)| last > first) {
            tracing::warn!(
                "the run ends worse than it has begun, for each of {known} seeds; take a smaller sigma, or more evaluations"
            );
        }
        let (x, [calls, dropped]) = (point(state, None, &self.sigmas), function.counts());
        let tensors = state.layout().tensors();
        if let Some(parent) = &function.parent {
            let line = serde_json::json!({"x": x, "calls": calls, "dropped": dropped});
            // If Python has ended, the model is still kept.
            let _ = parent.lock().write_all(format!("{line}\n").as_bytes());
        } else if tensors.len() == x.len() {
            let each = tensors
                .iter()
                .zip(x)
                .map(|(own, x)| format!("{} = {}", printable(&own.name), x as f32));
            say!("the agreed parameters: {}", listed(each));
        }
    }
}
