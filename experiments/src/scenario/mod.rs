//! `rumormill-lab sim`: simulates a whole network in one thread, described by a file.
//!
//! - [`scenario`] is the file, and [`plan`] a scenario that was checked.
//! - [`records`] drives the daemon's own protocol values with [the runner of `study`](rumormill_node::study::simulated).
//! - [`vectors`] drives all other methods through [`crate::baselines::driver`].
//! - Both give a [`trace::Sample`] at regular model times. [`plot`] draws the samples from the CSV alone.
//!
//! The seed decides everything random. The same seed gives the same CSV, byte for byte, on one machine (losses use the
//! platform's `exp`).

pub mod file;
pub mod plan;
pub mod plot;
pub mod records;
pub mod trace;
pub mod vectors;

#[cfg(test)]
mod tests;

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::Args;
use rumormill_node::study::pool::parallel;
use serde_json::json;

use crate::support::results::ResultFolder;
use crate::support::statistics::{mean, variance};
use file::{Algorithm, Scenario};
use plan::Plan;
use trace::Sample;

/// Wrong input. It is found before anything runs and ends the program with exit code 2.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Usage(pub String);

/// Arguments of `sim`.
#[derive(Args, Clone, Debug)]
pub struct SimArgs {
    /// The scenario file (TOML)
    pub scenario: PathBuf,
    /// One run for each seed from A to B, both included (default: the file's)
    #[arg(long, value_name = "A..B", conflicts_with = "seed")]
    pub seeds: Option<Seeds>,
    /// One run with this seed
    #[arg(long)]
    pub seed: Option<u64>,
    /// Folder for trace.csv, figures, the scenario and a README; created if missing
    #[arg(long, value_name = "FOLDER")]
    pub out: Option<PathBuf>,
    /// Let --out replace files that are not earlier results. An input is never replaced
    #[arg(long, requires = "out")]
    pub force: bool,
    /// Print one JSON object on stdout instead of the table
    #[arg(long)]
    pub json: bool,
}

/// A range of seeds, both ends included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seeds(u64, u64);

impl Seeds {
    /// All seeds of the range.
    pub fn all(self) -> Vec<u64> {
        (self.0..=self.1).collect()
    }
}

/// The highest number of seeds per command.
const SEEDS_MAX: u64 = 10_000;

impl FromStr for Seeds {
    type Err = String;

    fn from_str(text: &str) -> Result<Seeds, String> {
        let ends = text.split_once("..").and_then(|(from, to)| {
            Some((from.parse::<u64>().ok()?, to.trim_start_matches('=').parse::<u64>().ok()?))
        });
        match ends {
            Some((from, to)) if from <= to && to - from < SEEDS_MAX => Ok(Seeds(from, to)),
            _ => {
                Err(format!("expected A..B with A ≤ B and at most {SEEDS_MAX} seeds, as in 1..20"))
            }
        }
    }
}

/// How a run ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Honest nodes hold the same records and the same model.
    Agreed,
    /// The time of a vector algorithm is over, as planned.
    Done,
    /// Honest nodes do not agree.
    Differ(String),
    /// The run did not reach its end.
    Unfinished(String),
    /// Parameters or losses became too large or not finite.
    Diverged,
}

impl Verdict {
    /// Whether the run is as it should be.
    pub fn is_good(&self) -> bool {
        matches!(self, Verdict::Agreed | Verdict::Done)
    }

    /// The verdict in one word.
    pub fn word(&self) -> &'static str {
        match self {
            Verdict::Agreed => "agreed",
            Verdict::Done => "done",
            Verdict::Differ(_) => "differ",
            Verdict::Unfinished(_) => "unfinished",
            Verdict::Diverged => "diverged",
        }
    }

    /// Details beyond the word; may be empty.
    pub fn detail(&self) -> &str {
        match self {
            Verdict::Differ(detail) | Verdict::Unfinished(detail) => detail,
            Verdict::Diverged => "parameters or losses left all bounds: take a smaller step",
            Verdict::Agreed | Verdict::Done => "",
        }
    }
}

