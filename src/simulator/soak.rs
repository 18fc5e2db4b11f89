//! Mixed troubles from one seed. Whatever the network does, the honest nodes must end with the same model.
//!
//! A [`Trouble`] selects the kind of trouble:
//!
//! - `troubled` draws graph, speeds, loss, partitions, crashes and late starts from its seed, and runs until nothing
//!   happens any more.
//! - [`away`] makes nodes leave in turn, for up to two minutes of a long run.
//! - [`byzantine`] adds the tolerated number of faulty nodes, each with one of [`FAULTS`].
//! - `groups` lets nearly a third of the voters fail together.
//! - `votes` has what people do with their machines: evenings, friends, backups and copies.
//!
//! Seeds from [`SPSA_SEEDS`] on have SPSA, and those from [`SPARSE_SEEDS`] on the sparse method.
//! Errors name the seed, so that a failing seed can be run again alone.

use std::collections::BTreeSet;

use rumormill::aggregation::Rule;
use rumormill::base::keys::Keys;
use rumormill::base::sample::KeyedRng;
use rumormill::base::time::Time;
use rumormill::fault::FaultKind;
use rumormill::fault::wire::ProtocolAttack;
use rumormill::protocol::{Config, GradientClock};
use rumormill::run::manifest::{DataMode, Manifest, MethodKind, Spsa, Subspace};
use rumormill::sparse::fit::Fit;
use rumormill::sparse::settings::Sparse;
use rumormill::subspace::projected_gradient::Gradient;

use crate::bookkeeper::Bookkeeper;
use crate::link::LinkModel;
use crate::network::{Action, Simulation, founders};

mod groups;
mod votes;

/// Faults that change frames. Their order decides the streams of random numbers.
pub const FAULTS: [FaultKind; 16] = [
    FaultKind::Equivocation,
    FaultKind::Silent,
    FaultKind::Withhold,
    FaultKind::Forge,
    FaultKind::Replay,
    FaultKind::Malformed,
    FaultKind::FalseVote,
    FaultKind::LateReveal,
    FaultKind::FalseHistory,
    FaultKind::WrongRun,
    FaultKind::FarRound,
    FaultKind::Overlong,
    FaultKind::Oversize,
    FaultKind::RestoredBackup,
    FaultKind::LateVote,
    FaultKind::Flood,
];

/// Faults that change the pieces of large records.
const PIECE_FAULTS: [FaultKind; 3] =
    [FaultKind::LostPiece, FaultKind::LatePiece, FaultKind::FalsePiece];

/// The first seed of SPSA.
pub const SPSA_SEEDS: u64 = 500_000_000;

/// The first seed of the sparse method.
pub const SPARSE_SEEDS: u64 = 1_000_000_000;

/// The longest time that a run may take.
const LIMIT: Time = Time::from_millis(4 * 3_600_000);

/// A kind of trouble.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Trouble {
    /// Loss, partitions, crashes and late starts.
    Calm,
    /// Loss, partitions and crashes, with nodes that are not founders and join.
    Joins,
    /// Loss, partitions and crashes, with audits and a node that lies about its values.
    Audits,
    /// Nodes that are away in turn, for a moment or for much of a long run.
    Away,
    /// Faulty nodes that break the protocol.
    Faults,
    /// Faulty nodes whose pieces of large records are lost, late or false. It always has the sparse method.
    Pieces,
    /// All founders stop in the evening, and enough of them return.
    Evenings,
    /// Friends join the creator of a run, earn votes, and go.
    Friends,
    /// The creator's disk is set back to an older state.
    Restored,
    /// A machine and its copy are used in turn.
    Copies,
    /// Nearly a third of up to 40 voters fail together.
    Groups,
}

impl Trouble {
    /// The kind for a seed if none is selected: all kinds in turn.
    pub fn for_seed(seed: u64) -> Trouble {
        let all = [Trouble::Calm, Trouble::Joins, Trouble::Audits, Trouble::Away, Trouble::Faults];
        let votes = [Trouble::Evenings, Trouble::Friends, Trouble::Restored, Trouble::Copies];
        // Every other turn has the kinds of `votes`, so that a seed of the first five kinds stays what it was.
        match (seed / 5) % 2 {
            0 => all[seed as usize % 5],
            // Such a run has many nodes, and takes long.
            _ if seed % 50 == 49 => Trouble::Groups,
            _ => *votes.get(seed as usize % 5).unwrap_or(&Trouble::Faults),
        }
    }

