//! Neighbors: what each of them has and knows, and what it is told.
//!
//! When an edge's clock fires, the initiator says what it holds. The other node answers with what the initiator lacks,
//! and says what it holds itself. Then the initiator sends what the other node lacks. After these one and a half round
//! trips, both nodes hold the same, unless a frame was full. Lists of what a node holds contain only changes since the last
//! list on the link.

mod announcing;
mod direct;
mod edge_rate;
mod history;
mod link;
mod receive;
mod recovery;
mod send;
mod state;
mod tempo;

pub use state::Neighbors;
pub(super) use tempo::Tempo;
