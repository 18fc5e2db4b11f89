//! One descent of the search, from its start until it is stuck.
//!
//! The model is fitted anew after each height. While it ranks the last calls well, it is *trusted*. It
//! then ranks whole generations of which few candidates are called, and bends the distribution
//! towards its curvature. Otherwise a generation has only real calls, as in plain CMA-ES.

use std::collections::VecDeque;
use std::sync::Arc;

use bincode::{Decode, Encode};

use super::call::Call;
use super::cma::Cma;
use super::model::{Model, Terms};
use super::plan::{Estimate, Expectation, Plan};
use super::space::Space;
use crate::base::id::Origin;
use crate::base::sample::KeyedRng;
use crate::base::statistics::{sorted, upper_median};

/// The model is trusted from this rank correlation on, over at least so many of the last calls.
const TRUST: f64 = 0.85;
const RANKED: usize = 15;

/// Of this number of candidates, a member calls the one that a trusted model likes best. A doubted
/// model has fewer to choose from.
const TRUSTED_POOL: u32 = 4;
const DOUBTED_POOL: u32 = 2;

/// A generation that the model ranks has this multiple of the population. It follows once this part
/// of the population has been called.
const IMAGINED: f64 = 1.6;
const CALLED_PART: f64 = 1.0 / 3.0;

/// The part of the way to the model's curvature that such a generation goes.
const BEND: f64 = 0.35;

/// The chance that a candidate tries any name for a choice: in this number of first generations, and
/// later.
const VARIETY: [f64; 2] = [0.7, 0.15];
const YOUNG: usize = 4;

/// The population doubles with each restart, up to this number of times.
const DOUBLINGS_MAX: u32 = 6;

/// A descent ends if its last values differ by less than this part of their size, or by less than
/// this part of their distance from the run's best value.
const FLAT: f64 = 1e-14;
const NEEDLESS: f64 = 1e-3;

/// The number of calls from which the next values are expected.
const EXPECTED_FROM: usize = 16;

/// If so many of these are infinite, the descent is at a wall. A model would lead into that.
const WALL_CALLS: usize = 3;

#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(super) struct Descent {
    restarts: u32,
    cma: Cma,
    /// The last calls, from the oldest on.
    calls: VecDeque<Arc<Call>>,
    /// How many of them the distribution has not learned from.
    unused: usize,
    /// The lower quartile of each of the last generations. Beside a wall, their medians are infinite.
    quartiles: VecDeque<f64>,
}

/// What a descent has made of a height's calls.
#[derive(Default)]
pub(super) struct Fit {
    model: Option<Model>,
    is_trusted: bool,
}

/// What a plan has besides that.
pub(super) struct Occasion {
    pub number: u64,
    pub seed: u64,
    /// The member that calls the model's minimum.
    pub holder: Option<Origin>,
    /// The least value that any member has claimed.
    pub record: f64,
}

/// The value below which one in so many `parts` of them are.
fn quantile(values: impl Iterator<Item = f64>, parts: usize) -> Option<f64> {
    let values = sorted(values);
    values.get(values.len() / parts).copied()
}

/// Kendall's rank correlation of some pairs. Equal values count for nothing.
fn rank_correlation(pairs: &[(f64, f64)]) -> f64 {
    let sign = |a: f64, b: f64| f64::from(a > b) - f64::from(a < b);
    let mut sum = 0.0;
    let mut count = 0.0;
    for (at, a) in pairs.iter().enumerate() {
        for b in &pairs[..at] {
            sum += sign(a.0, b.0) * sign(a.1, b.1);
            count += 1.0;
        }
    }
    sum / count
}

impl Descent {
    /// The first one, which begins at the start and is this `width` wide.
    pub(super) fn first(space: &Space, width: f64) -> Descent {
        Descent::new(Cma::new(space, vec![0.0; space.len()], width), 0)
    }

    fn new(cma: Cma, restarts: u32) -> Descent {
        Descent { restarts, cma, calls: VecDeque::new(), unused: 0, quartiles: VecDeque::new() }
    }

