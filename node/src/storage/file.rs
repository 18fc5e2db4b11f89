//! Files and folders of a data directory.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context, Result};

use crate::system::{self, private_file};

static WRITTEN: AtomicU64 = AtomicU64::new(0);

/// About how many bytes of logs and files this process has written to disks.
pub(crate) fn written() -> u64 {
    WRITTEN.load(Ordering::Relaxed)
}

/// Counts a write. A disk writes whole pages, and one more for the length of the file.
pub(super) fn count_written(bytes: u64) {
    const PAGE: u64 = 4096;
    WRITTEN.fetch_add(bytes + 2 * PAGE, Ordering::Relaxed);
}

/// Writes a whole file or nothing.
pub(crate) fn write_atomically(path: &Path, bytes: impl AsRef<[u8]>) -> Result<()> {
    write_atomically_with(path, |file| Ok(file.write_all(bytes.as_ref())?))
}

/// Writes a whole file that only its owner can read, or nothing.
pub(crate) fn write_secret(path: &Path, text: &str) -> Result<()> {
    if std::fs::read_to_string(path).is_ok_and(|known| known == text) {
        return Ok(());
    }
    write_through_part(path, private_file, |file| Ok(file.write_all(text.as_bytes())?))
}

/// Closes a folder of this program to other users. An older program, or the user, may have made it.
pub(crate) fn make_private(folder: &Path) {
    let is_open = folder.metadata().is_ok_and(|about| system::open_to_others(&about).is_some());
    if is_open && let Err(error) = system::give_to_owner(folder) {
        tracing::warn!(
            "other users can read {}, and that cannot be changed: {error}",
            folder.display()
        );
    }
}

/// Removes the unfinished files that killed processes have left in a directory. No other process may be writing there.
pub(crate) fn remove_parts(directory: &Path) {
    let Ok(entries) = std::fs::read_dir(directory) else { return };
    for entry in entries.filter_map(Result::ok) {
        let name = entry.file_name();
        let is_part = name.to_str().is_some_and(|name| {
            let pid = name.strip_suffix(".part").and_then(|name| name.rsplit_once('.'));
            pid.is_some_and(|(name, pid)| {
                name.starts_with('.') && name.len() > 1 && pid.parse::<u32>().is_ok()
            })
        });
        if is_part {
            // If this fails, the file does no harm.
            let _ = std::fs::remove_file(entry.path());
        }
    }
}

/// Writes a whole file or nothing, a piece at a time.
pub(crate) fn write_atomically_with(
    path: &Path,
    write: impl FnOnce(&mut BufWriter<File>) -> Result<()>,
) -> Result<()> {
    write_through_part(path, |part| File::create(part), write)
}

/// Writes a file under another name, which `create` opens, and renames it when it is whole.
fn write_through_part(
    path: &Path,
    create: impl FnOnce(&Path) -> std::io::Result<File>,
    write: impl FnOnce(&mut BufWriter<File>) -> Result<()>,
) -> Result<()> {
    let name = path.file_name().context("the output has no file name")?.to_string_lossy();
    let part = folder_of(path).join(format!(".{name}.{}.part", std::process::id()));
    let written = || -> Result<()> {
        let mut file = BufWriter::new(create(&part)?);
        write(&mut file)?;
        let file = file.into_inner().map_err(|error| error.into_error())?;
        file.sync_all()?;
        count_written(file.metadata()?.len());
        drop(file);
        Ok(system::rename(&part, path)?)
    };
    written().map_err(|error| {
        let _ = std::fs::remove_file(&part);
        error.context(format!("cannot write {}", path.display()))
    })
}

/// The folder of a file. That of a bare name is the present one.
pub(crate) fn folder_of(path: &Path) -> &Path {
    path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Subfolder of a data directory, for the run that the node has followed.
pub(crate) const NEXT: &str = "continued";

/// The folder of the newest run that the node of this data directory has followed. It is the directory itself if the
/// node has followed none.
pub(crate) fn newest(directory: &Path) -> PathBuf {
    let mut newest = directory.to_owned();
    while newest.join(NEXT).join("run.toml").exists() {
        newest.push(NEXT);
    }
    newest
}

/// The data directory in which this one began, if it is that of a followed run.
pub(crate) fn oldest(directory: &Path) -> &Path {
    let is_followed =
        |folder: &Path| folder.ends_with(NEXT) && folder.with_file_name("run.toml").exists();
    directory.ancestors().find(|folder| !is_followed(folder)).unwrap_or(directory)
}

/// The bytes that are free on the disk of a folder, if the system tells.
pub(crate) fn free_bytes(folder: &Path) -> Option<u64> {
    fs4::available_space(folder).ok()
}

/// A command for the user to type, such as `rumormill export --data-dir DIR`, that is about the run of this data directory.
pub(crate) fn command_for(command: &str, directory: &Path) -> String {
    let directory = oldest(directory).to_string_lossy().into_owned();
    let quoted = crate::system::join(std::slice::from_ref(&directory)).unwrap_or(directory);
    format!("rumormill {command} --data-dir {quoted}")
}

#[cfg(test)]
mod tests {
    use anyhow::bail;

    use super::*;

    #[test]
    fn a_file_is_written_whole_or_not_at_all_and_parts_are_removed() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("model.safetensors");
        write_atomically(&path, "old").unwrap();
        let failed = write_atomically_with(&path, |file| {
            file.write_all(b"half")?;
            bail!("the disk is full")
        });
        let error = format!("{:#}", failed.unwrap_err());
        assert!(error.contains("model.safetensors: the disk is full"), "{error}");
        assert_eq!(std::fs::read(&path).unwrap(), b"old");
        let names = || {
            let entries = std::fs::read_dir(folder.path()).unwrap();
            let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name()).collect();
            names.sort();
            names
        };
        assert_eq!(names(), ["model.safetensors"]);
        for name in [".model.safetensors.123.part", ".x.part", "y.7.part"] {
            std::fs::write(folder.path().join(name), "half").unwrap();
        }
        remove_parts(folder.path());
        assert_eq!(names(), [".x.part", "model.safetensors", "y.7.part"]);
    }
}