/// The result of one seed's run.
#[derive(Clone, Debug)]
pub struct SeedRun {
    /// Its seed.
    pub seed: u64,
    /// How it ended.
    pub verdict: Verdict,
    /// The trace.
    pub samples: Vec<Sample>,
    /// Number of different models among the honest nodes that are up; `None` for algorithms that do not promise equal
    /// models.
    pub models: Option<usize>,
}

impl SeedRun {
    /// Accuracy of the worst honest node that is up at the end, in [0, 1].
    pub fn worst_accuracy(&self) -> f64 {
        self.last().accuracy_min
    }

    fn last(&self) -> &Sample {
        self.samples.last().expect("a run is sampled at its start")
    }
}

/// Reads and checks a scenario and its seeds.
///
/// # Errors
/// If the input is wrong.
pub fn prepare(args: &SimArgs) -> Result<(Plan, Vec<u64>), Usage> {
    let scenario = Scenario::read(&args.scenario)?;
    let seeds = match (args.seed, args.seeds) {
        (Some(seed), _) => vec![seed],
        (None, Some(seeds)) => seeds.all(),
        (None, None) => scenario.seeds.clone(),
    };
    let plan = Plan::new(scenario, &args.scenario)?;
    if seeds.is_empty() {
        let problem = "seeds is empty; name one at least";
        return Err(Usage(format!("{}: {problem}", args.scenario.display())));
    }
    // Some problems depend on the seed. Building its network finds them.
    for &seed in &seeds {
        match plan.scenario.algorithm {
            Algorithm::Rumormill => drop(records::network(&plan, seed)?),
            _ => drop(vectors::network(&plan, seed)?),
        }
    }
    Ok((plan, seeds))
}

/// Runs a scenario for several seeds, on all cores.
///
/// # Errors
/// If the input is wrong in a way that [`prepare`] did not find.
pub fn simulate(plan: &Plan, seeds: &[u64]) -> Result<Vec<SeedRun>> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    parallel(cores, seeds, |&seed| simulate_seed(plan, seed))
}

/// Runs a scenario for one seed. Logs progress on stderr now and then, and the verdict at the end.
///
/// # Errors
/// As [`simulate`].
pub fn simulate_seed(plan: &Plan, seed: u64) -> Result<SeedRun> {
    let (began, mut printed_at) = (Instant::now(), Instant::now());
    let mut watch = |sample: &Sample| {
        if printed_at.elapsed() > Duration::from_secs(2) {
            printed_at = Instant::now();
            let Sample { time_s, rounds, accuracy, loss, .. } = sample;
            let rounds = rounds.map_or(String::new(), |rounds| format!(", round {rounds}"));
            eprintln!("seed {seed}: {time_s:.1} s{rounds}, accuracy {accuracy:.3}, loss {loss:.4}");
        }
    };
    let outcome = match plan.scenario.algorithm {
        Algorithm::Rumormill => records::run(plan, seed, &mut watch)?,
        _ => vectors::run(plan, seed, &mut watch)?,
    };
    let (word, detail) = (outcome.verdict.word(), outcome.verdict.detail());
    let detail = if detail.is_empty() { String::new() } else { format!(" ({detail})") };
    let (time_s, wall_s) = (outcome.last().time_s, began.elapsed().as_secs_f64());
    eprintln!("seed {seed}: {word}{detail} at {time_s:.1} model seconds, after {wall_s:.1} s");
    Ok(outcome)
}

/// Runs the command. Returns whether every seed ended as it should.
///
/// # Errors
/// If the input is wrong or results cannot be written.
pub fn run(args: &SimArgs) -> Result<bool> {
    let (plan, seeds) = prepare(args)?;
    let scenario = fs::read_to_string(&args.scenario)
        .with_context(|| format!("cannot read {}", args.scenario.display()))?;
    let out = match &args.out {
        Some(path) => Some(result_folder(path, &plan, &scenario, args.force)?),
        None => None,
    };
    let outcomes = simulate(&plan, &seeds)?;
    let table = table(&outcomes);
    if args.json {
        println!("{}", to_json(&plan, &outcomes));
    } else {
        print!("{table}");
    }
    if let Some(out) = &out {
        if !has_scenario(out, &scenario) {
            out.file(SCENARIO_COPY).write(&scenario)?;
        }
        write(args, out, &plan, &outcomes, &table)?;
    }
    Ok(outcomes.iter().all(|outcome| outcome.verdict.is_good()))
}

