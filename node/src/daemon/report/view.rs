//! What people look at while a run trains: the metrics history, the members and the links.

use std::collections::BTreeSet;

use rumormill::base::id::Origin;
use rumormill::model::objective::{BLACK_BOX, SCRIPT};
use rumormill::protocol::{Protocol, Stats};
use rumormill::run::failure::Failure;
use rumormill::sparse::settings::ENDLESS_STEPS;
use serde::{Deserialize, Serialize};

use crate::daemon::report::api::{MemberLine, Status};
use crate::daemon::report::classes::ClassReport;
use crate::daemon::report::history::{History, Point};
use crate::daemon::report::members::Contribution;
use crate::daemon::report::status::gradients;
use crate::daemon::report::status_report::Inspector;
use crate::daemon::report::summary::RunLength;

/// A run, as a node sees it now.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RunView {
    /// The run's name.
    pub name: String,
    /// Its model.
    pub model: String,
    /// Its data.
    pub data: String,
    /// Rounds closed.
    pub round: u64,
    /// Rounds of the run, as far as they are known. Zero if they are not.
    pub rounds: u64,
    /// The steps of a member, if the run has scripts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub steps: Option<StepCount>,
    /// Seconds since the node was started.
    pub seconds: f64,
    /// Seconds until the end, at the present speed.
    pub seconds_left: Option<f64>,
    /// Loss and accuracy so far.
    pub points: Vec<Point>,
    /// Precision, recall and confusion of the first classes, on held-out rows.
    pub per_class: Option<ClassReport>,
    /// For numbers to predict: the root mean square error on held-out rows, in their unit.
    pub rmse: Option<f64>,
    /// Bytes of frames sent. In `local`, by all nodes.
    pub bytes_sent: u64,
    /// The members, in the order in which they joined.
    pub members: Vec<MemberView>,
    /// Connections between members, by their positions.
    pub links: BTreeSet<(usize, usize)>,
    /// What the node waits for, if it waits.
    pub waits: Option<String>,
    /// The wait of its command in a sentence, if the node waits and that has a limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait_limit: Option<String>,
    /// How many Byzantine members the run withstands now, in words.
    #[serde(default)]
    pub defense: String,
    /// Whether all rounds are certified.
    pub is_finished: bool,
}

/// How far the scripts of a run are.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct StepCount {
    /// The steps of all certified rounds.
    pub done: u64,
    /// Those of the whole run, if it has a limit, or its scripts know their length.
    pub all: Option<u64>,
    /// The part of its time in which this node's script has waited, from 0 to 1.
    pub waiting: f64,
}

impl StepCount {
    /// `None` if the run has no scripts.
    pub(crate) fn of(protocol: &Protocol) -> Option<StepCount> {
        let sparse =
            protocol.manifest().sparse.as_ref().filter(|_| protocol.manifest().has_scripts())?;
        let Stats { idle, running, .. } = protocol.stats();
        let state = protocol.state();
        let done = RunLength::of(protocol).pace.map_or(0, |pace| pace.steps);
        let stated = state.outlook().map(|outlook| match state.stage().is_paused() {
            true => done,
            // A later loop begins at the steps of the earlier ones.
            false if outlook.phase > 0 => done + u64::from(outlook.left),
            false => done.max(outlook.length.into()),
        });
        Some(StepCount {
            done,
            all: Some(sparse.steps).filter(|steps| *steps < ENDLESS_STEPS).or(stated),
            waiting: (idle.as_secs_f64() / running.as_secs_f64().max(1e-9)).min(1.0),
        })
    }
}

impl std::fmt::Display for StepCount {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let all = self.all.map(|all| format!(" of {all}")).unwrap_or_default();
        write!(
            f,
            "step {}{all}, {:.0} % of the time spent waiting",
            self.done,
            100.0 * self.waiting
        )
    }
}

