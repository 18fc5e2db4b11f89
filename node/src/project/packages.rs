//! Which packages a project names, and which of their versions it has locked.

use std::collections::BTreeMap;
use std::path::Path;

use toml::Table;

use super::listing::Listing;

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

fn value<'a>(table: &'a Table, keys: &[&str]) -> Option<&'a toml::Value> {
    keys[1..].iter().try_fold(table.get(keys[0])?, |value, key| value.get(key))
}

fn text(table: &Table, keys: &[&str]) -> Option<String> {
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
        Packages {
            unread: others.filter(|_| sources.is_empty()).cloned().collect(),
            sources,
            lock: of_script.or_else(|| of_project.find_map(present)),
            is_package: has_setup || (is_named && has(&["build-system"])),
            name: text(&project, &["project", "name"]),
            python: python.or_else(|| (!is_found).then(|| ">=3.10".into())),
        }
    }

    /// Whether uv has written the lock.
    pub(super) fn is_locked_by_uv(&self) -> bool {
        self.lock.as_deref().is_some_and(|lock| !OTHER_LOCKS.contains(&lock))
    }
}

/// The versions in a lock of Poetry or PDM, as lines of a requirements file. A package with several of them is left to the resolver.
pub(super) fn locked_versions(lock: &str) -> Result<String, toml::de::Error> {
    let (lock, mut versions) = (lock.parse::<Table>()?, BTreeMap::new());
    let all = lock.get("package").and_then(|all| all.as_array()).into_iter().flatten();
    for package in all.filter_map(|package| package.as_table()) {
        if let Some((name, version)) = text(package, &["name"]).zip(text(package, &["version"])) {
            let known = versions.entry(name).or_insert(Some(version.clone()));
            known.take_if(|known| *known != version);
        }
    }
    let line = |(name, version): (_, Option<String>)| Some(format!("{name}=={}\n", version?));
    Ok(versions.into_iter().filter_map(line).collect())
}

/// Locked requirements that keep PyTorch's version, but not its build for the creator's device.
pub(super) fn for_any_device(requirements: &str) -> String {
    let is_of_a_build = |line: &&str| {
        ["nvidia-", "cuda-", "triton==", "pytorch-triton"].iter().any(|own| line.starts_with(own))
    };
    let without_build = |line: &str| match line.split_once('+') {
        Some((start, build)) if start.starts_with("torch") && start.contains("==") => {
            format!("{start}{}\n", build.find(' ').map_or("", |end| &build[end..]))
        }
        _ => format!("{line}\n"),
    };
    requirements.lines().filter(|line| !is_of_a_build(line)).map(without_build).collect()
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

    #[test]
    fn a_lock_fixes_versions_but_not_the_build_of_pytorch() {
        let all = [("a", "1"), ("b", "1"), ("b", "2"), ("torch", "2.4+cu121"), ("nvidia-x", "3")];
        let lock =
            all.map(|(name, own)| format!("[[package]]\nname = '{name}'\nversion = '{own}'\n"));
        assert_eq!(for_any_device(&locked_versions(&lock.concat()).unwrap()), "a==1\ntorch==2.4\n");
        let exported =
            "torchvision==0.19+cpu ; os_name == 'nt'\ntorchx @ git+https://example.org/x\n";
        assert_eq!(for_any_device(exported), exported.replace("+cpu", ""));
    }
}
