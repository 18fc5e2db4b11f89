//! A private view of the working directory, in which a script reads what the others read, and writes where nobody looks.
//!
//! Folders are made anew, and files are copied. What looks like a dataset or an environment is only linked, and so is all that lies
//! beyond the bounds. The folders above are links, too, so that paths like `../data` work. `_mirror.py` replaces a link
//! before a script writes through it.

use std::collections::VecDeque;
use std::fs::{self, DirEntry};
use std::io;
use std::path::{Component, Path, PathBuf};

use crate::system::{device, link};

/// The variable that tells a script the root of its mirror.
pub(crate) const VARIABLE: &str = "RUMORMILL_MIRROR";

/// A folder with more entries is linked, and so are all folders after this total.
const FOLDER_ENTRIES_MAX: usize = 500;
const ENTRIES_MAX: usize = 5_000;

/// The most bytes of a file that is copied, and of all copies. Checkpoints may be larger, because scripts overwrite them.
const FILE_BYTES_MAX: u64 = 16 << 20;
const ALL_BYTES_MAX: u64 = 256 << 20;
const CHECKPOINT_BYTES_MAX: u64 = 2 << 30;

/// Parts of the names of checkpoints.
const CHECKPOINTS: [&str; 5] = [".pt", ".safetensors", "ckpt", "checkpoint", "model"];

/// Mirrors a folder, which has an absolute path, below `root`. `own` is the folder that has the mirrors. Returns the mirror.
pub(crate) fn make(folder: &Path, root: &Path, own: &Path) -> io::Result<PathBuf> {
    let mirror = |path: &Path| {
        let names = path.components().filter(|part| matches!(part, Component::Normal(_)));
        root.join(PathBuf::from_iter(names))
    };
    fs::create_dir_all(mirror(folder))?;
    for above in folder.ancestors().skip(1) {
        for path in entries(above, ENTRIES_MAX).iter().map(DirEntry::path) {
            if !folder.starts_with(&path) {
                // Windows refuses links to its own files.
                let _ = link(&path, &mirror(&path));
            }
        }
    }
    let mut open = VecDeque::from(entries(folder, usize::MAX));
    let (mut listed, mut bytes, drive) = (open.len(), [0; 2], device(&folder.metadata()?));
    while let Some(entry) = open.pop_front() {
        // An entry may have gone meanwhile.
        let (path, Ok(about)) = (entry.path(), entry.metadata()) else { continue };
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_checkpoint = CHECKPOINTS.iter().any(|part| name.contains(part));
        let [each, all] =
            if is_checkpoint { [CHECKPOINT_BYTES_MAX; 2] } else { [FILE_BYTES_MAX, ALL_BYTES_MAX] };
        let copied_bytes = &mut bytes[usize::from(is_checkpoint)];
        let is_foreign = name.starts_with('.') || device(&about) != drive;
        if about.is_dir()
            && !is_foreign
            && listed < ENTRIES_MAX
            && path != own
            && !path.join("pyvenv.cfg").exists()
        {
            let inside = entries(&path, FOLDER_ENTRIES_MAX + 1);
            if inside.len() <= FOLDER_ENTRIES_MAX {
                fs::create_dir(mirror(&path))?;
                listed += inside.len();
                open.extend(inside);
                continue;
            }
        } else if about.is_file() && about.len() <= each.min(all.saturating_sub(*copied_bytes)) {
            match fs::copy(&path, mirror(&path)) {
                Err(error)
                    if matches!(
                        error.kind(),
                        io::ErrorKind::PermissionDenied | io::ErrorKind::NotFound
                    ) => {}
                copied => {
                    *copied_bytes += copied?;
                    continue;
                }
            }
        }
        match link(&path, &mirror(&path)) {
            // Without its developer mode, Windows links no file on another drive.
            Err(_) if about.is_file() => _ = fs::copy(&path, mirror(&path))?,
            Err(error) if !is_foreign => return Err(error),
            _ => {}
        }
    }
    Ok(mirror(folder))
}

/// The first entries of a folder. One that cannot be read has none.
fn entries(folder: &Path, most: usize) -> Vec<DirEntry> {
    fs::read_dir(folder).into_iter().flatten().flatten().take(most).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mirror_reads_everything_and_its_writes_stay_in_it() {
        let (above, own) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let project = above.path().join("project");
        for folder in ["out", "images"] {
            fs::create_dir_all(project.join(folder)).unwrap();
        }
        let images = (0..=FOLDER_ENTRIES_MAX).map(|number| format!("images/{number}.png"));
        let names = Vec::from_iter(
            images.chain(["../data.txt", "log.txt", "out/last.pt"].map(String::from)),
        );
        names.iter().for_each(|name| fs::write(project.join(name), name).unwrap());
        let mirror = make(&project, &own.path().join("1"), own.path()).unwrap();
        names
            .iter()
            .for_each(|name| assert_eq!(&fs::read_to_string(mirror.join(name)).unwrap(), name));
        assert!(mirror.join("images").is_symlink());
        for name in ["log.txt", "out/last.pt", "out/new.pt"] {
            fs::write(mirror.join(name), "changed").unwrap();
            assert_ne!(fs::read_to_string(project.join(name)).unwrap_or_default(), "changed");
        }
    }
}
