//! Line charts as SVG, for a node's curve, a study and the lab.

use anyhow::Result;
use plotters::coord::Shift;
use plotters::prelude::*;
use plotters::style::Color as _;
use plotters::style::text_anchor::{HPos, Pos, VPos};

pub use plotters::style::RGBColor as Color;

/// The first of [`COLORS`].
pub const BLUE: Color = Color(0, 114, 178);
/// The second one.
pub const RED: Color = Color(213, 94, 0);
/// The third one.
pub const GREEN: Color = Color(0, 158, 115);
/// The color of a reference.
pub const GRAY: Color = Color(90, 100, 115);

/// Colors that stay apart with weak color vision (Okabe and Ito 2008).
pub const COLORS: [Color; 7] =
    [BLUE, RED, GREEN, Color(204, 121, 167), Color(230, 159, 0), Color(86, 180, 233), GRAY];

/// A chart's size in pixels, without the names of its lines.
const WIDTH: i32 = 520;
const HEIGHT: i32 = 400;

const FONT: (&str, i32) = ("sans-serif", 16);

/// The room for a line's name, and for each of its letters.
const NAME_HEIGHT: i32 = 16;
const LETTER_WIDTH: i32 = 7;

/// The number of steps in which the mean of several runs is drawn.
const STEPS: u32 = 64;

/// The mean of some runs, with a band from the lowest to the highest one.
#[derive(Clone)]
pub struct Line {
    /// What stands at its end.
    pub name: String,
    /// Its color.
    pub color: Color,
    /// The points of each run, from left to right.
    pub runs: Vec<Vec<(f64, f64)>>,
}

/// An axis of a chart.
#[derive(Clone, Default)]
pub struct Axis {
    /// What it shows.
    pub title: String,
    /// Whether it counts powers of ten. Points that it cannot show are left out.
    pub is_log: bool,
    /// Its lowest and its highest value, at which lines are cut off. By default, it has all points.
    pub range: Option<[f64; 2]>,
}

/// Lines over two axes.
#[derive(Clone, Default)]
pub struct Chart {
    /// Its heading, which may be empty.
    pub title: String,
    /// The horizontal axis.
    pub x: Axis,
    /// The vertical one.
    pub y: Axis,
    /// Its lines. Where they coincide, the first one is seen.
    pub lines: Vec<Line>,
    /// The height of a dashed line.
    pub target: Option<f64>,
}

/// The values of some runs at one place.
pub(crate) struct Spread {
    pub(crate) at: f64,
    pub(crate) low: f64,
    pub(crate) mean: f64,
    pub(crate) high: f64,
}

/// The value of a curve at `x`, between its points. Beyond its ends, it keeps their values.
pub(crate) fn value_at(curve: &[(f64, f64)], x: f64) -> Option<f64> {
    let after = curve.partition_point(|(at, _)| *at <= x);
    let &(from, before) = curve.get(after.saturating_sub(1))?;
    Some(match curve.get(after) {
        Some(&(to, next)) if to > from => before + (next - before) * (x - from) / (to - from),
        _ => before,
    })
}

/// The values of some `runs` at even steps, from their first point to their last.
pub(crate) fn spreads(runs: &[Vec<(f64, f64)>]) -> Vec<Spread> {
    let [first, last] = extent(runs.iter().flatten().map(|(x, _)| *x));
    let spread = |step: u32| {
        let at = first + (last - first) * f64::from(step) / f64::from(STEPS);
        let values: Vec<f64> = runs.iter().filter_map(|run| value_at(run, at)).collect();
        let [low, high] = extent(values.iter().copied());
        let mean = values.iter().sum::<f64>() / values.len() as f64;
        (!values.is_empty()).then_some(Spread { at, low, mean, high })
    };
    (0..=STEPS).filter_map(spread).collect()
}

fn extent(values: impl Iterator<Item = f64>) -> [f64; 2] {
    let wider = |[low, high]: [f64; 2], value: f64| [low.min(value), high.max(value)];
    values.fold([f64::INFINITY, f64::NEG_INFINITY], wider)
}

impl Axis {
    /// A linear axis that has all points.
    pub fn new(title: impl Into<String>) -> Axis {
        Axis { title: title.into(), ..Axis::default() }
    }

    fn place(&self, value: f64) -> f64 {
        if self.is_log { value.log10() } else { value }
    }

