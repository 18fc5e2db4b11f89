//! What a node keeps on disk.

pub(crate) mod backups;
pub mod checkpoint;
mod clip;
pub mod disk;
pub mod export;
pub mod exported;
pub mod file;
pub mod identity;
pub mod log;
pub mod models;
mod onnx;
pub mod port;
pub mod records;
pub mod restored;
pub mod resume;
pub mod revoked;
pub mod run_key;
pub mod running;
pub mod training;
pub(crate) mod upgrade;
pub mod warm;
pub mod weights;
