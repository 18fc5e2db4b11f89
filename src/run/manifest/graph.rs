//! The graph of a run on separate hosts: its members' names, and the edges along which they gossip.
//!
//! A node's key says which node of the graph it is ([`Graph::place_of`]). A host draws keys until one fits its name.
//! So each node knows its neighbors by their peer ids alone, and the signed list of founders also settles the names.
//! In a successor with fewer hosts, the hash would give other places. So its graph lists the keys
//! that its hosts have had ([`Graph::keys`]).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Founders, Manifest, ManifestError, require};
use crate::base::id::NodeId;

/// The most bytes of a node's name.
pub const NODE_NAME_LEN_MAX: usize = 64;

/// The lowest rate at which an edge connects its ends. With the rates of a file, that is one
/// exchange in about three hours.
pub const RATE_MIN: f32 = 1e-4;

/// Which founders are neighbors, and how often each edge exchanges.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Graph {
    /// The name of each node.
    pub names: Vec<String>,
    /// The places of each edge's ends in `names`, and its rate relative to an average edge.
    pub edges: Vec<(u8, u8, f32)>,
    /// Where these rates come from.
    pub rates: Rates,
    /// The exchanges that a node begins per round.
    pub exchanges_per_round: f32,
    /// The places that hosts keep from an earlier run, in rising order, each with the host's key.
    /// Any other key stands for the place of its hash.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keys: Vec<(u8, NodeId)>,
}

/// Where the rates of a graph's edges come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Rates {
    /// All edges have the same.
    Uniform,
    /// The graph's file has them. They are exchanges per second, however long a round takes.
    File,
    /// They need the fewest exchanges, after DADAO.
    Optimal,
}

/// What the nodes that are present lack for a start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Vacancies {
    /// The places that no node has.
    pub free: Vec<usize>,
    /// The places that several nodes claim.
    pub contested: Vec<usize>,
}

impl Graph {
    /// The place in [`Graph::names`] for which a node's key stands.
    pub fn place_of(&self, node: &NodeId) -> usize {
        if let Some((place, _)) = self.keys.iter().find(|(_, key)| key == node) {
            return usize::from(*place);
        }
        let hash = blake3::derive_key("rumormill v25 place", &node.0);
        (u64::from_le_bytes(hash.as_chunks().0[0]) % self.names.len().max(1) as u64) as usize
    }

    /// The name for which a node's key stands.
    pub fn name_of(&self, node: &NodeId) -> &str {
        &self.names[self.place_of(node)]
    }

    /// Whether a host of the `earlier` graph is one of this graph, with the same key and name.
    pub fn keeps(&self, earlier: &Graph, node: &NodeId) -> bool {
        let is_listed = self.keys.is_empty() || self.keys.iter().any(|(_, key)| key == node);
        is_listed && self.name_of(node) == earlier.name_of(node)
    }

    /// The neighbors of a place, each with the relative rate of its edge.
    pub fn neighbors(&self, place: usize) -> impl Iterator<Item = (usize, f64)> {
        self.edges.iter().filter_map(move |&(a, b, share)| match [a, b].map(usize::from) {
            [own, other] | [other, own] if own == place => Some((other, share.into())),
            _ => None,
        })
    }

    /// The relative rate of the edge between two nodes, if there is one.
    pub fn share(&self, a: &NodeId, b: &NodeId) -> Option<f64> {
        let other = self.place_of(b);
        self.neighbors(self.place_of(a)).find(|(place, _)| *place == other).map(|(_, share)| share)
    }

    /// The places that have none of these `nodes`, or several.
    pub fn vacancies(&self, nodes: &[NodeId]) -> Vacancies {
        let mut claims = vec![0; self.names.len()];
        for node in nodes {
            claims[self.place_of(node)] += 1;
        }
        let with = |is_meant: fn(usize) -> bool| {
            (0..claims.len()).filter(|place| is_meant(claims[*place])).collect()
        };
        Vacancies { free: with(|count| count == 0), contested: with(|count| count > 1) }
    }

    /// The places that `from` reaches over places that relay. It includes those that do not relay themselves.
    pub fn reached(&self, from: usize, relays: impl Fn(usize) -> bool) -> BTreeSet<usize> {
        let mut reached = BTreeSet::from([from]);
        let mut open = vec![from];
        while let Some(place) = open.pop() {
            for (other, _) in self.neighbors(place) {
                if reached.insert(other) && relays(other) {
                    open.push(other);
                }
            }
        }
        reached
    }
}

