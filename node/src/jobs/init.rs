//! Makes a new run's file and key, for `init` and `share`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result};
use rumormill::base::time::Time;
use rumormill::consensus::roster::FOUNDERS_MAX;
use rumormill::data::shard::Shards;
use rumormill::run::manifest::{Admission, Manifest};
use rumormill_supervisor::Found;
use rumormill_topology::rate::RateScheme;

use crate::config::emulation::Impairment;
use crate::config::node_settings::NodeSettings;
use crate::config::run_file::RunFile;
use crate::console::refuse_if;
use crate::cost::worth::{self, Links};
use crate::description::graph::{self, Graph};
use crate::description::{Faults, RunDescription};
use crate::driver::{Command, Preparation, Remote, ScriptCommand};
use crate::launch::earlier_model::with_earlier_model;
use crate::output::RunFiles;
use crate::script::Session;
use crate::storage::identity::Identity;

/// Write run.toml, the commented file that every node of the run needs.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct InitArgs {
    /// The file to write
    #[arg(long, default_value = "run.toml", value_name = "FILE")]
    pub out: PathBuf,
    /// Number of founders, 1 to 128. The run starts when this many nodes are present, and they vote [default: 3; with
    /// --admission invited or --shards own 1; with --summary, one more than these; with --topology, its nodes]
    #[arg(long)]
    pub members: Option<u16>,
    /// Nodes that may join: invited (those with the run file or a ticket of `rumormill invite`),
    /// open (all nodes, but the others get no vote, and join only after the start), closed (none;
    /// the file names the founders) [default: invited]
    #[arg(long, value_parser = admission)]
    pub admission: Option<Admission>,
    /// With --shards own: what `rumormill look FILE --summary` has printed at another founder; may be given several times
    #[arg(long, value_name = "FILE")]
    pub summary: Vec<PathBuf>,
    /// Graph from a file: petgraph JSON, edge list, … Its nodes are the only members, and gossip along its edges. Each host
    /// names its node with `rumormill node --as NAME`
    #[arg(long, value_name = "FILE", conflicts_with = "script")]
    pub topology: Option<PathBuf>,
    /// Rates of that graph's edges: uniform, file (their `rate` attributes, in exchanges per second), optimal (fewest messages,
    /// after DADAO) [default: uniform; optimal with --method spsa]
    #[arg(long, requires = "topology")]
    pub rates: Option<RateScheme>,
    /// Replace an existing file, and the key next to it. An input is never replaced
    #[arg(long)]
    pub force: bool,
    /// Allow faults to be injected into the run's nodes
    #[arg(long)]
    pub lab: bool,
    /// The hash of the project that `share` offers.
    #[arg(skip)]
    pub code: Option<String>,
    /// What to train.
    #[command(flatten)]
    pub run: RunDescription,
}

pub(crate) fn admission(name: &str) -> Result<Admission, String> {
    match name {
        "open" => Ok(Admission::Open),
        "invited" => Ok(Admission::Invited),
        "closed" => {
            Err("closed needs the founders' node ids: write the file without this flag, then set \
                         admission = \"closed\" and founders = { members = [\"NODE ID\", …] } in \
                         it; `rumormill id` prints a node id"
                .into())
        }
        _ => Err("expected open, invited or closed".into()),
    }
}

impl InitArgs {
    /// The run that these flags describe.
    fn description(&self) -> Result<RunDescription> {
        let mut run = RunDescription {
            graph: self.topology.as_deref().map(|path| self.graph(path)).transpose()?,
            admission: self.admission,
            faults: Faults::allowed_if(self.lab),
            is_defended: true,
            ..with_earlier_model(&self.run)
        };
        if !self.summary.is_empty() {
            refuse_if(!run.has_own_files(), "--summary is for --shards own")?;
            let mut rows = run.own_rows()?;
            for path in &self.summary {
                rows.add_file(path).with_context(|| path.display().to_string())?;
            }
            run.founders_rows = Some(rows);
        }
        Ok(run)
    }

    fn graph(&self, path: &Path) -> Result<Graph> {
        let topology = graph::read(path, None)?;
        let name = path.display();
        topology.require_connected().with_context(|| format!("topology {name}"))?;
        let nodes = topology.node_count();
        refuse_if(
            !(2..=FOUNDERS_MAX).contains(&nodes),
            format!(
                "topology {name} has {nodes} nodes, but a run on separate hosts needs 2 to {FOUNDERS_MAX}"
            ),
        )?;
        refuse_if(
            self.members.is_some_and(|members| usize::from(members) != nodes),
            format!(
                "--members does not agree with {name}, which has {nodes} nodes; leave --members out"
            ),
        )?;
        let usual = if self.run.is_spsa() { RateScheme::Optimal } else { RateScheme::Uniform };
        let rates = self.rates.unwrap_or(usual);
        if rates != RateScheme::File && topology.edges().iter().any(|edge| edge.rate.is_some()) {
            say!("warning: {name}: the attribute rate has no effect without --rates file");
        }
        if topology.edges().iter().any(|edge| Impairment::of(edge).is_some()) {
            say!(
                "warning: {name}: the attributes latency_ms and loss are only for `local` and `study`; separate hosts have their real links"
            );
        }
        Graph::new(topology, rates)
    }

