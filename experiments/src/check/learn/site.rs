//! How the rows of a site differ from those of the others: in number, classes, columns and ranges.

use std::collections::BTreeSet;

use rumormill::base::sample::KeyedRng;

use super::table::{Table, normal};
use super::{chance, log_uniform};

/// The largest site has at most this multiple of the smallest one's rows, and none has fewer than these.
const SIZES: f64 = 50.0;
const ROWS_MIN: usize = 12;

/// A site takes a row of another class if so many draws have none of its own.
const DRAWS_MAX: usize = 200;

/// What a site's rows are drawn from, besides their [`Table`].
#[derive(Clone)]
pub(super) struct Site {
    pub(super) rows: usize,
    /// Its labels, if it lacks some.
    classes: Option<BTreeSet<String>>,
    /// A column that it does not record, and whether its file has the column's name at least.
    lacks: Option<(usize, bool)>,
    /// A column that has one value here.
    constant: Option<(usize, f64)>,
    /// What is added to each column, in standard deviations. Empty if nothing is.
    shifts: Vec<f64>,
}

impl Site {
    /// Draws two to eight sites, which have the table's rows together.
    pub(super) fn draw_all(rng: &mut KeyedRng, table: &Table) -> Vec<Site> {
        let (count, ratio) =
            (log_uniform(rng, 2.0, 9.0) as usize, SIZES.powf(rng.unit_f64().sqrt()));
        let mut sizes = Vec::from_iter(
            [1.0, ratio].into_iter().chain((2..count).map(|_| log_uniform(rng, 1.0, ratio))),
        );
        rng.shuffle(&mut sizes);
        let all: f64 = sizes.iter().sum();
        loop {
            let rows =
                sizes.iter().map(|size| ROWS_MIN.max((table.rows as f64 * size / all) as usize));
            let sites = Vec::from_iter(rows.map(|rows| Site::draw(rng, table, rows)));
            let named =
                BTreeSet::from_iter(sites.iter().flat_map(|site| site.classes.iter().flatten()));
            if named.len() > 1 || sites.iter().any(|site| site.classes.is_none()) {
                return sites;
            }
        }
    }

    fn draw(rng: &mut KeyedRng, table: &Table, rows: usize) -> Site {
        let classes = table.classes().filter(|_| chance(rng, 0.5)).map(|all| {
            let count = if chance(rng, 0.4) { 1 } else { 1 + rng.index(all as u32 - 1) as usize };
            rng.permutation(all as u32)
                .iter()
                .take(count)
                .map(|class| format!("class{class}"))
                .collect()
        });
        let column = |rng: &mut KeyedRng| rng.index(table.relevant() as u32) as usize;
        let shift = if chance(rng, 0.4) { rng.unit_f64() } else { 0.0 };
        Site {
            rows,
            classes,
            lacks: chance(rng, 0.3).then(|| (column(rng), chance(rng, 0.5))),
            constant: chance(rng, 0.2).then(|| (column(rng), normal(rng))),
            shifts: (0..table.columns())
                .filter(|_| shift > 0.0)
                .map(|_| shift * normal(rng))
                .collect(),
        }
    }

    /// A word for the table of results: the number of its classes if it lacks some, `m` for a missing column, `c` for a constant one,
    /// and `s` for shifted ones.
    pub(super) fn quirks(&self) -> String {
        let letters = [
            ('m', self.lacks.is_some()),
            ('c', self.constant.is_some()),
            ('s', !self.shifts.is_empty()),
        ];
        let mut quirks =
            self.classes.as_ref().map_or(String::new(), |classes| classes.len().to_string());
        quirks.extend(letters.into_iter().filter_map(|(letter, has)| has.then_some(letter)));
        if quirks.is_empty() { "-".into() } else { quirks }
    }

    /// Its CSV file.
    pub(super) fn file(&self, table: &Table, rng: &mut KeyedRng) -> String {
        let rows =
            std::iter::once(table.names()).chain((0..self.rows).map(|_| self.row(table, rng)));
        let line = |mut cells: Vec<String>| {
            if let Some((column, false)) = self.lacks {
                cells.remove(column);
            }
            cells.join(",") + "\n"
        };
        rows.map(line).collect()
    }

    /// A CSV file with about this number of new rows. Each site has its part of them.
    pub(super) fn fresh_file(
        sites: &[Site],
        table: &Table,
        rows: usize,
        rng: &mut KeyedRng,
    ) -> String {
        let all: usize = sites.iter().map(|site| site.rows).sum();
        let sources = sites
            .iter()
            .flat_map(|site| std::iter::repeat_n(site, (rows * site.rows).div_ceil(all)));
        let rows = std::iter::once(table.names()).chain(sources.map(|site| site.row(table, rng)));
        rows.map(|cells| cells.join(",") + "\n").collect()
    }

    /// The cells of a row, with its label.
    fn row(&self, table: &Table, rng: &mut KeyedRng) -> Vec<String> {
        let moved = |values: &mut [f64]| {
            values.iter_mut().zip(&self.shifts).for_each(|(value, shift)| *value += shift);
            self.constant.inspect(|(column, value)| values[*column] = *value);
        };
        let mut row = table.row(rng, moved);
        for _ in 0..DRAWS_MAX {
            if self.classes.as_ref().is_none_or(|classes| classes.contains(&row.1)) {
                break;
            }
            row = table.row(rng, moved);
        }
        let mut cells = Vec::from_iter((row.0 + &row.1).split(',').map(str::to_owned));
        self.lacks.inspect(|(column, _)| cells[*column].clear());
        cells
    }
}
