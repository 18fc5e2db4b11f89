//! The networks that a study's flags name: each graph with each size and each kind of rates.

use std::path::PathBuf;

use anyhow::Result;
use rumormill_topology::Topology;
use rumormill_topology::family::Family;
use rumormill_topology::rate::RateScheme;

use super::args::StudyArgs;
use crate::console::{inline, refuse_if};
use crate::jobs::local::args::{family, topology};
use crate::jobs::local::{links, own_rows};

/// The most networks of a study. Its plots have a line for each.
const NETWORKS_MAX: usize = 64;

/// A graph with one kind of rates.
pub(crate) struct Network {
    /// The graph's name, which no other graph of the study has: its file's stem, or its family and
    /// its size. The only network is named as its copy in the study's folder, which repeats it.
    pub(super) name: String,
    /// The study's flags with only this network.
    pub(super) args: StudyArgs,
    pub(super) topology: Topology,
}

/// The flags with one graph, and that graph's name.
fn graphs(args: &StudyArgs) -> Vec<(String, StudyArgs)> {
    let files: Vec<PathBuf> = args.local.all("topology");
    let mut families: Vec<Family> = args.local.all("family");
    if files.is_empty() && families.is_empty() {
        families.push(family(&args.local));
    }
    let mut sizes: Vec<Option<usize>> = args.local.all("nodes").into_iter().map(Some).collect();
    if sizes.is_empty() {
        sizes.push(None);
    }
    let with = |file: Option<&PathBuf>, family, nodes| {
        let mut args = args.clone();
        args.local.topology = file.cloned();
        args.local.family = family;
        args.local.nodes = nodes;
        args
    };
    let mut graphs = Vec::new();
    for file in &files {
        let stem = inline(&file.file_stem().unwrap_or_default().to_string_lossy());
        // The sizes are those of the families, if there are any.
        let sizes = if families.is_empty() { &sizes[..] } else { &[None] };
        graphs.extend(sizes.iter().map(|nodes| (stem.clone(), with(Some(file), None, *nodes))));
    }
    for &family in &families {
        graphs.extend(
            sizes.iter().map(|nodes| (family.to_string(), with(None, Some(family), *nodes))),
        );
    }
    graphs
}

/// Reads or generates all networks.
pub(crate) fn all(args: &StudyArgs) -> Result<Vec<Network>> {
    let graphs = graphs(args);
    let rates: Vec<RateScheme> = args.local.all("rates");
    let count = graphs.len() * rates.len();
    refuse_if(
        count > NETWORKS_MAX,
        format!("these graphs, sizes and rates make {count} networks, at most {NETWORKS_MAX}"),
    )?;
    refuse_if(
        count > 1 && args.check.is_some(),
        "--check needs a verdict, and a comparison has none; name one graph and one kind of rates",
    )?;
    refuse_if(
        count == 1 && args.target.is_some(),
        "--target is for a comparison; name several graphs, sizes or kinds of rates",
    )?;
    let mut networks: Vec<Network> = Vec::new();
    for (mut stem, mut args) in graphs {
        let topology = topology(&args.local)?;
        own_rows::check(&args.local, topology.node_count())?;
        if count == 1 {
            stem = "graph".into();
        } else if args.local.family.is_some() {
            stem = format!("{stem}-{}", topology.node_count());
        }
        let mut name = stem.clone();
        for number in 2.. {
            // Some file systems ignore the case.
            if !networks.iter().any(|other| other.name.to_lowercase() == name.to_lowercase()) {
                break;
            }
            name = format!("{stem}-{number}");
        }
        if let Some(budget) = args.exchanges_per_second {
            args.local.edge_rate = Some(budget / topology.edge_count().max(1) as f64);
        }
        if count > 1 && args.local.faulty.is_empty() {
            args.liars.get_or_insert(0);
        }
        if rates.contains(&RateScheme::File) {
            args.local.rates = RateScheme::File;
        }
        links::warn_of_unused(&args.local, &topology);
        for &scheme in &rates {
            args.local.rates = scheme;
            networks.push(Network {
                name: name.clone(),
                args: args.clone(),
                topology: topology.clone(),
            });
        }
    }
    Ok(networks)
}
