//! The Python with which a friend runs a project. `uv` installs the packages that the project names, with the PyTorch that fits the device.

use std::io::stderr;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};

use super::Project;
use super::listing::Listing;
use crate::script::Workplace;
use crate::storage::file::write_atomically;

/// What every script needs.
const ALWAYS: [&str; 2] = ["torch", "numpy"];

/// The file of an environment that has the hash of the project for which it is complete.
const COMPLETE: &str = "rumormill-project";

const INSTALL_UV: &str =
    "install uv, such as with `pip install uv`, and run the same command again";

/// The project's files that name packages.
pub(crate) fn sources(project: &Project) -> Vec<&str> {
    let Listing { command, .. } = &project.listing;
    let has_line = |path: &str, wanted: &str| {
        let text = || std::fs::read_to_string(project.root().join(path)).unwrap_or_default();
        project.listing.has(path) && text().lines().any(|line| line.trim_end() == wanted)
    };
    let scripts = command.iter().map(String::as_str);
    let inline = scripts.filter(|word| word.ends_with(".py") && has_line(word, "# /// script"));
    let pyproject = Some("pyproject.toml").filter(|path| has_line(path, "[project]"));
    let requirements = Some("requirements.txt").filter(|path| project.listing.has(path));
    inline.chain(pyproject).chain(requirements).collect()
}

/// Whether a program of this machine ends well.
fn succeeds(program: &str, words: &[&str]) -> bool {
    let mut command = Command::new(program);
    command.args(words).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command.status().is_ok_and(|status| status.success())
}

/// Where and how this command runs the project. It may install packages, so the user must have agreed.
pub(crate) fn prepare(project: &Project, command: &mut [String]) -> Result<Workplace> {
    let whole = |path: &Path| std::path::absolute(path).with_context(|| path.display().to_string());
    let (folder, environment) =
        (whole(project.root())?, whole(&project.folder().join("environment"))?);
    let (sources, has_uv) = (sources(project), succeeds("uv", &["--version"]));
    let is_complete =
        std::fs::read_to_string(environment.join(COMPLETE)).is_ok_and(|hash| hash == project.hash);
    if command[0] == "uv" {
        ensure!(has_uv, "the project's command needs uv; {INSTALL_UV}");
        return Ok(Workplace { folder, environment: None });
    }
    if is_complete {
        return Ok(Workplace { folder, environment: Some(environment) });
    }
    let has_all =
        |python: &&str| succeeds(python, &["-c", &format!("import {}", ALWAYS.join(", "))]);
    let is_own_enough = sources.is_empty() || !has_uv;
    if let Some(python) =
        is_own_enough.then(|| ["python", "python3"].into_iter().find(has_all)).flatten()
    {
        if !sources.is_empty() {
            say!(
                "note: without uv, your own Python runs the project. If it lacks a package of {}, {INSTALL_UV}",
                sources.join(" or ")
            );
        }
        command
            .iter_mut()
            .take(1)
            .filter(|word| *word == "python")
            .for_each(|word| *word = python.into());
        return Ok(Workplace { folder, environment: None });
    }
    if !has_uv {
        let more = String::from_iter(
            sources
                .iter()
                .map(|path| format!(", and the packages of {}", folder.join(path).display())),
        );
        bail!(
            "the project needs a Python with torch and numpy{more}; install these, or {INSTALL_UV}"
        );
    }
    install(&folder, &environment, &sources)?;
    write_atomically(&environment.join(COMPLETE), &project.hash)?;
    Ok(Workplace { folder, environment: Some(environment) })
}

fn install(folder: &Path, environment: &Path, sources: &[&str]) -> Result<()> {
    say!("uv installs the project's packages into {}", environment.display());
    let uv = |words: &[&str]| -> Result<bool> {
        let mut command = Command::new("uv");
        command
            .args(words)
            .arg(environment)
            .current_dir(folder)
            .stdin(Stdio::null())
            .stdout(stderr());
        Ok(command.env_remove("RUMORMILL_TICKET").status().context("cannot start uv")?.success())
    };
    let names_python =
        sources.contains(&"pyproject.toml") || folder.join(".python-version").exists();
    let python: &[&str] = if names_python { &[] } else { &["--python", ">=3.10"] };
    let is_package = sources.contains(&"pyproject.toml")
        && std::fs::read_to_string(folder.join("pyproject.toml"))
            .is_ok_and(|text| text.contains("[build-system]"));
    let mut words = [&["pip", "install"][..], &ALWAYS].concat();
    words.extend(sources.iter().flat_map(|path| ["--requirements", path]));
    words.extend(is_package.then_some("--editable=."));
    // The index of PyTorch has a build for each device. A user may have chosen one, or may reach only a mirror of PyPI.
    let for_device = || {
        match std::env::var_os("UV_TORCH_BACKEND") {
        Some(_) => Ok(false),
        None => uv(&[&words[..], &["--torch-backend=auto", "--python"]].concat()).inspect(|has_worked| {
            if !has_worked {
                say!("warning: uv has not installed the PyTorch for this device, so it tries the usual one");
            }
        }),
    }
    };
    ensure!(
        uv(&[&["venv", "--allow-existing"], python].concat())?
            && (for_device()? || uv(&[&words[..], &["--python"]].concat())?),
        "uv could not install the project's packages; its lines above say why. To use a Python of your own, put its command after --"
    );
    Ok(())
}
