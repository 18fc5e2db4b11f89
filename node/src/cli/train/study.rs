//! `rumormill study`: whether a network withstands some faults, or how networks compare.

use anyhow::Result;

use crate::cli::supervised;
use crate::study::args::StudyArgs;
use crate::study::job::Study;
use crate::study::{comparison, networks};

/// Runs the command. The exit code is 5 if it was stopped, and 6 if `--check` fails.
pub(crate) fn run(args: &StudyArgs) -> Result<u8> {
    args.check()?;
    if !args.hosts.is_empty() {
        return comparison::hosts::conduct(args);
    }
    supervised::run(Study::new(networks::all(args)?)?, args.local.timeout, false)
}
