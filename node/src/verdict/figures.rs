//! Curves with the spread of their seeds, and a heat map of attacks, as SVG.

use anyhow::Result;
use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

use super::outcome::Outcome;
use super::spent::{Spent, value_at};
use crate::daemon::report::measure::Measure;

pub(crate) const GRAY: RGBColor = RGBColor(90, 100, 115);
pub(crate) const GREEN: RGBColor = RGBColor(0, 158, 115);
pub(crate) const BLUE: RGBColor = RGBColor(0, 114, 178);
pub(crate) const RED: RGBColor = RGBColor(213, 94, 0);

/// Colors that stay apart with weak color vision (Okabe and Ito 2008).
pub(crate) const COLORS: [RGBColor; 8] = [
    BLUE,
    RED,
    GREEN,
    RGBColor(204, 121, 167),
    RGBColor(230, 159, 0),
    RGBColor(86, 180, 233),
    GRAY,
    RGBColor(0, 0, 0),
];

/// The number of steps in which a curve is drawn.
const STEPS: u32 = 64;

/// What the scores of a plot are drawn over.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Axis {
    Rounds,
    Seconds,
    Bytes,
}

impl Axis {
    fn title(self) -> &'static str {
        match self {
            Axis::Rounds => "round",
            Axis::Seconds => "seconds",
            Axis::Bytes => "MB that a node has sent",
        }
    }

    /// A run's scores, each with its place on this axis.
    fn curve(self, run: &Outcome) -> Vec<(f64, f64)> {
        let point = |(index, &(round, score)): (usize, &(u64, f64))| {
            let spent = run.spent.get(index).copied().unwrap_or_default();
            match self {
                Axis::Rounds => (round as f64, score),
                Axis::Seconds => (spent.seconds, score),
                Axis::Bytes => (spent.bytes / 1e6, score),
            }
        };
        run.curve.iter().enumerate().map(point).collect()
    }
}

const FONT: (&str, i32) = ("sans-serif", 17);

/// The runs of one kind, with different seeds.
pub(crate) struct Series<'a> {
    pub(crate) name: &'a str,
    pub(crate) color: RGBColor,
    pub(crate) runs: Vec<&'a Outcome>,
}

/// The scores of a series at one place of an axis.
struct Spread {
    at: f64,
    low: f64,
    mean: f64,
    high: f64,
}

impl Series<'_> {
    fn spreads(&self, axis: Axis) -> Vec<Spread> {
        let curves: Vec<_> = self.runs.iter().map(|run| axis.curve(run)).collect();
        let last = curves.iter().flatten().map(|(at, _)| *at).fold(0.0, f64::max);
        let spread = |step: u32| {
            let at = last * f64::from(step) / f64::from(STEPS);
            let scores: Vec<f64> = curves.iter().filter_map(|curve| value_at(curve, at)).collect();
            Some(Spread {
                at,
                low: scores.iter().copied().reduce(f64::min)?,
                mean: scores.iter().sum::<f64>() / scores.len() as f64,
                high: scores.iter().copied().reduce(f64::max)?,
            })
        };
        (0..=STEPS).filter_map(spread).collect()
    }
}

