//! The folder of a study. Each run is on disk as soon as it has finished, and no study replaces the
//! results of another one.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use super::args::StudyArgs;
use super::trial::Results;
use crate::console::refuse_if;
use crate::jobs::local::args::LocalArgs;
use crate::output::{Kind, Output};
use crate::storage::file::write_atomically;
use crate::verdict::outcome::Outcome;

const SETTINGS: &str = "settings.json";
const GRAPH: &str = "graph.json";
const GRAPHS: &str = "graphs";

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
    /// In a comparison, the name and the JSON of each graph.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) graphs: Vec<(String, String)>,
    /// The source of each attack in Python, by its path.
    pub(super) attacks: BTreeMap<String, String>,
    /// The hashes of the files of `--program`, and of the modules that they import.
    #[serde(default)]
    pub(super) model: Hashes,
    /// The same for each attack and rule in Python, by what the keys of its runs contain.
    #[serde(default)]
    pub(super) functions: BTreeMap<String, Hashes>,
}

/// Hashes of files, by their paths.
type Hashes = BTreeMap<String, String>;

impl Settings {
    /// The path of each graph's copy within the folder, and its text.
    fn graph_files(&self) -> Vec<(String, &str)> {
        if self.graphs.is_empty() {
            return vec![(GRAPH.into(), &self.graph)];
        }
        self.graphs.iter().map(|(name, text)| (format!("{GRAPHS}/{name}.json"), &**text)).collect()
    }

    /// In what an `earlier` study is another one. A mistake in an attack or a rule ends its study,
    /// and the user then corrects the file. So these count only if that study `is_complete`.
    fn difference(&self, earlier: &Settings, is_complete: bool) -> Option<&'static str> {
        let differences = [
            (self.version != earlier.version, "another version of rumormill"),
            (self.flags != earlier.flags, "other flags"),
            (self.graph_files() != earlier.graph_files(), "another graph"),
            (self.model != earlier.model, "another source of the model"),
            (self.inputs != earlier.inputs, "other data or first weights"),
            (
                is_complete && self.functions != earlier.functions,
                "another source of an attack or a rule",
            ),
        ];
        differences.into_iter().find_map(|(differs, what)| differs.then_some(what))
    }
}

/// A folder that belongs to this study.
pub(super) struct Folder {
    pub(super) path: PathBuf,
    /// The command that repeats the study, from the same working directory.
    pub(super) command: String,
    /// The flags that name the study's inputs.
    flags: LocalArgs,
}

/// Whether a study writes its report, a table or a plot under this name.
fn is_result(name: &str) -> bool {
    let Some((stem, suffix)) = name.split_once('.') else { return false };
    let stem = stem.trim_end_matches(|letter: char| letter == '-' || letter.is_ascii_digit());
    matches!(
        (stem, suffix),
        ("report", "html")
            | ("runs" | "curves", "csv")
            | ("graph" | "curves" | "attacks" | "time" | "bytes", "svg")
    )
}

fn settings_in(path: &Path) -> Option<Settings> {
    serde_json::from_slice(&fs::read(path.join(SETTINGS)).ok()?).ok()
}

fn is_complete(path: &Path) -> bool {
    path.join(ALL_RUNS).exists()
}

/// What a folder has that keeps a study from using it. `None` if it is empty, or has the same study.
fn obstacle(path: &Path, settings: &Settings) -> Option<String> {
    let Some(earlier) = settings_in(path) else {
        let is_free = fs::read_dir(path).map_or(!path.exists(), |mut all| all.next().is_none());
        return (!is_free).then(|| "other files".into());
    };
    Some(format!("another study, with {}", settings.difference(&earlier, is_complete(path))?))
}

/// The runs of an interrupted study, except for those of an attack or a rule that has been edited since.
fn still_valid(path: &Path, settings: &Settings) -> Results {
    let Some(earlier) = settings_in(path) else { return Results::new() };
    let journal = fs::read_to_string(path.join(JOURNAL)).unwrap_or_default();
    // The last line of a killed study may be incomplete. Its run is repeated.
    let mut results =
        Results::from_iter(journal.lines().filter_map(|line| serde_json::from_str(line).ok()));
    for (mark, hashes) in &settings.functions {
        if earlier.functions.get(mark) != Some(hashes) {
            results.retain(|key, _| !key.contains(mark));
        }
    }
    results
}

impl Folder {
    /// Opens the folder of `--out`, or a default one. Also returns the runs that an interrupted
    /// study has left there.
    pub(super) fn open(args: &StudyArgs, settings: &Settings) -> Result<(Folder, Results)> {
        let named = args.out.as_deref();
        let mut path = named.unwrap_or(Path::new("study")).to_owned();
        let mut number = 1;
        while let Some(obstacle) = obstacle(&path, settings) {
            refuse_if(
                named.is_some(),
                format!("--out: {} has {obstacle}; name a new folder", path.display()),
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
        let mut words = ["rumormill", "study"].map(String::from).to_vec();
        for (name, _) in settings.graph_files() {
            words.extend(["--topology".into(), path.join(name).display().to_string()]);
        }
        words.extend(settings.flags.iter().cloned());
        let mut command = crate::system::join(&words).unwrap_or_else(|| words.join(" "));
        if words.windows(2).any(|pair| pair == ["--program", "-"]) {
            command.insert_str(
                0,
                "# A script has called rumormill.study. Run that script again; it starts this:\n# ",
            );
        }
        let folder = Folder { path, command, flags: LocalArgs::clone(&args.local) };
        for entry in folder.path.read_dir()?.flatten() {
            if let Some(name) = entry.file_name().to_str().filter(|name| is_result(name)) {
                folder.output(name).check()?;
            }
        }
        folder.write(JOURNAL, journal)?;
        folder.write(SETTINGS, serde_json::to_vec_pretty(settings)?)?;
        if !settings.graphs.is_empty() {
            fs::create_dir_all(folder.path.join(GRAPHS))?;
        }
        // The command that repeats the study reads these files.
        for (name, text) in settings.graph_files() {
            if !folder.path.join(&name).exists() {
                folder.write(&name, text)?;
            }
        }
        folder.write("command.txt", format!("{}\n", folder.command))?;
        Ok((folder, results))
    }

    /// Says so if the study goes on from these `results`.
    pub(super) fn tell_earlier_runs(&self, results: &Results) {
        if !results.is_empty() {
            let path = self.path.display();
            say!("going on with the study in {path}; finished runs: {}", results.len());
        }
    }

    /// The report, a table or a plot. The user may have edited it since an earlier study.
    fn output(&self, name: &str) -> Output {
        self.flags.output(&self.path.join(name), Kind::Study)
    }

    /// Writes one of the files from which the study goes on.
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

    /// Writes the table, the report and the plots. Those of a finished study are replaced only by whole ones.
    pub(super) fn conclude(&self, files: &[(String, Vec<u8>)], is_finished: bool) -> Result<()> {
        if is_finished || !is_complete(&self.path) {
            for (name, bytes) in files {
                self.output(name).write(bytes)?;
            }
        }
        if is_finished {
            fs::rename(self.path.join(JOURNAL), self.path.join(ALL_RUNS))
                .with_context(|| format!("cannot write {ALL_RUNS} in {}", self.path.display()))?;
        }
        Ok(())
    }
}
