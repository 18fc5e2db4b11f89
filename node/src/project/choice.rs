//! Which files of a folder are offered to friends, and which never are.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};

use anyhow::{Context, Result, ensure};

use super::listing::{Entry, FILES_MAX, FORBIDDEN_FOLDERS, LACKING_MAX, Listing, is_plain};
use super::secrets::{is_run_file, is_secret_name};
use crate::storage::{identity, log};
use crate::system::is_executable;

/// A folder with one of these is a virtual environment.
const ENVIRONMENT_MARKS: [&str; 2] = ["pyvenv.cfg", "conda-meta"];

/// A folder with one of these is a node's data directory.
const NODE_MARKS: [&str; 2] = [identity::FILE_NAME, log::LOG_NAME];

/// Why something is never sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub(crate) enum Why {
    #[display("a link out of the folder")]
    Outside,
    #[display("a link without a target; with git-annex, `git annex get` fetches it")]
    NoTarget,
    #[display("a virtual environment, or a folder of git or Python")]
    OfTools,
    #[display("files with this name hold secrets; rename it if it has none")]
    Secret,
    #[display("a run file, which admits its holder")]
    RunFile,
    #[display("a node's data directory")]
    OfNode,
    #[display("its name is not UTF-8; rename it")]
    NotText,
    #[display("its name has a sign that hides text or that other systems forbid; rename it")]
    OddName,
    #[display("neither a file nor a folder")]
    Special,
}

/// Some files of a folder.
#[derive(Debug, Default)]
pub(crate) struct Choice {
    /// The folder, without links.
    root: PathBuf,
    /// The files by their paths.
    pub(crate) files: BTreeMap<String, Entry>,
    /// The empty folders.
    folders: BTreeSet<String>,
    /// What is never sent, and why.
    pub(crate) withheld: BTreeMap<String, Why>,
}

/// A path as a listing has it.
fn listed(path: &Path) -> String {
    Vec::from_iter(path.iter().map(|name| name.to_string_lossy())).join("/")
}

/// Whether git-annex keeps a file's bytes at this path. DataLad does so, too.
fn is_annexed(real: &Path) -> bool {
    let in_git = Vec::from_iter(real.iter().skip_while(|name| *name != ".git"));
    in_git.windows(2).any(|names| names == ["annex", "objects"]) && real.is_file()
}

impl Choice {
    /// None of the files of this folder yet.
    pub(crate) fn within(folder: &Path) -> Result<Choice> {
        let root = dunce::canonicalize(folder).with_context(|| folder.display().to_string())?;
        Ok(Choice { root, ..Choice::default() })
    }

    /// The folder.
    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// A path of the user, relative to the root, if it lies there. The root may be reached through links; those within it stay.
    pub(crate) fn inner(&self, path: &Path) -> Option<PathBuf> {
        let is_root =
            |above: &&Path| dunce::canonicalize(above).is_ok_and(|real| real == self.root);
        let start = path.ancestors().filter(|_| path.is_absolute()).filter(is_root).last();
        let inner = start.map_or(Some(path), |start| path.strip_prefix(start).ok())?;
        let parts = inner.components().filter(|part| *part != Component::CurDir);
        parts.map(|part| matches!(part, Component::Normal(_)).then_some(part)).collect()
    }

    /// What a listing would call a path of the user.
    pub(crate) fn name_of(&self, path: &Path) -> Option<String> {
        self.inner(path).as_deref().map(listed)
    }

    /// Whether this file is chosen, or anything in this folder.
    pub(crate) fn has(&self, path: &str) -> bool {
        self.files.keys().chain(&self.folders).any(|own| Path::new(own).starts_with(path))
    }

    /// Adds a file, or all files of a folder. Its path is relative to the root. One that does not exist is passed over.
    pub(crate) fn add(&mut self, path: &Path) -> Result<()> {
        self.walk(path, &mut Vec::new())
    }

