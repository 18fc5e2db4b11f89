//! Rows of the attack table, and their output: CSV, a table of means, a heat map.

use std::fmt::Write as _;

use anyhow::Result;
use rumormill::aggregation::Rule;
use rumormill::fault::Fault;
use rumormill_node::daemon::report::treatment::Treatment;
use rumormill_node::verdict::figures::{self, Cell};
use rumormill_node::verdict::outcome::{End, Outcome};
use serde::Serialize;

use super::AttackCell;
use crate::support::statistics::{grouped, mean, mean_if_any};

/// The result of one run.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Row {
    pub(super) attack: String,
    /// The given factor, or the worst one that the search found.
    pub(super) factor: Option<f64>,
    pub(super) rule: Rule,
    /// Share of faulty nodes, in percent.
    pub(super) fraction: f64,
    pub(super) seed: u64,
    /// Accuracy of the worst honest node on held-out rows, in [0, 1].
    pub(super) accuracy: f64,
    pub(super) fault_free_accuracy: f64,
    /// Whether all honest nodes ended with one certified chain and one model.
    pub(super) identical: bool,
    /// Number of excluded faulty nodes; `faulty` is the number of all faulty nodes.
    pub(super) excluded: usize,
    pub(super) faulty: usize,
    pub(super) honest_excluded: usize,
    /// The round from which the records of the last excluded faulty node have no weight.
    pub(super) last_excluded_round: Option<u64>,
    /// Lowest audit score of an honest node at the end. `faulty_score` is the highest of a faulty node.
    pub(super) honest_score: Option<f64>,
    pub(super) faulty_score: Option<f64>,
    /// Mean weight of faulty nodes' records in closed rounds before their exclusion, divided by that of honest nodes.
    pub(super) selected: Option<f64>,
    /// Probability that an honest node is trusted more than a faulty one: area under the ROC curve.
    pub(super) trust_auc: Option<f64>,
}

impl Row {
    /// The row of a run in which these nodes were `honest`.
    pub(super) fn new(
        cell: &AttackCell<'_>,
        fault: Option<Fault>,
        fault_free: f64,
        outcome: &Outcome,
        honest: &[usize],
    ) -> Row {
        let [honest, faulty] = [true, false].map(|is_honest| {
            let nodes =
                (0..outcome.members.len()).filter(|node| honest.contains(node) == is_honest);
            Vec::from_iter(nodes.map(|node| outcome.members[node].clone()))
        });
        let excluded = |nodes: &[Treatment]| {
            Vec::from_iter(nodes.iter().filter_map(|node| node.excluded_from_round))
        };
        let trust =
            |nodes: &[Treatment]| Vec::from_iter(nodes.iter().filter_map(|node| node.trust));
        let weight = |nodes: &[Treatment]| mean_if_any(nodes.iter().filter_map(|node| node.weight));
        let usual = weight(&honest).filter(|usual| *usual > 0.0);
        Row {
            attack: cell.attack.map_or("none".into(), |attack| attack.name.clone()),
            factor: fault.and_then(|fault| fault.factor),
            rule: cell.rule,
            fraction: cell.fraction,
            seed: cell.seed,
            fault_free_accuracy: fault_free,
            faulty: cell.faulty,
            accuracy: outcome.score,
            identical: outcome.end == End::Finished,
            excluded: excluded(&faulty).len(),
            honest_excluded: excluded(&honest).len(),
            last_excluded_round: excluded(&faulty).into_iter().max(),
            honest_score: honest.iter().filter_map(|node| node.audit_score).reduce(f64::min),
            faulty_score: faulty.iter().filter_map(|node| node.audit_score).reduce(f64::max),
            selected: weight(&faulty).zip(usual).map(|(weight, usual)| weight / usual),
            trust_auc: area_under_roc(&trust(&honest), &trust(&faulty)),
        }
    }
}

const CSV_HEADINGS: &str = "attack,factor,rule,fraction,seed,accuracy,fault_free_accuracy,identical,excluded,faulty,\
     honest_excluded,last_excluded_round,honest_score,faulty_score,selected,trust_auc\n";

/// The probability that a value of `above` exceeds a value of `below`. Ties count half.
fn area_under_roc(above: &[f64], below: &[f64]) -> Option<f64> {
    let pairs = above.iter().flat_map(|a| below.iter().map(move |b| a.total_cmp(b)));
    mean_if_any(pairs.map(|order| match order {
        std::cmp::Ordering::Greater => 1.0,
        std::cmp::Ordering::Equal => 0.5,
        std::cmp::Ordering::Less => 0.0,
    }))
}

