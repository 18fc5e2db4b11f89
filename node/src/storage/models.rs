//! The models of finished runs. Each run has a folder of its own, with its model, its curve and its numbers.
//!
//! `local` leads to the folder of the last run. Older programs had only this one.
//! Only `rumormill models rm` removes a model.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail};
use bytesize::ByteSize;
use serde::{Deserialize, Serialize};
use walkdir::WalkDir;

use crate::storage::file::write_atomically;
use crate::storage::identity::{DirectoryLock, LOCK_FILE_NAME, LockError};

/// After a run, the user is told how much space the models need if they exceed these bytes, or if
/// their number is a multiple of this one.
const TOLD_BYTES: u64 = 2 << 30;
const TOLD_COUNT: usize = 100;

/// Maximum time for which another program's start is awaited.
const START_WAIT: Duration = Duration::from_secs(5);

/// The file of a model.
pub const MODEL: &str = "model.safetensors";

/// The folder of a language model's adapters. For a GGUF file, they are the whole result.
pub(crate) const ADAPTER: &str = "adapter";

/// The file that says where a run was started. Older programs wrote none.
const START: &str = "start.json";

/// The file that says what a run has made. A run that was killed has none.
const ABOUT: &str = "about.json";

/// The file with the settings and the verdict of a local run that had faults.
pub(crate) const EXPERIMENT: &str = "experiment.json";

/// The files in a model's folder that describe its run.
const RECORDS: [&str; 8] = [
    ABOUT,
    START,
    EXPERIMENT,
    LOCK_FILE_NAME,
    "metrics.jsonl",
    "curve.svg",
    "graph.json",
    "comparison.svg",
];

/// What is known of a run before it has a model.
#[derive(Serialize, Deserialize)]
struct Start {
    /// The working directory of its command.
    folder: PathBuf,
    /// The identity of the run.
    run: String,
}

impl Start {
    fn read(run_folder: &Path) -> Option<Start> {
        serde_json::from_slice(&std::fs::read(run_folder.join(START)).ok()?).ok()
    }

    fn write(run_folder: &Path, run: &str) -> Result<()> {
        let start = Start { folder: std::env::current_dir()?, run: run.into() };
        write_atomically(&run_folder.join(START), serde_json::to_vec(&start)?)
    }
}

/// What a run has made.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct About {
    /// The dataset's name.
    pub data: String,
    /// The kind of model.
    pub model: String,
    /// How good it is, for people.
    pub quality: String,
    /// When the run ended, in seconds since 1970.
    pub ended: u64,
    /// Counts the runs in the order in which they ended, because a clock can be wrong. Those of older programs have 0.
    #[serde(default)]
    pub number: u64,
    /// The identity of the run. Older programs did not note it.
    #[serde(default)]
    pub run: Option<String>,
    /// Whether training has failed. Then the model is used only if it is named.
    #[serde(default)]
    pub has_failed: bool,
    /// The identity of the run, if its node was stopped before the end. That node replaces the model when it goes on.
    #[serde(default)]
    pub unfinished_run: Option<String>,
    /// What `eval` prints. Only a local run has it, because it leaves no data directory.
    #[serde(default)]
    pub held_out: Option<HeldOut>,
}

/// A model's quality on held-out rows.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct HeldOut {
    /// For programs.
    pub object: serde_json::Value,
    /// For people.
    pub text: String,
}

/// The folder of a run.
pub struct RunFolder {
    /// Where it is.
    pub path: PathBuf,
    _lock: DirectoryLock,
}

