//! One picture of a run. `status`, `peers`, the page, the terminal, the metrics, the log and the last line all show parts of it.

use crate::daemon::report::members::MemberLine;
use crate::daemon::report::status::Status;
use crate::daemon::report::summary::NodeSummary;
use crate::daemon::report::view::RunView;

/// A run, as a node sees it at one moment. Each part has the keys of one `--json` output or route. They agree, because the later parts
/// are made from the earlier ones.
#[derive(Clone, Debug)]
pub struct StatusReport {
    /// `rumormill status`.
    pub status: Status,
    /// The last line. What only the end can say is still missing.
    pub line: NodeSummary,
    /// `rumormill peers`.
    pub members: Vec<MemberLine>,
    /// The page and the terminal.
    pub view: RunView,
    /// Before the start: the number of founders that are present, and the number that is needed.
    pub gathering: Option<(usize, usize)>,
    /// What the run's graph lacks: hosts for its start, or one that cuts it.
    pub graph_gap: Option<String>,
    /// Nodes of other runs that it has met.
    pub other_runs: usize,
    /// Whether a node has asked for the run before its start.
    pub has_visitor: bool,
}
