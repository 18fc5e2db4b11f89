//! Notices that two scripts have their input features in different orders.
//!
//! Each script summarizes the gradient of its first layer by column (`_columns.py`). The orders
//! differ if the columns do not resemble those at the same places, but do resemble others.

use serde::Deserialize;

/// As in `_columns.py`.
const PROJECTIONS: usize = 4;
const COLUMNS_MAX: usize = 256;

/// The gradients say something if their means exceed their errors by this factor.
const SIGNAL_MIN: f64 = 1.5;

/// They are in another order if their cosine is below this, and the nearest columns are this many
/// times nearer than those at the same places.
const COSINE_MAX: f64 = 0.3;
const NEARER_MIN: f64 = 5.5;

/// Means differ by this part of their size even with the same features, because the steps differ.
const TOLERANCE: f64 = 0.15;

/// Two columns have changed places if their scales differ from those at the same places by the
/// first factor, while each column has a counterpart within the second.
const MISPLACED: f64 = 9.0;
const COUNTERPART: f64 = 1.9;

/// Rare features have unreliable scales. So this part of the median scale is added to all.
const SCALE_FLOOR: f64 = 0.3;

/// The mean projections of a column's gradient, and their standard errors.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize)]
struct Column([f32; PROJECTIONS], [f32; PROJECTIONS]);

/// A summary of a script's input features.
#[derive(Clone, Debug, PartialEq, Deserialize)]
pub(crate) struct Columns(Vec<Column>);

fn dot(a: &[f32], b: &[f32]) -> f64 {
    a.iter().zip(b).map(|(a, b)| f64::from(*a) * f64::from(*b)).sum()
}

impl Columns {
    /// Its text for a neighbor: each number as a bfloat16, in hexadecimal. So the most columns fit
    /// a request.
    pub(crate) fn to_text(&self) -> String {
        let numbers =
            self.0.iter().take(COLUMNS_MAX).flat_map(|column| column.0.into_iter().chain(column.1));
        hex::encode(Vec::from_iter(
            numbers.flat_map(|number| ((number.to_bits() >> 16) as u16).to_le_bytes()),
        ))
    }

    /// Reads [`Columns::to_text`]. `None` if it is no such text.
    pub(crate) fn from_text(text: &str) -> Option<Columns> {
        let bytes = hex::decode(text).ok()?;
        let (columns, rest) = bytes.as_chunks::<{ 4 * PROJECTIONS }>();
        let column = |bytes: &[u8; 4 * PROJECTIONS]| {
            let number = |at: usize| f32::from_le_bytes([0, 0, bytes[2 * at], bytes[2 * at + 1]]);
            Column(std::array::from_fn(number), std::array::from_fn(|at| number(PROJECTIONS + at)))
        };
        (rest.is_empty() && columns.len() <= COLUMNS_MAX)
            .then(|| Columns(columns.iter().map(column).collect()))
    }

    /// Whether the other script seems to have the same features in another order.
    pub(crate) fn is_reordered(&self, other: &Columns) -> bool {
        let is_comparable =
            self.0.len() == other.0.len() && (2..=COLUMNS_MAX).contains(&self.0.len());
        is_comparable && (self.has_moved_gradients(other) || self.has_moved_scales(other))
    }

    /// The sums of the squared means, and of the squared errors.
    fn squares(&self) -> [f64; 2] {
        let sum = |part: fn(&Column) -> &[f32]| {
            self.0.iter().map(|column| dot(part(column), part(column))).sum()
        };
        [sum(|column| &column.0), sum(|column| &column.1)]
    }

    /// Standardized features differ only in what they say about the labels.
    fn has_moved_gradients(&self, other: &Columns) -> bool {
        let [own_means, own_errors] = self.squares();
        let [their_means, their_errors] = other.squares();
        let signal = (own_means / own_errors).min(their_means / their_errors).sqrt();
        let pairs = || self.0.iter().zip(&other.0);
        let product: f64 = pairs().map(|(a, b)| dot(&a.0, &b.0)).sum();
        let cosine = product / (own_means * their_means).sqrt();
        let slack =
            TOLERANCE.powi(2) * (own_means + their_means) / (PROJECTIONS * self.0.len()) as f64;
        let distance = |a: &Column, b: &Column| -> f64 {
            let square = |value: f32| f64::from(value).powi(2);
            let part =
                |at: usize| square(a.0[at] - b.0[at]) / (square(a.1[at]) + square(b.1[at]) + slack);
            (0..PROJECTIONS).map(part).sum()
        };
        let in_place: f64 = pairs().map(|(a, b)| distance(a, b)).sum();
        let to_nearest = |a| other.0.iter().map(|b| distance(a, b)).fold(f64::INFINITY, f64::min);
        let nearest: f64 = self.0.iter().map(to_nearest).sum();
        signal > SIGNAL_MIN && cosine < COSINE_MAX && in_place > NEARER_MIN * nearest
    }