impl RunFolder {
    /// A new folder for the run with this identity, on these data. What killed runs have left is
    /// removed.
    ///
    /// # Errors
    /// The system refused.
    pub fn new(home: &Path, data: &str, run: &str) -> Result<RunFolder> {
        let all = home.join("models");
        // Another program that starts now could take the new folder for that of a killed run.
        let started = Instant::now();
        let _starting = loop {
            match DirectoryLock::acquire(&all) {
                Err(LockError::InUse { .. }) if started.elapsed() < START_WAIT => {
                    std::thread::sleep(Duration::from_millis(10));
                }
                lock => break lock?,
            }
        };
        crate::storage::file::make_private(home);
        adopt(home, &all);
        remove_killed(&all);
        let stem = Path::new(data).file_name().unwrap_or_default().to_string_lossy();
        let letters = stem.split('.').next().unwrap_or_default().chars();
        let stem: String =
            letters.take(40).map(|c| if c.is_alphanumeric() { c } else { '-' }).collect();
        let mut name = if stem.is_empty() { "model".into() } else { stem.clone() };
        let mut number = 1;
        loop {
            number += 1;
            // Only one of two programs can make a folder.
            match std::fs::create_dir(all.join(&name)) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                    name = format!("{stem}-{number}");
                }
                created => break created.with_context(|| all.display().to_string())?,
            }
        }
        let path = all.join(name);
        let lock = DirectoryLock::acquire(&path)?;
        // Without this file, the user must name the model.
        let _ = Start::write(&path, run);
        link(&path, &home.join("local"));
        Ok(RunFolder { path, _lock: lock })
    }

    /// The folder that a stopped node of this run has left, unless another node uses it.
    pub fn of_unfinished(home: &Path, run: &str) -> Option<RunFolder> {
        let is_ours = |model: &KeptModel| model.about.unfinished_run.as_deref() == Some(run);
        kept(home).into_iter().filter(is_ours).find_map(|KeptModel { path, .. }| {
            let lock = DirectoryLock::acquire(&path).ok()?;
            link(&path, &home.join("local"));
            Some(RunFolder { path, _lock: lock })
        })
    }

    /// The name of the run's model.
    pub fn name(&self) -> String {
        name_of(&self.path)
    }

    /// Takes the files that `write` puts into a new folder.
    ///
    /// # Errors
    /// Those of `write`, or the system refused.
    pub fn fill(&self, write: impl FnOnce(&Path) -> Result<()>) -> Result<()> {
        let unfinished = self.path.join("unfinished");
        // A killed node may have left some.
        let _ = std::fs::remove_dir_all(&unfinished);
        write(&unfinished)?;
        for file in std::fs::read_dir(&unfinished)?.collect::<io::Result<Vec<_>>>()? {
            let target = self.path.join(file.file_name());
            if target.is_dir() {
                std::fs::remove_dir_all(&target)?;
            }
            std::fs::rename(file.path(), target)?;
        }
        Ok(std::fs::remove_dir(unfinished)?)
    }

    /// Notes what the run has made so far.
    ///
    /// # Errors
    /// The system refused.
    pub fn describe(&self, about: About) -> Result<()> {
        let earlier = self.path.parent().map(ended).unwrap_or_default();
        let number = earlier.first().map_or(0, |last| last.about.number).saturating_add(1);
        let ended = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        write_atomically(
            &self.path.join(ABOUT),
            serde_json::to_vec(&About { ended, number, ..about })?,
        )
    }

    /// Notes that the run has ended. Now and then, the user is told how much space all models need.
    ///
    /// # Errors
    /// The system refused.
    pub fn finish(&self, about: About) -> Result<()> {
        self.describe(about)?;
        let all = self.path.parent().map(with_model).unwrap_or_default();
        if all.len().max(1).is_multiple_of(TOLD_COUNT) || bytes_of(&all) > TOLD_BYTES {
            say!("{}", space_of(&all));
        }
        Ok(())
    }
}

/// A run that has ended.
#[derive(Clone, Debug)]
pub struct KeptModel {
    /// Its folder.
    pub path: PathBuf,
    /// What it has made.
    pub about: About,
    /// What its files need, in bytes.
    pub bytes: u64,
}

impl KeptModel {
    /// Whether its run was started in this folder.
    pub(crate) fn is_from(&self, folder: &Path) -> bool {
        Start::read(&self.path).is_some_and(|start| start.folder == folder)
    }

    /// When its run ended, by the clock of the disk.
    pub(crate) fn written(&self) -> Option<SystemTime> {
        modified(&self.path.join(ABOUT))
    }

    /// Whether it is a folder for `transformers`, or has the adapters of such a model.
    pub(crate) fn is_language_model(&self) -> bool {
        ["config.json", ADAPTER].iter().any(|name| self.path.join(name).exists())
    }

    /// The faults that were injected into its run, in the form of `--faulty`.
    pub fn faults(&self) -> Option<String> {
        let bytes = std::fs::read(self.path.join(EXPERIMENT)).ok()?;
        let experiment: serde_json::Value = serde_json::from_slice(&bytes).ok()?;
        Some(experiment["faulty"].as_str()?.into())
    }

    /// The name of its model.
    pub fn name(&self) -> String {
        name_of(&self.path)
    }
}

/// The runs that have ended and kept a model, the newest first.
pub fn kept(home: &Path) -> Vec<KeptModel> {
    adopt(home, &home.join("models"));
    with_model(&home.join("models"))
}

fn with_model(all: &Path) -> Vec<KeptModel> {
    ended(all).into_iter().filter(|run| has_model(&run.path)).collect()
}

fn has_model(run_folder: &Path) -> bool {
    [MODEL, ADAPTER].iter().any(|name| run_folder.join(name).exists())
}

