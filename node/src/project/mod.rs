//! A run's *project*: the command and the files with which a friend takes part, if the creator shares them.
//!
//! `choice` decides which files of a folder may be sent. The `listing` names them, with the command and the hashes of their pieces, and the
//! manifest has its hash. The `store` reads and writes these pieces on disk. `environment` installs the `packages` that the project names.
//! `changes` compares two projects.

pub(crate) mod changes;
pub(crate) mod choice;
pub(crate) mod environment;
pub mod listing;
pub(crate) mod packages;
mod store;

pub use store::Project;
