//! Keeps a parameter within its bounds.
//!
//! The search moves an unbounded *coordinate*, and the parameter is a function of it. Well inside the bounds, both are equal.
//! Near a bound, the function bends like a parabola, and beyond it turns back. So a minimum at a bound is as smooth as any
//! other, and the search cannot get lost outside. pycma's `BoundTransform` works in the same way.

use super::scale::Scale;
use crate::run::manifest::Bounds;

/// The bend reaches this many sigmas to either side of a bound.
const BEND: f64 = 0.5;

/// Around its turning point, the function is flat for this many sigmas. A parameter that starts at its bound starts at the
/// edge of that stretch. At the turning point itself, both ends of each pair would be equal.
const FLAT: f64 = 1.0 / 256.0;

/// A whole number starts this far inside its bounds, so that the ends of a pair can round to different numbers.
const WHOLE_INSET: f64 = 0.25;

/// A parameter's sigma and bounds. They are on its scale, where the parameter's value has a *place*.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Axis {
    /// The width of the widest probes.
    pub sigma: f64,
    min: f64,
    max: f64,
    /// Whether its places are whole numbers.
    pub is_whole: bool,
    scale: Scale,
    /// Its bounds as the user has given them.
    given: Bounds,
}

impl Axis {
    /// A sigma above half of the range is lowered to that. Wider probes would turn back so far that they mislead.
    pub fn new(sigma: f64, bounds: Bounds) -> Axis {
        let scale = Scale::of(bounds);
        let min = bounds.min.map_or(f64::NEG_INFINITY, |min| scale.place(min));
        let max = bounds.max.map_or(f64::INFINITY, |max| scale.place(max));
        let (sigma, max, is_whole) = match scale {
            Scale::Linear => (sigma, max, bounds.whole),
            Scale::Log => (sigma, max, false),
            Scale::Grid { step, .. } => (sigma / step, max.floor().max(min + 1.0), true),
        };
        let sigma = if min < max { sigma.min(max / 2.0 - min / 2.0) } else { sigma };
        Axis { sigma, min, max, is_whole, scale, given: bounds }
    }

    /// Its least and its highest place. They may be infinite.
    pub fn bounds(&self) -> std::ops::RangeInclusive<f64> {
        self.min..=self.max
    }

    /// Whether the function gets whole numbers.
    pub fn has_whole_values(&self) -> bool {
        self.given.whole
    }

    /// The place of a value.
    pub fn place(&self, value: f64) -> f64 {
        self.scale.place(value)
    }

    /// Whether the parameter has only one value.
    pub fn is_fixed(&self) -> bool {
        self.min == self.max
    }

    /// The distance from a bound to the turning point beyond it.
    pub fn overshoot(&self) -> f64 {
        (BEND + FLAT) * self.sigma
    }

    /// The coordinates that equal their parameter.
    pub fn straight(&self) -> std::ops::RangeInclusive<f64> {
        self.min + BEND * self.sigma..=self.max - BEND * self.sigma
    }

    /// The parameter at a coordinate. A whole number is rounded up if `threshold` and its fraction add up to 1.
    pub fn value(&self, coordinate: f64, threshold: f64) -> f64 {
        let place = self.folded(coordinate, threshold);
        if self.scale == Scale::Linear {
            return place;
        }
        let value = self.scale.value(place);
        let value = if self.given.whole {
            value.round().max(if self.given.log { 1.0 } else { f64::MIN })
        } else {
            value
        };
        value.max(self.given.min.unwrap_or(f64::MIN)).min(self.given.max.unwrap_or(f64::MAX))
    }

    /// The place of that parameter.
    pub fn folded(&self, coordinate: f64, threshold: f64) -> f64 {
        if self.is_fixed() {
            return self.min;
        }
        let (low, high) = (self.min - self.overshoot(), self.max + self.overshoot());
        let mut at = coordinate;
        if (high - low).is_finite() && !(low..=high).contains(&at) {
            at = low + (at - low).rem_euclid(2.0 * (high - low));
        }
        if at < low {
            at = 2.0 * low - at;
        } else if at > high {
            at = 2.0 * high - at;
        }
        let bend = BEND * self.sigma;
        let parabola = |inside: f64| {
            let from_edge = (inside + bend).max(0.0);
            from_edge * (from_edge / (4.0 * bend))
        };
        let mut value = at;
        if at < self.min + bend {
            value = self.min + parabola(at - self.min);
        } else if at > self.max - bend {
            value = self.max - parabola(self.max - at);
        }
        if self.is_whole {
            value = (value + threshold).floor();
        }
        without_negative_zero(value.max(self.min).min(self.max))
    }

