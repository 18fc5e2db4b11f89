//! The folder of a study. Each run is on disk as soon as it has finished, and no study replaces the
//! results of another one.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use super::trial::{Results, Trial};
use crate::console::refuse_if;
use crate::storage::file::write_atomically;
use crate::verdict::outcome::Outcome;

const SETTINGS: &str = "settings.json";
const GRAPH: &str = "graph.json";

/// The finished runs with their curves, one on each line: during the study, and after its end.
const JOURNAL: &str = "unfinished.jsonl";
const ALL_RUNS: &str = "runs.jsonl";

/// Everything that decides the results of a study.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Settings {
    pub(super) version: String,
    pub(super) flags: Vec<String>,
    /// The hashes of the base model and of each data file.
    pub(super) inputs: Vec<String>,
    /// The graph as petgraph's JSON.
    pub(super) graph: String,
    /// The source of each attack in Python, by its path.
    pub(super) attacks: BTreeMap<String, String>,
}

/// A folder that belongs to this study.
pub(super) struct Folder {
    pub(super) path: PathBuf,
    /// The command that repeats the study, from the same working directory.
    pub(super) command: String,
}

fn settings_in(path: &Path) -> Option<Settings> {
    serde_json::from_slice(&fs::read(path.join(SETTINGS)).ok()?).ok()
}

fn is_complete(path: &Path) -> bool {
    path.join(ALL_RUNS).exists()
}

/// Whether a study may use a folder: it is empty, or has the same study.
fn is_usable(path: &Path, settings: &Settings) -> bool {
    let Some(earlier) = settings_in(path) else {
        return fs::read_dir(path).map_or(!path.exists(), |mut entries| entries.next().is_none());
    };
    // A mistake in an attack ends its study, and the user then corrects the file.
    earlier == *settings
        || (!is_complete(path)
            && Settings { attacks: settings.attacks.clone(), ..earlier } == *settings)
}

/// The runs of an interrupted study, except for those of an attack that has been edited since.
fn still_valid(path: &Path, settings: &Settings) -> Results {
    let Some(earlier) = settings_in(path) else { return Results::new() };
    let journal = fs::read_to_string(path.join(JOURNAL)).unwrap_or_default();
    // The last line of a killed study may be incomplete. Its run is repeated.
    let mut results =
        Results::from_iter(journal.lines().filter_map(|line| serde_json::from_str(line).ok()));
    for (attack, source) in &earlier.attacks {
        if settings.attacks.get(attack) != Some(source) {
            results.retain(|key, _| !Trial::has_attack(key, attack));
        }
    }
    results
}

impl Folder {
    /// Opens the folder of `--out`, or a default one. Also returns the runs that an interrupted
    /// study has left there.
    pub(super) fn open(named: Option<&Path>, settings: &Settings) -> Result<(Folder, Results)> {
        let mut path = named.unwrap_or(Path::new("study")).to_owned();
        let mut number = 1;
        while !is_usable(&path, settings) {
            refuse_if(
                named.is_some(),
                format!(
                    "--out: {} has other files or another study; name a new folder",
                    path.display()
                ),
            )?;
            number += 1;
            path = format!("study-{number}").into();
        }
        fs::create_dir_all(&path).with_context(|| {
            format!("cannot make the folder {}; name another one with --out", path.display())
        })?;
        let results = still_valid(&path, settings);
        let mut journal = String::new();
        for run in &results {
            journal += &(serde_json::to_string(&run)? + "\n");
        }
        let mut words = ["rumormill", "study", "--topology"].map(String::from).to_vec();
        words.push(path.join(GRAPH).display().to_string());
        words.extend(settings.flags.iter().cloned());
        let command = crate::system::join(&words).unwrap_or_else(|| words.join(" "));
        let folder = Folder { path, command };
        folder.write(JOURNAL, journal)?;
        folder.write(SETTINGS, serde_json::to_vec_pretty(settings)?)?;
        folder.write(GRAPH, &settings.graph)?;
        folder.write("command.txt", format!("{}\n", folder.command))?;
        Ok((folder, results))
    }

    fn write(&self, name: &str, bytes: impl AsRef<[u8]>) -> Result<()> {
        write_atomically(&self.path.join(name), bytes)
    }

    /// Keeps a finished run.
    pub(super) fn note(&self, key: &str, outcome: &Outcome) -> Result<()> {
        let path = self.path.join(JOURNAL);
        let line = serde_json::to_string(&(key, outcome))? + "\n";
        let file = OpenOptions::new().create(true).append(true).open(&path);
        file.and_then(|mut file| file.write_all(line.as_bytes()))
            .with_context(|| format!("cannot write {}", path.display()))
    }

    /// Writes the table and the report. Those of a finished study are replaced only by whole ones.
    pub(super) fn conclude(&self, table: &[u8], report: &str, is_finished: bool) -> Result<()> {
        if is_finished || !is_complete(&self.path) {
            self.write("runs.csv", table)?;
            self.write("report.html", report)?;
        }
        if is_finished {
            fs::rename(self.path.join(JOURNAL), self.path.join(ALL_RUNS))
                .with_context(|| format!("cannot write {ALL_RUNS} in {}", self.path.display()))?;
        }
        Ok(())
    }
}
