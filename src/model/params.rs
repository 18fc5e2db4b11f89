//! Parameters: the exact integer state and its floating-point view.
//!
//! The state of a model is one `i32` per parameter, in units of its tensor's LSB. The LSB is a power of two, chosen
//! once from the base model. The coefficients of a page's directions are integers in units of `2^COEFFICIENT_LOG2`. All
//! of them are added in one pass. With `i` the index of a parameter over all tensors:
//!
//! ```text
//! C         = Walsh(c)                                            (exact, in `i64`)
//! state[i] += sign[i] · shift(C[i mod 4096])                      (wrapping)
//! shift(C)  = C · 2^COEFFICIENT_LOG2 · scale / LSB, rounded to the nearest integer, ties to even
//! ```
//!
//! A tensor's *scale* is the length of a direction's entries there. It is a power of two, chosen for the run
//! ([`crate::subspace::calibrate::scales`]).
//!
//! To replace coefficients, `shift(C_to) − shift(C_from)` is added. Wrapping addition is an abelian group. So any order
//! of updates that ends with the same coefficients gives the same bits.
//!
//! The `f32` weights are only a view: `LSB · state`, rounded once. So measuring around a state never changes it. The
//! range of a parameter is 128 times the base model's largest magnitude.

use std::ops::Range;
use std::sync::Arc;

use thiserror::Error;

use crate::base::float::pow2_f64;
use crate::model::direction::{Direction, PAGE_SLOTS, Page};
use crate::model::hadamard;

pub mod buffer;
mod kernel;

/// Binary logarithm of a coefficient's unit.
///
/// Any LSB is at least `2^-30`, so rounding to this unit is negligible compared with rounding to an LSB. An `i64` still
/// reaches ±8 million.
pub const COEFFICIENT_LOG2: i32 = -40;

/// Binary logarithm of the smallest magnitude for which an LSB is chosen. It lets small tensors grow.
const MAGNITUDE_LOG2_MIN: i32 = -6;

/// Binary logarithm of the magnitude that is assumed for a tensor that starts at zero, as its scale is unknown.
const MAGNITUDE_LOG2_ZERO: i32 = 0;

/// The largest magnitude a base model may hold, `2^64`, so that all views are finite.
const MAGNITUDE_MAX: f32 = (1u128 << 64) as f32;

/// Binary logarithm of a base tensor's largest magnitude, in LSBs. As `2^31 / 2^24 = 128`, parameters can grow by that
/// factor.
const RESOLUTION_LOG2: i32 = 24;

/// The name and shape of a tensor, as a model declares it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TensorSpec {
    /// The name, unique within the model.
    pub name: String,
    /// The extents, outermost first; the product is the number of parameters.
    pub shape: Vec<usize>,
}

impl TensorSpec {
    /// A tensor of that name and shape.
    pub fn new(name: impl Into<String>, shape: &[usize]) -> TensorSpec {
        TensorSpec { name: name.into(), shape: shape.to_vec() }
    }

    /// The number of parameters.
    ///
    /// # Panics
    /// If it does not fit a `usize`.
    #[expect(clippy::len_without_is_empty, reason = "a count of parameters, not a collection")]
    pub fn len(&self) -> usize {
        let product = self.shape.iter().try_fold(1usize, |len, &extent| len.checked_mul(extent));
        product.expect("a tensor's size fits the address space")
    }
}

/// A tensor within a layout.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tensor {
    /// The name, unique within the model.
    pub name: String,
    /// The extents, outermost first.
    pub shape: Vec<usize>,
    /// Where its parameters begin in the flat arrays.
    pub offset: usize,
    /// The number of its parameters.
    pub len: usize,
    /// Binary logarithm of the unit of its state.
    pub lsb_log2: i32,
    /// Binary logarithm of the length of a direction's entries here; 0 by default ([`State::set_scales`]).
    pub scale_log2: i32,
}

impl Tensor {
    /// Binary logarithm of the unit of its state, divided by the length of a direction's entries.
    pub fn unit_log2(&self) -> i32 {
        self.lsb_log2 - self.scale_log2
    }
}

/// The tensors of a model in the order of the flat arrays.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    tensors: Vec<Tensor>,
    dim: usize,
}

impl Layout {
    /// These tensors, as if all their values were zero.
    pub fn new(specs: Vec<TensorSpec>) -> Layout {
        let mut dim = 0;
        let tensor = |spec: TensorSpec| {
            let (offset, len, TensorSpec { name, shape }) = (dim, spec.len(), spec);
            dim += len;
            Tensor { name, shape, offset, len, lsb_log2: lsb_log2(&[]), scale_log2: 0 }
        };
        let tensors = specs.into_iter().map(tensor).collect();
        Layout { tensors, dim }
    }