/// The name of the scenario's copy in a result folder.
const SCENARIO_COPY: &str = "scenario.toml";

/// Creates the folder of `--out`, and checks that all results may be written there.
fn result_folder(
    path: &Path,
    plan: &Plan,
    scenario: &str,
    is_forced: bool,
) -> Result<ResultFolder> {
    let out = ResultFolder::create(path, plan.scenario.inputs(&plan.path), is_forced)?;
    if !has_scenario(&out, scenario) {
        out.check(&[SCENARIO_COPY])?;
    }
    out.check(&["command.txt", "trace.csv", "README.md"])?;
    out.check(&plot::TRACE_FIGURES)?;
    Ok(out)
}

/// Whether the folder already has a copy of the scenario's text. The command in `command.txt` reads
/// that copy, so it must not be written again.
fn has_scenario(out: &ResultFolder, scenario: &str) -> bool {
    let copy = out.path_of(SCENARIO_COPY);
    copy.is_file() && fs::read_to_string(copy).is_ok_and(|text| text == scenario)
}

/// A column of the result table: heading, number of digits, value.
type Column = (&'static str, usize, fn(&Sample) -> Option<f64>);

const RESULT: [Column; 9] = [
    ("time_s", 1, |sample| Some(sample.time_s)),
    ("gradients", 0, |sample| Some(sample.work as f64)),
    ("bytes", 0, |sample| Some(sample.bytes as f64)),
    ("accuracy", 4, |sample| Some(sample.accuracy)),
    ("worst", 4, |sample| Some(sample.accuracy_min)),
    ("loss", 4, |sample| Some(sample.loss)),
    ("consensus", 6, |sample| Some(sample.consensus)),
    ("rounds", 0, |sample| sample.rounds.map(|rounds| rounds as f64)),
    ("agreement", 3, |sample| sample.agreement),
];

/// Mean and standard deviation of a column's finite values at the end of the runs; `None` without such values.
fn mean_and_spread(outcomes: &[SeedRun], value: fn(&Sample) -> Option<f64>) -> Option<(f64, f64)> {
    let values = outcomes.iter().filter_map(|outcome| value(outcome.last()));
    let values: Vec<f64> = values.filter(|value| value.is_finite()).collect();
    let mean = mean(values.iter().copied());
    mean.is_finite().then(|| (mean, variance(&values).sqrt()))
}

fn table(outcomes: &[SeedRun]) -> String {
    let mut rows: Vec<Vec<String>> = Vec::new();
    let headings = RESULT.iter().map(|column| column.0.into());
    rows.push(["seed".into(), "verdict".into()].into_iter().chain(headings).collect());
    for outcome in outcomes {
        let cells = RESULT.iter().map(|&(_, digits, value)| match value(outcome.last()) {
            Some(value) if value.is_finite() => format!("{value:.digits$}"),
            _ => "-".into(),
        });
        let first = [outcome.seed.to_string(), outcome.verdict.word().into()];
        rows.push(first.into_iter().chain(cells).collect());
    }
    if outcomes.len() > 1 {
        let good = outcomes.iter().filter(|outcome| outcome.verdict.is_good()).count();
        let cells = RESULT.iter().map(|&(_, digits, value)| {
            mean_and_spread(outcomes, value)
                .map_or("-".into(), |(mean, spread)| format!("{mean:.digits$} ± {spread:.digits$}"))
        });
        let first = ["mean ± sd".into(), format!("{good}/{} good", outcomes.len())];
        rows.push(first.into_iter().chain(cells).collect());
    }
    let columns = rows[0].len();
    let width =
        |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..columns).map(width).collect();
    let mut text = String::new();
    for row in &rows {
        let cells = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:>width$}"));
        let _ = writeln!(text, "{}", cells.collect::<Vec<_>>().join("  "));
    }
    for outcome in outcomes.iter().filter(|outcome| !outcome.verdict.is_good()) {
        let SeedRun { seed, verdict, .. } = outcome;
        let _ = writeln!(text, "seed {seed}: {}: {}", verdict.word(), verdict.detail());
    }
    text
}