    fn members(&self, run: &RunDescription) -> u16 {
        let starts_alone = match self.admission {
            Some(admission) => admission == Admission::Invited,
            None => run.shards == Shards::Own,
        };
        match (&run.graph, self.members) {
            (Some(graph), _) => graph.topology.node_count() as u16,
            (None, Some(members)) => members,
            _ if starts_alone || !self.summary.is_empty() => 1 + self.summary.len() as u16,
            _ => 3,
        }
    }
}

fn run_files(args: &InitArgs) -> RunFiles {
    let inputs = args.summary.iter().chain(&args.topology).cloned();
    RunFiles::of_new_run(&args.out, &with_earlier_model(&args.run), inputs, args.force)
}

/// Refuses to overwrite another run's file or key, or any file of the user.
pub(crate) fn check_out(args: &InitArgs) -> Result<()> {
    run_files(args).check()
}

/// Writes the file of a new run, and this key next to it.
pub(crate) fn create(args: &InitArgs, key: &Identity) -> Result<RunFile> {
    check_out(args)?;
    let run = args.description()?;
    let prepared = run.prepare_for_hosts(args.members(&run), key.node_id())?;
    if let Some(worth) = worth::statement(&prepared, Links::default()) {
        say!("{worth}");
    }
    // More members may come.
    if let Some(problem) = prepared
        .manifest
        .cannot_compare(usize::MAX)
        .filter(|_| args.run.selection.is_some() || run.is_spsa())
    {
        say!("warning: {problem}");
    }
    let mut file = RunFile::new(
        Manifest { code: args.code.clone(), ..prepared.manifest },
        NodeSettings { inputs: run.inputs.with_whole_paths(), ..NodeSettings::default() },
    );
    file.run.check()?;
    let files = run_files(args);
    if file.run.continues.is_some() {
        file.node = file.node.with_base(&files.write_base(&file.run, &prepared.task.base)?);
    }
    files.write(&file, key)?;
    Ok(file)
}

/// A run of scripts begins with the weights at a script's first step. The script is ended there.
pub(crate) struct WithScript(pub(crate) InitArgs);

impl Command for WithScript {
    fn prepare(&mut self, _: &Remote) -> Result<Preparation> {
        let inputs = &self.0.run.inputs;
        Ok(Preparation::Scripts(Box::new(ScriptCommand::new(&inputs.script, inputs, false))))
    }

    fn find_run(&mut self, _: &[Arc<Session>], _: Time, _: &Remote) -> Result<Found> {
        Ok(Found::Run)
    }

    fn run_node(&mut self, sessions: &[Arc<Session>], _: &Remote) -> Result<u8> {
        init(&InitArgs { run: self.0.run.with_session(sessions), ..self.0.clone() })
    }
}

/// Makes the run, and says how it is started. Returns the exit code.
pub(crate) fn init(args: &InitArgs) -> Result<u8> {
    let file = create(args, &Identity::generate())?;
    let members = file.run.founders.count();
    say!(
        "wrote {} (run {}) and {}, the secret key that starts the run: do not share it",
        args.out.display(),
        file.run.run_id().short(),
        crate::storage::run_key::path_of(&args.out).display()
    );
    say!("{}", crate::prepare::method::statement(&file.run));
    if file.run.schema.is_some() {
        say!(
            "each other member names its own file with --data; the columns, classes and scales are settled now"
        );
    }
    let out = args.out.display();
    match &file.run.graph {
        Some(graph) => say!(
            "copy {out} to the other hosts, and start `rumormill node --run {out} --as NAME` once for each of {}; one of these \
             nodes must run here, where the key is",
            crate::console::node_names(&graph.names)
        ),
        None if members == 1 => say!("start your node with `rumormill node --run {out}`"),
        None => say!(
            "start {members} nodes with `rumormill node --run {out} --data-dir DIR`; one of them must run here, where the key is"
        ),
    }
    let others = if file.run.is_private() { "learn nothing" } else { "may join, but get no vote" };
    say!(
        "{out} admits whoever has it, and so does a ticket of `rumormill invite --run {out}`; other nodes {others}"
    );
    Ok(0)
}
