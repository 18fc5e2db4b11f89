//! `--faulty`: which nodes of a graph misbehave, and how.

use std::collections::BTreeMap;
use std::str::FromStr;

use rumormill::data::listed;
use rumormill::fault::{Fault, FaultKind};
use rumormill_topology::Topology;
use rumormill_topology::structure::parts_without;

/// What a faulty node does.
#[derive(Clone, Debug, PartialEq, derive_more::Display)]
pub enum Attack {
    /// A fault that this program has.
    BuiltIn(Fault),
    /// The path of a Python file with a user's attack.
    Python(String),
}

impl Attack {
    /// The fault with which a node is set up. A user's attack replaces the lie of `mimic`, which
    /// also needs only the honest members' numbers.
    pub fn fault(&self) -> Fault {
        match self {
            Attack::BuiltIn(fault) => *fault,
            Attack::Python(_) => Fault { kind: FaultKind::Mimic, factor: None },
        }
    }
}

impl FromStr for Attack {
    type Err = String;

    fn from_str(text: &str) -> Result<Attack, String> {
        if text.ends_with(".py") {
            return Ok(Attack::Python(text.into()));
        }
        text.parse().map(Attack::BuiltIn).map_err(|error| format!("{error}"))
    }
}

/// The attack of each faulty node, by its index in the graph.
pub type Liars = BTreeMap<usize, Attack>;

/// One entry of `--faulty`.
#[derive(Clone, Debug, PartialEq)]
pub struct Role {
    /// The nodes that have it.
    pub nodes: Nodes,
    /// What they do.
    pub attack: Attack,
}

/// The nodes of a [`Role`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Nodes {
    /// This number of nodes, chosen from the highest index down.
    Count(usize),
    /// The node with this index or name.
    At(String),
}

impl Nodes {
    pub(crate) fn name(&self) -> Option<&str> {
        match self {
            Nodes::Count(_) => None,
            Nodes::At(name) => Some(name),
        }
    }
}

impl FromStr for Role {
    type Err = String;

    /// Reads `COUNT:KIND[:FACTOR]` or `@NODE:KIND[:FACTOR]`.
    fn from_str(text: &str) -> Result<Role, String> {
        let form = || format!("'{text}' is not COUNT:KIND[:FACTOR] or @NODE:KIND[:FACTOR]");
        // A name can have colons, as in `host:4001`.
        let mut splits = text.match_indices(':').map(|(at, _)| (&text[..at], &text[at + 1..]));
        let fitting = splits.find(|(_, attack)| attack.parse::<Attack>().is_ok());
        let (nodes, attack) = fitting.or(text.split_once(':')).ok_or_else(form)?;
        let attack = attack.parse()?;
        let nodes = match nodes.strip_prefix('@') {
            Some(name) => Nodes::At(name.into()),
            None => Nodes::Count(nodes.parse().ok().filter(|&n| n > 0).ok_or_else(form)?),
        };
        Ok(Role { nodes, attack })
    }
}

/// Up to this number of liars, each is named in a line.
pub(crate) const NAMED_MAX: usize = 4;

/// The prefixes that mark a number after `@` as a name or as an index.
const AS_NAME: &str = "name=";
const AS_INDEX: &str = "index=";

/// The nodes for which a file shows this text: the one with this name, or else those with this label.
fn shown_as(topology: &Topology, text: &str) -> Vec<usize> {
    let nodes = || 0..topology.node_count();
    match nodes().find(|&node| topology.name(node) == text) {
        Some(node) => vec![node],
        None => nodes().filter(|&node| topology.label(node) == Some(text)).collect(),
    }
}

fn index_in(topology: &Topology, text: &str) -> Option<usize> {
    text.parse().ok().filter(|index| *index < topology.node_count())
}

