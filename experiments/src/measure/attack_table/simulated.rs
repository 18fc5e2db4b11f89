//! Runs cells of the attack table in the simulator.

use std::fmt::Write as _;
use std::path::Path;

use anyhow::Result;
use rumormill::fault::Fault;

use super::table::{Row, area_under_roc};
use super::{AttackCell, Field, placement};
use crate::scenario::file::{Scenario, name_of};
use crate::scenario::plan::Plan;
use crate::scenario::{Assessment, Usage, Verdict, simulate_seed};
use crate::support::statistics::mean_if_any;

/// Model seconds between two samples of trust. They cover a few heights, so that no round is missed.
const LOOK_S: f64 = 4.0;

/// Runs a cell in one thread, in model time.
pub(super) struct Simulator;

/// The scenario of a cell. `fault` is the text of its `[[fault]]` table.
fn plan(cell: &AttackCell<'_>, nodes: usize, fault: &str) -> Result<Plan> {
    let table = cell.table;
    let mut text = format!(
        "nodes = {nodes}\nsample_s = {LOOK_S:?}\n[task]\nbatch = {}\ndata = {:?}\nmodel = {:?}\nshards = {:?}\n\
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
        Ok(simulate_seed(&plan, cell.seed)?.worst_accuracy())
    }

    fn check(&self, cell: &AttackCell<'_>, fault: Option<Fault>) -> Result<()> {
        with_faults(cell, fault).map(drop)
    }

    fn run(&self, cell: &AttackCell<'_>, fault: Option<Fault>, fault_free: f64) -> Result<Row> {
        let plan = with_faults(cell, fault)?;
        let outcome = simulate_seed(&plan, cell.seed)?;
        let is_faulty = |node: &&Assessment| plan.lies[node.node].is_some();
        let (faulty, honest): (Vec<&Assessment>, Vec<&Assessment>) =
            outcome.assessments.iter().partition(is_faulty);
        let excluded = |nodes: &[&Assessment]| {
            nodes.iter().filter(|node| node.excluded_from.is_some()).count()
        };
        let trust =
            |nodes: &[&Assessment]| nodes.iter().filter_map(|node| node.trust).collect::<Vec<_>>();
        let weight =
            |nodes: &[&Assessment]| mean_if_any(nodes.iter().filter_map(|node| node.weight));
        let usual = weight(&honest).filter(|usual| *usual > 0.0);
        Ok(Row {
            accuracy: outcome.worst_accuracy(),
            identical: matches!(outcome.verdict, Verdict::Agreed),
            excluded: excluded(&faulty),
            honest_excluded: excluded(&honest),
            last_excluded_round: faulty.iter().filter_map(|node| node.excluded_from).max(),
            honest_score: honest.iter().filter_map(|node| node.audit_score).reduce(f64::min),
            faulty_score: faulty.iter().filter_map(|node| node.audit_score).reduce(f64::max),
            selected: weight(&faulty).zip(usual).map(|(weight, usual)| weight / usual),
            trust_auc: area_under_roc(&trust(&honest), &trust(&faulty)),
            ..Row::new(cell, fault, fault_free)
        })
    }
}
