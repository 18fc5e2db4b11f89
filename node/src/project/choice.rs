//! Which files of a folder are offered to friends, and which never are.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use super::listing::{Entry, FILES_MAX, FORBIDDEN_FOLDERS, is_plain};
use crate::storage::identity;
use crate::system::is_executable;

/// Files and folders with these names hold secrets. A star stands for any text.
const SECRET: &str = ".env .env.* *.env .envrc *.key *.pem *.p12 *.pfx id_rsa* id_dsa* id_ecdsa* id_ed25519* .ssh .gnupg .aws .netrc \
    .pypirc .npmrc .git-credentials kaggle.json credentials*.json";

/// A private key has this text near its beginning, after its kind.
const KEY_MARK: &[u8] = b" PRIVATE KEY-----\n";
const KEY_MARK_WITHIN: u64 = 128;

/// Some files of a folder.
#[derive(Debug, Default)]
pub(crate) struct Choice {
    /// The folder, without links.
    root: PathBuf,
    /// The files by their paths.
    pub(crate) files: BTreeMap<String, Entry>,
    /// What is never sent, and why.
    pub(crate) withheld: BTreeMap<String, &'static str>,
}

/// The files that git tracks in a folder, and those that it neither tracks nor ignores. `None` without git.
pub(crate) fn known_to_git(folder: &Path) -> Option<[Vec<PathBuf>; 2]> {
    let list = |flags: [&str; 2]| {
        let mut git = Command::new("git");
        git.args(["ls-files", "-z"]).args(flags).current_dir(folder).stdin(Stdio::null());
        let listed = git.output().ok().filter(|output| output.status.success())?.stdout;
        Some(Vec::from_iter(
            String::from_utf8_lossy(&listed).split_terminator('\0').map(PathBuf::from),
        ))
    };
    Some([list(["--cached", "--recurse-submodules"])?, list(["--others", "--exclude-standard"])?])
}

fn is_secret(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    SECRET.split_whitespace().any(|pattern| match pattern.split_once('*') {
        Some((start, end)) => name.starts_with(start) && name.ends_with(end),
        None => name == pattern,
    })
}

fn has_private_key(path: &Path) -> bool {
    let mut start = Vec::new();
    // A file that cannot be read is reported when it is hashed.
    let _ = std::fs::File::open(path)
        .and_then(|file| file.take(KEY_MARK_WITHIN).read_to_end(&mut start));
    start.retain(|byte| *byte != b'\r');
    start.windows(KEY_MARK.len()).any(|text| text == KEY_MARK)
}

impl Choice {
    /// None of the files of this folder yet.
    pub(crate) fn within(folder: &Path) -> Result<Choice> {
        let root = folder.canonicalize().with_context(|| folder.display().to_string())?;
        Ok(Choice { root, ..Choice::default() })
    }

    /// The folder.
    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// Adds a file, or all files of a folder. Its path is relative to the root. One that does not exist is passed over.
    pub(crate) fn add(&mut self, path: &Path) -> Result<()> {
        self.walk(path, &mut Vec::new())
    }

    /// `above` has the folders that lead here, so that links cannot lead in a circle.
    fn walk(&mut self, path: &Path, above: &mut Vec<PathBuf>) -> Result<()> {
        let Ok(real) = self.root.join(path).canonicalize() else { return Ok(()) };
        let name = Vec::from_iter(path.iter().map(|name| name.to_string_lossy())).join("/");
        if let Some(why) = self.objection(path, &real) {
            self.withheld.extend((!why.is_empty()).then_some((name, why)));
        } else if real.is_file() {
            let about = real.metadata().with_context(|| name.clone())?;
            let entry = Entry {
                path: name.clone(),
                len: about.len(),
                is_executable: is_executable(&about),
            };
            self.files.insert(name, entry);
            ensure!(
                self.files.len() <= FILES_MAX,
                "a project has at most {FILES_MAX} files; put the data into archives"
            );
        } else if real.is_dir() && !above.contains(&real) {
            let entries =
                real.read_dir().with_context(|| format!("cannot read the folder {name}"))?;
            above.push(real);
            entries
                .flatten()
                .try_for_each(|entry| self.walk(&path.join(entry.file_name()), above))?;
            above.pop();
        }
        Ok(())
    }

    /// Why what is at `path`, and really at `real`, is never sent. The reason is empty for what nobody would miss.
    fn objection(&self, path: &Path, real: &Path) -> Option<&'static str> {
        let Ok(inner) = real.strip_prefix(&self.root) else {
            return Some("a link out of the folder");
        };
        let names = || path.iter().chain(inner).map(|name| name.to_string_lossy());
        let folders = || real.ancestors().take_while(|folder| *folder != self.root);
        let is_in = |marker: &str| folders().any(|folder| folder.join(marker).is_file());
        let is_named = |text: Option<&str>| {
            text.is_some_and(|text| {
                text.is_empty() || is_plain(&text.replace(std::path::MAIN_SEPARATOR, "/"))
            })
        };
        if names().any(|name| FORBIDDEN_FOLDERS.contains(&&*name)) || is_in("pyvenv.cfg") {
            Some("")
        } else if names().any(|name| is_secret(&name)) || (real.is_file() && has_private_key(real))
        {
            Some("may be secret")
        } else if is_in(identity::FILE_NAME) || self.root.join(identity::FILE_NAME).is_file() {
            Some("a node's data directory")
        } else {
            (!is_named(path.to_str())).then_some("its name does not work on all systems")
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
        std::fs::write(root.join("deploy"), [b"-----BEGIN MADE UP", KEY_MARK].concat()).unwrap();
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