    /// Runs a seed.
    ///
    /// # Errors
    /// A description of the problem, if the run does not end as it should.
    pub fn run(self, seed: u64) -> Result<(), String> {
        match self {
            Trouble::Calm => troubled(seed, 0, 0).map(drop),
            Trouble::Joins => troubled(seed, 0, 1 + seed as usize % 2).map(drop),
            // The sparse method has no audits.
            Trouble::Audits if seed >= SPARSE_SEEDS => Trouble::Pieces.run(seed),
            Trouble::Pieces => byzantine(
                PIECE_FAULTS[(seed / 10 % 3) as usize],
                SPARSE_SEEDS + seed % SPARSE_SEEDS,
            ),
            Trouble::Audits => audited(seed).map(drop),
            Trouble::Away => away(seed),
            Trouble::Faults => byzantine(FAULTS[(seed / 5) as usize % FAULTS.len()], seed),
            Trouble::Evenings => votes::evenings(seed),
            Trouble::Friends => votes::friends(seed),
            Trouble::Restored => votes::restored(seed),
            Trouble::Copies => votes::copies(seed),
            Trouble::Groups => groups::groups(seed),
        }
    }
}

/// Runs a troubled network with public data and audits. The last node reports the opposite of what it measures.
///
/// Returns whether the Byzantine member was excluded. Short runs may end before that.
///
/// # Errors
/// A description of the problem, if the run does not end as it should or an honest node was excluded.
pub fn audited(seed: u64) -> Result<bool, String> {
    troubled(seed, 500, 0)
}

/// Runs nodes on a troubled network. The last `joiners` are not founders; with them, the rule uses a window of rounds.
fn troubled(seed: u64, audit_permille: u16, joiners: usize) -> Result<bool, String> {
    let mut rng = KeyedRng::from_seed("rumormill v1 soak", seed, 0);
    let n = 4 + rng.index(9) as usize;
    let mut link = some_link(20, 30, &mut rng);
    link.loss = 0.3 * rng.unit_f64();
    link.duplication = 0.3 * rng.unit_f64();
    link.reorder = 0.3 * rng.unit_f64();
    let mut manifest = some_manifest(n, &mut rng);
    if audit_permille > 0 {
        manifest.subspace.audit_permille = audit_permille;
        manifest.data_mode = DataMode::Public;
        manifest.rounds = u64::from(manifest.rounds_per_height) * 12;
    }
    if joiners > 0 {
        manifest.founders = founders(0..n - joiners);
        manifest.rounds = u64::from(manifest.rounds_per_height) * 12;
        manifest.subspace.selection = [Rule::Stack, Rule::Nnm, Rule::Median][rng.index(3) as usize];
        manifest.subspace.redundancy = 3;
        // The window of later rounds includes rounds before a joiner was a member.
        manifest.subspace.window = 3 * manifest.rounds_per_height;
    }
    let edges = some_graph(n, &mut rng);
    let mut network = network(n, manifest, edges, link, seed, &mut rng);
    let attacker = (n - 1, Keys::simulated(n as u64 - 1).id());
    network.trainer.attacker = (audit_permille > 0).then_some(attacker);
    let mut late = BTreeSet::new();
    for _ in 0..rng.index(3) {
        late.insert(rng.index(n as u32) as usize);
    }
    for node in 0..n {
        let time = if late.contains(&node) { 200 + u64::from(rng.index(8_000)) } else { 0 };
        network.plan(Time::from_millis(time), Action::Start(node));
    }
    let mut time_ms = 0;
    for _ in 0..1 + rng.index(3) {
        time_ms += 200 + u64::from(rng.index(3_000));
        let group = (0..n).filter(|_| rng.index(3) == 0).collect();
        network.plan(Time::from_millis(time_ms), Action::Partition(group));
        time_ms += 200 + u64::from(rng.index(10_000));
        network.plan(Time::from_millis(time_ms), Action::Heal);
    }
    let mut time_ms = 0;
    for _ in 0..rng.index(6) {
        time_ms += u64::from(rng.index(2_000));
        // Sometimes all nodes crash at once, as in a power cut.
        let all = rng.index(6) == 0;
        let one = rng.index(n as u32) as usize;
        for node in (0..n).filter(|&node| all || node == one) {
            network.plan(Time::from_millis(time_ms), Action::Crash { node, lost_tail: 0 });
            let down = 50 + u64::from(rng.index(3_000));
            network.plan(Time::from_millis(time_ms + down), Action::Start(node));
        }
    }
    if joiners > 0 && n - joiners > 3 {
        // A voter leaves as after Ctrl-C, and comes back.
        let (node, time) = (rng.index((n - joiners) as u32) as usize, u64::from(rng.index(6_000)));
        let gone = Some(Time::from_millis(30_000));
        network.plan(Time::from_millis(time), Action::Leave { node, gone });
    }
    network.run(LIMIT);
    verdict(&network, 0, seed)?;
    let witness = network.nodes.iter().find_map(|node| node.protocol.as_ref());
    let failed =
        witness.map(|protocol| protocol.state().failed_audits().clone()).unwrap_or_default();
    match failed.keys().find(|origin| origin.index() != attacker.0) {
        Some(origin) => Err(format!("seed {seed}: honest node {} failed the audits", origin.0)),
        None => Ok(!failed.is_empty()),
    }
}

