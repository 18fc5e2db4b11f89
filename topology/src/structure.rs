//! The shape of a graph: components, bridges, articulation points, distances, connectivity.
//!
//! All searches keep their own stacks, so a line of 100,000 nodes does not overflow the stack. Two computations take
//! long on large graphs. Their work is limited. If the limit is reached, the result is given as [`Bounds`].

use std::collections::{BTreeMap, VecDeque};

use petgraph::algo;
use petgraph::graph::NodeIndex;
use petgraph::visit::EdgeRef;

use crate::graph::Topology;

/// A number that is known exactly, or that is known to lie between two others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bounds {
    /// The number is at least this.
    pub lower: usize,
    /// The number is at most this.
    pub upper: usize,
}

impl Bounds {
    fn exactly(value: usize) -> Self {
        Self { lower: value, upper: value }
    }

    /// The number, if it is known exactly.
    pub fn exact(self) -> Option<usize> {
        (self.lower == self.upper).then_some(self.lower)
    }
}

/// Number of connected components.
pub fn components(topology: &Topology) -> usize {
    algo::connected_components(topology.as_petgraph())
}

/// The edges that disconnect their ends if they fail, as indices into [`Topology::edges`], in ascending order.
pub fn bridges(topology: &Topology) -> Vec<usize> {
    let graph = topology.as_petgraph();
    let mut bridges: Vec<usize> = algo::bridges(graph).map(|edge| edge.id().index()).collect();
    bridges.sort_unstable();
    bridges
}

/// The nodes that disconnect some of their neighbors if they fail, in ascending order.
pub fn articulation_points(topology: &Topology) -> Vec<usize> {
    let graph = topology.as_petgraph().map(|_, _| (), |_, _| ());
    let points = algo::articulation_points::articulation_points(&graph);
    let mut points: Vec<usize> = points.into_iter().map(NodeIndex::index).collect();
    points.sort_unstable();
    points
}

/// Number of nodes with each degree.
pub fn degree_counts(topology: &Topology) -> BTreeMap<usize, usize> {
    let mut counts = BTreeMap::new();
    for list in topology.adjacency() {
        *counts.entry(list.len()).or_insert(0) += 1;
    }
    counts
}

/// Number of steps from a node to every node. `None` if a node cannot be reached.
pub fn distances(topology: &Topology, from: usize) -> Vec<Option<usize>> {
    search(&topology.adjacency(), from)
}

fn search(lists: &[Vec<(usize, usize)>], from: usize) -> Vec<Option<usize>> {
    let mut distances = vec![None; lists.len()];
    distances[from] = Some(0);
    let mut queue = VecDeque::from([(from, 0)]);
    while let Some((node, distance)) = queue.pop_front() {
        for &(neighbor, _) in &lists[node] {
            if distances[neighbor].is_none() {
                distances[neighbor] = Some(distance + 1);
                queue.push_back((neighbor, distance + 1));
            }
        }
    }
    distances
}

