//! The Python with which a friend runs a project. `uv` installs the packages that the project names, with the PyTorch that fits the device.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use super::Project;
use super::listing::is_python_version;
use super::packages::Packages;
use super::uv::{BACKEND, Uv};
use crate::script::Workplace;
use crate::script::tail::Tail;
use crate::storage::file::write_atomically;
use crate::system::{PROGRAMS, find_program, give_to_owner};

/// What every script needs.
const ALWAYS: [&str; 2] = ["torch", "numpy"];

/// The file of an environment that says for which project and which build of PyTorch it is complete.
const COMPLETE: &str = "rumormill-project";

const INSTALL_UV: &str =
    "install uv, such as with `pip install uv`, and run the same command again";

/// A program that prints the device that PyTorch can use. A build may see a card, and still lack its kernels.
const DEVICE: &str = "
import torch, numpy
try:
    if torch.cuda.is_available():
        print(torch.ones(1, device='cuda').add(1).item() and 'the GPU ' + torch.cuda.get_device_name())
    else:
        print('the GPU of this Mac' if torch.backends.mps.is_available() else 'only the CPU')
except Exception:
    print('only the CPU')
";

/// What a command prints, if it ends well.
fn output(command: &mut Command) -> Option<String> {
    let output = command.stdin(Stdio::null()).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// The version of the Python with which a command runs here, such as `3.12`.
pub(crate) fn python_of(command: &[String]) -> Option<String> {
    const VERSION: &str = "import sys; print('%d.%d' % sys.version_info[:2])";
    let program = Path::new(command.first()?);
    let name = program.file_stem()?.to_str()?;
    let pythons = match name {
        "uv" => vec![output(Command::new(program).args(["python", "find"]))?.into()],
        _ if name.starts_with("python") => vec![program.to_owned()],
        // A launcher such as torchrun lies beside its Python.
        _ => vec![program.with_file_name("python"), "python".into(), "python3".into()],
    };
    let version = |python: PathBuf| output(Command::new(python).args(["-c", VERSION]));
    pythons.into_iter().find_map(version).filter(|version| is_python_version(version))
}

/// Says which device a Python's PyTorch can use. Returns whether it misses a card, or `None` if there is no PyTorch.
fn tell_device(python: &mut Command) -> Option<bool> {
    let device = output(python.args(["-c", DEVICE]))?;
    let misses = !device.contains("GPU") && output(Command::new("nvidia-smi").arg("-L")).is_some();
    match misses {
        false => say!("PyTorch sees {device} here"),
        true => say!(
            "warning: this machine has an NVIDIA card, but its PyTorch can use only the CPU. If uv has installed it, choose another \
             build, such as with {BACKEND}=cu126, and run the same command again"
        ),
    }
    Some(misses)
}

/// Where and how this command runs the project. It may install packages, so the user must have agreed. `tail` gets the lines of uv.
/// Without `needs_torch`, it gets only the packages that the project names.
pub(crate) fn prepare(
    project: &Project,
    command: &mut [String],
    needs_torch: bool,
    tail: &Tail,
) -> Result<Workplace> {
    let whole = |path: &Path| std::path::absolute(path).with_context(|| path.display().to_string());
    let (folder, environment) =
        (whole(project.root())?, whole(&project.folder().join("environment"))?);
    let packages = Packages::of(&project.listing, &folder);
    let has_uv = output(Command::new("uv").arg("--version")).is_some();
    let place = Workplace { folder, environment: None, programs: None, tail: tail.clone() };
    if command[0] == "uv" {
        ensure!(has_uv, "the project's command needs uv; {INSTALL_UV}");
        // With flags, or with a script's own metadata, uv would make another environment than this one.
        if packages.sources == ["pyproject.toml"]
            && !command.iter().take(3).any(|word| word.starts_with('-'))
        {
            let uv = Uv { place: &place, environment: None, packages: &packages };
            if uv.with_creators_python(&["sync", "--inexact"])? && needs_torch {
                tell_device(Command::new("uv").args(["run", "python"]).current_dir(&place.folder));
            }
        }
        return Ok(place);
    }
    let (python, note) = (environment.join(PROGRAMS).join("python"), environment.join(COMPLETE));
    let (backend, noted) = (
        std::env::var(BACKEND).unwrap_or_default(),
        std::fs::read_to_string(&note).unwrap_or_default(),
    );
    let (hash, built_for) = noted.split_once(' ').unwrap_or((&noted, ""));
    let is_built = backend.is_empty() || backend == built_for;
    if hash != project.hash || !is_built {
        if (packages.sources.is_empty() || !has_uv)
            && let Some(place) = with_own_python(project, command, &packages, needs_torch, &place)?
        {
            return Ok(place);
        }
        if packages.sources.is_empty() && !needs_torch {
            return Ok(place);
        }
        let paths = packages.sources.iter().map(|path| place.folder.join(path));
        let more =
            String::from_iter(paths.map(|own| format!(", and the packages of {}", own.display())));
        ensure!(
            has_uv,
            "the project needs a Python with torch and numpy{more}; install these, or {INSTALL_UV}"
        );
        if hash.is_empty() || !is_built {
            // uv would keep any PyTorch that is there.
            let _ = std::fs::remove_dir_all(&environment);
        }
        Uv { place: &place, environment: Some(&environment), packages: &packages }
            .install(if needs_torch { &ALWAYS } else { &[] })?;
        write_atomically(
            &note,
            format!("{} {}", project.hash, if is_built { built_for } else { &backend }),
        )?;
    }
    if needs_torch && tell_device(&mut Command::new(python)) == Some(true) && backend.is_empty() {
        // Its download may only have failed.
        let _ = std::fs::remove_file(&note);
    }
    Ok(Workplace {
        programs: Some(environment.join(PROGRAMS)),
        environment: Some(environment),
        ..place
    })
}

/// The place with the user's own Python, if that has what is needed.
fn with_own_python(
    project: &Project,
    command: &mut [String],
    packages: &Packages,
    needs_torch: bool,
    place: &Workplace,
) -> Result<Option<Workplace>> {
    let path = Vec::from_iter(std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()));
    let has_all = |name: &&str| {
        let mut python = Command::new(find_program(name, &place.folder, &path));
        if needs_torch {
            tell_device(&mut python).is_some()
        } else {
            output(python.arg("--version")).is_some()
        }
    };
    let Some(python) = ["python", "python3"].into_iter().find(has_all) else { return Ok(None) };
    if !packages.sources.is_empty() {
        say!(
            "note: without uv, your own Python runs the project. If it lacks a package of {}{}, {INSTALL_UV}",
            packages.sources.join(" or "),
            packages
                .lock
                .as_ref()
                .map(|lock| format!(", or for the versions of {lock}"))
                .unwrap_or_default()
        );
    }
    let mut programs: Option<PathBuf> = None;
    if python != "python" {
        command
            .iter_mut()
            .take(1)
            .filter(|word| *word == "python")
            .for_each(|word| *word = python.into());
        // A shell script of the project calls it by the other name, too.
        let folder = programs.insert(std::path::absolute(project.folder().join("programs"))?);
        std::fs::create_dir_all(&folder).with_context(|| folder.display().to_string())?;
        write_atomically(&folder.join("python"), format!("#!/bin/sh\nexec {python} \"$@\"\n"))?;
        give_to_owner(&folder.join("python"))?;
    }
    Ok(Some(Workplace { programs, ..place.clone() }))
}
