//! `study --hosts`: the runs that separate hosts have made, from their data directories.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use rumormill::run::manifest::Manifest;
use rumormill_topology::format::escape_xml as escape;
use serde::Serialize;

use super::entry::{Comparison, Entry};
use super::report;
use crate::config::run_file::RunFile;
use crate::console::{inline, refuse_if, spreadsheet_cell, subject, usage};
use crate::daemon::report::left_out::{self, Change};
use crate::daemon::report::measure::Measure;
use crate::daemon::report::members::{self, MemberLine};
use crate::daemon::report::point::{self, METRICS_FILE, Point};
use crate::description::graph::Graph;
use crate::output::Kind;
use crate::storage::file::newest;
use crate::study::args::StudyArgs;
use crate::verdict::outcome::{End, Outcome};

/// A sentence names at most this number of a member's spans.
const SPANS_NAMED: usize = 4;

/// What a host has kept.
struct Host {
    directory: PathBuf,
    points: Vec<Point>,
}

/// A run with those of its hosts that the user has named.
struct Run {
    manifest: Manifest,
    hosts: Vec<Host>,
}

/// A line of `left-out.csv`: heights in each of which a member has lost a round.
#[derive(Serialize)]
struct Span {
    graph: String,
    rates: String,
    seed: u64,
    member: String,
    first_round: u64,
    last_round: u64,
    excluded: bool,
}

/// A line of `runs.csv`. Bytes and exchanges are those of an average host.
#[derive(Serialize)]
struct RunRow {
    graph: String,
    nodes: usize,
    rates: String,
    seed: u64,
    end: End,
    rounds: u64,
    score: f64,
    seconds: f64,
    bytes: f64,
    exchanges: f64,
}

/// Reads the directories, and sorts them into their runs.
fn read(directories: &[PathBuf]) -> Result<Vec<Run>> {
    let mut runs: Vec<Run> = Vec::new();
    for named in directories {
        let shown = named.display();
        let directory = newest(named);
        let file = directory.join("run.toml");
        let points = point::kept(&directory);
        refuse_if(
            points.is_empty() || !file.exists(),
            format!(
                "--hosts: {shown} is no data directory of a node that has trained; that has run.toml \
                 and {METRICS_FILE}, and `rumormill list` shows those of this machine"
            ),
        )?;
        let manifest = RunFile::read(&file)?.run;
        let host = Host { directory: directory.canonicalize()?, points };
        match runs.iter_mut().find(|run| run.manifest.run_id() == manifest.run_id()) {
            Some(run) if run.hosts.iter().any(|other| other.directory == host.directory) => {}
            Some(run) => run.hosts.push(host),
            None => runs.push(Run { manifest, hosts: vec![host] }),
        }
    }
    Ok(runs)
}

impl Run {
    /// The host whose scores count: the first of those that have come furthest.
    fn witness(&self) -> &Host {
        let progress = |host: &&Host| host.points.last().map(|last| (last.finished, last.step));
        self.hosts.iter().rev().max_by_key(progress).expect("a run has a host")
    }

    fn outcome(&self) -> Outcome {
        let curves: Vec<&[Point]> = self.hosts.iter().map(|host| &host.points[..]).collect();
        Outcome::of_curves(&self.witness().points, &curves)
    }

    /// Each member with the first and the last round of the spans in which it was left out, if the
    /// run has had this number of `rounds`.
    fn left_out(&self, rounds: u64) -> Vec<(MemberLine, Vec<[u64; 2]>)> {
        let directory = &self.witness().directory;
        let text = std::fs::read_to_string(directory.join(left_out::FILE_NAME)).unwrap_or_default();
        let mut spans = BTreeMap::<String, Vec<[u64; 2]>>::new();
        for change in text.lines().filter_map(|line| serde_json::from_str::<Change>(line).ok()) {
            let spans = spans.entry(change.node).or_default();
            match spans.last_mut() {
                Some([_, last]) if *last == rounds && !change.left_out => *last = change.round,
                Some([_, last]) if *last == rounds => {}
                _ if change.left_out => spans.push([change.round.saturating_add(1), rounds]),
                _ => {}
            }
        }
        let with_spans = |member: MemberLine| {
            let spans = spans.remove(&member.own.node).unwrap_or_default();
            (member, spans)
        };
        members::kept(directory).unwrap_or_default().into_iter().map(with_spans).collect()
    }
}

/// A sentence about a member, if it has lost any round.
fn fate(member: &MemberLine, spans: &[[u64; 2]]) -> Option<String> {
    let mut parts = Vec::new();
    if let Some(rounds) = member.own.rounds_left_out.filter(|rounds| *rounds > 0) {
        let named =
            spans.iter().take(SPANS_NAMED).map(|[first, last]| format!("{first} to {last}"));
        let named = named.collect::<Vec<_>>().join(", ");
        parts.push(match spans.len() {
            0 => format!("left out in {rounds} of its rounds"),
            1..=SPANS_NAMED => format!("left out in {rounds} of its rounds, within {named}"),
            _ => format!("left out in {rounds} of its rounds, within {named} and later ones"),
        });
    }
    parts.extend(member.excluded_from_round.map(|round| format!("excluded from round {round} on")));
    let name = inline(&member.own.label());
    (!parts.is_empty()).then(|| format!("{name} was {}.", parts.join(", and ")))
}

