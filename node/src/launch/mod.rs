//! A command's node: its flags, the run of each training, its page and progress, its last lines, and the model that it keeps.
//!
//! [`trainings`] finds a run for each training of a script, and [`node`] runs a member there.

pub(crate) mod command_line;
pub(crate) mod earlier_model;
pub(crate) mod export;
pub(crate) mod gain;
#[cfg(feature = "language")]
mod language_export;
mod last_lines;
pub(crate) mod node;
pub(crate) mod options;
mod progress;
pub(crate) mod running;
pub(crate) mod save;
pub(crate) mod trainings;
pub(crate) mod upgrade;