/// Draws each series' mean score, with a band from its worst seed to its best. The first series is
/// the reference, which sets the range of scores. A `target` score is a dashed line.
pub(crate) fn curves(
    series: &[Series<'_>],
    measure: Measure,
    axis: Axis,
    target: Option<f64>,
) -> Result<String> {
    const WIDTH: i32 = 680;
    let spreads: Vec<_> = series.iter().map(|series| series.spreads(axis)).collect();
    let last = spreads.iter().flatten().map(|spread| spread.at).fold(1e-3, f64::max);
    let (low, high) = match measure {
        Measure::Accuracy | Measure::Determination => (0.0, 1.0),
        _ => {
            let scores =
                spreads.iter().take(1).flatten().map(|spread| spread.mean.clamp(-1e30, 1e30));
            let low = scores.clone().reduce(f64::min).unwrap_or(0.0);
            let high = scores.fold(low, f64::max);
            let room = 0.2 * (high - low).max(1e-6 * (1.0 + high.abs()));
            (low - room, high + room)
        }
    };
    let title = match measure {
        Measure::Loss | Measure::TrainingLoss | Measure::Value => "negative loss".into(),
        _ => format!("held-out {}", measure.name()),
    };
    // The legend has lines of its own, so it covers no curve.
    let mut places = Vec::new();
    let mut left = 16;
    let mut top = 20;
    for Series { name, .. } in series {
        let width = 52 + 8 * name.chars().count() as i32;
        if left > 16 && left + width > WIDTH + 16 {
            (left, top) = (16, top + 22);
        }
        places.push((left, top));
        left += width;
    }
    let mut svg = String::new();
    let size = (WIDTH as u32, 410 + top as u32);
    let area = SVGBackend::with_string(&mut svg, size).into_drawing_area();
    area.fill(&WHITE)?;
    for (&Series { name, color, .. }, (left, top)) in series.iter().zip(places) {
        area.draw(&PathElement::new([(left, top), (left + 20, top)], color.stroke_width(3)))?;
        let style = TextStyle::from(FONT).pos(Pos::new(HPos::Left, VPos::Center));
        area.draw_text(name, &style, (left + 26, top))?;
    }
    let mut chart = ChartBuilder::on(&area)
        .margin(16)
        .margin_top(top + 26)
        .x_label_area_size(44)
        .y_label_area_size(56)
        .build_cartesian_2d(0.0..last, low..high)?;
    chart
        .configure_mesh()
        .x_desc(axis.title())
        .y_desc(title)
        .x_label_formatter(&|at| ((at * 1e6).round() / 1e6).to_string())
        .label_style(FONT)
        .max_light_lines(0)
        .bold_line_style(BLACK.mix(0.08))
        .draw()?;
    if let Some(target) = target.filter(|target| (low..high).contains(target)) {
        let line = [(0.0, target), (last, target)];
        chart.draw_series(DashedLineSeries::new(line, 6, 4, GRAY.stroke_width(1)))?;
    }
    for (&Series { color, .. }, spreads) in series.iter().zip(&spreads) {
        let line = |score: fn(&Spread) -> f64| {
            spreads.iter().map(move |spread| (spread.at, score(spread).clamp(low, high)))
        };
        let band =
            Vec::from_iter(line(|spread| spread.low).chain(line(|spread| spread.high).rev()));
        chart.draw_series([Polygon::new(band, color.mix(0.18))])?;
        chart.draw_series(LineSeries::new(line(|spread| spread.mean), color.stroke_width(2)))?;
    }
    area.present()?;
    drop((chart, area));
    Ok(svg)
}

/// The points that [`curves`] draws by round, with what the runs have spent in the mean, as CSV.
pub(crate) fn curves_csv(series: &[Series<'_>]) -> Result<String> {
    let mut table = csv::Writer::from_writer(Vec::new());
    table.write_record([
        "run",
        "round",
        "mean",
        "worst",
        "best",
        "seconds",
        "bytes",
        "exchanges",
    ])?;
    for own in series {
        for Spread { at, low, mean, high } in own.spreads(Axis::Rounds) {
            let spent: Vec<Spent> = own.runs.iter().map(|run| run.spent_at(at)).collect();
            let Spent { seconds, bytes, exchanges } = Spent::mean(&spent).rounded();
            table.serialize((own.name, at, mean, low, high, seconds, bytes, exchanges))?;
        }
    }
    Ok(String::from_utf8(table.into_inner()?)?)
}

/// A cell of a heat map.
pub struct Cell {
    /// The name of its row.
    pub row: String,
    /// The index of its column.
    pub column: usize,
    /// What it says.
    pub text: String,
    /// How bad it is, from 0 to 1.
    pub heat: f64,
}

/// Draws a heat map. Its rows have the order of their first cells.
///
/// # Errors
/// The drawing library has failed.
pub fn heat_map(title: &str, columns: &[String], cells: &[Cell]) -> Result<String> {
    const TOP: i32 = 58;
    const HEIGHT: i32 = 28;
    let width_of = |text: &str| 8 * text.chars().count() as i32 + 20;
    let mut rows: Vec<&str> = Vec::new();
    for cell in cells {
        if !rows.contains(&cell.row.as_str()) {
            rows.push(&cell.row);
        }
    }
    let left = rows.iter().map(|row| width_of(row)).max().unwrap_or(0);
    let texts = columns.iter().chain(cells.iter().map(|cell| &cell.text));
    let width = texts.map(|text| width_of(text)).max().unwrap_or(0);
    let right = (left + width * columns.len() as i32).max(width_of(title));
    let size = (right as u32, (TOP + HEIGHT * rows.len() as i32) as u32);
    let mut svg = String::new();
    let area = SVGBackend::with_string(&mut svg, size).into_drawing_area();
    area.fill(&WHITE)?;
    let write = |text: &str, place, anchor| {
        area.draw_text(text, &TextStyle::from(FONT).pos(Pos::new(anchor, VPos::Center)), place)
    };
    write(title, (4, 14), HPos::Left)?;
    for (index, column) in (0..).zip(columns) {
        write(column, (left + width * index + width / 2, TOP - HEIGHT / 2), HPos::Center)?;
    }
    for (index, row) in (0..).zip(rows) {
        let y = TOP + HEIGHT * index;
        write(row, (4, y + HEIGHT / 2), HPos::Left)?;
        for cell in cells.iter().filter(|cell| cell.row == row) {
            let x = left + width * cell.column as i32;
            let fade = |from: f64, to: f64| (from + cell.heat.clamp(0.0, 1.0) * (to - from)) as u8;
            let color = RGBColor(fade(236.0, 235.0), fade(243.0, 100.0), fade(248.0, 70.0));
            area.draw(&Rectangle::new([(x, y), (x + width - 2, y + HEIGHT - 2)], color.filled()))?;
            write(&cell.text, (x + width / 2, y + HEIGHT / 2), HPos::Center)?;
        }
    }
    area.present()?;
    drop(area);
    Ok(svg)
}
