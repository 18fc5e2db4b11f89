//! What each member has given, and who decides: for tables, the run's last lines, and exports. The data directory keeps the table.

use std::path::Path;

use rumormill::base::id::Origin;
use rumormill::consensus::voters::{EARLY_VOTERS, quorum};
use rumormill::protocol::{Protocol, RunState};
use rumormill::run::manifest::DataMode;
use rumormill::sparse::finding::Finding;
use serde::{Deserialize, Serialize};

use crate::console::span;
use crate::daemon::peers::names::Names;
use crate::storage::identity::name_of;

/// The file of a data directory that has the [`MemberLine`]s of the last checkpoint.
pub(crate) const FILE_NAME: &str = "members.json";

/// A member's rows hardly count if another one has more than this multiple of its steps.
const HARDLY: u64 = 4;

/// What a member has given.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Contribution {
    /// Its libp2p name.
    pub node: String,
    /// The name that its user has given it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Its steps that have counted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub steps: Option<u64>,
    /// Their part of all members' steps, from 0 to 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub share: Option<f64>,
    /// The number of rounds in which its record was left out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rounds_left_out: Option<u64>,
}

/// What a node knows about a member of the run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MemberLine {
    /// Its names, and what it has given.
    #[serde(flatten)]
    pub own: Contribution,
    /// Whether it is the node that tells this.
    #[serde(default)]
    pub is_here: bool,
    /// Whether it is a neighbor now.
    pub connected: bool,
    /// The weight of its records in the last rounds, relative to the mean over all members. It is zero
    /// while there is a `reason`.
    pub weight: Option<f64>,
    /// Why its records have no weight now, as the rest of a sentence after "because".
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Mean trust in the rounds closed here, in [−1, 1]; `None` if the aggregation rule does not compare members.
    pub trust: Option<f64>,
    /// Correlation of its bytes with their repetitions by auditors; `None` while there are too few.
    pub audit_score: Option<f64>,
    /// Whether it is suspected after audits, which do not suffice to exclude it. Meanwhile, its records have no
    /// weight.
    pub suspected: bool,
    /// The first round in which its records do not count, if it is excluded.
    pub excluded_from_round: Option<u64>,
    /// Why it is excluded.
    pub cause: Option<Cause>,
}

/// Why a member is excluded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    /// Its bytes do not match what auditors measured for the same slots.
    Audits,
    /// It signed two statements that cannot both be honest.
    Equivocation,
}

rumormill::base::named!(Cause, "cause");

impl Cause {
    /// Why a member is excluded, if it is.
    pub(crate) fn of(state: &RunState, origin: Origin) -> Option<Cause> {
        if state.failed_audits().contains_key(&origin) {
            return Some(Cause::Audits);
        }
        state.excluded().contains_key(&origin).then_some(Cause::Equivocation)
    }

    /// The rest of a sentence after "because".
    pub(crate) fn reason(self) -> &'static str {
        match self {
            Cause::Audits => "it is excluded for good, after audits have found false values",
            Cause::Equivocation => {
                "it is excluded for good, after it has signed contradicting messages"
            }
        }
    }
}

/// What each member has given, in the order of the roster.
pub(crate) fn contributions(protocol: &Protocol, names: &Names) -> Vec<Contribution> {
    let credits = protocol.state().credits(protocol.manifest());
    let counted = protocol.counted_steps().unwrap_or_default();
    let all = counted.iter().map(|steps| *steps as f64).sum::<f64>().max(1.0);
    let members = protocol.state().roster().ids().map(|(origin, id)| {
        let (credit, steps) = (credits.get(origin.index()), counted.get(origin.index()).copied());
        Contribution {
            node: name_of(id),
            name: names.of(id),
            steps,
            share: steps.map(|steps| (1e4 * steps as f64 / all).round() / 1e4),
            rounds_left_out: credit.map(|credit| credit.left_out),
        }
    });
    members.collect()
}

/// With SPSA on private rows, the members whose rows have hardly shaped the model. Those that the
/// defense leaves out are named for that reason.
pub(crate) fn hardly_counted(protocol: &Protocol, names: &Names) -> Vec<Contribution> {
    let manifest = protocol.manifest();
    if manifest.spsa.is_none() || manifest.data_mode != DataMode::Private {
        return Vec::new();
    }
    let all = contributions(protocol, names);
    let most = all.iter().filter_map(|member| member.steps).max().unwrap_or(0);
    let state = protocol.state();
    let is_left_out = |origin| state.attendance_of(origin).named().is_some_and(Finding::leaves_out);
    let has_few = |member: &Contribution| member.steps.is_some_and(|steps| HARDLY * steps < most);
    let members = state.roster().ids().zip(all).filter(|((origin, _), _)| !is_left_out(*origin));
    members.map(|(_, member)| member).filter(has_few).collect()
}

