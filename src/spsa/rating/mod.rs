//! Ratings: a record is judged by a gradient that its author could not know.
//!
//! A liar that sees the honest records can copy their noise, and so look like their neighbor. It
//! cannot copy the noise of rows that are drawn only after it has signed.
//!
//! 1. A member secretly picks two certified rounds and new rows of its own. At the model of these
//!    rounds, it makes one probe along each member's whole records ([`job`]).
//! 2. It objects to a member ([`rater`]) whose records do not lower its loss ([`usefulness`]), or
//!    lead away from the others' in the long run ([`drift`]).
//! 3. Its report has two bits for each opinion. A member to which most others object has no weight
//!    in the height of these reports ([`ballot`]).

pub mod ballot;
pub mod drift;
pub mod job;
pub mod rater;
pub mod usefulness;
