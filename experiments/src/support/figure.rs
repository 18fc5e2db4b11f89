//! Figures that compare curves: one row per condition, by bytes sent and by time, with a label at the end of each curve.

use anyhow::{Result, anyhow};
use plotters::coord::Shift;
use plotters::prelude::*;

use crate::support::statistics::extent;

/// A panel's size in pixels, with its labels.
const PANEL: (u32, u32) = (560, 320);

/// Width of the column of labels at the right of a panel.
const LABELS: u32 = 150;
const LABEL_HEIGHT: i32 = 14;

/// Height of a row's title.
const HEAD: u32 = 34;

/// The color of a curve: one per kind of method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tone {
    Blue,
    Orange,
    Gray,
}

impl Tone {
    /// All colors, for curves of one kind.
    pub(crate) const ALL: [Tone; 3] = [Tone::Blue, Tone::Orange, Tone::Gray];

    fn style(self) -> ShapeStyle {
        let (color, width) = match self {
            Tone::Blue => (RGBColor(20, 90, 180), 3),
            Tone::Orange => (RGBColor(205, 95, 20), 2),
            Tone::Gray => (RGBColor(120, 120, 120), 2),
        };
        color.stroke_width(width)
    }
}

/// The curve of one method.
pub(crate) struct Curve {
    pub(crate) name: String,
    pub(crate) tone: Tone,
    /// Bytes, seconds and the measure.
    pub(crate) points: Vec<[f64; 3]>,
}

impl Curve {
    /// The line by bytes (column 0) or by time (column 1). The axis of bytes is logarithmic and cannot show zero.
    fn line(&self, column: usize) -> impl Iterator<Item = (f64, f64)> + Clone + '_ {
        let points = self.points.iter().map(move |point| (point[column], point[2]));
        points.filter(move |(x, y)| (*x > 0.0 || column == 1) && x.is_finite() && y.is_finite())
    }
}

/// The curves of one condition.
pub(crate) struct Condition {
    pub(crate) title: String,
    pub(crate) curves: Vec<Curve>,
}

/// The figure as SVG text. `axes` has the titles of the horizontal axes (bytes, then time), `measure` that of the
/// vertical ones.
///
/// # Errors
/// If the drawing library fails.
pub(crate) fn draw(axes: [&str; 2], measure: &str, rows: &[Condition]) -> Result<String> {
    let rows_len = rows.len().max(1);
    let drawn = svg((2 * PANEL.0, rows_len as u32 * (PANEL.1 + HEAD)), |root| {
        for (area, row) in root.split_evenly((rows_len, 1)).iter().zip(rows) {
            let (head, body) = area.split_vertically(HEAD);
            head.draw(&Text::new(row.title.clone(), (16, 12), ("sans-serif", 18).into_font()))?;
            for (column, panel) in body.split_evenly((1, 2)).iter().enumerate() {
                draw_panel(root, panel, axes[column], measure, column, &row.curves)?;
            }
        }
        Ok(())
    });
    drawn.map_err(|error| anyhow!("cannot draw the comparison: {error}"))
}

/// A figure, or a part of it.
pub(crate) type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;

/// The result of drawing.
pub(crate) type Drawn<T = ()> = Result<T, Box<dyn std::error::Error>>;

