//! Runs cells of the attack table over real sockets, as `rumormill study --real` does.

use anyhow::Result;
use rumormill::fault::Fault;
use rumormill_node::LocalPlan;
use rumormill_node::study::real;
use rumormill_simulator::trainer::Auditors;

use super::table::Row;
use super::{AttackCell, Field};
use crate::scenario::Usage;
use crate::scenario::file::name_of;

/// Runs a cell's nodes as tasks of this process.
pub(super) struct Sockets;

/// The plan of `rumormill local` for a cell, with `more` flags.
fn plan(cell: &AttackCell<'_>, nodes: usize, more: Vec<String>) -> Result<LocalPlan, Usage> {
    let table = cell.table;
    let mut flags = vec![
        format!("--nodes={nodes}"),
        format!("--family={}", table.family),
        format!("--data={}", table.data),
        format!("--model={}", table.model),
        format!("--shards={}", table.shards),
        format!("--rounds={}", table.rounds),
        format!("--gradient={}", name_of(table.gradient)),
        format!("--method={}", table.method),
        format!("--batch={}", table.batch),
        format!("--window={}", table.window),
        format!("--step={}", table.step),
        format!("--seed={}", cell.seed),
        format!("--selection={}", cell.rule),
    ];
    flags.extend(table.redundancy.map(|members| format!("--redundancy={members}")));
    flags.extend(table.group.map(|group| format!("--group={group}")));
    flags.extend(table.rounds_per_height.map(|rounds| format!("--rounds-per-height={rounds}")));
    flags.extend(more);
    let mut plan = LocalPlan::from_flags(&flags, |node| real::id(cell.seed, node), &[])
        .map_err(|error| Usage(format!("attack-table: {error:#}")))?;
    plan.prepared.manifest.lab = true;
    Ok(plan)
}

impl Field for Sockets {
    fn fault_free(&self, cell: &AttackCell<'_>) -> Result<f64> {
        let plan = plan(cell, cell.table.nodes - cell.faulty, Vec::new())?;
        Ok(real::run(&plan, &|| false)?.score)
    }

    fn check(&self, cell: &AttackCell<'_>, _: Option<Fault>) -> Result<()> {
        if cell.table.auditors != Auditors::Honest {
            let problem = "--sockets: --auditors is for the simulator; faulty nodes audit honestly";
            return Err(Usage(problem.into()).into());
        }
        Ok(())
    }

    fn run(&self, cell: &AttackCell<'_>, fault: Option<Fault>, fault_free: f64) -> Result<Row> {
        let mut more = vec![format!("--audits={}", cell.table.audits)];
        more.extend(fault.map(|fault| format!("--faulty={}:{fault}", cell.faulty)));
        let plan = plan(cell, cell.table.nodes, more)?;
        Ok(Row::new(cell, fault, fault_free, &real::run(&plan, &|| false)?, &plan.honest()))
    }
}
