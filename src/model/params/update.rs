//! Updates: integer coefficients of a page's directions, and how they are added to a state.

use std::ops::Range;
use std::sync::Arc;

use super::{Layout, Mark, State, Tensor, kernel};
use crate::direction::{PAGE_SLOTS, Page};
use crate::hadamard;
use rumormill_base::float::pow2_f64;

/// Binary logarithm of a coefficient's unit.
///
/// Any LSB is at least `2^-30`, so rounding to this unit is negligible compared with rounding to an LSB. An `i64` still
/// reaches ±8 million.
pub const COEFFICIENT_LOG2: i32 = -40;

/// A change of the coefficients of a page's directions.
///
/// Coefficients are listed by slot, in units of `2^COEFFICIENT_LOG2`. Those that are missing at the end are zero.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Update {
    /// The page.
    pub page: Page,
    /// The coefficients that the state holds before the update.
    pub from: Arc<[i64]>,
    /// The coefficients that it holds after the update.
    pub to: Arc<[i64]>,
}

/// The integer of a coefficient: `value / 2^COEFFICIENT_LOG2`, ties to even.
///
/// Values beyond the range of `i64` saturate; NaN is zero.
#[inline]
pub fn coefficient(value: f64) -> i64 {
    kernel::round(value * const { pow2_f64(-COEFFICIENT_LOG2) })
}

/// The integers of these values times a factor, as [`coefficient`] gives them.
pub fn coefficients(values: &[f64], factor: f64) -> Arc<[i64]> {
    let mut out = vec![0; values.len()];
    kernel::round_all(values, factor, pow2_f64(-COEFFICIENT_LOG2), &mut out);
    out.into()
}

/// A coefficient times a factor, ties to even.
pub fn scaled(coefficient: i64, factor: f64) -> i64 {
    kernel::round(coefficient as f64 * factor)
}

impl State {
    /// Replaces coefficients. Any order of updates that ends with the same coefficients gives the same state.
    ///
    /// Each update costs one pass over the parameters. Updates in one call cost less, because they share memory
    /// accesses.
    pub fn apply(&mut self, updates: &[Update]) {
        self.apply_in_threads(1, updates);
    }

    /// Applies updates in up to `threads` threads. Small updates use fewer, so that each thread is worth its start.
    pub fn apply_in_threads(&mut self, threads: usize, updates: &[Update]) {
        self.mark = Mark::default();
        let units = units_of(&self.layout);
        let (layout, dim) = (&self.layout, self.layout.dim);
        for updates in updates.chunks(TOGETHER) {
            let tables: Vec<UpdateTable> =
                updates.iter().map(|update| UpdateTable::new(update, layout, &units)).collect();
            let parts = (dim * updates.len() / THREAD_WORK_MIN).clamp(1, threads.max(1));
            let part = dim.div_ceil(parts).next_multiple_of(PAGE_SLOTS).max(PAGE_SLOTS);
            let mut parts = (0..).step_by(part).zip(self.values.chunks_mut(part));
            let own = parts.next();
            std::thread::scope(|scope| {
                for (first, values) in parts {
                    let (tables, units) = (&tables, &units);
                    scope.spawn(move || add(layout, units, first, values, tables));
                }
                if let Some((first, values)) = own {
                    add(layout, &units, first, values, &tables);
                }
            });
        }
    }
}

/// Minimum work for which a thread of its own is worthwhile: parameters times updates.
pub(super) const THREAD_WORK_MIN: usize = 1 << 22;

/// Number of updates that are made in one pass. Their tables fit the second-level cache.
const TOGETHER: usize = 8;

/// The values that an update adds where the page's sign is plus, for each parameter of a period.
///
/// [`State::apply`] uses it, and so does a copy of a state on another device.
pub struct UpdateTable {
    /// The page.
    pub page: Page,
    /// One table for each unit of the layout's tensors, in the order of [`units_of`]. Places that no tensor of the unit uses
    /// are zero.
    pub changes: Vec<Box<[i32; PAGE_SLOTS]>>,
}

/// The different units of a layout's tensors along a direction, ascending.
pub fn units_of(layout: &Layout) -> Vec<i32> {
    let mut units: Vec<i32> = layout.tensors.iter().map(Tensor::unit_log2).collect();
    units.sort_unstable();
    units.dedup();
    units
}

