//! Simulates a run of SPSA whose nodes pay for signatures and aggregation, and prints a line of CSV for each seed:
//! `cargo run --release --example worth -- --seeds 1,2 -- --nodes 64 --family exponential`.

mod softmax;

use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Result, ensure};
use clap::Parser;
use rumormill::base::time::Time;
use rumormill::model::objective::{Scratch, Split};
use rumormill::protocol::Stats;
use rumormill::spsa::costly::CallCost;
use rumormill_node::LocalPlan;
use rumormill_node::prepare::prepared::Prepared;
use rumormill_node::study::simulated::{self, Course, Network};
use rumormill_node::verdict::outcome::End;
use rumormill_simulator::network::Charges;

use self::softmax::Softmax;

/// The simulated seconds between two looks at the model.
const SLICE_S: f64 = 0.01;

#[derive(Parser)]
struct Args {
    /// The seeds, separated by commas
    #[arg(long, value_delimiter = ',', default_value = "1")]
    seeds: Vec<u64>,
    /// The accuracy whose time is reported
    #[arg(long, default_value_t = 0.95)]
    target: f64,
    /// End a run once it has that accuracy
    #[arg(long)]
    stop: bool,
    /// The microseconds of a probe of a cheap loss. The default is that of the digits on a real core
    #[arg(long, default_value_t = 0.6)]
    probe_us: f64,
    /// Let all members send and vote, however many they are
    #[arg(long)]
    no_committee: bool,
    /// Train the softmax regression of `costly.py` on the files of MNIST in this folder
    #[arg(long)]
    costly: Option<PathBuf>,
    /// With --costly: the milliseconds of a row
    #[arg(long, default_value_t = 16.0)]
    row_ms: f64,
    /// With --costly: the length of the run
    #[arg(long, default_value_t = 240.0)]
    seconds: f64,
    /// Flags of `rumormill local`
    #[arg(last = true)]
    flags: Vec<String>,
}

/// The started network of a seed.
fn network(args: &Args, costly: Option<&Arc<Softmax>>, seed: u64) -> Result<(Network, usize)> {
    let mut flags = args.flags.clone();
    flags.extend(["--method=spsa".into(), format!("--seed={seed}")]);
    let mut plan = LocalPlan::from_flags(&flags, simulated::id, &[])?;
    if let Some(loss) = costly {
        let founders = plan.prepared.manifest.founders.clone();
        plan.prepared = Prepared::of_loss(Arc::clone(loss), founders, 1)?;
        plan.prepared.manifest.seed = seed;
        let cost = CallCost { call_s: 0.0, row_s: args.row_ms / 1000.0 };
        plan.prepared.pretend_cost(cost, args.seconds)?;
    }
    if args.no_committee
        && let Some(settings) = &mut plan.prepared.manifest.spsa
    {
        settings.committee = false;
    }
    let rows = plan.prepared.manifest.batch.div_ceil(4);
    let probe_s = match costly {
        Some(_) => f64::from(rows) * args.row_ms / 1e3,
        None => args.probe_us / 1e6,
    };
    let network = simulated::network_with(&plan, |network| {
        network.charges = Some(Charges::MEASURED);
        network.passes_frames = true;
        for node in &mut network.nodes {
            node.pass_time = Time::from_secs_f64(probe_s);
        }
    })?;
    Ok((network, plan.honest().len()))
}

/// The CSV line of one run.
fn run(args: &Args, costly: Option<&Arc<Softmax>>, seed: u64) -> Result<String> {
    let (mut network, honest) = network(args, costly, seed)?;
    let mut scratch = Scratch::default();
    let mut accuracy = |network: &Network| {
        let state = network.trainer.state(0);
        match costly {
            Some(loss) => loss.accuracy(&state.to_vec()),
            None => {
                network
                    .trainer
                    .subject()
                    .objective
                    .quality(state, Split::Test, &mut scratch)
                    .accuracy
            }
        }
    };
    let mut reached = String::new();
    let mut seconds = 0.0;
    let mut round = 0;
    let nodes: Vec<usize> = (0..honest).collect();
    let course = Course { slice_s: SLICE_S, ..Course::new(&nodes) };
    let end = course.follow(&mut network, |network, look| {
        seconds = look.seconds;
        let before = std::mem::replace(&mut round, network.protocol(0).training().round().0);
        if costly.is_none()
            && reached.is_empty()
            && round > before
            && accuracy(network) >= args.target
        {
            reached = format!("{seconds:.2}");
            if args.stop {
                return ControlFlow::Break(());
            }
        }
        ControlFlow::Continue(())
    });
    ensure!(matches!(end, End::Finished | End::Stopped), "{end}, in round {round}");
    let rounds = network.protocol(0).training().round().0;
    let per_round = |count: fn(Stats) -> u64| {
        let all: u64 = (0..honest).map(|node| count(network.protocol(node).stats())).sum();
        all as f64 / (honest as u64 * rounds) as f64
    };
    let worked_s: f64 = network.nodes[..honest].iter().map(|node| node.worked.as_secs_f64()).sum();
    let credits = network.protocol(0).state().credits(&network.manifest);
    let steps = || credits[..honest].iter().map(|credit| credit.steps);
    Ok(format!(
        "{},{seed},{:.4},{rounds},{:.2},{reached},{:.2},{:.1},{:.1},{:.0},{},{},{},{}",
        network.nodes.len(),
        accuracy(&network),
        seconds,
        1000.0 * worked_s / (honest as u64 * rounds) as f64,
        per_round(|stats| stats.exchanges),
        per_round(|stats| stats.statements),
        per_round(|stats| stats.bytes_sent),
        steps().min().unwrap_or(0),
        steps().max().unwrap_or(0),
        credits[..honest].iter().map(|credit| credit.left_out).sum::<u64>(),
        credits[honest..].iter().map(|credit| credit.left_out).sum::<u64>(),
    ))
}

fn main() -> Result<()> {
    let args = Args::parse();
    let costly = args.costly.as_deref().map(Softmax::read).transpose()?.map(Arc::new);
    println!(
        "members,seed,accuracy,rounds,seconds,seconds_to_target,cpu_ms_per_round,exchanges_per_round,\
         signatures_per_round,bytes_per_round,fewest_steps,most_steps,honest_rounds_left_out,liars_rounds_left_out"
    );
    for &seed in &args.seeds {
        println!("{}", run(&args, costly.as_ref(), seed)?);
    }
    Ok(())
}