    /// The same tensors with the LSBs of another base model. `None` if no base model has these.
    pub fn with_lsbs(&self, lsbs_log2: &[i32]) -> Option<Layout> {
        let possible = lsb_log2(&[f32::MIN_POSITIVE])..=lsb_log2(&[MAGNITUDE_MAX]);
        let tensors = self
            .tensors
            .iter()
            .zip(lsbs_log2)
            .map(|(tensor, &lsb_log2)| Tensor { lsb_log2, ..tensor.clone() });
        let parameters = lsbs_log2.iter().rev().skip_while(|lsb| **lsb == buffer::MARK);
        let fits = lsbs_log2.len() == self.tensors.len()
            && parameters.into_iter().all(|lsb| possible.contains(lsb));
        fits.then(|| Layout { tensors: tensors.collect(), dim: self.dim })
    }

    /// The tensors.
    pub fn tensors(&self) -> &[Tensor] {
        &self.tensors
    }

    /// The number of parameters of each tensor, without the buffers.
    pub fn sizes(&self) -> Vec<u64> {
        self.tensors
            .iter()
            .filter(|tensor| !tensor.is_buffer())
            .map(|tensor| tensor.len as u64)
            .collect()
    }

    /// The number of parameters of all tensors together.
    pub fn dim(&self) -> usize {
        self.dim
    }
}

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
pub fn coefficient(value: f64) -> i64 {
    kernel::round(value * pow2_f64(-COEFFICIENT_LOG2))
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

/// The exact parameters of a model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    layout: Layout,
    // One value per parameter, in the layout's order.
    values: Vec<i32>,
    // Every change makes a new mark. All marks are equal, so they take no part in comparisons.
    mark: Mark,
}

/// Identifies the values of a state: two states with the same mark hold the same values. So it tells whether a copy,
/// such as that on a device, is up to date.
///
/// A mark is identified by its address in memory. No other mark gets this address while this one is held.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mark(Arc<()>);

impl Mark {
    /// Whether both are the mark of the same values. Equal values may have different marks.
    pub fn is(&self, other: &Mark) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

/// Why a state could not be made.
#[derive(Clone, Debug, PartialEq, Error)]
pub enum StateError {
    /// The number of values differs from that of the tensors' parameters.
    #[error("{values} values for tensors of {parameters} parameters")]
    Length {
        /// The values given.
        values: usize,
        /// The parameters expected.
        parameters: usize,
    },
    /// A base parameter that no state can hold.
    #[error("parameter {index} of tensor {tensor:?} is {value}, which no state can hold")]
    Value {
        /// The tensor's name.
        tensor: String,
        /// The position within the tensor.
        index: usize,
        /// The parameter.
        value: f32,
    },
}

impl State {
    /// The state nearest to a base model: `base / LSB`, ties to even. It reuses the base model's memory.
    ///
    /// # Errors
    /// If the lengths differ, or a parameter is not finite or above `2^64` in magnitude.
    pub fn from_base(specs: Vec<TensorSpec>, base: Vec<f32>) -> Result<State, StateError> {
        let dim = specs.iter().map(TensorSpec::len).sum();
        if dim != base.len() {
            return Err(StateError::Length { values: base.len(), parameters: dim });
        }
        let mut layout = Layout::new(specs);
        for tensor in &mut layout.tensors {
            let base = &base[tensor.offset..][..tensor.len];
            let unfit = |value: &f32| value.is_nan() || value.abs() > MAGNITUDE_MAX;
            if let Some(index) = base.iter().position(unfit) {
                let value = base[index];
                return Err(StateError::Value { tensor: tensor.name.clone(), index, value });
            }
            tensor.lsb_log2 = lsb_log2(base);
        }
        let units = layout
            .tensors
            .iter()
            .flat_map(|tensor| std::iter::repeat_n(pow2_f64(-tensor.lsb_log2), tensor.len));
        let value =
            |(value, inverse): (f32, f64)| (f64::from(value) * inverse).round_ties_even() as i32;
        // This reuses the memory of `base`, because a model may nearly fill the memory.
        let values = base.into_iter().zip(units).map(value).collect();
        Ok(State::with_values(layout, values))
    }

