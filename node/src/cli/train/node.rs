//! `rumormill node`: runs one node until the run is certified or the node is told to stop.

use std::path::{Path, PathBuf};

use anyhow::Result;

use crate::cli::supervised;
use crate::config::inputs::Inputs;
use crate::config::run_file::RunFile;
use crate::config::settings::Given;
use crate::console::refuse_if;
use crate::description::RunDescription;
use crate::jobs::node::{Node, newest_of_scripts};
use crate::jobs::train_on::TrainOn;
use crate::launch::options::Options;
use crate::launch::save::has_ended;
use crate::member::plan::Launch;
use crate::script::process::PARENT;
use crate::storage::log::LOG_NAME;
use crate::storage::run_key;

/// Start a node. It finds other nodes, trains with them, and ends when the run is certified. Flags replace
/// settings of the run file
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct NodeArgs {
    /// Run file
    #[arg(long, default_value = "run.toml", value_name = "FILE", env = "RUMORMILL_RUN")]
    pub run: PathBuf,
    /// Begin a new run from the last model of this one, with the same members, graph and tickets.
    /// Only the run's creator gives this; the others repeat their commands
    #[arg(long)]
    pub train_on: bool,
    /// With --train-on: length of the new run, in gradients per node [default: that of the old one]
    #[arg(long, visible_alias = "max-steps", conflicts_with = "seconds")]
    pub rounds: Option<u64>,
    /// With --train-on: time limit of the new run [default: that of the old one]
    #[arg(long)]
    pub seconds: Option<f64>,
    /// With --train-on: calls of a black box in the new run, by all members together
    #[arg(long, value_name = "CALLS", conflicts_with = "rounds")]
    pub evaluations: Option<u64>,
    /// What replaces the settings in the run file.
    #[command(flatten)]
    pub inputs: Given<Inputs>,
    #[command(flatten)]
    pub options: Options,
}

impl NodeArgs {
    /// Refuses a length without `--train-on`.
    pub(crate) fn check_length(&self) -> Result<()> {
        let has_length =
            self.rounds.is_some() || self.seconds.is_some() || self.evaluations.is_some();
        refuse_if(
            has_length && !self.train_on,
            "--rounds, --seconds and --evaluations set the length of a new run, so they need --train-on; \
             the run file has the length of this one",
        )
    }
}

/// Runs `rumormill node`.
pub(crate) fn run(args: &NodeArgs) -> Result<u8> {
    let NodeArgs { run, inputs, options, .. } = args;
    args.check_length()?;
    let data_dir = options.data_dir.as_deref();
    // The directory of a node that has run before suffices.
    let kept = data_dir.map(|directory| directory.join("run.toml"));
    let run = kept
        .as_ref()
        .filter(|kept| kept.exists() && !run.exists() && run == Path::new("run.toml"))
        .unwrap_or(run);
    options.check_outputs()?;
    if args.train_on {
        let settings = RunDescription {
            rounds: args.rounds,
            seconds: args.seconds,
            evaluations: args.evaluations,
            ..RunDescription::default()
        };
        TrainOn { run_path: run, data_dir, settings, members: None, code: None }.begin()?;
    }
    let mut plan = newest_of_scripts(plan(run, data_dir)?, options)?;
    let is_over = has_ended(&plan.directory) && plan.directory.join(LOG_NAME).exists();
    if is_over && !plan.file.run.has_scripts() && !options.stay {
        // Another node in this folder may need the run's key for --train-on.
        plan.run_path = None;
    }
    inputs.put_into(&mut plan.file.node.inputs);
    // A script that has started this program cannot be started again.
    let follows = inputs.script != [PARENT];
    supervised::run(Node::new(plan, inputs, options)?, options.timeout, follows)
}

/// The node in the newest run of its data directory.
fn plan(run: &Path, data_dir: Option<&Path>) -> Result<Launch> {
    // A node that has followed another run needs no run file.
    let Some(mut plan) = data_dir.map(Launch::followed).transpose()?.flatten() else {
        return Launch::new(RunFile::read(run)?, Some(run.to_owned()), data_dir);
    };
    // After --train-on, the run has the same key.
    if let Ok(Some(_)) = run_key::find(run, &plan.file.run) {
        plan.run_path = Some(run.to_owned());
    }
    Ok(plan)
}