/// Runs honest nodes for up to 100 heights. Some are away in turn: stopped or cut off, for up to two minutes.
///
/// # Errors
/// A description of the problem, if the run does not end as it should.
pub fn away(seed: u64) -> Result<(), String> {
    let mut rng = KeyedRng::from_seed("rumormill v1 away", seed, 0);
    let n = 4 + rng.index(6) as usize;
    let some = some_manifest(n, &mut rng);
    let audited = some.data_mode == DataMode::Public && rng.index(2) == 0;
    let mut manifest = Manifest {
        rounds_per_height: 2,
        rounds: 2 * u64::from(20 + rng.index(81)),
        // Some runs end early. Nodes that were away must take back the same rounds then.
        validation_rows: u32::from(seed.is_multiple_of(3)),
        // In some, the loss rises, and updates are rolled back.
        guard: seed.is_multiple_of(2),
        time_limit_ms: if seed.is_multiple_of(7) { 30_000 } else { 0 },
        subspace: Subspace {
            slots_per_round: 4 + rng.index(13),
            audit_permille: if audited { 200 } else { 0 },
            ..some.subspace
        },
        ..some
    };
    // Some nodes join, and a few of them start late.
    let joiners = rng.index(2) as usize * (n - 4).min(2);
    manifest.founders = founders(0..n - joiners);
    let mut link = some_link(40, 40, &mut rng);
    link.sigma = 0.8 * rng.unit_f64();
    let edges = match rng.index(2) {
        0 => edges_of_first(n, n),
        _ => some_graph(n, &mut rng),
    };
    let mut network = network(n, manifest, edges, link, seed, &mut rng);
    network.trainer.best_round = 20 + seed % 100;
    // A node that misses more heights than this begins with a model that the voters name.
    network.retained = (rng.index(2) == 0).then_some(20);
    for node in 0..n {
        let late = if node < n - joiners { 0 } else { u64::from(rng.index(100_000)) };
        network.plan(Time::from_millis(late), Action::Start(node));
    }
    let mut time = Time::from_millis(500);
    for _ in 0..3 + rng.index(8) {
        let node = rng.index(n as u32) as usize;
        // From a tenth of a second to two minutes, log-uniformly.
        let gone = Time::from_secs_f64(0.1 * 1200_f64.powf(rng.unit_f64()));
        if rng.index(2) == 0 {
            network.plan(time, Action::Crash { node, lost_tail: 0 });
            network.plan(time + gone, Action::Start(node));
        } else {
            network.plan(time, Action::Partition(BTreeSet::from([node])));
            network.plan(time + gone, Action::Heal);
        }
        // Sometimes the next node leaves before this one is back.
        let back = if rng.index(3) == 0 { Time(gone.0 / 2) } else { gone };
        time = time + back + ms(&mut rng, 3_000);
    }
    network.run(LIMIT);
    verdict(&network, 0, seed)
}

