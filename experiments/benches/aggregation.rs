//! Times aggregation, compared with the gradient of a round: `cargo bench --bench aggregation`.
//!
//! Sixteen nodes, 4,096 slots, and a window of twenty rounds. The sums of nineteen rounds are kept, and those of the
//! newest round are computed. A node does this once when it closes a round, and again for each record that arrives
//! late.

use std::hint::black_box;
use std::time::Instant;

use rumormill::aggregation::{RoundRecords, RoundValues, Rule};
use rumormill::base::id::{Origin, Round, RunId};
use rumormill::base::sample::KeyedRng;
use rumormill::run::manifest::{Manifest, Subspace};
use rumormill::spsa::aggregation::{Candidates, choose};
use rumormill::subspace::round::{Dealing, OuterStep, SlotOrder, round_update};

const NODES: usize = 16;
const REPETITIONS: usize = 401;
/// Time of a gradient over 256 rows by `mlp:32` on MNIST, in microseconds.
const GRADIENT_US: f64 = 4000.0;

fn main() {
    let template = Manifest {
        subspace: Subspace { selection: Rule::Nnm, ..Subspace::default() },
        ..Manifest::template()
    };
    let active: Vec<Origin> = (0..NODES as u16).map(Origin).collect();
    let mut rng = KeyedRng::from_seed("rumormill v1 bench", 0, 0);
    let mut round = |number: u64| {
        let slot_order =
            SlotOrder::new(Dealing::of(&template), &RunId([1; 32]), Round(number), NODES, &active);
        let mut values = RoundValues { slots: vec![Vec::new(); slot_order.slots()] };
        let signals: Vec<f32> = values.slots.iter().map(|_| rng.symmetric(0.4)).collect();
        for &origin in &active {
            for slot in slot_order.assignment(origin).take(template.assignment_len(NODES)) {
                let slot = slot.0 as usize;
                values.slots[slot].push((origin, f64::from(signals[slot] + rng.symmetric(1.0))));
            }
        }
        values
    };
    let kept: Vec<RoundRecords> = (0..19).map(|number| round(number).into()).collect();
    let newest = round(19);
    println!("a round of {NODES} nodes; a node's own gradient takes {GRADIENT_US} us");
    let electorate = Candidates {
        origins: NODES,
        faulty: 5,
        excluded: &[],
        reputation: &[],
        rejected: &[],
        weights: &[],
    };
    for rule in Rule::all() {
        let manifest = Manifest {
            subspace: Subspace { selection: rule, ..template.subspace.clone() },
            ..template.clone()
        };
        let mut times: Vec<f64> = (0..REPETITIONS)
            .map(|_| {
                let start = Instant::now();
                let newest = RoundRecords::from(newest.clone());
                let window: Vec<&RoundRecords> = kept.iter().chain([&newest]).collect();
                let (choice, last) =
                    (choose(&manifest, &window, electorate), window[window.len() - 1]);
                black_box(round_update(
                    manifest.rule(),
                    OuterStep::Length(0.2),
                    last,
                    choice,
                    electorate.faulty,
                ));
                start.elapsed().as_secs_f64() * 1e6
            })
            .collect();
        times.sort_by(f64::total_cmp);
        let (median, least) = (times[REPETITIONS / 2], times[0]);
        println!(
            "  {:<18} {median:>7.1} us (least {least:.1}), {:.2} % of the gradient",
            rule.name(),
            100.0 * least / GRADIENT_US
        );
    }
}
