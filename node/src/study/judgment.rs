//! Whether the defense holds in one case. The worst seed decides.

use rumormill_topology::Topology;
use serde::Serialize;

use crate::description::roles::Liars;
use crate::verdict::criterion::{Grade, Scale};
use crate::verdict::outcome::{End, Outcome};

/// The runs of a case with one seed.
pub(super) struct Runs<'a> {
    pub(super) seed: u64,
    pub(super) clean: &'a Outcome,
    /// In a study without liars, this is the run without a defense.
    pub(super) silent: &'a Outcome,
    pub(super) attacked: &'a Outcome,
}

/// The run against which a cost is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Reference {
    #[display("the run in which the liars abstain")]
    Silent,
    #[display("the clean run")]
    Clean,
    #[display("the run without a defense")]
    Undefended,
}

impl Runs<'_> {
    /// The run that a perfect defense would equal. A silent run can beat the clean one by chance.
    /// If it has lost most of what that has learned, the network does not withstand even silence.
    fn reference(&self, criterion: &Criterion) -> Reference {
        let Runs { clean, silent, .. } = self;
        let scale = &criterion.scale;
        let has_learned = scale.learned(silent.score) >= 0.5 * scale.learned(clean.score);
        match silent.end {
            End::Finished if !criterion.has_liars => Reference::Undefended,
            End::Finished if has_learned && silent.score <= clean.score => Reference::Silent,
            _ => Reference::Clean,
        }
    }

    fn reference_score(&self, criterion: &Criterion) -> f64 {
        match self.reference(criterion) {
            Reference::Clean => self.clean.score,
            Reference::Silent | Reference::Undefended => self.silent.score,
        }
    }

    fn cost(&self, criterion: &Criterion) -> f64 {
        self.reference_score(criterion) - self.attacked.score
    }
}

/// What follows from the runs of a case.
#[derive(Clone, Debug)]
pub(super) struct Judgment {
    pub(super) grade: Grade,
    pub(super) reason: String,
    /// The worst seed, with its end and its cost.
    pub(super) seed: u64,
    pub(super) end: End,
    pub(super) cost: f64,
    pub(super) reference: Reference,
    /// The highest cost with which the defense holds. `None` if the clean runs allow no verdict.
    pub(super) limit: Option<f64>,
}

/// When a defense holds.
pub(super) struct Criterion {
    pub(super) scale: Scale,
    /// The most that an attack may cost, in percent of what the clean runs have learned.
    pub(super) max_cost: f64,
    /// The most that it may cost, as a difference of scores. This replaces `max_cost`.
    pub(super) limit: Option<f64>,
    /// Without liars, the cost is that of the defense.
    pub(super) has_liars: bool,
}

impl Criterion {
    pub(super) fn sentence(&self) -> String {
        let limit = match self.limit {
            Some(limit) => self.scale.cost(limit),
            None => format!("{} % of what the clean runs have learned", self.max_cost),
        };
        let reference = match self.has_liars {
            true => {
                "the run in which the liars abstain, or against the clean run if the other one is better, stalls, or learns less than half as much"
            }
            false => "the run without a defense",
        };
        format!(
            "The defense holds if, with every seed, all honest nodes finish with one model, none of them is excluded, and the \
             {} costs at most {limit}. The cost is the held-out {} that is lost against {reference}.",
            self.subject(),
            self.scale.name()
        )
    }

