//! The mean and the standard deviation of each feature, as they travel with a run.

use std::fmt;
use std::str::FromStr;

/// No deviation is below this part of the median one. A feature that is constant in a sample may
/// still vary in other rows.
const DEVIATION_FLOOR: f64 = 0.1;

/// Hexadecimal digits of a feature in the text form: its mean and its deviation, each as bfloat16.
const DIGITS: usize = 8;

/// What is said of a text that cannot be read.
pub(super) const DAMAGED: &str = "is damaged; copy the run's file again, or make a new run";

/// What turns features into ones with a mean of 0 and a variance of 1. The default has no features yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Standardization {
    features: Vec<[u16; 2]>,
}

impl Standardization {
    /// That of a sample of equally long rows. `None` if there are none, or if a value is not finite.
    pub fn of(rows: &[impl AsRef<[f32]>]) -> Option<Standardization> {
        let moments = |feature: usize| {
            let values = || rows.iter().map(|row| f64::from(row.as_ref()[feature]));
            let mean = values().sum::<f64>() / rows.len() as f64;
            let squares: f64 = values().map(|value| (value - mean).powi(2)).sum();
            (mean, (squares / rows.len() as f64).sqrt())
        };
        let moments = Vec::from_iter((0..rows.first()?.as_ref().len()).map(moments));
        let mut deviations = Vec::from_iter(moments.iter().map(|(_, deviation)| *deviation));
        deviations.sort_by(f64::total_cmp);
        let median = *deviations.get(deviations.len() / 2)?;
        let floor = if median > 0.0 { DEVIATION_FLOOR * median } else { 1.0 };
        let narrowed = |(mean, deviation): (f64, f64)| [mean, deviation.max(floor)].map(narrow);
        Standardization { features: moments.into_iter().map(narrowed).collect() }.checked()
    }

    fn checked(self) -> Option<Standardization> {
        let is_usable = |(mean, deviation): (f32, f32)| {
            mean.is_finite() && deviation.is_normal() && deviation > 0.0
        };
        let are_usable = self.features().all(is_usable);
        are_usable.then_some(self)
    }

    /// The mean and the deviation of each feature.
    pub fn features(&self) -> impl ExactSizeIterator<Item = (f32, f32)> + '_ {
        self.features.iter().map(|&[mean, deviation]| (widen(mean), widen(deviation)))
    }
}

/// The nearest bfloat16.
pub(super) fn narrow(value: f64) -> u16 {
    ((value as f32).to_bits().saturating_add(1 << 15) >> 16) as u16
}

pub(super) fn widen(bits: u16) -> f32 {
    f32::from_bits(u32::from(bits) << 16)
}

impl fmt::Display for Standardization {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.features
            .iter()
            .try_for_each(|[mean, deviation]| write!(f, "{mean:04x}{deviation:04x}"))
    }
}

impl FromStr for Standardization {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Standardization, &'static str> {
        if !text.len().is_multiple_of(DIGITS) || !text.bytes().all(|byte| byte.is_ascii_hexdigit())
        {
            return Err(DAMAGED);
        }
        let feature = |start: usize| {
            let bits = u32::from_str_radix(&text[start..start + DIGITS], 16).ok()?;
            Some([(bits >> 16) as u16, bits as u16])
        };
        let features = (0..text.len()).step_by(DIGITS).map(feature).collect::<Option<_>>();
        features.and_then(|features| Standardization { features }.checked()).ok_or(DAMAGED)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn a_constant_feature_gets_a_part_of_the_usual_deviation() {
        let found = Standardization::of(&[[1.0, 7.0, -10.0], [21.0, 7.0, 30.0]]).unwrap();
        assert_eq!(Vec::from_iter(found.features()), [(11.0, 10.0), (7.0, 1.0), (10.0, 20.0)]);
        assert_eq!(found.to_string().parse(), Ok(found));
        assert_eq!(Standardization::of(&[[f32::NAN]]), None);
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(1),
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn no_text_gives_features_that_are_not_finite(text in "([0-9a-f]{8}){0,2}|[0-9a-f+ä]{0,17}") {
            if let Ok(found) = text.parse::<Standardization>() {
                prop_assert_eq!(found.to_string(), text);
                prop_assert!(found.features().all(|(mean, deviation)| mean.is_finite() && (1.0 / deviation).is_finite()));
            }
        }
    }
}
