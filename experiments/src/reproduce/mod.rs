//! Reproductions: each repeats figures of a paper or of a reference program.
//!
//! Each ends with a table of claim, our number, reference number and verdict.

pub mod a9a;
pub mod acid;
pub mod dadao;
pub mod monna;

use std::fmt;
use std::path::PathBuf;

use anyhow::Result;
use clap::{Args, Subcommand};

use crate::support::results::ResultFolder;
use crate::support::statistics::mean;

/// What to reproduce.
#[derive(Subcommand)]
pub enum What {
    /// DADAO: event counts on six graphs, margins, optimal rates, one byte per exchange, speed.
    Dadao {
        /// JSON file of problem instances (default: instances drawn by seed from the published family).
        #[arg(long, env = "RUMORMILL_DADAO_INSTANCES")]
        instances: Option<PathBuf>,
        /// Options of every reproduction.
        #[command(flatten)]
        options: StreamArgs,
    },
    /// A2CiD2: communications of pure averaging, and a ring compared with doubling the rate.
    Acid {
        /// Options of every reproduction.
        #[command(flatten)]
        options: StreamArgs,
    },
    /// DADAO, A2CiD2, gossip, D-SGD and one-byte DADAO on a9a: logistic regression on a ring of 16.
    A9a {
        /// The file a9a in LIBSVM format, gzipped or not.
        #[arg(long)]
        data: PathBuf,
        /// Seed that deals the rows and draws the event streams.
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// Folder for the CSV file; created if missing.
        #[arg(long)]
        out: Option<PathBuf>,
    },
    /// All reproductions, one after another. Those whose data are not given are skipped, with a message.
    All(AllArgs),
    /// MoNNA: 26 nodes, 5 faulty, an MLP on MNIST under four attacks.
    Monna {
        /// A folder with the four gzipped MNIST idx files.
        #[arg(long)]
        data: PathBuf,
        /// Number of seeds. Each takes about four CPU minutes at 600 steps.
        #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=100))]
        seeds: u64,
        /// First seed.
        #[arg(long, default_value_t = 1)]
        from: u64,
        /// Number of steps: a multiple of 50, at least 150.
        #[arg(long, default_value_t = 600)]
        steps: usize,
        /// Compare baseline rules instead, on a smaller network for 100 steps.
        #[arg(long, conflicts_with = "steps")]
        rules: bool,
        /// Folder for the CSV files; created if missing.
        #[arg(long)]
        out: Option<PathBuf>,
    },
}

/// The data and options of all reproductions.
#[derive(Args)]
pub struct AllArgs {
    /// JSON file of problem instances for DADAO.
    #[arg(long, env = "RUMORMILL_DADAO_INSTANCES")]
    instances: Option<PathBuf>,
    /// The file a9a in LIBSVM format, gzipped or not.
    #[arg(long)]
    a9a: Option<PathBuf>,
    /// A folder with the four MNIST idx files.
    #[arg(long)]
    mnist: Option<PathBuf>,
    /// Number of seeds for MoNNA: 1, 2, ….
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=100))]
    seeds: u64,
    /// Event streams per entry, for reproductions with Poisson clocks.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=1000))]
    streams: u64,
    /// Folder for the results, with one folder per reproduction; created if missing.
    #[arg(long)]
    out: Option<PathBuf>,
}

/// Options of every reproduction.
#[derive(Args, Clone, Debug)]
pub struct StreamArgs {
    /// Event streams per entry, 1 to 1000. Results are means over them [default: 100 for dadao, 10 for acid].
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=1000))]
    pub streams: Option<u64>,
    /// Folder for the CSV files; created if missing.
    #[arg(long)]
    pub out: Option<PathBuf>,
}

/// Runs a reproduction and prints its table. Returns whether every claim was reproduced.
///
/// # Errors
/// If an input cannot be read or a result cannot be written.
pub fn run(what: What, is_forced: bool) -> Result<bool> {
    let list = match what {
        What::All(args) => all(args),
        one => vec![one],
    };
    let inputs: Vec<PathBuf> = list.iter().filter_map(What::input).cloned().collect();
    let mut folders = Vec::new();
    for what in &list {
        folders.push(what.result_folder(&inputs, is_forced)?);
    }
    let mut is_reproduced = true;
    for (what, folder) in list.into_iter().zip(folders) {
        let report = what.reproduce()?;
        if let Some(folder) = &folder {
            report.write(folder)?;
        }
        println!("{report}");
        is_reproduced &= report.reproduced == report.claims.len();
    }
    Ok(is_reproduced)
}

impl What {
    /// The file or folder that a single reproduction reads.
    fn input(&self) -> Option<&PathBuf> {
        match self {
            What::Dadao { instances, .. } => instances.as_ref(),
            What::A9a { data, .. } | What::Monna { data, .. } => Some(data),
            What::Acid { .. } | What::All(_) => None,
        }
    }