/// The node that the `text` after the `@` of a flag means.
fn find(topology: &Topology, flag: &str, text: &str) -> Result<usize, String> {
    let mut found = shown_as(topology, text);
    if let Some(index) = index_in(topology, text) {
        if found.is_empty() || found == [index] {
            return Ok(index);
        }
        return Err(format!(
            "{flag} @{text} is ambiguous; write @{AS_NAME}{text} for the node that the graph calls {text}, or \
             @{AS_INDEX}{text} for the one at that index, which is named {}",
            topology.name(index)
        ));
    }
    if found.is_empty() {
        if let Some(name) = text.strip_prefix(AS_NAME) {
            found = shown_as(topology, name);
        } else if let Some(index) = text.strip_prefix(AS_INDEX) {
            found.extend(index_in(topology, index));
        }
    }
    match found[..] {
        [node] => Ok(node),
        [] => Err(format!(
            "{flag} @{text}: there is no such node; the names are {}, and of the indices the last one is {}",
            listed(topology.names().into_iter().map(String::from)),
            topology.node_count() - 1
        )),
        _ => Err(format!(
            "{flag} @{text}: several nodes have this label; take one of {}",
            listed(found.iter().map(|&node| format!("@{}", reference(topology, node))))
        )),
    }
}

/// The different nodes that the `texts` after the `@` of a flag mean.
///
/// # Errors
/// A node is not there or is named twice, or a number is the name of one node and the index of
/// another.
pub(crate) fn find_all(
    topology: &Topology,
    flag: &str,
    texts: &[&str],
) -> Result<Vec<usize>, String> {
    let mut nodes = Vec::new();
    for text in texts {
        let node = find(topology, flag, text)?;
        if nodes.contains(&node) {
            return Err(format!("{flag} @{text} is named twice; a node has one fault"));
        }
        nodes.push(node);
    }
    Ok(nodes)
}

/// Assigns the roles to the nodes of a graph.
///
/// Named nodes come first. Counted ones are then chosen from the highest index down, among those
/// that do not separate honest nodes.
///
/// # Errors
/// The reason why the roles do not fit the graph, as a message.
pub fn cast(roles: &[Role], topology: &Topology) -> Result<Liars, String> {
    let mut named = Vec::new();
    let mut counted = Vec::new();
    for role in roles {
        match &role.nodes {
            Nodes::Count(count) => counted.push((*count, &role.attack)),
            Nodes::At(name) => named.push((name.as_str(), role.attack.clone())),
        }
    }
    let (names, attacks): (Vec<&str>, Vec<Attack>) = named.into_iter().unzip();
    let mut liars =
        Liars::from_iter(find_all(topology, "--faulty", &names)?.into_iter().zip(attacks));
    let nodes = topology.node_count();
    let asked = counted.iter().fold(liars.len(), |sum, (count, _)| sum.saturating_add(*count));
    if asked >= nodes {
        return Err(format!(
            "--faulty makes {asked} of {nodes} nodes faulty; at least one must be honest"
        ));
    }
    for (count, attack) in counted {
        for _ in 0..count {
            liars.insert(spare_node(topology, &liars), attack.clone());
        }
    }
    Ok(liars)
}

/// The honest node with the highest index that separates no others.
fn spare_node(topology: &Topology, liars: &Liars) -> usize {
    let parts = parts_without(topology, |node| liars.contains_key(&node));
    let is_spare = |&spare: &usize| {
        !liars.contains_key(&spare)
            && parts_without(topology, |node| node == spare || liars.contains_key(&node)) <= parts
    };
    (0..topology.node_count()).rev().find(is_spare).expect("a spanning tree has a leaf")
}

/// What a sentence calls a node. A bare number would be taken for a count.
pub(crate) fn label(topology: &Topology, node: usize) -> String {
    graph_label(topology.name(node))
}

/// What a sentence calls the node with this name in a graph.
pub(crate) fn graph_label(name: &str) -> String {
    match name {
        number if number.parse::<f64>().is_ok() => format!("node {number}"),
        name => name.into(),
    }
}

/// What follows the `@` that means a node.
fn reference(topology: &Topology, node: usize) -> String {
    match topology.name(node) {
        name if name.contains(',') => format!("{AS_INDEX}{node}"),
        name if name.parse::<usize>().is_ok_and(|index| index != node) => {
            format!("{AS_NAME}{name}")
        }
        name => name.into(),
    }
}

