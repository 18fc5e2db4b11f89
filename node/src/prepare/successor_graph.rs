//! The graph of a successor: that of its predecessor, without the hosts that are left out.

use std::collections::BTreeSet;

use anyhow::Result;
use rumormill::base::id::NodeId;
use rumormill::data::listed;
use rumormill::run::manifest::{Founders, Graph, Manifest, MethodKind, RATE_MIN, Rates};
use rumormill_topology::rate::RateScheme;
use rumormill_topology::{Attributes, TopologyBuilder};

use crate::console::inline;
use crate::description::{Predecessor, graph};

/// The successor's graph. There is none for a single host, so that others can join it.
pub(super) fn graph(predecessor: &Predecessor) -> Result<Option<Graph>> {
    let Predecessor { file, left_out, members, .. } = predecessor;
    let Some(old) = &file.run.graph else { return Ok(None) };
    if old.names.len() - left_out.len() < 2 {
        return Ok(None);
    }
    let mut new = old.clone();
    if !left_out.is_empty() {
        new = without(old, left_out, file.run.method == MethodKind::Spsa)?;
    } else if predecessor.keeps_key() && (old.keys.is_empty() || predecessor.height == 0) {
        // The old graph has each host's place. Otherwise, a host may have joined with a new key.
        return Ok(Some(new));
    }
    new.keys = places_of(members, old, &new);
    Ok(Some(new))
}

/// The keys of these `hosts`, each at the place where the `new` graph has its `old` name.
fn places_of(hosts: &[NodeId], old: &Graph, new: &Graph) -> Vec<(u8, NodeId)> {
    let mut keys = Vec::new();
    for (place, name) in new.names.iter().enumerate() {
        if let Some(key) = hosts.iter().find(|key| old.name_of(key) == name) {
            keys.push((place as u8, *key));
        }
    }
    keys
}

/// A connected graph of the places that are not `left_out`, with rates that suit it.
fn without(old: &Graph, left_out: &BTreeSet<usize>, is_spsa: bool) -> Result<Graph> {
    let kept: Vec<usize> = (0..old.names.len()).filter(|place| !left_out.contains(place)).collect();
    let new_place = |place: u8| kept.binary_search(&usize::from(place));
    let mut builder = TopologyBuilder::numbered(kept.len())?;
    for (a, b, rate) in connected_edges(old, left_out) {
        if let (Ok(a), Ok(b)) = (new_place(a), new_place(b)) {
            let rate = (old.rates == Rates::File).then_some(f64::from(rate));
            builder.add_edge(a, b, Attributes { rate, ..Attributes::default() })?;
        }
    }
    let rates = match old.rates {
        Rates::Uniform => RateScheme::Uniform,
        Rates::File => RateScheme::File,
        Rates::Optimal => RateScheme::Optimal,
    };
    let (topology, _) = builder.finish()?;
    let names = kept.iter().map(|place| old.names[*place].clone()).collect();
    Ok(Graph { names, ..graph::Graph::new(topology, rates)?.for_hosts(is_spsa) })
}

/// The edges between the places that are not `left_out`. Where these would fall apart, former
/// neighbors of the missing ones get a new edge, with the mean rate of the old edges.
fn connected_edges(old: &Graph, left_out: &BTreeSet<usize>) -> Vec<(u8, u8, f32)> {
    let is_out = |place: usize| left_out.contains(&place);
    let mut rest = old.clone();
    rest.edges.retain(|(_, _, rate)| *rate >= RATE_MIN);
    let rates: f32 = rest.edges.iter().map(|(_, _, rate)| rate).sum();
    let mean_rate = rates / rest.edges.len() as f32;
    rest.edges.retain(|(a, b, _)| !is_out(usize::from(*a)) && !is_out(usize::from(*b)));
    for missing in left_out {
        // Missing hosts that are neighbors leave one gap.
        let around = old.reached(*missing, is_out);
        let around: Vec<usize> = around.difference(left_out).copied().collect();
        for &[a, b] in around.array_windows() {
            if !rest.reached(a, |_| true).contains(&b) {
                rest.edges.push((a as u8, b as u8, mean_rate));
            }
        }
    }
    rest.edges
}

/// Says which hosts of the `old` graph the `successor` has, and which edges are new.
pub(super) fn tell_changes(old: &Graph, successor: &Manifest) {
    let Some(new) = &successor.graph else {
        return say!(
            "only one host of the graph is left, so the new run has no graph, and others can join it with a ticket"
        );
    };
    let missing = old.names.iter().filter(|name| !new.names.contains(name));
    let missing: Vec<String> = missing.map(|name| inline(name)).collect();
    let hosts: Vec<String> = new.names.iter().map(|name| inline(name)).collect();
    let hosts = hosts.join(", ");
    match successor.founders {
        Founders::Members(_) => say!("the new run keeps the graph, with these hosts: {hosts}"),
        Founders::Minimum(_) => {
            say!("the new run keeps the graph, and starts when these hosts are there: {hosts}");
        }
    }
    if !missing.is_empty() {
        say!("these hosts are left out, and cannot join it later: {}", missing.join(", "));
    }
    let old_edges = edge_names(old);
    let added = edge_names(new).into_iter().filter(|edge| !old_edges.contains(edge));
    let added = listed(added);
    if !added.is_empty() {
        say!("without them, the graph would fall apart, so it gets new edges: {added}");
    }
}

fn edge_names(graph: &Graph) -> BTreeSet<String> {
    let name = |place: &u8| inline(&graph.names[usize::from(*place)]);
    graph.edges.iter().map(|(a, b, _)| format!("{} -- {}", name(a), name(b))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The graph with these edges between the nodes `a` to `e`, without some places.
    fn rest(edges: &[(u8, u8, f32)], rates: Rates, left_out: &[usize]) -> Graph {
        let old = Graph {
            names: ["a", "b", "c", "d", "e"].map(String::from).into(),
            edges: edges.to_vec(),
            rates,
            exchanges_per_round: 2.0,
            keys: Vec::new(),
        };
        without(&old, &left_out.iter().copied().collect(), true).unwrap()
    }

    #[test]
    fn former_neighbors_are_joined_only_where_the_graph_would_fall_apart() {
        let line = [(0, 1, 1.0), (1, 2, 1.0), (2, 3, 1.0), (3, 4, 1.0)];
        let ring = [&line[..], &[(0, 4, 1.0)]].concat();
        let star = [(0, 1, 1.0), (0, 2, 1.0), (0, 3, 1.0), (0, 4, 1.0)];
        for (edges, left_out, expected) in [
            (&ring[..], &[1][..], &["a -- e", "c -- d", "d -- e"][..]),
            (&line, &[1], &["a -- c", "c -- d", "d -- e"]),
            (&line, &[1, 2], &["a -- d", "d -- e"]),
            (&line, &[0, 2, 4], &["b -- d"]),
            (&star, &[0], &["b -- c", "c -- d", "d -- e"]),
        ] {
            for rates in [Rates::Uniform, Rates::File, Rates::Optimal] {
                let names: Vec<String> =
                    edge_names(&rest(edges, rates, left_out)).into_iter().collect();
                assert_eq!(names, expected, "{rates:?}");
            }
        }
    }

    #[test]
    fn edges_keep_the_rates_of_their_file_and_a_new_one_gets_their_mean() {
        let line = [(0, 1, 1.0), (1, 2, 3.0), (2, 3, 4.0), (3, 4, 8.0), (0, 4, 0.0)];
        assert_eq!(rest(&line, Rates::File, &[1]).edges, [(0, 1, 4.0), (1, 2, 4.0), (2, 3, 8.0)]);
    }
}
