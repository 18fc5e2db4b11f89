//! The models of finished runs. Each run has a folder of its own, with its model, its curve and its numbers.
//!
//! `local` leads to the folder of the last run. Older programs had only this one.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail};
use rumormill::model::objective::BLACK_BOX;
use serde::{Deserialize, Serialize};

use crate::storage::file::write_atomically;
use crate::storage::identity::{DirectoryLock, LOCK_FILE_NAME, LockError};

/// Number of trained models that are kept. As many results of black boxes are kept beside them.
const RUNS_MAX: usize = 100;

/// What the files of each kind may need together, in bytes. The newest run always stays.
const BYTES_MAX: u64 = 2 << 30;

/// Maximum time for which another program's start is awaited.
const START_WAIT: Duration = Duration::from_secs(5);

/// The file of a model.
pub const MODEL: &str = "model.safetensors";

/// The file that says what a run has made. A run that was killed has none.
const ABOUT: &str = "about.json";

/// The file with the settings and the verdict of a local run that had faults.
pub(crate) const EXPERIMENT: &str = "experiment.json";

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
    /// A new folder for a run on these data. What killed runs have left is removed.
    ///
    /// # Errors
    /// The system refused.
    pub fn new(home: &Path, data: &str) -> Result<RunFolder> {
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

    /// Notes that the run has ended. The oldest runs are removed if there are too many now.
    ///
    /// # Errors
    /// The system refused.
    pub fn finish(&self, about: About) -> Result<()> {
        let last = self.path.parent().and_then(|all| ended(all).into_iter().next());
        let number = last.map_or(0, |last| last.about.number).saturating_add(1);
        let ended = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        write_atomically(
            &self.path.join(ABOUT),
            serde_json::to_vec(&About { ended, number, ..about })?,
        )?;
        self.path.parent().into_iter().for_each(remove_old);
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
    let all = ended(&home.join("models"));
    all.into_iter().filter(|run| has_model(&run.path)).collect()
}

fn has_model(folder: &Path) -> bool {
    folder.join(MODEL).is_file() || lone_adapter(folder).is_some()
}

/// The adapters in the folder of a model, if it has nothing else. Such adapters belong to a GGUF file.
pub(crate) fn lone_adapter(folder: &Path) -> Option<PathBuf> {
    let adapter = folder.join("adapter");
    (adapter.is_dir() && !folder.join(MODEL).exists()).then_some(adapter)
}

/// The name of the last run, if it has ended without a model: it was killed, the disk was full, or its model was too large.
pub fn last_without_model(home: &Path) -> Option<String> {
    let last = std::fs::read_link(home.join("local")).ok().filter(|path| path.is_dir())?;
    let is_whole = has_model(&last) && last.join(ABOUT).exists();
    (!is_whole && DirectoryLock::acquire(&last).is_ok()).then(|| name_of(&last))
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
        let files = std::fs::read_dir(&path).into_iter().flatten().flatten();
        let bytes = files.filter_map(|file| Some(file.metadata().ok()?.len())).sum();
        Some(KeptModel { about: about(&path)?, bytes, path })
    };
    let mut runs: Vec<KeptModel> = folders.filter_map(|folder| run(folder.path())).collect();
    // Several runs may end within a second.
    let written =
        |run: &KeptModel| run.path.join(ABOUT).metadata().and_then(|file| file.modified()).ok();
    runs.sort_by_cached_key(|run| {
        std::cmp::Reverse((run.about.number, run.about.ended, written(run), run.name()))
    });
    runs
}

/// Removes folders of runs that were killed. One that stays is tried again next time.
fn remove_killed(all: &Path) {
    let folders = std::fs::read_dir(all).into_iter().flatten().flatten().map(|entry| entry.path());
    let is_dead = |path: &PathBuf| {
        let has = |name| path.join(name).exists();
        // Without a lock, people have made it.
        has(LOCK_FILE_NAME)
            && !has(ABOUT)
            && !has_model(path)
            && DirectoryLock::acquire(path).is_ok()
    };
    folders.filter(is_dead).for_each(|path| drop(std::fs::remove_dir_all(path)));
}

/// Removes the oldest runs beyond the limits. Black boxes count apart, because a loop can minimize
/// hundreds of them in minutes, and that must not delete a trained model.
fn remove_old(all: &Path) {
    let (black_boxes, trained) =
        ended(all).into_iter().partition(|run| run.about.model == BLACK_BOX);
    remove_beyond_limits(black_boxes);
    remove_beyond_limits(trained);
}

/// Removes the last of these runs, which are ordered from the newest to the oldest.
fn remove_beyond_limits(runs: Vec<KeptModel>) {
    let mut bytes = 0;
    for (number, run) in runs.into_iter().enumerate() {
        bytes += run.bytes;
        let is_beyond = number >= RUNS_MAX || (number > 0 && bytes > BYTES_MAX);
        // A node that goes on holds the lock.
        if is_beyond && DirectoryLock::acquire(&run.path).is_ok() {
            say!("there are too many models, so the old one {:?} is removed", run.name());
            let _ = std::fs::remove_dir_all(run.path);
        }
    }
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
        ended_run_of(home, data, "softmax")
    }

    fn ended_run_of(home: &Path, data: &str, model: &str) -> String {
        let run = RunFolder::new(home, data).unwrap();
        std::fs::write(run.path.join(MODEL), "model").unwrap();
        run.finish(About { data: data.into(), model: model.into(), ..About::default() }).unwrap();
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
    fn black_boxes_push_out_only_black_boxes() {
        let home = tempfile::tempdir().unwrap();
        let home = home.path();
        let trained = ended_run(home, "digits");
        let oldest_box = ended_run_of(home, "oldest", BLACK_BOX);
        for _ in 0..RUNS_MAX {
            ended_run_of(home, "function", BLACK_BOX);
        }
        let names = Vec::from_iter(kept(home).iter().map(KeptModel::name));
        assert_eq!(names.len(), RUNS_MAX + 1);
        assert!(names.contains(&trained) && !names.contains(&oldest_box), "{names:?}");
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
        drop(RunFolder::new(home, "killed.csv").unwrap());
        std::fs::create_dir(home.join("models/own")).unwrap();
        let running = RunFolder::new(home, "running.csv").unwrap();
        let next = RunFolder::new(home, "running.csv").unwrap();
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
