//! The graph of a run, and the rates of its edges.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, Result};
use rumormill::data::{decode, unpack};
use rumormill::run::manifest::{self, Rates};
use rumormill_topology::format::{Format, parse};
use rumormill_topology::rate::{RateScheme, exchanges_per_gradient, probabilities};
use rumormill_topology::{Attributes, Topology, TopologyBuilder};

/// Maximum length of a graph file. It is the limit of the parser.
const FILE_LEN_MAX: u64 = rumormill_topology::format::CONTENT_LEN_MAX as u64;

/// The usual number of exchanges that a node begins per round.
pub(crate) const EXCHANGES_PER_ROUND: f64 = 2.0;

/// Which members are neighbors, and how often they exchange.
#[derive(Clone, Debug)]
pub struct Graph {
    /// The members and their edges.
    pub topology: Topology,
    /// Where the rates come from.
    pub rates: RateScheme,
    /// The rate of each edge relative to an average one, in the topology's order.
    pub shares: Vec<f64>,
}

impl Graph {
    /// Finds the rates of a topology's edges.
    pub(crate) fn new(topology: Topology, rates: RateScheme) -> Result<Graph> {
        let mut shares = Vec::new();
        if topology.edge_count() > 0 {
            shares = probabilities(&topology, rates).with_context(|| {
                format!("--rates {rates} on a graph of {} nodes", topology.node_count())
            })?;
        }
        let edges = topology.edge_count() as f64;
        let shares = shares.into_iter().map(|share| share * edges).collect();
        Ok(Graph { topology, rates, shares })
    }

    /// The graph of a run on separate hosts.
    pub(crate) fn of_hosts(graph: &manifest::Graph) -> Result<Graph> {
        let mut builder = TopologyBuilder::new();
        for name in &graph.names {
            builder.add_node(name)?;
        }
        for &(a, b, share) in &graph.edges {
            let attributes = Attributes { rate: Some(share.into()), ..Attributes::default() };
            builder.add_edge(a.into(), b.into(), attributes)?;
        }
        let (topology, _) = builder.finish()?;
        let rates = match graph.rates {
            Rates::Uniform => RateScheme::Uniform,
            Rates::File => RateScheme::File,
            Rates::Optimal => RateScheme::Optimal,
        };
        Ok(Graph { rates, ..Graph::new(topology, RateScheme::File)? })
    }

    /// The exchanges per second on an average edge, if the file's rates count.
    pub(crate) fn file_rate(&self) -> Option<f64> {
        let rates = self.topology.edges().iter().filter_map(|edge| edge.rate);
        (self.rates == RateScheme::File)
            .then(|| rates.sum::<f64>() / self.shares.len().max(1) as f64)
    }

    /// The exchanges that a node begins per round: as many as `asked`, and with SPSA at least as many as DADAO needs here.
    pub(crate) fn exchanges_per_round(&self, asked: f64, is_spsa: bool) -> f64 {
        if is_spsa {
            asked.max(exchanges_per_gradient(&self.topology, &self.shares))
        } else {
            asked
        }
    }

    /// The graph as separate hosts agree on it. It has at most as many nodes as a run has founders.
    pub(crate) fn for_hosts(&self, is_spsa: bool) -> manifest::Graph {
        let scale = self.file_rate().unwrap_or(1.0);
        let edges = self.topology.edges().iter().zip(&self.shares);
        let edges = edges.map(|(edge, share)| {
            (edge.a.min(edge.b) as u8, edge.a.max(edge.b) as u8, (share * scale) as f32)
        });
        manifest::Graph {
            names: self.names(),
            edges: edges.collect(),
            rates: match self.rates {
                RateScheme::Uniform => Rates::Uniform,
                RateScheme::File => Rates::File,
                RateScheme::Optimal => Rates::Optimal,
            },
            exchanges_per_round: self.exchanges_per_round(EXCHANGES_PER_ROUND, is_spsa) as f32,
            keys: Vec::new(),
        }
    }

    /// What people call the nodes: their labels if all have different ones, and otherwise their names.
    fn names(&self) -> Vec<String> {
        let nodes = 0..self.topology.node_count();
        let labels = Vec::from_iter(nodes.clone().filter_map(|node| self.topology.label(node)));
        let are_labeled = BTreeSet::from_iter(&labels).len() == nodes.len();
        let names = if are_labeled { labels } else { self.topology.names() };
        names.into_iter().map(String::from).collect()
    }
}

/// Reads a graph from a file, and warns of what is odd in it.
///
/// # Errors
/// The file is missing, too long, or no graph.
pub fn read(path: &Path, format: Option<Format>) -> Result<Topology> {
    let name = || format!("cannot read topology {}", path.display());
    anyhow::ensure!(
        path.exists(),
        "{}: there is no such file; `rumormill topology generate ring --nodes 7 --out FILE` writes one",
        name()
    );
    let len = std::fs::metadata(path).with_context(name)?.len();
    if len > FILE_LEN_MAX {
        anyhow::bail!(
            "topology {} has {len} bytes, but at most {FILE_LEN_MAX} are allowed",
            path.display()
        );
    }
    let in_file = |problem| anyhow::anyhow!("topology {}: {problem}", path.display());
    let mut bytes = std::fs::read(path).with_context(name)?;
    let mut file_name = path.to_string_lossy().into_owned();
    anyhow::ensure!(
        !(bytes.starts_with(b"\x93NUMPY")
            || path.extension().is_some_and(|suffix| suffix == "npz")),
        "topology {} is a NumPy file (.npy or .npz), which is not read; write its adjacency matrix as an edge list: \
         numpy.savetxt(\"graph.txt\", numpy.argwhere(numpy.triu(matrix, 1)), fmt=\"%d\")",
        path.display()
    );
    if let Some((inner, unpacked)) = unpack(&bytes, FILE_LEN_MAX).map_err(in_file)? {
        file_name = inner.unwrap_or_else(|| path.with_extension("").to_string_lossy().into());
        bytes = unpacked;
    }
    let text = decode(&bytes).map_err(in_file)?;
    let format = format.or_else(|| Format::from_path_suffix(&file_name));
    let parsed = parse(&text, format).with_context(|| format!("topology {}", path.display()))?;
    for warning in &parsed.warnings {
        say!("warning: {}: {warning}", path.display());
    }
    Ok(parsed.topology)
}
