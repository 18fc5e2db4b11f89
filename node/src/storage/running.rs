//! The nodes that run for this user: a file per process, with the path of its data directory.
//!
//! A node holds a lock on its file. So the file of a killed node is recognized, and removed.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

const FOLDER: &str = "running";

/// The entry of this process. It is removed when this value is dropped.
pub struct Registration {
    path: PathBuf,
    _locked: File,
}

impl Registration {
    /// Notes that this process runs the node of a data directory.
    ///
    /// # Errors
    /// The system refused.
    pub fn new(home: &Path, directory: &Path) -> io::Result<Registration> {
        let folder = home.join(FOLDER);
        crate::storage::file::create_private_folder(&folder)?;
        // It gets its name last, so that no other program sees it without its lock.
        let mut file = tempfile::NamedTempFile::new_in(&folder)?;
        file.as_file().lock()?;
        write!(file, "{}", directory.canonicalize()?.display())?;
        let path = folder.join(std::process::id().to_string());
        Ok(Registration { _locked: file.persist(&path)?, path })
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.path);
    }
}

/// The data directories of the running nodes, in order, each with the number of its process.
pub fn nodes(home: &Path) -> Vec<(PathBuf, u32)> {
    let entries = std::fs::read_dir(home.join(FOLDER)).into_iter().flatten().flatten();
    let node = |entry: std::fs::DirEntry| {
        let process = entry.file_name().to_str()?.parse().ok()?;
        let file = File::open(entry.path()).ok()?;
        if file.try_lock_shared().is_ok() {
            let _ = std::fs::remove_file(entry.path());
            return None;
        }
        Some((io::read_to_string(file).ok()?.into(), process))
    };
    let mut nodes: Vec<_> = entries.filter_map(node).collect();
    nodes.sort();
    nodes
}
