//! Runs cells of the attack table over real sockets: `rumormill local`, one run after another.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};
use rumormill::fault::Fault;
use rumormill_simulator::trainer::Auditors;
use serde_json::Value;

use super::table::Row;
use super::{AttackCell, AttackTable, Field};
use crate::scenario::Usage;
use crate::scenario::file::name_of;
use crate::support::program::sibling_program;
use crate::support::statistics::mean_if_any;

/// The daemon's program.
pub(super) struct Sockets {
    program: PathBuf,
}

impl Sockets {
    /// Real nodes for a table.
    ///
    /// # Errors
    /// If they cannot run it.
    pub(super) fn new(table: &AttackTable) -> Result<Sockets> {
        let program = sibling_program()?;
        if table.auditors != Auditors::Honest {
            let problem = "--sockets: --auditors is for the simulator; faulty nodes audit honestly";
            return Err(Usage(problem.into()).into());
        }
        Ok(Sockets { program })
    }

    fn local(&self, cell: &AttackCell<'_>, nodes: usize) -> Command {
        let table = cell.table;
        let mut command = Command::new(&self.program);
        let rows: [(&str, String); 12] = [
            ("--nodes", nodes.to_string()),
            ("--family", table.family.clone()),
            ("--data", table.data.clone()),
            ("--model", table.model.clone()),
            ("--shards", table.shards.clone()),
            ("--rounds", table.rounds.to_string()),
            ("--gradient", name_of(table.gradient)),
            ("--method", table.method.to_string()),
            ("--batch", table.batch.to_string()),
            ("--window", table.window.to_string()),
            ("--step", table.step.clone()),
            ("--seed", cell.seed.to_string()),
        ];
        command.arg("local").args(["--json", "--log", "error", "--selection", cell.rule.name()]);
        for (flag, value) in rows {
            command.arg(flag).arg(value);
        }
        command.args(table.redundancy.map(|members| format!("--redundancy={members}")));
        command.args(table.group.map(|group| format!("--group={group}")));
        if let Some(rounds) = table.rounds_per_height {
            command.arg("--rounds-per-height").arg(rounds.to_string());
        }
        command.stdin(Stdio::null());
        command
    }
}

/// The object that `local --json` printed. Exit codes 3 and 6 are results, too: honest nodes disagree, or training has failed.
fn result(mut command: Command) -> Result<Value> {
    let output = command.output().context("cannot start rumormill local")?;
    if !matches!(output.status.code(), Some(0 | 3 | 6)) {
        let stderr = String::from_utf8_lossy(&output.stderr);
        match output.status.code() {
            Some(2) => return Err(Usage(stderr.trim().into()).into()),
            _ => bail!("rumormill local failed: {}", stderr.trim()),
        }
    }
    serde_json::from_slice(&output.stdout).context("rumormill local printed no JSON")
}

/// The accuracy of the worst honest node.
fn worst_accuracy(result: &Value) -> Result<f64> {
    result["accuracy"]["min"].as_f64().context("rumormill local gave no accuracy")
}

impl Field for Sockets {
    fn fault_free(&self, cell: &AttackCell<'_>) -> Result<f64> {
        worst_accuracy(&result(self.local(cell, cell.table.nodes - cell.faulty))?)
    }

    fn check(&self, _: &AttackCell<'_>, _: Option<Fault>) -> Result<()> {
        // `rumormill local` checks all input before it starts a node.
        Ok(())
    }

    fn run(&self, cell: &AttackCell<'_>, fault: Option<Fault>, fault_free: f64) -> Result<Row> {
        let mut command = self.local(cell, cell.table.nodes);
        command.args(["--audits", &cell.table.audits.to_string()]);
        if let Some(fault) = fault {
            command.args(["--faulty", &format!("{}:{fault}", cell.faulty)]);
        }
        let result = result(command)?;
        let faulty = result["faulty"].as_array().map_or(&[][..], Vec::as_slice);
        let all = |key: &'static str| faulty.iter().filter_map(move |node| node[key].as_f64());
        let honest = (cell.table.nodes - cell.faulty) as f64;
        let honest_excluded = result["honest_excluded_fraction"].as_f64().unwrap_or(0.0) * honest;
        let rounds = faulty.iter().filter_map(|node| node["excluded_from_round"].as_u64());
        Ok(Row {
            accuracy: worst_accuracy(&result)?,
            identical: result["agreement"]["identical"].as_bool() == Some(true),
            excluded: rounds.clone().count(),
            honest_excluded: honest_excluded.round() as usize,
            last_excluded_round: rounds.max(),
            faulty_score: all("audit_score").reduce(f64::max),
            selected: mean_if_any(all("selected_fraction")),
            // `local` does not print the trust and the audit scores of honest nodes.
            ..Row::new(cell, fault, fault_free)
        })
    }
}
