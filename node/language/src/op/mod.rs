//! The operations between the matrix products of a forward pass, as candle operations. In host memory they use the
//! kernels of [`kernel`], on a device those of [`cuda::pass`](super::cuda::pass). They work in place on tensors that
//! are not shared.
//!
//! A device's results differ from the CPU's in the last bits, as those of two CPUs do. This is allowed,
//! because nodes do not have to agree on what they measure.

pub(super) mod backward;
mod forward;

pub(crate) use forward::*;