    /// Adds a file or a folder that the user has named.
    pub(crate) fn include(&mut self, path: &Path) -> Result<()> {
        ensure!(path.exists(), "there is no such file or folder");
        let inner = self.inner(path);
        self.add(&inner.context(
            "only what lies in this folder is sent; move it here, and name it without `..`",
        )?)
    }

    /// Takes back a file, or all files of a folder.
    pub(crate) fn exclude(&mut self, path: &str) {
        let stays = |name: &String| !Path::new(name).starts_with(path);
        self.files.retain(|name, _| stays(name));
        self.folders.retain(stays);
        self.withheld.retain(|name, _| stays(name));
    }

    /// Adds the files that git tracks. A tracked link may lead to others, which git may even ignore. Those become `unsure`.
    pub(crate) fn add_tracked(&mut self, tracked: &[PathBuf], unsure: &mut Choice) -> Result<()> {
        let all = BTreeSet::from_iter(tracked.iter().map(|path| self.root.join(path)));
        for path in tracked {
            let has_link = path.ancestors().any(|above| self.root.join(above).is_symlink());
            if !has_link && !self.root.join(path).is_dir() {
                self.add(path)?;
                continue;
            }
            let mut behind = Choice { root: self.root.clone(), ..Choice::default() };
            behind.add(path)?;
            self.withheld.append(&mut behind.withheld);
            for (name, entry) in behind.files {
                let real = dunce::canonicalize(self.root.join(&name)).unwrap_or_default();
                let is_tracked = all.contains(&real) || is_annexed(&real);
                if is_tracked { &mut *self } else { &mut *unsure }.files.insert(name, entry);
            }
        }
        Ok(())
    }

    /// Takes the `unsure` files that an earlier project has had, or `all` of its files that still exist.
    pub(crate) fn keep(&mut self, earlier: &Listing, unsure: &mut Choice, all: bool) -> Result<()> {
        for Entry { path, .. } in &earlier.files {
            self.files.extend(unsure.files.remove_entry(path));
            if all && !self.files.contains_key(path) && self.root.join(path).is_file() {
                self.add(path.as_ref())?;
            }
        }
        // A script may have filled them.
        let is_there = |path: &&String| self.root.join(path).is_dir();
        self.folders.extend(earlier.folders.iter().filter(is_there).cloned());
        Ok(())
    }

    /// Those of these paths that are not chosen, and that a script might need.
    pub(crate) fn missed(&self, paths: &[PathBuf]) -> impl Iterator<Item = String> {
        let is_by_product = |name: &str| {
            name.split('/').any(|name| name.starts_with('.'))
                || [".pyc", ".egg-info", ".log"].iter().any(|end| name.ends_with(end))
        };
        let is_needed = move |path: &&PathBuf| {
            let why = self.objection(path, &self.root.join(path));
            why.is_none() && !is_by_product(&listed(path))
        };
        // A look at each chosen file for each of very many paths would take long.
        let needed = paths.iter().filter(is_needed).map(|path| listed(path));
        needed
            .filter(|name| !self.files.contains_key(name))
            .take(LACKING_MAX)
            .filter(|name| !self.has(name))
    }

    /// The list of these files, without hashes yet. Friends are told what is withheld, except for the names of secrets.
    pub(crate) fn into_listing(self, command: Vec<String>) -> Listing {
        let is_told =
            |why: &Why| ![Why::Secret, Why::RunFile, Why::OfNode, Why::OfTools].contains(why);
        let lacking = self.withheld.iter().filter(|(_, why)| is_told(why)).take(LACKING_MAX);
        Listing {
            command,
            lacking: lacking.map(|(path, _)| rumormill::data::excerpt(path)).collect(),
            files: self.files.into_values().collect(),
            folders: self.folders.into_iter().collect(),
            ..Listing::default()
        }
    }

