//! A new run of SPSA: the size of its first rounds, and what it costs.

use anyhow::Result;
use rumormill::spsa::size;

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
