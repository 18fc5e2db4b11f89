//! A run's *project*: the command and the files with which a friend takes part, if the creator shares them.
//!
//! `choice` decides which files of a folder may be sent, and `secrets` finds keys in them. The
//! `listing` names them, with the command and the hashes of their pieces, and the manifest has its
//! hash. The `store` reads and writes these pieces on disk. `environment` chooses a friend's
//! Python, and `uv` installs the `packages` that the project names, as its `lock` has them.
//! `changes` compares two projects.

pub(crate) mod changes;
pub(crate) mod choice;
pub(crate) mod environment;
pub mod listing;
mod lock;
pub(crate) mod packages;
mod portable;
pub(crate) mod secrets;
mod store;
mod uv;

pub use store::Project;
