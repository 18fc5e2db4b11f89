//! The calls before a run. They show whether the function works, whether its calls can run at the same time, how noisy it is,
//! and whether seeds repeat it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::{Result, bail};
use rumormill::base::id::{Round, Slot};
use rumormill::data::{excerpt, listed};
use rumormill::model::objective::Objective;
use rumormill::run::manifest::Manifest;
use rumormill::spsa::lb8;
use rumormill::spsa::probe::Directions;
use rumormill::subspace::black_box::noise::{self, NOISE_MAX};
use rumormill::subspace::black_box::{Probes, Search, slope};

use super::pool::Dropped;
use super::scratch::Listing;
use super::start::name_of;
use super::{BlackBoxObjective, Function};

/// A function that gives no number for this many seeds at the start has a mistake.
const TRIES: usize = 8;

/// Two values for the same parameters and seed may differ by this part.
const TOLERANCE: f64 = 1e-4;

/// At most this number of directions is measured. The results of games can agree several times by chance.
const DIRECTIONS_MAX: u32 = 10;

/// Values that repeat are no chance if there are this many different ones.
const VALUES_MIN: usize = 4;

/// The number of twins from which noise is estimated.
const TWINS: usize = 3;

/// Whether two values differ by more than rounding.
fn differ(a: f64, b: f64) -> bool {
    a != b && (a - b).abs() >= TOLERANCE * a.abs().max(b.abs())
}

fn pairs_differ(a: [f64; 2], b: [f64; 2]) -> bool {
    differ(slope(a[0], a[1], 1.0), slope(b[0], b[1], 1.0))
}

/// What the first pairs have shown.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Findings {
    /// The scale of their slopes.
    pub(crate) scale_exponent: i32,
    /// Whether the same seed gives the same values, if that was found out.
    pub(crate) repeats: Option<bool>,
    /// How much other seeds change the slopes, relative to their size.
    pub(crate) noise: f64,
}

/// The pairs that were measured so far.
#[derive(Default)]
struct Samples {
    pairs: Vec<[f64; 2]>,
    /// The slopes of a direction with two seeds.
    twins: Vec<[f64; 2]>,
    repeats: Option<bool>,
}

impl Samples {
    fn slopes(&self) -> impl Iterator<Item = f64> + '_ {
        self.pairs
            .iter()
            .map(|[plus, minus]| slope(*plus, *minus, 1.0))
            .filter(|slope| !slope.is_nan())
    }

    fn different_values(&self) -> usize {
        BTreeSet::from_iter(self.pairs.as_flattened().iter().map(|value| value.to_bits())).len()
    }

    fn note_twins(&mut self, first: [f64; 2], twin: [f64; 2]) {
        let slopes = [first, twin].map(|[plus, minus]| slope(plus, minus, 1.0));
        if !slopes.iter().any(|slope| slope.is_nan()) {
            self.twins.push(slopes);
        }
    }

    fn do_twins_agree(&self) -> bool {
        self.twins.iter().all(|[first, twin]| first == twin)
    }

    fn needs_twins(&self) -> bool {
        if self.do_twins_agree() {
            self.different_values() < VALUES_MIN
        } else {
            self.twins.len() < TWINS
        }
    }

    /// `is_steady` says whether two seeds have given the same value at the start.
    fn noise(&self, is_steady: bool) -> f64 {
        let is_flat = !self.pairs.is_empty() && self.different_values() < 2;
        if is_steady && self.do_twins_agree() && !is_flat {
            return 0.0;
        }
        // Zero would claim that the function's values have no noise at all.
        noise::level(&self.twins, self.slopes()).map_or(NOISE_MAX, |level| level.max(f64::EPSILON))
    }
}

