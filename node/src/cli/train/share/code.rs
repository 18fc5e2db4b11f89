//! `share --with-code`: chooses the files for friends, shows them, and keeps their project.

use std::path::{Component, Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use rumormill::data::{listed, printable};

use super::ShareArgs;
use crate::cli::common::project::{projects, shown};
use crate::config::busy::busy;
use crate::console::{confirm, refuse_if};
use crate::project::Project;
use crate::project::choice::{Choice, known_to_git};
use crate::project::listing::Entry;

/// The files that a run writes beside its own, by their suffixes.
const OF_THE_RUN: [&str; 3] = ["key", "start", "base.safetensors"];

/// Makes the project of this folder. Returns its hash.
pub(super) fn offer(args: &ShareArgs) -> Result<String> {
    let script = &args.settings.inputs.script;
    refuse_if(
        script.is_empty() || *script == ["-"],
        "--with-code needs the training command after --, such as `-- python train.py`",
    )?;
    let here = Path::new(".");
    let (mut sure, mut unsure) = (Choice::within(here)?, Choice::within(here)?);
    let git = known_to_git(here);
    let [tracked, others] = git.clone().unwrap_or([Vec::new(), vec![PathBuf::new()]]);
    tracked.iter().try_for_each(|path| sure.add(path))?;
    for path in &args.include {
        sure.add(
            &within(sure.root(), path).with_context(|| format!("--include {}", path.display()))?,
        )?;
    }
    others.iter().try_for_each(|path| unsure.add(path))?;
    let of_the_run = OF_THE_RUN
        .map(|suffix| args.run.with_extension(suffix))
        .into_iter()
        .chain([args.run.clone()]);
    for path in of_the_run.filter_map(|path| within(sure.root(), &path).ok()).collect::<Vec<_>>() {
        [&mut sure, &mut unsure]
            .into_iter()
            .for_each(|choice| _ = choice.files.remove(&*path.to_string_lossy()));
    }
    unsure.files.retain(|path, _| !sure.files.contains_key(path));
    if !unsure.files.is_empty() {
        let what = if git.is_some() {
            "Git does not track these"
        } else {
            "This folder has no git. It has these"
        };
        say!("{what} {}", shown(unsure.files.values()));
        match confirm("Send them to your friends?")? {
            Some(true) => sure.files.append(&mut unsure.files),
            _ => say!("They are not sent; --include PATH sends a file or a folder."),
        }
    }
    for (path, why) in sure
        .withheld
        .iter()
        .chain(unsure.withheld.iter().filter(|(path, _)| !sure.withheld.contains_key(*path)))
    {
        say!("never sent: {} ({why})", printable(path));
    }
    let (command, files) =
        (for_friends(script, &sure)?, Vec::<Entry>::from_iter(sure.files.values().cloned()));
    say!("Friends get these {}", shown(files.iter()));
    let project =
        busy("hashing the project", || Project::create(&projects()?, sure.root(), command, files))?;
    Ok(project.hash)
}

/// A path of the user, relative to the root. Links within it stay as they are.
fn within(root: &Path, path: &Path) -> Result<PathBuf> {
    ensure!(path.exists(), "there is no such file or folder");
    let inner = path.strip_prefix(root).unwrap_or(path);
    let is_inside =
        inner.components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir));
    ensure!(
        is_inside,
        "only what lies in this folder is sent; move it here, and name it without `..`"
    );
    Ok(inner.components().filter(|part| *part != Component::CurDir).collect())
}

/// The command without the paths of this machine.
fn for_friends(script: &[String], choice: &Choice) -> Result<Vec<String>> {
    let root = format!("{}{}", choice.root().display(), std::path::MAIN_SEPARATOR);
    let mut command = Vec::from_iter(script.iter().map(|word| word.replace(&root, "")));
    let is_sent = |word: &str| {
        let path = word.trim_start_matches("./").trim_end_matches('/');
        choice.files.keys().any(|file| Path::new(file).starts_with(path))
    };
    if !is_sent(&command[0]) {
        let name =
            Path::new(&command[0]).file_name().unwrap_or_default().to_string_lossy().into_owned();
        let is_python = name
            .strip_prefix("python")
            .is_some_and(|rest| rest.chars().all(|sign| ".0123456789".contains(sign)));
        if !name.ends_with(".sh") && !name.ends_with(".py") {
            command[0] = if is_python { "python".into() } else { name };
        }
    }
    let values = command.iter().map(|word| word.rsplit('=').next().unwrap_or(word));
    let lacking =
        Vec::from_iter(values.filter(|word| {
            !["", "."].contains(word) && Path::new(word).exists() && !is_sent(word)
        }));
    if let Some(script) = lacking.iter().find(|word| word.ends_with(".py") || word.ends_with(".sh"))
    {
        bail!(
            "friends would not get {script}, which the command runs; send it with `git add {script}` or --include {script}"
        );
    }
    if !lacking.is_empty() {
        say!(
            "warning: the command names {}, which friends do not get; --include PATH sends it",
            listed(lacking.into_iter().map(printable))
        );
    }
    Ok(command)
}

/// Says if friends get other files than this folder has now.
pub(super) fn compare(hash: &str) {
    let Some(project) = projects().ok().and_then(|all| Project::open(&all.join(hash), hash)) else {
        return say!(
            "warning: this machine no longer has the run's project, so new friends must bring their own script"
        );
    };
    let changed = listed(project.changed());
    if !changed.is_empty() {
        say!(
            "warning: friends get these files as they were when they were shared: {changed}; `--train-on --with-code` shares them anew"
        );
    }
}