/// A member of the run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MemberView {
    /// Its names, and what it has given.
    #[serde(flatten)]
    pub own: Contribution,
    /// Its [`MemberLine::weight`].
    #[serde(default)]
    pub weight: Option<f64>,
    /// Its [`MemberLine::trust`].
    #[serde(default)]
    pub trust: Option<f64>,
    /// Whether it is the node that tells this.
    pub is_here: bool,
    /// What it does.
    pub state: MemberState,
    /// More about its state.
    pub why: Option<String>,
    /// The fault that was injected into it. Only its own process knows that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<String>,
}

/// What a member does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MemberState {
    /// Its records count.
    Working,
    /// It has sent no records for a while.
    Away,
    /// Audits or its records cast doubt on it, so these have no weight for now.
    Suspected,
    /// Its records no longer count.
    Excluded,
}

impl Inspector<'_> {
    /// Seconds from this round to the end, at the present speed.
    fn seconds_left(&self, round: u64, rounds: u64) -> Option<f64> {
        let manifest = self.protocol.manifest();
        let running_s = self.protocol.stats().running.as_secs_f64();
        let (done, all) = match StepCount::of(self.protocol) {
            Some(steps) => (steps.done as f64, steps.all.map(|all| all as f64)),
            None => (gradients(manifest, round), Some(gradients(manifest, rounds))),
        };
        let pace_s = self.reports.speed.pace_s(running_s, done);
        let by_rounds = pace_s.zip(all).map(|(pace_s, all)| pace_s * (all - done).max(0.0));
        let stopping = self.protocol.state().stopping(manifest);
        let by_time = manifest
            .time_limit_s()
            .map(|limit_s| (limit_s - running_s.max(stopping.elapsed_s())).max(0.0));
        let ends_by_time =
            by_time.is_some() && rounds < manifest.rounds_total() && !stopping.is_flat();
        by_rounds.filter(|_| !ends_by_time).into_iter().chain(by_time).reduce(f64::min)
    }

    pub(crate) fn view(&self, status: &Status, members: &[MemberLine]) -> RunView {
        let (manifest, roster) = (self.protocol.manifest(), self.protocol.state().roster());
        let Status { round, rounds, certified, counts, .. } = *status;
        let seconds = self.age.as_secs_f64();
        let is_endless = manifest.time_limit_ms == 0
            && manifest.sparse.as_ref().is_some_and(|sparse| sparse.steps >= ENDLESS_STEPS);
        let left = self.seconds_left(round, rounds);
        // Before the first height, only the time says how long such a run is.
        let is_known = (manifest.time_limit_ms == 0 && !manifest.is_black_box()) || certified > 0;
        let rounds = if is_known && !is_endless { rounds } else { 0 };
        let here = members.iter().position(|line| line.is_here);
        let places: Vec<Origin> = roster.ids().map(|(origin, _)| origin).collect();

        let active = self.protocol.state().active(self.protocol.manifest());
        let members = members.iter().zip(&places).map(|(line, origin)| {
            let attendance = self.protocol.state().attendance_of(*origin);
            let finding = super::findings::short(attendance);
            let (state, why) = match (line.excluded_from_round, line.cause) {
                (Some(round), Some(cause)) => {
                    (MemberState::Excluded, Some(format!("from round {round} on, by {cause}")))
                }
                _ if line.suspected && manifest.sparse.is_some() => {
                    (MemberState::Suspected, finding.or(Some("by MoNNA".into())))
                }
                _ if line.suspected => (MemberState::Suspected, Some("after audits".into())),
                _ if !active.contains(origin) => (MemberState::Away, None),
                _ if finding.is_some() && attendance.is_left_out() => {
                    (MemberState::Suspected, finding)
                }
                _ => (MemberState::Working, finding),
            };
            let MemberLine { weight, trust, is_here, .. } = *line;
            let fault = if is_here { status.fault.as_ref().map(ToString::to_string) } else { None };
            MemberView { own: line.own.clone(), weight, trust, is_here, state, why, fault }
        });

        let neighbors = self.peers.links.keys().filter_map(|node| roster.origin(node));
        let links = neighbors.filter_map(|other| {
            let (here, other) = (here?, places.binary_search(&other).ok()?);
            Some((here.min(other), here.max(other)))
        });
        let waits = self.waits_long_for();
        RunView {
            name: manifest.name.clone(),
            model: manifest.model.clone(),
            data: manifest.data.clone(),
            round,
            rounds,
            steps: status.steps,
            seconds,
            seconds_left: left.filter(|_| !self.protocol.is_finished()),
            points: self
                .reports
                .history
                .as_ref()
                .map(|history| history.points.clone())
                .unwrap_or_default(),
            per_class: self.reports.history.as_ref().and_then(|history| history.classes.clone()),
            rmse: self.reports.history.as_ref().and_then(History::rmse),
            bytes_sent: counts.bytes_sent,
            links: links.collect(),
            members: members.collect(),
            wait_limit: status
                .wait
                .as_ref()
                .filter(|wait| waits.is_some() && wait.seconds_left.is_some())
                .map(ToString::to_string),
            waits,
            defense: match &self.reports.graph_tolerance {
                Some(graph) => format!("The run {}. {graph}", status.defense),
                None => format!("The run {}.", status.defense),
            },
            is_finished: self.protocol.is_finished(),
        }
    }
}

