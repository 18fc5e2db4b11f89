//! [The search of a black box](crate::search), as a client of consensus.
//!
//! A height is one round, and nothing is tentative. Members call the function all the time. Each sends
//! the calls that it has finished in the lowest open height, and begins new ones from the newest
//! certified plan.
//!
//! | | |
//! |---|---|
//! | `rules` | sizes, and what all nodes conclude from a decided height |
//! | `worker` | which calls this node makes |
//! | `closing` | when it signs its record, and when a height has enough of them |
//! | `training` | routes what consensus tells it |

mod closing;
mod rules;
mod training;
mod worker;

pub(in crate::protocol) use rules::SearchRules;
pub(in crate::protocol) use training::SearchTraining;
