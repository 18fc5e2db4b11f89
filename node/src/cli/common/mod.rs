//! What several commands need: the data directory, the log, projects, signals, the terminal view, and requests to other machines.

pub(crate) mod directory;
pub(crate) mod log;
pub(crate) mod project;
pub(crate) mod rows;
pub(crate) mod signal;
pub(crate) mod terminal;
pub(crate) mod visit;
pub(crate) mod which_run;