impl UpdateTable {
    /// The table of an update. `units` are those of [`units_of`].
    pub fn new(update: &Update, layout: &Layout, units: &[i32]) -> UpdateTable {
        let [from, to] = [&update.from, &update.to].map(|coefficients| transformed(coefficients));
        let in_unit = |&unit_log2: &i32| {
            let mut changes = Box::new([0; PAGE_SLOTS]);
            let used = used_places(layout, &update.page, unit_log2);
            // The state wraps modulo 2^32, so its changes may wrap, too.
            for (all, sign) in
                [(&to, 1), (&from, -1)].into_iter().filter(|(all, _)| !all.is_empty())
            {
                if all.len() == PAGE_SLOTS {
                    add_shifted(&all[used.clone()], unit_log2, sign, &mut changes[used.clone()]);
                    continue;
                }
                // The rows of fewer coefficients repeat.
                for changes in changes.chunks_mut(all.len()) {
                    add_shifted(all, unit_log2, sign, changes);
                }
            }
            changes
        };
        UpdateTable { page: update.page, changes: units.iter().map(in_unit).collect() }
    }
}

/// The places within a period that tensors of this unit have, in the periods that the page moves.
fn used_places(layout: &Layout, page: &Page, unit_log2: i32) -> Range<usize> {
    let (mut first, mut last) = (PAGE_SLOTS, 0);
    for tensor in
        layout.tensors.iter().filter(|tensor| tensor.unit_log2() == unit_log2 && tensor.len > 0)
    {
        let end = tensor.offset + tensor.len;
        let periods = tensor.offset / PAGE_SLOTS..(end - 1) / PAGE_SLOTS + 1;
        // Among so many periods, the page moves a whole one.
        if periods.len() > page.share()[1] as usize + 1 {
            return 0..PAGE_SLOTS;
        }
        for period in periods.filter(|period| page.moves(*period as u64)) {
            let start = period * PAGE_SLOTS;
            first = first.min(tensor.offset.saturating_sub(start));
            last = last.max((end - start).min(PAGE_SLOTS));
        }
    }
    first.min(last)..last
}

/// The Walsh transform of coefficients. Its length is their number, rounded up to a power of two, because their rows
/// repeat after that many parameters.
///
/// # Panics
/// If there are more coefficients than slots on a page.
fn transformed(coefficients: &[i64]) -> Vec<i64> {
    assert!(coefficients.len() <= PAGE_SLOTS, "a page has {PAGE_SLOTS} slots");
    let mut values = coefficients.to_vec();
    if !values.is_empty() {
        values.resize(values.len().next_power_of_two(), 0);
        hadamard::transform_integers(&mut values);
    }
    values
}

/// Adds tables to the parameters from number `first` of all tensors on. `first` must be the start of a period.
fn add(layout: &Layout, units: &[i32], first: usize, values: &mut [i32], tables: &[UpdateTable]) {
    let mut tensor = layout.tensors.partition_point(|tensor| tensor.offset + tensor.len <= first);
    for (start, values) in (first..).step_by(PAGE_SLOTS).zip(values.chunks_mut(PAGE_SLOTS)) {
        let period = (start / PAGE_SLOTS) as u64;
        let tables = tables.iter().filter(|table| table.page.moves(period));
        let tables: Vec<_> = tables.map(|table| (table, table.page.signs(period))).collect();
        let mut done = 0;
        while done < values.len() {
            let current = &layout.tensors[tensor];
            let Tensor { offset, len, .. } = *current;
            let end = (offset + len - start).min(values.len());
            let unit =
                units.binary_search(&current.unit_log2()).expect("units are those of the tensors");
            for (table, signs) in &tables {
                kernel::add(&mut values[done..end], signs, done, &table.changes[unit]);
            }
            done = end;
            tensor += usize::from(offset + len == start + end);
        }
    }
}

/// Adds `sign · coefficient · 2^COEFFICIENT_LOG2` in units of `2^lsb_log2`, ties to even.
pub(super) fn add_shifted(coefficients: &[i64], lsb_log2: i32, sign: i32, out: &mut [i32]) {
    match lsb_log2 - COEFFICIENT_LOG2 {
        bits @ 1..=62 => kernel::add_shifted(coefficients, bits as u32, sign, out),
        _ => {
            for (out, &coefficient) in out.iter_mut().zip(coefficients) {
                let change = shift(coefficient, lsb_log2) as i32;
                *out = out.wrapping_add(sign.wrapping_mul(change));
            }
        }
    }
}

/// `coefficient · 2^COEFFICIENT_LOG2` in units of `2^lsb_log2`, ties to even.
pub(super) fn shift(coefficient: i64, lsb_log2: i32) -> i64 {
    let bits = lsb_log2 - COEFFICIENT_LOG2;
    match bits {
        ..=0 => coefficient.wrapping_shl(bits.unsigned_abs()),
        1..=62 => {
            let floor = coefficient >> bits;
            let rest = coefficient & ((1 << bits) - 1);
            let half = 1 << (bits - 1);
            let up = rest > half || rest == half && floor & 1 == 1;
            floor + i64::from(up)
        }
        63 => {
            // Only coefficients beyond ±2^62 are above one half.
            let limit = 1 << 62;
            i64::from(coefficient > limit) - i64::from(coefficient < -limit)
        }
        // At most one half in magnitude, and a tie goes to zero.
        _ => 0,
    }
}
