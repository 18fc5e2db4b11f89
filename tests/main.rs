//! Tests of the whole program from outside, in one binary.
//!
//! `support` starts the real `rumormill` binary and waits for its output. Each folder says what it tests.

mod cli;
mod compatibility;
mod learning;
mod library;
mod models;
mod network;
mod support;
