//! This node's part in a run of projected gradients. No other node depends on how it is done.
//!
//! `state` has what it knows, and `notices` routes what happens. `measuring` chooses the next piece
//! of work, `audits` repeats the assignments of others, `surveying` measures for the report, and
//! `signing` signs. `closing` says when a round ends, and `completing` when a height does.

mod audits;
mod closing;
mod completing;
mod measuring;
mod notices;
mod signing;
mod state;
mod surveying;
mod tally;

pub(in crate::protocol) use state::ProjectedTraining;
