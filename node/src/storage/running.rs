//! The nodes that run for this user: a file per process, with the path of its data directory. Commands whose node does not run
//! now have such a file in another folder, and their wait beside it.
//!
//! A node holds a lock on its file. So the file of a killed node is recognized, and removed. On Windows, nobody else can read a locked
//! file, so the path is also in a second one.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

const RUNNING: &str = "running";
const WAITING: &str = "waiting";

/// The extension of the file with a command's wait.
const WAIT: &str = "wait";

/// The extension of the file without a lock. Nodes of release 0.3.0 and older have none.
const READABLE: &str = "path";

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
        Registration::in_folder(home.join(RUNNING), directory)
    }

    /// Notes that this process has the command of a data directory, and what it waits for while its node does not run.
    ///
    /// # Errors
    /// The system refused.
    pub fn waiting(home: &Path, directory: &Path, wait: &str) -> io::Result<Registration> {
        let entry = Registration::in_folder(home.join(WAITING), directory)?;
        std::fs::write(entry.path.with_extension(WAIT), wait)?;
        Ok(entry)
    }

    fn in_folder(folder: PathBuf, directory: &Path) -> io::Result<Registration> {
        crate::system::create_private_folder(&folder)?;
        // It gets its name last, so that no other program sees it without its lock.
        let mut file = tempfile::NamedTempFile::new_in(&folder)?;
        file.as_file().lock()?;
        let path = folder.join(crate::system::process_id().to_string());
        let directory = dunce::canonicalize(directory)?.display().to_string();
        file.write_all(directory.as_bytes())?;
        std::fs::write(path.with_extension(READABLE), directory)?;
        Ok(Registration { _locked: file.persist(&path)?, path })
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        remove(&self.path);
    }
}

fn remove(entry: &Path) {
    let _ = std::fs::remove_file(entry);
    for extension in [READABLE, WAIT] {
        let _ = std::fs::remove_file(entry.with_extension(extension));
    }
}

/// The data directories of the running nodes, in order, each with the number of its process.
pub fn nodes(home: &Path) -> Vec<(PathBuf, u32)> {
    entries(&home.join(RUNNING))
}

/// The data directories of the commands whose nodes do not run now, each with the number of its process and its wait.
pub fn waits(home: &Path) -> Vec<(PathBuf, u32, String)> {
    let folder = home.join(WAITING);
    let with_wait = |(directory, process): (PathBuf, u32)| {
        let wait = std::fs::read_to_string(folder.join(format!("{process}.{WAIT}"))).ok()?;
        Some((directory, process, wait))
    };
    entries(&folder).into_iter().filter_map(with_wait).collect()
}

fn entries(folder: &Path) -> Vec<(PathBuf, u32)> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let node = |entry: std::fs::DirEntry| {
        let process = entry.file_name().to_str()?.parse().ok()?;
        let file = File::open(entry.path()).ok()?;
        if file.try_lock_shared().is_ok() {
            remove(&entry.path());
            return None;
        }
        let directory = std::fs::read_to_string(entry.path().with_extension(READABLE));
        let directory = directory.or_else(|_| io::read_to_string(file)).ok()?;
        Some((directory.into(), process))
            .filter(|(directory, _): &(PathBuf, u32)| directory.is_absolute())
    };
    let mut nodes: Vec<_> = entries.filter_map(node).collect();
    nodes.sort();
    nodes
}
