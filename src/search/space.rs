//! The coordinates of a search. There is one for each free parameter, in sigmas from its start.

use crate::base::sample::KeyedRng;
use crate::run::manifest::BlackBox;
use crate::subspace::black_box::{Axis, Domain};

/// The least standard deviation of a whole number. A twentieth of the candidates then change it.
const WHOLE_DEVIATION_MIN: f64 = 0.25;

/// Its standard deviation grows to at most this part of a parameter's range. Wider candidates would
/// fold back so often that they mislead.
const RANGE_PART_MAX: f64 = 0.25;

/// What a search must know of a parameter, on the parameter's scale.
#[derive(Clone, Copy, Debug)]
pub(super) struct Dimension {
    /// Where its coordinate is zero.
    pub start: f64,
    /// The unit of its coordinate.
    pub sigma: f64,
    /// Its bounds. They may be infinite.
    pub min: f64,
    pub max: f64,
    /// Whether it is a whole number.
    pub is_whole: bool,
    /// Whether that is the index of a name, so that its order means nothing.
    is_choice: bool,
    axis: Axis,
}

impl Dimension {
    /// The parameter at a coordinate, before it is rounded or folded into its bounds.
    fn at(&self, coordinate: f64) -> f64 {
        self.start + self.sigma * coordinate
    }

    fn coordinate(&self, parameter: f64) -> f64 {
        (parameter - self.start) / self.sigma
    }

    /// The coordinate at which the function is called in place of this one.
    fn rounded(&self, coordinate: f64) -> f64 {
        if !self.is_whole {
            return coordinate;
        }
        self.coordinate(self.at(coordinate).round().clamp(self.min, self.max))
    }

    /// The coordinate that a model gets, if its candidates are about a `mean`. Far from the bounds, it
    /// is that of the folded parameter, in which the function is smoother. Near one, it is the
    /// coordinate itself, in which a minimum at that bound is smooth.
    fn modelled(&self, coordinate: f64, mean: f64) -> f64 {
        let straight = self.axis.straight();
        if self.is_whole
            || straight.contains(&self.at(coordinate))
            || !straight.contains(&self.at(mean))
        {
            return coordinate;
        }
        self.coordinate(self.axis.folded(self.at(coordinate), 0.0))
    }

    /// Where the mean may be in place of this coordinate. Beyond its bounds, a whole number would
    /// never change again, and another parameter folds back.
    fn confined(&self, coordinate: f64) -> f64 {
        let beyond = if self.is_whole { 0.0 } else { self.axis.overshoot() };
        coordinate.clamp(self.coordinate(self.min - beyond), self.coordinate(self.max + beyond))
    }

    /// Its least standard deviation.
    pub(super) fn deviation_min(&self) -> f64 {
        if self.is_whole { WHOLE_DEVIATION_MIN / self.sigma } else { 0.0 }
    }

    /// The standard deviation that it has in place of this one.
    pub(super) fn limited(&self, deviation: f64) -> f64 {
        let most = (RANGE_PART_MAX * (self.max - self.min) / self.sigma).max(1.0);
        deviation.min(most).max(self.deviation_min())
    }

    /// A coordinate for a restart: anywhere between two bounds, or else about a sigma from the start.
    fn anywhere(&self, rng: &mut KeyedRng) -> f64 {
        let range = self.max - self.min;
        let near = self.confined(gaussian(rng));
        if range.is_finite() { self.coordinate(self.min + range * rng.unit_f64()) } else { near }
    }
}

/// A standard normal number, by Box and Muller's method. `libm` has the same bits on every system.
pub(super) fn gaussian(rng: &mut KeyedRng) -> f64 {
    let radius = (-2.0 * libm::log(1.0 - rng.unit_f64())).sqrt();
    radius * libm::cos(std::f64::consts::TAU * rng.unit_f64())
}

/// The parameters of a run.
#[derive(Clone, Debug)]
pub struct Space {
    domain: Domain,
    /// The model's first coordinates.
    start: Vec<f64>,
    pub(super) dimensions: Vec<Dimension>,
}

