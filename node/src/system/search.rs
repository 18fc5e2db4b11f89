//! Finds a program as the shells of Windows do.

use std::path::{Path, PathBuf};

/// The first file of this name on `path`, with one of the `endings` of `PATHEXT`. A name with a folder is relative to `folder`.
pub(super) fn find(name: &str, folder: &Path, path: &[PathBuf], endings: &str) -> Option<PathBuf> {
    let endings = Vec::from_iter(endings.split_terminator(';').map(str::to_ascii_lowercase));
    let has_ending = endings.iter().any(|ending| name.to_ascii_lowercase().ends_with(ending));
    let endings = if has_ending { &[String::new()] } else { &endings[..] };
    let folders = if name.contains(['/', '\\']) { &[folder.to_owned()] } else { path };
    let within = |folder| endings.iter().map(move |end| Path::join(folder, [name, end].concat()));
    // The aliases of the Microsoft Store are no plain files.
    let is_there = |path: &PathBuf| path.symlink_metadata().is_ok() && !path.is_dir();
    folders.iter().map(PathBuf::as_path).flat_map(within).find(is_there)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_folder_wins_and_batch_files_are_found() {
        let top = tempfile::tempdir().unwrap();
        let path = ["a", "b"].map(|name| top.path().join(name));
        path.iter().for_each(|folder| std::fs::create_dir(folder).unwrap());
        for file in ["a/python", "a/run.bat", "b/run.exe", "b/python.exe"] {
            std::fs::write(top.path().join(file), "").unwrap();
        }
        for (name, found) in [
            ("python", Some("b/python.exe")),
            ("run", Some("a/run.bat")),
            ("run.exe", Some("b/run.exe")),
            ("b/run", Some("b/run.exe")),
            ("bash", None),
        ] {
            let found = found.map(|file| top.path().join(file));
            assert_eq!(find(name, top.path(), &path, ".EXE;.BAT"), found, "{name}");
        }
    }
}
