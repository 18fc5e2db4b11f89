//! `rumormill node`: runs one node until the run is certified or the node is told to stop.

use std::path::{Path, PathBuf};

use anyhow::Result;

use crate::cli::supervised;
use crate::config::inputs::Inputs;
use crate::config::run_file::RunFile;
use crate::config::settings::Given;
use crate::jobs::node::Node;
use crate::launch::options::Options;
use crate::member::plan::Launch;

/// Start a node. It finds other nodes, trains with them, and ends when the run is certified. Flags replace
/// settings of the run file
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct NodeArgs {
    /// Run file
    #[arg(long, default_value = "run.toml", value_name = "FILE", env = "RUMORMILL_RUN")]
    pub run: PathBuf,
    /// What replaces the settings in the run file.
    #[command(flatten)]
    pub inputs: Given<Inputs>,
    #[command(flatten)]
    pub options: Options,
}

/// Runs `rumormill node`.
pub(crate) fn run(args: &NodeArgs) -> Result<u8> {
    let NodeArgs { run, inputs, options } = args;
    // The directory of a node that has followed another run suffices.
    let followed = options.data_dir.as_deref().map(Launch::followed).transpose()?.flatten();
    // So does that of any node that has run before.
    let kept = options.data_dir.as_ref().map(|directory| directory.join("run.toml"));
    let run = kept
        .as_ref()
        .filter(|kept| kept.exists() && !run.exists() && run == Path::new("run.toml"))
        .unwrap_or(run);
    options.check_outputs()?;
    let mut plan = match followed {
        Some(followed) => followed,
        None => Launch::new(RunFile::read(run)?, Some(run.clone()), options.data_dir.as_deref())?,
    };
    inputs.put_into(&mut plan.file.node.inputs);
    supervised::run(Node::new(plan, inputs, options)?, options.timeout, false)
}
