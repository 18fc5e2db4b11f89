//! Curves with the spread of their seeds, and a heat map of attacks, as SVG.

use anyhow::Result;
use plotters::prelude::{Color as _, IntoDrawingArea, Rectangle, SVGBackend, TextStyle, WHITE};
use plotters::style::text_anchor::{HPos, Pos, VPos};

use super::outcome::Outcome;
use super::spent::Spent;
use crate::daemon::report::chart::{self, Chart, Color, Line, Spread, spreads};
use crate::daemon::report::measure::Measure;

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
            Axis::Bytes => "bytes that a node has sent",
        }
    }

    /// A run's scores, each with its place on this axis.
    fn curve(self, run: &Outcome) -> Vec<(f64, f64)> {
        let point = |(index, &(round, score)): (usize, &(u64, f64))| {
            let spent = run.spent.get(index).copied().unwrap_or_default();
            match self {
                Axis::Rounds => (round as f64, score),
                Axis::Seconds => (spent.seconds, score),
                Axis::Bytes => (spent.bytes, score),
            }
        };
        run.curve.iter().enumerate().map(point).collect()
    }
}

const FONT: (&str, i32) = ("sans-serif", 17);

/// The runs of one kind, with different seeds.
pub(crate) struct Series<'a> {
    pub(crate) name: &'a str,
    pub(crate) color: Color,
    pub(crate) runs: Vec<&'a Outcome>,
}

impl Series<'_> {
    fn line(&self, axis: Axis) -> Line {
        let runs = self.runs.iter().map(|run| axis.curve(run)).collect();
        Line { name: self.name.into(), color: self.color, runs }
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
    let lines: Vec<Line> = series.iter().map(|series| series.line(axis)).collect();
    let range = match measure {
        Measure::Accuracy | Measure::Determination => [0.0, 1.0],
        _ => {
            let reference = lines.first().map_or(Vec::new(), |line| spreads(&line.runs));
            let scores = reference.iter().map(|spread| spread.mean.clamp(-1e30, 1e30));
            let low = scores.clone().reduce(f64::min).unwrap_or(0.0);
            let high = scores.fold(low, f64::max);
            let room = 0.2 * (high - low).max(1e-6 * (1.0 + high.abs()));
            [low - room, high + room]
        }
    };
    let title = match measure {
        Measure::Loss | Measure::TrainingLoss | Measure::Value => "negative loss".into(),
        _ => format!("held-out {}", measure.name()),
    };
    let x = chart::Axis::new(axis.title());
    let y = chart::Axis { range: Some(range), ..chart::Axis::new(title) };
    chart::svg(&[Chart { title: String::new(), x, y, lines, target }], 1)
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
        for Spread { at, low, mean, high } in spreads(&own.line(Axis::Rounds).runs) {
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
            let color = Color(fade(236.0, 235.0), fade(243.0, 100.0), fade(248.0, 70.0));
            area.draw(&Rectangle::new([(x, y), (x + width - 2, y + HEIGHT - 2)], color.filled()))?;
            write(&cell.text, (x + width / 2, y + HEIGHT / 2), HPos::Center)?;
        }
    }
    area.present()?;
    drop(area);
    Ok(svg)
}
