//! Commands that create a run or train in one.

pub(crate) mod r#continue;
pub(crate) mod example;
pub(crate) mod init;
pub(crate) mod invite;
pub(crate) mod join;
pub(crate) mod local;
pub(crate) mod node;
pub(crate) mod share;
pub(crate) mod study;
