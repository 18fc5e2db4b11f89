//! The rumormill daemon: sockets, disk and command line around the pure protocol.
//!
//! The folders are levels. Each uses those above it in this list, and none below:
//!
//! | folder | what |
//! |---|---|
//! | `system` | what differs between Linux, macOS and Windows |
//! | [`storage`] | the data directory: log, checkpoints, identity |
//! | [`net`] | libp2p: links, frames, requests |
//! | [`program`] | programs of the user that compute a model |
//! | [`script`] | training scripts that keep their own loop |
//! | [`project`] | the command and the files that a run's creator shares |
//! | [`config`] | the run file and flags become a model, data and settings |
//! | [`daemon`] | a node: one loop around a `Protocol` value |
//! | [`cli`] | a file per command |

pub mod cli;
pub mod config;
mod console;
pub mod daemon;
pub mod net;
pub mod program;
pub mod project;
pub mod script;
pub mod storage;
mod system;