impl Space {
    /// That of a run with these settings.
    pub fn new(settings: &BlackBox) -> Space {
        let domain = Domain::new(settings);
        let start = domain.at_offset([]);
        let dimension = |(index, (axis, coordinate)): (usize, (&Axis, &f64))| {
            let (min, max) = axis.bounds().into_inner();
            let Axis { sigma, is_whole, .. } = *axis;
            let start = if is_whole { axis.folded(*coordinate, 0.5) } else { *coordinate };
            let is_choice = settings.names_of(index).is_some();
            let dimension = Dimension { start, sigma, min, max, is_whole, is_choice, axis: *axis };
            (!axis.is_fixed()).then_some(dimension)
        };
        let all = domain.axes().iter().zip(&start).enumerate();
        Space { dimensions: all.filter_map(dimension).collect(), domain, start }
    }

    /// The number of free parameters.
    pub(super) fn len(&self) -> usize {
        self.dimensions.len()
    }

    /// The point at which the function is called in place of a `candidate`.
    pub(super) fn rounded(&self, candidate: &[f64]) -> Vec<f64> {
        self.dimensions.iter().zip(candidate).map(|(it, at)| it.rounded(*at)).collect()
    }

    /// The coordinates that a model gets for a `point`, if its candidates are about a `mean`.
    pub(super) fn modelled(&self, point: &[f64], mean: &[f64]) -> Vec<f64> {
        let all = self.dimensions.iter().zip(point).zip(mean);
        all.map(|((dimension, at), mean)| dimension.modelled(*at, *mean)).collect()
    }

    /// Where the distribution's mean may be in place of this one.
    pub(super) fn confined(&self, mean: &[f64]) -> Vec<f64> {
        self.dimensions.iter().zip(mean).map(|(it, at)| it.confined(*at)).collect()
    }

    /// Gives one choice of a `candidate` any of its names, with this `chance`. A normal distribution
    /// would reach only the neighbors in their list.
    pub(super) fn vary_choice(&self, candidate: &mut [f64], chance: f64, rng: &mut KeyedRng) {
        let all = self.dimensions.iter().zip(candidate);
        let mut choices: Vec<_> = all.filter(|(dimension, _)| dimension.is_choice).collect();
        if choices.is_empty() || rng.unit_f64() >= chance {
            return;
        }
        let (dimension, at) = choices.swap_remove(rng.index(choices.len() as u32) as usize);
        let count = (dimension.max - dimension.min) as u32 + 1;
        *at = dimension.coordinate(dimension.min + f64::from(rng.index(count)));
    }

    /// A `mean` with the choices of a `point`. Between two names, there is nothing.
    pub(super) fn with_choices(&self, mean: &[f64], point: &[f64]) -> Vec<f64> {
        let all = self.dimensions.iter().zip(mean).zip(point);
        all.map(|((dimension, mean), at)| if dimension.is_choice { *at } else { *mean }).collect()
    }

    /// A point at which the search begins anew.
    pub(super) fn anywhere(&self, rng: &mut KeyedRng) -> Vec<f64> {
        self.dimensions.iter().map(|dimension| dimension.anywhere(rng)).collect()
    }

    /// The model's coordinates at a point. An empty point is the start.
    pub fn coordinates(&self, point: &[f64]) -> Vec<f64> {
        let mut coordinates = self.start.clone();
        let free = coordinates.iter_mut().zip(self.domain.axes()).filter(|it| !it.1.is_fixed());
        for (((coordinate, axis), dimension), at) in free.zip(&self.dimensions).zip(point) {
            let parameter = dimension.at(*at);
            *coordinate = if axis.is_whole { axis.unfolded(parameter) } else { parameter };
        }
        coordinates
    }

    /// What the function gets at a point.
    pub fn parameters(&self, point: &[f64]) -> Vec<f64> {
        self.domain.parameters(&self.coordinates(point))
    }
}
