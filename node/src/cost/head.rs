//! What a run of a linear head costs. Its time goes into the first pass of each row, and hardly into its rounds.

use rumormill::spsa::size::{LinkTimes, RoundPlan};

use crate::prepare::prepared::{Prepared, cores};
use crate::prepare::spsa_cost::SpsaCost;

/// The times of one process, in seconds.
pub(crate) struct HeadCost {
    /// The forward passes of its training rows and held-out rows, on all cores.
    pub(crate) rows_s: f64,
    /// One node's round on rows that it has kept, on one core.
    pub(crate) round_s: f64,
}

impl HeadCost {
    /// The cost for a process that draws one of this number of `parts` of the rows, in a run of this number of `members`.
    /// `None` if the run trains no linear head.
    pub(crate) fn new(run: &Prepared, members: usize, parts: usize) -> Option<HeadCost> {
        if !run.spec.is_linear_probe() {
            return None;
        }
        let objective = run.task.objective().ok()?;
        let manifest = &run.manifest;
        let kept_s = run.time_kept_rows().ok()?;
        let round = SpsaCost::new(manifest, members, kept_s, 1.0, LinkTimes::default())?;
        let own_rows = (run.task.population / parts) as f64;
        let record_rows = f64::from(RoundPlan::new(manifest, members, None)?.rows);
        let draws = manifest.rounds as f64 * record_rows * (members / parts).max(1) as f64;
        // Rows are drawn with replacement, so a short run misses some.
        let drawn = own_rows * (1.0 - (-draws / own_rows).exp());
        let rows = drawn + (objective.held_out_rows()? / parts) as f64;
        let rows_s = rows * objective.uncached_row_time()?.as_secs_f64();
        Some(HeadCost { rows_s, round_s: round.work_s })
    }

    /// The seconds of this number of `rounds`, if this number of `nodes` share the machine.
    pub(crate) fn seconds(&self, rounds: u64, nodes: usize) -> f64 {
        self.rows_s + rounds as f64 * self.round_s * (nodes as f64 / cores() as f64).max(1.0)
    }

    /// The seconds of one core for one node's number of `rounds`.
    pub(crate) fn cpu_s(&self, rounds: f64) -> f64 {
        self.rows_s * cores() as f64 + rounds * self.round_s
    }
}
