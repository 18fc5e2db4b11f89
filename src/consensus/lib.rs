//! Byzantine fault-tolerant consensus: it orders the signed records of members into committed blocks.

pub mod blob;
pub mod block;
pub mod genesis;
pub mod header;
pub mod ledger;
pub mod result;
pub mod roster;
pub mod simplex;
pub mod tally;
pub mod ticket;
pub mod voters;
