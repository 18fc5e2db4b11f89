//! What people look at while a run trains: the metrics history, the members and the links.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::daemon::report::classes::ClassReport;
use crate::daemon::report::measure::Measure;
use crate::daemon::report::members::Contribution;
use crate::daemon::report::point::Point;
use crate::daemon::report::steps::StepCount;

/// A measurement is old after a tenth of the run's time so far, but within these limits in seconds.
const STALE_MIN_S: f64 = 4.0;
const STALE_MAX_S: f64 = 20.0;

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
    /// The newest loss that the members have agreed on: that of the validation rows, or of some training rows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agreed_loss: Option<f64>,
    /// Precision, recall and confusion of the first classes, on held-out rows.
    pub per_class: Option<ClassReport>,
    /// For numbers to predict: the root mean square error on held-out rows, in their unit.
    pub rmse: Option<f64>,
    /// The names and the values of a black box's first parameters.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub parameters: Vec<(String, String)>,
    /// Whether the run has a search, so that its values are the best ones so far.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_search: bool,
    /// Bytes of frames sent. In `local`, by all nodes.
    pub bytes_sent: u64,
    /// The members, in the order in which they joined.
    pub members: Vec<MemberView>,
    /// Connections between members, by their positions. With a graph, they are all its edges.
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

/// A member of the run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MemberView {
    /// Its names, and what it has given.
    #[serde(flatten)]
    pub own: Contribution,
    /// The weight of its records in the last rounds, where an average member has 1.
    #[serde(default)]
    pub weight: Option<f64>,
    /// Its mean trust, from −1 to 1, if the aggregation rule compares members.
    #[serde(default)]
    pub trust: Option<f64>,
    /// In a search: the numbers of its values that audits have found true, and false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub audits: Option<[u64; 2]>,
    /// Whether it is the node that tells this.
    pub is_here: bool,
    /// What it does.
    pub state: MemberState,
    /// More about its state.
    pub why: Option<String>,
    /// The fault that was injected into it. Only its own process knows that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<String>,
    /// Its place among the nodes of the run's graph, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub place: Option<usize>,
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

    /// The last measurement, for one line of text. A costly model is seldom measured, so the agreed loss
    /// stands beside an old one.
    pub(crate) fn quality(&self) -> Option<String> {
        let last = self.points.last()?;
        let measured = Measure::new(&self.model).estimate(last.accuracy, last.loss, last.sample);
        let stale_s = (self.seconds / 10.0).clamp(STALE_MIN_S, STALE_MAX_S);
        if self.seconds < last.seconds + stale_s || self.round <= last.step {
            return Some(measured);
        }
        let present = self.agreed_loss.map(|loss| format!("loss {loss:.4} on training rows; "));
        Some(format!("{}in round {}, {measured}", present.unwrap_or_default(), last.step))
    }
}
