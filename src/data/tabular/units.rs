//! Whether a table has the units of the model that it is for: by their names, and by its values.

use super::choice::ABSENT;
use super::{TableError, TableReader, cell, features_of};
use crate::cells::{is_same_unit, unit_in_name};
use crate::kind::Kind;
use crate::{ModelInput, excerpt};

/// With fewer different values, a column may just have a few outliers.
const VALUES_MIN: usize = 5;

impl TableReader<'_> {
    /// Whether a column must be like that of the model.
    pub(super) fn is_compared(&self, index: usize) -> bool {
        (self.mends() || self.predicts() || self.columns.of_new_test.is_some())
            && index != ABSENT
            && !self.trusted.contains(&index)
    }

    /// Refuses a column whose name or cells have another unit than the model's.
    pub(super) fn check_units(&self) -> Result<(), TableError> {
        let Some(ModelInput { head, .. }) = self.model else { return Ok(()) };
        let features = head.names.iter().zip(&self.choice.features);
        for (name, &index) in features.chain(head.label.iter().zip(&self.choice.label)) {
            let heading = if self.choice.has_names { cell(&self.names, index) } else { name };
            let unit = self.units.get(&index).map(String::as_str).or_else(|| unit_in_name(heading));
            if let Some(unit) = unit
                && let Some(trained) = head.unit(name)
                && !is_same_unit(unit, trained)
                && self.is_compared(index)
            {
                return Err(TableError::Unit {
                    column: index + 1,
                    name: self.name(index),
                    own: excerpt(unit),
                    trained: excerpt(trained),
                });
            }
        }
        Ok(())
    }

    /// Refuses a column whose numbers are evidently on another scale than the model's.
    pub(super) fn check_scales(&self, values: &[f64], kinds: &[Kind]) -> Result<(), TableError> {
        let Some(model) = self.model else { return Ok(()) };
        let width: usize = kinds.iter().map(Kind::features).sum();
        for (column, features) in features_of(kinds).enumerate() {
            let index = self.choice.features[column];
            if kinds[column] != Kind::Number || !self.is_compared(index) {
                continue;
            }
            let Some((mean, deviation)) = model.scale(features.start) else { continue };
            // A sample of the rows says enough.
            let stride = width * (values.len() / width / 1024 + 1);
            let numbers = values.iter().copied().skip(features.start).step_by(stride);
            let numbers = numbers.filter(|number| !number.is_nan()).collect();
            if let Some(median) = other_scale(numbers, mean, deviation) {
                return Err(TableError::Scale {
                    column: index + 1,
                    name: self.name(index),
                    own: rounded(median),
                    trained: format!("{} ± {}", rounded(mean), rounded(deviation)),
                });
            }
        }
        Ok(())
    }
}

/// The median of some numbers, if they cannot have the unit of those with this mean and standard
/// deviation.
fn other_scale(mut numbers: Vec<f64>, mean: f64, deviation: f64) -> Option<f64> {
    // Days and steps go on beyond the training rows.
    let goes_on = numbers.len() >= VALUES_MIN
        && numbers.is_sorted_by(|a, b| a < b)
        && numbers.iter().all(|number| number.fract() == 0.0);
    numbers.sort_by(f64::total_cmp);
    let median = *numbers.get(numbers.len() / 2)?;
    let largest = numbers[0].abs().max(numbers[numbers.len() - 1].abs());
    numbers.dedup();
    // Another unit is a factor. A later year is far from the mean, too, but only in deviations.
    let distance = (median - mean).abs();
    let is_factor = 3.0 * distance > mean.abs();
    let is_other = if numbers.len() >= VALUES_MIN {
        // Values in a larger unit are near zero, which need not be many deviations from the mean.
        let has_shrunk = 20.0 * largest < mean.abs() && deviation < 2.0 * mean.abs();
        has_shrunk || distance > 4.0 * deviation
    } else {
        median != 0.0 && mean.abs() > 2.0 * deviation && distance > 6.0 * deviation
    };
    (is_other && is_factor && !goes_on).then_some(median)
}

/// A number with three significant digits.
fn rounded(number: f64) -> String {
    format!("{number:.2e}").parse().unwrap_or(number).to_string()
}
