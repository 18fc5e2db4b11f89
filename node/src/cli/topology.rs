//! `rumormill topology`: check, generate, convert and draw communication graphs.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use rumormill_topology::Topology;
use rumormill_topology::draw::svg;
use rumormill_topology::family::{Family, Parameters, generate};
use rumormill_topology::format::{Format, write};
use rumormill_topology::report::Report;

use crate::description::graph::read;
use crate::output::{Kind, Output};

/// Check, generate, convert and draw communication graphs.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct TopologyArgs {
    #[command(subcommand)]
    command: TopologyCommand,
}

#[derive(Clone, Debug, clap::Subcommand)]
enum TopologyCommand {
    /// Show what a graph means for training: connectivity, spectrum, rates, and the faults that it survives
    Check {
        /// Graph file
        file: PathBuf,
        /// Format of the file (default: detected from its suffix and content)
        #[arg(long)]
        format: Option<Format>,
        /// Print one JSON object
        #[arg(long)]
        json: bool,
    },
    /// Generate a graph of a family
    Generate(GenerateArgs),
    /// Read a graph in one format and write it in another
    Convert {
        /// Graph file to read
        input: PathBuf,
        /// File to write; its suffix determines the format
        output: PathBuf,
        /// Format of the input
        #[arg(long)]
        from: Option<Format>,
        /// Format of the output
        #[arg(long)]
        to: Option<Format>,
        #[command(flatten)]
        force: Force,
    },
    /// Draw a graph as SVG, edges weighted by rate
    Draw {
        /// Graph file
        file: PathBuf,
        /// SVG file to write
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
        /// Format of the file
        #[arg(long)]
        format: Option<Format>,
        #[command(flatten)]
        force: Force,
    },
}

#[derive(Clone, Debug, clap::Args)]
struct Force {
    /// Replace a file that this command has not written. An input is never replaced
    #[arg(long)]
    force: bool,
}

impl Force {
    /// An output that may be written. `input` is the graph that the command reads.
    fn output(&self, path: &Path, kind: Kind, input: Option<&PathBuf>) -> Result<Output> {
        let output = Output::new(path, kind).reading(input).forced(self.force);
        output.check()?;
        Ok(output)
    }
}

#[derive(Clone, Debug, clap::Args)]
struct GenerateArgs {
    /// Family: complete, ring, line, star, grid, torus, hypercube, exponential, barbell, random-regular, erdos-renyi,
    /// random-geometric, small-world
    family: Family,
    /// Number of nodes
    #[arg(long)]
    nodes: usize,
    /// Rows of a grid or torus
    #[arg(long)]
    rows: Option<usize>,
    /// Neighbors per node, for random-regular and small-world
    #[arg(long)]
    degree: Option<usize>,
    /// Probability of an edge (erdos-renyi) or of rewiring one (small-world)
    #[arg(long)]
    probability: Option<f64>,
    /// Maximum distance of neighbors in the unit square (random-geometric)
    #[arg(long)]
    radius: Option<f64>,
    /// Seed of the random families
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The file to write (default: stdout)
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Format (default: the one of the file's suffix, otherwise petgraph)
    #[arg(long)]
    format: Option<Format>,
    #[command(flatten)]
    force: Force,
}

/// Runs the command.
pub(super) fn run(args: &TopologyArgs) -> Result<u8> {
    match &args.command {
        TopologyCommand::Check { file, format, json } => {
            let topology = read(file, *format)?.without_dead_edges();
            let report = Report::with_progress(&topology, |part| {
                say!("computing {part} of {} nodes", topology.node_count());
            });
            if *json {
                crate::terminal::print(&(report.to_json() + "\n"))?;
            } else {
                crate::terminal::print(&report.to_string())?;
            }
            Ok(u8::from(!topology.is_connected()))
        }
        TopologyCommand::Generate(args) => make(args),
        TopologyCommand::Convert { input, output, from, to, force } => {
            let output = force.output(output, Kind::Graph, Some(input))?;
            let topology = read(input, *from)?;
            save(&topology, &output, *to)?;
            Ok(0)
        }
        TopologyCommand::Draw { file, out, format, force } => {
            let output = force.output(out, Kind::Drawing, Some(file))?;
            let topology = read(file, *format)?;
            output.write(svg(&topology))?;
            Ok(0)
        }
    }
}

fn make(args: &GenerateArgs) -> Result<u8> {
    let output = args.out.as_ref().map(|out| args.force.output(out, Kind::Graph, None));
    let output = output.transpose()?;
    let parameters = Parameters {
        rows: args.rows,
        degree: args.degree,
        probability: args.probability,
        radius: args.radius,
    };
    let topology = generate(args.family, args.nodes, parameters, args.seed)?;
    match &output {
        Some(output) => save(&topology, output, args.format)?,
        None => {
            let format = args.format.unwrap_or(Format::PetgraphJson);
            crate::terminal::print(&write(&topology, format)?)?;
        }
    }
    Ok(0)
}

fn save(topology: &Topology, output: &Output, format: Option<Format>) -> Result<()> {
    let path = output.path();
    let format = format.or_else(|| Format::from_path_suffix(&path.to_string_lossy()));
    let format = format.with_context(|| {
        let written = Format::ALL.iter().copied().filter(|format| format.is_written());
        let known: Vec<String> = written.map(|format| format.to_string()).collect();
        format!(
            "the suffix of {} names no format; choose one of {}",
            path.display(),
            known.join(", ")
        )
    })?;
    output.write(write(topology, format)?)
}
