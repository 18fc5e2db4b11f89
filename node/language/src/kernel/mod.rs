//! The inner loops of a transformer except its matrix products, compiled for several instruction sets.
//!
//! Every function works on the rows of a flat matrix and writes in place. The exponential is a polynomial, so a row
//! needs only a few vector operations. Its relative error is below 3·10⁻⁷. The rows of long matrices are distributed
//! over the caller's thread pool. The result of a row does not depend on the distribution.

pub(super) mod backward;
mod forward;

pub(crate) use forward::*;