    /// `above` has the folders that lead here, so that links cannot lead in a circle.
    fn walk(&mut self, path: &Path, above: &mut Vec<PathBuf>) -> Result<()> {
        let (whole, name) = (self.root.join(path), listed(path));
        let Ok(real) = dunce::canonicalize(&whole) else {
            self.withheld.extend(whole.is_symlink().then_some((name, Why::NoTarget)));
            return Ok(());
        };
        if let Some(why) = self.objection(path, &real) {
            // Nobody misses these within a folder.
            let is_named = above.is_empty() || why != Why::OfTools;
            self.withheld.extend(is_named.then_some((name, why)));
        } else if real.is_file() {
            let about = real.metadata().with_context(|| name.clone())?;
            let entry = Entry {
                path: name.clone(),
                len: about.len(),
                is_executable: is_executable(&about),
            };
            self.files.insert(name, entry);
            ensure!(
                self.files.len() + self.folders.len() <= FILES_MAX,
                "a project has at most {FILES_MAX} files; put the data into archives"
            );
        } else if !above.contains(&real) {
            let entries =
                real.read_dir().with_context(|| format!("cannot read the folder {name}"))?;
            let count = |own: &Choice| own.files.len() + own.folders.len();
            let before = count(self);
            above.push(real);
            entries
                .flatten()
                .try_for_each(|entry| self.walk(&path.join(entry.file_name()), above))?;
            above.pop();
            let mut within = self.files.range(format!("{name}/")..format!("{name}0"));
            if count(self) == before && within.next().is_none() && !name.is_empty() {
                self.folders.insert(name);
            }
        }
        Ok(())
    }

    /// Why what is at `path`, and really at `real`, is never sent.
    fn objection(&self, path: &Path, real: &Path) -> Option<Why> {
        let linked = self.root.join(path);
        let place = if is_annexed(real) { &linked } else { real };
        let Ok(inner) = place.strip_prefix(&self.root) else { return Some(Why::Outside) };
        let names = || path.iter().chain(inner).map(|name| name.to_string_lossy());
        let folders = || place.ancestors().take_while(|folder| *folder != self.root);
        let is_in = |marker: &str| folders().any(|folder| folder.join(marker).exists());
        let is_of_tools = names().any(|name| FORBIDDEN_FOLDERS.contains(&&*name));
        if is_of_tools || ENVIRONMENT_MARKS.into_iter().any(is_in) {
            Some(Why::OfTools)
        } else if names().any(|name| is_secret_name(&name)) {
            Some(Why::Secret)
        } else if real.is_file() && is_run_file(real) {
            Some(Why::RunFile)
        } else if NODE_MARKS.into_iter().any(|mark| is_in(mark) || self.root.join(mark).is_file()) {
            Some(Why::OfNode)
        } else if path.to_str().is_none() {
            Some(Why::NotText)
        } else if path != Path::new("") && !is_plain(&listed(path)) {
            Some(Why::OddName)
        } else {
            (!real.is_file() && !real.is_dir()).then_some(Why::Special)
        }
    }
}

#[cfg(all(test, unix))]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn secrets_and_what_lies_behind_links_out_of_the_folder_are_withheld() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().join("project");
        let plain = ["train.py", "data/rows.bin", "../outside/diary.txt"];
        let others =
            [".env", "run.key", "a/.env.local", ".git/config", ".venv/pyvenv.cfg", ".venv/x.py"];
        for name in plain.into_iter().chain(others).chain(["node/identity.key", "node/ticket"]) {
            std::fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
            std::fs::write(root.join(name), "text").unwrap();
        }
        std::fs::write(root.join("deploy"), "[run]\nbase_hash = \"00\"").unwrap();
        let links = [
            ("out", "../outside"),
            ("settings", ".env"),
            ("main.py", "train.py"),
            ("data/up", ".."),
        ];
        links.into_iter().for_each(|(name, target)| symlink(target, root.join(name)).unwrap());
        let mut choice = Choice::within(&root).unwrap();
        ["", "out/diary.txt", "node/ticket"]
            .into_iter()
            .for_each(|path| choice.add(path.as_ref()).unwrap());
        assert_eq!(Vec::from_iter(choice.files.keys()), ["data/rows.bin", "main.py", "train.py"]);
        assert_eq!(
            Vec::from_iter(choice.withheld.into_keys()).join(" "),
            ".env a/.env.local deploy node node/ticket out out/diary.txt run.key settings"
        );
    }
}
