//! What a member sends in a height: a byte for each call, and the values that it has repeated.

use bincode::{Decode, Encode};

use super::plan::Coded;
use super::surprise::EXACT;
use crate::base::codec;

/// The most calls in a record.
pub const CALLS_MAX: usize = 256;

/// The most bytes of a record. That many calls fit, each with an exact value and a row of its own.
pub const LEN_MAX: usize = 32 + 20 * CALLS_MAX;

/// The most memory that a record may take.
const DECODED_MAX: usize = 16 * LEN_MAX;

/// Whether a member makes calls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum Status {
    /// It only follows, or has stopped.
    #[default]
    Resting,
    /// It makes calls.
    Working,
    /// A new call would end after the run's time limit. It still repeats calls.
    OutOfTime,
}

/// Successive calls in a member's row of one plan.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
struct Row {
    /// The low bits of the plan's number.
    plan: u8,
    first: u16,
    bytes: Vec<u8>,
}

/// Where a call is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// The low bits of its plan's number.
    pub plan: u8,
    /// Its index in the member's row of that plan.
    pub index: u16,
}

/// A member's record of a height.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct Record {
    /// Whether the member makes calls.
    pub status: Status,
    /// Whether it has calls that are not in this record yet.
    pub is_busy: bool,
    /// The low bits of the oldest plan from which it may still send calls.
    pub oldest_plan: u8,
    /// If it wants the height to end: how long it can wait for the others' calls, in milliseconds.
    pub patience_ms: Option<u32>,
    /// How long the run has lasted, if it has a time limit.
    pub elapsed_s: Option<f32>,
    /// The serial number of each call that it has repeated, with the value. NaN stands for none.
    pub repeats: Vec<(u64, f64)>,
    rows: Vec<Row>,
    /// The values of the bytes that say so, in their order.
    exact: Vec<f64>,
}

impl Record {
    /// Adds a call.
    pub fn add(&mut self, Place { plan, index }: Place, coded: Coded) {
        let is_continued = |row: &&mut Row| {
            row.plan == plan && usize::from(row.first) + row.bytes.len() == usize::from(index)
        };
        match self.rows.last_mut().filter(is_continued) {
            Some(row) => row.bytes.push(coded.byte),
            None => self.rows.push(Row { plan, first: index, bytes: vec![coded.byte] }),
        }
        self.exact.extend(coded.exact);
    }

    /// Its calls, up to [`CALLS_MAX`].
    pub fn calls(&self) -> impl Iterator<Item = (Place, Coded)> + '_ {
        let of_row = |row: &Row| {
            let plan = row.plan;
            (row.first..=u16::MAX).map(move |index| Place { plan, index })
        };
        let mut exact = self.exact.iter().copied();
        let all = self.rows.iter().flat_map(move |row| of_row(row).zip(&row.bytes));
        all.take(CALLS_MAX).map(move |(place, &byte)| {
            (place, Coded { byte, exact: if byte == EXACT { exact.next() } else { None } })
        })
    }

    /// Its bytes.
    pub fn to_bytes(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Reads a record. `None` if the bytes are none.
    pub fn from_bytes(bytes: &[u8]) -> Option<Record> {
        codec::decode::<Record, DECODED_MAX>(bytes).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::sample::KeyedRng;

    fn record(calls: &[(Place, Coded)]) -> Record {
        let mut record = Record::default();
        for (place, coded) in calls {
            record.add(*place, *coded);
        }
        record
    }

    #[test]
    fn a_further_call_takes_one_byte() {
        let call = |index| (Place { plan: 3, index }, Coded { byte: 50, exact: None });
        let len = |count| record(&(0..count).map(call).collect::<Vec<_>>()).to_bytes().len();
        assert_eq!([0, 1, 2, 100].map(len), [8, 12, 13, 111]);
    }

    #[test]
    fn the_longest_record_fits_and_comes_back() {
        let call = |index: u16| {
            let place = Place { plan: index as u8, index: u16::MAX - index };
            (place, Coded { byte: EXACT, exact: Some(index.into()) })
        };
        let calls: Vec<_> = (0..CALLS_MAX as u16).map(call).collect();
        let bytes = record(&calls).to_bytes();
        assert!(bytes.len() <= LEN_MAX);
        assert_eq!(Record::from_bytes(&bytes).unwrap().calls().collect::<Vec<_>>(), calls);
    }

    #[test]
    fn a_changed_record_is_refused_or_has_a_bounded_number_of_calls() {
        let mut rng = KeyedRng::from_seed("rumormill test records", 1, 0);
        let call = |index| (Place { plan: 0, index }, Coded { byte: EXACT, exact: Some(1.0) });
        let whole = record(&(0..300).map(call).collect::<Vec<_>>()).to_bytes();
        let mut read = 0;
        for _ in 0..2000 {
            let mut bytes = whole.clone();
            bytes[rng.index(16) as usize] = rng.next_u32() as u8;
            if let Some(record) = Record::from_bytes(&bytes) {
                assert!(record.calls().count() <= CALLS_MAX);
                read += 1;
            }
        }
        assert!((100..1900).contains(&read), "{read}");
    }
}
