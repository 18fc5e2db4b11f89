//! Faults injected into real nodes: which nodes misbehave, and what they need for it.
//!
//! `local --faulty` gives faults to nodes ([`cast`]). `node` takes its own fault from `run.toml` or over its control
//! socket. A node has a [`Lab`] only if its manifest says `lab = true`. So no other node can be told to misbehave.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::{Context, Result};
use rumormill::base::id::NodeId;
use rumormill::data::Dataset;
use rumormill::fault::value_attack::Crowds;
use rumormill::fault::{Fault, FaultKind};
use rumormill::model::objective::{ModelSpec, Objective, TableModel};
use rumormill::run::manifest::Manifest;
use rumormill_topology::Topology;

use crate::config::prepared::Prepared;

/// One entry of `--faulty`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Role {
    /// The number of nodes, or the index of one.
    pub nodes: Nodes,
    /// What they do.
    pub fault: Fault,
}

/// The nodes of a [`Role`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Nodes {
    /// This number of nodes, chosen from the highest index down.
    Count(usize),
    /// The node with this index.
    At(usize),
}

impl std::str::FromStr for Role {
    type Err = String;
    /// Reads `COUNT:KIND[:FACTOR]` or `@INDEX:KIND[:FACTOR]`.
    fn from_str(text: &str) -> Result<Role, String> {
        let form = || format!("'{text}' is not COUNT:KIND[:FACTOR] or @INDEX:KIND[:FACTOR]");
        let (nodes, fault) = text.split_once(':').ok_or_else(form)?;
        let fault: Fault = fault.parse().map_err(|error| format!("{error}"))?;
        let nodes = match nodes.strip_prefix('@') {
            Some(index) => Nodes::At(index.parse().map_err(|_| form())?),
            None => Nodes::Count(nodes.parse().ok().filter(|&n| n > 0).ok_or_else(form)?),
        };
        Ok(Role { nodes, fault })
    }
}

/// Assigns the faults to the nodes of a graph.
///
/// Nodes that are named by index come first. Counted ones are then chosen from the highest index down. A node is passed
/// over if the honest nodes would not be connected without it.
///
/// # Errors
/// The reason why the roles do not fit the graph, as a message.
pub fn cast(
    roles: &[Role],
    topology: &Topology,
    manifest: &Manifest,
) -> Result<Vec<Option<Fault>>, String> {
    roles.iter().try_for_each(|role| fits(role.fault, manifest))?;
    let nodes = topology.node_count();
    let mut faults: Vec<Option<Fault>> = vec![None; nodes];
    let named = |role: &Role| match role.nodes {
        Nodes::At(index) => Some((index, role.fault)),
        Nodes::Count(_) => None,
    };
    for (index, fault) in roles.iter().filter_map(named) {
        let place = faults.get_mut(index);
        let place = place.ok_or_else(|| {
            format!("--faulty @{index}: there is no such node, the last one is {}", nodes - 1)
        })?;
        if place.replace(fault).is_some() {
            return Err(format!("--faulty @{index} is named twice; a node has one fault"));
        }
    }
    if !is_connected(topology, &faults) {
        return Err(
            "--faulty: the honest nodes are not connected without the faulty ones; choose other \
             nodes or another --family"
                .into(),
        );
    }
    let counted = roles.iter().map(|role| match role.nodes {
        Nodes::Count(count) => (count, role.fault),
        Nodes::At(_) => (0, role.fault),
    });
    let asked = counted.clone().fold(0_usize, |sum, (count, _)| sum.saturating_add(count));
    let free = faults.iter().filter(|fault| fault.is_none()).count();
    if free <= asked {
        return Err(format!(
            "--faulty makes {} of {nodes} nodes faulty; at least one must be honest",
            asked.saturating_add(nodes - free)
        ));
    }
    for (count, fault) in counted {
        for _ in 0..count {
            // A connected graph of two or more nodes has one that can be removed without disconnecting it.
            let free = (0..nodes).rev().find(|&node| {
                let mut tried = faults.clone();
                tried[node].is_none() && {
                    tried[node] = Some(fault);
                    is_connected(topology, &tried)
                }
            });
            let free = free.ok_or(
                "--faulty: each further faulty node would disconnect the honest ones; choose \
                 another --family",
            )?;
            faults[free] = Some(fault);
        }
    }
    let breaking = faults.iter().flatten().filter(|fault| !fault.kind.is_value()).count();
    let tolerated = manifest.faulty_of(nodes);
    if breaking > tolerated {
        return Err(format!(
            "--faulty: {breaking} of {nodes} nodes break the protocol, but {nodes} members \
             tolerate {tolerated} (R ≥ 3f + 1); use at least {} nodes",
            3 * breaking + 1
        ));
    }
    Ok(faults)
}