/// The liars in the form of `--faulty`, with the graph's names.
pub(crate) fn spelled(topology: &Topology, liars: &Liars) -> String {
    let role = |(&node, attack)| format!("@{}:{attack}", reference(topology, node));
    Vec::from_iter(liars.iter().map(role)).join(",")
}

/// The same for a line that people read. Many liars are only counted.
pub(crate) fn briefly(topology: &Topology, liars: &Liars) -> String {
    if liars.len() <= NAMED_MAX {
        return spelled(topology, liars);
    }
    let mut counts = BTreeMap::<String, usize>::new();
    for attack in liars.values() {
        *counts.entry(attack.to_string()).or_default() += 1;
    }
    Vec::from_iter(counts.iter().map(|(attack, count)| format!("{count}:{attack}"))).join(",")
}

#[cfg(test)]
mod tests {
    use rumormill_topology::family::{Family, Parameters, generate};
    use rumormill_topology::format::parse;

    use super::*;

    fn graph(family: Family, nodes: usize) -> Topology {
        generate(family, nodes, Parameters::default(), 1).unwrap()
    }

    fn faulty(spec: &str, topology: &Topology) -> Result<Vec<usize>, String> {
        let read = |spec: &str| {
            let roles: Result<Vec<Role>, String> = spec.split(',').map(str::parse).collect();
            cast(&roles?, topology)
        };
        let liars = read(spec)?;
        assert_eq!(read(&spelled(topology, &liars)).as_ref(), Ok(&liars));
        Ok(liars.into_keys().collect())
    }

    #[test]
    fn counted_nodes_are_the_highest_that_the_graph_can_spare() {
        assert_eq!(faulty("2:alie,1:silent", &graph(Family::Complete, 7)), Ok(vec![4, 5, 6]));
        assert_eq!(faulty("3:alie", &graph(Family::Ring, 8)), Ok(vec![5, 6, 7]));
        assert_eq!(faulty("1:alie,@2:zero", &graph(Family::Complete, 4)), Ok(vec![2, 3]));
        assert_eq!(faulty("1:alie,@2:zero", &graph(Family::Ring, 8)), Ok(vec![2, 3]));
        assert_eq!(faulty("2:alie", &graph(Family::Line, 5)), Ok(vec![3, 4]));
    }

    #[test]
    fn nodes_are_found_by_name_or_index_and_may_cut_the_graph() {
        let line = parse("a host:4001\nhost:4001 0\n0 17\n17 zero", None).unwrap().topology;
        assert_eq!(faulty("@host:4001:foe:2", &line), Ok(vec![1]));
        assert_eq!(faulty("@a:zero,@17:own.py,@zero:zero", &line), Ok(vec![0, 3, 4]));
        assert_eq!(faulty("@2:silent,1:zero", &line), Ok(vec![2, 4]));
    }

    #[test]
    fn a_node_is_found_by_what_its_file_shows_unless_that_is_another_nodes_index() {
        let from_one = parse("1 2\n2 3\n3 4\n4 5", None).unwrap().topology;
        let refusal = faulty("@3:zero", &from_one).unwrap_err();
        assert!(refusal.contains("@name=3") && refusal.contains("@index=3"), "{refusal}");
        assert_eq!(faulty("@name=3:zero", &from_one), Ok(vec![2]));
        assert_eq!(faulty("@index=3:zero", &from_one), Ok(vec![3]));
        assert_eq!(faulty("@name=4:zero,@5:zero", &from_one), Ok(vec![3, 4]));
        assert!(faulty("@index=5:zero", &from_one).unwrap_err().contains("no such node"));
        let dot = "graph { a [label=hub]; b [label=leaf]; c [label=leaf]; b -- a -- c }";
        let labelled = parse(dot, None).unwrap().topology;
        assert_eq!(faulty("@hub:zero", &labelled), Ok(vec![0]));
        assert!(faulty("@leaf:zero", &labelled).unwrap_err().contains("take one of @b, @c"));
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
            ("@b:alie", "the names are 0, 1"),
            ("@3:alie,@3:zero", "named twice"),
        ] {
            let error = faulty(spec, &ring).unwrap_err();
            assert!(error.contains(says), "{spec}: {error}");
        }
    }
}
