//! `rumormill peers`: the members of a run, as a node sees them.

use std::path::Path;

use anyhow::Result;

use crate::cli::admin::status::ask;
use crate::cli::which_run::existing_directory;
use crate::daemon::report::api::{Answer, Request};
use crate::daemon::report::members;
use crate::daemon::report::members::MemberLine;
use crate::storage::file::newest;
use crate::terminal::report;

/// Show what each member has given, and how this node rates it. This works after the end, too
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct PeersArgs {
    /// The node's data directory (default: of this folder's runs, or else of all, the one that ran last)
    #[arg(long, value_name = "DIR", env = "RUMORMILL_DATA_DIR")]
    pub data_dir: Option<std::path::PathBuf>,
    /// Print one JSON object
    #[arg(long)]
    pub json: bool,
}

/// Runs `rumormill peers`.
pub(crate) fn run(args: &PeersArgs) -> Result<u8> {
    let members = members_of(&existing_directory(args.data_dir.as_deref())?)?;
    report(args.json, &serde_json::json!({ "members": members }), &members_to_text(&members))
}

/// The members as the node of a data directory sees them, or has seen them last.
pub(super) fn members_of(directory: &Path) -> Result<Vec<MemberLine>> {
    match ask(directory, &Request::Peers) {
        Ok(Answer::Peers { members }) => Ok(members),
        Ok(_) => anyhow::bail!("the node sent no list of members; it may have another version"),
        Err(error) => {
            let kept = members::kept(&newest(directory)).ok_or(error)?;
            Ok(kept.into_iter().map(|line| MemberLine { connected: false, ..line }).collect())
        }
    }
}

fn members_to_text(members: &[MemberLine]) -> String {
    let number = |value: Option<f64>| value.map_or("-".into(), |value| format!("{value:.2}"));
    let row = |line: &MemberLine| {
        let [steps, share] = line.cells();
        let link = if line.is_here {
            "this one"
        } else if line.connected {
            "yes"
        } else {
            "no"
        };
        let [weight, trust, audits] = [line.weight, line.trust, line.audit_score].map(number);
        let (node, name) = (line.own.node.clone(), line.own.name.clone().unwrap_or_default());
        [node, link.into(), steps, share, weight, trust, audits, line.left_out(), name]
    };
    let names =
        ["node", "neighbor", "steps", "share", "weight", "trust", "audits", "left out", "name"];
    let rows = Vec::from_iter([names.map(String::from)].into_iter().chain(members.iter().map(row)));
    let width = rows.iter().map(|row| row[7].len()).max().unwrap_or(0);
    let text = |[node, link, steps, share, weight, trust, audits, left_out, name]: &[String; 9]| {
        let line = format!(
            "{node:<53} {link:<8} {steps:>8} {share:>7} {weight:>6} {trust:>6} {audits:>6}  {left_out:width$}  {name}"
        );
        format!("{}\n", line.trim_end())
    };
    rows.iter().map(text).collect()
}