/// Checks that the method of a run has a fault.
pub(crate) fn fits(fault: Fault, manifest: &Manifest) -> Result<(), String> {
    if fault.kind == FaultKind::LabelFlip && manifest.has_scripts() {
        return Err("label-flip needs labels, which only the script has; let it flip them, or use sign-flip".into());
    }
    if fault.kind == FaultKind::LabelFlip && manifest.is_black_box() {
        return Err("label-flip needs labels, and a black box has none; use sign-flip".into());
    }
    match fault.kind.needs_sparse() && manifest.sparse.is_none() {
        true => Err(format!(
            "the fault {} needs --method sparse, but this run has the method {}",
            fault.kind, manifest.method
        )),
        false => Ok(()),
    }
}

/// Whether there is an honest node, and the honest nodes are connected without the faulty ones.
fn is_connected(topology: &Topology, faults: &[Option<Fault>]) -> bool {
    let honest = faults.iter().filter(|fault| fault.is_none()).count();
    let Some(first) = faults.iter().position(Option::is_none) else { return false };
    let (mut reached, mut todo) = (BTreeSet::from([first]), vec![first]);
    while let Some(node) = todo.pop() {
        for next in topology.neighbors(node) {
            if faults[next].is_none() && reached.insert(next) {
                todo.push(next);
            }
        }
    }
    reached.len() == honest
}

/// What a node of a lab run needs to misbehave.
#[derive(Clone)]
pub struct Lab {
    /// Its fault from the start, if any.
    pub fault: Option<Fault>,
    /// The faulty nodes that it knows. If it is faulty itself, it is one of them.
    pub colluders: Vec<NodeId>,
    /// What the faulty nodes have measured.
    pub crowds: Crowds,
    /// The data, for flipped labels.
    pub dataset: Arc<Dataset>,
    /// The model, for flipped labels.
    pub spec: ModelSpec,
    /// The model on the unchanged data, unless a script has it.
    pub objective: Option<Arc<dyn Objective>>,
}

impl Lab {
    /// What nodes of a prepared run need to misbehave together.
    pub fn new(prepared: &Prepared, colluders: Vec<NodeId>) -> Lab {
        Lab {
            fault: None,
            colluders,
            crowds: Crowds::default(),
            dataset: Arc::clone(&prepared.dataset),
            spec: prepared.spec.clone(),
            objective: prepared.task.objective().ok().cloned(),
        }
    }

    /// The model on data with flipped labels: in training, class `c` is called `C − 1 − c`.
    ///
    /// # Errors
    /// The model does not fit the data.
    pub fn flipped(&self) -> Result<Arc<dyn Objective>> {
        if let Some(flipped) = self.objective.as_ref().and_then(|own| own.with_flipped_labels()) {
            return Ok(flipped);
        }
        let dataset = Arc::new(self.dataset.with_flipped_labels());
        Ok(Arc::new(TableModel::new(&self.spec, dataset).context("cannot flip the labels")?))
    }
}

/// Whether a node with this fault sends frames that are longer than allowed.
pub fn sends_too_much(fault: Option<Fault>) -> bool {
    fault.is_some_and(|fault| matches!(fault.kind, FaultKind::Oversize | FaultKind::Malformed))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rumormill_topology::family::{Family, Parameters, generate};

    fn graph(family: Family, nodes: usize) -> Topology {
        generate(family, nodes, Parameters::default(), 1).unwrap()
    }

    fn faulty(spec: &str, topology: &Topology) -> Result<Vec<usize>, String> {
        let roles: Result<Vec<Role>, String> = spec.split(',').map(str::parse).collect();
        let faults = cast(&roles?, topology, &Manifest::template())?;
        Ok((0..faults.len()).filter(|&node| faults[node].is_some()).collect())
    }

    #[test]
    fn counted_nodes_are_the_highest_that_the_graph_can_spare() {
        assert_eq!(faulty("2:alie,1:silent", &graph(Family::Complete, 7)), Ok(vec![4, 5, 6]));
        assert_eq!(faulty("3:alie", &graph(Family::Ring, 8)), Ok(vec![5, 6, 7]));
        assert_eq!(faulty("1:alie,@2:zero", &graph(Family::Complete, 4)), Ok(vec![2, 3]));
        // A line stays connected without its last node, then without the next one, and so on.
        assert_eq!(faulty("2:alie", &graph(Family::Line, 5)), Ok(vec![3, 4]));
    }

    #[test]
    fn what_cannot_be_is_refused_with_the_reason() {
        let ring = graph(Family::Ring, 8);
        for (spec, says) in [
            ("3", "COUNT:KIND"),
            ("0:alie", "COUNT:KIND"),
            ("1:elie", "known: sign-flip"),
            ("1:alie:x", "factor"),
            ("8:alie", "8 of 8 nodes"),
            ("99999999999999999999:alie", "COUNT:KIND"),
            ("@8:alie", "the last one is 7"),
            ("@3:alie,@3:zero", "named twice"),
            ("@1:alie,@4:zero", "not connected"),
            ("3:silent", "R ≥ 3f + 1"),
        ] {
            let error = faulty(spec, &ring).unwrap_err();
            assert!(error.contains(says), "{spec}: {error}");
        }
    }
}
