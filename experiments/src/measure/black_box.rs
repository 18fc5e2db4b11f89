//! `black-box`: simulated members minimize a function, for several seeds.

use rayon::prelude::*;
use rumormill_simulator::black_box::Trial;

/// The settings of the command.
#[derive(Clone, Debug, clap::Args)]
pub struct BlackBoxArgs {
    #[command(flatten)]
    trial: Trial,
    /// First seed.
    #[arg(long, default_value_t = 1)]
    from: u32,
    /// Number of seeds.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    seeds: u32,
    /// Print the reward over time as CSV.
    #[arg(long)]
    curves: bool,
}

impl BlackBoxArgs {
    /// Runs it. Returns whether no honest member was excluded.
    pub fn run(&self) -> bool {
        let seeds = (0..self.seeds).into_par_iter().map(|at| u64::from(at) + u64::from(self.from));
        let all: Vec<_> = seeds.map(|seed| (seed, self.trial.run(seed))).collect();
        let sorted = |mut values: Vec<f64>| {
            values.sort_by(f64::total_cmp);
            values
        };
        let times =
            sorted(all.iter().map(|(_, own)| own.solved_s.unwrap_or(f64::INFINITY)).collect());
        let rewards = sorted(all.iter().map(|(_, own)| own.reward).collect());
        let [honest, liars] =
            [0, 1].map(|kind| all.iter().map(|(_, own)| own.excluded[kind]).sum::<usize>());
        let (middle, calls) = (all.len() / 2, all.iter().map(|(_, own)| own.calls).max());
        let left_out = all.iter().map(|(_, own)| 100.0 * own.left_out).fold(0.0, f64::max);
        let summary = format!(
            "solved after {:.0} s in the median, {:.0} s at worst; last reward {:.3}, {:.3} at worst; at most {} calls; excluded: \
             {honest} honest, {liars} lying; an honest member lost at most {left_out:.1} % of the rounds",
            times[middle],
            times[all.len() - 1],
            rewards[middle],
            rewards[0],
            calls.unwrap_or(0)
        );
        if self.curves {
            println!("seed,seconds,reward");
            for (seed, own) in &all {
                own.curve
                    .iter()
                    .for_each(|(at_s, reward)| println!("{seed},{at_s:.2},{reward:.5}"));
            }
            eprintln!("{summary}");
        } else {
            println!("{summary}");
        }
        honest == 0
    }
}
