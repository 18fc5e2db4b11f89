//! What came of one run, whether its nodes were real or simulated.

use rumormill_topology::Topology;
use serde::{Deserialize, Serialize};

use super::spent::{self, Spent};
use crate::daemon::report::chart::value_at;
use crate::daemon::report::point::Point;
use crate::daemon::report::summary::NodeSummary;
use crate::daemon::report::treatment::{FailedTest, Treatment};
use crate::description::roles::{Liars, NAMED_MAX, label};

/// How a run has ended for its honest nodes.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, derive_more::Display,
)]
#[serde(rename_all = "kebab-case")]
pub enum End {
    /// All have certified the end, and hold the same model.
    #[default]
    #[display("the run finished")]
    Finished,
    /// One has made no progress for too long.
    #[display("the run stalled at an honest node")]
    Stalled,
    /// They have finished with different models.
    #[display("the honest nodes ended with different models")]
    Split,
    /// A parameter has left its range.
    #[display("the model diverged")]
    Diverged,
    /// A signal or a time limit has stopped the run.
    #[display("the run was stopped")]
    Stopped,
}

/// The result of a run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Outcome {
    /// How it has ended.
    pub end: End,
    /// The rounds that the first honest node has closed.
    pub rounds: u64,
    /// The held-out accuracy or R² of the worst honest node. It is always finite.
    pub score: f64,
    /// Rounds, each with the score of the first honest node.
    pub curve: Vec<(u64, f64)>,
    /// What the run has spent by each point of that curve.
    #[serde(default)]
    pub spent: Vec<Spent>,
    /// How the defense has treated each node, as the first honest one has seen it.
    pub members: Vec<Treatment>,
}

/// JSON has no NaN. So a model without a score gets this one, which is worse than any other.
const NO_SCORE: f64 = -1e300;

/// The worst of some scores.
pub(crate) fn worst(scores: impl IntoIterator<Item = f64>) -> f64 {
    scores.into_iter().map(|score| score.max(NO_SCORE)).fold(f64::MAX, f64::min)
}

impl Outcome {
    /// The result of real nodes with these last lines. At least one is honest.
    pub(crate) fn of_nodes(lines: &[NodeSummary]) -> Outcome {
        let honest = Vec::from_iter(lines.iter().filter(|line| !line.faulty));
        let first = honest[0];
        let end = if honest.iter().any(|line| line.stalled) {
            End::Stalled
        } else if honest.iter().any(|line| line.stopped) {
            End::Stopped
        } else if honest.iter().any(|line| line.state_hash != first.state_hash) {
            End::Split
        } else if first.out_of_range {
            End::Diverged
        } else {
            End::Finished
        };
        let curves: Vec<&[Point]> = lines.iter().map(|line| &line.curve[..]).collect();
        Outcome {
            end,
            rounds: first.round,
            score: worst(honest.iter().map(|line| line.accuracy)),
            members: first.treatments.clone(),
            ..Outcome::of_curves(&first.curve, &curves)
        }
    }

    /// The result that the points of real nodes show. The scores are those of the `first` one.
    pub(crate) fn of_curves(first: &[Point], all: &[&[Point]]) -> Outcome {
        let mut curve = Vec::new();
        let mut rounds = 0;
        for point in first {
            // A black box has only a loss.
            let score = if point.accuracy.is_nan() { -point.loss } else { point.accuracy };
            rounds = rounds.max(point.step);
            curve.push((rounds, worst([score])));
        }
        Outcome {
            end: if first.iter().any(|point| point.finished) {
                End::Finished
            } else {
                End::Stopped
            },
            rounds,
            score: curve.last().map_or(NO_SCORE, |(_, score)| *score),
            curve,
            spent: spent::of_nodes(first, all),
            members: Vec::new(),
        }
    }

    /// Its score after this number of rounds, between the points of its curve.
    pub(crate) fn score_at(&self, round: f64) -> Option<f64> {
        let scores: Vec<_> = self.curve.iter().map(|&(at, score)| (at as f64, score)).collect();
        value_at(&scores, round)
    }

    /// What it has spent by then.
    pub(crate) fn spent_at(&self, round: f64) -> Spent {
        let at = |part: fn(&Spent) -> f64| {
            let rounds = self.curve.iter().map(|(round, _)| *round as f64);
            let curve: Vec<_> = rounds.zip(self.spent.iter().map(part)).collect();
            value_at(&curve, round).unwrap_or(0.0)
        };
        Spent {
            seconds: at(|spent| spent.seconds),
            bytes: at(|spent| spent.bytes),
            exchanges: at(|spent| spent.exchanges),
        }
    }

    /// What it has spent when its score first reaches the `target`. `None` if it ends below that,
    /// or has failed.
    pub(crate) fn spent_until(&self, target: f64) -> Option<Spent> {
        if !matches!(self.end, End::Finished | End::Stopped) || self.score < target {
            return None;
        }
        let after = self.curve.iter().position(|(_, score)| *score >= target)?;
        let (to, reached) = self.curve[after];
        let (from, before) = self.curve[after.saturating_sub(1)];
        let part = if after == 0 { 0.0 } else { (target - before) / (reached - before) };
        Some(self.spent_at(from as f64 + part * (to - from) as f64))
    }