/// Whether a file in a run's folder is part of its model.
pub(crate) fn is_of_model(file: &Path) -> bool {
    !RECORDS.iter().any(|name| file.ends_with(name))
}

fn bytes_of(models: &[KeptModel]) -> u64 {
    models.iter().map(|model| model.bytes).sum()
}

/// A line that says how much space these models need, and how to free it.
pub(crate) fn space_of(models: &[KeptModel]) -> String {
    let subject = match models.len() {
        1 => "the kept model needs".into(),
        count => format!("the {count} kept models need"),
    };
    let bytes = ByteSize(bytes_of(models)).display().si();
    format!("{subject} {bytes}; `rumormill models rm NAME` removes one")
}

/// A run that has ended without a model: it was killed, the disk was full, or its large model was
/// only exported.
pub(crate) struct RunWithoutModel {
    /// The name that its model would have had.
    pub(crate) name: String,
    /// The identity of the run.
    pub(crate) run: String,
    /// When it ended, or else when it was started.
    pub(crate) time: SystemTime,
}

/// The last run that was started in a folder and has ended without a model.
pub(crate) fn last_without_model(home: &Path, folder: &Path) -> Option<RunWithoutModel> {
    let without_model = |path: PathBuf| {
        if has_model(&path) && path.join(ABOUT).exists() {
            return None;
        }
        let start = Start::read(&path).filter(|start| start.folder == folder)?;
        // A run that is still in progress holds the lock.
        DirectoryLock::acquire(&path).ok()?;
        let time = modified(&path.join(ABOUT)).or_else(|| modified(&path.join(START)))?;
        Some(RunWithoutModel { name: name_of(&path), run: start.run, time })
    };
    let entries = home.join("models").read_dir().ok()?.flatten();
    entries.filter_map(|entry| without_model(entry.path())).max_by_key(|run| run.time)
}

fn modified(file: &Path) -> Option<SystemTime> {
    file.metadata().ok()?.modified().ok()
}

/// Removes the models with these names.
///
/// # Errors
/// A name is unknown; then nothing is removed. Or the system refused.
pub fn remove(home: &Path, names: &[String]) -> Result<()> {
    let all = kept(home);
    if let Some(name) = names.iter().find(|name| all.iter().all(|run| run.name() != **name)) {
        bail!("there is no model {name:?}, so none was removed; `rumormill models` lists them");
    }
    let mut named = all.iter().filter(|run| names.contains(&run.name()));
    named.try_for_each(|run| {
        std::fs::remove_dir_all(&run.path).with_context(|| run.path.display().to_string())
    })
}

