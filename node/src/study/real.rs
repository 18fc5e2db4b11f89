//! Runs a plan of `local` over sockets on the loopback interface.

use std::time::Duration;

use anyhow::Result;
use rumormill::base::id::NodeId;

use crate::jobs::local::args::{identity, runtime};
use crate::jobs::local::plan::LocalPlan;
use crate::jobs::local::tasks::quiet_tasks;
use crate::verdict::outcome::Outcome;

/// The identity of a real node in a plan with this seed.
pub fn id(seed: u64, node: usize) -> NodeId {
    identity(seed, node).node_id()
}

/// Runs a plan to its end, or until it `is_stopped`.
///
/// # Errors
/// A node cannot start, or has failed.
pub fn run(plan: &LocalPlan, is_stopped: &dyn Fn() -> bool) -> Result<Outcome> {
    let stopped = async {
        while !is_stopped() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let lines = runtime(&plan.topology)?.block_on(quiet_tasks(plan, stopped))?;
    Ok(Outcome::of_nodes(&lines))
}
