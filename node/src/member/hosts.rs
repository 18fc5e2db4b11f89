//! The hosts of a run's graph: their names, and which ones a data directory has missed.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::Result;
use rumormill::protocol::Protocol;
use rumormill::run::manifest::Graph;

use crate::console::usage;
use crate::daemon::report::members;
use crate::storage::file::newest;
use crate::storage::identity::name_of;

/// The place of the host that the user has named with this `flag`.
pub(crate) fn place_named(graph: &Graph, flag: &str, name: &str) -> Result<usize> {
    graph.names.iter().position(|known| known == name).ok_or_else(|| {
        let names = crate::console::node_names(&graph.names);
        usage(format!("{flag} {name}: the run's graph has no such node; its names are {names}"))
    })
}

/// The places of the hosts that were gone when the node of this data `directory` last ran.
///
/// These have not worked in the last certified heights. But a run gets stuck before it can certify
/// the absence that stops it. So a neighbor is also missing if this node has lost its link.
pub(crate) fn missing_hosts(
    protocol: &Protocol,
    graph: &Graph,
    directory: &Path,
) -> BTreeSet<usize> {
    let mut missing = BTreeSet::new();
    if protocol.certified() == 0 {
        return missing;
    }
    let me = protocol.id();
    let lines = members::kept(&newest(directory)).unwrap_or_default();
    for (origin, host) in protocol.state().roster().ids() {
        let line = lines.iter().find(|line| line.own.node == name_of(host));
        let is_neighbor = graph.share(&me, host).is_some();
        let is_present = match line {
            _ if *host == me => true,
            Some(line) if line.connected => true,
            Some(_) if is_neighbor && !protocol.is_finished() => false,
            _ => protocol.state().has_worked_lately(origin),
        };
        if !is_present {
            missing.insert(graph.place_of(host));
        }
    }
    missing
}