/// The largest distance between two nodes. `None` if the graph is not connected.
///
/// Searches from the nodes farthest from a central node inward (Crescenzi et al. 2013, "iFUB"). Most graphs need a few
/// searches. The worst graphs need one search per node. After [`DIAMETER_WORK_MAX`] visited edges, the result is only
/// bounds.
pub fn diameter(topology: &Topology) -> Option<Bounds> {
    let lists = topology.adjacency();
    let farthest = |distances: &[Option<usize>]| {
        distances.iter().enumerate().map(|(i, d)| (*d, i)).max().unwrap_or_default()
    };
    let first = search(&lists, 0);
    if first.contains(&None) {
        return None;
    }
    // A node that is farthest from node 0 is one end of a long path. The middle of the path is central.
    let (_, start) = farthest(&first);
    let from_start = search(&lists, start);
    let (length, end) = farthest(&from_start);
    let mut lower = length.unwrap_or(0);
    let from_end = search(&lists, end);
    let middle = (0..lists.len())
        .filter(|&i| from_start[i].zip(from_end[i]).is_some_and(|(a, b)| a + b == lower))
        .min_by_key(|&i| from_start[i].map_or(0, |d| d.abs_diff(lower / 2)))
        .unwrap_or(0);

    let from_middle = search(&lists, middle);
    let mut fringe: Vec<_> =
        from_middle.iter().enumerate().map(|(i, d)| (d.unwrap_or(0), i)).collect();
    fringe.sort_unstable_by(|one, other| other.cmp(one));
    let mut work = 0;
    for nodes in fringe.chunks(64) {
        // All remaining nodes are at most `level` steps from the middle, so two of them are at most twice as far apart.
        let (level, _) = nodes[0];
        if lower >= 2 * level {
            return Some(Bounds::exactly(lower));
        }
        if work > DIAMETER_WORK_MAX {
            return Some(Bounds { lower, upper: 2 * level });
        }
        let sources = nodes.iter().map(|&(_, node)| node);
        lower = lower.max(largest_distance(&lists, sources, &mut work));
    }
    Some(Bounds::exactly(lower))
}

/// The largest distance from any of up to 64 nodes of a connected graph. All are searched together: bit `s` of a node's
/// word means that source `s` has reached the node.
fn largest_distance(
    lists: &[Vec<(usize, usize)>],
    sources: impl Iterator<Item = usize>,
    work: &mut usize,
) -> usize {
    let mut reached = vec![0u64; lists.len()];
    let mut arriving = vec![0u64; lists.len()];
    let mut front = Vec::new();
    for (bit, source) in sources.enumerate() {
        reached[source] |= 1 << bit;
        front.push((source, 1 << bit));
    }
    let mut steps = 0;
    loop {
        let mut touched = Vec::new();
        for &(node, bits) in &front {
            *work += lists[node].len();
            for &(neighbor, _) in &lists[node] {
                let new = bits & !reached[neighbor];
                if new != 0 && arriving[neighbor] == 0 {
                    touched.push(neighbor);
                }
                arriving[neighbor] |= new;
            }
        }
        if touched.is_empty() {
            return steps;
        }
        steps += 1;
        front.clear();
        for node in touched {
            let bits = std::mem::take(&mut arriving[node]);
            reached[node] |= bits;
            front.push((node, bits));
        }
    }
}

/// Maximum number of edges that [`diameter`] visits before it gives bounds: a few seconds.
pub const DIAMETER_WORK_MAX: usize = 1_000_000_000;

/// The smallest number of nodes that disconnect the others if they fail, or that leave a single node. It is 0 if the
/// graph is not connected.
///
/// Even's algorithm in the form of Esfahanian and Hakimi (1984). It counts disjoint paths from a node of smallest
/// degree to every node that is not its neighbor, and between its neighbors. After [`CONNECTIVITY_WORK_MAX`] visited
/// edges, the result is only bounds.
pub fn vertex_connectivity(topology: &Topology) -> Bounds {
    let lists = topology.adjacency();
    let n = lists.len();
    let Some((least, center)) = lists.iter().enumerate().map(|(i, list)| (list.len(), i)).min()
    else {
        return Bounds::exactly(0);
    };
    if least == n - 1 {
        return Bounds::exactly(n - 1);
    }
    if !topology.is_connected() {
        return Bounds::exactly(0);
    }
    if !articulation_points(topology).is_empty() {
        return Bounds::exactly(1);
    }
    let mut flow = DisjointPaths::new(&lists);
    let mut upper = least;
    for (from, to) in separable_pairs(&lists, center) {
        // Without articulation points, the connectivity is at least 2.
        if upper == 2 {
            break;
        }
        if flow.work > CONNECTIVITY_WORK_MAX {
            return Bounds { lower: 2, upper };
        }
        upper = flow.count(from, to, upper);
    }
    Bounds::exactly(upper)
}

