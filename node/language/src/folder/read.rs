//! Tells the formats of weights apart.

use std::io::Read;
use std::path::Path;

use rumormill_data::file::{Found, Look};

use super::files::{Folder, FolderError, llama2c, safetensors};
use super::gguf;
use crate::gguf::MAGIC;

impl Folder {
    /// Reads a folder, a GGUF file, or a `.bin` of llama2.c. Next to the `.bin` there must be a `tokenizer.bin` or a
    /// `tok….bin`.
    ///
    /// # Errors
    /// See [`FolderError`]. Each error names the file.
    pub fn read(path: &Path, look: Look<'_>) -> Result<Folder, FolderError> {
        let found = look(path).map_err(|source| FolderError::Read { path: path.into(), source })?;
        match found {
            Found::File(mut file) => {
                let mut bytes = Vec::new();
                let read = (&mut file).take(MAGIC.len() as u64).read_to_end(&mut bytes);
                let rest = match read {
                    Ok(_) if bytes == MAGIC => return gguf::open(path, file),
                    Ok(_) => file.read_to_end(&mut bytes),
                    failed => failed,
                };
                rest.map_err(|source| FolderError::Read { path: path.into(), source })?;
                llama2c(path, bytes, look)
            }
            Found::Folder(_) => safetensors(path, look),
        }
    }
}