    /// The logarithm of each column's scale, relative to the median one.
    fn scales(&self) -> Vec<f64> {
        let scales = Vec::from_iter(self.0.iter().map(|column| dot(&column.1, &column.1).sqrt()));
        let mut sorted = scales.clone();
        sorted.sort_by(f64::total_cmp);
        let median = sorted[(sorted.len() - 1) / 2];
        scales.iter().map(|scale| (scale / median + SCALE_FLOOR).ln()).collect()
    }

    /// Raw features differ in their scales.
    fn has_moved_scales(&self, other: &Columns) -> bool {
        let own = self.scales();
        let theirs = other.scales();
        let misplaced = own.iter().zip(&theirs).filter(|(a, b)| (*a - *b).abs() > MISPLACED.ln());
        let have_counterparts = |some: &[f64], others: &[f64]| {
            some.iter().all(|a| others.iter().any(|b| (a - b).abs() < COUNTERPART.ln()))
        };
        misplaced.count() >= 2
            && have_counterparts(&own, &theirs)
            && have_counterparts(&theirs, &own)
    }
}

#[cfg(test)]
mod tests {
    use rumormill::base::sample::KeyedRng;

    use super::*;

    /// The summary of 32 features whose true gradients follow from `task`, as one member measures it.
    fn measured(task: u64, member: u64, signal: f32, scale: fn(usize) -> f32) -> Columns {
        let mut truth = KeyedRng::from_seed("gradients", task, 0);
        let mut noise = KeyedRng::from_seed("noise", task, member);
        let column = |at| {
            let mean = |_| scale(at) * (truth.symmetric(signal) + noise.symmetric(1.7));
            Column(std::array::from_fn(mean), [scale(at); PROJECTIONS])
        };
        Columns((0..32).map(column).collect())
    }

    fn alarms(signal: f32, scale: fn(usize) -> f32, reorder: fn(&mut [Column])) -> usize {
        let is_told = |task: &u64| {
            let mut friend = measured(*task, 1, signal, scale);
            reorder(&mut friend.0);
            measured(*task, 0, signal, scale)
                .is_reordered(&Columns::from_text(&friend.to_text()).unwrap())
        };
        (0..50).filter(is_told).count()
    }

    #[test]
    fn another_order_is_noticed_by_the_gradients_or_by_the_scales_and_the_same_one_is_not() {
        let raw: fn(usize) -> f32 = |at| 1.3_f32.powi(at as i32);
        assert!(alarms(8.0, |_| 1.0, <[Column]>::reverse) >= 45);
        assert_eq!(alarms(0.0, raw, |columns| columns.swap(3, 30)), 50);
        for signal in [0.0, 2.0, 8.0] {
            assert_eq!([alarms(signal, |_| 1.0, |_| ()), alarms(signal, raw, |_| ())], [0, 0]);
        }
    }

    #[test]
    fn no_summary_of_a_peer_causes_a_panic() {
        let own = measured(0, 0, 8.0, |_| 1.0);
        let text = own.to_text();
        for len in 0..text.len() {
            assert!(Columns::from_text(&text[..len]).is_none_or(|part| !own.is_reordered(&part)));
        }
        for value in [0.0, f32::NAN, f32::INFINITY, f32::MAX, -1.0] {
            for len in [0, 1, 32, 1000] {
                let odd = Columns(vec![Column([value; PROJECTIONS], [value; PROJECTIONS]); len]);
                assert!(!own.is_reordered(&odd) && !odd.is_reordered(&own), "{value} {len}");
                assert!(!odd.is_reordered(&odd));
            }
        }
    }
}