pub(super) fn csv(rows: &[Row]) -> String {
    let lines = rows.iter().map(|row| csv_line(row) + "\n");
    std::iter::once(CSV_HEADINGS.to_owned()).chain(lines).collect()
}

pub(super) fn csv_line(row: &Row) -> String {
    let score = |score: Option<f64>| score.map_or(String::new(), |score| format!("{score:.3}"));
    format!(
        "{},{},{},{},{},{:.4},{:.4},{},{},{},{},{},{},{},{},{}",
        row.attack,
        row.factor.map_or(String::new(), |factor| factor.to_string()),
        row.rule,
        row.fraction,
        row.seed,
        row.accuracy,
        row.fault_free_accuracy,
        row.identical,
        row.excluded,
        row.faulty,
        row.honest_excluded,
        row.last_excluded_round.map_or(String::new(), |round| round.to_string()),
        score(row.honest_score),
        score(row.faulty_score),
        score(row.selected),
        score(row.trust_auc),
    )
}

/// Means over seeds: one line per attack, rule and fraction.
struct Line<'a> {
    attack: &'a str,
    rule: Rule,
    fraction: f64,
    rows: Vec<&'a Row>,
}

fn lines(rows: &[Row]) -> Vec<Line<'_>> {
    let groups = grouped(rows, |row| (row.attack.as_str(), row.rule, row.fraction));
    let line = |((attack, rule, fraction), rows)| Line { attack, rule, fraction, rows };
    groups.into_iter().map(line).collect()
}

impl Line<'_> {
    fn mean(&self, value: impl Fn(&Row) -> f64) -> f64 {
        mean(self.rows.iter().copied().map(value))
    }

    /// The mean over the rows that have the value.
    fn mean_of(&self, value: impl Fn(&Row) -> Option<f64>) -> Option<f64> {
        mean_if_any(self.rows.iter().copied().filter_map(value))
    }

    /// Accuracy lost to the attack, in percentage points.
    fn loss(&self) -> f64 {
        100.0 * self.mean(|row| row.fault_free_accuracy - row.accuracy)
    }
}

fn shown(value: Option<f64>) -> String {
    value.map_or("-".into(), |value| format!("{value:.2}"))
}

pub(super) fn table(rows: &[Row]) -> String {
    let mut text = String::from(
        "attack            rule              faulty  accuracy  fault-free   lost  excluded  by round  \
         honest excluded  selected  trust AUC  identical\n",
    );
    for line in lines(rows) {
        let sum = |count: fn(&Row) -> usize| line.rows.iter().map(|row| count(row)).sum::<usize>();
        let last = line.rows.iter().filter_map(|row| row.last_excluded_round).max();
        let _ = writeln!(
            text,
            "{:<16}  {:<16}  {:>5}%  {:>8.4}  {:>10.4}  {:>5.1}  {:>3} of {:<2}  {:>8}  {:>15}  {:>8}  {:>9}  {:>9}",
            line.attack,
            line.rule.name(),
            line.fraction,
            line.mean(|row| row.accuracy),
            line.mean(|row| row.fault_free_accuracy),
            line.loss(),
            sum(|row| row.excluded),
            sum(|row| row.faulty),
            last.map_or("-".into(), |round| round.to_string()),
            sum(|row| row.honest_excluded),
            shown(line.mean_of(|row| row.selected)),
            shown(line.mean_of(|row| row.trust_auc)),
            if line.rows.iter().all(|row| row.identical) { "yes" } else { "NO" },
        );
    }
    text
}

/// A heat map of the accuracy lost, in percentage points: attacks by rules and fractions.
pub(super) fn heat_map(rows: &[Row]) -> Result<String> {
    let lines = lines(rows);
    let mut columns = Vec::from_iter(lines.iter().map(|line| (line.rule.name(), line.fraction)));
    columns.sort_by(|a, b| a.0.cmp(b.0).then(a.1.total_cmp(&b.1)));
    columns.dedup();
    let cells = Vec::from_iter(lines.iter().map(|line| Cell {
        row: line.attack.into(),
        column: columns.partition_point(|column| *column < (line.rule.name(), line.fraction)),
        text: format!("{:.1}", line.loss()),
        heat: line.loss() / 20.0,
    }));
    let names =
        Vec::from_iter(columns.iter().map(|(rule, fraction)| format!("{rule} {fraction} %")));
    figures::heat_map("Points of accuracy lost to the attack (worst honest node)", &names, &cells)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn area_under_roc_by_hand() {
        assert_eq!(area_under_roc(&[3.0, 2.0], &[1.0]), Some(1.0));
        assert_eq!(area_under_roc(&[1.0, 2.0], &[1.0, 3.0]), Some(0.375));
        assert_eq!(area_under_roc(&[], &[1.0]), None);
    }
}
