//! Trains the weights of any loss function with SPSA, on several machines and without a server.
//!
//! Nodes probe the loss along directions from a shared seed, and gossip one byte per probe over
//! libp2p. MoNNA leaves out members that lie. All members end with the same weights, bit for bit.
//!
//! Implement [`Loss`], create or join a [`Run`], and start a [`Node`]:
//!
//! ```
//! use rumormill_node::{Error, Loss, Node, Run};
//!
//! /// The squared distance from the point (1, -2).
//! struct Bowl;
//!
//! impl Loss for Bowl {
//!     fn initial_weights(&self) -> Vec<f32> {
//!         vec![0.0; 2]
//!     }
//!
//!     fn rows(&self) -> usize {
//!         1
//!     }
//!
//!     fn loss(&self, weights: &[f32], _rows: &[usize]) -> f64 {
//!         f64::from((weights[0] - 1.0).powi(2) + (weights[1] + 2.0).powi(2))
//!     }
//! }
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Error> {
//!     let run = Run::spsa(Bowl, 2, 100).await?;
//!     let creator = Node::builder(run, Bowl).listen("127.0.0.1:0").stay(true).start().await?;
//!     let ticket = creator.ticket().await?;
//!
//!     // This usually happens on another machine.
//!     let run = Run::join(&ticket).await?;
//!     let friend = Node::builder(run, Bowl).listen("127.0.0.1:0").start().await?;
//!
//!     let weights = friend.finished().await?;
//!     assert_eq!(weights, creator.finished().await?);
//!     assert!(Bowl.loss(&weights, &[0]) < Bowl.loss(&[0.0; 2], &[0]));
//!     Ok(())
//! }
//! ```
//!
//! A node is a task of your tokio runtime, with threads for the loss and one for its disk. It
//! logs through `tracing`, prints nothing, and handles no signals. Build with `--release`.
//!
//! With `default-features = false`, the crate builds without the `rumormill` command, its readers of
//! spreadsheets and Parquet, and QUIC. Nodes then connect by TCP.
//!
//! What this documentation shows keeps working in later releases. Everything else in this crate,
//! and in the crates that it uses, is internal. `node/docs/guides/library.md` is the guide.

// The folders are layers. `ARCHITECTURE.md` has their jobs, and which may use which. Those that
// the tests and the lab use are public, but hidden.

// What is printed passes through `terminal`.
#![deny(clippy::print_stderr, clippy::print_stdout)]
// Without the commands, much of what serves them is unused.
#![cfg_attr(not(feature = "cli"), allow(dead_code, unused_imports))]

#[macro_use]
mod console;

#[doc(hidden)]
pub mod black_box;
#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod cli;
#[doc(hidden)]
pub mod config;
#[doc(hidden)]
pub mod cost;
#[doc(hidden)]
pub mod daemon;
#[doc(hidden)]
pub mod description;
#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod driver;
mod error;
#[cfg(feature = "cli")]
mod flags;
#[cfg(feature = "cli")]
mod jobs;
#[cfg(feature = "cli")]
mod launch;
mod library;
#[doc(hidden)]
pub mod loss;
mod member;
#[doc(hidden)]
pub mod net;
#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod output;
#[doc(hidden)]
pub mod prepare;
#[doc(hidden)]
pub mod program;
#[doc(hidden)]
pub mod project;
#[doc(hidden)]
pub mod script;
#[doc(hidden)]
pub mod storage;
#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod study;
mod system;
#[cfg(feature = "cli")]
mod terminal;
mod upgrade;
#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod verdict;

pub use error::Error;
#[cfg(feature = "cli")]
#[doc(hidden)]
pub use jobs::local::plan::LocalPlan;
pub use library::{Node, Progress, Run, RunBuilder};
#[doc(inline)]
pub use loss::Loss;
pub use member::builder::NodeBuilder;
#[cfg(feature = "cli")]
#[doc(hidden)]
pub use terminal::own_stderr;