    /// A coordinate at which the parameter has this value, or the nearest one that it can have.
    pub fn coordinate(&self, value: f64) -> f64 {
        self.unfolded(self.place(value))
    }

    /// A coordinate at which it has this place.
    pub fn unfolded(&self, value: f64) -> f64 {
        if self.is_fixed() {
            return 0.0;
        }
        let (inset, value) =
            if self.is_whole { (WHOLE_INSET, value.round()) } else { (0.0, value) };
        let value = value.max(self.min + inset).min(self.max - inset);
        let bend = BEND * self.sigma;
        let inside = |distance: f64| 2.0 * (bend * distance).sqrt() - bend;
        if value < self.min + bend {
            self.min + inside(value - self.min)
        } else if value > self.max - bend {
            self.max - inside(self.max - value)
        } else {
            without_negative_zero(value)
        }
    }
}

fn without_negative_zero(number: f64) -> f64 {
    number + 0.0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::sample::KeyedRng;

    #[test]
    fn each_coordinate_gives_a_value_within_the_bounds_and_each_value_has_a_coordinate() {
        let mut rng = KeyedRng::from_seed("bounds", 0, 0);
        for _ in 0..2000 {
            let (min, range) = (f64::from(rng.index(21)) - 10.0, f64::from(rng.index(9)));
            let bounds = Bounds {
                min: (rng.index(3) > 0).then_some(min),
                max: (rng.index(3) > 0).then_some(min + range),
                whole: rng.index(2) == 0,
                ..Bounds::default()
            };
            let axis = Axis::new(10f64.powf(4.0 * rng.unit_f64() - 2.0), bounds);
            let value = axis.value(rng.symmetric(100.0).into(), rng.unit_f64());
            assert!((axis.min..=axis.max).contains(&value), "{axis:?} {value}");
            assert!(!bounds.whole || value.fract() == 0.0);
            let back = axis.value(axis.coordinate(value), 0.5);
            assert!((back - value).abs() < 1e-12, "{axis:?} {value} {back}");
        }
    }

    #[test]
    fn a_grid_and_a_logarithm_give_tidy_values_within_their_bounds() {
        let between = |min, max| Bounds { min: Some(min), max: Some(max), ..Bounds::default() };
        let values = |bounds| {
            let axis = Axis::new(0.5, bounds);
            let mut values: Vec<f64> =
                (-900..900).map(|at| axis.value(f64::from(at) / 50.0, 0.5)).collect();
            values.sort_by(f64::total_cmp);
            values.dedup();
            values
        };
        let tenths = Bounds { grid: Some(0.1), ..between(-0.3, 0.35) };
        assert_eq!(values(tenths), [-0.3, -0.2, -0.1, 0.0, 0.1, 0.2, 0.3]);
        assert_eq!(
            values(Bounds { grid: Some(2.0), whole: true, ..between(1.0, 7.0) }),
            [1.0, 3.0, 5.0, 7.0]
        );
        assert_eq!(
            values(Bounds { log: true, whole: true, ..between(2.0, 5.0) }),
            [2.0, 3.0, 4.0, 5.0]
        );
        let rates = Bounds { log: true, ..between(1e-6, 10.0) };
        assert!(values(rates).iter().all(|value| (1e-6..=10.0).contains(value)));
        let axis = Axis::new(1.0, rates);
        for value in [1e-6, 3e-4, 0.1, 10.0] {
            assert_eq!(axis.value(axis.coordinate(value), 0.5), value);
        }
    }

    #[test]
    fn a_parameter_at_its_bound_is_exactly_there_and_its_probes_differ() {
        let axis = Axis::new(0.3, Bounds { min: Some(0.0), ..Bounds::default() });
        let start = axis.coordinate(0.0);
        assert_eq!(axis.value(start, 0.5), 0.0);
        assert!(axis.value(start + 0.3, 0.5) > axis.value(start - 0.3, 0.5));
    }
}
