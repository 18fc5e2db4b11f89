//! The training method, as a client of consensus.

mod subspace;

pub use subspace::SubspaceTraining as Training;
