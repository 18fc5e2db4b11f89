//! What a comparison compares, and the score at which it does.

use serde::Serialize;

use crate::daemon::report::measure::Measure;
use crate::description::graph::Graph;
use crate::verdict::outcome::{End, Outcome};
use crate::verdict::spent::Spent;

/// The usual target is this part of what the median run learns.
const LEARNED_PART: f64 = 0.95;

/// The runs of one network in one case.
pub(super) struct Entry {
    /// The name of its graph.
    pub(super) name: String,
    pub(super) graph: Graph,
    /// Its liars, rule and shards in words. Only entries of the same case are ranked.
    pub(super) case: String,
    /// The nodes that lie.
    pub(super) faulty: Vec<usize>,
    /// Each run with its seed.
    pub(super) runs: Vec<(u64, Outcome)>,
}

/// What an entry has spent until the target, as `--json` prints it.
#[derive(Serialize)]
pub(super) struct Figures<'a> {
    graph: &'a str,
    nodes: usize,
    rates: String,
    case: &'a str,
    /// The mean of its last scores.
    pub(super) score: f64,
    /// For each run, unless it has ended below the target.
    pub(super) to_target: Vec<Option<Spent>>,
}

impl Entry {
    /// What people call its network.
    pub(super) fn label(&self) -> String {
        format!("{} with {} rates", self.name, self.graph.rates)
    }

    pub(super) fn outcomes(&self) -> impl Iterator<Item = &Outcome> {
        self.runs.iter().map(|(_, outcome)| outcome)
    }

    pub(super) fn figures(&self, target: f64) -> Figures<'_> {
        Figures {
            graph: &self.name,
            nodes: self.graph.topology.node_count(),
            rates: self.graph.rates.to_string(),
            case: &self.case,
            score: self.outcomes().map(|run| run.score).sum::<f64>() / self.runs.len() as f64,
            to_target: self.outcomes().map(|run| run.spent_until(target)).collect(),
        }
    }
}

/// Entries with at least one run each.
pub(super) struct Comparison {
    pub(super) entries: Vec<Entry>,
    pub(super) measure: Measure,
    /// The score up to which time and traffic count.
    pub(super) target: f64,
}

impl Comparison {
    /// `target` is the user's number, which is in percent if it is an accuracy.
    pub(super) fn new(
        mut entries: Vec<Entry>,
        measure: Measure,
        target: Option<f64>,
    ) -> Comparison {
        entries.retain(|entry| !entry.runs.is_empty());
        let target = match target {
            Some(percent) if measure == Measure::Accuracy => percent / 100.0,
            Some(score) => score,
            None => usual_target(&entries),
        };
        Comparison { entries, measure, target }
    }

    /// The entries of each case, in the order of their first ones.
    pub(super) fn cases(&self) -> Vec<Vec<&Entry>> {
        let mut cases: Vec<Vec<&Entry>> = Vec::new();
        for entry in &self.entries {
            match cases.iter_mut().find(|case| case[0].case == entry.case) {
                Some(case) => case.push(entry),
                None => cases.push(vec![entry]),
            }
        }
        cases
    }

    /// A score for people.
    pub(super) fn score_text(&self, score: f64) -> String {
        match self.measure {
            _ if score < -1e6 => "diverged".into(),
            Measure::Loss => Measure::Score.short(score),
            measure => measure.short(score),
        }
    }
}

/// A score that most runs without liars reach.
fn usual_target(entries: &[Entry]) -> f64 {
    let clean = entries.iter().filter(|entry| entry.faulty.is_empty());
    let mut runs: Vec<&Outcome> = clean.flat_map(Entry::outcomes).collect();
    if runs.iter().any(|run| run.end == End::Finished) {
        runs.retain(|run| run.end == End::Finished);
    }
    runs.sort_by(|a, b| a.score.total_cmp(&b.score));
    let Some(median) = runs.get(runs.len() / 2) else { return 0.0 };
    let first = median.score_at(0.0).unwrap_or(median.score);
    first + LEARNED_PART * (median.score - first)
}