    pub(super) fn restarts(&self) -> u32 {
        self.restarts
    }

    pub(super) fn width(&self) -> f64 {
        self.cma.width()
    }

    /// Its calls, from the newest back.
    pub(super) fn calls(&self) -> impl Iterator<Item = &Arc<Call>> + Clone {
        self.calls.iter().rev()
    }

    fn last_values(&self, count: usize) -> impl Iterator<Item = f64> + Clone {
        self.calls().take(count).map(|call| call.value())
    }

    /// The size of a generation of real calls.
    fn population(&self, space: &Space) -> usize {
        let usual = 4 + (3.0 * libm::log(space.len() as f64)) as usize;
        usual << self.restarts.min(DOUBLINGS_MAX)
    }

    /// The calls after which the distribution can learn again.
    pub(super) fn batch(&self, space: &Space) -> usize {
        (CALLED_PART * self.population(space) as f64).round() as usize
    }

    pub(super) fn add(&mut self, call: Arc<Call>) {
        self.calls.push_back(call);
        self.unused += 1;
    }

    /// Gives a call the value that others have found.
    pub(super) fn correct(&mut self, serial: u64, estimate: Estimate) {
        if let Some(call) = self.calls.iter_mut().find(|call| call.serial == serial) {
            Arc::make_mut(call).estimate = Some(estimate);
        }
    }

    /// Drops all calls of a member. The next model is fitted without them.
    pub(super) fn forget(&mut self, member: Origin) {
        self.unused = self.calls().take(self.unused).filter(|it| it.member != member).count();
        self.calls.retain(|call| call.member != member);
        self.quartiles.clear();
    }

    /// Learns from the calls that were added, and restarts if it is stuck. `best` is the run's best
    /// value.
    pub(super) fn learn(
        &mut self,
        space: &Space,
        terms: Terms,
        best: f64,
        rng: &mut KeyedRng,
    ) -> Fit {
        let population = self.population(space);
        let fit = self.fit(space, terms);
        match &fit.model {
            Some(model) if fit.is_trusted && self.unused >= self.batch(space) => {
                self.imagine_generation(space, model, rng);
            }
            _ if self.unused >= population => self.tell_generation(space),
            _ => return fit,
        }
        self.unused = 0;
        if let Some(least) = self.calls.iter().min_by(|a, b| a.value().total_cmp(&b.value())) {
            self.cma.take_choices(space, &least.point);
        }
        self.quartiles.extend(quantile(self.last_values(population), 4));
        // As in pycma, the patience grows with the generations that the covariance needs.
        let patience = 10 + 30 * space.len() / population;
        self.quartiles.drain(..self.quartiles.len().saturating_sub(2 * patience));
        let kept = terms.calls_max(space.len()).max(3 * population);
        self.calls.drain(..self.calls.len().saturating_sub(kept));
        if self.stagnates(patience) || self.is_flat(3 * population, best) || self.cma.is_spent() {
            let cma = Cma::new(space, space.anywhere(rng), 1.0);
            *self = Descent::new(cma, self.restarts.saturating_add(1));
            return Fit::default();
        }
        fit
    }

    fn fit(&self, space: &Space, terms: Terms) -> Fit {
        if self.last_values(EXPECTED_FROM).filter(|it| it.is_infinite()).count() >= WALL_CALLS {
            return Fit::default();
        }
        let last = self.calls().take(terms.calls_max(space.len()));
        let finite = last.map(|call| (&call.point[..], call.value())).filter(|it| it.1.is_finite());
        let model = Model::fit(space, self.cma.normal(), terms, finite.collect());
        let is_trusted = model.as_ref().is_some_and(|model| {
            let last = self.calls().take(self.unused.clamp(RANKED, 4 * RANKED));
            let pairs: Vec<_> =
                last.map(|it| (model.height(space, &it.point), it.value())).collect();
            self.calls.len() > space.len() + 2 && rank_correlation(&pairs) >= TRUST
        });
        Fit { model, is_trusted }
    }