impl Contribution {
    /// What people call the member.
    pub(crate) fn label(&self) -> String {
        self.name.clone().unwrap_or_else(|| crate::storage::identity::ending(&self.node))
    }

    /// The warning about a member whose rows have hardly counted. People know it as `who`.
    pub(crate) fn hardly_counted(&self, who: &str) -> String {
        format!(
            "the rows of {who} have hardly counted, with {:.1} % of all steps, so the model may do \
             badly on rows like them. That member was away, came late, or has a far slower machine \
             or link; a lower --gradient-rate on the other nodes lets it keep up",
            100.0 * self.share.unwrap_or(0.0)
        )
    }
}

/// The contributions as an export has them. `None` if no steps are known.
pub(crate) fn exported(all: &[Contribution]) -> Option<String> {
    serde_json::to_string(all).ok().filter(|_| all.iter().any(|own| own.steps.is_some()))
}

/// The table that a data directory has kept.
pub(crate) fn kept(directory: &Path) -> Option<Vec<MemberLine>> {
    serde_json::from_slice(&std::fs::read(directory.join(FILE_NAME)).ok()?).ok()
}

impl MemberLine {
    /// Its steps and its share, as cells of a table.
    pub(crate) fn cells(&self) -> [String; 2] {
        let Contribution { steps, share, .. } = self.own;
        [steps.map(|steps| steps.to_string()), share.map(|share| format!("{:.1} %", 100.0 * share))]
            .map(|cell| cell.unwrap_or("-".into()))
    }

    /// Whether it was left out, as a cell of a table.
    pub(crate) fn left_out(&self) -> String {
        let rounds = self.own.rounds_left_out.filter(|rounds| *rounds > 0);
        let rounds = rounds.map(|rounds| format!("in {rounds} of its rounds"));
        match (self.excluded_from_round, self.cause) {
            (Some(round), Some(cause)) => format!("excluded from round {round} on, by {cause}"),
            _ if self.suspected || self.reason.is_some() => {
                let why = self.reason.as_ref().map(|reason| format!(", because {reason}"));
                let before = rounds.map(|rounds| rounds + "; ");
                before.unwrap_or_default() + "now" + &why.unwrap_or_default()
            }
            _ => rounds.unwrap_or("no".into()),
        }
    }
}

/// The table in a run's last lines. The names come last, because letters differ in width.
pub(crate) fn table(members: &[MemberLine]) -> String {
    let width = members.iter().map(|line| line.left_out().len()).fold("left out".len(), usize::max);
    let mut text = format!("{:>10} {:>7}  {:width$}  member\n", "steps", "share", "left out");
    for line in members {
        let [steps, share] = line.cells();
        let name = line.own.label();
        text += &format!(
            "{steps:>10} {share:>7}  {:width$}  {name}{}\n",
            line.left_out(),
            if line.is_here { " (you)" } else { "" }
        );
    }
    text
}

/// Who decides now which records count, in a sentence.
pub(crate) fn deciding(protocol: &Protocol, names: &Names) -> String {
    let (state, manifest) = (protocol.state(), protocol.manifest());
    let name = |origin: &Origin| {
        state
            .roster()
            .id(*origin)
            .map(|id| if *id == protocol.id() { "your node".into() } else { names.label(id) })
    };
    let (voters, all) = (
        state.voters().voting(),
        rumormill::data::listed(state.voters().voting().iter().filter_map(name)),
    );
    if let count @ 2.. = voters.len() {
        return format!(
            "{all} decide together which updates count; the run needs at least {} of these voters online",
            quorum(count, manifest.faulty_of(count))
        );
    }
    let later = (manifest.early_s > 0).then(|| {
        format!(
            "; the first {EARLY_VOTERS} members decide together once they have worked for {}",
            span(manifest.early_s.into())
        )
    });
    format!(
        "{all} decides alone which updates count, so the run waits while that member is away{}",
        later.unwrap_or_default()
    )
}
