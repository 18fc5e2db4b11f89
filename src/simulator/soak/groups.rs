//! Voters that fail together, as the machines of one site do. The others are just a quorum.

use std::collections::BTreeSet;

use rumormill::base::sample::KeyedRng;
use rumormill::base::time::Time;
use rumormill::protocol::GradientClock;
use rumormill::run::manifest::Manifest;

use super::{LIMIT, ms, network, some_graph, some_link, some_manifest, verdict};
use crate::bookkeeper::Bookkeeper;
use crate::network::{Action, Simulation};

/// The time that the run has to recover from the failure. Its pace is measured for as long, before
/// and after.
const SPAN: Time = Time::from_millis(30_000);

/// Nearly a third of 10 to 40 voters are killed or frozen at once. They are the next leaders by
/// seniority, or are in random positions. Soon, heights must come at half the former pace or
/// better.
///
/// # Errors
/// A description of the problem, if the run does not go on or end as it should.
pub(super) fn groups(seed: u64) -> Result<(), String> {
    let size = KeyedRng::from_seed("rumormill v26 groups", seed, 0).index(4);
    fail_together([10, 13, 22, 40][size as usize], seed)
}

/// Lets nearly a third of `n` voters fail, and checks the pace.
fn fail_together(n: usize, seed: u64) -> Result<(), String> {
    let mut rng = KeyedRng::from_seed("rumormill v26 groups", seed, 1);
    let manifest = Manifest {
        rounds: 100_000,
        rounds_per_height: 4,
        time_limit_ms: 100_000,
        ..some_manifest(n, &mut rng)
    };
    let edges = well_connected(n, &mut rng);
    let link = some_link(40, 20, &mut rng);
    let mut network = network(n, manifest, edges, link, seed, &mut rng);
    for node in &mut network.nodes {
        // All members are equally quick, so the pace does not depend on which of them fail.
        node.pass_time = Time::from_millis(2);
        node.config.clock = GradientClock::PerSecond(2.0);
    }
    network.start_all();
    let begin = ms(&mut rng, 4_000);
    let failure = begin + SPAN;
    let pace_before = heights_between(&mut network, 0, begin, failure);

    let gone = (n - 1) / 3;
    let height = network.protocol(0).certified() as usize;
    let group: BTreeSet<usize> = match rng.index(3) {
        0 => rng.permutation(n as u32).into_iter().take(gone).map(|node| node as usize).collect(),
        lead => (0..gone).map(|place| (height + lead as usize - 1 + place) % n).collect(),
    };
    let end = failure + SPAN + SPAN;
    let is_frozen = rng.index(2) == 0;
    if is_frozen {
        network.plan(failure, Action::Partition(group.clone()));
    }
    for &node in &group {
        network.plan(if is_frozen { end } else { failure }, Action::Crash { node, lost_tail: 0 });
    }
    let witness = (0..n).find(|node| !group.contains(node)).expect("most voters stay");
    let pace_after = heights_between(&mut network, witness, failure + SPAN, end);
    // The count misses the height that is under way.
    if pace_after == 0 || 2 * (pace_after + 1) < pace_before {
        return Err(format!(
            "seed {seed}: without {gone} of {n} voters, {pace_after} heights came instead of {pace_before}: {}",
            network.protocol(witness).missing()
        ));
    }
    network.run(LIMIT);
    verdict(&network, 0, seed)
}

/// Keeps the network running, and returns the number of heights that a node certifies between two
/// times.
fn heights_between(network: &mut Simulation<Bookkeeper>, node: usize, from: Time, to: Time) -> u64 {
    network.run(from);
    let before = network.protocol(node).certified();
    network.run(to);
    network.protocol(node).certified() - before
}

/// A random graph in which a node has about twelve neighbors, as the daemon's nodes have.
fn well_connected(n: usize, rng: &mut KeyedRng) -> Vec<(usize, usize)> {
    let mut edges = BTreeSet::new();
    for _ in 0..5 {
        let places = rng.permutation(n as u32);
        for (a, b) in some_graph(n, rng) {
            let a = places[a] as usize;
            let b = places[b] as usize;
            edges.insert((a.min(b), a.max(b)));
        }
    }
    edges.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::super::{SPARSE_SEEDS, SPSA_SEEDS};
    use super::*;

    #[test]
    #[ignore = "longer: takes a few seconds"]
    fn a_quorum_goes_on_at_its_pace_whichever_voters_are_missing() {
        let of_each_method =
            |seed| [(22, seed), (22, SPSA_SEEDS + seed), (10, SPARSE_SEEDS + seed)];
        let cases = crate::seeds(4).flat_map(of_each_method);
        let problems = cases.filter_map(|(voters, seed)| fail_together(voters, seed).err());
        assert_eq!(problems.collect::<Vec<_>>(), Vec::<String>::new());
    }
}