    /// A generation of the unused calls. If their values are all equal, the distribution widens.
    fn tell_generation(&mut self, space: &Space) {
        let mut calls: Vec<_> = self.calls().take(self.unused).collect();
        calls.sort_by(|a, b| a.value().total_cmp(&b.value()));
        if calls.iter().all(|call| call.value() == calls[0].value()) {
            self.cma.widen(space, 2.0);
        } else {
            let ranked: Vec<Vec<f64>> = calls.iter().map(|call| call.drawn.clone()).collect();
            self.cma.tell(space, &ranked);
        }
    }

    /// A generation of the unused calls and further candidates, which the model ranks.
    fn imagine_generation(&mut self, space: &Space, model: &Model, rng: &mut KeyedRng) {
        let size = (IMAGINED * self.population(space) as f64) as usize;
        let mut drawn: Vec<_> = self.calls().take(self.unused).map(|it| it.drawn.clone()).collect();
        drawn.resize_with(size.max(self.unused), || self.cma.normal().draw(rng));
        let with_height = |drawn: Vec<f64>| (model.height(space, &space.rounded(&drawn)), drawn);
        let mut ranked: Vec<_> = drawn.into_iter().map(with_height).collect();
        ranked.sort_by(|a, b| a.0.total_cmp(&b.0));
        self.cma.tell(space, &ranked.into_iter().map(|(_, drawn)| drawn).collect::<Vec<_>>());
        if let Some(hessian) = model.full_hessian(self.cma.normal()) {
            self.cma.bend(space, &hessian, BEND);
        }
    }

    /// Whether its last generations of this number were no better than as many before.
    fn stagnates(&self, generations: usize) -> bool {
        let quartiles = self.quartiles.iter().copied();
        self.quartiles.len() == 2 * generations
            && upper_median(quartiles.clone().skip(generations))
                >= upper_median(quartiles.take(generations))
    }

    fn is_flat(&self, calls: usize, best: f64) -> bool {
        let low = self.last_values(calls).fold(f64::INFINITY, f64::min);
        let high = self.last_values(calls).fold(low, f64::max);
        self.calls.len() >= calls
            && high - low < FLAT * low.abs() + NEEDLESS * (low - best).max(0.0)
    }

    /// The plan after a `fit`.
    pub(super) fn plan(&self, Fit { model, is_trusted }: Fit, occasion: &Occasion) -> Plan {
        let Occasion { number, seed, holder, record } = *occasion;
        Plan {
            number,
            seed,
            restarts: self.restarts,
            normal: self.cma.normal().clone(),
            pool: if is_trusted { TRUSTED_POOL } else { DOUBTED_POOL },
            variety: if self.quartiles.len() < YOUNG { VARIETY[0] } else { VARIETY[1] },
            first: holder.zip(model.as_ref().and_then(Model::minimum)),
            model,
            expectation: self.expectation(),
            record,
        }
    }

    /// How far its last values are apart.
    pub(super) fn spread(&self) -> f64 {
        self.expectation().map_or(0.0, |it| it.spread)
    }

    fn expectation(&self) -> Option<Expectation> {
        let last = self.calls().take(EXPECTED_FROM).filter(|call| call.value().is_finite());
        let least = last.clone().map(|call| call.value()).reduce(f64::min)?;
        let distances = last.clone().map(|call| call.value() - least);
        // Where all values are equal, a byte of zero says so, and any other value is exact.
        let spread = upper_median(distances.filter(|distance| *distance > 0.0)).unwrap_or(1e-300);
        let error = upper_median(last.map(|call| call.surprise().unwrap_or(f64::INFINITY)));
        let error = error.filter(|error| *error < spread / 2.0);
        spread.is_finite().then_some(Expectation { least, spread, error })
    }

    pub(super) fn is_plausible(&self, n: usize) -> bool {
        self.cma.is_plausible(n)
            && self.unused <= self.calls.len()
            && self.calls().all(|call| call.is_plausible(n))
    }
}
