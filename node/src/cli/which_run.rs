//! Which run a command is about if the user names none.
//!
//! Commands that use a model take the last run of this folder, and never that of another one.
//! Commands that show or control a node also find one that was started elsewhere.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context, Result, bail};

use crate::config::run_file::RunFile;
use crate::console::inline;
use crate::launch::command_line;
use crate::member::directory::home;
use crate::storage::file::{newest, oldest};
use crate::storage::log::LOG_NAME;
use crate::storage::models::{self, KeptModel};
use crate::storage::running;

/// What a run has left on disk.
pub(crate) enum LastRun {
    /// A run of `local`, or of a node whose data directory is gone.
    Kept(KeptModel),
    /// A data directory, and the kept model of its run if that is up to date with its log.
    Node(PathBuf, Option<KeptModel>),
}

impl LastRun {
    /// The run that ran last among those that were started in this folder.
    pub(crate) fn here() -> Result<LastRun> {
        let home = home()?;
        let here = std::env::current_dir().context("this folder is gone")?;
        let node = Nodes::find()?.of_folder.into_iter().max_by_key(|node| written(node));
        let node_time = node.as_deref().and_then(written);
        let all = models::kept(&home);
        let kept = all.iter().find(|model| model.is_from(&here)).cloned();
        let kept_time = kept.as_ref().and_then(KeptModel::written);
        let node_run = node.as_deref().and_then(run_of);
        if let Some(lost) = models::last_without_model(&home, &here)
            && Some(lost.time) > node_time.max(kept_time)
            && Some(lost.run) != node_run
        {
            bail!("the last run in this folder, {:?}, left no model; {OTHER_MODELS}", lost.name);
        }
        match (node, kept) {
            (None, Some(kept)) => Ok(LastRun::Kept(kept)),
            (_, Some(kept)) if kept_time > node_time && kept.about.run != node_run => {
                Ok(LastRun::Kept(kept))
            }
            (Some(node), _) => {
                let is_current = |model: &KeptModel| {
                    let is_final = model.about.unfinished_run.is_none();
                    let is_of_run = node_run.is_some() && model.about.run == node_run;
                    is_of_run && (is_final || model.written() > node_time)
                };
                Ok(LastRun::Node(node, all.into_iter().find(is_current)))
            }
            (None, None) => match all.first() {
                Some(other) => bail!(
                    "no run was started in this folder; {OTHER_MODELS}. The newest one is {:?}",
                    other.name()
                ),
                None => bail!(
                    "no run was started in this folder; train a model here, or name one \
                     (`rumormill list` shows the data directories)"
                ),
            },
        }
    }

    /// Refuses a run whose training has failed. Its model is used only if the user names it.
    pub(crate) fn unless_failed(self) -> Result<LastRun> {
        if let LastRun::Kept(kept) | LastRun::Node(_, Some(kept)) = &self
            && kept.about.has_failed
        {
            bail!(
                "the training of {:?}, the last run in this folder, has failed; train again, or \
                 {OTHER_MODELS}",
                kept.name()
            );
        }
        Ok(self)
    }
}

const OTHER_MODELS: &str = "name a model with --model (`rumormill models` lists them)";

/// The data directory whose model a command uses: the named one, or that of [`LastRun::here`].
pub(crate) fn directory_with_model(named: Option<&Path>) -> Result<PathBuf> {
    if let Some(named) = named {
        return Ok(named.to_owned());
    }
    const NAME_ONE: &str = "name one with --data-dir (`rumormill list` shows them)";
    if Nodes::find()?.of_folder.is_empty() {
        bail!("this needs a data directory, and no node was started in this folder; {NAME_ONE}");
    }
    match LastRun::here()? {
        LastRun::Node(directory, _) => {
            announce(&directory);
            Ok(directory)
        }
        LastRun::Kept(kept) => bail!(
            "this needs a data directory, and the last run in this folder, {:?}, has none; \
             {NAME_ONE}",
            kept.name()
        ),
    }
}

/// The data directory of the node that a command shows or controls.
///
/// Without a name, it is one of this folder's nodes, or else any. Running nodes come first, and
/// then those that ran last. The user is told unless the choice is obvious.
pub(crate) fn existing_directory(named: Option<&Path>) -> Result<PathBuf> {
    if let Some(named) = named {
        return Ok(named.to_owned());
    }
    let Nodes { all, of_folder, running } = Nodes::find()?;
    let fitting = if of_folder.is_empty() { &all } else { &of_folder };
    let Some(last) = fitting.iter().max_by_key(|node| (running.contains(*node), written(node)))
    else {
        bail!(
            "no node was started here yet: {} has no ledger; name a folder with --data-dir; \
             `rumormill predict` uses the model of a local run",
            home()?.display()
        );
    };
    let is_other = |own: RunFile| {
        let taken = RunFile::read(&last.join("run.toml"));
        taken.is_ok_and(|taken| taken.run.ticket_id() != own.run.ticket_id())
    };
    if of_folder.len() != 1 || RunFile::read(Path::new("run.toml")).is_ok_and(is_other) {
        announce(last);
    }
    Ok(last.clone())
}

/// Tells the user that a command takes the run of this data directory.
pub(crate) fn announce(directory: &Path) {
    let about =
        RunFile::read(&newest(directory).join("run.toml")).map(|RunFile { run, .. }| {
            format!("run {} on {}, ", run.run_id().short(), inline(&run.data))
        });
    say!(
        "taking the run that ran last: {}in {}; --data-dir names another one of `rumormill list`",
        about.unwrap_or_default(),
        directory.display()
    );
}

/// The identity of the newest run in a data directory.
pub(crate) fn run_of(directory: &Path) -> Option<String> {
    let file = RunFile::read(&newest(directory).join("run.toml")).ok()?;
    Some(file.run.run_id().to_string())
}

/// When a node last wrote to its log.
fn written(directory: &Path) -> Option<SystemTime> {
    let logs = [newest(directory), directory.into()].map(|folder| folder.join(LOG_NAME));
    logs.iter().find_map(|log| log.metadata().ok()?.modified().ok())
}

/// The data directories of this user that have a log.
struct Nodes {
    all: BTreeSet<PathBuf>,
    /// Those whose node was started in this folder, or whose run `run.toml` here describes.
    of_folder: BTreeSet<PathBuf>,
    running: BTreeSet<PathBuf>,
}

impl Nodes {
    fn find() -> Result<Nodes> {
        let home = home()?;
        let here = std::env::current_dir().ok();
        let whole = |path: &Path| dunce::canonicalize(oldest(path)).ok();
        let running: BTreeSet<PathBuf> =
            running::nodes(&home).iter().filter_map(|(directory, _)| whole(directory)).collect();
        let started = command_line::started(&home);
        let usual = home.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
        let known = usual.chain(started.iter().map(|note| note.directory.clone()));
        let mut all: BTreeSet<PathBuf> = known.filter_map(|path| whole(&path)).collect();
        all.extend(running.iter().cloned());
        all.retain(|directory| written(directory).is_some());

        let described = RunFile::read(Path::new("run.toml")).ok();
        let described = described.and_then(|file| whole(&home.join(file.run.ticket_id().short())));
        let started_here = started.into_iter().filter(|note| Some(&note.from) == here.as_ref());
        let of_folder = started_here.map(|note| note.directory).chain(described);
        let of_folder = of_folder.filter(|directory| all.contains(directory)).collect();
        Ok(Nodes { all, of_folder, running })
    }
}