impl RunView {
    /// The view of several nodes of one run on this machine.
    pub(crate) fn of_all(views: impl IntoIterator<Item = RunView>) -> Option<RunView> {
        let mut views = views.into_iter();
        let mut all = views.next()?;
        for view in views {
            all.bytes_sent += view.bytes_sent;
            all.links.extend(view.links);
            for (member, seen) in all.members.iter_mut().zip(view.members) {
                member.fault = member.fault.take().or(seen.fault);
            }
            if all.points.is_empty() {
                all.points = view.points;
            }
        }
        Some(all)
    }

    /// How far the run is.
    pub(crate) fn progress(&self) -> String {
        let calls = self.points.last().and_then(|last| last.calls);
        match (self.steps, self.rounds) {
            (Some(steps), _) => steps.to_string(),
            (None, _) if calls.is_some() => format!("{} calls", calls.unwrap_or(0)),
            (None, 0) => format!("round {}", self.round),
            (None, rounds) => format!("round {} of {rounds}", self.round),
        }
    }

    /// The last measurement, for one line of text.
    pub(crate) fn quality(&self) -> Option<String> {
        let last = self.points.last()?;
        Some(Measure::new(&self.model).quality(last.accuracy, last.loss))
    }
}

/// What tells how good a model is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Measure {
    /// The share of rows that are classified correctly.
    #[default]
    Accuracy,
    /// The coefficient of determination, for models that predict a number.
    Determination,
    /// The mean reward of a language model's answers. The loss is its negative, so people do not see it.
    Reward,
    /// What a program says. Higher is better.
    Score,
    /// Only the loss. Its negative stands for the accuracy, so people do not see that.
    Loss,
    /// The loss of a script on its last minibatch, if it is known.
    TrainingLoss,
    /// The value of a black box, as the loss.
    Value,
}

