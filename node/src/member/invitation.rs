//! The invitation in a run file: a ticket without addresses, for all who get a copy of the file.
//!
//! It comes before the file's tables, so it is not part of the manifest. A node keeps it in a file
//! of its own, which only its user can read.

use std::path::Path;

use anyhow::{Context, Result};
use rumormill::base::keys::Keys;
use rumormill::consensus::roster::ROSTER_LEN_MAX;
use rumormill::consensus::ticket::{ANY_RUN, Terms};

use crate::config::run_file::RunFile;
use crate::config::ticket::TicketSecret;
use crate::storage::file::write_secret;
use crate::storage::identity::{Identity, random_bytes};
use crate::storage::run_key::keep_out_of_git;

/// The file of a data directory that has the invitation.
pub(crate) const FILE_NAME: &str = "invitation";

/// The prefix of the invitation's line.
const KEY: &str = "invitation";

const COMMENT: &str =
    "# A secret: anybody who has this line can join the run. Give this file only to its members.";

/// The text of a run file with a new invitation, which replaces any earlier one.
fn put_into(text: &str, run_key: &Keys) -> String {
    let random = random_bytes();
    let seed = std::array::from_fn(|index| random[index]);
    let secret = TicketSecret::new(&ANY_RUN, run_key, seed, Terms::lasting(ROSTER_LEN_MAX as u16));
    let is_old = |line: &str| line.trim_start().starts_with(KEY) || line.trim_end() == COMMENT;
    let rest: String = text.split_inclusive('\n').filter(|line| !is_old(line)).collect();
    let rest = rest.trim_start_matches('\u{feff}').trim_start();
    format!("{COMMENT}\n{KEY} = \"{}\"\n\n{rest}", secret.to_text())
}

/// Writes the file of a new run, with an invitation that its key has signed.
pub(crate) fn write_run_file(path: &Path, file: &RunFile, key: &Identity) -> Result<()> {
    write_secret(path, &put_into(&file.render()?, &Keys::from_seed(key.seed())))?;
    keep_out_of_git(path);
    Ok(())
}

/// Gives a run file a new invitation, and leaves the rest as its user has written it.
pub(crate) fn renew(run_file: &Path, run_key: &Keys) -> Result<()> {
    let text = std::fs::read_to_string(run_file)
        .with_context(|| format!("cannot read {}", run_file.display()))?;
    write_secret(run_file, &put_into(&text, run_key))
}

/// Keeps an invitation in a data directory, so that the node needs no other file after a restart.
pub(crate) fn keep(directory: &Path, invitation: &TicketSecret) -> Result<()> {
    write_secret(&directory.join(FILE_NAME), &(invitation.to_text() + "\n"))
}

/// The invitation that a data directory has, if it has one.
pub(crate) fn kept(directory: &Path) -> Result<Option<TicketSecret>> {
    let path = directory.join(FILE_NAME);
    if !path.exists() {
        return Ok(None);
    }
    let read = || std::fs::read_to_string(&path)?.parse().map_err(anyhow::Error::msg);
    read().map(Some).with_context(|| path.display().to_string())
}