/// The entry of a run's network, which is new unless an earlier run has had the same.
fn entry_of<'a>(entries: &'a mut Vec<Entry>, run: &Run) -> Result<&'a mut Entry> {
    let shown = run.witness().directory.display();
    let graph = run.manifest.graph.as_ref().ok_or_else(|| {
        usage(format!(
            "--hosts: the run in {shown} has no graph; `init --topology` makes one that has"
        ))
    })?;
    let graph = Graph::of_hosts(graph)?;
    let case = subject(&run.manifest.model, &run.manifest.data);
    let has_edges = |entry: &Entry| entry.graph.topology.ends() == graph.topology.ends();
    let is_same =
        |entry: &Entry| has_edges(entry) && entry.graph.rates == graph.rates && entry.case == case;
    if let Some(place) = entries.iter().position(is_same) {
        return Ok(&mut entries[place]);
    }
    let mut name =
        format!("{} nodes, {} edges", graph.topology.node_count(), graph.topology.edge_count());
    if let Some(twin) = entries.iter().find(|entry| has_edges(entry)) {
        name.clone_from(&twin.name);
    } else if entries.iter().any(|entry| entry.name == name) {
        name += &format!(" ({})", entries.len() + 1);
    }
    Ok(entries.push_mut(Entry { name, graph, case, faulty: Vec::new(), runs: Vec::new() }))
}

/// Writes the tables and the report, and returns the exit code.
pub(crate) fn conduct(args: &StudyArgs) -> Result<u8> {
    let runs = read(&args.hosts)?;
    let measure = Measure::new(&runs[0].manifest.model);
    refuse_if(
        runs.iter().any(|run| Measure::new(&run.manifest.model) != measure),
        "--hosts: these runs have different kinds of scores; name the hosts of one task",
    )?;
    let mut entries = Vec::new();
    let mut notes = Vec::new();
    let mut run_table = csv::Writer::from_writer(Vec::new());
    let mut span_table = csv::WriterBuilder::new().has_headers(false).from_writer(Vec::new());
    span_table.write_record([
        "graph",
        "rates",
        "seed",
        "member",
        "first_round",
        "last_round",
        "excluded",
    ])?;
    for run in &runs {
        let entry = entry_of(&mut entries, run)?;
        let outcome = run.outcome();
        let Outcome { end, rounds, score, .. } = outcome;
        let graph = &entry.name;
        let rates = entry.graph.rates.to_string();
        let nodes = entry.graph.topology.node_count();
        let seed = run.manifest.seed;

        let mut sentences = Vec::new();
        for (member, spans) in run.left_out(rounds) {
            sentences.extend(fate(&member, &spans));
            let excluded = member.excluded_from_round.filter(|round| *round < rounds);
            let excluded = excluded.map(|round| ([round + 1, rounds], true));
            let spans = spans.into_iter().map(|span| (span, false)).chain(excluded);
            for ([first_round, last_round], excluded) in spans {
                span_table.serialize(Span {
                    graph: graph.clone(),
                    rates: rates.clone(),
                    seed,
                    member: spreadsheet_cell(&member.own.label()),
                    first_round,
                    last_round,
                    excluded,
                })?;
            }
        }
        if sentences.is_empty() {
            sentences.push("Nobody was left out.".into());
        }
        if end != End::Finished {
            sentences.push(format!("No host has seen its end; the last round is {rounds}."));
        }
        let named = run.hosts.len();
        let run_words = format!("{}, seed {seed}, from {named} of its hosts", entry.label());
        notes.push(format!("{run_words}: {}", sentences.join(" ")));

        let spent = outcome.spent.last().copied().unwrap_or_default().rounded();
        run_table.serialize(RunRow {
            graph: graph.clone(),
            nodes,
            rates,
            seed,
            end,
            rounds,
            score,
            seconds: spent.seconds,
            bytes: spent.bytes,
            exchanges: spent.exchanges,
        })?;
        entry.runs.push((seed, outcome));
    }

    let comparison = Comparison::new(entries, measure, args.target);
    let mut left_out = String::from("<h2>Who was left out when</h2>\n<ul>\n");
    for note in &notes {
        writeln!(left_out, "<li>{}", escape(note))?;
    }
    let setting = format!("separate hosts; runs: {}", runs.len());
    let mut files = report::files(&comparison, &setting, &(left_out + "</ul>\n"))?;
    files.push(("runs.csv".into(), run_table.into_inner()?));
    files.push(("left-out.csv".into(), span_table.into_inner()?));
    let folder = args.out.as_deref().unwrap_or(Path::new("hosts"));
    write(args, folder, &files)?;
    say!("{} has report.html, its plots, curves.csv, runs.csv and left-out.csv", folder.display());
    report::print(&comparison, args, folder, true, &notes)?;
    Ok(0)
}

/// Writes all files, or none if one may not be replaced.
fn write(args: &StudyArgs, folder: &Path, files: &[(String, Vec<u8>)]) -> Result<()> {
    refuse_if(
        folder.join("settings.json").exists(),
        format!("--out: {} has another study; name a new folder", folder.display()),
    )?;
    std::fs::create_dir_all(folder).with_context(|| {
        format!("cannot make the folder {}; name another one with --out", folder.display())
    })?;
    let output =
        |name: &str| args.local.output(&folder.join(name), Kind::Study).reading(&args.hosts);
    for (name, _) in files {
        output(name).check()?;
    }
    files.iter().try_for_each(|(name, bytes)| output(name).write(bytes))
}