/// Pairs of nodes, of which a smallest vertex cut separates at least one. `center` has the
/// smallest degree.
fn separable_pairs(
    lists: &[Vec<(usize, usize)>],
    center: usize,
) -> impl Iterator<Item = (usize, usize)> {
    let around = &lists[center];
    let others = (0..lists.len()).filter(move |&i| i != center).map(move |i| (center, i));
    let neighbors = around
        .iter()
        .enumerate()
        .flat_map(move |(index, &(a, _))| around[index + 1..].iter().map(move |&(b, _)| (a, b)));
    others
        .chain(neighbors)
        .filter(|&(a, b)| lists[a].binary_search_by_key(&b, |&(i, _)| i).is_err())
}

/// A smallest set of nodes without which the others are disconnected. A complete graph has none.
/// An edge that loses all messages joins nothing, so the set can be empty.
///
/// After [`CONNECTIVITY_WORK_MAX`] visited edges, it is the smallest one found so far.
pub fn smallest_cut(topology: &Topology) -> Option<Vec<usize>> {
    if parts_without(topology, |_| false) > 1 {
        return Some(Vec::new());
    }
    let mut lists = topology.adjacency();
    for list in &mut lists {
        list.retain(|&(_, edge)| !topology.edges()[edge].is_dead());
    }
    let center = (0..lists.len()).min_by_key(|&i| lists[i].len())?;
    if lists[center].len() == lists.len() - 1 {
        return None;
    }
    let mut cut = Vec::from_iter(lists[center].iter().map(|&(neighbor, _)| neighbor));
    let mut flow = DisjointPaths::new(&lists);
    for (from, to) in separable_pairs(&lists, center) {
        if cut.len() <= 1 || flow.work > CONNECTIVITY_WORK_MAX {
            break;
        }
        if flow.count(from, to, cut.len()) < cut.len() {
            cut = flow.frontier();
        }
    }
    Some(cut)
}

/// The number of parts into which the graph falls without some nodes. An edge that loses all
/// messages joins nothing.
pub fn parts_without(topology: &Topology, is_removed: impl Fn(usize) -> bool) -> usize {
    let mut parts = petgraph::unionfind::UnionFind::new(topology.node_count());
    let mut count = (0..topology.node_count()).filter(|&node| !is_removed(node)).count();
    for edge in topology.edges() {
        let joins = !is_removed(edge.a) && !is_removed(edge.b) && !edge.is_dead();
        if joins && parts.union(edge.a, edge.b) {
            count -= 1;
        }
    }
    count
}

/// Maximum number of edges that [`vertex_connectivity`] visits before it gives bounds: some seconds.
pub const CONNECTIVITY_WORK_MAX: usize = 500_000_000;

/// Counts paths between two nodes that share no other node. It is a unit flow in a graph where each node is split into
/// an entry and an exit, with an arc between them.
struct DisjointPaths<'a> {
    lists: &'a [Vec<(usize, usize)>],
    /// The nodes before and after each node on its path.
    before: Vec<Option<usize>>,
    after: Vec<Option<usize>>,
    /// The last search that visited each node's entry or exit, and the node from which it came.
    seen_entry: Vec<(usize, usize)>,
    seen_exit: Vec<(usize, usize)>,
    searches: usize,
    work: usize,
}

impl<'a> DisjointPaths<'a> {
    fn new(lists: &'a [Vec<(usize, usize)>]) -> Self {
        let n = lists.len();
        Self {
            lists,
            before: vec![None; n],
            after: vec![None; n],
            seen_entry: vec![(0, 0); n],
            seen_exit: vec![(0, 0); n],
            searches: 0,
            work: 0,
        }
    }

    /// Number of such paths, counted up to `enough`.
    fn count(&mut self, from: usize, to: usize, enough: usize) -> usize {
        self.before.fill(None);
        self.after.fill(None);
        self.work += self.lists.len();
        (0..enough).find(|_| !self.augment(from, to)).unwrap_or(enough)
    }

