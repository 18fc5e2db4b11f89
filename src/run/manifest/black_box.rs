//! The settings of a run that minimizes a black box: a function of parameters and a seed, without a gradient.

use serde::{Deserialize, Serialize};

use super::check::{check_ranges, require};
use super::{Manifest, ManifestError, Subspace, is_default};
use crate::model::direction::PAGE_SLOTS;
use crate::model::objective::BLACK_BOX;
use crate::model::params::State;

/// Maximum number of parameters. Each call gets all of them as text.
pub const BLACK_BOX_PARAMETERS_MAX: usize = 1 << 20;

/// Maximum number of entries in [`BlackBox::sigma`], so that a manifest fits its frame.
const SIGMAS_MAX: usize = 10_000;

/// The same for [`BlackBox::bounds`].
const BOUNDS_MAX: usize = 2_000;

/// The same for the bytes of all names in [`BlackBox::choices`].
const NAMES_LEN_MAX: usize = 1 << 16;

/// Maximum number of parameters whose probes adapt. Each height's outcome has four numbers for each. A larger model needs millions
/// of calls before narrower probes would help.
pub const ADAPTIVE_MAX: usize = 1024;

/// A run aims at this number of rounds. Few pairs per round learn most per call, and many keep long runs from waiting for links.
const ROUNDS_AIM: u64 = 1500;
const PAIRS: [u64; 2] = [4, 32];

/// Members with many cores take more pairs, while the run keeps this number of rounds.
const ROUNDS_FEW: u64 = 100;
const PAIRS_MAX: u64 = 64;

/// A short run has fewer than the usual pairs, so that it has this number of rounds.
const ROUNDS_MIN: u64 = 25;

/// The seconds of a fit, divided by the third power of its terms.
const FIT_S: f64 = 4e-10;

/// A fit may take this part of a call's time, or this number of seconds.
const FIT_PART: f64 = 0.05;
const FIT_ALLOWED_S: f64 = 0.005;

/// The first learning rate, in units of sigma.
pub const FIRST_RATE: f64 = 0.25;

/// The noise of a function whose slopes say nothing.
pub const NOISE_MAX: f64 = 2.0;

/// Probes begin to adapt below this noise. It is fitted to COCO's noisy functions.
pub const LOW_NOISE: f64 = 0.1;

/// The values that a parameter may have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Bounds {
    /// The lowest one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub min: Option<f64>,
    /// The highest one. A parameter is fixed if it equals the lowest.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max: Option<f64>,
    /// Whether they are whole numbers.
    #[serde(skip_serializing_if = "is_default")]
    pub whole: bool,
    /// Whether they are searched by their logarithm. The sigma then counts powers of ten.
    #[serde(skip_serializing_if = "is_default")]
    pub log: bool,
    /// The distance between them, if they are on a grid. That begins at the lowest one, or at zero.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub grid: Option<f64>,
}

impl Bounds {
    /// Whether they allow only one value.
    pub fn is_fixed(&self) -> bool {
        self.min.is_some() && self.min == self.max
    }

    /// Whether a grid has room for a second value.
    pub fn has_two_values(&self) -> bool {
        let range = self.max.zip(self.min).map_or(f64::INFINITY, |(max, min)| max - min);
        self.grid.is_none_or(|step| step <= range * (1.0 + f64::EPSILON * 8.0))
    }

    fn are_possible(&self) -> bool {
        let is_possible = |bound: &f64| bound.is_finite() && (!self.whole || bound.fract() == 0.0);
        self.min.iter().chain(&self.max).all(is_possible)
            && self.min.zip(self.max).is_none_or(|(min, max)| min <= max)
            && self.grid.is_none_or(|step| step > 0.0 && is_possible(&step) && !self.log)
            && (self.is_fixed() || self.has_two_values())
            && (!self.log || self.min.iter().chain(&self.max).all(|bound| *bound > 0.0))
    }
}

/// How a run begins whose probes adapt.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Adaptive {
    /// The coordinates of the base model.
    pub start: Vec<f64>,
    /// The function's noise there, relative to its slopes, as the creator has measured it.
    pub noise: f64,
    /// The model of its [search](crate::search). Absent if members call the function in pairs.
    #[serde(default, skip_serializing_if = "is_default")]
    pub surrogate: Option<Surrogate>,
}

/// The terms of the quadratic model that a search fits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Surrogate {
    /// A square for each axis of the distribution.
    Diagonal,
    /// All products of two parameters.
    Full,
}

