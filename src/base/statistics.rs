//! Medians and trimmed means. They have the same bits on every CPU.

/// These values in ascending order.
pub fn sorted(values: impl IntoIterator<Item = f64>) -> Vec<f64> {
    let mut values: Vec<f64> = values.into_iter().collect();
    values.sort_unstable_by(f64::total_cmp);
    values
}

/// The median; of an even number of values, the lower middle one. `None` without values.
pub fn lower_median(values: impl IntoIterator<Item = f64>) -> Option<f64> {
    let values = sorted(values);
    values.get(values.len().checked_sub(1)? / 2).copied()
}

/// The median; of an even number of values, the higher middle one. `None` without values.
pub fn upper_median(values: impl IntoIterator<Item = f64>) -> Option<f64> {
    let values = sorted(values);
    values.get(values.len() / 2).copied()
}

/// The mean of `sorted` values, after `cut` of them were removed at each end. At least the middle one
/// or two are left, so a large `cut` gives the median. `None` without values.
pub fn trimmed_mean(sorted: &[f64], cut: usize) -> Option<f64> {
    let cut = cut.min(sorted.len().checked_sub(1)? / 2);
    let middle = &sorted[cut..sorted.len() - cut];
    Some(middle.iter().sum::<f64>() / middle.len() as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_middle_of_an_even_and_an_odd_number_of_values() {
        let even = [4.0, 1.0, 100.0, 2.0];
        assert_eq!([lower_median(even), upper_median(even)], [Some(2.0), Some(4.0)]);
        assert_eq!(trimmed_mean(&sorted(even), usize::MAX), Some(3.0));
        let odd = [4.0, 1.0, 100.0, 2.0, 9.0];
        assert_eq!([lower_median(odd), upper_median(odd)], [Some(4.0); 2]);
        assert_eq!(trimmed_mean(&sorted(odd), 1), Some(5.0));
        assert_eq!([lower_median([]), upper_median([]), trimmed_mean(&[], 0)], [None; 3]);
    }
}