    /// The nodes at which the last search got stuck. If it has failed, they are a smallest cut.
    fn frontier(&self) -> Vec<usize> {
        let is_passed = |node: usize| self.seen_exit[node].0 == self.searches;
        let borders = |node: usize| self.lists[node].iter().any(|&(other, _)| is_passed(other));
        (0..self.lists.len()).filter(|&node| !is_passed(node) && borders(node)).collect()
    }

    /// Finds one more path through entries and exits, and reroutes the paths that it crosses.
    fn augment(&mut self, from: usize, to: usize) -> bool {
        self.searches += 1;
        let search = self.searches;
        self.seen_exit[from] = (search, from);
        // Each item is a node and whether the search is at the node's exit.
        let mut queue = VecDeque::from([(from, true)]);
        while let Some((node, at_exit)) = queue.pop_front() {
            if at_exit {
                self.work += self.lists[node].len();
                for &(neighbor, _) in &self.lists[node] {
                    if neighbor == to && self.after[node] != Some(to) {
                        self.shift(from, node, to);
                        return true;
                    }
                    let is_open = neighbor != from && neighbor != to;
                    let is_used = self.after[node] == Some(neighbor);
                    if is_open && !is_used && self.seen_entry[neighbor].0 != search {
                        self.seen_entry[neighbor] = (search, node);
                        queue.push_back((neighbor, false));
                    }
                }
                // Back along the inner arc of a node that a path uses.
                if self.before[node].is_some() && node != from && self.seen_entry[node].0 != search
                {
                    self.seen_entry[node] = (search, node);
                    queue.push_back((node, false));
                }
                continue;
            }
            match self.before[node] {
                None => {
                    if self.seen_exit[node].0 != search {
                        self.seen_exit[node] = (search, node);
                        queue.push_back((node, true));
                    }
                }
                // Back along the arc through which a path enters the node.
                Some(previous) if previous != from && self.seen_exit[previous].0 != search => {
                    self.seen_exit[previous] = (search, node);
                    queue.push_back((previous, true));
                }
                Some(_) => {}
            }
        }
        false
    }

