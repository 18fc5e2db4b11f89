//! `runs.csv`: a row for each finished run.

use anyhow::Result;
use rumormill::aggregation::Rule;
use serde::Serialize;

use super::design::Design;
use super::runner::Runner;
use super::trial::{Kind, Results, Trial};
use crate::console::spreadsheet_cell;
use crate::verdict::outcome::{End, Outcome};

/// A line of the table. Bytes and exchanges are those of an average node.
#[derive(Serialize)]
pub(super) struct Row {
    run: Kind,
    rule: String,
    shards: String,
    attack: String,
    liars: usize,
    faulty_nodes: String,
    seed: u64,
    end: End,
    rounds: u64,
    score: f64,
    liars_rounds_left_out: u64,
    liars_excluded: usize,
    honest_rounds_left_out: u64,
    honest_excluded: usize,
    least_honest_weight: Option<f64>,
    graph: String,
    nodes: usize,
    rates: String,
    seconds: f64,
    bytes: f64,
    exchanges: f64,
}

/// The table, in an order that does not depend on which run has finished first.
pub(super) fn csv(runner: &Runner, design: &Design, results: &Results) -> Result<Vec<u8>> {
    let mut table = csv::Writer::from_writer(Vec::new());
    for trial in design.trials(results) {
        if let Some(outcome) = results.get(&trial.key()) {
            table.serialize(row(runner, &trial, outcome)?)?;
        }
    }
    Ok(table.into_inner()?)
}

/// The row of a finished run.
pub(super) fn row(runner: &Runner, trial: &Trial, outcome: &Outcome) -> Result<Row> {
    let spent = outcome.spent.last().copied().unwrap_or_default().rounded();
    let names = Vec::from_iter(trial.faulty().into_iter().map(|node| runner.topology.name(node)));
    let mut attacks = Vec::from_iter(trial.liars.values().map(ToString::to_string));
    if attacks.iter().all(|attack| *attack == attacks[0]) {
        attacks.truncate(1);
    }
    let liars = || trial.liars.keys().filter_map(|&node| outcome.members.get(node));
    let honest = || outcome.honest(&trial.liars).map(|(_, own)| own);
    let sending = outcome.honest(&trial.liars).filter(|(node, _)| !trial.abstaining.contains(node));
    Ok(Row {
        run: trial.kind,
        rule: if trial.kind == Kind::Undefended {
            Rule::Mean.to_string()
        } else {
            spreadsheet_cell(&runner.rule(trial.variant)?.to_string())
        },
        shards: runner.shards(trial.variant).to_string(),
        attack: spreadsheet_cell(&attacks.join("|")),
        liars: names.len(),
        faulty_nodes: spreadsheet_cell(&names.join("|")),
        seed: trial.seed,
        end: outcome.end,
        rounds: outcome.rounds,
        score: outcome.score,
        liars_rounds_left_out: liars().map(|member| member.rounds_left_out).sum(),
        liars_excluded: liars().filter_map(|member| member.excluded_from_round).count(),
        honest_rounds_left_out: honest().map(|member| member.rounds_left_out).sum(),
        honest_excluded: honest().filter_map(|member| member.excluded_from_round).count(),
        least_honest_weight: sending.filter_map(|(_, member)| member.weight).reduce(f64::min),
        graph: spreadsheet_cell(&runner.name),
        nodes: runner.topology.node_count(),
        rates: runner.args.local.rates.to_string(),
        seconds: spent.seconds,
        bytes: spent.bytes,
        exchanges: spent.exchanges,
    })
}
