//! Measures how fast news spreads with uniform and with optimal edge rates, at equal traffic.
//!
//! One record starts at a random node at time 0. Every edge has a Poisson clock. When it fires, both ends hold what
//! either end held. The rates add up to one exchange per node and unit of time. (An exchange has two ends, so the total
//! rate is n/2.) The result is the time until 99 % of the nodes hold the record, and until all do.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use anyhow::Result;
use rumormill::base::clock::PoissonClock;
use rumormill::base::sample::KeyedRng;
use rumormill_topology::Topology;
use rumormill_topology::family::{Family, Parameters, generate};
use rumormill_topology::rate::{RateScheme, probabilities};

use crate::support::statistics::{mean, variance};

/// A mean and its standard error.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Estimate {
    /// Mean over the trials.
    pub mean: f64,
    /// Standard error of the mean.
    pub error: f64,
}

impl Estimate {
    fn new(samples: &[f64]) -> Estimate {
        let error = (variance(samples) / samples.len() as f64).sqrt();
        Estimate { mean: mean(samples.iter().copied()), error }
    }
}

/// Runs one trial. Returns the times until 99 % of the nodes, and until all, hold the record, in units of time.
pub fn trial(topology: &Topology, rates: &[f64], seed: u64) -> (f64, f64) {
    let nodes = topology.node_count();
    let mut rng = KeyedRng::from_seed("rumormill v1 spread", seed, nodes as u64);
    let key: [u8; 32] = std::array::from_fn(|_| rng.next_u32() as u8);
    let mut holds = vec![false; nodes];
    holds[rng.index(nodes as u32) as usize] = true;
    // When the first, the second, … node got the record.
    let mut learned_s = vec![0.0];
    let mut clocks: Vec<PoissonClock> =
        (0..rates.len()).map(|edge| PoissonClock::new(&key, edge as u64)).collect();
    let first = clocks.iter_mut().zip(rates).map(|(clock, rate)| clock.wait(*rate));
    let mut queue: BTreeSet<_> = first.zip(0..rates.len()).collect();
    while learned_s.len() < nodes {
        let (time, edge) = queue.pop_first().expect("every edge has a next event");
        queue.insert((time + clocks[edge].wait(rates[edge]), edge));
        let ends = topology.edges()[edge];
        if holds[ends.a] != holds[ends.b] {
            (holds[ends.a], holds[ends.b]) = (true, true);
            learned_s.push(time.as_secs_f64());
        }
    }
    (learned_s[(nodes * 99).div_ceil(100) - 1], learned_s[nodes - 1])
}

/// The comparison as CSV. The first line has the command.
///
/// # Errors
/// If a graph cannot be made.
pub fn table(trials: u64) -> Result<String> {
    let mut csv = format!(
        "# rumormill-lab spread --trials {trials}: unit times until 99 % and all of the nodes hold a \
         record, one exchange a node and unit time\n\
         family,nodes,uniform_99,uniform_99_error,optimal_99,optimal_99_error,ratio_99,uniform_all,\
         optimal_all,ratio_all\n"
    );
    for family in [Family::Ring, Family::Grid, Family::Barbell, Family::RandomGeometric] {
        for nodes in [16, 64] {
            let topology = generate(family, nodes, Parameters::default(), 1)?;
            let [uniform, optimal] = [RateScheme::Uniform, RateScheme::Optimal].map(|scheme| {
                let total = nodes as f64 / 2.0;
                let rates =
                    Vec::from_iter(probabilities(&topology, scheme)?.iter().map(|p| p * total));
                let times: Vec<(f64, f64)> =
                    (0..trials).map(|seed| trial(&topology, &rates, seed)).collect();
                let column = |value: fn(&(f64, f64)) -> f64| {
                    Estimate::new(&times.iter().map(value).collect::<Vec<_>>())
                };
                anyhow::Ok((column(|t| t.0), column(|t| t.1)))
            });
            let (uniform, optimal) = (uniform?, optimal?);
            writeln!(
                csv,
                "{family},{nodes},{:.3},{:.3},{:.3},{:.3},{:.3},{:.3},{:.3},{:.3}",
                uniform.0.mean,
                uniform.0.error,
                optimal.0.mean,
                optimal.0.error,
                optimal.0.mean / uniform.0.mean,
                uniform.1.mean,
                optimal.1.mean,
                optimal.1.mean / uniform.1.mean,
            )?;
        }
    }
    Ok(csv)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_nodes_wait_for_one_exponential_time() {
        let pair = Topology::from_edges(2, [(0, 1)]).unwrap();
        let times: Vec<f64> = (0..4000).map(|seed| trial(&pair, &[2.0], seed).1).collect();
        let estimate = Estimate::new(&times);
        // The mean is 1/2. The tolerance is five standard errors of 0.5/√4000.
        assert!((estimate.mean - 0.5).abs() < 0.04, "{estimate:?}");
    }

    #[test]
    fn a_path_takes_the_sum_of_its_edges_on_average() {
        let line = Topology::from_edges(3, [(0, 1), (1, 2)]).unwrap();
        // From an end the record crosses both edges in turn (mean 2). From the middle, the later of two edges counts
        // (mean 1.5).
        let times: Vec<f64> = (0..6000).map(|seed| trial(&line, &[1.0, 1.0], seed).1).collect();
        let expected = (2.0 + 2.0 + 1.5) / 3.0;
        assert!((Estimate::new(&times).mean - expected).abs() < 0.1);
    }

    #[test]
    fn the_same_seed_gives_the_same_times() {
        let ring = generate(Family::Ring, 16, Parameters::default(), 1).unwrap();
        let rates = [0.5; 16];
        assert_eq!(trial(&ring, &rates, 7), trial(&ring, &rates, 7));
        assert_ne!(trial(&ring, &rates, 7), trial(&ring, &rates, 8));
    }
}
