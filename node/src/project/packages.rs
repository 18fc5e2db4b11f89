//! Which files of a project name its packages and its Python.

use std::path::Path;

use toml::Table;

use super::listing::Listing;
use super::lock::without_builds;

/// Files that name packages in a way that uv cannot read.
const UNREAD: [&str; 5] =
    ["environment.yml", "environment.yaml", "conda.yaml", "Pipfile", "pixi.toml"];

/// Lock files with a list of `[[package]]`, other than that of uv.
const OTHER_LOCKS: [&str; 2] = ["poetry.lock", "pdm.lock"];

/// What a project says of its packages.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Packages {
    /// The files that name them.
    pub(crate) sources: Vec<String>,
    /// The file that has their versions.
    pub(crate) lock: Option<String>,
    /// Whether the project is a package itself.
    pub(super) is_package: bool,
    /// Its name as such.
    pub(super) name: Option<String>,
    /// The versions of Python that it allows, unless uv finds them by itself.
    pub(super) python: Option<String>,
    /// The version of Python that its creator has, unless the project names one.
    pub(super) creators_python: Option<String>,
    /// The versions of PyTorch that `pyproject.toml` or a script pins with a build, without that build.
    pub(super) pytorch: String,
    /// The files with packages that a friend does not get.
    pub(crate) unread: Vec<String>,
}

/// The [metadata](https://peps.python.org/pep-0723/) within a script.
fn inline_metadata(script: &str) -> Option<Table> {
    let lines = script.lines().map(str::trim_end).skip_while(|line| *line != "# /// script");
    let block = lines.map_while(|line| line.strip_prefix('#').filter(|line| *line != " ///"));
    let block = Vec::from_iter(block);
    Some(block.get(1..)?.join("\n").parse().unwrap_or_default())
}

pub(super) fn value<'a>(table: &'a Table, keys: &[&str]) -> Option<&'a toml::Value> {
    keys[1..].iter().try_fold(table.get(keys[0])?, |value, key| value.get(key))
}

pub(super) fn text(table: &Table, keys: &[&str]) -> Option<String> {
    Some(value(table, keys)?.as_str()?.to_owned())
}

impl Packages {
    /// Reads the files of a project, which lie in `root`.
    pub(crate) fn of(listing: &Listing, root: &Path) -> Packages {
        let read = |path: &str| {
            let bytes = listing.has(path).then(|| std::fs::read(root.join(path)).ok())??;
            Some(String::from_utf8_lossy(&bytes).trim_start_matches('\u{feff}').to_owned())
        };
        let present = |path: &str| listing.has(path).then(|| path.to_owned());
        let mut scripts = listing.command.iter().filter(|word| word.ends_with(".py"));
        let inline = scripts.find_map(|path| Some((path, inline_metadata(&read(path)?)?)));
        let project: Table =
            read("pyproject.toml").and_then(|text| text.parse().ok()).unwrap_or_default();
        let has = |keys: &[&str]| value(&project, keys).is_some();
        // Such a project cannot be built, and only its build would name its packages.
        let is_poetry_only = value(&project, &["tool", "poetry", "package-mode"])
            .is_some_and(|mode| mode.as_bool() == Some(false));
        let is_named = has(&["project"]) || (has(&["tool", "poetry"]) && !is_poetry_only);
        let has_setup = listing.has("setup.py")
            || read("setup.cfg").is_some_and(|text| text.contains("install_requires"));

        let mut sources = Vec::from_iter(inline.as_ref().map(|(path, _)| (*path).clone()));
        sources.extend(is_named.then(|| "pyproject.toml".into()));
        sources.extend(present("requirements.txt"));
        if sources.is_empty() && has_setup {
            sources.extend(present("setup.py").or(present("setup.cfg")));
        }
        let of_script = inline.as_ref().and_then(|(path, _)| present(&format!("{path}.lock")));
        let mut of_project = ["uv.lock"].into_iter().chain(OTHER_LOCKS).filter(|_| is_named);
        let python = inline.as_ref().and_then(|(_, own)| text(own, &["requires-python"]));
        let is_found = listing.has(".python-version") || has(&["project", "requires-python"]);
        let is_other = |path: &&String| {
            UNREAD.contains(&path.as_str())
                || (is_poetry_only && *path == "pyproject.toml")
                || (path.ends_with(".txt") && path.contains("requirements"))
        };
        let others = listing.files.iter().map(|file| &file.path).filter(is_other);
        let of_inline = inline.as_ref().and_then(|(_, own)| own.get("dependencies"));
        let lists = [of_inline, value(&project, &["project", "dependencies"])];
        let named = lists.into_iter().filter_map(|list| list?.as_array()).flatten();
        Packages {
            pytorch: without_builds(named.filter_map(toml::Value::as_str)),
            unread: others.filter(|_| sources.is_empty()).cloned().collect(),
            sources,
            lock: of_script.or_else(|| of_project.find_map(present)),
            is_package: has_setup || (is_named && has(&["build-system"])),
            name: text(&project, &["project", "name"]),
            python: python.or_else(|| (!is_found).then(|| ">=3.10".into())),
            creators_python: if listing.has(".python-version") {
                None
            } else {
                listing.python.clone()
            },
        }
    }

    /// Whether uv has written the lock.
    pub(super) fn is_locked_by_uv(&self) -> bool {
        self.lock.as_deref().is_some_and(|lock| !OTHER_LOCKS.contains(&lock))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::project::listing::Entry;

    fn packages(files: &[(&str, &str)]) -> Packages {
        let folder = tempfile::tempdir().unwrap();
        let entry = |(path, text): &(&str, &str)| {
            std::fs::write(folder.path().join(path), text).unwrap();
            Entry { path: (*path).into(), len: 0, is_executable: false }
        };
        let (command, files) = (vec!["train.py".into()], files.iter().map(entry).collect());
        Packages::of(&Listing { command, files, ..Listing::default() }, folder.path())
    }

    #[test]
    fn each_way_to_name_packages_is_used_or_reported() {
        let project = ("pyproject.toml", "\u{feff}[ project ] # mine\r\nname = 'a'");
        let poetry = ("pyproject.toml", "[tool.poetry]\nname = 'a'");
        let script = ("train.py", "# /// script\r\n# requires-python = '==3.11.*'\r\n# ///\r\n");
        for (files, expected) in [
            (&[project, ("uv.lock", "")][..], "pyproject.toml | uv.lock | "),
            (&[poetry, ("poetry.lock", "")], "pyproject.toml | poetry.lock | "),
            (&[script, ("train.py.lock", "")], "train.py | train.py.lock | "),
            (&[("pyproject.toml", "[tool.ruff]"), ("setup.py", "")], "setup.py |  | "),
            (&[("requirements.txt", ""), ("Pipfile", "")], "requirements.txt |  | "),
            (&[("environment.yml", ""), ("uv.lock", "")], " |  | environment.yml"),
            (&[("pyproject.toml", "[tool.poetry]\npackage-mode = false")], " |  | pyproject.toml"),
        ] {
            let Packages { sources, lock, unread, .. } = packages(files);
            let found = [sources.join(" "), lock.unwrap_or_default(), unread.join(" ")];
            assert_eq!(found.join(" | "), expected);
        }
        assert_eq!(packages(&[script]).python.as_deref(), Some("==3.11.*"));
    }
}
