//! Lets uv install a project's packages into an environment.

use std::io::stderr;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use toml::Table;

use super::lock::{Constraints, of_the_device, split_pins};
use super::packages::Packages;
use super::portable::Copies;
use crate::script::Workplace;
use crate::storage::file::write_atomically;

/// The variable with which a user chooses the build of PyTorch.
pub(super) const BACKEND: &str = "UV_TORCH_BACKEND";

const FAILED: &str = "uv could not install the project's packages; its lines above say why. To use a Python of your own, put its command after --";

const REQUIREMENTS: &str = "requirements.txt";

/// A project has no `.git` at a friend, so tools that take a version from there get this one.
const VERSION: &str = "0.0.0";
const VERSION_VARIABLES: [&str; 3] =
    ["PDM_BUILD_SCM_VERSION", "POETRY_DYNAMIC_VERSIONING_BYPASS", "UV_DYNAMIC_VERSIONING_BYPASS"];

/// uv, at work for a project.
pub(super) struct Uv<'a> {
    pub(super) place: &'a Workplace,
    /// `None` for the one that uv chooses.
    pub(super) environment: Option<&'a Path>,
    pub(super) packages: &'a Packages,
}

fn utf8(path: &Path) -> Result<String> {
    Ok(path.to_str().context("the path of the data directory is not UTF-8")?.to_owned())
}

