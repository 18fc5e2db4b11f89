//! The parameters with which a black box starts, from a table or from Python.

use std::collections::BTreeMap;
use std::io::Read;
use std::ops::Range;

use anyhow::{Context, Result, anyhow, ensure};
use rumormill::data::start::{Parameter, Parameters, Tuner, parameters};
use rumormill::data::{excerpt, listed};
use rumormill::model::params::doubles::LOW_WORDS;
use rumormill::model::params::{Layout, State, TensorSpec};
use rumormill::run::manifest::{BLACK_BOX_PARAMETERS_MAX, BlackBox, Bounds, Choices, EngineList};
use rumormill::subspace::black_box::{Domain, START_MAX};
use serde::Deserialize;

/// Maximum length of a table, or of Python's line. The most parameters fit, each with a name, a sigma and bounds.
pub(super) const LEN_MAX: u64 = 256 << 20;

/// A parameter with two bounds and no sigma gets this part of its range.
const RANGE_PART: f64 = 1.0 / 6.0;

/// The sigma of a choice without its own. Probes then reach the names beside it.
const CHOICE_SIGMA: f64 = 0.5;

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
    /// Those that are choices, in their order.
    #[serde(default)]
    choices: Vec<Choices>,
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
        let choices = |(parameter, row): (usize, &Parameter)| {
            (!row.choices.is_empty()).then(|| Choices { parameter, names: row.choices.clone() })
        };
        let start = Start {
            choices: rows.iter().enumerate().filter_map(choices).collect(),
            values: rows.iter().map(|row| row.value).collect(),
            sigmas: rows.iter().map(|row| row.sigma).collect(),
            bounds: rows
                .iter()
                .map(|row| Bounds {
                    min: row.min,
                    max: row.max,
                    whole: row.is_whole,
                    log: row.is_log,
                    grid: row.grid,
                })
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
        for choices in &self.choices {
            let bounds =
                self.bounds.get_mut(choices.parameter).context("a choice has no parameter")?;
            *bounds = choices.bounds();
        }
        for index in 0..count {
            self.check_scale(index)?;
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

    fn check_scale(&self, index: usize) -> Result<()> {
        let bounds @ Bounds { min, whole, log, grid, .. } = self.bounds[index];
        let name = || self.name_of(index);
        ensure!(
            !log || min.unwrap_or(self.values[index]) > 0.0,
            "{} has a log scale, so its values must be above 0; give it a min such as 1e-6",
            name()
        );
        let Some(step) = grid else { return Ok(()) };
        ensure!(
            !log,
            "{} has a grid and a log scale; take one, or list its values as choices",
            name()
        );
        ensure!(
            step > 0.0
                && (!whole || step.fract() == 0.0)
                && (bounds.is_fixed() || bounds.has_two_values()),
            "the grid of {} is {step}; it must be above 0, fit between its bounds, and be whole for an int",
            name()
        );
        Ok(())
    }

    /// The parameters of an earlier result, which have these `values`.
    pub fn of_tensors(tensors: Vec<TensorSpec>, values: Vec<f64>) -> Start {
        Start {
            tensors: tensors.into_iter().map(|tensor| (tensor.name, tensor.shape)).collect(),
            sigmas: vec![None; values.len()],
            bounds: Vec::new(),
            values,
            choices: Vec::new(),
            list: None,
            has_callback: false,
        }
    }

    /// The index of each tensor's first parameter, by its name and shape.
    fn places(&self) -> impl Iterator<Item = (&(String, Vec<usize>), Range<usize>)> {
        self.tensors.iter().scan(0, |end, tensor| {
            let first = *end;
            *end += tensor.1.iter().product::<usize>();
            Some((tensor, first..*end))
        })
    }

    fn names_of(&self, index: usize) -> Option<&[String]> {
        let place = self.choices.binary_search_by_key(&index, |choices| choices.parameter).ok()?;
        Some(&self.choices[place].names)
    }

    /// Takes the values of the `earlier` parameters that have the same names, and says which do not.
    /// Fixed parameters keep their values.
    pub fn take_values(&mut self, earlier: &Start) -> Result<()> {
        let known: BTreeMap<_, _> = earlier.places().collect();
        let mut values = self.values.clone();
        let mut new = Vec::new();
        for (tensor, indices) in self.places() {
            let Some(others) = known.get(tensor) else {
                new.push(format!("{:?}", excerpt(&tensor.0)));
                continue;
            };
            for (index, other) in
                indices.zip(others.clone()).filter(|it| self.sigmas[it.0] != Some(0.0))
            {
                let value = earlier.values[other];
                let by_name = |(names, old): (&[String], &[String])| {
                    let place = names.iter().position(|name| Some(name) == old.get(value as usize));
                    place.map_or(values[index], |place| place as f64)
                };
                let is_possible = !self.bounds[index].log || value > 0.0;
                let value =
                    self.names_of(index).zip(earlier.names_of(other)).map_or(value, by_name);
                values[index] = if is_possible { value } else { values[index] };
            }
        }
        ensure!(
            new.len() < self.tensors.len(),
            "it has none of these parameters: {}",
            listed(new.into_iter())
        );
        if !new.is_empty() {
            say!(
                "note: --from has no such parameters, so they keep their first values: {}",
                listed(new.into_iter())
            );
        }
        self.values = values;
        Ok(())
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
        let given @ Bounds { mut min, mut max, whole, .. } = self.bounds[index];
        let mut value = self.values[index];
        if whole {
            (min, max) = (min.map(f64::ceil), max.map(f64::floor));
            value = value.round().max(min.unwrap_or(f64::MIN)).min(max.unwrap_or(f64::MAX));
        }
        if self.sigmas[index] == Some(0.0) {
            (min, max) = (Some(value), Some(value));
        }
        Bounds { min, max, ..given }
    }

    /// The sigma of a parameter. `usual` is that of parameters without their own.
    fn sigma(&self, index: usize, usual: Option<f64>) -> Result<f64> {
        let Bounds { min, max, log, .. } = self.bounds(index);
        let place = |bound: f64| if log { bound.log10() } else { bound };
        let by_range =
            min.zip(max).map(|(min, max)| RANGE_PART * place(max) - RANGE_PART * place(min));
        // A sigma for all parameters is in their own units.
        let usual = match self.names_of(index) {
            Some(_) => Some(CHOICE_SIGMA),
            None if log => by_range.or(Some(1.0)),
            None => usual,
        };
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
        Ok(BlackBox { list: self.list.clone(), choices: self.choices.clone(), ..settings })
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
            let given = self.bounds(index);
            ensure!(
                given == Bounds::default()
                    || (given == bounds && self.names_of(index) == run.names_of(index)),
                "the run has other bounds for {}, or another type; {REMEDY}",
                self.name_of(index)
            );
            ensure!(
                bounds.is_fixed() || self.sigmas[index].is_none_or(|given| given == sigma),
                "the run has the sigma {sigma} for {}; {REMEDY}",
                self.name_of(index)
            );
        }
        Ok(())
    }
}

/// The name of each parameter of a model, for a table.
pub(super) fn names(layout: &Layout) -> impl Iterator<Item = String> + '_ {
    layout.named_tensors().iter().flat_map(|tensor| {
        (0..tensor.len).map(move |index| {
            if tensor.shape.is_empty() {
                tensor.name.clone()
            } else {
                format!("{}[{index}]", tensor.name)
            }
        })
    })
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
