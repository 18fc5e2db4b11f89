//! The parameters of a black box: what its model means, and where its function is called.

use std::sync::Arc;

use super::bounds::Axis;
use super::search::Search;
use crate::base::id::{Round, RunId, Slot};
use crate::base::sample::KeyedRng;
use crate::model::objective::Objective;
use crate::model::params::{End, Layout, State, TensorSpec};
use crate::run::manifest::BlackBox;
use crate::spsa::probe::Directions;

/// Binary logarithm of the unit of a model whose probes do not adapt, in sigmas. The range is then about a million sigmas to
/// either side.
const LSB_LOG2: i32 = -10;

/// There, a parameter may start this many sigmas from zero. That leaves half of the range.
pub const START_MAX: f64 = (1 << 19) as f64;

/// The threshold that rounds to the nearest whole number.
const NEAREST: f64 = 0.5;

/// Where the pairs of an assignment are, if probes adapt.
#[derive(Clone, Debug, PartialEq)]
pub struct Probes {
    /// The search before their round, as far as the node knows it.
    pub search: Arc<Search>,
    /// A slot, and the slot that repeats its direction with another seed.
    pub twins: Option<[Slot; 2]>,
}

// A search has only finite numbers.
impl Eq for Probes {}

/// The sigmas and bounds of all parameters.
#[derive(Clone, Debug)]
pub struct Domain {
    axes: Vec<Axis>,
    /// The first coordinates, if probes adapt.
    start: Option<Vec<f64>>,
}

impl Domain {
    /// That of a run.
    pub fn new(settings: &BlackBox) -> Domain {
        let parameters = settings.sigmas().into_iter().zip(settings.bounds_of_each());
        Domain {
            axes: parameters.map(|(sigma, bounds)| Axis::new(sigma, bounds)).collect(),
            start: settings.adaptive.as_ref().map(|adaptive| adaptive.start.clone()),
        }
    }

    /// The parameters, in the order of the model.
    pub fn axes(&self) -> &[Axis] {
        &self.axes
    }

    /// The number of parameters that are not fixed.
    pub fn free(&self) -> usize {
        self.axes.iter().filter(|axis| !axis.is_fixed()).count()
    }

    /// The coordinates of these parameters.
    pub fn coordinates_of(&self, point: &[f64]) -> Vec<f64> {
        self.axes.iter().zip(point).map(|(axis, value)| axis.coordinate(*value)).collect()
    }

    /// The model at these coordinates. `None` if they do not fit the tensors, or one is beyond [`START_MAX`].
    pub fn state(&self, tensors: Vec<TensorSpec>, coordinates: &[f64]) -> Option<State> {
        if self.start.is_some() {
            return State::of_doubles(tensors, coordinates).ok();
        }
        let value = |(coordinate, axis): (&f64, &Axis)| {
            let units = coordinate / axis.sigma;
            (units.abs() <= START_MAX).then(|| (units * f64::from(1 << -LSB_LOG2)).round() as i32)
        };
        let values = coordinates.iter().zip(&self.axes).map(value).collect::<Option<_>>()?;
        let lsbs = vec![LSB_LOG2; tensors.len()];
        State::from_values(Layout::new(tensors).with_lsbs(&lsbs)?, values).ok()
    }

    /// The parameters of a model.
    pub fn point(&self, state: &State) -> Vec<f64> {
        let coordinates = state.doubles().unwrap_or_else(|| self.fixed_width_end(state, None));
        self.values(coordinates, || NEAREST)
    }

    /// The parameters at these coordinates.
    pub fn parameters(&self, coordinates: &[f64]) -> Vec<f64> {
        self.values(coordinates.to_vec(), || NEAREST)
    }

    /// The coordinates at an offset from the start. It has an entry for each free parameter, in sigmas.
    pub fn at_offset(&self, offset: impl IntoIterator<Item = f64>) -> Vec<f64> {
        let mut coordinates = self.start.clone().unwrap_or_default();
        let free = coordinates.iter_mut().zip(&self.axes).filter(|(_, axis)| !axis.is_fixed());
        for ((coordinate, axis), offset) in free.zip(offset) {
            *coordinate += axis.sigma * offset;
        }
        coordinates
    }

    fn fixed_width_end(&self, state: &State, end: Option<End<'_>>) -> Vec<f64> {
        let mut units = vec![0.0; state.layout().dim()];
        state.write(end, &mut units);
        units.iter().zip(&self.axes).map(|(units, axis)| f64::from(*units) * axis.sigma).collect()
    }

    fn values(&self, coordinates: Vec<f64>, mut threshold: impl FnMut() -> f64) -> Vec<f64> {
        let value = |(coordinate, axis): (f64, &Axis)| {
            axis.value(coordinate, if axis.is_whole { threshold() } else { NEAREST })
        };
        coordinates.into_iter().zip(&self.axes).map(value).collect()
    }