    /// A state from the values of another one of the same layout, such as a checkpoint's.
    ///
    /// # Errors
    /// If the number of values is not that of the layout.
    pub fn from_values(layout: Layout, values: Vec<i32>) -> Result<State, StateError> {
        if values.len() != layout.dim {
            return Err(StateError::Length { values: values.len(), parameters: layout.dim });
        }
        Ok(State::with_values(layout, values))
    }

    fn with_values(layout: Layout, values: Vec<i32>) -> State {
        State { layout, values, mark: Mark::default() }
    }

    /// The tensors and their units.
    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    /// The parameters in units of their tensors' LSBs.
    pub fn values(&self) -> &[i32] {
        &self.values
    }

    /// The parameters in units of their tensors' LSBs, for changes.
    pub fn values_mut(&mut self) -> &mut [i32] {
        self.mark = Mark::default();
        &mut self.values
    }

    /// This model with room for parameters of at least ±128 in each tensor. With AdamW, small tensors grow as much as large ones.
    pub fn widened(mut self) -> State {
        for tensor in self.layout.tensors.iter_mut().filter(|tensor| !tensor.is_buffer()) {
            let shift = (MAGNITUDE_LOG2_ZERO - RESOLUTION_LOG2 - tensor.lsb_log2).max(0);
            for value in &mut self.values[tensor.offset..][..tensor.len] {
                *value = value.saturating_add((1 << shift) / 2) >> shift;
            }
            tensor.lsb_log2 += shift;
        }
        State::with_values(self.layout, self.values)
    }

    /// Sets the length of directions' entries in each tensor: `2^digit`, with one decimal digit per tensor. An empty
    /// text changes nothing.
    ///
    /// Projected gradients along such directions are larger by this factor, and so are the steps taken along them.
    ///
    /// # Errors
    /// If the text is not empty and does not have one digit per tensor.
    pub fn set_scales(&mut self, digits: &str) -> Result<(), String> {
        let tensors = &mut self.layout.tensors;
        let scales: Option<Vec<u32>> = digits.chars().map(|digit| digit.to_digit(10)).collect();
        match scales {
            Some(scales) if scales.is_empty() => {}
            Some(scales) if scales.len() == tensors.len() => {
                tensors
                    .iter_mut()
                    .zip(scales)
                    .for_each(|(tensor, scale)| tensor.scale_log2 = scale as i32);
            }
            _ => return Err(format!("must have a digit for each of {} tensors", tensors.len())),
        }
        Ok(())
    }

    /// Multiplies a gradient by the scales of the tensors.
    pub fn scale(&self, gradient: &mut [f32]) {
        for tensor in self.layout.tensors.iter().filter(|tensor| tensor.scale_log2 != 0) {
            let factor = pow2_f64(tensor.scale_log2) as f32;
            gradient[tensor.offset..tensor.offset + tensor.len]
                .iter_mut()
                .for_each(|grad| *grad *= factor);
        }
    }

    /// The mark of the values as they are now.
    pub fn mark(&self) -> Mark {
        self.mark.clone()
    }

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

    /// Adds another state of the same layout, such as the difference between a model and its base model.
    ///
    /// # Panics
    /// If the layouts differ.
    pub fn add(&mut self, other: &State) {
        self.change_by(other, i32::wrapping_add);
    }

    /// Subtracts another state of the same layout.
    ///
    /// # Panics
    /// If the layouts differ.
    pub fn subtract(&mut self, other: &State) {
        self.change_by(other, i32::wrapping_sub);
    }

    /// The root mean square difference of the parameters of two states of one layout. Each difference is in units of
    /// its tensor's scale.
    ///
    /// # Panics
    /// If the layouts differ.
    pub fn distance(&self, other: &State) -> f64 {
        assert!(self.layout == other.layout, "states of one layout");
        let squares = |tensor: &Tensor| {
            let range = tensor.offset..tensor.offset + tensor.len;
            let pairs = self.values[range.clone()].iter().zip(&other.values[range]);
            let sum: f64 = pairs.map(|(a, b)| f64::from(a.wrapping_sub(*b)).powi(2)).sum();
            sum * 4f64.powi(tensor.unit_log2())
        };
        let sum: f64 = self.layout.tensors().iter().map(squares).sum();
        (sum / self.layout.dim().max(1) as f64).sqrt()
    }

    fn change_by(&mut self, other: &State, with: impl Fn(i32, i32) -> i32) {
        assert!(self.layout == other.layout, "states of one layout");
        self.mark = Mark::default();
        for (own, other) in self.values.iter_mut().zip(&other.values) {
            *own = with(*own, *other);
        }
    }

