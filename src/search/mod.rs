//! The search for the minimum of a black box without noise: CMA-ES with a quadratic surrogate, which
//! all nodes fit to all members' calls.
//!
//! Every node knows each call: its point from a shared seed, and its value from one byte. The model
//! does not care who has made a call, or how long ago. So no member waits for another, and a bad one
//! is forgotten by fitting again.
//!
//! | file | has |
//! |---|---|
//! | `state` | the [`Search`]: what follows from the records of each height |
//! | `record`, `surprise` | what a member sends |
//! | `plan`, `space` | which points members call |
//! | `descent`, `cma`, `model`, `matrix` | how the search learns from each `call` |
//! | `audits`, `case`, `member` | which calls others repeat, the best one, and who is excluded |
//!
//! The constants were fitted to instances 11 to 18 of COCO's functions (`experiments/results/black-boxes`).

mod audits;
mod call;
mod case;
mod cma;
mod descent;
mod matrix;
mod member;
mod model;
mod plan;
pub mod record;
mod space;
mod state;
mod surprise;

pub use audits::{Best, Conviction};
pub use call::Reported;
pub use case::{Case, differ};
pub use member::Member;
pub use plan::{Candidate, Coded, Estimate, Plan};
pub use space::Space;
pub use state::{News, Problem, Search};

/// What the answer to a job names it by. A node that goes on from a checkpoint counts anew, but in a
/// later round. So it takes no answer to an earlier job for that of a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct JobId {
    /// The number of certified heights.
    pub round: u64,
    /// The number of the node's jobs before it.
    pub number: u64,
}

/// A call that a node asks for.
#[derive(Clone, Debug, PartialEq)]
pub struct Job {
    /// Its name.
    pub id: JobId,
    /// The parameters.
    pub point: Vec<f64>,
    /// The seed.
    pub seed: u32,
    /// The number of heights of the run, as far as it is known.
    pub rounds: u64,
    /// The parameters and the value of the result so far, if there is one.
    pub best: Option<(Vec<f64>, f64)>,
    /// A value of the usual size. An injected liar distorts the distance from that.
    pub usual: Option<f64>,
}