    /// Follows the search back from `last` and turns its steps into paths.
    fn shift(&mut self, from: usize, last: usize, to: usize) {
        let mut steps = Vec::new();
        let (mut node, mut at_exit) = (last, true);
        while node != from || !at_exit {
            let came = if at_exit { self.seen_exit[node].1 } else { self.seen_entry[node].1 };
            steps.push((came, node, at_exit));
            // An exit is reached from its own entry or from the entry of the next node. An entry is reached from its
            // own exit or from a neighbor's exit.
            (node, at_exit) = (came, !at_exit);
        }
        // First the arcs that are given up, so that they do not clear the new ones.
        for &(came, node, at_exit) in &steps {
            if at_exit && came != node {
                (self.after[node], self.before[came]) = (None, None);
            }
        }
        for &(came, node, at_exit) in &steps {
            if !at_exit && came != node {
                self.before[node] = Some(came);
                if came != from {
                    self.after[came] = Some(node);
                }
            }
        }
        if last != from {
            self.after[last] = Some(to);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::family::{Family, Parameters, generate};

    fn graph(family: Family, nodes: usize) -> Topology {
        generate(family, nodes, Parameters::default(), 2).unwrap()
    }

    #[test]
    fn a_smallest_cut_disconnects_the_graph_and_has_the_size_of_its_connectivity() {
        let mut random = crate::random::Random::new("cuts", 0);
        let mut inner_cuts = 0;
        for _ in 0..300 {
            // Two dense halves with few edges between them.
            let pairs = (0..12).flat_map(|a| (0..a).map(move |b| (b, a)));
            let edges =
                pairs.filter(|(a, b)| random.unit() < if a / 6 == b / 6 { 0.9 } else { 0.1 });
            let graph = Topology::from_edges(12, edges).unwrap();
            if !graph.is_connected() {
                continue;
            }
            let cut = smallest_cut(&graph).unwrap();
            assert_eq!(Some(cut.len()), vertex_connectivity(&graph).exact());
            assert!(parts_without(&graph, |node| cut.contains(&node)) > 1);
            inner_cuts += usize::from((0..12).all(|node| graph.degree(node) > cut.len()));
        }
        assert!(inner_cuts > 50, "{inner_cuts}");
        assert_eq!(smallest_cut(&Topology::from_edges(2, [(0, 1)]).unwrap()), None);
    }

    #[test]
    fn an_edge_that_loses_everything_is_no_way_around_a_cut() {
        let cut = |text| smallest_cut(&crate::format::parse(text, None).unwrap().topology);
        assert_eq!(cut("a b\nb c\nc a {'loss': 0.9}"), None);
        assert_eq!(cut("a b\nb c\nc a {'loss': 1}"), Some(vec![1]));
        assert_eq!(cut("a b\nb c {'loss': 1}"), Some(vec![]));
    }

    #[test]
    fn a_graph_in_parts_has_no_diameter() {
        let topology = Topology::from_edges(5, [(0, 3), (1, 4)]).unwrap();
        assert_eq!(components(&topology), 3);
        assert_eq!(diameter(&topology), None);
        assert_eq!(vertex_connectivity(&topology), Bounds::exactly(0));
    }

    #[test]
    fn barbell_hangs_on_its_bridge() {
        let barbell = graph(Family::Barbell, 8);
        let bridge = bridges(&barbell);
        assert_eq!(bridge.len(), 1);
        assert_eq!((barbell.edges()[bridge[0]].a, barbell.edges()[bridge[0]].b), (3, 4));
        assert_eq!(articulation_points(&barbell), [3, 4]);
        assert_eq!(vertex_connectivity(&barbell), Bounds::exactly(1));
    }

    #[test]
    fn long_line_overflows_nothing() {
        let line = graph(Family::Line, 100_000);
        assert_eq!(bridges(&line).len(), 99_999);
        assert_eq!(articulation_points(&line).len(), 99_998);
        assert_eq!(diameter(&line), Some(Bounds::exactly(99_999)));
    }

    #[test]
    fn known_graphs_have_their_diameter_and_connectivity() {
        use Family::*;
        for (family, nodes, across, connectivity) in [
            (Complete, 9, 1, 8),
            (Ring, 9, 4, 2),
            (Star, 9, 2, 1),
            (Grid, 16, 6, 2),
            (Torus, 25, 4, 4),
            (Hypercube, 32, 5, 5),
            (Line, 2, 1, 1),
            (Line, 1, 0, 0),
        ] {
            let topology = graph(family, nodes);
            assert_eq!(diameter(&topology), Some(Bounds::exactly(across)), "{family}");
            assert_eq!(vertex_connectivity(&topology), Bounds::exactly(connectivity), "{family}");
        }
    }

    #[test]
    fn shape_agrees_with_removing_and_looking() {
        for seed in 0..30 {
            let parameters = Parameters { probability: Some(0.45), ..Parameters::default() };
            let topology = generate(Family::ErdosRenyi, 8, parameters, seed).unwrap();
            let is_cut = |removed: usize| {
                let left: Vec<_> = (0..8).filter(|i| removed >> i & 1 == 0).collect();
                let place = |node| left.iter().position(|&i| i == node);
                let edges = topology.edges().iter().filter_map(|e| place(e.a).zip(place(e.b)));
                !Topology::from_edges(left.len(), edges).unwrap().is_connected()
            };
            let fewest = (0..255usize)
                .filter(|&removed| removed.count_ones() == 7 || is_cut(removed))
                .map(usize::count_ones)
                .min();
            assert_eq!(
                vertex_connectivity(&topology).exact(),
                fewest.map(|fewest| fewest as usize),
                "seed {seed}"
            );
            let cuts: Vec<_> = (0..8).filter(|i| is_cut(1 << i)).collect();
            assert_eq!(articulation_points(&topology), cuts, "seed {seed}");
            let farthest = (0..8).flat_map(|i| distances(&topology, i)).flatten().max();
            assert_eq!(diameter(&topology).and_then(Bounds::exact), farthest, "seed {seed}");
        }
    }
}
