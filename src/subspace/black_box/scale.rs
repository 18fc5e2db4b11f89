//! The scale on which a parameter is searched. Sigmas, bounds and coordinates are on that scale.

use crate::run::manifest::Bounds;

/// A value on a grid or from a logarithm keeps this number of decimals after its first digit. So the
/// function gets 0.3, and not 0.30000000000000004.
const DECIMALS: usize = 13;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Scale {
    Linear,
    /// It counts powers of ten.
    Log,
    /// It counts steps from the least value, or from zero.
    Grid {
        origin: f64,
        step: f64,
    },
}

impl Scale {
    pub(super) fn of(bounds: Bounds) -> Scale {
        match bounds.grid {
            _ if bounds.is_fixed() => Scale::Linear,
            Some(step) => Scale::Grid { origin: bounds.min.unwrap_or(0.0), step },
            None if bounds.log => Scale::Log,
            None => Scale::Linear,
        }
    }

    /// Where a parameter's `value` is on it.
    pub(super) fn place(self, value: f64) -> f64 {
        match self {
            Scale::Linear => value,
            Scale::Log => libm::log10(value.max(0.0)),
            Scale::Grid { origin, step } => tidy((value - origin) / step),
        }
    }

    /// The value at a `place`.
    pub(super) fn value(self, place: f64) -> f64 {
        match self {
            Scale::Linear => place,
            Scale::Log => tidy(libm::exp10(place.clamp(-300.0, 300.0))),
            Scale::Grid { origin, step } => {
                // Near zero, the error of the sum would be all that is left.
                let value = origin + step * place;
                if value.abs() < 1e-12 * origin.abs() { 0.0 } else { tidy(value) }
            }
        }
    }
}

fn tidy(number: f64) -> f64 {
    format!("{number:.DECIMALS$e}").parse().expect("a float reads its own text")
}
