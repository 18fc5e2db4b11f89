//! Random tables, as people's files have them: columns of any scale, skewed and correlated ones, words, and outliers.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::ops::Range;

use rumormill::base::sample::KeyedRng;

use super::{chance, log_uniform};

/// Number of fresh rows on which a model is evaluated.
const FRESH_ROWS: usize = 2000;

/// Maximum number of columns on which the label depends.
const RELEVANT_MAX: usize = 12;

/// How a column shows a normal number.
#[derive(Clone, Copy)]
enum Column {
    Number { scale: f64, offset: f64 },
    Skewed { scale: f64 },
    Word { count: usize },
}

/// A function of the relevant columns: weights, and possibly a product and a kink.
struct Signal {
    weights: Vec<f64>,
    bend: f64,
    bent: [usize; 3],
}

/// What rows are drawn from.
pub(super) struct Table {
    /// Number of training rows.
    pub(super) rows: usize,
    columns: Vec<Column>,
    /// One for a number to predict, or one for each class.
    signals: Vec<Signal>,
    noise: f64,
    /// The part of each column that all columns have in common.
    common: f64,
    /// The share of cells that are far too large.
    outliers: f64,
}

pub(super) fn normal(rng: &mut KeyedRng) -> f64 {
    (-2.0 * rng.unit_f64().max(f64::MIN_POSITIVE).ln()).sqrt()
        * (std::f64::consts::TAU * rng.unit_f64()).cos()
}

impl Table {
    pub(super) fn draw(rng: &mut KeyedRng) -> Table {
        Table::draw_within(rng, 100.0..20_000.0, 2.0..200.0)
    }

    /// Draws a table with so many rows and columns.
    pub(super) fn draw_within(rng: &mut KeyedRng, rows: Range<f64>, columns: Range<f64>) -> Table {
        let [rows, count] = [rows, columns]
            .map(|within| log_uniform(rng, within.start, within.end).round() as usize);
        let words = if chance(rng, 0.4) { 0.2 } else { 0.0 };
        let column = |_| {
            let scale = log_uniform(rng, 1e-3, 1e6);
            match () {
                () if chance(rng, words) => Column::Word { count: 3 + rng.index(4) as usize },
                () if chance(rng, 0.2) => Column::Skewed { scale },
                () => Column::Number { scale, offset: 30.0 * scale * rng.unit_f64() },
            }
        };
        let columns = (0..count).map(column).collect();
        let classes = if chance(rng, 0.5) { 1 } else { log_uniform(rng, 2.0, 9.0) as usize };
        let (relevant, bend) = (count.min(RELEVANT_MAX), f64::from(chance(rng, 0.5)));
        let signal = |_| Signal {
            weights: (0..relevant).map(|_| normal(rng) / (relevant as f64).sqrt()).collect(),
            bend: bend * normal(rng),
            bent: [(); 3].map(|()| rng.index(relevant as u32) as usize),
        };
        Table {
            rows,
            columns,
            signals: (0..classes).map(signal).collect(),
            noise: log_uniform(rng, 0.05, 0.7),
            common: if chance(rng, 0.5) { 0.9 * rng.unit_f64() } else { 0.0 },
            outliers: if chance(rng, 0.3) { 0.003 } else { 0.0 },
        }
    }

    /// Number of columns, without the label.
    pub(super) fn columns(&self) -> usize {
        self.columns.len()
    }

    /// Number of columns, from the first one on, on which the label depends.
    pub(super) fn relevant(&self) -> usize {
        self.columns.len().min(RELEVANT_MAX)
    }

    /// The names of the columns, with that of the label.
    pub(super) fn names(&self) -> Vec<String> {
        (0..self.columns.len()).map(|column| format!("x{column}")).chain(["label".into()]).collect()
    }

    /// Number of classes. `None` if the label is a number.
    pub(super) fn classes(&self) -> Option<usize> {
        Some(self.signals.len()).filter(|count| *count > 1)
    }

    /// The training rows and the fresh ones, as CSV files.
    pub(super) fn files(&self, rng: &mut KeyedRng) -> [String; 2] {
        let names = self.names().join(",");
        let mut training: Vec<_> = (0..self.rows).map(|_| self.row(rng, |_| {})).collect();
        // There must be two classes.
        while training.iter().all(|(_, label)| *label == training[self.rows - 1].1) {
            training[0] = self.row(rng, |_| {});
        }
        let known: BTreeSet<&String> = training.iter().map(|(_, label)| label).collect();
        let is_known =
            |(_, label): &(String, String)| self.classes().is_none() || known.contains(label);
        let fresh: Vec<_> = std::iter::repeat_with(|| self.row(rng, |_| {}))
            .filter(is_known)
            .take(FRESH_ROWS)
            .collect();
        [&training, &fresh].map(|rows| {
            rows.iter()
                .fold(format!("{names}\n"), |text, (cells, label)| text + cells + label + "\n")
        })
    }

    /// The cells of a row, each with its comma, and its label. Both follow from normal numbers, after these were `moved`.
    pub(super) fn row(&self, rng: &mut KeyedRng, moved: impl Fn(&mut [f64])) -> (String, String) {
        let shared = self.common.sqrt() * normal(rng);
        let mut values: Vec<f64> = self
            .columns
            .iter()
            .map(|_| shared + (1.0 - self.common).sqrt() * normal(rng))
            .collect();
        moved(&mut values);
        let mut cells = String::new();
        for (column, &value) in self.columns.iter().zip(&values) {
            let far = if chance(rng, self.outliers) { 20.0 } else { 1.0 };
            let _ = match *column {
                Column::Number { scale, offset } => {
                    write!(cells, "{:.6e},", offset + scale * far * value)
                }
                Column::Skewed { scale } => {
                    write!(cells, "{:.6e},", scale * far * (0.7 * value).exp())
                }
                Column::Word { count } => {
                    let level = ((value / 4.0 + 0.5) * count as f64).clamp(0.0, count as f64 - 1.0);
                    write!(
                        cells,
                        "{},",
                        ["north", "east", "south", "west", "up", "down"][level as usize]
                    )
                }
            };
        }
        let mut outputs = self.signals.iter().map(|Signal { weights, bend, bent: [a, b, c] }| {
            let linear: f64 =
                weights.iter().zip(&values).map(|(weight, value)| weight * value).sum();
            linear
                + bend * (0.5 * values[*a] * values[*b] + values[*c].abs() - 0.8)
                + self.noise * normal(rng)
        });
        let label = match self.classes() {
            None => format!("{:.2}", 5000.0 + 700.0 * outputs.next().unwrap_or(0.0)),
            Some(_) => {
                let best = outputs.enumerate().max_by(|a, b| a.1.total_cmp(&b.1));
                format!("class{}", best.map_or(0, |(class, _)| class))
            }
        };
        (cells, label)
    }
}
