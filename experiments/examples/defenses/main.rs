//! Compares defenses of SPSA in the simulator, and prints the runs as CSV. Its parts are switched off in turn:
//! `cargo run --release --example defenses -- --defenses default,no-bound --attacks silent,anchor -- --nodes 7`.

mod mixing;
mod paper;

use std::sync::Arc;

use anyhow::Result;
use clap::{Parser, ValueEnum};
use rayon::prelude::*;
use rumormill::aggregation::Mean;
use rumormill::run::manifest::Manifest;
use rumormill_node::LocalPlan;
use rumormill_node::study::simulated;

#[derive(Parser)]
struct Args {
    /// The defenses, separated by commas
    #[arg(long, value_delimiter = ',', default_value = "default")]
    defenses: Vec<Defense>,
    /// The attacks, separated by commas. With `clean`, no node lies. With `abstain`, the liars send no gradients
    #[arg(long, value_delimiter = ',', required = true)]
    attacks: Vec<String>,
    /// Number of liars
    #[arg(long, default_value_t = 2)]
    liars: usize,
    /// The seeds, separated by commas
    #[arg(long, value_delimiter = ',', default_value = "1")]
    seeds: Vec<u64>,
    /// Momentum factor of the paper's rule
    #[arg(long, default_value_t = 0.9)]
    beta: f64,
    /// Learning rate of the paper's rule
    #[arg(long, default_value_t = 0.3)]
    step: f64,
    /// Flags of `rumormill local`
    #[arg(last = true)]
    flags: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Defense {
    Default,
    NoCosines,
    NoBound,
    NoPanels,
    NoSlope,
    NoTakingBack,
    /// Only the scaling of records to the median length
    Clipping,
    /// The plain mean
    None,
    /// Clipping, nearest-neighbor mixing and a trimmed mean. All members probe the same directions
    Mixing,
    /// MoNNA as published: each node has a model of its own
    Paper,
}

impl Defense {
    fn apply(self, manifest: &mut Manifest) {
        let overrides = &mut manifest.subspace.overrides;
        match self {
            Defense::Default | Defense::Paper => {}
            Defense::NoCosines => overrides.parts.cosines = false,
            Defense::NoBound => overrides.parts.bound = false,
            Defense::NoPanels => overrides.parts.panels = false,
            Defense::NoSlope => overrides.parts.slope = false,
            Defense::NoTakingBack => overrides.parts.reach = false,
            Defense::Clipping | Defense::None => {
                overrides.rule = Some(Arc::new(Mean));
                overrides.is_unclipped = self == Defense::None;
            }
            Defense::Mixing => overrides.rule = Some(Arc::new(mixing::Mixing)),
        }
    }
}

/// The CSV line of one run.
fn run(args: &Args, defense: Defense, attack: &str, seed: u64) -> Result<String> {
    let mut flags = args.flags.clone();
    flags.extend(["--method=spsa".into(), format!("--seed={seed}")]);
    if attack != "clean" {
        let kind = if attack == "abstain" { "zero" } else { attack };
        flags.push(format!("--faulty={}:{kind}", args.liars));
    }
    let mut plan = LocalPlan::from_flags(&flags, simulated::id, &[])?;
    if defense == Defense::Mixing {
        flags.push(format!("--redundancy={}", plan.prepared.manifest.founders.count()));
        plan = LocalPlan::from_flags(&flags, simulated::id, &[])?;
    }
    let honest = plan.honest();
    if attack == "abstain" {
        plan.abstaining = std::mem::take(&mut plan.liars).into_keys().collect();
        plan.prepared.manifest.subspace.overrides.trusts_all = true;
    }
    defense.apply(&mut plan.prepared.manifest);
    let name = defense.to_possible_value().expect("none is skipped");
    let start = format!("{},{attack},{seed}", name.get_name());
    if defense == Defense::Paper {
        let score = paper::score(&plan, paper::Settings { beta: args.beta, step: args.step })?;
        return Ok(format!("{start},{score:.4},,,"));
    }
    let outcome = simulated::run(&plan, &|| false)?;
    let members = || honest.iter().map(|&node| &outcome.members[node]);
    let rounds = || members().map(|member| member.rounds_left_out);
    Ok(format!(
        "{start},{:.4},{},{},{:.2}",
        outcome.score,
        rounds().sum::<u64>(),
        rounds().max().unwrap_or(0),
        members().filter_map(|member| member.weight).fold(f64::INFINITY, f64::min)
    ))
}

fn main() -> Result<()> {
    let args = Args::parse();
    let mut runs = Vec::new();
    for &defense in &args.defenses {
        for attack in &args.attacks {
            runs.extend(args.seeds.iter().map(|&seed| (defense, attack, seed)));
        }
    }
    let lines = runs
        .par_iter()
        .with_max_len(1)
        .map(|&(defense, attack, seed)| run(&args, defense, attack, seed));
    let lines: Vec<String> = lines.collect::<Result<_>>()?;
    println!("defense,attack,seed,score,honest_rounds_left_out,most_of_one,least_honest_weight");
    println!("{}", lines.join("\n"));
    Ok(())
}
