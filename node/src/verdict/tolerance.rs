//! The faults of a run, beside what its aggregation rule and its graph tolerate.

use rumormill::data::listed;
use rumormill::run::manifest::Manifest;
use rumormill_topology::Topology;
use rumormill_topology::structure::parts_without;
use serde::Serialize;

use crate::daemon::report::defense::Defense;
use crate::description::roles::{Liars, label};

/// How many nodes are faulty, and how many may be.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Tolerance {
    pub(crate) nodes: usize,
    faulty: usize,
    /// The faulty nodes that break the protocol. The others only send false numbers.
    pub(crate) breaking: usize,
    pub(crate) by_consensus: usize,
    /// The liars that the `defense` tolerates.
    by_rule: usize,
    defense: String,
    /// The names of the fewest nodes that cut the graph. A complete graph has none.
    smallest_cut: Option<Vec<String>>,
    /// The number of groups into which the honest nodes fall without the faulty ones.
    honest_groups: usize,
}

fn breaks_protocol(liars: &Liars, node: usize) -> bool {
    liars.get(&node).is_some_and(|attack| !attack.fault().kind.is_value())
}

fn breaking(liars: &Liars) -> usize {
    liars.keys().filter(|&&node| breaks_protocol(liars, node)).count()
}

/// Whether faults or dead edges can keep an honest node from the end of a run.
pub(crate) fn can_stall(manifest: &Manifest, topology: &Topology, liars: &Liars) -> bool {
    breaking(liars) > manifest.faulty_of(topology.node_count().min(manifest.voters_max()))
        || parts_without(topology, |node| breaks_protocol(liars, node)) > 1
}

impl Tolerance {
    pub(crate) fn new(
        manifest: &Manifest,
        topology: &Topology,
        liars: &Liars,
        smallest_cut: Option<&[usize]>,
    ) -> Tolerance {
        let nodes = topology.node_count();
        let defense = Defense::new(manifest, nodes, nodes);
        Tolerance {
            nodes,
            faulty: liars.len(),
            breaking: breaking(liars),
            by_consensus: defense.votes,
            by_rule: defense.updates,
            defense: defense.by.join(" with "),
            smallest_cut: smallest_cut
                .map(|cut| cut.iter().map(|&node| label(topology, node)).collect()),
            honest_groups: parts_without(topology, |node| liars.contains_key(&node)),
        }
    }

    fn tolerated(&self) -> usize {
        if self.breaking == self.faulty { self.by_consensus } else { self.by_rule }
    }

    pub(crate) fn exceeds_rule(&self) -> bool {
        self.faulty > self.tolerated()
    }

    pub(crate) fn is_cut(&self) -> bool {
        self.honest_groups > 1
    }

    /// A sentence about the number of faulty nodes.
    pub(crate) fn of_rule(&self) -> String {
        let defense = match self.defense.as_str() {
            _ if self.breaking == self.faulty => "consensus",
            "" => "the mean",
            defense => defense,
        };
        format!(
            "{} of {} nodes {} faulty, which {} the {} that {defense} can tolerate.",
            self.faulty,
            self.nodes,
            if self.faulty == 1 { "is" } else { "are" },
            if self.exceeds_rule() { "exceeds" } else { "is within" },
            self.tolerated()
        )
    }

    /// A sentence about their places.
    pub(crate) fn of_graph(&self) -> String {
        let Some(cut) = &self.smallest_cut else {
            return "The graph is complete, so no faulty nodes can cut it.".into();
        };
        let size = cut.len();
        let names = listed(cut.iter().cloned());
        if cut.is_empty() {
            "The graph is cut even without faults, by edges that lose all messages.".into()
        } else if self.is_cut() {
            format!(
                "The faults exceed what this graph tolerates: they cut the honest nodes into {} groups, so they can stall the run by not passing messages on.",
                self.honest_groups
            )
        } else if size <= self.faulty {
            format!(
                "These faults leave the graph connected, but at its weakest place it tolerates only {}: faults at {names} would cut it.",
                size - 1
            )
        } else {
            format!("The graph tolerates that: it takes {size} faulty nodes to cut it ({names}).")
        }
    }

    /// Warns before a run whose faults exceed a limit.
    pub(crate) fn warn(&self) {
        if self.exceeds_rule() {
            say!("warning: {}", self.of_rule());
        }
        if self.is_cut() {
            say!("warning: {}", self.of_graph());
        }
    }
}
