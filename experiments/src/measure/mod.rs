//! Commands that measure: attacks, comparisons with other methods, scale and speed.

pub mod attack_table;
pub mod black_box;
pub mod compare;
#[cfg(feature = "language")]
pub mod language;
pub mod scale;
pub mod spread;
pub mod sweep;
