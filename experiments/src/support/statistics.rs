//! Summaries of some numbers. Sums are taken in the order of the numbers.

/// The mean; NaN if there are no numbers.
pub(crate) fn mean(values: impl IntoIterator<Item = f64>) -> f64 {
    mean_if_any(values).unwrap_or(f64::NAN)
}

/// The mean; `None` if there are no numbers.
pub(crate) fn mean_if_any(values: impl IntoIterator<Item = f64>) -> Option<f64> {
    let mut count = 0.0;
    let sum: f64 = values.into_iter().inspect(|_| count += 1.0).sum();
    (count > 0.0).then(|| sum / count)
}

/// The unbiased variance; zero for one number.
pub(crate) fn variance(values: &[f64]) -> f64 {
    let center = mean(values.iter().copied());
    let squares: f64 = values.iter().map(|value| (value - center).powi(2)).sum();
    squares / (values.len() as f64 - 1.0).max(1.0)
}

/// The lowest and the highest number. If there are no numbers, the lowest is above the highest.
pub(crate) fn extent(values: impl Iterator<Item = f64>) -> (f64, f64) {
    let none = (f64::INFINITY, f64::NEG_INFINITY);
    values.fold(none, |(low, high), value| (low.min(value), high.max(value)))
}

/// The items by their keys. Keys and items keep the order in which they first occur.
pub(crate) fn grouped<'a, T, K: PartialEq>(
    items: &'a [T],
    key: impl Fn(&'a T) -> K,
) -> Vec<(K, Vec<&'a T>)> {
    let mut groups: Vec<(K, Vec<&T>)> = Vec::new();
    for item in items {
        let key = key(item);
        match groups.iter_mut().find(|(known, _)| *known == key) {
            Some((_, group)) => group.push(item),
            None => groups.push((key, vec![item])),
        }
    }
    groups
}