fn to_json(plan: &Plan, outcomes: &[SeedRun]) -> serde_json::Value {
    let finite = |value: Option<f64>| value.filter(|value| value.is_finite());
    let seeds = outcomes.iter().map(|outcome| {
        let mut object = serde_json::Map::new();
        object.insert("seed".into(), json!(outcome.seed));
        object.insert("verdict".into(), json!(outcome.verdict.word()));
        object.insert("detail".into(), json!(outcome.verdict.detail()));
        object.insert("models".into(), json!(outcome.models));
        for column in &RESULT {
            object.insert(column.0.into(), json!(finite(column.2(outcome.last()))));
        }
        object
    });
    let over_seeds = |part: fn((f64, f64)) -> f64| {
        let numbers = RESULT.iter().map(|column| {
            let value = mean_and_spread(outcomes, column.2).map(part);
            (column.0.to_string(), json!(value))
        });
        numbers.collect::<serde_json::Map<_, _>>()
    };
    json!({
        "scenario": plan.path.display().to_string(),
        "algorithm": plan.scenario.algorithm.to_string(),
        "nodes": plan.nodes,
        "good": outcomes.iter().all(|outcome| outcome.verdict.is_good()),
        "seeds": seeds.collect::<Vec<_>>(),
        "mean": over_seeds(|pair| pair.0),
        "spread": over_seeds(|pair| pair.1),
    })
}

/// The trace of several runs as CSV.
pub fn trace_csv(outcomes: &[SeedRun]) -> String {
    let traces: Vec<_> =
        outcomes.iter().map(|outcome| (outcome.seed, outcome.samples.clone())).collect();
    trace::csv(&traces)
}

fn write(
    args: &SimArgs,
    out: &ResultFolder,
    plan: &Plan,
    outcomes: &[SeedRun],
    table: &str,
) -> Result<()> {
    let save = |name, text: &str| out.file(name).write(text);
    let seeds = match (args.seed, args.seeds) {
        (Some(seed), _) => format!(" --seed {seed}"),
        (None, Some(Seeds(from, to))) => format!(" --seeds {from}..{to}"),
        (None, None) => String::new(),
    };
    // The copied scenario works by itself only if it names no other files.
    let task = &plan.scenario.task;
    let alone = task.data == rumormill::data::source::DIGITS && plan.scenario.graph.file.is_none();
    let file = if alone { SCENARIO_COPY.into() } else { args.scenario.display().to_string() };
    let command = format!("rumormill-lab sim {file}{seeds} --out .\n");
    save("command.txt", &command)?;
    let csv = trace_csv(outcomes);
    save("trace.csv", &csv)?;
    let figures = plot::figures(&csv).context("cannot draw the trace")?;
    let mut shown = String::new();
    for (name, svg) in &figures {
        save(name, svg)?;
        let _ = writeln!(shown, "![{name}]({name})");
    }
    let good = outcomes.iter().filter(|outcome| outcome.verdict.is_good()).count();
    let claim = match plan.scenario.claim.as_str() {
        "" => "none stated in the scenario",
        claim => claim,
    };
    save(
        "README.md",
        &format!(
            "# {} on {} nodes\n\nClaim: {claim}\n\nCommand, from within this folder:\n\n```sh\n{command}```\n\n\
             ```text\n{table}```\n\nVerdict: {good} of {} seeds ended as they should.\n\n{shown}",
            plan.scenario.algorithm,
            plan.nodes,
            outcomes.len(),
        ),
    )
}
