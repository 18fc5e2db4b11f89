//! The end of a black box's run: whether it has improved on its start, and its parameters as a table.

use rumormill::model::params::State;
use rumormill::run::manifest::{BlackBox, EngineList};
use rumormill::subspace::black_box::{Axis, Domain};

use super::start::names;

const COLUMNS: [&str; 9] =
    ["name", "value", "sigma", "min", "max", "type", "log", "grid", "choices"];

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

/// The parameters of a `point` as the function gets them. A whole number has no decimal point, and
/// a choice is its name.
pub(super) fn texts(settings: &BlackBox, domain: &Domain, point: &[f64]) -> Vec<String> {
    let text = |(index, (axis, value)): (usize, (&Axis, &f64))| match settings.names_of(index) {
        Some(names) => names[*value as usize].clone(),
        None if axis.has_whole_values() => format!("{value:.0}"),
        None => format!("{value:?}"),
    };
    domain.axes().iter().zip(point).enumerate().map(text).collect()
}

/// The names and the values of a model's first parameters, up to this `count`.
pub fn first_parameters(state: &State, settings: &BlackBox, count: usize) -> Vec<(String, String)> {
    let domain = Domain::new(settings);
    let mut point = domain.point(state);
    point.truncate(count);
    names(state.layout()).zip(texts(settings, &domain, &point)).collect()
}

/// A cell that no spreadsheet takes for a formula.
pub(super) fn as_text(cell: &str) -> String {
    let is_formula = cell.starts_with(['=', '+', '-', '@']) && cell.parse::<f64>().is_err();
    format!("{}{cell}", if is_formula { "'" } else { "" })
}

/// A model as a table that `--minimize` reads, or as the tuner's list with which the run has begun. `None` if it has arrays.
pub fn table(state: &State, settings: &BlackBox) -> Option<Vec<u8>> {
    let (tensors, domain) = (state.layout().named_tensors(), Domain::new(settings));
    if tensors.iter().any(|tensor| !tensor.shape.is_empty()) {
        return None;
    }
    let mut table = csv::Writer::from_writer(Vec::new());
    let has_scales = settings.bounds.iter().any(|(_, it)| it.log || it.grid.is_some());
    let columns = match settings.bounds.is_empty() {
        _ if has_scales || !settings.choices.is_empty() => COLUMNS.len(),
        true => 3,
        false => 6,
    };
    if settings.list.is_none() {
        table.write_record(&COLUMNS[..columns]).ok()?;
    }
    let given = settings.sigmas().into_iter().zip(settings.bounds_of_each());
    let rows = tensors.iter().zip(domain.point(state)).zip(given);
    for (index, ((tensor, value), (sigma, bounds))) in rows.enumerate() {
        let name = as_text(&tensor.name);
        let sigma = if bounds.is_fixed() { 0.0 } else { sigma }.to_string();
        let [min, max, grid] = [bounds.min, bounds.max, bounds.grid]
            .map(|number| number.map(|number| number.to_string()).unwrap_or_default());
        let kind = if bounds.whole { "int" } else { "float" };
        let number = value.to_string();
        let written = match (&settings.list, settings.names_of(index)) {
            (None, Some(names)) => {
                let [value, names] =
                    [&names[value as usize], &names.join("|")].map(|it| as_text(it));
                table.write_record([&name, &value, &sigma, "", "", "choice", "", "", &names])
            }
            (None, None) => {
                let log = if bounds.log { "yes" } else { "" };
                table.write_record(
                    &[&name, &number, &sigma, &min, &max, kind, log, &grid, ""][..columns],
                )
            }
            (Some(EngineList::Fishtest(rates)), _) => {
                table.write_record([name, number, min, max, sigma, rates.get(index)?.to_string()])
            }
            (Some(EngineList::OpenBench(rates)), _) => {
                let cells = [kind.into(), number, min, max, sigma, rates.get(index)?.to_string()];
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
