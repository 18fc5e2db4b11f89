//! Buffers travel whole, at the end of a record, and their median counts.
//!
//! A record has four bytes for each number, little endian: the difference between the member's [key](crate::model::params::buffer)
//! and the agreed one. So the update is an addition that can be undone, as for parameters.

use crate::model::params::buffer::key;

/// Bytes per number.
pub const LEN: usize = 4;

/// The bytes for a member's finite values.
pub fn encode<'a>(values: &'a [f32], agreed: &'a [i32]) -> impl Iterator<Item = u8> + 'a {
    // A difference that wrapped around would no longer be in order with the others.
    let difference = |(value, agreed): (&f32, &i32)| key(*value).saturating_sub(*agreed);
    values.iter().zip(agreed).map(difference).flat_map(i32::to_le_bytes)
}

/// Multiplies the differences in these bytes by a factor from 0 to 1. Those of more than `octaves` doublings stay, or they would pass for near ones.
pub fn shorten(bytes: &mut [u8], factor: f64, octaves: u16) {
    let is_near =
        |difference: &&mut [u8; LEN]| are_near(i32::from_le_bytes(**difference), 0, octaves);
    for difference in bytes.as_chunks_mut::<LEN>().0.iter_mut().filter(is_near) {
        *difference = ((factor * f64::from(i32::from_le_bytes(*difference))) as i32).to_le_bytes();
    }
}

/// The differences of this number of values, with which a record ends.
fn tail(record: &[u8], values: usize) -> &[[u8; LEN]] {
    record[record.len() - LEN * values..].as_chunks().0
}

/// Whether two values are within this number of doublings of each other.
fn are_near(a: i32, b: i32, octaves: u16) -> bool {
    u64::from(a.abs_diff(b)) <= u64::from(octaves) << (f32::MANTISSA_DIGITS - 1)
}

/// The part of this number of values in which two records are further apart than `octaves` doublings.
pub fn far_part(a: &[u8], b: &[u8], values: usize, octaves: u16) -> f64 {
    let is_far = |(a, b): &(&[u8; LEN], &[u8; LEN])| {
        !are_near(i32::from_le_bytes(**a), i32::from_le_bytes(**b), octaves)
    };
    tail(a, values).iter().zip(tail(b, values)).filter(is_far).count() as f64 / values.max(1) as f64
}

/// Adds the medians of the references' differences to the agreed keys, or subtracts them. The values of `others` take part if they are
/// within their number of doublings of that median.
///
/// # Panics
/// If a record is too short.
pub fn add_median(
    references: &[&[u8]],
    others: Option<(&[&[u8]], u16)>,
    is_undone: bool,
    agreed: &mut [i32],
) {
    let (values, mut column) = (agreed.len(), Vec::new());
    let (others, octaves) = others.unwrap_or_default();
    let median = |column: &mut [i32]| {
        column.sort_unstable();
        column[column.len() / 2].midpoint(column[(column.len() - 1) / 2])
    };
    for (index, agreed) in agreed.iter_mut().enumerate().filter(|_| !references.is_empty()) {
        let value = |record: &&[u8]| i32::from_le_bytes(tail(record, values)[index]);
        column.clear();
        column.extend(references.iter().map(value));
        let usual = median(&mut column);
        column.extend(others.iter().map(value).filter(|other| are_near(*other, usual, octaves)));
        let change = median(&mut column);
        *agreed = if is_undone { agreed.wrapping_sub(change) } else { agreed.wrapping_add(change) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_liar_of_four_cannot_lead_beyond_the_honest_values_and_the_update_can_be_undone() {
        let before = [1.0, 0.0, 5.0, 7.0].map(key);
        let honest = [[900.0, -0.3, -6.0, 7.0], [1000.0, -0.2, 4.0, 7.0], [1200.0, -0.1, 6.0, 7.0]];
        for lie in [i32::MIN, 0, i32::MAX] {
            let mut records =
                Vec::from_iter(honest.iter().map(|own| Vec::from_iter(encode(own, &before))));
            records.push([lie.to_le_bytes(); 4].concat());
            let (records, mut agreed) = (Vec::from_iter(records.iter().map(Vec::as_slice)), before);
            add_median(&records, None, false, &mut agreed);
            for (index, agreed) in agreed.iter().enumerate() {
                assert!((key(honest[0][index])..=key(honest[2][index])).contains(agreed));
            }
            add_median(&records, None, true, &mut agreed);
            assert_eq!(agreed, before);
        }
    }

    #[test]
    fn a_friends_values_count_only_near_the_references() {
        let mut agreed = [1.0; 3].map(key);
        let [own, friend] =
            [[2.0; 3], [8.0, 1e3, -2.0]].map(|values| Vec::from_iter(encode(&values, &agreed)));
        add_median(&[&own], Some((&[&friend], 2)), false, &mut agreed);
        assert_eq!(agreed, [4.0, 2.0, 2.0].map(key));
        assert_eq!(far_part(&own, &friend, 3, 2), 2.0 / 3.0);
    }
}
