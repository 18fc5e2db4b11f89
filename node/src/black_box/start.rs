//! The parameters with which a black box starts, from a table or from Python.

use std::io::Read;

use anyhow::{Context, Result, anyhow, ensure};
use rumormill::data::excerpt;
use rumormill::data::start::{Parameters, Tuner, parameters};
use rumormill::model::params::doubles::LOW_WORDS;
use rumormill::model::params::{State, TensorSpec};
use rumormill::run::manifest::{BLACK_BOX_PARAMETERS_MAX, BlackBox, Bounds, EngineList};
use rumormill::subspace::black_box::{Domain, START_MAX};
use serde::Deserialize;

/// Maximum length of a table, or of Python's line. The most parameters fit, each with a name, a sigma and bounds.
pub(super) const LEN_MAX: u64 = 256 << 20;

/// A parameter with two bounds and no sigma gets this part of its range.
const RANGE_PART: f64 = 1.0 / 6.0;

/// The first parameters, as the user has given them.
#[derive(Clone, Debug, Deserialize)]
pub struct Start {
    tensors: Vec<(String, Vec<usize>)>,
    /// Their values, tensor by tensor.
    pub values: Vec<f64>,
    /// The width of each one's probes, where the user has given it.
    sigmas: Vec<Option<f64>>,
    /// The bounds of each one. Empty if none has any.
    #[serde(default)]
    bounds: Vec<Bounds>,
    #[serde(skip)]
    list: Option<EngineList>,
    /// Whether Python wants the point of each round.
    #[serde(default)]
    pub(super) has_callback: bool,
}

impl Start {
    /// Reads the table of `--minimize`, and says what is unusual about it.
    pub fn of_table(path: &str) -> Result<Start> {
        let mut bytes = Vec::new();
        let file =
            std::fs::File::open(path).and_then(|file| file.take(LEN_MAX).read_to_end(&mut bytes));
        file.context("cannot read this table of parameters")?;
        let Parameters { rows, tuner, notes } =
            parameters(&bytes).map_err(|problem| anyhow!(problem))?;
        for note in notes {
            say!("note: {path}: {note}");
        }
        let rates = Vec::from_iter(rows.iter().map(|row| row.rate.unwrap_or_default()));
        let start = Start {
            values: rows.iter().map(|row| row.value).collect(),
            sigmas: rows.iter().map(|row| row.sigma).collect(),
            bounds: rows
                .iter()
                .map(|row| Bounds { min: row.min, max: row.max, whole: row.is_whole })
                .collect(),
            tensors: rows.into_iter().map(|row| (row.name, Vec::new())).collect(),
            list: tuner.map(|tuner| match tuner {
                Tuner::Fishtest => EngineList::Fishtest(rates),
                Tuner::OpenBench => EngineList::OpenBench(rates),
            }),
            has_callback: false,
        };
        start.checked()
    }

    pub(super) fn checked(mut self) -> Result<Start> {
        let len =
            |shape: &[usize]| shape.iter().fold(1_usize, |len, side| len.saturating_mul(*side));
        let mut lens = self.tensors.iter().map(|(_, shape)| len(shape));
        let all = lens.try_fold(0_usize, |sum, len| sum.checked_add(len).filter(|_| len > 0));
        let count = self.values.len();
        ensure!(
            all == Some(count)
                && self.sigmas.len() == count
                && [0, count].contains(&self.bounds.len()),
            "an array is empty, or has another shape"
        );
        ensure!(
            (1..=BLACK_BOX_PARAMETERS_MAX).contains(&count),
            "has {count} parameters, but 1 to {BLACK_BOX_PARAMETERS_MAX} are possible"
        );
        ensure!(
            self.tensors.iter().all(|(name, _)| name != LOW_WORDS),
            "the name {LOW_WORDS} is reserved; take another"
        );
        self.bounds.resize(count, Bounds::default());
        for index in 0..count {
            let Bounds { min, max, .. } = self.bounds[index];
            let (value, min, max) =
                (self.values[index], min.unwrap_or(f64::MIN), max.unwrap_or(f64::MAX));
            let name = || self.name_of(index);
            ensure!(
                min <= max,
                "the min of {} is {min}, but its max is {max}; exchange them",
                name()
            );
            ensure!(
                value >= min,
                "{} starts at {value}, below its min of {min}; start within the bounds",
                name()
            );
            ensure!(
                value <= max,
                "{} starts at {value}, above its max of {max}; start within the bounds",
                name()
            );
            ensure!(
                !self.bounds[index].whole || min.ceil() <= max,
                "{} is a whole number, but there is none from {min} to {max}; widen its bounds",
                name()
            );
        }
        Ok(self)
    }

    /// Starts from other values. Fixed parameters keep theirs.
    pub fn take_values(&mut self, values: impl Iterator<Item = f64>) {
        for ((value, sigma), other) in self.values.iter_mut().zip(&self.sigmas).zip(values) {
            if *sigma != Some(0.0) {
                *value = other;
            }
        }
    }

