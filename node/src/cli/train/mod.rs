//! Commands that create a run or train in one.

pub(crate) mod r#continue;
pub(crate) mod example;
mod gain;
pub(crate) mod init;
pub(crate) mod invite;
pub(crate) mod join;
pub(crate) mod launch;
pub(crate) mod local;
mod member;
pub(crate) mod node;
pub(crate) mod options;
pub(crate) mod progress;
pub(crate) mod running;
pub(crate) mod save;
pub(crate) mod share;
pub(crate) mod supervised;
pub(crate) mod train_on;