impl Manifest {
    pub(super) fn check_graph(&self) -> Result<(), ManifestError> {
        let Some(graph) = &self.graph else { return Ok(()) };
        let nodes = graph.names.len();
        require!(
            self.founders.count() == nodes,
            "graph",
            "has {nodes} names, so founders must be {{ minimum = {nodes} }}"
        );
        let has_len = |name: &&String| (1..=NODE_NAME_LEN_MAX).contains(&name.len());
        require!(
            BTreeSet::from_iter(graph.names.iter().filter(has_len)).len() == nodes,
            "graph",
            "needs different names of 1 to {NODE_NAME_LEN_MAX} bytes for its nodes"
        );
        let keys: BTreeSet<&NodeId> = graph.keys.iter().map(|(_, key)| key).collect();
        require!(
            keys.len() == graph.keys.len()
                && graph.keys.is_sorted_by(|(a, _), (b, _)| a < b)
                && graph.keys.iter().all(|(place, _)| usize::from(*place) < nodes),
            "graph",
            "needs different keys, at rising places below {nodes}"
        );
        if let Founders::Members(members) = &self.founders {
            require!(
                graph.vacancies(members).free.is_empty(),
                "graph",
                "needs one founder for each of its names"
            );
        }
        let is_rate = |rate: f32| rate >= 0.0 && rate.is_finite();
        let mut ends = BTreeSet::new();
        for &(a, b, share) in &graph.edges {
            require!(
                a < b && usize::from(b) < nodes && ends.insert((a, b)) && is_rate(share),
                "graph",
                "has the edge [{a}, {b}, {share}]; each needs two rising places below {nodes} that no other has, and a rate of at least 0"
            );
        }
        require!(
            is_rate(graph.exchanges_per_round) && graph.exchanges_per_round > 0.0,
            "graph",
            "needs a positive exchanges_per_round"
        );
        require!(graph.reached(0, |_| true).len() == nodes, "graph", "must be connected");
        let mut live = graph.clone();
        live.edges.retain(|(_, _, share)| *share >= RATE_MIN);
        let reached = live.reached(0, |_| true);
        let is_cut = |(a, b, _): &&(u8, u8, f32)| {
            reached.contains(&usize::from(*a)) != reached.contains(&usize::from(*b))
        };
        if let Some((a, b, share)) = graph.edges.iter().find(is_cut) {
            let [a, b] = [a, b].map(|place| &graph.names[usize::from(*place)]);
            let problem = format!(
                "needs the edge between {a:?} and {b:?}, but its rate of {share:e} is too low for any \
                 exchange; give it at least {RATE_MIN}"
            );
            return Err(ManifestError { field: "graph", problem });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::keys::Keys;

    fn line() -> Graph {
        Graph {
            names: ["ash", "elm", "oak", "yew"].map(String::from).into(),
            edges: vec![(0, 1, 0.5), (1, 2, 2.0), (2, 3, 0.5)],
            rates: Rates::Optimal,
            exchanges_per_round: 2.0,
            keys: Vec::new(),
        }
    }

    fn nodes_at(graph: &Graph, place: usize) -> impl Iterator<Item = NodeId> {
        (0..).map(|seed| Keys::simulated(seed).id()).filter(move |id| graph.place_of(id) == place)
    }

    #[test]
    fn keys_tell_the_edges_and_the_places_that_are_free_or_contested() {
        let graph = line();
        let [ash, elm, oak] = [0, 1, 2].map(|place| nodes_at(&graph, place).next().unwrap());
        assert_eq!(graph.name_of(&oak), "oak");
        assert_eq!([graph.share(&oak, &elm), graph.share(&ash, &oak)], [Some(2.0), None]);
        let twin = nodes_at(&graph, 2).nth(1).unwrap();
        let vacancies = graph.vacancies(&[ash, elm, oak, twin]);
        assert_eq!(vacancies, Vacancies { free: vec![3], contested: vec![2] });
    }

    #[test]
    fn a_listed_key_keeps_its_place_and_a_graph_without_any_keeps_its_hash() {
        let earlier = line();
        assert!(!serde_json::to_string(&earlier).unwrap().contains("keys"));
        let [ash, oak, yew] = [0, 2, 3].map(|place| nodes_at(&earlier, place).next().unwrap());
        let later = Graph {
            names: ["ash", "oak", "yew"].map(String::from).into(),
            edges: vec![(0, 1, 1.0), (1, 2, 1.0)],
            keys: vec![(1, oak), (2, yew)],
            ..line()
        };
        assert_eq!([later.name_of(&oak), later.name_of(&yew)], ["oak", "yew"]);
        assert_eq!([ash, oak, yew].map(|key| later.keeps(&earlier, &key)), [false, true, true]);
        assert!(earlier.keeps(&earlier, &ash));
    }

    #[test]
    fn a_node_that_does_not_relay_hides_those_behind_it() {
        assert_eq!(line().reached(3, |place| place != 1), BTreeSet::from([1, 2, 3]));
    }

    #[test]
    fn named_founders_must_fill_the_graph() {
        let check = |places: [usize; 4], nth: [usize; 4]| {
            let graph = line();
            let key = |index: usize| nodes_at(&graph, places[index]).nth(nth[index]).unwrap();
            let founders = Founders::Members((0..4).map(key).collect());
            Manifest { graph: Some(graph), founders, ..Manifest::template() }.check()
        };
        assert_eq!(check([2, 0, 1, 3], [0; 4]), Ok(()));
        assert_eq!(check([0, 0, 1, 3], [0, 1, 0, 0]).unwrap_err().field, "graph");
    }

    #[test]
    fn a_graph_that_was_changed_by_hand_is_refused() {
        let check = |change: fn(&mut Graph)| {
            let mut graph = line();
            change(&mut graph);
            Manifest { graph: Some(graph), founders: Founders::Minimum(4), ..Manifest::template() }
                .check()
        };
        assert_eq!(check(|_| {}), Ok(()));
        assert_eq!(check(|graph| graph.edges.push((0, 3, 0.0))), Ok(()));
        let changes: [fn(&mut Graph); 12] = [
            |graph| graph.keys = vec![(4, NodeId([1; 32]))],
            |graph| graph.keys = vec![(0, NodeId([1; 32])), (0, NodeId([2; 32]))],
            |graph| graph.keys = vec![(0, NodeId([1; 32])), (1, NodeId([1; 32]))],
            |graph| graph.edges[1].2 = 0.0,
            |graph| graph.edges[1].2 = 1e-44,
            |graph| graph.names.clear(),
            |graph| graph.names[0] = "oak".into(),
            |graph| graph.edges.truncate(2),
            |graph| graph.edges.push((3, 4, 1.0)),
            |graph| graph.edges.push((0, 1, 1.0)),
            |graph| graph.edges[0].2 = f32::NAN,
            |graph| graph.exchanges_per_round = 0.0,
        ];
        for change in changes {
            assert_eq!(check(change).unwrap_err().field, "graph");
        }
    }
}
