//! What the members of a run have to share about adapters along the inputs of a model's upper layers.

use std::fmt;
use std::str::FromStr;

use super::standardization::{DAMAGED, narrow, widen};

/// The most numbers in the directions of all adapters. They have to fit into a manifest.
pub const INPUT_NUMBERS_MAX: usize = 60_000;

/// The fixed side of an adapter of rank one, with a byte per number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InputDirection {
    /// What a 1 in `values` stands for, as bfloat16.
    unit: u16,
    values: Vec<i8>,
}

impl InputDirection {
    /// The nearest one to these numbers. `None` if one is not finite.
    pub fn nearest(numbers: &[f32]) -> Option<InputDirection> {
        let largest = numbers.iter().map(|number| number.abs()).fold(0.0, f32::max);
        let unit = narrow(f64::from(largest) / f64::from(i8::MAX));
        let values = numbers.iter().map(|number| (number / widen(unit)).round() as i8).collect();
        numbers.iter().all(|number| number.is_finite()).then_some(InputDirection { unit, values })
    }

    /// A number for each input of its matrix.
    pub fn numbers(&self) -> Vec<f32> {
        self.values.iter().map(|value| f32::from(*value) * widen(self.unit)).collect()
    }

    fn parse(text: &str) -> Option<InputDirection> {
        let digit = |digit: &u8| char::from(*digit).to_digit(16);
        let byte = |pair: &[u8]| Some((digit(&pair[0])? << 4 | digit(pair.get(1)?)?) as u8);
        let bytes: Vec<u8> = text.as_bytes().chunks(2).map(byte).collect::<Option<_>>()?;
        let (unit, values) = bytes.split_first_chunk()?;
        let unit = u16::from_be_bytes(*unit);
        let values = values.iter().map(|value| value.cast_signed()).collect();
        (widen(unit) * f32::from(i8::MIN)).is_finite().then_some(InputDirection { unit, values })
    }
}

/// Adapters on the output matrices of a model's last halves of layers. The default stands for those
/// that the run's creator has not measured yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InputAdapters {
    /// One for each half, in the order of a forward pass.
    pub directions: Vec<InputDirection>,
}

impl fmt::Display for InputAdapters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, InputDirection { unit, values }) in self.directions.iter().enumerate() {
            write!(f, "{}{unit:04x}", if index == 0 { "" } else { "," })?;
            values.iter().try_for_each(|value| write!(f, "{value:02x}"))?;
        }
        Ok(())
    }
}

impl FromStr for InputAdapters {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<InputAdapters, &'static str> {
        let directions = text.split_terminator(',').map(InputDirection::parse);
        Ok(InputAdapters { directions: directions.collect::<Option<_>>().ok_or(DAMAGED)? })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn a_direction_travels_with_an_error_below_a_percent() {
        let numbers = [0.3, -2.0, 0.0, 1.0];
        let directions = vec![InputDirection::nearest(&numbers).unwrap(); 2];
        let read: InputAdapters = InputAdapters { directions }.to_string().parse().unwrap();
        assert_eq!(read.directions.len(), 2);
        for (found, number) in read.directions[1].numbers().iter().zip(numbers) {
            assert!((found - number).abs() < 0.02, "{found} {number}");
        }
        assert_eq!(InputDirection::nearest(&[0.0]).unwrap().numbers(), [0.0]);
        assert_eq!(InputDirection::nearest(&[1.0, f32::NAN]), None);
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(1),
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn no_text_gives_numbers_that_are_not_finite(text in "7f[0-9a-f]{4}|[0-9a-f,+ä]{0,12}") {
            for direction in text.parse::<InputAdapters>().unwrap_or_default().directions {
                prop_assert!(direction.numbers().iter().all(|number| number.is_finite()));
            }
        }
    }
}