    /// The names and shapes of the parameters.
    pub fn tensors(&self) -> Vec<TensorSpec> {
        self.tensors.iter().map(|(name, shape)| TensorSpec::new(name, shape)).collect()
    }

    /// The name of a parameter, for a message.
    pub fn name_of(&self, index: usize) -> String {
        name_of(&self.tensors(), index)
    }

    /// The bounds that apply to a parameter. A sigma of zero fixes it.
    fn bounds(&self, index: usize) -> Bounds {
        let Bounds { mut min, mut max, whole } = self.bounds[index];
        let mut value = self.values[index];
        if whole {
            (min, max) = (min.map(f64::ceil), max.map(f64::floor));
            value = value.round().max(min.unwrap_or(f64::MIN)).min(max.unwrap_or(f64::MAX));
        }
        if self.sigmas[index] == Some(0.0) {
            (min, max) = (Some(value), Some(value));
        }
        Bounds { min, max, whole }
    }

    /// The sigma of a parameter. `usual` is that of parameters without their own.
    fn sigma(&self, index: usize, usual: Option<f64>) -> Result<f64> {
        let Bounds { min, max, .. } = self.bounds(index);
        let by_range = min.zip(max).map(|(min, max)| RANGE_PART * max - RANGE_PART * min);
        if by_range == Some(0.0) {
            // A fixed parameter has no probes.
            return Ok(1.0);
        }
        let name = || self.name_of(index);
        let sigma = self.sigmas[index].or(usual).or(by_range).with_context(|| {
            format!(
                "{} has no sigma, the change that makes a clear difference; give one with --sigma",
                name()
            )
        })?;
        ensure!(
            sigma > 0.0 && sigma.is_finite(),
            "the sigma of {} is {sigma}, must be above 0, or 0 to fix it",
            name()
        );
        Ok(sigma)
    }

    /// The settings of a run in which these members make this number of calls.
    pub fn settings(
        &self,
        usual_sigma: Option<f64>,
        calls: u64,
        members: usize,
    ) -> Result<BlackBox> {
        if let Some(usual) = usual_sigma {
            ensure!(usual > 0.0 && usual.is_finite(), "--sigma is {usual}, must be above 0");
        }
        let indices = 0..self.values.len();
        let sigmas = indices
            .clone()
            .map(|index| self.sigma(index, usual_sigma))
            .collect::<Result<Vec<f64>>>()?;
        let bounds = Vec::from_iter(indices.map(|index| self.bounds(index)));
        let settings = BlackBox::new(&sigmas, calls, members).with_bounds(&bounds);
        ensure!(
            Domain::new(&settings).free() > 0,
            "all parameters are fixed; give one a sigma above 0, and a max above its min"
        );
        Ok(BlackBox { list: self.list.clone(), ..settings })
    }

    /// The base model.
    pub fn base(&self, domain: &Domain) -> Result<State> {
        let coordinates = domain.coordinates_of(&self.values);
        domain.state(self.tensors(), &coordinates).with_context(|| {
            let mut sigmas = coordinates.iter().zip(domain.axes()).map(|(at, axis)| (at / axis.sigma).abs());
            let index = sigmas.position(|sigmas| sigmas > START_MAX).unwrap_or_default();
            format!(
                "{} starts at {}, which is over {START_MAX} times its sigma; take a larger sigma, or let the function add an offset",
                self.name_of(index),
                self.values[index]
            )
        })
    }

    /// Checks that the sigmas and bounds that this user has given are those of the run.
    pub fn check_against(&self, run: &BlackBox) -> Result<()> {
        const REMEDY: &str = "take the same, or make a new run in another file than run.toml";
        for (index, (sigma, bounds)) in
            run.sigmas().into_iter().zip(run.bounds_of_each()).enumerate()
        {
            let is_fixed = bounds.min.is_some() && bounds.min == bounds.max;
            let given = self.bounds(index);
            ensure!(
                given == Bounds::default() || given == bounds,
                "the run has other bounds for {}, or another type; {REMEDY}",
                self.name_of(index)
            );
            ensure!(
                is_fixed || self.sigmas[index].is_none_or(|given| given == sigma),
                "the run has the sigma {sigma} for {}; {REMEDY}",
                self.name_of(index)
            );
        }
        Ok(())
    }
}

/// The name of the parameter with this index among all, for a message.
pub(super) fn name_of(tensors: &[TensorSpec], mut index: usize) -> String {
    for tensor in tensors {
        match index.checked_sub(tensor.len()) {
            Some(later) => index = later,
            None if tensor.shape.is_empty() => return format!("{:?}", excerpt(&tensor.name)),
            None => return format!("{:?}[{index}]", excerpt(&tensor.name)),
        }
    }
    String::new()
}