    /// Its ends for points at these `places`, with this part of `room` around them.
    fn ends(&self, places: impl Iterator<Item = f64>, room: f64) -> [f64; 2] {
        if let Some(range) = self.range {
            return range.map(|end| self.place(end));
        }
        let [low, high] = extent(places.map(|place| place.clamp(-1e30, 1e30)));
        if low > high {
            return [0.0, 1.0];
        }
        if self.is_log {
            return [low.floor(), high.ceil().max(low.floor() + 1.0)];
        }
        let room =
            if high - low > 1e-9 * high.abs() { room * (high - low) } else { 0.5 + high.abs() };
        [low - room, high + room]
    }

    fn label(&self, place: f64) -> String {
        if !self.is_log {
            number_text(place)
        } else if (place - place.round()).abs() < 1e-6 {
            number_text(10_f64.powf(place.round()))
        } else {
            String::new()
        }
    }
}

/// A number of an axis, with k, M or G.
fn number_text(value: f64) -> String {
    let (scale, letter) = match value.abs() {
        1e12.. => return format!("{value:.1e}"),
        1e9.. => (1e9, " G"),
        1e6.. => (1e6, " M"),
        1e4.. => (1e3, " k"),
        size @ ..1e-4 if size > 1e-15 => return format!("{value:.0e}"),
        _ => (1.0, ""),
    };
    // Adding zero removes the sign of a negative zero.
    format!("{}{letter}", (value / scale * 1e6).round() / 1e6 + 0.0)
}

/// Moves heights apart, so that names do not overlap, and keeps them above the `bottom`.
fn spaced(mut heights: Vec<i32>, bottom: i32) -> Vec<i32> {
    let mut order: Vec<usize> = (0..heights.len()).collect();
    order.sort_by_key(|&index| heights[index]);
    for [above, below] in order.array_windows() {
        heights[*below] = heights[*below].max(heights[*above] + NAME_HEIGHT);
    }
    let mut most = bottom;
    for &index in order.iter().rev() {
        heights[index] = heights[index].min(most);
        most = heights[index] - NAME_HEIGHT;
    }
    heights
}

type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;

impl Chart {
    /// The places of a line on the axes.
    fn spreads(&self, line: &Line) -> Vec<Spread> {
        let placed = |run: &Vec<(f64, f64)>| -> Vec<(f64, f64)> {
            let places = run.iter().map(|&(x, y)| (self.x.place(x), self.y.place(y)));
            places.filter(|(x, y)| x.is_finite() && y.is_finite()).collect()
        };
        match &line.runs.iter().map(placed).collect::<Vec<_>>()[..] {
            [only] => only.iter().map(|&(at, y)| Spread { at, low: y, mean: y, high: y }).collect(),
            runs => spreads(runs),
        }
    }

    /// Draws it into an `area` of the `root`, with this room for its lines' names.
    fn draw(&self, root: &Area<'_>, area: &Area<'_>, names_width: i32) -> Result<()> {
        let spreads: Vec<_> = self.lines.iter().map(|line| self.spreads(line)).collect();
        let all = || spreads.iter().flatten();
        let [left, right] = self.x.ends(all().map(|spread| spread.at), 0.0);
        let [low, high] = self.y.ends(all().flat_map(|spread| [spread.low, spread.high]), 0.04);
        let mut builder = ChartBuilder::on(area);
        if !self.title.is_empty() {
            builder.caption(&self.title, FONT);
        }
        builder
            .margin(12)
            .margin_right(20 + names_width)
            .x_label_area_size(44)
            .y_label_area_size(68);
        let mut chart = builder.build_cartesian_2d(left..right, low..high)?;
        chart
            .configure_mesh()
            .x_desc(&self.x.title)
            .y_desc(&self.y.title)
            .x_labels(8)
            .x_label_formatter(&|place| self.x.label(*place))
            .y_label_formatter(&|place| self.y.label(*place))
            .label_style(FONT)
            .max_light_lines(0)
            .bold_line_style(BLACK.mix(0.08))
            .draw()?;
        if let Some(target) = self.target.filter(|target| (low..high).contains(target)) {
            let line = [(left, target), (right, target)];
            chart.draw_series(DashedLineSeries::new(line, 6, 4, GRAY.stroke_width(1)))?;
        }
        let mut ends = Vec::new();
        for (line, spreads) in self.lines.iter().zip(&spreads).rev() {
            let path = |value: fn(&Spread) -> f64| {
                spreads.iter().map(move |spread| (spread.at, value(spread).clamp(low, high)))
            };
            if line.runs.len() > 1 {
                let band = path(|spread| spread.low).chain(path(|spread| spread.high).rev());
                chart
                    .draw_series([Polygon::new(band.collect::<Vec<_>>(), line.color.mix(0.18))])?;
            }
            let mean = path(|spread| spread.mean);
            chart.draw_series(LineSeries::new(mean.clone(), line.color.stroke_width(2)))?;
            if let Some(end) = mean.clone().next_back()
                && !line.name.is_empty()
            {
                ends.push((chart.backend_coord(&end), line));
            }
        }
        let (across, down) = chart.plotting_area().get_pixel_range();
        let heights = spaced(ends.iter().map(|((_, height), _)| *height).collect(), down.end);
        for ((end, line), height) in ends.into_iter().zip(heights) {
            root.draw(&PathElement::new([end, (across.end + 12, height)], line.color.mix(0.35)))?;
            root.draw(&Circle::new(end, 3, line.color.filled()))?;
            let style =
                TextStyle::from(FONT).color(&line.color).pos(Pos::new(HPos::Left, VPos::Center));
            root.draw_text(&line.name, &style, (across.end + 15, height))?;
        }
        Ok(())
    }
}