impl Surrogate {
    /// The most free parameters that it can have. Its work for a height grows with their third
    /// power, or with their sixth.
    pub fn parameters_max(self) -> usize {
        match self {
            Surrogate::Diagonal => 64,
            Surrogate::Full => 32,
        }
    }

    /// The model for so many free `parameters`, if a call takes `call_s` seconds. `None` if they are
    /// too many for a search.
    pub fn choose(parameters: usize, call_s: f64) -> Option<Surrogate> {
        let terms = ((parameters + 1) * (parameters + 2) / 2) as f64;
        let is_quick = terms * terms * terms * FIT_S <= (FIT_PART * call_s).max(FIT_ALLOWED_S);
        let fits = |surrogate: &Surrogate| parameters <= surrogate.parameters_max();
        let full = Some(Surrogate::Full).filter(|it| is_quick && fits(it));
        full.or(Some(Surrogate::Diagonal).filter(fits))
    }
}

/// The list of an engine tuner with which a run has begun. The result is written in the same form, with the same last column.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EngineList {
    /// Fishtest's list, and its learning rates.
    Fishtest(Vec<f64>),
    /// OpenBench's list, and its learning rates.
    OpenBench(Vec<f64>),
}

/// A parameter that is one of some names. Its value is the index of that name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Choices {
    /// Its index among all parameters.
    pub parameter: usize,
    /// The words that the function gets.
    pub names: Vec<String>,
}

impl Choices {
    /// The bounds of such a parameter.
    pub fn bounds(&self) -> Bounds {
        let last = self.names.len() as f64 - 1.0;
        Bounds { min: Some(0.0), max: Some(last), whole: true, ..Bounds::default() }
    }

    /// Whether a name is one word, which a line of the function can carry.
    pub fn is_name(name: &str) -> bool {
        !name.is_empty()
            && !name.contains(|letter: char| letter.is_whitespace() || letter.is_control())
    }
}

/// The settings of a black box.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BlackBox {
    /// The width of probes: numbers of successive parameters, each with their sigma.
    pub sigma: Vec<(u32, f64)>,
    /// The run ends after this number of calls by all members. Zero turns this off.
    pub evaluations: u64,
    /// How many of these are made before the first round and after the last one.
    pub reserved: u64,
    /// Mirrored pairs that a member measures in a round.
    pub pairs: u16,
    /// The number to which they grow if a member has many cores.
    pub pairs_max: u16,
    /// Numbers of successive parameters, each with their bounds. Empty if no parameter has any.
    #[serde(default, skip_serializing_if = "is_default")]
    pub bounds: Vec<(u32, Bounds)>,
    /// Absent if probes keep the width of sigma: with a fixed learning rate, or with more than
    /// [`ADAPTIVE_MAX`] parameters.
    #[serde(default, skip_serializing_if = "is_default")]
    pub adaptive: Option<Adaptive>,
    /// Absent if the result is an ordinary table.
    #[serde(default, skip_serializing_if = "is_default")]
    pub list: Option<EngineList>,
    /// The parameters that are choices, in their order.
    #[serde(default, skip_serializing_if = "is_default")]
    pub choices: Vec<Choices>,
    /// Whether the highest value is wanted. The run then minimizes its negative.
    #[serde(default, skip_serializing_if = "is_default")]
    pub maximizes: bool,
}

fn run_lengths<T: Copy + PartialEq>(values: &[T]) -> Vec<(u32, T)> {
    values.chunk_by(|a, b| a == b).map(|run| (run.len() as u32, run[0])).collect()
}

fn expanded<T: Copy>(runs: &[(u32, T)]) -> impl Iterator<Item = T> + '_ {
    runs.iter().flat_map(|&(count, value)| std::iter::repeat_n(value, count as usize))
}

/// The usual and the most pairs of a member in a round, if members make `calls` calls together, and it should have `least`.
fn pairs(calls: u64, members: usize, least: u64) -> (u16, u16) {
    let within = |rounds: u64| calls / (2 * rounds * members.max(1) as u64);
    let pairs = within(ROUNDS_AIM).clamp(least, PAIRS[1]).min(within(ROUNDS_MIN)).max(1);
    (pairs as u16, within(ROUNDS_FEW).clamp(pairs, PAIRS_MAX) as u16)
}

impl BlackBox {
    /// The settings for this number of members, who will make about `calls` calls together.
    pub fn new(sigmas: &[f64], calls: u64, members: usize) -> BlackBox {
        let (pairs, pairs_max) = pairs(calls, members, PAIRS[0]);
        BlackBox {
            sigma: run_lengths(sigmas),
            evaluations: calls,
            reserved: 0,
            pairs,
            pairs_max,
            bounds: Vec::new(),
            adaptive: None,
            list: None,
            choices: Vec::new(),
            maximizes: false,
        }
    }

