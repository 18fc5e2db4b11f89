//! The tickets that a run's creator has printed, and what it has revoked. Both are lists in its data directory.
//! The other members keep the revocations that they have heard of.

use std::path::Path;

use anyhow::{Context, Result};
use rumormill::base::codec;
use rumormill::base::id::NodeId;
use rumormill::consensus::ticket::Revocation;

use crate::storage::file::write_atomically;
use crate::system::create_private_folder;

const TICKETS: &str = "tickets";
const REVOKED: &str = "revoked";

/// Maximum length of a list, in bytes.
const LEN_MAX: usize = 1 << 24;

/// The public keys of the tickets that were printed.
pub fn tickets(directory: &Path) -> Vec<NodeId> {
    let text = std::fs::read_to_string(directory.join(TICKETS)).unwrap_or_default();
    text.lines().filter_map(|line| line.parse().ok()).collect()
}

/// Notes a ticket, so that it can be withdrawn without its text.
///
/// # Errors
/// The system refused.
pub fn note_ticket(directory: &Path, key: NodeId) -> Result<()> {
    create_private_folder(directory).with_context(|| directory.display().to_string())?;
    let text: String =
        tickets(directory).into_iter().chain([key]).map(|key| format!("{key}\n")).collect();
    write_atomically(&directory.join(TICKETS), text)
}

/// The revocations.
///
/// # Errors
/// Their file is damaged.
pub fn read(directory: &Path) -> Result<Vec<Revocation>> {
    let path = directory.join(REVOKED);
    if !path.exists() {
        return Ok(Vec::new());
    }
    let bytes = std::fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
    codec::decode::<_, LEN_MAX>(&bytes).with_context(|| {
        format!(
            "{} is damaged; delete it, and repeat `rumormill withdraw` and `rumormill remove`",
            path.display()
        )
    })
}

/// Adds revocations.
///
/// # Errors
/// As for [`read`], or the system refused.
pub fn add(directory: &Path, new: impl Iterator<Item = Revocation>) -> Result<()> {
    let mut all = read(directory)?;
    all.extend(new);
    all.sort_by_key(|revocation| revocation.key);
    all.dedup();
    write_atomically(&directory.join(REVOKED), codec::encode(&all))
}

/// Drops all revocations.
///
/// # Errors
/// The system refused.
pub fn forget(directory: &Path) -> Result<()> {
    let path = directory.join(REVOKED);
    if path.exists() {
        std::fs::remove_file(&path).with_context(|| format!("cannot remove {}", path.display()))?;
    }
    Ok(())
}