/// Draws charts in rows of this number of `columns`.
///
/// # Errors
/// The drawing library has failed.
pub fn svg(charts: &[Chart], columns: usize) -> Result<String> {
    let names = charts.iter().flat_map(|chart| &chart.lines).map(|line| line.name.chars().count());
    let names_width = LETTER_WIDTH * names.max().unwrap_or(0) as i32;
    let lines = charts.iter().map(|chart| chart.lines.len()).max().unwrap_or(0);
    let height = HEIGHT.max(100 + NAME_HEIGHT * lines as i32);
    let rows = charts.len().div_ceil(columns).max(1);
    let size = ((WIDTH + names_width) as u32 * columns as u32, height as u32 * rows as u32);
    let mut text = String::new();
    let root = SVGBackend::with_string(&mut text, size).into_drawing_area();
    root.fill(&WHITE)?;
    for (chart, area) in charts.iter().zip(root.split_evenly((rows, columns))) {
        chart.draw(&root, &area, names_width)?;
    }
    root.present()?;
    drop(root);
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_curve_is_linear_between_its_points_and_flat_beyond_them() {
        let curve = [(2.0, 0.25), (6.0, 0.75), (8.0, 0.5), (8.0, 1.0)];
        let values = [0.0, 4.0, 8.0, 9.0].map(|x| value_at(&curve, x).unwrap());
        assert_eq!(values, [0.25, 0.5, 1.0, 1.0]);
        assert_eq!(value_at(&[], 1.0), None);
    }

    #[test]
    fn axes_count_in_thousands_and_millions() {
        let shown = [-0.0, 1e-7, 0.1 + 0.2, 2000.0, 25_000.0, 2.5e6, 3e9].map(number_text);
        assert_eq!(shown, ["0", "1e-7", "0.3", "2000", "25 k", "2.5 M", "3 G"]);
    }

    #[test]
    fn names_keep_their_order_and_do_not_overlap() {
        assert_eq!(spaced(vec![50, 10, 51], 100), [50, 10, 66]);
        assert_eq!(spaced(vec![99, 100], 100), [84, 100]);
    }

    #[test]
    fn lines_with_zeros_gaps_or_no_points_are_drawn_and_named() {
        let line = |name: &str, run| Line { name: name.into(), color: BLUE, runs: vec![run; 2] };
        let lines = vec![
            line("first", vec![(0.0, 0.1), (3e6, f64::NAN), (4e6, -1e300)]),
            line("silent", vec![(0.0, 0.1), (0.0, 0.1)]),
        ];
        let linear = Chart { lines, ..Chart::default() };
        let log = Chart { x: Axis { is_log: true, ..Axis::default() }, ..linear.clone() };
        let text = svg(&[linear, log, Chart::default()], 2).unwrap();
        assert!(text.starts_with("<svg") && !text.contains("NaN"));
        assert_eq!((text.matches("first").count(), text.matches("silent").count()), (2, 1));
    }
}