    /// These settings with the bounds of each parameter.
    pub fn with_bounds(self, bounds: &[Bounds]) -> BlackBox {
        let has_any = !bounds.iter().all(is_default);
        BlackBox { bounds: if has_any { run_lengths(bounds) } else { Vec::new() }, ..self }
    }

    /// These settings with probes that adapt. With little noise, each round teaches something, so members share the fewest pairs
    /// of a round instead of each having them.
    pub fn adapting(mut self, adaptive: Adaptive, calls: u64, members: usize) -> BlackBox {
        if adaptive.noise < LOW_NOISE {
            let least = PAIRS[0].div_ceil(members.max(1) as u64);
            (self.pairs, self.pairs_max) = pairs(calls, members, least);
        }
        BlackBox { adaptive: Some(adaptive), ..self }
    }

    /// The function's value for one that the run minimizes, or the other way round.
    pub fn shown(&self, value: f64) -> f64 {
        if self.maximizes { 0.0 - value } else { value }
    }

    /// The names of a parameter, if it is a choice.
    pub fn names_of(&self, parameter: usize) -> Option<&[String]> {
        let place = self.choices.binary_search_by_key(&parameter, |choices| choices.parameter);
        Some(&self.choices[place.ok()?].names)
    }

    /// The model of its search, if it has one.
    pub fn surrogate(&self) -> Option<Surrogate> {
        self.adaptive.as_ref()?.surrogate
    }

    /// The most rounds that its calls can take. Some of a search have none.
    pub fn rounds_max(&self) -> u64 {
        let is_limited = self.evaluations > 0 && self.surrogate().is_none();
        if is_limited { self.evaluations / 2 } else { 1 << 32 }
    }

    /// The settings of a run that goes on from this model.
    pub fn continued_from(mut self, model: &State) -> BlackBox {
        if let Some((adaptive, start)) = self.adaptive.as_mut().zip(model.doubles()) {
            adaptive.start = start;
        }
        self
    }

    /// The sigma of each parameter.
    pub fn sigmas(&self) -> Vec<f64> {
        expanded(&self.sigma).collect()
    }

    /// The bounds of each parameter. It never ends.
    pub fn bounds_of_each(&self) -> impl Iterator<Item = Bounds> + '_ {
        expanded(&self.bounds).chain(std::iter::repeat(Bounds::default()))
    }

    fn check_additions(&self, parameters: u64) -> Result<(), ManifestError> {
        let entries = self.bounds.len();
        require!(
            entries <= BOUNDS_MAX,
            "black_box.bounds",
            "change {entries} times from one parameter to the next, at most {BOUNDS_MAX}; give whole arrays the same bounds"
        );
        let bounded: u64 = self.bounds.iter().map(|(count, _)| u64::from(*count)).sum();
        require!(
            (entries == 0 || bounded == parameters)
                && self.bounds.iter().all(|(_, bounds)| bounds.are_possible()),
            "black_box.bounds",
            "must cover {parameters} parameters, each with a min that is at most its max"
        );
        let names = self.choices.iter().flat_map(|choices| &choices.names);
        let bytes: usize = names.clone().map(|name| name.len() + 3).sum();
        require!(
            bytes <= NAMES_LEN_MAX,
            "black_box.choices",
            "have {bytes} bytes, at most {NAMES_LEN_MAX}; let the function look long names up"
        );
        let has_names = |(parameter, bounds): (usize, Bounds)| {
            self.names_of(parameter).is_none_or(|names| {
                let is_index = |bound: Option<f64>| {
                    bound.is_some_and(|it| (0.0..names.len() as f64).contains(&it))
                };
                bounds.whole && is_index(bounds.min) && is_index(bounds.max)
            })
        };
        require!(
            self.choices.is_sorted_by(|a, b| a.parameter < b.parameter)
                && names.clone().all(|name| Choices::is_name(name))
                && (0..parameters as usize).zip(self.bounds_of_each()).all(has_names),
            "black_box.choices",
            "do not fit the parameters: `rumormill init --minimize` writes them"
        );
        require!(
            self.adaptive.as_ref().is_none_or(|Adaptive { start, noise, .. }| {
                start.len() as u64 == parameters
                    && start.len() <= ADAPTIVE_MAX
                    && start.iter().all(|coordinate| coordinate.is_finite())
                    && (0.0..=NOISE_MAX).contains(noise)
            }),
            "black_box.adaptive",
            "does not fit the parameters: `rumormill init --minimize` writes it"
        );
        Ok(())
    }
}

