//! `rumormill peers`: the members of a run, as a running node sees them.

use anyhow::Result;

use crate::cli::admin::status::ask;
use crate::cli::common::directory::existing_directory;
use crate::console::report;
use crate::daemon::report::api::{Answer, MemberLine, Request};

/// Show how a running node rates the members of the run: weight, trust, audit score, exclusion.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct PeersArgs {
    /// The node's data directory (default: that of run.toml here, or the one that was used last)
    #[arg(long, value_name = "DIR", env = "RUMORMILL_DATA_DIR")]
    pub data_dir: Option<std::path::PathBuf>,
    /// Print one JSON object
    #[arg(long)]
    pub json: bool,
}

/// Runs `rumormill peers`.
pub(crate) fn run(args: &PeersArgs) -> Result<u8> {
    let directory = existing_directory(args.data_dir.as_deref())?;
    let Answer::Peers { members } = ask(&directory, &Request::Peers)? else {
        anyhow::bail!("the node sent no list of members; it may have another version");
    };
    report(args.json, &serde_json::json!({ "members": members }), &members_to_text(&members))
}

fn members_to_text(members: &[MemberLine]) -> String {
    let number = |value: Option<f64>| value.map_or("-".into(), |value| format!("{value:.2}"));
    let mut text = format!(
        "{:<54} {:<9} {:>6} {:>6} {:>6}  {}\n",
        "node", "neighbor", "weight", "trust", "audits", "excluded"
    );
    for line in members {
        let excluded = match (line.excluded_from_round, line.cause) {
            (Some(round), Some(cause)) => format!("from round {round} on, by {cause}"),
            _ if line.suspected => "suspected: no weight for now".into(),
            _ => "no".into(),
        };
        text += &format!(
            "{:<54} {:<9} {:>6} {:>6} {:>6}  {excluded}\n",
            line.node,
            if line.connected { "yes" } else { "no" },
            number(line.weight),
            number(line.trust),
            number(line.audit_score),
        );
    }
    text
}
