//! The data directory of a node whose program has named none.
//!
//! A voter whose key is deleted can never return, and a few such would stall their run for good. So the directory is
//! removed only if the run no longer needs this node. Otherwise the next node that joins that run on this machine goes on
//! there. A creator does not join, so it must open its directory.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use rumormill::base::id::RunId;
use tokio::sync::watch;

use crate::daemon::report::reports::ProgressUpdate;
use crate::member::directory::home;
use crate::storage::identity::{DirectoryLock, LockError};
use crate::storage::log::LOG_NAME;

/// A data directory that is removed with this value, unless the run needs its key.
pub(super) struct UnnamedFolder {
    pub(super) path: PathBuf,
    /// The folders above it that were made for it, from the inside out.
    made: Vec<PathBuf>,
    /// Whether an earlier node has left it here.
    was_kept: bool,
    /// What its node has last said, once that has started.
    pub(super) progress: Option<watch::Receiver<ProgressUpdate>>,
}

impl UnnamedFolder {
    /// Locks the first directory of this run that no node uses, and prefers one that was kept.
    pub(super) fn take(run: &RunId, is_creator: bool) -> Result<(UnnamedFolder, DirectoryLock)> {
        let role = if is_creator { "creator" } else { "member" };
        let prefix = format!("{}-{role}-", run.short());
        home().and_then(|home| UnnamedFolder::below(&home.join("library"), &prefix)).or_else(|error| {
            tracing::warn!(
                "{error:#}; so this node's key ends with its process, and the run may then wait for it; name a data_dir"
            );
            let temporary = tempfile::Builder::new().prefix("rumormill-").tempdir();
            let parent = temporary.context("cannot create a temporary directory; name one with --data-dir")?.keep();
            let (folder, lock) = UnnamedFolder::below(&parent, &prefix)?;
            Ok((folder.with_made(parent), lock))
        })
    }

    fn with_made(mut self, parent: PathBuf) -> UnnamedFolder {
        self.made.push(parent);
        self
    }

    fn below(parent: &Path, prefix: &str) -> Result<(UnnamedFolder, DirectoryLock)> {
        let made = Vec::from_iter(
            parent.ancestors().take_while(|path| !path.exists()).map(Path::to_owned),
        );
        let entries = std::fs::read_dir(parent).into_iter().flatten().flatten();
        let kept = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(prefix));
        let new = (0..u16::MAX).map(|number| parent.join(format!("{prefix}{number}")));
        for path in kept.map(|entry| entry.path()).chain(new) {
            match DirectoryLock::acquire(&path) {
                Err(LockError::InUse { .. }) => {}
                lock => {
                    let lock = lock?;
                    let was_kept = path.join(LOG_NAME).exists();
                    return Ok((UnnamedFolder { path, made, was_kept, progress: None }, lock));
                }
            }
        }
        anyhow::bail!("all folders of this run in {} are in use", parent.display())
    }
}

impl Drop for UnnamedFolder {
    fn drop(&mut self) {
        let said = self.progress.as_ref().and_then(|progress| progress.borrow().is_needed);
        if said.unwrap_or(self.was_kept) {
            let path = self.path.display();
            return tracing::info!(
                "the run still needs this node's vote, so {path} is kept; `Run::open` goes on there"
            );
        }
        let _ = std::fs::remove_dir_all(&self.path);
        // A folder that others use is not empty, and stays.
        for folder in &self.made {
            let _ = std::fs::remove_dir(folder);
        }
    }
}