impl Manifest {
    /// This manifest for a black box. Its rounds are only a limit, since members make as many calls as they can.
    pub fn with_black_box(self, black_box: BlackBox) -> Manifest {
        Manifest {
            model: BLACK_BOX.into(),
            rounds: black_box.rounds_max(),
            rounds_per_height: if black_box.surrogate().is_some() { 1 } else { 4 },
            step_24: (FIRST_RATE * f64::from(1 << 24)) as u32,
            subspace: Subspace {
                slots_per_round: PAGE_SLOTS as u32,
                step_auto: true,
                ..self.subspace
            },
            black_box: Some(black_box),
            ..self
        }
    }

    /// Whether the run minimizes a black box.
    pub fn is_black_box(&self) -> bool {
        self.black_box.is_some()
    }

    /// Whether the run minimizes a black box with probes that adapt.
    pub fn has_adaptive_probes(&self) -> bool {
        self.black_box.as_ref().is_some_and(|settings| settings.adaptive.is_some())
    }

    /// Whether members call a black box in pairs, and are weighed by their momenta.
    pub fn weighs_pairs(&self) -> bool {
        self.is_black_box() && self.surrogate().is_none() && self.ruleset().weighed_pairs
    }

    /// The number of entries in the direction of a black box's pair. Probes that adapt have none
    /// for fixed parameters.
    pub fn pair_direction_len(&self) -> usize {
        let Some(settings) = &self.black_box else { return 0 };
        let all: u32 = settings.sigma.iter().map(|(count, _)| count).sum();
        let fixed = settings.bounds.iter().filter(|(_, bounds)| bounds.is_fixed());
        let fixed: u32 = fixed.map(|(count, _)| count).sum();
        (if settings.adaptive.is_some() { all - fixed } else { all }) as usize
    }

    /// About how many rounds the run has at most. Those of a search end with its calls.
    pub fn expected_rounds(&self) -> u64 {
        let settings =
            self.black_box.as_ref().filter(|it| it.surrogate().is_some() && it.evaluations > 0);
        settings.map_or(u64::MAX, |settings| settings.evaluations / 2).min(self.rounds_total())
    }

    /// The model of the run's [search](crate::search), if it has one.
    pub fn surrogate(&self) -> Option<Surrogate> {
        self.black_box.as_ref()?.surrogate()
    }

    pub(super) fn check_black_box(&self) -> Result<(), ManifestError> {
        require!(
            self.is_black_box() == (self.model == BLACK_BOX),
            "black_box",
            "belongs to the model {BLACK_BOX}: `rumormill init --minimize` writes both"
        );
        let Some(own) = &self.black_box else { return Ok(()) };
        require!(
            self.sparse.is_none() && !self.has_local_steps() && !self.validates(),
            "black_box",
            "has no sparse method, local steps, guard or validation rows"
        );
        let (entries, is_width) = (own.sigma.len(), |sigma: f64| sigma > 0.0 && sigma.is_finite());
        require!(
            entries <= SIGMAS_MAX,
            "black_box.sigma",
            "changes {entries} times from one parameter to the next, at most {SIGMAS_MAX}; give whole arrays one sigma"
        );
        require!(
            own.sigma.iter().all(|(_, sigma)| is_width(*sigma)),
            "black_box.sigma",
            "must be above 0"
        );
        let parameters = own.sigma.iter().map(|(count, _)| u64::from(*count)).sum();
        check_ranges(&[("black_box.sigma", parameters, 1, BLACK_BOX_PARAMETERS_MAX as u64)])?;
        own.check_additions(parameters)?;
        if let Some(surrogate) = own.surrogate() {
            let is_free = |bounds: &Bounds| !bounds.is_fixed();
            let free = own.bounds_of_each().take(parameters as usize).filter(is_free).count();
            let most = surrogate.parameters_max();
            require!(
                (1..=most).contains(&free)
                    && self.rounds_per_height == 1
                    && !self.compares_members()
                    && !self.is_of_earlier_release(),
                "black_box.adaptive.surrogate",
                "needs 1 to {most} free parameters, one round in a height, and no aggregation rule"
            );
        }
        check_ranges(&[
            ("black_box.evaluations", own.evaluations, 0, 1 << 40),
            ("black_box.pairs", own.pairs.into(), 1, own.pairs_max.into()),
            ("black_box.pairs_max", own.pairs_max.into(), 1, self.subspace.slots_per_round.into()),
        ])
    }
}