fn name_of(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

fn ended(all: &Path) -> Vec<KeptModel> {
    let folders = std::fs::read_dir(all).into_iter().flatten().flatten();
    let about = |path: &Path| serde_json::from_slice(&std::fs::read(path.join(ABOUT)).ok()?).ok();
    let run = |path: PathBuf| {
        let entries = WalkDir::new(&path).into_iter().flatten();
        let files = entries.filter(|entry| entry.file_type().is_file());
        let bytes = files.filter_map(|file| Some(file.metadata().ok()?.len())).sum();
        Some(KeptModel { about: about(&path)?, bytes, path })
    };
    let mut runs: Vec<KeptModel> = folders.filter_map(|folder| run(folder.path())).collect();
    // Several runs may end within a second.
    runs.sort_by_cached_key(|run| {
        std::cmp::Reverse((run.about.number, run.about.ended, run.written(), run.name()))
    });
    runs
}

/// Removes folders of runs that were killed. One that stays is tried again next time.
///
/// Those of other working directories stay, because commands there must know that their last run
/// left no model.
fn remove_killed(all: &Path) {
    let folders = std::fs::read_dir(all).into_iter().flatten().flatten().map(|entry| entry.path());
    let here = std::env::current_dir().unwrap_or_default();
    let is_elsewhere = |start: Start| start.folder != here && start.folder.exists();
    let is_dead = |path: &PathBuf| {
        let has = |name| path.join(name).exists();
        // Without a lock, people have made it.
        has(LOCK_FILE_NAME)
            && !has(ABOUT)
            && !has_model(path)
            && !Start::read(path).is_some_and(is_elsewhere)
            && DirectoryLock::acquire(path).is_ok()
    };
    folders.filter(is_dead).for_each(|path| drop(std::fs::remove_dir_all(path)));
}

/// Takes over the folder of the last run of an older program.
fn adopt(home: &Path, all: &Path) {
    let local = home.join("local");
    let is_own = local.symlink_metadata().is_ok_and(|metadata| metadata.is_dir());
    // Its program may still run.
    if !is_own || DirectoryLock::acquire(&local).is_err() {
        return;
    }
    let changed = local.join(MODEL).metadata().and_then(|metadata| metadata.modified()).ok();
    let ended = changed.and_then(|time| time.duration_since(UNIX_EPOCH).ok()).unwrap_or_default();
    let about = About { data: "unknown".into(), ended: ended.as_secs(), ..About::default() };
    let name = |number| match number {
        1 => "earlier".into(),
        _ => format!("earlier-{number}"),
    };
    let free = (1..).map(|number| all.join(name(number))).find(|path| !path.exists());
    let Some(free) = free else { return };
    // If the system refuses, the folder stays where it is until the next time.
    let _ = std::fs::create_dir_all(all)
        .and_then(|()| std::fs::write(local.join(ABOUT), serde_json::to_vec(&about)?))
        .and_then(|()| std::fs::rename(&local, free));
}

/// Lets `link` lead to a folder. Where the system has no links, people find the folder by its name.
fn link(folder: &Path, link: &Path) {
    if link.symlink_metadata().is_ok_and(|metadata| metadata.is_symlink()) {
        let _ = std::fs::remove_file(link).or_else(|_| std::fs::remove_dir(link));
    }
    let _ = crate::system::link(folder, link);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ended_run(home: &Path, data: &str) -> String {
        let run = RunFolder::new(home, data, "run").unwrap();
        std::fs::write(run.path.join(MODEL), "model").unwrap();
        run.finish(About { data: data.into(), ..About::default() }).unwrap();
        run.name()
    }

    #[test]
    fn each_run_keeps_its_model_under_a_name() {
        let home = tempfile::tempdir().unwrap();
        let home = home.path();
        let names =
            ["data/my table.csv", "data/my table.csv", ""].map(|data| ended_run(home, data));
        assert_eq!(names, ["my-table", "my-table-2", "model"]);
        assert_eq!(kept(home).len(), 3);
        let remove = |names: &[&str]| {
            remove(home, &Vec::from_iter(names.iter().map(|name| name.to_string())))
        };
        assert!(remove(&["my-table", "../models"]).is_err());
        remove(&["my-table"]).unwrap();
        assert!(remove(&["my-table"]).is_err());
        assert_eq!(kept(home).len(), 2);
    }

    #[test]
    fn no_number_and_no_size_of_later_models_removes_an_earlier_one() {
        let home = tempfile::tempdir().unwrap();
        let home = home.path();
        let thesis = ended_run(home, "thesis");
        let large = home.join("models").join(ended_run(home, "large"));
        std::fs::File::create(large.join(MODEL)).unwrap().set_len(3_000_000_000).unwrap();
        for _ in 0..TOLD_COUNT {
            ended_run(home, "trial");
        }
        let all = kept(home);
        assert_eq!(all.last().unwrap().name(), thesis);
        assert!(space_of(&all).starts_with("the 102 kept models need 3.0 GB"));
    }

    #[test]
    fn the_last_run_comes_first_although_the_clock_was_ahead_before() {
        let home = tempfile::tempdir().unwrap();
        ended_run(home.path(), "early.csv");
        let KeptModel { path, about, .. } = kept(home.path()).remove(0);
        let ahead = About { ended: about.ended + 7200, ..about };
        std::fs::write(path.join(ABOUT), serde_json::to_vec(&ahead).unwrap()).unwrap();
        assert_eq!(ended_run(home.path(), "late.csv"), kept(home.path())[0].name());
    }

    #[test]
    fn killed_runs_leave_nothing_and_running_ones_stay() {
        let home = tempfile::tempdir().unwrap();
        let home = home.path();
        drop(RunFolder::new(home, "killed.csv", "run").unwrap());
        std::fs::create_dir(home.join("models/own")).unwrap();
        let running = RunFolder::new(home, "running.csv", "run").unwrap();
        let next = RunFolder::new(home, "running.csv", "run").unwrap();
        assert!(!home.join("models/killed").exists() && running.path.exists());
        assert!(home.join("models/own").exists(), "somebody has made it by hand");
        assert_eq!(next.name(), "running-2");
        assert!(kept(home).is_empty());
    }

    #[test]
    fn the_model_of_an_older_program_stays() {
        let home = tempfile::tempdir().unwrap();
        let local = home.path().join("local");
        std::fs::create_dir(&local).unwrap();
        std::fs::write(local.join(MODEL), "old").unwrap();
        assert_eq!(kept(home.path()).len(), 1);
        ended_run(home.path(), "table.csv");
        assert_eq!(
            kept(home.path()).iter().map(KeptModel::name).collect::<Vec<_>>(),
            ["table", "earlier"]
        );
        #[cfg(unix)]
        assert_eq!(std::fs::read_to_string(local.join(MODEL)).unwrap(), "model");
    }
}
