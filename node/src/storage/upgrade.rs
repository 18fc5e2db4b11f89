//! What the voters of a run of an earlier release have signed about its successor.

use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, Result};
use rumormill::base::codec::{self, RESPONSE_LEN_MAX};
use rumormill::run::upgrade::Statement;

use crate::storage::file::{folder_of, write_atomically};

/// The file in the old run's folder that has all known statements, with this node's vote.
pub(crate) const STATEMENTS: &str = "upgrade";

/// The file in the successor's folder that has the votes for it. Late members ask for them.
pub(crate) const CERTIFICATE: &str = "upgrade-certificate";

/// Reads such a file. One that is missing has no statements.
pub(crate) fn read(path: &Path) -> Result<Vec<Statement>> {
    let bytes = match std::fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        bytes => bytes.with_context(|| format!("cannot read {}", path.display()))?,
    };
    codec::decode::<_, RESPONSE_LEN_MAX>(&bytes).with_context(|| {
        format!("{} is damaged, and may have this node's vote; restore it", path.display())
    })
}

/// Replaces such a file, and syncs it to disk.
pub(crate) fn write(path: &Path, statements: &[Statement]) -> Result<()> {
    write_atomically(path, codec::encode(&statements))?;
    crate::system::confirm(&[], folder_of(path))
        .with_context(|| format!("cannot sync {}", path.display()))
}