impl Uv<'_> {
    /// Runs uv with these further variables. Returns whether it has ended well.
    pub(super) fn run(&self, words: &[&str], variables: &[(&str, &str)]) -> Result<bool> {
        let mut command = Command::new("uv");
        command.args(words).current_dir(&self.place.folder).env_remove("RUMORMILL_TICKET");
        command.envs(variables.iter().copied()).envs(VERSION_VARIABLES.map(|name| (name, VERSION)));
        if let Some(name) = &self.packages.name {
            let name = name.to_ascii_uppercase().replace(['-', '.'], "_");
            command.env(format!("SETUPTOOLS_SCM_PRETEND_VERSION_FOR_{name}"), VERSION);
        }
        if let Some(environment) = self.environment {
            command.env("VIRTUAL_ENV", environment).env("UV_PROJECT_ENVIRONMENT", environment);
            command.env_remove("UV_SYSTEM_PYTHON").env_remove("UV_PYTHON");
        }
        command.stdin(Stdio::null()).stdout(stderr()).stderr(Stdio::piped());
        let mut child = command.spawn().context("cannot start uv")?;
        child.stderr.take().into_iter().for_each(|output| self.place.tail.pass_on(output));
        Ok(child.wait().context("uv")?.success())
    }

    /// Runs a command of uv that makes an environment. Pinned packages often have no wheels for a newer Python, so it first asks
    /// for the creator's version.
    pub(super) fn with_creators_python(&self, words: &[&str]) -> Result<bool> {
        let with = |python: Option<&String>| {
            let flag = Vec::from_iter(python.iter().flat_map(|python| ["--python", python]));
            self.run(&[&words[..1], &flag, &words[1..]].concat(), &[])
        };
        if let Some(version) = &self.packages.creators_python {
            if with(Some(version))? {
                return Ok(true);
            }
            say!("the run's creator has Python {version}; uv tries again with another one");
        }
        with(self.packages.python.as_ref())
    }

    /// Installs the project's packages, and those that it `always` needs.
    pub(super) fn install(&self, always: &[&str]) -> Result<()> {
        let (environment, packages) = (self.environment.context("no environment")?, self.packages);
        let versions = packages.lock.as_ref().map(|lock| format!(", in the versions of {lock},"));
        say!(
            "uv installs the project's packages{} into {}",
            versions.unwrap_or_default(),
            environment.display()
        );
        ensure!(
            self.with_creators_python(&["venv", "--allow-existing", &utf8(environment)?])?,
            FAILED
        );

        let mut wanted = Vec::from_iter(always.iter().map(|name| (*name).to_owned()));
        let mut limits = Vec::new();
        let mut replaced = packages.pytorch.clone();
        match &packages.lock {
            Some(lock) if packages.is_locked_by_uv() => {
                let [pytorch, others] = self.install_locked(lock)?;
                wanted.extend(["--requirements".into(), self.write("pytorch.txt", &pytorch)?]);
                limits.extend(["--constraints".into(), self.write("locked.txt", &others)?]);
            }
            Some(lock) => {
                let Constraints { lines, overrides, of_indexes } =
                    Constraints::of(&self.read_lock(lock)?);
                limits.extend(["--constraints".into(), self.write("locked.txt", &lines)?]);
                replaced += &overrides;
                of_indexes.iter().try_for_each(|[index, line]| self.install_from(index, line))?;
            }
            None => {}
        }
        if !replaced.is_empty() {
            limits.extend(["--overrides".into(), self.write("overrides.txt", &replaced)?]);
        }
        let mut copies = Copies::default();
        for source in &packages.sources {
            if source == REQUIREMENTS {
                let file = copies.of(&self.place.folder.join(source), 0)?;
                let name = file.strip_prefix(&self.place.folder).unwrap_or(&file);
                wanted.extend(["--requirements".into(), utf8(name)?]);
            } else if !packages.is_locked_by_uv() {
                wanted.extend(["--requirements".into(), source.clone()]);
            }
        }
        let limits = Vec::from_iter(limits.iter().map(String::as_str));
        let wanted = Vec::from_iter(wanted.iter().map(String::as_str));
        self.install_for_device(&[&["pip", "install"][..], &wanted, &limits].concat())?;

        let mut own = vec!["pip", "install", "--editable=."];
        own.extend(if packages.is_locked_by_uv() { &["--no-deps"][..] } else { &limits });
        if packages.is_package && !self.run(&own, &[("SETUPTOOLS_SCM_PRETEND_VERSION", VERSION)])? {
            say!(
                "warning: the project itself is not installed as a package; its script may still run"
            );
        }
        Ok(())
    }

    /// Installs what a lock of uv names, each package from its index and with its hash, except for the build of PyTorch. Returns the
    /// pins of that PyTorch, and those of the other packages.
    fn install_locked(&self, lock: &str) -> Result<[String; 2]> {
        let scope = |of_project| match lock.strip_suffix(".py.lock") {
            Some(_) => vec!["--frozen", "--script", lock.trim_end_matches(".lock")],
            None => vec!["--frozen", of_project],
        };
        let left_out = of_the_device(&self.read_lock(lock)?);
        let mut sync =
            [vec!["sync", "--active", "--inexact"], scope("--no-install-project")].concat();
        sync.extend(left_out.iter().flat_map(|name| ["--no-install-package", name]));
        ensure!(self.run(&sync, &[])?, FAILED);

        let file = self.write("exported.txt", "")?;
        let export = vec!["export", "--quiet", "--no-hashes", "--output-file", &file];
        let is_read = self.run(&[export, scope("--no-emit-project")].concat(), &[])?;
        ensure!(is_read, "uv cannot read {lock}; its lines above say why");
        let [pytorch, others] = split_pins(&std::fs::read_to_string(&file).context(file.clone())?);
        Ok([if left_out.is_empty() { String::new() } else { pytorch }, others])
    }

    /// The index of PyTorch has a build for each device. A user may have chosen one, or may reach only a mirror of PyPI.
    fn install_for_device(&self, words: &[&str]) -> Result<()> {
        if std::env::var_os(BACKEND).is_none() {
            if self.run(&[words, &["--torch-backend=auto"]].concat(), &[])? {
                return Ok(());
            }
            say!("uv tries again, with the usual build of PyTorch");
        }
        ensure!(self.run(words, &[])?, FAILED);
        Ok(())
    }

    /// Installs one package from its own index. Given all packages at once, uv would take each name that this index has from there.
    fn install_from(&self, index: &str, line: &str) -> Result<()> {
        let (index, file) = (format!("--index={index}"), self.write("package.txt", line)?);
        let is_installed = self.run(&["pip", "install", "--no-deps", &index, "-r", &file], &[])?;
        // This system may not need it. If it does, the hash keeps a stranger's package of that name out.
        ensure!(is_installed || line.contains("--hash"), FAILED);
        Ok(())
    }

    fn read_lock(&self, lock: &str) -> Result<Table> {
        let text = std::fs::read_to_string(self.place.folder.join(lock));
        text.with_context(|| lock.to_owned())?.parse().with_context(|| lock.to_owned())
    }

    /// Writes a file beside the environment, and returns its path.
    fn write(&self, name: &str, text: &str) -> Result<String> {
        let path = self.environment.context("no environment")?.with_file_name(name);
        write_atomically(&path, text)?;
        utf8(&path)
    }
}