/// What a panel of the metrics history shows: its title, and the value of a point.
pub(crate) type Panel = (&'static str, fn(&Point) -> f64);

impl Measure {
    /// That of a model, as the manifest names it.
    pub(crate) fn new(model: &str) -> Measure {
        match () {
            () if model.starts_with("regression") => Measure::Determination,
            () if model.starts_with("language:") && model.contains(";reward=") => Measure::Reward,
            () if model == "program:score" => Measure::Score,
            () if model == "program" => Measure::Loss,
            () if model == SCRIPT => Measure::TrainingLoss,
            () if model == BLACK_BOX => Measure::Value,
            () => Measure::Accuracy,
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Measure::Accuracy => "accuracy",
            Measure::Determination => "R²",
            Measure::Reward => "reward",
            Measure::Score | Measure::Loss | Measure::TrainingLoss => "score",
            Measure::Value => "value",
        }
    }

    /// The word for where it is measured, with a blank.
    pub(crate) fn rows(self) -> &'static str {
        if self == Measure::Value { "" } else { "held-out " }
    }

    /// What the two panels of the metrics history show.
    pub(crate) fn panels(self) -> [Panel; 2] {
        match self {
            Measure::Reward => [
                ("reward on training rows", |point| 0.0 - point.train_loss),
                ("reward on held-out rows", |point| point.accuracy),
            ],
            Measure::Loss => [
                ("loss on training rows", |point| point.train_loss),
                ("loss on held-out rows", |point| point.loss),
            ],
            Measure::TrainingLoss => [
                ("training loss", |point| point.train_loss),
                ("MB sent", |point| point.bytes_sent as f64 / 1e6),
            ],
            Measure::Value => [
                ("mean value of the last calls", |point| point.loss),
                ("calls", |point| point.calls.unwrap_or(0) as f64),
            ],
            _ => [
                ("loss on held-out rows", |point| point.loss),
                (self.name(), |point| point.accuracy),
            ],
        }
    }

    /// How good a model is, in a sentence.
    pub(crate) fn quality(self, value: f64, loss: f64) -> String {
        match self {
            Measure::Reward | Measure::TrainingLoss => self.text(value),
            Measure::Loss => format!("loss {loss:.4}"),
            Measure::Value => self.text(-loss),
            _ => format!("{}, loss {loss:.4}", self.text(value)),
        }
    }

    /// How training has failed, and what helps.
    pub(crate) fn failure(self, failure: Failure) -> String {
        let what = match failure {
            Failure::Diverged if self == Measure::TrainingLoss => {
                return "training has failed: the scripts' loss has diverged, and has not come down again; lower the learning rate, \
                        or clip the gradients"
                    .into();
            }
            Failure::Diverged => "the model has diverged, and its loss is not finite".into(),
            Failure::WorseThanBase { before, after } if self == Measure::Reward => {
                format!("the held-out reward fell from {:.4} to {:.4}", -before, -after)
            }
            Failure::WorseThanBase { before, after } => {
                format!(
                    "the model is worse than its base model: the held-out loss rose from {before:.4} to {after:.4}"
                )
            }
            Failure::FarFromTrials { expected, reached } => {
                format!(
                    "the model has {}, but trials on one machine reached {}",
                    self.text(reached),
                    self.text(expected)
                )
            }
        };
        format!(
            "training has failed: {what}; leave out a --step or --rounds of your own, and check for members that lie"
        )
    }

    /// A value for a table.
    pub(crate) fn short(self, value: f64) -> String {
        match self {
            Measure::Accuracy => format!("{:.2}%", 100.0 * value),
            Measure::Determination | Measure::Reward | Measure::Score => format!("{value:.4}"),
            Measure::Loss | Measure::TrainingLoss => "-".into(),
            Measure::Value if (1e-3..1e7).contains(&value.abs()) || value == 0.0 => {
                format!("{:.4}", 0.0 - value)
            }
            Measure::Value => format!("{:.3e}", -value),
        }
    }

    /// A value in a sentence.
    pub(crate) fn text(self, value: f64) -> String {
        match self {
            Measure::Accuracy => format!("accuracy {:.2} %", 100.0 * value),
            Measure::Loss => format!("loss {:.4}", -value),
            Measure::TrainingLoss if value.is_nan() => "training loss unknown".into(),
            Measure::TrainingLoss => format!("training loss {:.4}", -value),
            Measure::Value => format!("value {}", self.short(value)),
            _ => format!("{} {value:.4}", self.name()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_by_reward_show_rewards_and_no_loss() {
        let point = Point { train_loss: -0.5, loss: -0.75, accuracy: 0.75, ..Point::default() };
        let measure = Measure::new("language:chat;reward=exact;answer=24");
        assert_eq!(measure.panels().map(|(_, value)| value(&point)), [0.5, 0.75]);
        assert_eq!(measure.quality(point.accuracy, point.loss), "reward 0.7500");
        let others = Measure::new("mlp:32");
        assert_eq!(others.panels().map(|(_, value)| value(&point)), [-0.75, 0.75]);
        assert_eq!(others.quality(0.5, 0.25), "accuracy 50.00 %, loss 0.2500");
    }
}
