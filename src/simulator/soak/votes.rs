//! Troubles of people who train together: they stop in the evening, bring friends, restore backups and copy machines.
//!
//! Each function runs one seed. Honest nodes must end with one history, and a run must go on whenever the table in
//! [`rumormill::consensus::voters`] says so.

use rumormill::base::keys::Keys;
use rumormill::base::sample::KeyedRng;
use rumormill::base::time::Time;
use rumormill::consensus::voters::quorum;
use rumormill::protocol::CatchUp;
use rumormill::run::manifest::{Admission, Manifest, Subspace};

use super::{LIMIT, edges_of_first, ms, network, some_link, some_manifest, verdict};
use crate::bookkeeper::Bookkeeper;
use crate::network::{Action, RUN_KEY, Simulation, founders};

/// A run of 20 to 60 heights on a complete graph. The first `members` nodes are its founders.
fn long_run(
    n: usize,
    members: usize,
    early_s: u32,
    seed: u64,
    rng: &mut KeyedRng,
) -> Simulation<Bookkeeper> {
    let manifest = Manifest {
        rounds_per_height: 2,
        rounds: 2 * u64::from(20 + rng.index(41)),
        trial_s: 3,
        early_s,
        admission: Admission::Open,
        key: Some(Keys::simulated(RUN_KEY).id()),
        founders: founders(0..members),
        subspace: Subspace { slots_per_round: 4 + rng.index(13), ..some_manifest(n, rng).subspace },
        ..some_manifest(n, rng)
    };
    let link = some_link(40, 40, rng);
    let mut network = network(n, manifest, edges_of_first(n, n), link, seed, rng);
    // The simulation keeps one base model per node, but these nodes have several logs.
    network.nodes.iter_mut().for_each(|node| node.config.catch_up = CatchUp::History);
    network
}

fn shuffled(n: usize, rng: &mut KeyedRng) -> Vec<usize> {
    rng.permutation(n as u32).into_iter().map(|node| node as usize).collect()
}

/// Two to seven founders stop in the evening, in any order. On most mornings all return. On the last one, only as many
/// return as the run needs.
///
/// # Errors
/// A description of the problem, if the run does not end as it should.
pub(super) fn evenings(seed: u64) -> Result<(), String> {
    let mut rng = KeyedRng::from_seed("rumormill v1 evenings", seed, 0);
    let n = 2 + rng.index(6) as usize;
    let mut network = long_run(n, n, 0, seed, &mut rng);
    network.start_all();
    let mut now = Time::from_millis(500) + ms(&mut rng, 3_000);
    let evenings = 1 + rng.index(3);
    for evening in 1..=evenings {
        for node in shuffled(n, &mut rng) {
            network.plan(now, Action::Crash { node, lost_tail: 0 });
            now = now + ms(&mut rng, 1_500);
        }
        now = now + Time::from_millis(10_000);
        let needed = match (n, evening == evenings) {
            (3.., true) => quorum(n, (n - 1) / 3),
            _ => n,
        };
        for node in shuffled(n, &mut rng).into_iter().take(needed) {
            network.plan(now, Action::Start(node));
            now = now + ms(&mut rng, 3_000);
        }
        now = now + ms(&mut rng, 3_000);
    }
    network.run(LIMIT);
    verdict(&network, 0, seed)
}

