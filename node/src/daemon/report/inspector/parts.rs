//! What a report is made from.

use std::time::Duration;

use rumormill::protocol::Protocol;

use crate::daemon::compute::Compute;
use crate::daemon::fault::Faults;
use crate::daemon::peers::Peers;
use crate::daemon::peers::names::Names;
use crate::daemon::peers::presence::Attendance;
use crate::daemon::report::reports::Reports;
use crate::daemon::sync::StateSync;
use crate::daemon::throttle::Throttle;
use crate::net::Network;

/// The parts of a node, for reading. A report is made from all of them, and changes none.
pub(crate) struct Inspector<'a> {
    pub(crate) protocol: &'a Protocol,
    pub(crate) network: &'a Network,
    pub(crate) compute: &'a Compute,
    pub(crate) sync: &'a StateSync,
    pub(crate) peers: &'a Peers,
    pub(crate) presence: &'a Attendance,
    pub(crate) names: &'a Names,
    pub(crate) faults: &'a Faults,
    pub(crate) throttle: &'a Throttle,
    pub(crate) reports: &'a Reports,
    /// Time since the node was started.
    pub(crate) age: Duration,
}

impl Inspector<'_> {
    /// Maximum number of voters that may be faulty.
    pub(crate) fn tolerated(&self) -> usize {
        self.protocol.manifest().faulty_of(self.protocol.state().voters().voting().len())
    }
}
