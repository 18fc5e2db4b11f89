//! The life of a command that trains, from fetching its run to its exit code.
//!
//! A [`Supervisor`] takes [`Event`]s and the time, and answers with [`Action`]s. It has no
//! processes, sockets or clocks: the program's driver carries the actions out, and so does a
//! simulation. Each state has a [`Wait`], and all time limits stand in [`Deadlines`].
//!
//! ```text
//! Preparing ─► Launching ─► Starting ─► Finding ─► Running ─► Between ─► Finding ...
//!     │                                               ▲  │        │
//!     └─── without a script ──────────────────────────┘  ▼        ▼
//!                                              Terminating ─► Draining ─► Reporting ─► Exited
//!                                                                             │          ▲
//!                                                             Backoff, AwaitingChange ───┘
//! ```
//!
//! `machine` has the way to the last training, and `ending` has every way in which a command ends.
//! `running` says what a command waits for while its node runs.

mod action;
mod deadlines;
mod ending;
mod event;
mod machine;
mod running;
#[cfg(test)]
mod tests;
mod wait;

pub use action::{Action, Job, Line, Means, Outcome, ScriptOrder, Stop};
pub use deadlines::{DEADLINES, Deadlines, duration};
pub use event::{Aftermath, Event, Failure, Found, ScriptPhase, Scripts, Signal, Standing, Step};
pub use machine::{Restarts, Settings, Supervisor};
pub use wait::{Awaited, Limit, Then, Wait};
