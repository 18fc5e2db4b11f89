//! What the commands that train do for their supervisor: prepare, find a run, run a node, and report.
//!
//! Each has its flags, and a [`Command`](crate::driver::Command) for the driver. None decides what follows a job.

pub(crate) mod init;
pub(crate) mod join;
pub(crate) mod local;
pub(crate) mod node;
pub(crate) mod share;
pub(crate) mod train_on;