impl BlackBoxObjective {
    /// Makes the first calls, and finds out how the program reads its input.
    ///
    /// # Errors
    /// The function gives no number at the base model.
    pub fn try_out(&self) -> Result<()> {
        let Some(function) = &self.function else { return Ok(()) };
        let is_first = function.values.lock().is_empty();
        let mut answers = self.answers(&self.base, 1);
        if answers[0].as_ref().is_err_and(|dropped| !dropped.is_stuck && !dropped.is_ambiguous) {
            answers = self.answers(&self.base, TRIES);
        }
        let is_inline = function.parent.is_some();
        match (answers.iter().position(Result::is_ok), answers.pop()) {
            (None, Some(Err(Dropped { why, .. }))) => {
                let has_answered = why.starts_with("has failed") || why.starts_with("returns");
                let how = match is_inline {
                    true => "",
                    false if has_answered => {
                        "; give first values at which it works, in the table's column value"
                    }
                    false => {
                        "; it must read a line with a seed and the parameters, and print a number"
                    }
                };
                bail!("at the first parameters, your function {why}{how}")
            }
            (Some(seed), _) if is_first => {
                self.watch_second_call(function);
                if !is_inline {
                    let line = self.line(&self.domain.point(&self.base));
                    function.pool.try_persistence(&format!("{seed}{line}\n"));
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn watch_second_call(&self, function: &Function) {
        if !function.pool.is_parallel {
            return;
        }
        let listing = Listing::of(function.pool.folder());
        self.answers(&self.base, 2);
        let Some(name) = listing.rewritten() else { return };
        let name = excerpt(&name.to_string_lossy());
        if function.pool.has_given_workers {
            say!(
                "warning: each call of your function writes the file {name:?}. If it reads that file, too, calls at the same time \
                 disturb each other; then use a temporary file, or set workers=1 (--workers 1)"
            );
        } else {
            function.pool.keep_apart();
            say!(
                "warning: each call of your function writes the file {name:?}, so calls run one at a time, as with workers=1. To use \
                 all cores, write a temporary file instead; if calls cannot disturb each other, set workers= (--workers)"
            );
        }
    }

    fn pair(&self, ends: &[Vec<f64>], seed: u32, at_once: usize) -> [f64; 2] {
        let answers = self.call(ends, &[seed; 2], Some(at_once));
        [0, 1].map(|end| answers[end].clone().unwrap_or(f64::NAN))
    }

    /// Measures a first pair alone and at the same time. If only that changes its values, calls are kept apart from now on.
    fn compare_alone_and_together(
        &self,
        function: &Function,
        ends: &[Vec<f64>],
        samples: &mut Samples,
    ) {
        // This also starts the second process, so that the later calls overlap.
        let twin = self.pair(ends, 1, 2);
        let alone = self.pair(ends, 0, 1);
        let mut repeats = !pairs_differ(alone, self.pair(ends, 0, 2));
        if !repeats && !pairs_differ(alone, self.pair(ends, 0, 1)) && self.is_disturbed(ends, alone)
        {
            function.pool.keep_apart();
            repeats = true;
            say!(
                "warning: your function gives other values when calls run at the same time, as it would with a shared scratch file. \
                 So they run one at a time, as with workers=1. To use all cores, give each call a temporary file"
            );
        } else {
            samples.note_twins(alone, twin);
        }
        samples.pairs.push(alone);
        samples.repeats = Some(repeats);
    }

    /// Whether calls alone keep giving these values, and calls together keep giving others. A game's results could do so once.
    fn is_disturbed(&self, ends: &[Vec<f64>], alone: [f64; 2]) -> bool {
        let has_few_values =
            alone.iter().all(|value| (4.0 * value).fract() == 0.0 && value.abs() <= 2.0);
        let again = || self.pair(ends, 0, 1) == alone && self.pair(ends, 0, 2) != alone;
        (0..if has_few_values { 4 } else { 1 }).all(|_| again())
    }

    /// The two points of a pair around the base model of this run.
    fn ends(&self, run: &Manifest, index: u32) -> Vec<Vec<f64>> {
        let probes =
            Search::first(run).map(|search| Probes { search: Arc::new(search), twins: None });
        // No run has these rounds.
        let round = Round(u64::MAX - u64::from(index));
        let along = Directions { basis: &run.basis(), round, slots: &[Slot(0)] };
        self.domain.pairs(&self.base, along, probes.as_ref())
    }

    /// The function, if this machine makes its calls at the same time, and has not tried that before.
    fn unchecked(&self) -> Option<&Function> {
        let function = self.function.as_deref().filter(|function| function.pool.is_parallel)?;
        (!function.was_compared.swap(true, Ordering::Relaxed)).then_some(function)
    }

    /// Makes sure that calls on this machine do not disturb each other.
    pub(crate) fn check_parallel_calls(&self, run: &Manifest) {
        if let Some(function) = self.unchecked() {
            self.compare_alone_and_together(function, &self.ends(run, 0), &mut Samples::default());
        }
    }

    /// Measures pairs around the base model of this run while it `may_go_on`. If the run `has_audits`, it repeats some.
    pub(crate) fn first_pairs(
        &self,
        run: &Manifest,
        has_audits: bool,
        may_go_on: impl Fn() -> bool,
    ) -> Findings {
        let mut samples = Samples::default();
        for index in (0..DIRECTIONS_MAX).take_while(|_| may_go_on()) {
            let ends = self.ends(run, index);
            if let Some(function) = self.unchecked() {
                self.compare_alone_and_together(function, &ends, &mut samples);
                continue;
            }
            let is_in_doubt =
                samples.repeats != Some(false) && samples.different_values() < VALUES_MIN;
            let needs_twins = samples.needs_twins();
            if index > 1 && !needs_twins && !(has_audits && is_in_doubt) {
                break;
            }
            let at_once = self.function.as_ref().map_or(1, |function| function.workers());
            let first = self.pair(&ends, 2 * index, at_once);
            samples.pairs.push(first);
            if needs_twins {
                samples.note_twins(first, self.pair(&ends, 2 * index + 1, at_once));
            }
            if has_audits && is_in_doubt {
                samples.repeats = Some(!pairs_differ(first, self.pair(&ends, 2 * index, at_once)));
            }
        }
        let at_start = self.values_at(&self.base, 2);
        let mut sizes = Vec::from_iter(
            samples.slopes().map(f64::abs).filter(|size| *size > 0.0 && *size < f64::MAX),
        );
        Findings {
            scale_exponent: lb8::scale_exponent(&mut sizes).unwrap_or(0).clamp(-60, 60),
            repeats: samples.repeats.filter(|_| has_audits),
            noise: samples.noise(at_start[0] == at_start[1]),
        }
    }

    /// Moves each parameter of a function without noise by its sigma, and names those that change nothing.
    pub(crate) fn warn_of_idle_parameters(&self) {
        let (start, value) = (self.domain.point(&self.base), self.values_at(&self.base, 1)[0]);
        let axes = self.domain.axes();
        let mut idle = Vec::from_iter((0..axes.len()).filter(|index| !axes[*index].is_fixed()));
        for sign in [1.0, -1.0] {
            let moved = |index: &usize| {
                let (axis, mut point) = (axes[*index], start.clone());
                let step = if axis.is_whole { axis.sigma.max(1.0) } else { axis.sigma };
                point[*index] = axis.value(axis.coordinate(point[*index]) + sign * step, 0.5);
                point
            };
            let points = Vec::from_iter(idle.iter().map(moved));
            let mut answers =
                self.call(&points, &Vec::from_iter(0..points.len() as u32), None).into_iter();
            idle.retain(|_| {
                answers.next().is_some_and(|answer| answer.is_ok_and(|found| found == value))
            });
        }
        if !idle.is_empty() {
            let tensors = self.tensors();
            say!(
                "warning: at the start, a change by sigma makes no difference to your function for {}. If it rounds them or reads \
                 whole numbers, declare them as such (integrality=, or the type int); otherwise take a larger sigma",
                listed(idle.iter().map(|index| name_of(&tensors, *index)))
            );
        }
    }
}
