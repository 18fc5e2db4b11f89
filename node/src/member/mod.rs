//! This machine's member of a run: its data directory, the start of its node, and the model that it keeps.
//!
//! [`trainings`] finds a run for each training of a script, and [`launch`] runs a node there, which the [`builder`] starts.
//! Before that, a [`visit`] asks the node that invites.

pub(crate) mod builder;
pub(crate) mod command_line;
pub(crate) mod destination;
pub(crate) mod directory;
pub(crate) mod earlier_model;
pub(crate) mod export;
pub(crate) mod gain;
pub(crate) mod launch;
pub(crate) mod next_run;
pub(crate) mod options;
pub(crate) mod plan;
mod progress;
pub(crate) mod project;
pub(crate) mod replay;
pub(crate) mod rows;
pub(crate) mod running;
pub(crate) mod save;
pub(crate) mod settings;
pub(crate) mod tickets;
pub(crate) mod trainings;
pub(crate) mod visit;
