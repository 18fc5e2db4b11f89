//! Copies of requirements files without the creator's build of PyTorch.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use rumormill::data::decode;
use tempfile::TempPath;

use super::lock::{for_any_device, lines};
use crate::storage::file::write_atomically;

/// The words with which a requirements file names another one.
const INCLUDES: [&str; 4] = ["--requirement", "--constraint", "-r", "-c"];

/// Files that name each other in a circle are left to uv at this depth.
const DEPTH_MAX: usize = 8;

/// The copies that were made. They are removed with this.
#[derive(Default)]
pub(super) struct Copies(Vec<TempPath>);

impl Copies {
    /// The file that uv should read in place of this one. A copy lies beside its file, because that may name other files.
    pub(super) fn of(&mut self, file: &Path, depth: usize) -> Result<PathBuf> {
        let text = std::fs::read(file).ok().and_then(|bytes| decode(&bytes).ok());
        let (Some(text), Some(folder), ..DEPTH_MAX) = (text, file.parent(), depth) else {
            return Ok(file.into());
        };
        let original = lines(text.trim_start_matches('\u{feff}'));
        let mut portable = lines(&for_any_device(&original.join("\n")));
        for line in &mut portable {
            let Some((word, named)) = included(line) else { continue };
            let copy = self.of(&folder.join(named), depth + 1)?;
            if copy != folder.join(named) {
                let name = copy.file_name().unwrap_or_default();
                *line = format!("{word} {}", Path::new(named).with_file_name(name).display());
            }
        }
        if portable == original {
            return Ok(file.into());
        }
        let mut name = tempfile::Builder::new();
        let copy = name.prefix("requirements-").suffix(".txt").tempfile_in(folder);
        let copy = copy.with_context(|| folder.display().to_string())?.into_temp_path();
        write_atomically(&copy, portable.join("\n"))?;
        let path = copy.to_path_buf();
        self.0.push(copy);
        Ok(path)
    }
}

/// The word and the file of a line that names another file.
fn included(line: &str) -> Option<(&'static str, &str)> {
    let line = line.split(" #").next()?.trim();
    let named = |word| Some((word, line.strip_prefix(word)?.trim_start_matches([' ', '='])));
    INCLUDES.into_iter().find_map(named)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_build_is_left_out_also_in_utf_16_and_in_a_named_file() {
        let folder = tempfile::tempdir().unwrap();
        let [first, second] = ["all.txt", "gpu.txt"].map(|name| folder.path().join(name));
        std::fs::write(&first, "--require-hashes\n-r gpu.txt # mine\n-c absent.txt\n").unwrap();
        let frozen = "\u{feff}torch==2.4+cu126\r\nkit==1\r\n".encode_utf16();
        std::fs::write(second, Vec::from_iter(frozen.flat_map(u16::to_le_bytes))).unwrap();

        let mut copies = Copies::default();
        let text = std::fs::read_to_string(copies.of(&first, 0).unwrap()).unwrap();
        let (named, rest) = text.strip_prefix("-r ").unwrap().split_once('\n').unwrap();
        assert_eq!(rest, "-c absent.txt");
        let inner = std::fs::read_to_string(folder.path().join(named)).unwrap();
        assert_eq!(inner, "torch==2.4\nkit==1");
        drop(copies);
        assert_eq!(std::fs::read_dir(&folder).unwrap().count(), 2);
    }
}
