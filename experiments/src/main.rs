//! The command line of rumormill-lab.
//!
//! Results go to stdout, errors to stderr. Exit codes: 0 success, 1 failure, 2 wrong usage.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use clap::{Parser, Subcommand};
use rayon::prelude::*;

use rumormill_experiments::check::{explore, learn, vectors};
use rumormill_experiments::measure::attack_table::AttackTable;
use rumormill_experiments::measure::{black_box, compare, scale, spread, sweep};
use rumormill_experiments::reproduce;
use rumormill_experiments::scenario::{self, Usage, plot};
use rumormill_simulator::soak;

#[cfg(feature = "language")]
#[global_allocator]
static ALLOCATOR: rumormill_language::memory::Allocator = rumormill_language::memory::Allocator;

/// Simulator, reproductions and benchmarks of rumormill.
#[derive(Parser)]
#[command(name = "rumormill-lab", version)]
struct Arguments {
    #[command(subcommand)]
    command: LabCommand,
}

#[derive(Subcommand)]
enum LabCommand {
    /// Recompute a file of test vectors and print a JSON summary. Exits with 1 if a value differs.
    Vectors {
        /// File of lb8, nna or dadao test vectors.
        file: PathBuf,
    },
    /// Simulate nodes with mixed troubles, one scenario per seed. Exits with 1 and names the seed if honest nodes
    /// disagree or do not finish.
    Soak {
        /// First seed.
        #[arg(long, default_value_t = 0)]
        from: u64,
        /// Number of seeds.
        #[arg(long, default_value_t = 100)]
        seeds: u64,
        /// Use only this kind of trouble (default: all kinds in turn).
        #[arg(long)]
        only: Option<soak::Trouble>,
        /// Use the sparse method. This adds a billion to the seeds.
        #[arg(long)]
        sparse: bool,
        /// Use SPSA. This adds half a billion to the seeds.
        #[arg(long, conflicts_with = "sparse")]
        spsa: bool,
    },
    /// Train on random tables in random networks, with the defaults, and compare with training in one place. Exits with 1 if
    /// a run ends more than 5 points below that, or more than one in twenty ends more than 2 below.
    Learn(Box<learn::LearnArgs>),
    /// Go through all schedules of a small decision, each state once. Exits with 1 if two honest voters decide
    /// differently.
    Explore {
        #[command(flatten)]
        world: explore::World,
        /// Stop after this many seconds.
        #[arg(long, default_value_t = 600)]
        seconds: u64,
    },
    /// Measure how fast a record spreads with uniform and with optimal edge rates; prints CSV.
    Spread {
        /// Trials per graph and rate scheme.
        #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(2..=1_000_000))]
        trials: u64,
    },
    /// Simulate a network described by a scenario file. Exits with 1 if a seed does not end as it should.
    Sim(scenario::SimArgs),
    /// Run a scenario with several numbers of nodes and several learning rates; prints a table.
    Sweep(sweep::SweepArgs),
    /// Draw the figures of a trace, or of a soak.
    Plot {
        /// A trace.csv of `sim`, or the CSV file of a soak.
        trace: PathBuf,
        /// Folder for the figures; created if missing.
        #[arg(long, value_name = "FOLDER")]
        out: PathBuf,
        /// Let --out replace files that are not earlier results. An input is never replaced.
        #[arg(long)]
        force: bool,
    },
    /// Compare attacks, aggregation rules and shares of faulty nodes: the accuracy that honest nodes lose, as a table and
    /// a heat map. Exits with 1 unless all honest nodes end with the same model.
    AttackTable(Box<AttackTable>),
    /// Let simulated members minimize a black box. Prints when they solve it. Exits with 1 if an honest member is excluded.
    BlackBox(black_box::BlackBoxArgs),
    /// Run every algorithm on one problem. Prints bytes sent, gradients or probes, and the result reached.
    Compare(Box<compare::CompareArgs>),
    /// Simulate a large network of the combined protocol and print what it costs. Exits with 1 unless all nodes end
    /// with the same model.
    BenchSim(scale::Scale),
    /// Time the rounds of a node that trains a language model; prints CSV.
    #[cfg(feature = "language")]
    Language(Box<rumormill_experiments::measure::language::TimingArgs>),
    /// Repeat a published or measured result. Prints claim, own number, reference and verdict.
    Reproduce {
        #[command(subcommand)]
        what: reproduce::What,
        /// Let --out replace files that are not earlier results. An input is never replaced.
        #[arg(long, global = true)]
        force: bool,
    },
}

fn main() -> ExitCode {
    rumormill_node::own_stderr();
    #[cfg(feature = "language")]
    rumormill_language::memory::huge_pages(false);
    match run(Arguments::parse().command) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::from(if error.is::<Usage>() { 2 } else { 1 })
        }
    }
}

/// Runs a command. Returns whether the result is as it should be.
fn run(command: LabCommand) -> Result<bool> {
    match command {
        LabCommand::Vectors { file } => {
            let tally = vectors::check_file(&file)?;
            println!("{}", serde_json::to_string(&tally)?);
            Ok(tally.mismatches == 0)
        }
        LabCommand::Soak { from, seeds, only, sparse, spsa } => {
            let from = from.saturating_add(if spsa { soak::SPSA_SEEDS } else { 0 });
            let from = from.saturating_add(if sparse { soak::SPARSE_SEEDS } else { 0 });
            let fails = |seed: &u64| {
                let trouble = only.unwrap_or_else(|| soak::Trouble::for_seed(*seed));
                trouble
                    .run(*seed)
                    .inspect_err(|problem| println!("{trouble:?}: {problem}"))
                    .is_err()
            };
            let failed = (from..from.saturating_add(seeds)).par_bridge().filter(fails).count();
            println!("{seeds} seeds, {failed} failed");
            Ok(failed == 0)
        }
        LabCommand::Learn(args) => args.run(),
        LabCommand::Explore { mut world, seconds } => {
            world.faulty = world.faulty.min(world.voters - 1);
            let began = std::time::Instant::now();
            match world.explore(|_| began.elapsed() > Duration::from_secs(seconds)) {
                Ok(explore::Explored { states, decided, is_all }) => {
                    let all = if is_all { "all of them" } else { "time is up" };
                    println!("{states} states ({all}), {decided} with a decision, none with two");
                    Ok(true)
                }
                Err(problem) => {
                    println!("{problem}");
                    Ok(false)
                }
            }
        }
        LabCommand::Spread { trials } => {
            print!("{}", spread::table(trials)?);
            Ok(true)
        }
        LabCommand::Sim(args) => scenario::run(&args),
        LabCommand::Sweep(args) => sweep::run(&args),
        LabCommand::Plot { trace, out, force } => plot::run(&trace, &out, force).map(|()| true),
        LabCommand::AttackTable(table) => table.run(),
        LabCommand::BlackBox(args) => Ok(args.run()),
        LabCommand::Compare(args) => compare::run(&args).map(|()| true),
        LabCommand::BenchSim(scale) => scale.run(),
        #[cfg(feature = "language")]
        LabCommand::Language(args) => rumormill_experiments::measure::language::run(&args),
        LabCommand::Reproduce { what, force } => reproduce::run(what, force),
    }
}
