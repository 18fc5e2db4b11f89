//! Which files of its folder a Python file may import. No Python runs for this, so it also finds the
//! imports within functions. It rather finds a file too many.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// A larger project belongs to its study only in part.
const FILES_MAX: usize = 2000;

/// The hashes of a file and of the modules that it imports from its folder, by their paths in that folder.
pub(crate) fn sources(file: &Path) -> BTreeMap<String, String> {
    let folder = file.parent().unwrap_or(Path::new(""));
    let mut hashes = BTreeMap::new();
    let mut open = vec![file.to_owned()];
    while let Some(path) = open.pop().filter(|_| hashes.len() < FILES_MAX) {
        let name = path.strip_prefix(folder).unwrap_or(&path).to_string_lossy().into_owned();
        if hashes.contains_key(&name) {
            continue;
        }
        let Ok(source) = std::fs::read(&path) else { continue };
        hashes.insert(name, blake3::hash(&source).to_string());
        for word in imported_words(&String::from_utf8_lossy(&source)) {
            open.push(folder.join(format!("{word}.py")));
            add_package(&folder.join(word), &mut open);
        }
    }
    hashes
}

/// The words of all lines that import something.
fn imported_words(source: &str) -> Vec<String> {
    let source = source.replace("\\\r\n", " ").replace("\\\n", " ");
    let lines = source.lines().filter_map(|line| line.split('#').next());
    let words = lines.filter(|line| line.contains("import"));
    let words = words.flat_map(|line| line.split(|it: char| !it.is_alphanumeric() && it != '_'));
    words.filter(|word| !word.is_empty()).map(String::from).collect()
}

/// Adds the Python files of a package and of the packages within it, in the order of their names.
fn add_package(package: &Path, files: &mut Vec<PathBuf>) {
    let mut entries = Vec::from_iter(package.read_dir().into_iter().flatten().flatten());
    entries.sort_by_key(std::fs::DirEntry::file_name);
    for entry in entries {
        let path = entry.path();
        if path.extension().is_some_and(|extension| extension == "py") {
            files.push(path);
        } else if entry.file_type().is_ok_and(|kind| kind.is_dir())
            && path.join("__init__.py").exists()
        {
            add_package(&path, files);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modules_and_packages_count_if_a_file_imports_them() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(folder.path().join("kit/deep")).unwrap();
        for (name, source) in [
            (
                "own.py",
                "import numpy, \\\n  first\ndef attack():\n  from kit.deep import x  # other",
            ),
            ("first.py", "try: import own, second\nexcept: pass"),
            ("second.py", ""),
            ("other.py", ""),
            ("kit/deep/__init__.py", ""),
            ("kit/notes.txt", ""),
        ] {
            std::fs::write(folder.path().join(name), source).unwrap();
        }
        let found = sources(&folder.path().join("own.py")).into_keys();
        let found = Vec::from_iter(found.map(|name| name.replace('\\', "/")));
        assert_eq!(found, ["first.py", "kit/deep/__init__.py", "own.py", "second.py"]);
    }
}
