//! Which cases a study has. Without `--faulty`, that follows from the results so far.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use rumormill_topology::Topology;

use super::judgment::{Criterion, Judgment, Runs};
use super::trial::{Case, Kind, Results, Trial, Variant};
use crate::description::roles::{Attack, Liars, Nodes, Role, cast};
use crate::verdict::criterion::Grade;

/// What a study asks.
pub(super) enum Question {
    /// Does the run withstand these liars?
    Given(Liars),
    /// What does each of these attacks cost? All have the same nodes.
    Each(Vec<Liars>),
    /// How few liars break it, with any of these attacks?
    Search(Vec<Attack>),
}

impl Question {
    pub(super) fn attacks(&self) -> Vec<&Attack> {
        match self {
            Question::Given(liars) => liars.values().collect(),
            Question::Each(cases) => cases.iter().flat_map(Liars::values).collect(),
            Question::Search(attacks) => attacks.iter().collect(),
        }
    }
}

/// Everything from which the cases follow.
pub(super) struct Design {
    pub(super) question: Question,
    pub(super) topology: Topology,
    /// The fewest nodes that cut the graph, unless it is complete.
    pub(super) cut: Option<Vec<usize>>,
    /// The number of faulty nodes that the run is meant to tolerate.
    pub(super) tolerated: usize,
    pub(super) variants: Vec<Variant>,
    pub(super) seeds: Vec<u64>,
    pub(super) criterion: Criterion,
}

/// A case, with its judgment once its runs have finished.
pub(super) type Tried = (Case, Option<Judgment>);

impl Design {
    /// Judges the attacked or the undefended runs of a case. `None` while one is missing.
    pub(super) fn judge(&self, case: &Case, kind: Kind, results: &Results) -> Option<Judgment> {
        let mut runs = Vec::new();
        for &seed in &self.seeds {
            let of = |kind| results.get(&case.trial(kind, seed).key());
            runs.push(Runs {
                seed,
                clean: of(Kind::Clean)?,
                silent: of(Kind::Silent)?,
                attacked: of(kind)?,
            });
        }
        Some(self.criterion.judge(&runs, &self.topology, &case.liars))
    }

    /// The most liars that a search tries: half of the nodes.
    pub(super) fn liars_max(&self) -> usize {
        self.topology.node_count().div_ceil(2)
    }

    /// The cases of a variant, as far as they are known.
    pub(super) fn cases(&self, variant: Variant, results: &Results) -> Vec<Tried> {
        let mut cases = Vec::new();
        let mut try_case = |name: String, liars: Liars| {
            let case = Case { variant, name, liars };
            let judgment = self.judge(&case, Kind::Attacked, results);
            let telling = judgment.as_ref().filter(|judgment| judgment.limit.is_some());
            let breaks = telling.map(|judgment| judgment.grade == Grade::Fails);
            cases.push((case, judgment));
            breaks
        };
        match &self.question {
            Question::Given(liars) => {
                try_case(name(liars), liars.clone());
            }
            Question::Each(all) => {
                for liars in all {
                    try_case(name(liars), liars.clone());
                }
            }
            Question::Search(attacks) => {
                for attack in attacks {
                    search(self.tolerated, self.liars_max(), |count| {
                        let role = Role { nodes: Nodes::Count(count), attack: attack.clone() };
                        try_case(attack.to_string(), cast(&[role], &self.topology).ok()?)
                    });
                    let Some(order) = self.weakest_first() else { continue };
                    search(self.tolerated, self.liars_max(), |count| {
                        let liars = order[..count].iter().map(|&node| (node, attack.clone()));
                        try_case(format!("{attack} at the weakest places"), liars.collect())
                    });
                }
            }
        }
        cases
    }

    /// All nodes: first those of the smallest cut, then the others by their number of neighbors.
    fn weakest_first(&self) -> Option<Vec<usize>> {
        let cut = self.cut.as_ref()?;
        let mut order = Vec::from_iter(0..self.topology.node_count());
        order.sort_by_key(|&node| Reverse((cut.contains(&node), self.topology.degree(node), node)));
        Some(order)
    }

    /// The case that a report shows in full, once it is known. In a search, that is the one which
    /// breaks the run with the fewest liars, or else the costliest one.
    pub(super) fn main_case<'a>(&self, cases: &'a [Tried]) -> Option<&'a Case> {
        if let Question::Given(_) = self.question {
            return Some(&cases[0].0);
        }
        let judged = cases.iter().map(|(case, judgment)| Some((case, judgment.as_ref()?)));
        let mut judged = judged.collect::<Option<Vec<_>>>()?;
        judged.sort_by(|a, b| b.1.cost.total_cmp(&a.1.cost));
        let breaking = judged.iter().filter(|(_, own)| own.grade == Grade::Fails);
        breaking.min_by_key(|(case, _)| case.liars.len()).or(judged.first()).map(|(case, _)| *case)
    }

    /// The trials that are to be run next.
    pub(super) fn missing(&self, results: &Results) -> Vec<Trial> {
        let mut trials = self.trials(results);
        trials.retain(|trial| !results.contains_key(&trial.key()));
        trials
    }

    /// The trials of all known cases, each once. An attacked one comes first, so that a mistake in a
    /// user's attack shows at once.
    pub(super) fn trials(&self, results: &Results) -> Vec<Trial> {
        let mut trials = Vec::new();
        for &variant in &self.variants {
            let cases = self.cases(variant, results);
            let main = self.main_case(&cases);
            for &seed in &self.seeds {
                for (case, _) in &cases {
                    trials.push(case.trial(Kind::Attacked, seed));
                    if main == Some(case) {
                        trials.push(case.trial(Kind::Undefended, seed));
                    }
                    trials.extend([Kind::Clean, Kind::Silent].map(|kind| case.trial(kind, seed)));
                }
            }
        }
        let mut seen = BTreeSet::new();
        trials.retain(|trial| seen.insert(trial.key()));
        trials
    }
}

/// The attacks of these liars, in words.
fn name(liars: &Liars) -> String {
    if liars.is_empty() {
        return "none".into();
    }
    let names = BTreeSet::from_iter(liars.values().map(Attack::to_string));
    Vec::from_iter(names).join(" and ")
}

/// Asks for numbers of liars until it has the smallest one that `breaks` the run, or gets no
/// answer. It assumes that more liars never do less harm.
///
/// The likely answers come first: one, the `tolerated` number, and one more. Then it bisects.
fn search(tolerated: usize, most: usize, mut breaks: impl FnMut(usize) -> Option<bool>) {
    let mut withstood = 0;
    let mut broken = most + 1;
    while withstood + 1 < broken {
        let is_open = |count: &usize| (withstood + 1..broken).contains(count);
        let likely = [1, tolerated, tolerated + 1].into_iter().find(is_open);
        let count = likely.unwrap_or(withstood.midpoint(broken));
        match breaks(count) {
            Some(true) => broken = count,
            Some(false) => withstood = count,
            None => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_tries_both_sides_of_any_threshold_in_few_steps() {
        for threshold in 1..=51 {
            let mut tried = vec![0, 51];
            search(33, 50, |count| {
                tried.push(count);
                Some(count >= threshold)
            });
            assert!(tried.contains(&threshold) && tried.contains(&(threshold - 1)), "{tried:?}");
            assert!(tried.len() <= 2 + 8, "{tried:?}");
        }
    }
}
