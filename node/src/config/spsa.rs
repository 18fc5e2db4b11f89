//! A new run of SPSA: the size of its first rounds, and what the user is told of them.

use anyhow::Result;
use rumormill::run::manifest::Manifest;
use rumormill::spsa::size::{self, RoundPlan};

use crate::config::prepared::Prepared;
use crate::config::run_args::RunArgs;
use crate::console::refuse_if;

impl RunArgs {
    /// Gives a new run the settings of SPSA.
    ///
    /// # Errors
    /// A round has fewer directions than `--probes` asks for.
    pub(super) fn plan_spsa(&self, run: &mut Prepared) -> Result<()> {
        let slots = run.manifest.subspace.slots_per_round;
        let probes = self.probes.map_or(0, u32::from);
        refuse_if(
            probes > slots,
            format!(
                "--probes is {probes}, but a round has only {slots} directions (--slots-per-round); use at most that many"
            ),
        )?;
        let row_s = size::modelled_row_s(&**run.task.objective()?);
        run.manifest.spsa = Some(size::settings(&run.manifest, row_s, self.probes));
        Ok(())
    }
}

/// Says what the members of a run do, if it has the settings of SPSA.
pub(super) fn statement(manifest: &Manifest) -> Option<String> {
    let plan = RoundPlan::new(manifest, manifest.founders.count(), None)?;
    let mut text = format!(
        "method spsa: each member makes {} probes of {} rows per round, and sends one byte for each",
        plan.table.probes(),
        plan.rows
    );
    if !manifest.spsa?.fixed {
        text += "; later rounds follow the members' speed and links";
    }
    if manifest.subspace.audit_permille > 0 {
        text +=
            "; four or more members also audit each other, unless the run is made with --audits 0";
    }
    Some(text)
}
