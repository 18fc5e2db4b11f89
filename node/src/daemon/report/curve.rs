//! The training history as a picture.

use std::path::Path;

use anyhow::{Result, anyhow};
use plotters::prelude::*;

use crate::daemon::report::history::Point;
use crate::daemon::report::view::Measure;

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
        let finite = || points.iter().map(value).filter(|value| value.abs() < 1e300);
        let (least, most) = match title == measure.name() {
            true => (0.0, 1.0),
            false => (finite().fold(0.0, f64::min), finite().fold(0.0, f64::max)),
        };
        let most = if least < most { most } else { least + 1.0 };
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
