//! `share --with-code`: chooses the files for friends, shows them, and keeps their project.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use rumormill::data::listed;

use super::args::ShareArgs;
use super::command::for_friends;
use super::secrets;
use crate::config::busy::busy;
use crate::console::refuse_if;
use crate::member::project::{projects, shown};
use crate::project::Project;
use crate::project::choice::{Choice, Why};
use crate::project::environment::python_of;
use crate::project::listing::{LACKING_MAX, Listing};
use crate::project::packages::Packages;
use crate::system::git::Known;
use crate::terminal::confirm;

/// The files that a run writes beside its own, by their suffixes.
const OF_THE_RUN: [&str; 3] = ["key", "start", "base.safetensors"];

/// What a creator would send now.
pub(super) struct Offer {
    root: PathBuf,
    pub(super) listing: Listing,
    /// What the user should know of the files that stay here.
    notes: Vec<String>,
    /// The files and folders of `--not-secret`.
    harmless: Vec<String>,
}

impl Offer {
    /// Chooses the files of this folder. The user has agreed to those of an `earlier` project before.
    pub(super) fn new(args: &ShareArgs, earlier: Option<&Listing>) -> Result<Offer> {
        let script = &args.settings.inputs.script;
        refuse_if(
            args.settings.inputs.is_from_python(),
            "with_code is not for `minimize`; send your friends the script, or use `rumormill share --minimize`",
        )?;
        refuse_if(
            script.is_empty() || *script == ["-"],
            "--with-code needs the training command after --, such as `-- python train.py`",
        )?;
        let (mut sure, mut unsure) =
            (Choice::within(Path::new("."))?, Choice::within(Path::new("."))?);
        let git = Known::of(sure.root())?;
        let Known { tracked, others, ignored } = match &git {
            Some(known) => known,
            None => &Known { others: vec![PathBuf::new()], ..Known::default() },
        };
        sure.add_tracked(tracked, &mut unsure)?;
        for path in &args.include {
            sure.include(path).with_context(|| format!("--include {}", path.display()))?;
        }
        others.iter().try_for_each(|path| unsure.add(path))?;
        if let Some(earlier) = earlier {
            sure.keep(earlier, &mut unsure, !args.with_code)?;
        }
        let mut own = Vec::from(OF_THE_RUN.map(|suffix| args.run.with_extension(suffix)));
        own.push(args.run.clone());
        // It is there for the run's key.
        own.extend(git.is_none().then(|| args.run.with_file_name(".gitignore")));
        let own = BTreeSet::from_iter(own.iter().filter_map(|path| sure.name_of(path)));
        let excluded = names_in(&sure, &args.exclude).context("--exclude")?;
        let harmless = names_in(&sure, &args.not_secret).context("--not-secret")?;
        let included = names_in(&sure, &args.include).context("--include")?;
        // Nobody misses a run file, unless the user has asked for it.
        let is_noted = |path: &String, why: Why| why != Why::RunFile || included.contains(path);
        for choice in [&mut sure, &mut unsure] {
            for path in &excluded {
                choice.exclude(path);
            }
            choice.files.retain(|path, _| !own.contains(path));
            choice.withheld.retain(|path, why| !own.contains(path) && is_noted(path, *why));
        }
        unsure.files.retain(|path, _| !sure.files.contains_key(path));
        if !unsure.files.is_empty() {
            let what = match git {
                Some(_) => "Git does not track these",
                None => "This folder has no git. It has these",
            };
            say!("{what} {}", shown(unsure.files.values()));
            match confirm("Send them to your friends?")? {
                Some(true) => sure.files.append(&mut unsure.files),
                _ => say!("They are not sent; --include PATH sends a file or a folder."),
            }
        }
        let ignored = sure.missed(ignored).filter(|path| !own.contains(path));
        let ignored = Some(listed(ignored)).filter(|names| !names.is_empty());
        let mut notes = withheld(&sure, &unsure);
        notes.extend(ignored.map(|names| {
            format!("Git ignores {names}, so friends do not get that; --include PATH sends what your script needs.")
        }));
        let command = for_friends(script, &sure)
            .inspect_err(|_| notes.iter().for_each(|note| say!("{note}")))?;
        let root = sure.root().to_owned();
        let listing = Listing { python: python_of(script), ..sure.into_listing(command) };
        Ok(Offer { root, listing, notes, harmless })
    }

    /// Shows what friends get and what they do not, and keeps the project. Returns its hash.
    pub(super) fn share(self) -> Result<String> {
        let Offer { root, listing, notes, harmless } = self;
        secrets::check_command(&listing.command)?;
        busy("searching the project for secrets", || {
            secrets::check_files(&root, &listing, &harmless)
        })?;
        notes.iter().for_each(|note| say!("{note}"));
        say!("Friends get these {}", shown(listing.files.iter()));
        let (on_windows, alike) = (listed(listing.not_on_windows()), listing.alike());
        if !on_windows.is_empty() {
            say!(
                "warning: Windows forbids the names of {on_windows}, so friends cannot join from there; rename them"
            );
        }
        if !alike.is_empty() {
            let names = listed(alike.iter().map(|[first, second]| format!("{first} = {second}")));
            say!(
                "warning: the disks of Windows and macOS cannot keep these names apart, so friends cannot join from there: {names}; rename one of each"
            );
        }
        let Packages { sources, lock, unread, .. } = Packages::of(&listing, &root);
        if !unread.is_empty() {
            say!(
                "warning: friends do not get the packages of {}, only torch and numpy; name them in a requirements.txt in this folder",
                listed(unread.into_iter())
            );
        } else if !sources.is_empty() {
            let versions = lock.map_or("the newest versions that fit".into(), |lock| {
                format!("the versions of {lock}")
            });
            say!(
                "Friends with uv get the packages of {}, in {versions}.",
                listed(sources.into_iter())
            );
        }
        Ok(busy("hashing the project", || Project::create(&projects()?, &root, listing))?.hash)
    }
}

/// The names that a listing uses for the paths that the user has given.
fn names_in(choice: &Choice, paths: &[PathBuf]) -> Result<Vec<String>> {
    let name = |path: &PathBuf| {
        let name = if path.symlink_metadata().is_ok() { choice.name_of(path) } else { None };
        name.with_context(|| format!("there is no {} within this folder", path.display()))
    };
    paths.iter().map(name).collect()
}

/// A line for each file that is never sent. Of files that nobody has asked for, only those count that somebody might miss.
fn withheld(sure: &Choice, unsure: &Choice) -> Vec<String> {
    let is_news =
        |(path, why): &(&String, &Why)| **why != Why::OfTools && !sure.withheld.contains_key(*path);
    let all = Vec::from_iter(sure.withheld.iter().chain(unsure.withheld.iter().filter(is_news)));
    let lines =
        all.iter().take(LACKING_MAX).map(|(path, why)| format!("never sent: {path} ({why})"));
    let more =
        all.len().checked_sub(LACKING_MAX + 1).map(|more| format!("never sent: {} more", more + 1));
    lines.chain(more).collect()
}
