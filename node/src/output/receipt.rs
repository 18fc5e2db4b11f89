//! What rumormill remembers of each output, so that it can tell its own files from the user's.

use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::Kind;
use crate::member::directory::home;
use crate::storage::file::{folder_of, write_atomically};
use crate::system::create_private_folder;

/// The folder of the receipts, next to the data directories.
const FOLDER: &str = "outputs";

/// The last output that was written to a path.
#[derive(Serialize, Deserialize)]
pub(super) struct Receipt {
    pub(super) kind: Kind,
    output: HashedFile,
    /// The files from which the output's model came.
    originals: Vec<HashedFile>,
}

/// A file as it was at some time.
#[derive(Serialize, Deserialize)]
struct HashedFile {
    /// The path, without links.
    path: PathBuf,
    /// The BLAKE3 hash of its bytes.
    hash: String,
}

impl HashedFile {
    fn read(path: &Path) -> Result<HashedFile> {
        let hash = blake3::Hasher::new().update_reader(File::open(path)?)?.finalize();
        Ok(HashedFile { path: dunce::canonicalize(path)?, hash: hash.to_string() })
    }

    fn is_unchanged(&self) -> bool {
        HashedFile::read(&self.path).is_ok_and(|now| now.hash == self.hash)
    }
}

impl Receipt {
    /// The receipt for the file at a path, if an output was ever written there.
    pub(super) fn of(output: &Path) -> Option<Receipt> {
        serde_json::from_slice(&std::fs::read(place_of(output).ok()?).ok()?).ok()
    }

    /// Saves the receipt for a file that was just written.
    pub(super) fn keep(output: &Path, kind: Kind, originals: &[PathBuf]) -> Result<()> {
        let place = place_of(output)?;
        let originals = originals.iter().map(|path| HashedFile::read(path));
        let receipt = Receipt {
            kind,
            output: HashedFile::read(output)?,
            originals: originals.collect::<Result<_>>()?,
        };
        create_private_folder(folder_of(&place))?;
        write_atomically(&place, serde_json::to_vec(&receipt)?)
    }

    /// Whether the output still has the bytes that were written.
    pub(super) fn is_unchanged(&self) -> bool {
        self.output.is_unchanged()
    }

    /// Whether the files from which the output came are still there.
    pub(super) fn has_originals(&self) -> bool {
        self.originals.iter().all(HashedFile::is_unchanged)
    }
}

fn place_of(output: &Path) -> Result<PathBuf> {
    let path = dunce::canonicalize(output)?;
    let name = blake3::hash(path.as_os_str().as_encoded_bytes()).to_hex();
    Ok(home()?.join(FOLDER).join(&name[..32]))
}
