//! Times the protocol alone, without sockets and without evaluating losses.
//!
//! `cargo bench --bench protocol` prints medians over repetitions, and the least time, which is what an idle machine
//! would show.

use std::hint::black_box;
use std::time::Instant;

use rumormill::base::id::{Height, Origin, RunId};
use rumormill::base::keys::Keys;
use rumormill::base::time::Time;
use rumormill::consensus::ledger::{Context, Ledger, Segment, SegmentLimits};
use rumormill::protocol::Config;
use rumormill::run::manifest::Manifest;
use rumormill::subspace::projected_gradient::Gradient;
use rumormill_simulator::bookkeeper::Bookkeeper;
use rumormill_simulator::link::LinkModel;
use rumormill_simulator::network::{Simulation, founders};

const REPETITIONS: usize = 21;

fn main() {
    for (name, seeded) in [("Ed25519", true), ("simulated signatures", false)] {
        let keys = if seeded { Keys::from_seed(&[1; 32]) } else { Keys::simulated(1) };
        ledger_insert(name, &keys);
    }
    simulated_round();
}

fn print(name: &str, unit: &str, mut times: Vec<f64>) {
    times.sort_by(f64::total_cmp);
    println!("{name:<56} {:>10.1} (least {:.1}) {unit}", times[times.len() / 2], times[0]);
}

/// Inserts a signed segment of 4,096 records into an empty ledger.
fn ledger_insert(name: &str, keys: &Keys) {
    let run = RunId([7; 32]);
    let context = Context {
        run: &run,
        height: Height(0),
        scheme: keys.scheme(),
        limits: SegmentLimits { rounds: 8, bytes_per_round: 4096, report: 0 },
    };
    let segment = Segment::sign(
        &context,
        keys,
        Gradient::Backprop.into(),
        vec![4096],
        vec![0x41; 4096],
        false,
    );
    let delta = segment.delta(0, Origin(0), 0);
    let times = (0..REPETITIONS).map(|_| {
        let calls = 200;
        let started = Instant::now();
        for _ in 0..calls {
            let mut ledger = Ledger::new(16);
            let inserted = ledger.insert(&context, &keys.id(), black_box(delta.clone()));
            black_box(inserted.expect("the segment is valid"));
        }
        started.elapsed().as_secs_f64() * 1e9 / f64::from(calls) / 4096.0
    });
    print(
        &format!("ledger insert, 4,096 records a segment, {name}"),
        "ns a record",
        times.collect(),
    );
}

/// One round of 16 nodes on a ring: all frames, insertions, closings and certificates, but no losses are evaluated.
fn simulated_round() {
    let rounds = 32;
    let nodes = 16;
    let times = (0..REPETITIONS / 3).map(|_| {
        let manifest = Manifest { rounds, founders: founders(0..nodes), ..Manifest::template() };
        let configs =
            (0..nodes).map(|i| Config { clock_seed: [i as u8; 32], ..Config::default() }).collect();
        let ring = (0..nodes).map(|i| (i, (i + 1) % nodes)).collect();
        let (link, trainer) = (LinkModel::default(), Bookkeeper::new(nodes));
        let mut simulation = Simulation::new(manifest, configs, ring, link, 1, trainer);
        let started = Instant::now();
        simulation.start_all();
        assert!(simulation.run(Time::from_millis(3_600_000)), "the run ends");
        started.elapsed().as_secs_f64() * 1e6 / rounds as f64
    });
    print("simulated round, 16 nodes on a ring, 4,096 slots", "us a round", times.collect());
}
