//! The training history as a picture.

use std::path::Path;

use anyhow::{Context, Result};

use crate::daemon::report::chart::{self, Axis, BLUE, Chart, GREEN, Line};
use crate::daemon::report::measure::{Measure, Panel};
use crate::daemon::report::point::Point;

/// The range of a curve's axis. It has the first, the median and the last value with room around them. So a spike is cut off,
/// and does not flatten the curve. The page has the same rule.
pub(crate) fn bounds(values: impl Iterator<Item = f64>) -> [f64; 2] {
    let mut values = Vec::from_iter(values.filter(|value| value.abs() < 1e300));
    let (Some(&first), Some(&last)) = (values.first(), values.last()) else { return [0.0, 1.0] };
    values.sort_by(f64::total_cmp);
    let median = values[values.len() / 2];
    let (low, high) = (median.min(first).min(last), median.max(first).max(last));
    let room = ((high - low) / 2.0).max(median.abs());
    let (least, most) = (values[0].max(low - room), values[values.len() - 1].min(high + room));
    [least, if least < most { most } else { least + 1.0 }]
}

/// Draws the metrics history over time into an SVG file.
///
/// # Errors
/// The file cannot be written.
pub(crate) fn draw(path: &Path, points: &[Point], measure: Measure) -> Result<()> {
    let panel = |((title, value), color): (Panel, _)| {
        let range =
            if title == measure.name() { [0.0, 1.0] } else { bounds(points.iter().map(value)) };
        let run = points.iter().map(|point| (point.seconds, value(point))).collect();
        Chart {
            title: title.into(),
            x: Axis::new("seconds"),
            y: Axis { range: Some(range), ..Axis::default() },
            lines: vec![Line { name: String::new(), color, runs: vec![run] }],
            target: None,
        }
    };
    let charts: Vec<Chart> = measure.panels().into_iter().zip([BLUE, GREEN]).map(panel).collect();
    std::fs::write(path, chart::svg(&charts, 2)?)
        .with_context(|| format!("cannot draw {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_spike_is_cut_off_and_a_usual_curve_is_whole() {
        assert_eq!(bounds([2.5, 1.0, 198.0, 0.75, f64::NAN, 0.5].into_iter()), [0.5, 3.5]);
        assert_eq!(bounds([2.5, 2.75, 1.0, 0.25, 0.5].into_iter()), [0.25, 2.75]);
        assert_eq!(bounds(std::iter::empty()), [0.0, 1.0]);
    }
}
