//! `rumormill-lab sweep`: runs one scenario with several numbers of nodes and learning rates, and compares them.

use std::fmt::Write as _;
use std::path::PathBuf;

use anyhow::Result;
use clap::Args;
use rumormill::subspace::learning_rate::StepChoice;
use rumormill_node::daemon::report::chart::{self, Axis, COLORS, Chart, Line};

use crate::scenario::file::Scenario;
use crate::scenario::plan::Plan;
use crate::scenario::trace::Sample;
use crate::scenario::{SeedRun, Seeds, Usage, simulate};
use crate::support::results::ResultFolder;
use crate::support::statistics::{extent, mean};

/// Arguments of `sweep`.
#[derive(Args, Clone, Debug)]
pub struct SweepArgs {
    /// The scenario file (TOML)
    scenario: PathBuf,
    /// Numbers of nodes (default: the scenario's)
    #[arg(long, value_delimiter = ',')]
    nodes: Vec<usize>,
    /// Learning rates: auto, or numbers (default: the scenario's)
    #[arg(long, value_delimiter = ',')]
    steps: Vec<StepChoice>,
    /// One run for each seed from A to B, both included (default: the file's)
    #[arg(long, value_name = "A..B")]
    seeds: Option<Seeds>,
    /// Folder for sweep.txt, sweep.csv and sweep.svg; created if missing
    #[arg(long, value_name = "FOLDER")]
    out: Option<PathBuf>,
    /// Let --out replace files that are not earlier results. An input is never replaced
    #[arg(long, requires = "out")]
    force: bool,
}

/// The scenario with one number of nodes and one learning rate.
struct Variant {
    name: String,
    outcomes: Vec<SeedRun>,
}

impl Variant {
    /// A value of the last sample of every seed.
    fn last(&self, value: fn(&Sample) -> f64) -> impl Iterator<Item = f64> {
        self.outcomes.iter().filter_map(|outcome| outcome.samples.last()).map(value)
    }

    /// Time, bytes, loss and highest loss: means over the seeds, sample by sample, up to the end of the shortest run.
    fn means(&self) -> impl Iterator<Item = [f64; 4]> {
        let samples = self.outcomes.iter().map(|outcome| outcome.samples.len()).min().unwrap_or(0);
        let columns: [fn(&Sample) -> f64; 4] = [
            |sample| sample.time_s,
            |sample| sample.bytes as f64,
            |sample| sample.loss,
            |sample| sample.loss_max,
        ];
        (0..samples).map(move |index| {
            let of_seeds = || self.outcomes.iter().map(|outcome| &outcome.samples[index]);
            columns.map(|value| mean(of_seeds().map(value)))
        })
    }
}

/// Runs all variants and prints the table. Returns whether all ended as they should.
///
/// # Errors
/// If the input is wrong or results cannot be written.
pub fn run(args: &SweepArgs) -> Result<bool> {
    let scenario = Scenario::read(&args.scenario)?;
    let seeds = args.seeds.map_or(scenario.seeds.clone(), Seeds::all);
    let nodes: Vec<Option<usize>> = match &args.nodes[..] {
        [] => vec![scenario.nodes],
        nodes => nodes.iter().copied().map(Some).collect(),
    };
    let steps = if args.steps.is_empty() { vec![scenario.run.step] } else { args.steps.clone() };
    let mut plans = Vec::new();
    for &nodes in &nodes {
        for &step in &steps {
            let mut scenario = Scenario { nodes, ..scenario.clone() };
            scenario.run.step = step;
            let plan = Plan::new(scenario, &args.scenario)?;
            let step = step.size().map_or("auto".into(), |size| size.to_string());
            plans.push((format!("{} nodes; step {step}", plan.nodes), plan));
        }
    }
    if seeds.is_empty() {
        return Err(Usage("--seeds: name one at least".into()).into());
    }
    let out = match &args.out {
        Some(path) => {
            let out = ResultFolder::create(path, scenario.inputs(&args.scenario), args.force)?;
            out.check(&["sweep.txt", "sweep.csv", "sweep.svg"])?;
            Some(out)
        }
        None => None,
    };
    let mut variants = Vec::new();
    for (name, plan) in plans {
        variants.push(Variant { name, outcomes: simulate(&plan, &seeds)? });
    }
    let table = table(&variants);
    print!("{table}");
    if let Some(out) = &out {
        let title = format!("{}, mean of {} seeds", scenario.task.model, seeds.len());
        let svg = figure(&title, &variants)?;
        let files = [("sweep.txt", table), ("sweep.csv", csv(&variants)), ("sweep.svg", svg)];
        out.write_all(&files)?;
    }
    let good = |variant: &Variant| variant.outcomes.iter().all(|outcome| outcome.verdict.is_good());
    Ok(variants.iter().all(good))
}

/// The loss of the worst node, by bytes and by time.
fn figure(title: &str, variants: &[Variant]) -> Result<String> {
    let chart = |x: Axis, column: usize| {
        let line = |(variant, color): (&Variant, _)| {
            let run = variant.means().map(|means| (means[column], means[3])).collect();
            Line { name: variant.name.clone(), color, runs: vec![run] }
        };
        let lines = variants.iter().zip(COLORS.into_iter().cycle()).map(line).collect();
        Chart {
            title: title.into(),
            x,
            y: Axis::new("held-out loss, worst node"),
            lines,
            target: None,
        }
    };
    let bytes = Axis { is_log: true, ..Axis::new("sent, all nodes (bytes)") };
    chart::svg(&[chart(bytes, 1), chart(Axis::new("model time (s)"), 0)], 2)
}

fn table(variants: &[Variant]) -> String {
    let mut text =
        "| variant | time, s | gradients | sent, MB | accuracy, % | loss | least and most |\n\
                    |---|---|---|---|---|---|---|\n"
            .to_owned();
    for variant in variants {
        let (least, most) = extent(variant.last(|sample| sample.loss));
        let _ = writeln!(
            text,
            "| {} | {:.1} | {:.0} | {:.2} | {:.2} | {:.4} | {least:.4}, {most:.4} |",
            variant.name,
            mean(variant.last(|sample| sample.time_s)),
            mean(variant.last(|sample| sample.work as f64)),
            mean(variant.last(|sample| sample.bytes as f64)) / 1e6,
            100.0 * mean(variant.last(|sample| sample.accuracy)),
            mean(variant.last(|sample| sample.loss)),
        );
    }
    text
}

fn csv(variants: &[Variant]) -> String {
    let mut text = "variant,unit,time_s,bytes,held-out_loss_mean,held-out_loss_worst\n".to_owned();
    for variant in variants {
        for [time, bytes, loss, worst] in variant.means() {
            let _ = writeln!(text, "{},seconds,{time},{bytes},{loss},{worst}", variant.name);
        }
    }
    text
}
