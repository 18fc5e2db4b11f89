//! The run's key: it signs the list of founders, and tickets.
//!
//! `rumormill init` writes `run.key` next to `run.toml`. The node that has this key starts the run. Several nodes of
//! one machine may read the same file. The first one locks it, and writes the signed list of founders to `run.start`.
//! The others read that list.

use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use rumormill::base::codec;
use rumormill::base::keys::Keys;
use rumormill::consensus::genesis::Founding;
use rumormill::run::manifest::Manifest;

use crate::storage::file::write_atomically;
use crate::storage::identity::Identity;

/// Maximum length of a list of founders, in bytes.
const START_LEN_MAX: usize = 1 << 16;

/// A run's key, which this node has locked.
pub struct RunKey {
    /// The key.
    pub keys: Keys,
    /// An open file holds the lock.
    file: File,
}

impl Drop for RunKey {
    /// See [`DirectoryLock`](crate::storage::identity::DirectoryLock).
    fn drop(&mut self) {
        let _ = self.file.unlock();
    }
}

/// Path of the key that belongs to a run file.
pub fn path_of(run: &Path) -> PathBuf {
    run.with_extension("key")
}

/// Path of the signed list of founders.
pub fn start_of(run: &Path) -> PathBuf {
    run.with_extension("start")
}

/// Writes the key of a new run, and removes an old one.
pub fn write(run: &Path, key: &Identity) -> Result<()> {
    for old in [path_of(run), start_of(run)] {
        if old.exists() {
            std::fs::remove_file(&old)
                .with_context(|| format!("cannot remove {}", old.display()))?;
        }
    }
    key.save_as(&path_of(run))?;
    keep_out_of_git(&path_of(run));
    Ok(())
}

/// Keeps `git add -A` from publishing a run's key, or the invitation in its file.
pub(crate) fn keep_out_of_git(secret: &Path) {
    if let Err(error) = crate::system::git::ignore(secret) {
        tracing::warn!(
            "git does not ignore {}, so take care not to commit it: {error:#}",
            secret.display()
        );
    }
}

/// Reads the key next to a run file, if it belongs to that run.
pub fn find(run: &Path, manifest: &Manifest) -> Result<Option<Keys>> {
    let path = path_of(run);
    if manifest.key.is_none() || !path.exists() {
        return Ok(None);
    }
    let identity = Identity::load(&path)?;
    Ok((manifest.key == Some(identity.node_id())).then(|| Keys::from_seed(identity.seed())))
}

/// Locks the key next to a run file.
///
/// Returns `None` if there is no key, if it belongs to another run, or if another node of this machine holds it.
pub fn take(run: &Path, manifest: &Manifest) -> Result<Option<RunKey>> {
    let path = path_of(run);
    let Some(keys) = find(run, manifest)? else {
        if manifest.key.is_some() && path.exists() {
            tracing::warn!("{} is the key of another run", path.display());
        }
        return Ok(None);
    };
    let file = crate::system::open_lock_of(&path)
        .with_context(|| format!("cannot lock {}", path.display()))?;
    match file.try_lock() {
        Ok(()) => {
            // An earlier release may have made the key, or the user may have moved it.
            if crate::system::git::is_in_repository(&std::path::absolute(&path)?) {
                keep_out_of_git(&path);
            }
            Ok(Some(RunKey { keys, file }))
        }
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => {
            Err(error).with_context(|| format!("cannot lock {}", path.display()))
        }
    }
}

/// Reads the founders that another node of this machine has signed with the key.
pub fn read_start(run: &Path) -> Result<Option<Founding>> {
    let path = start_of(run);
    if !path.exists() {
        return Ok(None);
    }
    let bytes = std::fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
    let founding = codec::decode::<Founding, START_LEN_MAX>(&bytes);
    founding.map(Some).with_context(|| {
        format!(
            "{} is no list of founders; delete it, then the node asks its peers",
            path.display()
        )
    })
}

/// Saves the founders for the other nodes of this machine.
pub fn write_start(path: &Path, founding: &Founding) -> Result<()> {
    write_atomically(path, codec::encode(founding))
}
