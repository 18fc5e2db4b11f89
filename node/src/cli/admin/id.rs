//! `rumormill id`: prints a node's peer id.

use std::path::PathBuf;

use anyhow::Result;

use crate::output::check_data_directory;
use crate::storage::identity::Identity;

/// Print a node's identity. If there is none, it is created.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct IdArgs {
    /// Data directory with the identity
    #[arg(long, value_name = "DIR", env = "RUMORMILL_DATA_DIR")]
    pub data_dir: PathBuf,
    /// Print one JSON object
    #[arg(long)]
    pub json: bool,
}

/// Runs `rumormill id`.
pub(crate) fn run(args: &IdArgs) -> Result<u8> {
    check_data_directory(Some(&args.data_dir))?;
    let identity = Identity::load_or_create(&args.data_dir)?;
    let (peer, node) = (identity.peer_id(), identity.node_id());
    if args.json {
        let object = serde_json::json!({ "peer_id": peer.to_string(), "node_id": node });
        crate::terminal::print(&format!("{object}\n"))?;
    } else {
        crate::terminal::print(&format!("peer id  {peer}\nnode id  {node}\n"))?;
    }
    Ok(0)
}
