//! `rumormill study`: whether a network withstands some faults.

use anyhow::Result;

use crate::cli::supervised;
use crate::jobs::local::args::topology;
use crate::jobs::local::{links, own_rows};
use crate::study::args::StudyArgs;
use crate::study::job::Study;

/// Runs the command. The exit code is 5 if it was stopped, and 6 if `--check` fails.
pub(crate) fn run(args: &StudyArgs) -> Result<u8> {
    args.check()?;
    let topology = topology(&args.local)?;
    own_rows::check(&args.local, topology.node_count())?;
    links::warn_of_unused(&args.local, &topology);
    supervised::run(Study::new(args.clone(), topology)?, args.local.timeout, false)
}
