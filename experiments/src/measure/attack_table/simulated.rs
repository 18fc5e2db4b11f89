//! Runs cells of the attack table in the simulator.

use std::fmt::Write as _;
use std::path::Path;

use anyhow::Result;
use rumormill::fault::Fault;

use super::table::Row;
use super::{AttackCell, Field, placement};
use crate::scenario::Usage;
use crate::scenario::file::{Scenario, name_of};
use crate::scenario::plan::Plan;
use crate::scenario::records::outcome;

/// Runs a cell in one thread, in model time.
pub(super) struct Simulator;

/// The scenario of a cell. `fault` is the text of its `[[fault]]` table.
fn plan(cell: &AttackCell<'_>, nodes: usize, fault: &str) -> Result<Plan> {
    let table = cell.table;
    let mut text = format!(
        "nodes = {nodes}\n[task]\nbatch = {}\ndata = {:?}\nmodel = {:?}\nshards = {:?}\n\
         [graph]\nfamily = {:?}\n[run]\nrounds = {}\ngradient = {:?}\nstep = {:?}\n\
         selection = \"{}\"\nredundancy = {}\nwindow = {}\n",
        table.batch,
        table.data,
        table.model,
        table.shards,
        table.family,
        table.rounds,
        name_of(table.gradient),
        table.step,
        cell.rule,
        table.redundancy.unwrap_or(cell.rule.usual_redundancy()),
        table.window,
    );
    writeln!(text, "method = \"{}\"", table.method)?;
    if let Some(group) = table.group {
        writeln!(text, "group = {group}")?;
    }
    if let Some(rounds) = table.rounds_per_height {
        writeln!(text, "rounds_per_height = {rounds}")?;
    }
    if nodes == table.nodes {
        let auditors = name_of(table.auditors);
        write!(text, "audit_permille = {}\nauditors = {auditors:?}\n", table.audits)?;
        text += fault;
    }
    let wrong = |error: toml::de::Error| Usage(format!("attack-table: {}", error.message()));
    let mut scenario: Scenario = toml::from_str(&text).map_err(wrong)?;
    scenario.compute.presence = table.presence;
    Ok(Plan::new(scenario, Path::new("attack-table"))?)
}

fn with_faults(cell: &AttackCell<'_>, fault: Option<Fault>) -> Result<Plan> {
    let honest = plan(cell, cell.table.nodes, "")?;
    let Some(Fault { kind, factor }) = fault else { return Ok(honest) };
    let wrong = |problem: String| Usage(format!("attack-table: {problem}"));
    let topology = honest.topology(cell.seed).map_err(wrong)?;
    let faulty = placement::worst(&topology, cell.faulty).ok_or_else(|| {
        let family = &cell.table.family;
        wrong(format!("no {} nodes can go and leave the others of {family} connected", cell.faulty))
    })?;
    let factor = factor.map_or(String::new(), |factor| format!("factor = {factor:?}\n"));
    let fault = format!("[[fault]]\nnodes = {faulty:?}\nkind = \"{kind}\"\n{factor}");
    plan(cell, cell.table.nodes, &fault)
}

impl Field for Simulator {
    fn fault_free(&self, cell: &AttackCell<'_>) -> Result<f64> {
        let plan = plan(cell, cell.table.nodes - cell.faulty, "")?;
        Ok(outcome(&plan, cell.seed)?.score)
    }

    fn check(&self, cell: &AttackCell<'_>, fault: Option<Fault>) -> Result<()> {
        with_faults(cell, fault).map(drop)
    }

    fn run(&self, cell: &AttackCell<'_>, fault: Option<Fault>, fault_free: f64) -> Result<Row> {
        let plan = with_faults(cell, fault)?;
        let outcome = outcome(&plan, cell.seed)?;
        Ok(Row::new(cell, fault, fault_free, &outcome, &Vec::from_iter(plan.honest())))
    }
}