/// Runs the tolerated number of faulty nodes, all with the same fault, among honest nodes. The graph between the honest
/// nodes is connected.
///
/// # Errors
/// A description of the problem, if the run does not end as it should.
pub fn byzantine(fault: FaultKind, seed: u64) -> Result<(), String> {
    let stream = FAULTS.iter().chain(&PIECE_FAULTS).position(|&other| other == fault);
    let stream = stream.ok_or_else(|| format!("{fault} is no matter of frames"))?;
    let mut rng = KeyedRng::from_seed("rumormill v1 byzantine soak", seed, stream as u64);
    let n = 4 + rng.index(7) as usize;
    let faulty = (n - 1) / 3;
    let mut manifest = some_manifest(n, &mut rng);
    if rng.index(3) == 0 {
        manifest.rounds = u64::from(manifest.rounds_per_height * (10 + rng.index(40)));
    }
    // The faulty nodes are the first ones, and neighbors of all nodes.
    let honest = some_graph(n - faulty, &mut rng);
    let mut edges: Vec<_> = honest.into_iter().map(|(a, b)| (a + faulty, b + faulty)).collect();
    edges.extend(edges_of_first(faulty, n));
    let loss = if rng.index(2) == 0 { 0.0 } else { 0.1 };
    let link = LinkModel { loss, ..LinkModel::default() };
    let mut network = network(n, manifest, edges, link, seed, &mut rng);
    let manifest = network.manifest.clone();
    for (key, node) in (0..).zip(&mut network.nodes[..faulty]) {
        let rng = match fault {
            FaultKind::FalseHistory => KeyedRng::from_seed("rumormill v1 historian", key, 0),
            _ => KeyedRng::from_seed("rumormill v1 liar", seed, key),
        };
        let (keys, run) = (Keys::simulated(key), manifest.run_id());
        let saboteur = ProtocolAttack::new(fault, manifest.clone(), run, keys, rng);
        node.saboteur = Some(saboteur);
    }
    network.start_all();
    // In half of the runs one honest node restarts.
    if rng.index(2) == 0 && faulty + 1 < n {
        let node = faulty + rng.index((n - faulty) as u32) as usize;
        let time_ms = 100 + u64::from(rng.index(2_000));
        let gone = 100 + u64::from(rng.index(20_000));
        network.plan(Time::from_millis(time_ms), Action::Crash { node, lost_tail: 0 });
        network.plan(Time::from_millis(time_ms + gone), Action::Start(node));
    }
    network.run(LIMIT);
    verdict(&network, faulty, seed)
}

fn some_manifest(n: usize, rng: &mut KeyedRng) -> Manifest {
    let rounds_per_height = 2 + rng.index(3);
    let selection = [Rule::Mean, Rule::Nnm, Rule::Median, Rule::Stack][rng.index(4) as usize];
    let mut manifest = Manifest {
        seed: u64::from(rng.next_u32()),
        rounds: u64::from(rounds_per_height * (2 + rng.index(5))),
        rounds_per_height,
        data_mode: [DataMode::Public, DataMode::Private][rng.index(2) as usize],
        founders: founders(0..n),
        subspace: Subspace {
            slots_per_round: 2 + rng.index(63),
            // Rules that compare nodes need a redundancy of three, or more slots than a soak has.
            redundancy: if selection == Rule::Mean { 1 + rng.index(3) as u16 } else { 3 },
            selection,
            step_auto: rng.index(2) == 0,
            window: 1 + rng.index(8),
            scale_exponent: -2,
            ..Subspace::default()
        },
        ..Manifest::template()
    };
    // A quarter of the runs has no room for momenta. With SPSA, their judges take records back.
    manifest.subspace.parameters = [1 << 23, 100, 200, 300][(manifest.seed % 4) as usize];
    // In half of the runs, members take local steps.
    if manifest.seed % 2 == 1 {
        manifest.subspace =
            Subspace { staleness: 1, local_steps: 5, local_steps_max: 15, ..manifest.subspace };
    }
    manifest
}

/// A random time below `most` milliseconds.
fn ms(rng: &mut KeyedRng, most: u32) -> Time {
    Time::from_millis(rng.index(most).into())
}

