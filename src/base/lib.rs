//! Identities, signatures, time, seeded generators and encodings. Every other part uses them.

pub mod clock;
pub mod codec;
pub mod digest;
pub mod float;
pub mod id;
pub mod keys;
pub mod names;
pub mod progress;
pub mod sample;
pub mod statistics;
pub mod time;