    /// All parameters.
    pub fn to_vec(&self) -> Vec<f32> {
        let mut params = vec![0.0; self.layout().dim()];
        self.write(None, &mut params);
        params
    }

    /// Writes the weights: `LSB · state`, rounded once to `f32`. At an end of a probe, `ε · direction` is added or
    /// subtracted, and the result is rounded once more.
    ///
    /// # Panics
    /// If `out` does not hold exactly [`Layout::dim`] values, or ε is not a normal `f32`.
    pub fn write(&self, end: Option<End<'_>>, out: &mut [f32]) {
        assert_eq!(out.len(), self.layout.dim, "a view has the model's size");
        for (tensor, Tensor { offset, len, .. }) in self.layout.tensors.iter().enumerate() {
            self.write_part(tensor, 0, end, &mut out[*offset..offset + len]);
        }
    }

    /// Writes a part of one tensor as [`State::write`] does, from its parameter `first` on. It is for models that do
    /// not hold all weights at once.
    ///
    /// # Panics
    /// If the tensor does not have these parameters, or ε is not a normal `f32`.
    pub fn write_part(&self, tensor: usize, first: usize, end: Option<End<'_>>, out: &mut [f32]) {
        let Tensor { offset, len, .. } = self.layout.tensors[tensor];
        assert!(first + out.len() <= len, "parameters of one tensor");
        let values = &self.values[offset + first..offset + first + out.len()];
        if self.layout.tensors[tensor].is_buffer() {
            return out.iter_mut().zip(values).for_each(|(out, key)| *out = buffer::value(*key));
        }
        let lsb = self.lsb(tensor);
        let Some(end) = end else { return kernel::view(values, lsb, out) };
        let step = end.step(self.layout.tensors[tensor].scale_log2);
        by_period(offset + first, values.len(), |range, period, first| {
            if !end.direction.page().moves(period) {
                return kernel::view(&values[range.clone()], lsb, &mut out[range]);
            }
            let signs = end.direction.signs(period);
            kernel::end(&values[range.clone()], &signs, first, lsb, step, &mut out[range]);
        });
    }

    /// The unit of a tensor's state.
    fn lsb(&self, tensor: usize) -> f32 {
        pow2_f64(self.layout.tensors[tensor].lsb_log2) as f32
    }

    /// Passes the weights of a tensor to `take`, piece by piece, as little-endian `f32`.
    ///
    /// # Errors
    /// Those of `take`.
    pub fn weight_bytes<E>(
        &self,
        tensor: usize,
        mut take: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let len = self.layout.tensors[tensor].len;
        let mut weights = [0.0; PAGE_SLOTS];
        let mut bytes = Vec::with_capacity(4 * weights.len());
        for first in (0..len).step_by(weights.len()) {
            let weights = &mut weights[..(len - first).min(PAGE_SLOTS)];
            self.write_part(tensor, first, None, weights);
            bytes.clear();
            bytes.extend(weights.iter().flat_map(|weight| weight.to_le_bytes()));
            take(&bytes)?;
        }
        Ok(())
    }

    /// The hash of layout and values. Two states with the same hash are the same model.
    ///
    /// The hash is BLAKE3 under the context `rumormill v1 state`. Its input begins with the number of tensors. For each
    /// tensor follow its name and shape (lengths as `u64`), `offset`, `len` (as `u64`) and LSB logarithm (`i32`). The
    /// values come last. All numbers are little-endian.
    pub fn hash(&self) -> [u8; 32] {
        /// Number of values that are turned to bytes at a time. The hash is fastest with several kilobytes at once.
        const CHUNK: usize = 4096;
        let mut hasher = blake3::Hasher::new_derive_key("rumormill v1 state");
        let count = |hasher: &mut blake3::Hasher, count: usize| {
            hasher.update(&(count as u64).to_le_bytes());
        };
        count(&mut hasher, self.layout.tensors.len());
        for tensor in &self.layout.tensors {
            count(&mut hasher, tensor.name.len());
            hasher.update(tensor.name.as_bytes());
            count(&mut hasher, tensor.shape.len());
            tensor.shape.iter().for_each(|&extent| count(&mut hasher, extent));
            count(&mut hasher, tensor.offset);
            count(&mut hasher, tensor.len);
            hasher.update(&tensor.lsb_log2.to_le_bytes());
        }
        let mut bytes = [0; 4 * CHUNK];
        for values in crate::base::progress::through("the parameters", self.values.chunks(CHUNK)) {
            let bytes = &mut bytes[..4 * values.len()];
            for (bytes, value) in bytes.as_chunks_mut::<4>().0.iter_mut().zip(values) {
                *bytes = value.to_le_bytes();
            }
            hasher.update(bytes);
        }
        hasher.finalize().into()
    }
}

/// One end of a probe: `view ± ε · direction` with `ε = 2^epsilon_log2`.
#[derive(Clone, Copy, Debug)]
pub struct End<'a> {
    /// The direction.
    pub direction: &'a Direction,
    /// Binary logarithm of ε.
    pub epsilon_log2: i32,
    /// Whether it is the plus end.
    pub plus: bool,
}

