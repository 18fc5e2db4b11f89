//! `rumormill share`: starts a run for friends, and prints the line with which they join.

use anyhow::Result;
use rumormill::data::shard::Shards;

use crate::cli::supervised;
use crate::console::refuse_if;
use crate::jobs::share::args::ShareArgs;
use crate::jobs::share::{Share, public_relays};
use crate::launch::options::Options;

/// Runs the command.
pub(crate) fn run(args: &ShareArgs) -> Result<u8> {
    args.settings.check_for_script()?;
    args.options.check_outputs()?;
    refuse_if(
        args.with_data && args.settings.shards == Shards::Own,
        "--shards own keeps each member's rows on its machine; leave --with-data out",
    )?;
    let options = Options { borrows_relays: public_relays(args)?, ..args.options.clone() };
    let timeout = options.timeout;
    let share = Share::new(ShareArgs { options, ..args.clone() });
    supervised::run(share, timeout, false)
}