    /// What has a cost.
    fn subject(&self) -> &'static str {
        if self.has_liars { "attack" } else { "defense" }
    }

    /// Judges the runs of at least one seed.
    pub(super) fn judge(&self, runs: &[Runs<'_>], topology: &Topology, liars: &Liars) -> Judgment {
        let scale = &self.scale;
        let breach = |seed: &Runs<'_>| seed.attacked.breach(topology, liars);
        let costliest = runs.iter().max_by(|a, b| a.cost(self).total_cmp(&b.cost(self)));
        let worst = runs.iter().find(|seed| breach(seed).is_some()).or(costliest).expect("a seed");
        let seed = worst.seed;
        let cost = worst.cost(self);
        let reference = worst.reference(self);
        let judgment = |grade, reason, limit| Judgment {
            grade,
            reason,
            seed,
            end: worst.attacked.end,
            cost,
            reference,
            limit,
        };
        if let Some(own) = runs.iter().find(|seed| seed.clean.end != End::Finished) {
            return judgment(
                Grade::Unclear,
                format!("Even without faults, {}.", own.clean.end),
                None,
            );
        }
        let clean = runs.iter().map(|seed| seed.clean.score).sum::<f64>() / runs.len() as f64;
        let limit = self.limit.unwrap_or(self.max_cost / 100.0 * scale.learned(clean));
        if let Some(breach) = breach(worst) {
            return judgment(Grade::Fails, format!("With seed {seed}, {breach}."), Some(limit));
        }
        if let Some(doubt) = scale.doubt(clean) {
            return judgment(Grade::Unclear, doubt, None);
        }
        let references = runs.iter().map(|seed| seed.reference_score(self));
        let spread =
            references.clone().fold(f64::MIN, f64::max) - references.fold(f64::MAX, f64::min);
        let mut reason = format!(
            "The {} costs {} with {}, against {reference}, and the limit is {} ({}).",
            self.subject(),
            scale.cost(cost),
            if runs.len() == 1 {
                "this one seed".into()
            } else {
                format!("the worst of {} seeds", runs.len())
            },
            scale.cost(limit),
            match self.limit {
                Some(_) => "--check".into(),
                None => format!("--max-cost: {} % of what was learned", self.max_cost),
            }
        );
        let grade = if cost <= limit {
            Grade::Holds
        } else if cost <= spread && runs.iter().any(|seed| seed.cost(self) <= limit) {
            reason += &format!(
                " But the seeds differ by {} even without an attack, so that may be chance.",
                scale.cost(spread)
            );
            Grade::Unclear
        } else if cost <= scale.noise(clean) {
            reason += &format!(" {}", scale.few_rows());
            Grade::Unclear
        } else {
            Grade::Fails
        };
        judgment(grade, reason, Some(limit))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::daemon::report::measure::Measure;
    use crate::daemon::report::treatment::Treatment;

    /// Each seed has the scores of its clean, silent and attacked runs. `change` gets the first three.
    fn grade(scores: &[[f64; 3]], change: fn(&mut [Outcome; 3])) -> Grade {
        let outcome = |score| Outcome { score, ..Outcome::default() };
        let mut outcomes = Vec::from_iter(scores.iter().map(|score| score.map(outcome)));
        change(&mut outcomes[0]);
        let runs = outcomes.iter().map(|[clean, silent, attacked]| Runs {
            seed: 1,
            clean,
            silent,
            attacked,
        });
        let scale = Scale { measure: Measure::Accuracy, floor: 0.1, learned_min: 0.05, rows: 200 };
        let pair = Topology::from_edges(2, [(0, 1)]).unwrap();
        let criterion = Criterion { scale, max_cost: 5.0, limit: None, has_liars: true };
        criterion.judge(&Vec::from_iter(runs), &pair, &Liars::new()).grade
    }

    #[test]
    fn the_worst_seed_decides_unless_chance_explains_it() {
        for (scores, expected) in [
            ([[0.9, 0.8, 0.77], [0.9, 0.8, 0.8]], Grade::Holds),
            ([[0.9, 0.8, 0.75], [0.9, 0.8, 0.85]], Grade::Fails),
            ([[0.9, 0.99, 0.9], [0.9, 0.99, 0.9]], Grade::Holds),
            ([[0.9, 0.8, 0.75], [0.9, 0.7, 0.7]], Grade::Unclear),
            ([[0.9, 0.8, 0.75], [0.9, 0.7, 0.65]], Grade::Fails),
            ([[0.9, 0.9, 0.857], [0.9, 0.9, 0.857]], Grade::Unclear),
            ([[0.9, 0.1, 0.1], [0.9, 0.1, 0.1]], Grade::Fails),
            ([[0.14, 0.14, 0.14], [0.14, 0.14, 0.14]], Grade::Unclear),
        ] {
            assert_eq!(grade(&scores, |_| ()), expected, "{scores:?}");
        }
    }

    #[test]
    fn a_stall_or_an_excluded_honest_node_fails_whatever_the_score_is() {
        const EXCLUDED: fn(&mut [Outcome; 3]) = |runs| {
            runs[2].members =
                vec![Treatment { excluded_from_round: Some(8), ..Treatment::default() }];
        };
        assert_eq!(grade(&[[0.9; 3]], EXCLUDED), Grade::Fails);
        assert_eq!(grade(&[[0.9; 3]], |runs| runs[2].end = End::Stalled), Grade::Fails);
        assert_eq!(grade(&[[0.9; 3]], |runs| runs[0].end = End::Stalled), Grade::Unclear);
        assert_eq!(grade(&[[0.9, 0.1, 0.5]], |runs| runs[1].end = End::Stalled), Grade::Fails);
    }
}
