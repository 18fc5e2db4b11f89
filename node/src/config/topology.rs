//! Reads the graph file that a user names.

use std::path::Path;

use anyhow::{Context, Result};
use rumormill_topology::Topology;
use rumormill_topology::format::{Format, parse};

/// Maximum length of a graph file. It is the limit of the parser.
const FILE_LEN_MAX: u64 = rumormill_topology::format::CONTENT_LEN_MAX as u64;

/// Reads a graph from a file; warnings go to stderr.
pub(crate) fn read(path: &Path, format: Option<Format>) -> Result<Topology> {
    let name = || format!("cannot read topology {}", path.display());
    anyhow::ensure!(
        path.exists(),
        "{}: there is no such file; `rumormill topology generate ring --nodes 7 --out FILE` writes one",
        name()
    );
    let len = std::fs::metadata(path).with_context(name)?.len();
    if len > FILE_LEN_MAX {
        anyhow::bail!(
            "topology {} has {len} bytes, but at most {FILE_LEN_MAX} are allowed",
            path.display()
        );
    }
    let bytes = std::fs::read(path).with_context(name)?;
    let text = rumormill::data::decode(&bytes)
        .map_err(|problem| anyhow::anyhow!("topology {}: {problem}", path.display()))?;
    let format = format.or_else(|| Format::from_path_suffix(&path.to_string_lossy()));
    let parsed = parse(&text, format).with_context(|| format!("topology {}", path.display()))?;
    for warning in &parsed.warnings {
        say!("warning: {}: {warning}", path.display());
    }
    Ok(parsed.topology)
}
