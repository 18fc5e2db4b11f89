//! What a prepared run will cost a node, and what more machines would be worth.

pub(crate) mod head;
pub mod limits;
pub(crate) mod worth;
