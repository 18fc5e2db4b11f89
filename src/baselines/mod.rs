//! Algorithms that exchange vectors: the ancestors of the protocol. They use exact gradients.
//!
//! - [`dadao`]: DADAO, accelerated decentralized optimization on Poisson clocks;
//! - [`acid`]: A2CiD2 and plain asynchronous pairwise averaging;
//! - [`onebyte`]: DADAO with every jump restricted to a shared direction, one byte per exchange;
//! - [`monna`]: MoNNA, momentum and nearest-neighbor averaging;
//! - [`rule`]: other aggregation rules, for comparison;
//! - [`model`]: gradients and curvature of the core's models, on plain vectors;
//! - [`peer`]: a node that runs one of these algorithms over links, as the daemon does.
//!
//! Each algorithm is the state machine of one node. The caller passes in the time, gradients and what a neighbor sent.
//! The state changes, and the caller reads out what to send. Time is [`Time`](crate::base::time::Time): one second stands for
//! the expected interval of one node's gradient clock. A caller with another unit converts its times first. Nothing
//! here draws random numbers, sends or waits.

pub mod acid;
mod curvature;
pub mod dadao;
pub mod model;
pub mod monna;
pub mod onebyte;
pub mod peer;
pub mod rule;