impl End<'_> {
    /// The value that is added in a tensor of this scale where the direction's sign is plus.
    ///
    /// # Panics
    /// If it is not a normal `f32`.
    pub fn step(&self, scale_log2: i32) -> f32 {
        let log2 = self.epsilon_log2 + scale_log2;
        assert!((-126..=127).contains(&log2), "2^{log2} is a normal f32");
        let epsilon = pow2_f64(log2) as f32;
        if self.plus { epsilon } else { -epsilon }
    }
}

/// Splits `len` parameters, from number `first` of all tensors on, into periods. For each part, `take` gets its range,
/// the number of its period, and the place of its first parameter in that period.
fn by_period(first: usize, len: usize, mut take: impl FnMut(Range<usize>, u64, usize)) {
    let mut start = 0;
    while start < len {
        let within = (first + start) % PAGE_SLOTS;
        let end = len.min(start + PAGE_SLOTS - within);
        take(start..end, ((first + start) / PAGE_SLOTS) as u64, within);
        start = end;
    }
}

/// Minimum work for which a thread of its own is worthwhile: parameters times updates.
const THREAD_WORK_MIN: usize = 1 << 22;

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
fn add_shifted(coefficients: &[i64], lsb_log2: i32, sign: i32, out: &mut [i32]) {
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
fn shift(coefficient: i64, lsb_log2: i32) -> i64 {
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

/// The binary logarithm of a tensor's LSB: that of its largest magnitude, rounded up, minus [`RESOLUTION_LOG2`].
fn lsb_log2(base: &[f32]) -> i32 {
    let magnitude = base.iter().fold(0f32, |largest, value| largest.max(value.abs()));
    if magnitude == 0.0 {
        return MAGNITUDE_LOG2_ZERO - RESOLUTION_LOG2;
    }
    // Below the minimum, subnormal numbers included, the logarithm does not matter.
    let bits = magnitude.to_bits();
    let floor = (bits >> 23) as i32 - 127;
    let ceil = floor + i32::from(bits & ((1 << 23) - 1) != 0);
    ceil.max(MAGNITUDE_LOG2_MIN) - RESOLUTION_LOG2
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::base::id::{Round, RunId, Slot};
    use crate::base::sample::KeyedRng;
    use crate::model::direction::Basis;

    const RUN: RunId = RunId([1; 32]);

    /// Three tensors: one over several periods, one with a few parameters of another magnitude, and a single parameter.
    fn some_state() -> State {
        let specs = vec![
            TensorSpec::new("a", &[173, 100]),
            TensorSpec::new("b", &[7]),
            TensorSpec::new("c", &[]),
        ];
        let mut rng = KeyedRng::from_seed("rumormill v1 test", 0, 0);
        let mut base: Vec<f32> = (0..17_300).map(|_| rng.symmetric(0.1)).collect();
        base.extend([100.0, -3.5, 0.0, 1.0, 2.0, 3.0, 4.0, 0.001]);
        State::from_base(specs, base).unwrap()
    }

    /// The formula of the module's documentation, in wide integers: each parameter has a sum over all directions.
    fn apply_slowly(state: &mut State, updates: &[Update]) {
        let divide = |sum: i128, lsb_log2: i32| -> i128 {
            let unit = 1i128 << (lsb_log2 - COEFFICIENT_LOG2);
            let (floor, rest) = (sum.div_euclid(unit), sum.rem_euclid(unit));
            match (2 * rest).cmp(&unit) {
                std::cmp::Ordering::Less => floor,
                std::cmp::Ordering::Equal => floor + floor.rem_euclid(2),
                std::cmp::Ordering::Greater => floor + 1,
            }
        };
        for tensor in &state.layout.tensors {
            for i in tensor.offset..tensor.offset + tensor.len {
                for update in updates {
                    let sum = |coefficients: &[i64]| -> i128 {
                        let signed = coefficients.iter().enumerate().map(|(row, coefficient)| {
                            let odd = (row & (i % PAGE_SLOTS)).count_ones() % 2 == 1;
                            i128::from(if odd { -coefficient } else { *coefficient })
                        });
                        divide(signed.sum(), tensor.lsb_log2)
                    };
                    let period = (i / PAGE_SLOTS) as u64;
                    if !update.page.moves(period) {
                        continue;
                    }
                    let words = update.page.signs(period);
                    let within = i % PAGE_SLOTS;
                    let set = words[within / 512][within % 16] >> (31 - within % 512 / 16) & 1;
                    let change = sum(&update.to) - sum(&update.from);
                    let value = &mut state.values[i];
                    *value = (i128::from(*value) + if set == 1 { -change } else { change }) as i32;
                }
            }
        }
    }

    fn updates(rng: &mut KeyedRng, slots: &[[usize; 2]]) -> Vec<Update> {
        let mut coefficients = |count: usize| -> Arc<[i64]> {
            let bits = 20 + rng.index(30);
            (0..count).map(|_| rng.next_u64() as i64 >> bits).collect()
        };
        let update = |(round, [from, to]): (u64, &[usize; 2])| Update {
            page: Page::new(&RUN, Round(round), 0),
            from: coefficients(*from),
            to: coefficients(*to),
        };
        (0..).zip(slots).map(update).collect()
    }

    #[test]
    fn lsb_leaves_128_times_the_largest_magnitude() {
        let lsbs: Vec<i32> = some_state().layout.tensors.iter().map(|t| t.lsb_log2).collect();
        assert_eq!(lsbs, [-27, -17, -30]);
        assert_eq!(lsb_log2(&[1.0, -0.5]), -24);
        assert_eq!(lsb_log2(&[1.0f32.next_up()]), -23);
        assert_eq!(lsb_log2(&[0.0, 1e-40]), -30);
    }

    #[test]
    fn base_is_rounded_to_the_nearest_unit() {
        let ulps = |value: f32| (value as f64 * pow2_f64(-24)) as f32;
        let base = [1.0, ulps(0.5), ulps(1.5), ulps(-2.5), ulps(0.75)];
        let state = State::from_base(vec![TensorSpec::new("a", &[5])], base.to_vec()).unwrap();
        assert_eq!(state.values, [1 << 24, 0, 2, -2, 1]);
    }

    #[test]
    fn wrong_bases_are_refused() {
        let specs = || vec![TensorSpec::new("a", &[2])];
        let short = State::from_base(specs(), vec![1.0]);
        assert_eq!(short, Err(StateError::Length { values: 1, parameters: 2 }));
        for value in [f32::NAN, f32::INFINITY, -1e30] {
            let error = State::from_base(specs(), vec![0.0, value]).unwrap_err();
            assert!(matches!(error, StateError::Value { index: 1, .. }), "{error}");
        }
    }

    #[test]
    fn updates_equal_the_slow_ones() {
        let mut rng = KeyedRng::from_seed("rumormill v1 test", 1, 0);
        let all =
            [&[][..], &[[0, 1]], &[[3, 0]], &[[5, 300], [0, 17]], &[[0, 4096]], &[[4096, 4096]; 3]];
        for (slots, pages) in all.into_iter().flat_map(|slots| [(slots, 1), (slots, 2), (slots, 5)])
        {
            let mut updates = updates(&mut rng, slots);
            for (number, update) in (0..).zip(&mut updates) {
                update.page = Basis { draws: RUN, pages }.page(Round(7), number);
            }
            let (mut fast, mut slow) = (some_state(), some_state());
            fast.apply(&updates);
            apply_slowly(&mut slow, &updates);
            assert!(fast == slow, "{slots:?}");
        }
    }

    /// Two tensors with a border within a period. An independent program computed the expected values.
    #[test]
    fn golden_updates_are_reproduced() {
        let golden: serde_json::Value =
            serde_json::from_str(include_str!("../../tests/fixtures/frames.json")).unwrap();
        let specs = vec![TensorSpec::new("a", &[4090]), TensorSpec::new("b", &[40])];
        let mut base = vec![0.0; 4130];
        (base[0], base[4090]) = (1.0, 0.015_625);
        let mut state = State::from_base(specs, base).unwrap();
        state.values.fill(0);
        let run = RunId(std::array::from_fn(|i| i as u8));
        let coefficients = |seed: i64, count: i64| -> Arc<[i64]> {
            let value = |j: i64| (j * j * 7919 + seed * 104_729) % 2_000_003 - 1_000_001;
            (0..count).map(|j| value(j) << (seed % 5 + 8)).collect()
        };
        let page = |round, page| Page::new(&run, Round(round), page);
        let [first, second] = [1, 2].map(|seed| coefficients(seed, 4096));
        state.apply(&[Update { page: page(5, 0), from: Arc::new([]), to: Arc::clone(&first) }]);
        state.apply(&[
            Update { page: page(5, 0), from: first, to: second },
            Update { page: page(6, 1), from: Arc::new([]), to: coefficients(3, 300) },
        ]);
        for entry in golden["state"].as_array().unwrap() {
            let parameter = entry["parameter"].as_u64().unwrap() as usize;
            assert_eq!(entry["value"], state.values[parameter], "parameter {parameter}");
        }
        let sum: i64 = state.values.iter().map(|&value| i64::from(value)).sum();
        assert_eq!(golden["sum"], sum);
    }

    #[test]
    fn a_mark_is_kept_by_copies_and_lost_with_any_change() {
        let mut state = some_state();
        let (before, copy) = (state.mark(), state.clone());
        assert!(before.is(&copy.mark()) && before.is(&state.mark()));
        assert!(!before.is(&some_state().mark()), "equal values, but they were made apart");
        let changes: [fn(&mut State); 3] = [
            |state| state.apply(&[]),
            |state| state.add(&some_state()),
            |state| state.subtract(&some_state()),
        ];
        for change in changes {
            let before = state.mark();
            change(&mut state);
            assert!(!before.is(&state.mark()));
        }
        assert!(state == copy, "marks take no part in comparisons");
    }

    #[test]
    fn threads_change_nothing() {
        let mut rng = KeyedRng::from_seed("rumormill v1 test", 3, 0);
        let specs = vec![TensorSpec::new("a", &[1_300_001]), TensorSpec::new("b", &[900_000])];
        let state = State::from_base(specs, vec![0.5; 2_200_001]).unwrap();
        let updates = updates(&mut rng, &[[0, 4096]; 10]);
        let (mut alone, mut shared) = (state.clone(), state);
        alone.apply(&updates);
        shared.apply_in_threads(3, &updates);
        assert!(alone == shared);
        const { assert!(10 * 2_200_001 > 2 * THREAD_WORK_MIN) };
    }

    #[test]
    fn one_coefficient_moves_along_its_direction() {
        let mut state = some_state();
        let before = state.clone();
        let slot = 1234;
        let mut to = vec![0; slot + 1];
        to[slot] = coefficient(0.25);
        let page = Page::new(&RUN, Round(0), 0);
        state.apply(&[Update { page, from: Arc::new([]), to: to.into() }]);
        let direction = Direction::new(&RUN, Round(0), Slot(slot as u32));
        for tensor in &before.layout.tensors {
            for i in (tensor.offset..tensor.offset + tensor.len).step_by(7) {
                let change = state.values[i] - before.values[i];
                let unit = 1 << (-2 - tensor.lsb_log2);
                assert_eq!(change, i32::from(direction.sign(i as u64)) * unit);
            }
        }
    }

    #[test]
    fn ends_are_the_view_plus_and_minus_epsilon() {
        let state = some_state();
        let direction = Direction::new(&RUN, Round(1), Slot(77));
        let end = |plus| Some(End { direction: &direction, epsilon_log2: -7, plus });
        let [mut view, mut plus, mut minus] = [0; 3].map(|_| vec![0.0; 17_308]);
        state.write(None, &mut view);
        assert_eq!(view[17_300..17_303], [100.0, -3.5, 0.0]);
        state.write(end(true), &mut plus);
        state.write(end(false), &mut minus);
        for i in 0..view.len() {
            let step = f32::from(direction.sign(i as u64)) / 128.0;
            assert_eq!((plus[i], minus[i]), (view[i] + step, view[i] - step), "parameter {i}");
        }
        for (tensor, Tensor { offset, len, .. }) in state.layout.tensors.iter().enumerate() {
            for (from, to) in [(0, 20_000), (3, 5), (100, 17_000), (511, 513), (4_096, 8_193)] {
                let (from, to) = (from.min(*len), to.min(*len));
                let mut alone = vec![0.0; to - from];
                for (end, whole) in [(end(true), &plus), (end(false), &minus), (None, &view)] {
                    state.write_part(tensor, from, end, &mut alone);
                    assert_eq!(alone, whole[offset + from..offset + to]);
                }
            }
        }
    }

    #[test]
    fn hash_sees_values_names_and_shapes() {
        let state = |name: &str, shape: &[usize], first: f32| {
            State::from_base(vec![TensorSpec::new(name, shape)], vec![first, 0.5]).unwrap().hash()
        };
        let hash = state("a", &[2], 0.0);
        assert_eq!(hash, state("a", &[2], 0.0));
        assert_ne!(hash, state("b", &[2], 0.0));
        assert_ne!(hash, state("a", &[2, 1], 0.0));
        assert_ne!(hash, state("a", &[2], 0.25));
    }

    #[test]
    fn coefficient_rounds_ties_to_even_and_saturates() {
        let unit = pow2_f64(COEFFICIENT_LOG2);
        for (units, expected) in [(0.5, 0), (1.5, 2), (-2.5, -2), (2.75, 3), (-7.0, -7)] {
            assert_eq!(coefficient(units * unit), expected);
        }
        assert_eq!(coefficient(1e300), i64::MAX);
        assert_eq!(coefficient(f64::NEG_INFINITY), i64::MIN);
        assert_eq!(coefficient(f64::NAN), 0);
        let mut rng = KeyedRng::from_seed("rumormill v1 test", 4, 0);
        let mut values: Vec<f64> = (0..99).map(|_| f64::from(rng.symmetric(1e-9))).collect();
        for last in [2.5 * unit, 1e300, f64::NAN] {
            values.push(last);
            let one_by_one: Vec<i64> =
                values.iter().map(|value| coefficient(value * -3.0)).collect();
            assert_eq!(coefficients(&values, -3.0)[..], one_by_one);
        }
    }

    #[test]
    fn shifts_of_many_are_those_of_each() {
        let coefficients = [0, 1, -1, 3, 5, -7, 12, 1 << 40, -(3 << 39), i64::MAX, i64::MIN];
        for bits in [-3, 0, 1, 2, 40, 62, 63, 70] {
            let lsb_log2 = bits + COEFFICIENT_LOG2;
            let mut all = [5; 11];
            add_shifted(&coefficients, lsb_log2, -1, &mut all);
            let each = coefficients
                .map(|coefficient| 5i32.wrapping_sub(shift(coefficient, lsb_log2) as i32));
            assert_eq!(all, each, "{bits} bits");
        }
    }

    #[test]
    fn large_numbers_round_like_small_ones() {
        let limit = (1_u64 << 51) as f64;
        for value in
            [0.5, 1.5, -2.5, -0.4, limit - 0.5, limit - 1.5, 1.5 - limit, limit, 4.0 * limit]
        {
            assert_eq!(kernel::round(value), value.round_ties_even() as i64, "{value}");
        }
    }

    #[test]
    fn shift_rounds_ties_to_even_at_any_distance() {
        assert_eq!(
            [5, 6, 7, -5, -6, -7, 2, -2].map(|c| shift(c, -38)),
            [1, 2, 2, -1, -2, -2, 0, 0]
        );
        assert_eq!(shift(i64::MAX, 22), 2);
        assert_eq!((shift(i64::MAX, 23), shift(i64::MIN, 23)), (1, -1));
        assert_eq!((shift(1 << 62, 23), shift(i64::MIN, 24), shift(i64::MAX, 60)), (0, 0, 0));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]
        /// Late records replace coefficients in any order. A replay applies only the last ones.
        #[test]
        fn only_the_last_coefficients_count(seed: u64, slots in 1usize..4097) {
            let mut rng = KeyedRng::from_seed("rumormill v1 test", seed, 1);
            let mut all = updates(&mut rng, &[[0, slots], [0, 33], [0, slots]]);
            let mut replayed = some_state();
            replayed.apply(&all);
            let mut on_the_way = some_state();
            for update in &mut all {
                let last = Arc::clone(&update.to);
                for to in [slots.div_ceil(2), slots] {
                    let to: Arc<[i64]> = (0..to).map(|_| rng.next_u64() as i64 >> 30).collect();
                    let from = std::mem::replace(&mut update.from, Arc::clone(&to));
                    on_the_way.apply(&[Update { page: update.page, from, to }]);
                }
                update.to = last;
            }
            rng.shuffle(&mut all);
            on_the_way.apply(&all);
            prop_assert!(replayed == on_the_way);
        }
    }
}
