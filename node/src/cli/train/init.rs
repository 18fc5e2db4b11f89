//! `rumormill init`: writes a commented `run.toml`.

use anyhow::Result;

use crate::cli::supervised;
use crate::jobs::init::{InitArgs, WithScript, check_out, init};

/// Runs the command.
pub(crate) fn run(args: &InitArgs) -> Result<u8> {
    args.run.check_for_script()?;
    if args.run.inputs.training_script(None).is_empty() {
        return init(args);
    }
    check_out(args)?;
    supervised::run(WithScript(args.clone()), None, false)
}