/// Links with a random latency and a random jitter.
fn some_link(latency_ms_max: u32, jitter_ms_max: u32, rng: &mut KeyedRng) -> LinkModel {
    let latency = Time::from_millis(1) + ms(rng, latency_ms_max);
    LinkModel { latency, jitter: ms(rng, jitter_ms_max), ..LinkModel::default() }
}

/// The edges that make the first `count` nodes neighbors of all `n` nodes.
fn edges_of_first(count: usize, n: usize) -> Vec<(usize, usize)> {
    (0..count).flat_map(|a| (a + 1..n).map(move |b| (a, b))).collect()
}

/// A random spanning tree with some more edges.
fn some_graph(n: usize, rng: &mut KeyedRng) -> Vec<(usize, usize)> {
    let mut edges = BTreeSet::new();
    for node in 1..n {
        edges.insert((rng.index(node as u32) as usize, node));
    }
    for _ in 0..rng.index(n as u32 + 1) {
        let (a, b) = (rng.index(n as u32) as usize, rng.index(n as u32) as usize);
        if a != b {
            edges.insert((a.min(b), a.max(b)));
        }
    }
    edges.into_iter().collect()
}

/// The same run with SPSA. In a third of the runs, its probes are fixed.
fn with_spsa(mut manifest: Manifest, rng: &mut KeyedRng) -> Manifest {
    manifest.method = MethodKind::Spsa;
    manifest.subspace.local_steps = 1;
    manifest.subspace.local_steps_max = 1;
    manifest.subspace.slots_per_round *= 1 + rng.index(4);
    let probes = 1 + rng.index(manifest.subspace.slots_per_round) as u16;
    manifest.spsa = Some(Spsa {
        committee: false,
        row_parts: false,
        costly: None,
        probes,
        rows: 1 + rng.index(32),
        fixed: rng.index(3) == 0,
        width: Default::default(),
    });
    manifest
}

fn network(
    n: usize,
    manifest: Manifest,
    mut edges: Vec<(usize, usize)>,
    link: LinkModel,
    seed: u64,
    rng: &mut KeyedRng,
) -> Simulation<Bookkeeper> {
    let config = |i: usize| Config {
        clock_seed: [i as u8 + 1; 32],
        gradient: [Gradient::Probe, Gradient::Backprop][(seed as usize >> (i % 8)) % 2],
        linger: Time::from_millis(120_000),
        ..Config::default()
    };
    let mut configs = Vec::from_iter((0..n).map(config));
    let mut trainer = Bookkeeper::new(n);
    let manifest = if seed < SPSA_SEEDS {
        manifest
    } else if seed < SPARSE_SEEDS {
        for config in &mut configs {
            config.gradient = Gradient::Probe;
            config.clock = GradientClock::of(MethodKind::Spsa);
        }
        with_spsa(manifest, rng)
    } else {
        // Records have one piece to five.
        trainer.tensors = vec![u64::from(100 + rng.index(40_000)), 7];
        let (local_steps, group) =
            (1 + rng.index(3) as u16, [None, Some(1)][rng.index(2) as usize]);
        let steps = 2 * manifest.heights() * u64::from(local_steps);
        let sparse =
            Sparse::new(trainer.tensors.clone(), steps, false).fixed(Some(local_steps), group);
        // In half of the runs, members that hear all others get their news directly. In half of
        // these, all do.
        let direct_neighbors_max = if manifest.seed % 4 < 2 { 16 } else { 0 };
        if manifest.seed.is_multiple_of(4) {
            edges = edges_of_first(n, n);
        }
        manifest.with_sparse(Sparse {
            fit: Fit { direct_neighbors_max, ..sparse.fit },
            local_steps_max: local_steps * [1, 4][rng.index(2) as usize],
            overlap: !seed.is_multiple_of(4),
            ..sparse
        })
    };
    let mut network = Simulation::new(manifest, configs, edges, link, seed, trainer);
    // Half of the seeds pass frames as values, as large simulations do. The result must be the same.
    network.passes_frames = seed % 2 == 1;
    network.compare_time = (!seed.is_multiple_of(3)).then(|| Time::from_millis(seed % 400));
    for node in &mut network.nodes {
        node.pass_time = Time::from_millis(1 + u64::from(rng.index(14)));
    }
    network
}

