//! Ratings: a record is judged by a gradient that its author could not know.
//!
//! A liar that sees the honest records can copy their noise, and so look like their neighbor. It
//! cannot copy the noise of rows that are drawn only after it has signed.
//!
//! 1. A member secretly picks a certified round and new rows of its own. At that round's model, it
//!    makes one probe along each member's whole record ([`job`]).
//! 2. From many such probes, it forms an opinion of each member ([`opinions`]). It also adds up
//!    where each member's records lead in the long run ([`drift`]).
//! 3. Its report has two bits for each opinion. A member to which most others object has no weight
//!    in the height after next ([`ballot`]).

pub mod ballot;
pub mod drift;
pub mod job;
pub mod opinions;

/// The median of at least one value.
fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values = Vec::from_iter(values);
    values.sort_by(f64::total_cmp);
    values[(values.len() - 1) / 2].midpoint(values[values.len() / 2])
}
