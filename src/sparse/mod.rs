//! The sparse method: members train in all parameters, and send one byte per group of parameters.
//!
//! In each round, a member takes `H` steps with its own optimizer. How far its weights move is its *pseudo-gradient*. Then, with `N`
//! records that count:
//!
//! ```text
//! residual ← 0.97 · residual + pseudo-gradient                            `member`: error feedback
//! record   ← top-1 of each group of G numbers of the residual             `codec`
//! residual ← residual − record
//! agreed   ← agreed + Σ records / (senders^p · N^(1−p))                   `update`; `senders` chose this number
//! weights  ← agreed + 0.6 · residual
//! ```
//!
//! This is SparseLoCo (Sarfi et al. 2025, arXiv 2508.15706) with two changes: shared random groups replace the indices of top-k, and a
//! member keeps a part of its residual in its weights. The [`judge`] says which records count, and [`plan`] chooses `H` and `G`. The fitted
//! numbers are settings of the run ([`fit`]). In a run with *overlap*, a round has one [`fragment`] of the model, and members train on while
//! its records travel. The steps are taken by [`built_in`], or by a script ([`own_loop`]). Both make the sums of their steps
//! [`orthogonal`]. Sites with own tables add an adaptive `outer` step instead. A script's records also have a `lookahead`.

pub mod adamw;
pub mod buffers;
pub mod built_in;
pub mod codec;
pub mod finding;
pub mod fit;
pub mod fragment;
pub mod gram;
pub mod harm;
pub mod job;
pub mod judge;
mod lookahead;
pub mod member;
pub mod orthogonal;
pub mod outcome;
mod outer;
pub mod own_loop;
pub mod plan;
pub mod progress;
pub mod ratings;
mod retention;
pub mod settings;
pub mod update;
