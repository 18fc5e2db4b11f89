//! A node whose run has a graph: with whom it has links, and what it says if hosts are missing.
//!
//! Until the run starts, a node has links with all that it finds, so that the founders hear of each
//! other. Afterwards, members have links only along the graph's edges. A few other connections
//! [stay](is_kept), for addresses and signs of life.

use std::collections::BTreeSet;

use rumormill::base::id::NodeId;
use rumormill::protocol::Protocol;
use rumormill::run::manifest::{Graph, Vacancies};

use crate::console::node_names;

/// The most connections that a member keeps with other members than its neighbors.
const SPARES_MAX: usize = 8;

/// Whether this node and another one have an edge in the graph of their run.
pub(super) fn has_edge(protocol: &Protocol, node: &NodeId) -> bool {
    let graph = protocol.manifest().graph.as_ref();
    graph.is_some_and(|graph| graph.share(&protocol.id(), node).is_some())
}

/// Whether this node keeps a connection with another one once its run has started. Besides its
/// neighbors, these are the members whose places are near its own, so both ends agree.
pub(super) fn is_kept(protocol: &Protocol, node: &NodeId) -> bool {
    let Some(graph) = &protocol.manifest().graph else { return true };
    let apart = graph.place_of(&protocol.id()).abs_diff(graph.place_of(node));
    may_link(protocol, node) || apart.min(graph.names.len() - apart) <= SPARES_MAX / 2
}

/// Whether frames may pass between this node and another one. A node that is no member has to learn that.
pub(crate) fn may_link(protocol: &Protocol, node: &NodeId) -> bool {
    let is_member = |node: &NodeId| protocol.state().roster().origin(node).is_some();
    protocol.manifest().graph.is_none() || !is_member(node) || has_edge(protocol, node)
}

/// This node's name, if the run has started with another node in its place.
pub(crate) fn taken_name(protocol: &Protocol) -> Option<String> {
    let graph = protocol.manifest().graph.as_ref()?;
    let state = protocol.state();
    let is_left_out = !state.founding()?.founders.contains(&protocol.id());
    is_left_out.then(|| graph.name_of(&protocol.id()).to_owned())
}

fn names(graph: &Graph, places: &[usize]) -> String {
    node_names(places.iter().map(|place| &graph.names[*place]))
}

/// Why a run does not start, unless each of its graph's places has one node.
pub(crate) fn vacancies_text(
    graph: &Graph,
    Vacancies { free, contested }: &Vacancies,
) -> Option<String> {
    let mut parts = Vec::new();
    if !contested.is_empty() {
        parts.push(format!(
            "several nodes were started --as {}: stop all but one, and the others are forgotten within 20 s",
            names(graph, contested)
        ));
    }
    if let Some(first) = free.first() {
        parts.push(format!(
            "the run waits for {}: start each with its name, as in `--as {}` for `rumormill node` or `rumormill join`",
            names(graph, free),
            names(graph, &[*first])
        ));
    }
    (!parts.is_empty()).then(|| parts.join("; "))
}

/// The places to which this node has a path over members that are there. The last one on a path may be missing.
pub(crate) fn reached(
    protocol: &Protocol,
    graph: &Graph,
    is_here: impl Fn(&NodeId) -> bool,
) -> BTreeSet<usize> {
    let relays = present(protocol, graph, is_here);
    graph.reached(graph.place_of(&protocol.id()), |place| relays[place])
}

/// Whether the member of each place is there.
fn present(protocol: &Protocol, graph: &Graph, is_here: impl Fn(&NodeId) -> bool) -> Vec<bool> {
    let mut present = vec![false; graph.names.len()];
    for (_, member) in protocol.state().roster().ids() {
        present[graph.place_of(member)] = *member == protocol.id() || is_here(member);
    }
    present
}

/// Names the missing hosts that cut this node off from others, if there are any.
pub(crate) fn cut_text(protocol: &Protocol, is_here: impl Fn(&NodeId) -> bool) -> Option<String> {
    let graph = protocol.manifest().graph.as_ref()?;
    let relays = present(protocol, graph, &is_here);
    let reached = reached(protocol, graph, &is_here);
    let behind = Vec::from_iter((0..relays.len()).filter(|place| !reached.contains(place)));
    let cuts = |place: &usize| {
        !relays[*place] && graph.neighbors(*place).any(|(other, _)| behind.contains(&other))
    };
    let missing = Vec::from_iter(reached.iter().copied().filter(cuts));
    (protocol.is_started() && !missing.is_empty()).then(|| {
        format!(
            "without {0}, the graph has no path from here to {1}; start {0} again with the same data directory",
            names(graph, &missing),
            names(graph, &behind)
        )
    })
}
