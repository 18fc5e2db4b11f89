//! The coordinates of a search. There is one for each free parameter, in sigmas from its start.

use crate::run::manifest::BlackBox;
use crate::subspace::black_box::{Axis, Domain};

/// The least standard deviation of a whole number. A twentieth of the candidates then change it.
const WHOLE_DEVIATION_MIN: f64 = 0.25;

/// What a search must know of a parameter, in the parameter's own units.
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
    pub(super) fn rounded(&self, coordinate: f64) -> f64 {
        if !self.is_whole {
            return coordinate;
        }
        self.coordinate(self.at(coordinate).round().clamp(self.min, self.max))
    }

    /// Where the mean may be in place of this coordinate. Beyond its bounds, a whole number would
    /// never change again. Other parameters fold back.
    pub(super) fn confined(&self, coordinate: f64) -> f64 {
        if !self.is_whole {
            return coordinate;
        }
        coordinate.clamp(self.coordinate(self.min), self.coordinate(self.max))
    }

    /// The standard deviation that it has in place of this one.
    pub(super) fn limited(&self, deviation: f64) -> f64 {
        let least = if self.is_whole { WHOLE_DEVIATION_MIN / self.sigma } else { 0.0 };
        deviation.min((self.max - self.min) / 2.0 / self.sigma).max(least)
    }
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
        let dimension = |((axis, coordinate), parameter): ((&Axis, &f64), f64)| {
            let (min, max) = axis.bounds().into_inner();
            let start = if axis.is_whole { parameter } else { *coordinate };
            let Axis { sigma, is_whole, .. } = *axis;
            (!axis.is_fixed()).then_some(Dimension { start, sigma, min, max, is_whole })
        };
        let all = domain.axes().iter().zip(&start).zip(domain.parameters(&start));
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

    /// The model's coordinates at a point. An empty point is the start.
    pub fn coordinates(&self, point: &[f64]) -> Vec<f64> {
        let mut coordinates = self.start.clone();
        let free = coordinates.iter_mut().zip(self.domain.axes()).filter(|it| !it.1.is_fixed());
        for (((coordinate, axis), dimension), at) in free.zip(&self.dimensions).zip(point) {
            let parameter = dimension.at(*at);
            *coordinate = if axis.is_whole { axis.coordinate(parameter) } else { parameter };
        }
        coordinates
    }

    /// What the function gets at a point.
    pub fn parameters(&self, point: &[f64]) -> Vec<f64> {
        self.domain.parameters(&self.coordinates(point))
    }
}