    /// The two points of each slot's pair, one after the other. Whole numbers are rounded at random, and alike at both ends.
    pub fn pairs(
        &self,
        state: &State,
        Directions { basis, round, slots }: Directions<'_>,
        probes: Option<&Probes>,
    ) -> Vec<Vec<f64>> {
        let pair = |slot: &Slot| {
            let slot = match probes.and_then(|probes| probes.twins) {
                Some([first, twin]) if twin == *slot => first,
                _ => *slot,
            };
            let ends = match probes {
                Some(Probes { search, .. }) => {
                    search.ends(&basis.draws, round, slot).map(|offset| self.at_offset(offset))
                }
                None => {
                    let direction = &basis.direction(round, slot);
                    let end = |plus| Some(End { direction, epsilon_log2: 0, plus });
                    [true, false].map(|plus| self.fixed_width_end(state, end(plus)))
                }
            };
            ends.map(|coordinates| {
                let mut rng = keyed("rumormill v23 rounding", &basis.draws, round, slot);
                self.values(coordinates, || rng.unit_f64())
            })
        };
        slots.iter().flat_map(pair).collect()
    }

    /// The slope along each slot's direction, from its pair of calls. All members have the same seed for a slot, so they can repeat
    /// each other's calls.
    pub fn slopes(
        &self,
        objective: &dyn Objective,
        state: &State,
        along: Directions<'_>,
        probes: Option<&Probes>,
    ) -> Vec<f64> {
        let Directions { basis, round, slots } = along;
        let seeds = slots.iter().flat_map(|slot| {
            // It fits a signed integer of any language.
            [keyed("rumormill v22 pair", &basis.draws, round, *slot).next_u32() >> 1; 2]
        });
        let center = match probes {
            Some(Probes { search, .. }) => self.values(self.at_offset(search.offset()), || NEAREST),
            None => self.point(state),
        };
        objective.note_round(round.0, &center);
        let points = self.pairs(state, Directions { basis, round, slots }, probes);
        let values = objective.values(&points, &Vec::from_iter(seeds));
        let width = probes.map_or(1.0, |probes| probes.search.width());
        values.chunks(2).map(|pair| slope(pair[0], pair[1], width)).collect()
    }
}

fn keyed(context: &str, draws: &RunId, round: Round, slot: Slot) -> KeyedRng {
    KeyedRng::new(context, draws, &[&round.0.to_le_bytes(), &slot.0.to_le_bytes()])
}

/// The slope between two values. An infinite value is worse than any other, and two of them are a draw. NaN stays.
pub fn slope(plus: f64, minus: f64, width: f64) -> f64 {
    if plus == minus { 0.0 } else { ((plus - minus) / 2.0 / width).clamp(f64::MIN, f64::MAX) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::manifest::{Adaptive, Bounds, Manifest};

    fn tensors() -> Vec<TensorSpec> {
        vec![TensorSpec::new("x", &[2])]
    }

    #[test]
    fn a_point_comes_back_in_its_own_units() {
        let domain = Domain::new(&BlackBox::new(&[1e-6, 1e4], 1000, 1));
        let back = domain.point(&domain.state(tensors(), &[3e-5, -2e9]).unwrap());
        assert!((back[0] - 3e-5).abs() < 1e-12 && back[1] == -2e9, "{back:?}");
        for wrong in [1.0, f64::NAN] {
            assert!(domain.state(tensors(), &[wrong, 0.0]).is_none());
        }
    }

    #[test]
    fn twins_have_the_same_points_also_where_they_are_rounded() {
        let whole = Bounds { whole: true, ..Bounds::default() };
        let settings = BlackBox::new(&[0.3; 2], 1000, 1).with_bounds(&[whole; 2]).adapting(
            Adaptive { start: vec![5.0, 7.0], noise: 0.0, surrogate: None },
            1000,
            1,
        );
        let domain = Domain::new(&settings);
        let manifest = Manifest::template().with_black_box(settings);
        let search = Arc::new(Search::first(&manifest).unwrap());
        let state = domain.state(tensors(), &[5.0, 7.0]).unwrap();
        let probes = Probes { search, twins: Some([Slot(0), Slot(1)]) };
        for round in (0..20).map(Round) {
            let along = Directions { basis: &manifest.basis(), round, slots: &[Slot(0), Slot(1)] };
            let points = domain.pairs(&state, along, Some(&probes));
            assert_eq!(points[..2], points[2..]);
        }
    }

    #[test]
    fn infinity_is_worse_than_any_number() {
        let infinite = f64::INFINITY;
        assert_eq!(slope(infinite, 1.0, 0.5), f64::MAX);
        assert_eq!(slope(1.0, infinite, 0.5), f64::MIN);
        assert_eq!(slope(infinite, infinite, 0.5), 0.0);
        assert!(slope(infinite, f64::NAN, 0.5).is_nan());
    }
}
