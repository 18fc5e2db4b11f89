//! The end of a black box's run: whether it has improved on its start, and its parameters as a table.

use rumormill::model::params::State;
use rumormill::run::manifest::{BlackBox, EngineList};
use rumormill::subspace::black_box::{Axis, Domain};

/// The file of a kept or exported model that has its parameters as a table.
pub const PARAMETERS_NAME: &str = "parameters.csv";

/// How the end of a run compares with its start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Comparison {
    /// It is as good or better, or the function has given no values.
    NoWorse,
    /// Noise could explain the difference.
    Unclear,
    Worse,
}

/// Compares the values of the start and of the end, seed by seed. If the function `is_exact`, its values have no noise.
pub(super) fn compare(start: &[f64], end: &[f64], is_exact: bool) -> Comparison {
    let rises = start.iter().zip(end).map(|(start, end)| end - start);
    let rises = Vec::from_iter(rises.filter(|rise| !rise.is_nan()));
    let (count, rise) = (rises.len() as f64, mean(&rises));
    if rise.is_nan() || rises.iter().all(|rise| *rise == 0.0) {
        return Comparison::NoWorse;
    }
    let squares: f64 = rises.iter().map(|each| (each - rise).powi(2)).sum();
    let standard_error = (squares / (count - 1.0) / count).sqrt();
    // About the one-sided quantile of Student's t for 1 %. Few games can all be lost by chance, and then have no spread.
    let is_significant = count >= 8.0 && rise.abs() > (2.33 + 5.0 / (count - 1.0)) * standard_error;
    match is_exact || rise.is_infinite() || is_significant {
        true if rise > 0.0 => Comparison::Worse,
        true => Comparison::NoWorse,
        false => Comparison::Unclear,
    }
}

/// The mean of the values that are there. NaN if none is.
pub(super) fn mean(values: &[f64]) -> f64 {
    let known = values.iter().filter(|value| !value.is_nan());
    known.clone().sum::<f64>() / known.count() as f64
}

/// A parameter as the function gets it. A whole number has no decimal point.
pub(super) fn text(axis: &Axis, value: f64) -> String {
    if axis.is_whole { format!("{value:.0}") } else { format!("{value:?}") }
}

/// A model as a table that `--minimize` reads, or as the tuner's list with which the run has begun. `None` if it has arrays.
pub fn table(state: &State, settings: &BlackBox) -> Option<Vec<u8>> {
    let (tensors, domain) = (state.layout().named_tensors(), Domain::new(settings));
    if tensors.iter().any(|tensor| !tensor.shape.is_empty()) {
        return None;
    }
    let mut table = csv::Writer::from_writer(Vec::new());
    let columns = if settings.bounds.is_empty() { 3 } else { 6 };
    if settings.list.is_none() {
        table.write_record(&["name", "value", "sigma", "min", "max", "type"][..columns]).ok()?;
    }
    let given = settings.sigmas().into_iter().zip(settings.bounds_of_each());
    let rows = tensors.iter().zip(domain.point(state)).zip(given).zip(domain.axes());
    for (index, (((tensor, value), (sigma, bounds)), axis)) in rows.enumerate() {
        // A spreadsheet would take such a name for a formula.
        let mark = if tensor.name.starts_with(['=', '+', '-', '@']) { "'" } else { "" };
        let name = mark.to_owned() + &tensor.name;
        let [value, sigma] =
            [value, if axis.is_fixed() { 0.0 } else { sigma }].map(|number| number.to_string());
        let [min, max] = [bounds.min, bounds.max]
            .map(|bound| bound.map(|bound| bound.to_string()).unwrap_or_default());
        let kind = String::from(if bounds.whole { "int" } else { "float" });
        let written = match &settings.list {
            None => table.write_record(&[name, value, sigma, min, max, kind][..columns]),
            Some(EngineList::Fishtest(rates)) => {
                table.write_record([name, value, min, max, sigma, rates.get(index)?.to_string()])
            }
            Some(EngineList::OpenBench(rates)) => {
                let cells = [kind, value, min, max, sigma, rates.get(index)?.to_string()];
                table.write_record([name].into_iter().chain(cells.map(|cell| format!(" {cell}"))))
            }
        };
        written.ok()?;
    }
    table.into_inner().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_end_is_better_or_worse_only_if_noise_cannot_explain_it() {
        let noise = [0.3, -0.3, 0.1, -0.1, 0.2, -0.2, 0.4, -0.4];
        let after = |rise: f64| compare(&[0.0; 8], &noise.map(|noise| rise + noise), false);
        assert_eq!(
            [-1.0, -0.1, 0.1, 1.0].map(after),
            [Comparison::NoWorse, Comparison::Unclear, Comparison::Unclear, Comparison::Worse]
        );
        assert_eq!(compare(&[0.0; 2], &[1.0; 2], false), Comparison::Unclear);
        assert_eq!(compare(&[0.0; 2], &[1e-30; 2], true), Comparison::Worse);
        assert_eq!(compare(&[0.0; 2], &[f64::INFINITY; 2], false), Comparison::Worse);
        assert_eq!(compare(&[0.0; 2], &[f64::NAN; 2], true), Comparison::NoWorse);
    }
}
