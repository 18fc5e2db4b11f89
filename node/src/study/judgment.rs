//! Whether the defense holds in one case. The worst seed decides.

use rumormill_topology::Topology;

use crate::config::roles::Liars;
use crate::verdict::criterion::{Grade, Scale};
use crate::verdict::outcome::{End, Outcome};

/// The runs of a case with one seed.
pub(super) struct Runs<'a> {
    pub(super) seed: u64,
    pub(super) clean: &'a Outcome,
    pub(super) silent: &'a Outcome,
    pub(super) attacked: &'a Outcome,
}

impl Runs<'_> {
    /// The score that a perfect defense would reach. A silent run can beat the clean one by chance.
    /// If it has lost most of what that has learned, the network does not withstand even silence.
    fn reference(&self, scale: &Scale) -> f64 {
        let Runs { clean, silent, .. } = self;
        let has_learned = scale.learned(silent.score) >= 0.5 * scale.learned(clean.score);
        if silent.end == End::Finished && has_learned {
            silent.score.min(clean.score)
        } else {
            clean.score
        }
    }

    fn cost(&self, scale: &Scale) -> f64 {
        self.reference(scale) - self.attacked.score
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
    /// The highest cost with which the defense holds. `None` if the clean runs allow no verdict.
    pub(super) limit: Option<f64>,
}

/// When a defense holds.
pub(super) struct Criterion {
    pub(super) scale: Scale,
    /// The most that an attack may cost, in percent of what the clean runs have learned.
    pub(super) max_cost: f64,
}

impl Criterion {
    pub(super) fn sentence(&self) -> String {
        format!(
            "The defense holds if, with every seed, all honest nodes finish with one model, none of them is excluded, and the \
             attack costs at most {} % of what the clean runs have learned. The cost is the held-out {} that is lost against \
             the run in which the liars abstain, or against the clean run if the other one is better, stalls, or learns less than half as much.",
            self.max_cost,
            self.scale.name()
        )
    }

    /// Judges the runs of at least one seed.
    pub(super) fn judge(&self, runs: &[Runs<'_>], topology: &Topology, liars: &Liars) -> Judgment {
        let scale = &self.scale;
        let breach = |seed: &Runs<'_>| seed.attacked.breach(topology, liars);
        let costliest = runs.iter().max_by(|a, b| a.cost(scale).total_cmp(&b.cost(scale)));
        let worst = runs.iter().find(|seed| breach(seed).is_some()).or(costliest).expect("a seed");
        let seed = worst.seed;
        let cost = worst.cost(scale);
        let judgment = |grade, reason, limit| Judgment {
            grade,
            reason,
            seed,
            end: worst.attacked.end,
            cost,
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
        let limit = self.max_cost / 100.0 * scale.learned(clean);
        if let Some(breach) = breach(worst) {
            return judgment(Grade::Fails, format!("With seed {seed}, {breach}."), Some(limit));
        }
        if let Some(doubt) = scale.doubt(clean) {
            return judgment(Grade::Unclear, doubt, None);
        }
        let references = runs.iter().map(|seed| seed.reference(scale));
        let spread =
            references.clone().fold(f64::MIN, f64::max) - references.fold(f64::MAX, f64::min);
        let mut reason = format!(
            "The attack costs {} with {}, and the limit is {}.",
            scale.cost(cost),
            if runs.len() == 1 {
                "this one seed".into()
            } else {
                format!("the worst of {} seeds", runs.len())
            },
            scale.cost(limit)
        );
        let grade = if cost <= limit {
            Grade::Holds
        } else if cost <= spread && runs.iter().any(|seed| seed.cost(scale) <= limit) {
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
        Criterion { scale, max_cost: 5.0 }.judge(&Vec::from_iter(runs), &pair, &Liars::new()).grade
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
