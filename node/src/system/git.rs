//! What git knows of a folder, and keeping a secret out of its commits.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

/// The files of a folder, by their paths within it. Submodules and other inner repositories count as a part of it.
#[derive(Debug, Default)]
pub(crate) struct Known {
    pub(crate) tracked: Vec<PathBuf>,
    /// Those that git neither tracks nor ignores.
    pub(crate) others: Vec<PathBuf>,
    /// Those that it ignores. A folder stands for all of its files.
    pub(crate) ignored: Vec<PathBuf>,
}

/// Whether a whole path lies in a repository.
pub(crate) fn is_in_repository(path: &Path) -> bool {
    path.ancestors().any(|above| above.join(".git").exists())
}

/// The paths that a command of git prints, with this byte after each.
fn ask(folder: &Path, words: &[&str], end: u8) -> Result<Vec<PathBuf>> {
    let mut git = Command::new("git");
    let output = git.args(words).current_dir(folder).stdin(Stdio::null()).output();
    let output = output.context("git cannot be started; install it")?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    let paths = output.stdout.split(|byte| *byte == end).filter(|path| !path.is_empty());
    Ok(paths.map(super::path_of_bytes).collect())
}

impl Known {
    /// Asks git about a folder without links. `None` if that is in no repository.
    ///
    /// # Errors
    /// It is in one, but git fails. Nothing says then which files are private.
    pub(crate) fn of(root: &Path) -> Result<Option<Known>> {
        let mut known = Known::default();
        is_in_repository(root)
            .then(|| known.add(root, Path::new(""), true).map(|()| known))
            .transpose()
    }

    /// Adds the repository at a path. What it tracks counts as tracked only if it `is_tracked` itself.
    fn add(&mut self, root: &Path, inner: &Path, is_tracked: bool) -> Result<()> {
        let folder = root.join(inner);
        let list = |flags: &[&str]| {
            let paths = ask(&folder, &[&["ls-files", "-z"], flags].concat(), 0)
                .with_context(|| format!("git cannot list the files of {}", folder.display()))?;
            anyhow::Ok(paths.into_iter().map(|path| inner.join(path)))
        };
        self.ignored.extend(list(&["--others", "--exclude-standard", "--ignored", "--directory"])?);
        let tracked = list(&["--cached"])?.map(|path| (path, is_tracked));
        let others = list(&["--others", "--exclude-standard"])?.map(|path| (path, false));
        for (path, is_tracked) in tracked.chain(others) {
            let whole = root.join(&path);
            if !whole.is_symlink() && whole.join(".git").exists() && path != inner {
                self.add(root, &path, is_tracked)?;
            } else {
                if is_tracked { &mut self.tracked } else { &mut self.others }.push(path);
            }
        }
        Ok(())
    }
}

/// Makes git ignore a file. Within a repository, that changes none of its files. Elsewhere, a `.gitignore` is there for a later one.
pub(crate) fn ignore(file: &Path) -> Result<()> {
    let file = dunce::canonicalize(file)?;
    let (folder, name) = file.parent().zip(file.file_name()).context("it is no file")?;
    let answer =
        |words: &[&str]| is_in_repository(folder).then(|| ask(folder, words, b'\n').ok())?;
    let place = answer(&["rev-parse", "--git-path", "info/exclude", "--show-prefix"]);
    let (list, prefix) = match place.as_deref() {
        Some([list, prefix @ ..]) => (folder.join(list), PathBuf::from_iter(prefix)),
        _ => (folder.join(".gitignore"), PathBuf::new()),
    };
    let mut line = String::from("/");
    for letter in format!("{}{}", prefix.display(), name.display()).chars() {
        line.extend(r"\*?[".contains(letter).then_some('\\').into_iter().chain([letter]));
    }
    let known = String::from_utf8_lossy(&std::fs::read(&list).unwrap_or_default()).into_owned();
    if known.lines().any(|known| known == line) {
        return Ok(());
    }
    let start = if known.is_empty() || known.ends_with('\n') { "" } else { "\n" };
    std::fs::create_dir_all(list.parent().unwrap_or(folder))
        .and_then(|()| std::fs::File::options().append(true).create(true).open(&list))
        .and_then(|mut list| writeln!(list, "{start}{line}"))
        .with_context(|| format!("cannot write {}", list.display()))
}