/// Checks that all honest nodes that are up have finished with the same model, and that none reported an honest node.
fn verdict(network: &Simulation<Bookkeeper>, faulty: usize, seed: u64) -> Result<(), String> {
    let mut first = None;
    for (index, node) in network.nodes.iter().enumerate().skip(faulty) {
        let Some(protocol) = node.protocol.as_ref() else { continue };
        if !protocol.is_finished() {
            return Err(format!(
                "seed {seed}: node {index} is not finished at {:?}: {}; {:?}",
                network.now,
                protocol.missing(),
                protocol.training().stalled()
            ));
        }
        let model = &network.trainer.models[index];
        let (other, digest, other_model) = *first.get_or_insert((index, protocol.digest(), model));
        if digest != protocol.digest() {
            return Err(format!("seed {seed}: nodes {other} and {index} differ in their digests"));
        }
        if model != other_model {
            return Err(format!("seed {seed}: nodes {other} and {index} differ in their models"));
        }
        let of_faulty = |line: &&String| {
            (0..faulty).any(|attacker| line.starts_with(&format!("Some({attacker}) ")))
        };
        if let Some(line) = node.complaints.iter().find(|line| !of_faulty(line)) {
            return Err(format!("seed {seed}: node {index} complains of an honest node: {line}"));
        }
    }
    match first {
        Some((_, _, model)) if model.is_empty() => Err(format!("seed {seed}: nothing was learned")),
        Some(_) => Ok(()),
        None => Err(format!("seed {seed}: nobody is up")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The problems of the seeds that fail.
    fn problems(seeds: u64, run: impl Fn(u64) -> Result<(), String>) -> Vec<String> {
        crate::seeds(seeds).filter_map(|seed| run(seed).err()).collect()
    }

    /// Asserts that the seeds of a trouble end as they should.
    pub(super) fn holds(trouble: Trouble) {
        assert_eq!(problems(25, |seed| trouble.run(seed)), Vec::<String>::new());
    }

    #[test]
    #[ignore = "longer: takes a few seconds"]
    fn honest_nodes_end_identical_after_mixed_troubles() {
        holds(Trouble::Calm);
    }

    #[test]
    #[ignore = "longer: takes a few seconds"]
    fn with_the_sparse_method_honest_nodes_end_identical_after_each_kind_of_trouble() {
        let run = |seed| Trouble::for_seed(SPARSE_SEEDS + seed).run(SPARSE_SEEDS + seed);
        assert_eq!(problems(90, run), Vec::<String>::new());
    }

    #[test]
    #[ignore = "longer: takes a few seconds"]
    fn with_spsa_honest_nodes_end_identical_after_each_kind_of_trouble() {
        let run = |seed| Trouble::for_seed(SPSA_SEEDS + seed).run(SPSA_SEEDS + seed);
        assert_eq!(problems(90, run), Vec::<String>::new());
    }

    #[test]
    #[ignore = "longer: takes a few seconds"]
    fn nodes_that_join_in_mixed_troubles_end_identical() {
        holds(Trouble::Joins);
    }

    #[test]
    #[ignore = "longer: takes a few seconds"]
    fn nodes_that_are_away_in_turn_come_back_to_the_same_history() {
        holds(Trouble::Away);
    }

    #[test]
    #[ignore = "longer: takes a few seconds"]
    fn audits_in_mixed_troubles_exclude_liars_alike_and_nobody_else() {
        let ended: Vec<Result<bool, String>> = crate::seeds(15).map(audited).collect();
        let failed: Vec<&String> = ended.iter().filter_map(|end| end.as_ref().err()).collect();
        assert_eq!(failed, Vec::<&String>::new());
        assert!(ended.contains(&Ok(true)), "no Byzantine member was ever found out");
    }

    #[test]
    #[ignore = "longer: takes a few seconds"]
    fn no_fault_of_frames_divides_the_honest() {
        let of_fault = |&fault: &FaultKind| (fault, problems(4, |seed| byzantine(fault, seed)));
        let failed = FAULTS.iter().map(of_fault).filter(|(_, problems)| !problems.is_empty());
        assert_eq!(failed.collect::<Vec<_>>(), []);
    }
}
