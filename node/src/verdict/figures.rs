//! Curves with the spread of their seeds, and a heat map of attacks, as SVG.

use anyhow::Result;
use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

use super::outcome::Outcome;
use crate::daemon::report::measure::Measure;

pub(crate) const GRAY: RGBColor = RGBColor(90, 100, 115);
pub(crate) const GREEN: RGBColor = RGBColor(0, 158, 115);
pub(crate) const BLUE: RGBColor = RGBColor(0, 114, 178);
pub(crate) const RED: RGBColor = RGBColor(213, 94, 0);

const FONT: (&str, i32) = ("sans-serif", 17);

/// The runs of one kind, with different seeds.
pub(crate) struct Series<'a> {
    pub(crate) name: &'a str,
    pub(crate) color: RGBColor,
    pub(crate) runs: Vec<&'a Outcome>,
}

/// The scores of a series at one round.
struct Spread {
    round: f64,
    low: f64,
    mean: f64,
    high: f64,
}

/// A curve's score at a round, between its points. After its end, the last score stays.
fn score_at(curve: &[(u64, f64)], round: f64) -> Option<f64> {
    let after = curve.partition_point(|(at, _)| *at as f64 <= round);
    let &(from, before) = curve.get(after.saturating_sub(1))?;
    Some(match curve.get(after) {
        Some(&(to, next)) if to > from => {
            before + (next - before) * (round - from as f64) / (to - from) as f64
        }
        _ => before,
    })
}

impl Series<'_> {
    fn spreads(&self) -> Vec<Spread> {
        const POINTS: u32 = 64;
        let last = self.runs.iter().map(|run| run.rounds).max().unwrap_or(0) as f64;
        let spread = |point: u32| {
            let round = last * f64::from(point) / f64::from(POINTS);
            let scores =
                Vec::from_iter(self.runs.iter().filter_map(|run| score_at(&run.curve, round)));
            Some(Spread {
                round,
                low: scores.iter().copied().reduce(f64::min)?,
                mean: scores.iter().sum::<f64>() / scores.len() as f64,
                high: scores.iter().copied().reduce(f64::max)?,
            })
        };
        (0..=POINTS).filter_map(spread).collect()
    }
}

/// Draws each series' mean score by round, with a band from its worst seed to its best. The first
/// series is the reference, which sets the axis.
pub(crate) fn curves(series: &[Series<'_>], measure: Measure) -> Result<String> {
    let spreads = Vec::from_iter(series.iter().map(Series::spreads));
    let last = spreads.iter().flatten().map(|spread| spread.round).fold(1.0, f64::max);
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
    let mut svg = String::new();
    let area = SVGBackend::with_string(&mut svg, (680, 430)).into_drawing_area();
    area.fill(&WHITE)?;
    // The legend has a line of its own, so it covers no curve.
    let mut left = 16;
    for &Series { name, color, .. } in series {
        area.draw(&PathElement::new([(left, 20), (left + 20, 20)], color.stroke_width(3)))?;
        let style = TextStyle::from(FONT).pos(Pos::new(HPos::Left, VPos::Center));
        area.draw_text(name, &style, (left + 26, 20))?;
        left += 52 + 8 * name.chars().count() as i32;
    }
    let mut chart = ChartBuilder::on(&area)
        .margin(16)
        .margin_top(46)
        .x_label_area_size(44)
        .y_label_area_size(56)
        .build_cartesian_2d(0.0..last, low..high)?;
    chart
        .configure_mesh()
        .x_desc("round")
        .y_desc(title)
        .x_label_formatter(&|round| format!("{round:.0}"))
        .label_style(FONT)
        .max_light_lines(0)
        .bold_line_style(BLACK.mix(0.08))
        .draw()?;
    for (&Series { color, .. }, spreads) in series.iter().zip(&spreads) {
        let line = |score: fn(&Spread) -> f64| {
            spreads.iter().map(move |spread| (spread.round, score(spread).clamp(low, high)))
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

/// The points that [`curves`] draws, as CSV.
pub(crate) fn curves_csv(series: &[Series<'_>]) -> Result<String> {
    let mut table = csv::Writer::from_writer(Vec::new());
    table.write_record(["run", "round", "mean", "worst", "best"])?;
    for own in series {
        for Spread { round, low, mean, high } in own.spreads() {
            table.serialize((own.name, round, mean, low, high))?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_curve_is_linear_between_its_points_and_flat_beyond_them() {
        let curve = [(2, 0.25), (6, 0.75), (8, 0.5), (8, 1.0)];
        let scores = [0.0, 4.0, 8.0, 9.0].map(|round| score_at(&curve, round).unwrap());
        assert_eq!(scores, [0.25, 0.5, 1.0, 1.0]);
        assert_eq!(score_at(&[], 1.0), None);
    }
}
