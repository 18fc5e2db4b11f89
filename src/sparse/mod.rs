//! The sparse method: members train in all parameters, and send one byte per group of parameters.
//!
//! In each round, a member takes `H` steps with its own optimizer. Then, with `N` records that count:
//!
//! ```text
//! rest    ← 0.97 · rest + (weights − weights at the round's start)      `feedback`
//! record  ← the largest number of each group of G numbers of rest        `codec`
//! rest    ← rest − record
//! agreed  ← agreed + Σ records / (senders^p · N^(1−p))                   `update`; `senders` chose this number
//! weights ← agreed + 0.6 · rest
//! ```
//!
//! This is SparseLoCo (Sarfi et al. 2025, arXiv 2508.15706) with two changes: shared random groups replace the indices, and a member
//! keeps a part of what it could not send. [`monna`] says which records count, and [`plan`] chooses `H` and `G`. Consensus sees only
//! a [`commitment`] of each record.

pub mod adamw;
pub mod buffers;
pub mod codec;
pub mod commitment;
pub mod feedback;
pub mod job;
pub mod monna;
pub mod plan;
pub mod update;
