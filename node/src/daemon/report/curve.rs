//! The training history as a picture.

use std::path::Path;

use anyhow::{Result, anyhow};
use plotters::prelude::*;

use crate::daemon::report::measure::Measure;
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
    let area = SVGBackend::new(path, (900, 360)).into_drawing_area();
    let failed = |error: &dyn std::fmt::Display| anyhow!("cannot draw {}: {error}", path.display());
    area.fill(&WHITE).map_err(|error| failed(&error))?;
    let panels = area.split_evenly((1, 2));
    let end = points.last().map_or(1.0, |last| last.seconds).max(1e-3);
    let colors = [RGBColor(43, 125, 233), RGBColor(23, 138, 76)];
    for ((panel, (title, value)), color) in panels.iter().zip(measure.panels()).zip(colors) {
        let [least, most] = match title == measure.name() {
            true => [0.0, 1.0],
            false => bounds(points.iter().map(value)),
        };
        let mut chart = ChartBuilder::on(panel)
            .caption(title, ("sans-serif", 16))
            .margin(12)
            .x_label_area_size(32)
            .y_label_area_size(48)
            .build_cartesian_2d(0.0..end, least..most)
            .map_err(|error| failed(&error))?;
        let mesh = chart.configure_mesh().x_desc("seconds").light_line_style(WHITE).draw();
        mesh.map_err(|error| failed(&error))?;
        let line = points.iter().map(|point| (point.seconds, value(point).clamp(least, most)));
        chart
            .draw_series(LineSeries::new(line, color.stroke_width(2)))
            .map_err(|error| failed(&error))?;
    }
    area.present().map_err(|error| failed(&error))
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