    /// What has gone wrong, whatever the score is.
    pub(crate) fn breach(&self, topology: &Topology, liars: &Liars) -> Option<String> {
        if self.end != End::Finished {
            return Some(self.end.to_string());
        }
        let (node, _) = self.honest(liars).find(|(_, own)| own.excluded_from_round.is_some())?;
        Some(format!("{} was excluded although it is honest", label(topology, node)))
    }

    /// The honest nodes, with their indices.
    pub(crate) fn honest(&self, liars: &Liars) -> impl Iterator<Item = (usize, &Treatment)> {
        self.members.iter().enumerate().filter(|(node, _)| !liars.contains_key(node))
    }

    /// Whether a node was left out or excluded for at least three quarters of the run.
    pub(crate) fn has_rejected(&self, node: usize) -> bool {
        self.members.get(node).is_some_and(|member| {
            let until = member.excluded_from_round.unwrap_or(self.rounds);
            4 * until.saturating_sub(member.rounds_left_out) <= self.rounds
        })
    }

    /// The part of their rounds in which the nodes besides the `faulty` ones were left out or excluded.
    pub(crate) fn left_out_share(&self, faulty: &[usize]) -> f64 {
        let honest = || self.members.iter().enumerate().filter(|(node, _)| !faulty.contains(node));
        let rounds: u64 = honest().map(|(_, member)| self.rounds_without_weight(member)).sum();
        rounds as f64 / (honest().count() as u64 * self.rounds).max(1) as f64
    }

    fn rounds_without_weight(&self, member: &Treatment) -> u64 {
        let excluded =
            member.excluded_from_round.map_or(0, |from| self.rounds.saturating_sub(from));
        (member.rounds_left_out + excluded).min(self.rounds)
    }

    /// One sentence about many liars.
    fn of_many(&self, liars: &Liars) -> String {
        let members = || liars.keys().filter_map(|&node| self.members.get(node));
        let mut rounds = Vec::from_iter(members().map(|member| self.rounds_without_weight(member)));
        rounds.sort_unstable();
        let count = liars.len();
        match rounds[..] {
            [] | [.., 0] => format!("None of the {count} faulty nodes was left out or excluded."),
            _ => format!(
                "The {count} faulty nodes had no weight in {} to {} of {} rounds, with a median of {}; excluded for good: {}.",
                rounds[0],
                rounds[rounds.len() - 1],
                self.rounds,
                rounds[rounds.len() / 2],
                members().filter_map(|member| member.excluded_from_round).count()
            ),
        }
    }

    /// Sentences about the nodes that were left out or excluded: one for each of a few liars, and one
    /// for all honest nodes.
    pub(crate) fn findings(&self, topology: &Topology, liars: &Liars) -> Vec<String> {
        let of_liar = |(&node, attack)| {
            let member: Option<&Treatment> = self.members.get(node);
            let fate = member.and_then(|member| self.fate(member));
            let fate = fate.unwrap_or_else(|| "neither left out nor excluded".into());
            let weight = member.and_then(|member| member.weight).filter(|weight| *weight > 0.0);
            let weight = weight.map_or(String::new(), |weight| {
                format!(" It had {:.0} % of an average node's weight.", 100.0 * weight)
            });
            format!("Faulty {} ({attack}) was {fate}.{weight}", label(topology, node))
        };
        let mut findings = match liars.len() {
            ..=NAMED_MAX => liars.iter().map(of_liar).collect(),
            _ => vec![self.of_many(liars)],
        };
        let mut honest = Vec::from_iter(self.honest(liars));
        honest.sort_by_key(|(_, own)| {
            std::cmp::Reverse((own.excluded_from_round.is_some(), own.rounds_left_out))
        });
        let fate = |(node, own)| Some(format!("{} was {}", label(topology, node), self.fate(own)?));
        let wronged = Vec::from_iter(honest.into_iter().filter_map(fate));
        findings.push(match wronged.len() {
            0 => "No honest node was left out or excluded.".into(),
            1 | 2 => format!("Of the honest nodes, {}.", wronged.join(", and ")),
            count => {
                format!("{count} honest nodes were left out or excluded. At worst, {}.", wronged[0])
            }
        });
        findings
    }

    fn fate(&self, member: &Treatment) -> Option<String> {
        let left_out = member.left_out_by_round.map(|first| {
            let by_test = |failed: &FailedTest| {
                let FailedTest { test, rounds, first_round, last_round } = failed;
                format!("by {test} in {rounds}, from round {first_round} to {last_round}")
            };
            let when = match &member.left_out_by[..] {
                [] => format!("starting no later than round {first}"),
                tests => Vec::from_iter(tests.iter().map(by_test)).join("; "),
            };
            format!("left out in {} of {} rounds ({when})", member.rounds_left_out, self.rounds)
        });
        let excluded =
            member.excluded_from_round.map(|round| format!("excluded from round {round} on"));
        left_out.into_iter().chain(excluded).reduce(|first, then| format!("{first} and {then}"))
    }
}
