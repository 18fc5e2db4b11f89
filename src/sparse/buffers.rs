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

/// Multiplies the differences in these bytes by a factor from 0 to 1.
pub fn shorten(bytes: &mut [u8], factor: f64) {
    for difference in bytes.as_chunks_mut::<LEN>().0 {
        *difference = ((factor * f64::from(i32::from_le_bytes(*difference))) as i32).to_le_bytes();
    }
}

/// Adds the medians of the records' differences to the agreed keys, or subtracts them.
///
/// # Panics
/// If a record is too short.
pub fn add_median(records: &[&[u8]], is_undone: bool, agreed: &mut [i32]) {
    let (tail, mut column) = (LEN * agreed.len(), Vec::new());
    let tails: Vec<&[[u8; LEN]]> =
        records.iter().map(|record| record[record.len() - tail..].as_chunks().0).collect();
    for (index, agreed) in agreed.iter_mut().enumerate().filter(|_| !tails.is_empty()) {
        column.clear();
        column.extend(tails.iter().map(|tail| i32::from_le_bytes(tail[index])));
        column.sort_unstable();
        let median = column[column.len() / 2].midpoint(column[(column.len() - 1) / 2]);
        *agreed = if is_undone { agreed.wrapping_sub(median) } else { agreed.wrapping_add(median) };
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
            add_median(&records, false, &mut agreed);
            for (index, agreed) in agreed.iter().enumerate() {
                assert!((key(honest[0][index])..=key(honest[2][index])).contains(agreed));
            }
            add_median(&records, true, &mut agreed);
            assert_eq!(agreed, before);
        }
    }
}