    /// Creates the folder of `--out`, and checks that the results may be written there.
    fn result_folder(&self, inputs: &[PathBuf], is_forced: bool) -> Result<Option<ResultFolder>> {
        let (out, tables): (_, &[&str]) = match self {
            What::Dadao { options, .. } => (&options.out, &["counts.csv"]),
            What::Acid { options } => (&options.out, &["averaging.csv"]),
            What::A9a { out, .. } => (out, &["courses.csv"]),
            What::Monna { out, rules: true, .. } => (out, &["rules.csv"]),
            What::Monna { out, .. } => (out, &["accuracy.csv", "ends.csv"]),
            What::All(_) => unreachable!("`run` splits this into single reproductions"),
        };
        let Some(path) = out else { return Ok(None) };
        let folder = ResultFolder::create(path, inputs.to_vec(), is_forced)?;
        folder.check(tables)?;
        folder.check(&["claims.txt"])?;
        Ok(Some(folder))
    }

    /// Runs a single reproduction.
    fn reproduce(self) -> Result<Claims> {
        match self {
            What::Dadao { instances, options } => {
                dadao::reproduce(instances.as_deref(), options.streams.unwrap_or(100))
            }
            What::Acid { options } => Ok(acid::reproduce(options.streams.unwrap_or(10))),
            What::A9a { data, seed, .. } => a9a::reproduce(&data, seed),
            What::Monna { data, seeds, from, steps, rules, .. } => {
                let seeds = from..from.saturating_add(seeds);
                if rules {
                    monna::rules(&data, seeds)
                } else {
                    monna::reproduce(&data, seeds, steps)
                }
            }
            What::All(_) => unreachable!("`run` splits this into single reproductions"),
        }
    }
}

/// Lists every reproduction whose data are given. Each writes to its own folder.
fn all(AllArgs { instances, a9a, mnist, seeds, streams, out }: AllArgs) -> Vec<What> {
    let folder = |name: &str| out.as_ref().map(|out| out.join(name));
    let options = |name: &str| StreamArgs { streams: Some(streams), out: folder(name) };
    let mut list = vec![
        What::Dadao { instances, options: options("dadao") },
        What::Acid { options: options("acid") },
    ];
    match a9a {
        Some(data) => list.push(What::A9a { data, seed: 1, out: folder("a9a") }),
        None => eprintln!("left out: a9a, which needs --a9a FILE"),
    }
    match mnist {
        Some(data) => {
            let (from, steps, out) = (1, 600, folder("monna"));
            list.push(What::Monna { data, seeds, from, steps, rules: false, out });
        }
        None => eprintln!("left out: monna, which needs --mnist FOLDER"),
    }
    list
}

/// All claims of a reproduction, with the raw numbers.
#[derive(Clone, Debug, Default)]
pub struct Claims {
    /// The conditions of the results: instances, streams, conventions.
    pub notes: Vec<String>,
    /// The claims with their numbers and verdicts, in the order in which they were checked.
    claims: Vec<String>,
    /// Number of claims that were reproduced.
    reproduced: usize,
    /// CSV files: name and lines. The first line is the header.
    pub files: Vec<(&'static str, Vec<String>)>,
}

impl Claims {
    /// Adds a claim. `reference` is the result of the paper or the reference program. `reproduced` says whether our
    /// result agrees, within the tolerance that the claim names.
    fn claim(
        &mut self,
        claim: impl fmt::Display,
        ours: impl fmt::Display,
        reference: impl fmt::Display,
        reproduced: bool,
    ) {
        self.explained(claim, ours, reference, reproduced, "");
    }

    /// Adds a claim, with the reason to give if it is not reproduced. An empty reason means that none is known.
    fn explained(
        &mut self,
        claim: impl fmt::Display,
        ours: impl fmt::Display,
        reference: impl fmt::Display,
        reproduced: bool,
        why_not: impl AsRef<str>,
    ) {
        let verdict = match (reproduced, why_not.as_ref()) {
            (true, _) => "reproduced",
            (false, "") => "NOT REPRODUCED",
            (false, why) => &format!("NOT REPRODUCED: {why}"),
        };
        let claim = format!("{claim}\n    ours {ours}   reference {reference}   {verdict}");
        eprintln!("{claim}");
        self.claims.push(claim);
        self.reproduced += usize::from(reproduced);
    }

    fn write(&self, folder: &ResultFolder) -> Result<()> {
        let files = self.files.iter().map(|(name, lines)| (*name, lines.join("\n") + "\n"));
        let files: Vec<_> = files.chain([("claims.txt", format!("{self}\n"))]).collect();
        folder.write_all(&files)
    }
}

impl fmt::Display for Claims {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for note in &self.notes {
            writeln!(f, "note: {note}")?;
        }
        for claim in &self.claims {
            writeln!(f, "{claim}")?;
        }
        write!(f, "{} of {} claims reproduced", self.reproduced, self.claims.len())
    }
}

/// The standard deviation of some numbers around their mean, relative to it, in percent.
fn spread_percent(values: impl Iterator<Item = f64> + Clone) -> f64 {
    let center = mean(values.clone());
    100.0 * mean(values.map(|value| (value / center - 1.0).powi(2))).sqrt()
}

/// The standard deviation of some numbers around their mean.
fn spread(values: impl Iterator<Item = f64> + Clone) -> f64 {
    let center = mean(values.clone());
    mean(values.map(|value| (value - center).powi(2))).sqrt()
}
