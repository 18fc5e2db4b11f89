//! Tests of the whole program from outside, in one binary.
//!
//! `support` starts the real `rumormill` binary and waits for its output.
//!
//! - `local`, `daemon`: what a user can do with the program.
//! - `defaults`: runs without flags: their end, their best model, its name, and runs that begin with it.
//! - `background`: nodes without a terminal.
//! - `members`: how nodes join a run and which of them vote.
//! - `model`: checkpoints, exports and ledgers that nodes leave behind.
//! - `wrong_input`: answers to mistakes.
//! - `golden`: the bytes on which nodes of one protocol version must agree.
//! - `convergence`: what training must be able to reach.
//! - `rivals`: the vector algorithms over sockets.
//! - `language`: pretrained transformers.
//! - `fault`: nodes that misbehave on purpose.
//! - `safety`: runs that diverge or fail, MoNNA with SPSA, strangers, and restored backups.
//! - `trouble`: killed nodes and damaged disks.
//! - `hosts`: a network of several hosts that is cut in two.
//! - `page`: what a browser shows of a running node.
//! - `formats`: files and metrics, compared with what Python packages read and write.
//! - `python`: the Python package, and `--program`.
//! - `decoders`: damaged bytes for everything that reads input of others.
//! - `device`: a GPU's kernels, run on the CPU.

mod cli;
mod compatibility;
mod models;
mod network;
mod support;
