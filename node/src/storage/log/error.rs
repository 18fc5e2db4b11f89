//! Why a log cannot be used, and what the user can do about it.

use std::io;
use std::path::PathBuf;

use rumormill::base::id::RunId;

/// Why the log cannot be used. It was not changed.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The system refused.
    #[error("cannot {action} {}: {source}{}", path.display(), remedy(source))]
    Io {
        /// What was tried.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// The file is no log of this format.
    #[error("{} is not a ledger log of this version of rumormill; use another data directory", path.display())]
    Format {
        /// The file.
        path: PathBuf,
    },
    /// The log has the format of another version.
    #[error(
        "{} has format {found}, this program reads formats 04 and 05; use the version of rumormill that wrote \
         it, or another data directory", path.display()
    )]
    Version {
        /// The file.
        path: PathBuf,
        /// The format in the file.
        found: String,
    },
    /// The log belongs to another run.
    #[error(
        "{} belongs to run {found}, not to {expected}; use another data directory or the run.toml \
         it was made with", path.display()
    )]
    Run {
        /// The file.
        path: PathBuf,
        /// The run in the file.
        found: RunId,
        /// The run of the manifest.
        expected: RunId,
    },
    /// An entry is damaged.
    #[error(
        "{} is damaged at byte {offset}: {problem}; restore the file, or start once with --repair, \
         which drops the rest of the file and fetches it from peers", path.display()
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// Where.
        offset: u64,
        /// What is wrong.
        problem: String,
    },
}

/// Advice for an error of the system.
fn remedy(source: &io::Error) -> &'static str {
    match source.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge => {
            "; make room, then start the node again: it continues from the log"
        }
        io::ErrorKind::ReadOnlyFilesystem | io::ErrorKind::PermissionDenied => {
            "; the data directory must be writable"
        }
        _ => "",
    }
}
