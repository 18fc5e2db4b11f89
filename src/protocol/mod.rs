//! The protocol: one value that is told what happens and says what to do.
//!
//! [`Protocol::handle`] takes an [`Input`] and the time, and appends [`Output`]s. Nothing else makes it act. It
//! has no sockets, files, clocks or threads, and the daemon and the simulator drive the same value. It does not
//! evaluate losses itself: it asks for projected gradients, and is told numbers.
//!
//! Four parts own their state, and no part can change that of another:
//!
//! ```text
//! frame ─► Neighbors ─► records, ballots ─► Deciding ─► certified height ─► RunState::next
//!             ▲                                                                  │ settings
//!             └──────── segments, ballots ◄── Training ◄─────────────────────────┘ ──► Measure, Apply
//! ```
//!
//! [`Protocol`] carries what one part says to the others. [`Training`] is the training method, behind the seam in `method`.
//! `blobs` fetches the records that are too large for segments. [`RunState`] is what all nodes agree on.

mod agreed;
mod blobs;
mod blocks;
mod config;
pub mod decided;
mod deciding;
mod exchange;
mod in_process;
mod input;
mod limits;
pub mod message;
mod method;
mod neighbors;
mod node;
mod output;
mod released;
mod restore;
mod result;
mod result_offers;
mod rules;
mod run;
mod run_state;
pub mod stage;
mod stored;
mod training;

pub use crate::spsa::clock::GradientClock;
pub use config::{CatchUp, Config, EDGE_RATE_MAX, EDGE_RATE_MIN, EdgeRate, LogSource};
pub use deciding::{Chain, Deciding, StateSync};
pub use in_process::{Cache, Passed};
pub use input::Input;
pub use limits::{LINKS_MAX, SNAPSHOT_LEN_MAX};
pub use method::{Test, Weights};
pub use neighbors::Neighbors;
pub use node::Protocol;
pub use output::{EdgeCount, Entry, Event, Offence, Output, Stats};
pub use rules::Rules;
pub use run_state::{RunState, Snapshot};
pub use stored::StoredHeight;
pub use training::{Commitment, Training};
