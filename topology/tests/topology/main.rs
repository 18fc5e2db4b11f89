//! Tests of the crate from outside: files that are written and read back, hostile files, and numbers that other
//! implementations confirm.

mod files;
mod foreign;
mod hostile;
mod vectors;