/// Friends with tickets join the creator of a run, earn votes, and go. Up to two of them may go for good, because the creator
/// decides alone. Of three or more, one may. With early votes, one may, or else all come back, and the creator is away, too.
///
/// # Errors
/// A description of the problem, if the run does not end as it should.
pub(super) fn friends(seed: u64) -> Result<(), String> {
    let mut rng = KeyedRng::from_seed("rumormill v1 friends", seed, 0);
    let n = 2 + rng.index(5) as usize;
    let (is_early, sleeps) = (seed % 2 == 1, seed % 4 == 3);
    let mut network = long_run(n, 1, is_early.into(), seed, &mut rng);
    network.invite_all();
    network.plan(Time::ZERO, Action::Start(0));
    if sleeps {
        let now = Time::from_millis(2_000) + ms(&mut rng, 8_000);
        network.plan(now, Action::Crash { node: 0, lost_tail: 0 });
        network.plan(now + Time::from_millis(1) + ms(&mut rng, 30_000), Action::Start(0));
    }
    let gone_for_good = if n <= 3 && !is_early { n - 1 } else { usize::from(!sleeps) };
    let order: Vec<usize> = shuffled(n, &mut rng).into_iter().filter(|node| *node > 0).collect();
    for (index, &node) in order.iter().enumerate() {
        let mut now = ms(&mut rng, 4_000);
        network.plan(now, Action::Start(node));
        now = now + Time::from_millis(500) + ms(&mut rng, 12_000);
        network.plan(now, Action::Crash { node, lost_tail: 0 });
        if index >= gone_for_good {
            network.plan(now + ms(&mut rng, 60_000), Action::Start(node));
        }
    }
    network.run(LIMIT);
    verdict(&network, 0, seed)
}

/// The disk of a creator that decides alone is set back to an older state, again and again. Its friend comes and goes.
///
/// # Errors
/// A description of the problem, if the run does not end as it should.
pub(super) fn restored(seed: u64) -> Result<(), String> {
    let mut rng = KeyedRng::from_seed("rumormill v1 restored", seed, 0);
    let mut network = long_run(2, 2, 0, seed, &mut rng);
    network.start_all();
    let mut now = Time::from_millis(500) + ms(&mut rng, 3_000);
    for _ in 0..1 + rng.index(3) {
        let friend_first = rng.index(2) == 0;
        let (first, second) = if friend_first { (1, 0) } else { (0, 1) };
        let lost_tail = 1 + rng.index(60) as usize;
        let lost = |node: usize| if node == 0 { lost_tail } else { 0 };
        network.plan(now, Action::Crash { node: first, lost_tail: lost(first) });
        now = now + ms(&mut rng, 4_000);
        network.plan(now, Action::Crash { node: second, lost_tail: lost(second) });
        now = now + ms(&mut rng, 4_000);
        network.plan(now, Action::Start(0));
        // The creator has waited for much longer than a node waits for neighbors.
        now = now + ms(&mut rng, 60_000);
        network.plan(now, Action::Start(1));
        now = now + ms(&mut rng, 6_000);
    }
    network.run(LIMIT);
    verdict(&network, 0, seed)
}

/// A machine is copied with its folder, and people use one of both in turn.
///
/// # Errors
/// A description of the problem, if the run does not end as it should.
pub(super) fn copies(seed: u64) -> Result<(), String> {
    let mut rng = KeyedRng::from_seed("rumormill v1 copies", seed, 0);
    let n = 3 + rng.index(4) as usize;
    let mut network = long_run(n, n, 0, seed, &mut rng);
    network.start_all();
    let node = rng.index(n as u32) as usize;
    let mut now = Time::from_millis(300) + ms(&mut rng, 3_000);
    network.plan(now, Action::Copy(node));
    for _ in 0..2 + rng.index(5) {
        now = now + ms(&mut rng, 3_000);
        network.plan(now, Action::Crash { node, lost_tail: 0 });
        now = now + Time::from_millis(1) + ms(&mut rng, 2_000);
        network.plan(now, Action::UseCopy(node));
        now = now + Time::from_millis(1);
        network.plan(now, Action::Start(node));
    }
    network.run(LIMIT);
    verdict(&network, 0, seed)
}

#[cfg(test)]
mod tests {
    use super::super::Trouble;
    use super::super::tests::holds;

    #[test]
    #[ignore = "longer: takes a few seconds"]
    fn a_run_goes_on_after_an_evening_when_enough_founders_return() {
        holds(Trouble::Evenings);
    }

    #[test]
    fn a_run_goes_on_when_friends_that_have_earned_votes_go() {
        holds(Trouble::Friends);
    }

    #[test]
    fn a_creator_with_an_old_disk_makes_no_second_history() {
        holds(Trouble::Restored);
    }

    #[test]
    #[ignore = "longer: takes a few seconds"]
    fn copies_of_a_machine_that_take_turns_contradict_nobody() {
        holds(Trouble::Copies);
    }
}