/// Draws on a white area of `size` pixels. Returns the SVG text.
pub(crate) fn svg(size: (u32, u32), draw: impl FnOnce(&Area<'_>) -> Drawn) -> Drawn<String> {
    let mut text = String::new();
    let root = SVGBackend::with_string(&mut text, size).into_drawing_area();
    root.fill(&WHITE)?;
    draw(&root)?;
    root.present()?;
    drop(root);
    Ok(text)
}

fn draw_panel(
    root: &Area<'_>,
    panel: &Area<'_>,
    x_title: &str,
    y_title: &str,
    column: usize,
    curves: &[Curve],
) -> Drawn {
    let points = || curves.iter().flat_map(|curve| curve.line(column));
    let (left, right) = extent(points().map(|(x, _)| x));
    let (low, high) = extent(points().map(|(_, y)| y));
    if left > right {
        return Ok(());
    }
    let room = 0.04 * (high - low).max(1e-9);
    let y = low - room..high + room;
    let mut builder = ChartBuilder::on(panel);
    builder.margin(8).margin_right(LABELS).x_label_area_size(44).y_label_area_size(60);
    // Both kinds of axes have a type of their own, so the chart is drawn by a macro.
    macro_rules! chart {
        ($x:expr) => {{
            let mut chart = builder.build_cartesian_2d($x, y)?;
            chart
                .configure_mesh()
                .x_desc(x_title)
                .y_desc(y_title)
                .x_label_formatter(&|x| with_prefix(*x))
                .y_label_formatter(&|y| with_prefix((1e4 * y).round() / 1e4))
                .axis_desc_style(("sans-serif", 14))
                .label_style(("sans-serif", 12))
                .bold_line_style(BLACK.mix(0.1))
                .light_line_style(TRANSPARENT)
                .axis_style(BLACK.mix(0.6))
                .draw()?;
            let mut ends = Vec::new();
            for curve in curves {
                chart.draw_series(LineSeries::new(curve.line(column), curve.tone.style()))?;
                if let Some(end) = curve.line(column).last() {
                    ends.push((chart.plotting_area().map_coordinate(&end), curve));
                }
            }
            (ends, chart.plotting_area().get_pixel_range())
        }};
    }
    let (ends, (across, down)) = match column {
        0 => chart!((left / 1.1..right * 1.1).log_scale()),
        _ => chart!(left..right),
    };
    let heights = spaced(ends.iter().map(|(end, _)| end.1).collect(), down.end);
    for (((x, y), curve), height) in ends.into_iter().zip(heights) {
        let style = curve.tone.style();
        let label = across.end + 12;
        root.draw(&PathElement::new(vec![(x, y), (label - 3, height)], style.color.mix(0.35)))?;
        root.draw(&Circle::new((x, y), 3, style.filled()))?;
        let font = ("sans-serif", 12).into_font().color(&style.color);
        root.draw(&Text::new(curve.name.clone(), (label, height - 6), font))?;
    }
    Ok(())
}

/// Moves heights apart, so that labels do not overlap, and keeps them above `bottom`.
fn spaced(heights: Vec<i32>, bottom: i32) -> Vec<i32> {
    let mut order: Vec<usize> = (0..heights.len()).collect();
    order.sort_by_key(|&index| heights[index]);
    let mut placed = heights;
    for pair in 1..order.len() {
        let least = placed[order[pair - 1]] + LABEL_HEIGHT;
        placed[order[pair]] = placed[order[pair]].max(least);
    }
    let mut most = bottom;
    for &index in order.iter().rev() {
        placed[index] = placed[index].min(most);
        most = placed[index] - LABEL_HEIGHT;
    }
    placed
}

/// Formats a number of an axis, with k, M or G.
pub(crate) fn with_prefix(value: f64) -> String {
    let (scale, letter) = match value.abs() {
        size if size >= 1e9 => (1e9, " G"),
        size if size >= 1e6 => (1e6, " M"),
        size if size >= 1e4 => (1e3, " k"),
        _ => (1.0, ""),
    };
    let value = value / scale;
    let text = format!("{value:.3}");
    let text =
        if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { &text };
    format!("{text}{letter}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_keep_their_order_and_do_not_overlap() {
        assert_eq!(spaced(vec![50, 10, 51], 100), [50, 10, 64]);
        assert_eq!(spaced(vec![99, 100], 100), [86, 100]);
    }

    #[test]
    fn curves_with_zeros_and_gaps_are_drawn_and_labeled() {
        let curve = |name: &str, points| Curve { name: name.into(), tone: Tone::Blue, points };
        let curves = vec![
            curve("first", vec![[0.0, 0.0, 0.1], [3e6, 1.0, f64::NAN], [4e6, 2.0, 0.9]]),
            curve("silent", vec![[0.0, 0.0, 0.1], [0.0, 2.0, 0.1]]),
        ];
        let row = Condition { title: "title".into(), curves };
        let svg = draw(["bytes", "seconds"], "accuracy", &[row]).unwrap();
        assert!(svg.starts_with("<svg") && !svg.contains("NaN"));
        assert_eq!((svg.matches("first").count(), svg.matches("silent").count()), (2, 1));
    }
}
