//! The parts of a running node.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use rumormill::base::keys::Keys;
use rumormill::base::time::Time;
use rumormill::protocol::{Config, Protocol};
use tokio::sync::mpsc;

use crate::daemon::compute::Compute;
use crate::daemon::fault::Faults;
use crate::daemon::fault::links::EmulatedLinks;
use crate::daemon::peers::Peers;
use crate::daemon::peers::at_end::AtEnd;
use crate::daemon::peers::features::Features;
use crate::daemon::peers::names::Names;
use crate::daemon::peers::presence::Attendance;
use crate::daemon::report::api::Call;
use crate::daemon::report::inspector::Inspector;
use crate::daemon::report::reports::Reports;
use crate::daemon::report::standstill::Standstill;
use crate::daemon::statement::LastStatement;
use crate::daemon::sync::{DiskResult, StateSync};
use crate::daemon::throttle::Throttle;
use crate::net::Network;
use crate::storage::disk::{Disk, HeldFrames};
use crate::storage::restored::Note;

/// A node that is ready to run.
pub struct Daemon {
    pub(super) protocol: Protocol,
    /// The protocol's settings. A protocol that begins anew needs them again.
    pub(super) config: Config,
    /// The node's key. A protocol that begins anew needs it again.
    pub(super) keys: Keys,
    /// It stands before the parts with threads, so a dropped node frees its port before it waits for them.
    pub(super) network: Network,
    pub(super) disk: Disk<DiskResult>,
    pub(super) outbox: HeldFrames,
    pub(super) start_file: Option<PathBuf>,
    pub(super) commands: mpsc::Receiver<Call>,
    pub(super) compute: Compute,
    pub(super) stated: LastStatement,
    pub(super) sync: StateSync,
    pub(super) peers: Peers,
    pub(super) presence: Attendance,
    pub(super) at_end: AtEnd,
    pub(super) names: Names,
    pub(super) features: Features,
    pub(super) faults: Faults,
    pub(super) links: EmulatedLinks,
    pub(super) throttle: Throttle,
    pub(super) reports: Reports,
    pub(super) life: Life,
}

/// When the node ends.
pub(super) struct Life {
    pub(super) started: Instant,
    pub(super) timeout: Option<Duration>,
    /// Ends a node of `local` whose run has stalled.
    pub(super) standstill: Option<Standstill>,
    /// Whether the node sends no gradients from its start on.
    pub(super) abstains: bool,
    pub(super) stay: bool,
    /// Whether the node leaves the run when its script does.
    pub(super) leaves_with_script: bool,
    /// Whether the node has come to a creator that was there.
    pub(super) is_guest: bool,
    pub(super) stop: mpsc::Receiver<()>,
    /// When the node began to give up its vote. It stops afterwards.
    pub(super) leaving: Option<Instant>,
    /// Marks the data directory as the node's own, once the node has asked its neighbors.
    pub(super) instance: Option<Note>,
}

impl Daemon {
    pub(super) fn now(&self) -> Time {
        Time(u64::try_from(self.life.started.elapsed().as_nanos()).unwrap_or(u64::MAX))
    }

    pub(super) fn inspect(&self) -> Inspector<'_> {
        let Daemon {
            protocol,
            network,
            compute,
            sync,
            peers,
            presence,
            names,
            faults,
            throttle,
            reports,
            ..
        } = self;
        let age = self.life.started.elapsed();
        Inspector {
            protocol,
            network,
            compute,
            sync,
            peers,
            presence,
            names,
            faults,
            throttle,
            reports,
            age,
        }
    }
}
