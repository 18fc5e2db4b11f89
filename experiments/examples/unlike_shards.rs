//! Compares defenses of SPSA on unlike shards, and prints the runs as CSV:
//! `cargo run --release --example unlike_shards -- NODES LIARS [FLAGS OF local]`.

use std::sync::Arc;

use anyhow::{Result, bail};
use rayon::prelude::*;
use rumormill::aggregation::{Aggregator, BlockValues, Limits, Monna};
use rumormill::baselines::rule::VectorRule;
use rumormill_node::LocalPlan;
use rumormill_node::study::simulated;

const ALPHAS: [f64; 2] = [1.0, 0.1];
const ATTACKS: [&str; 6] = ["none", "foe:10", "alie", "label-flip", "mimic", "clique"];

#[derive(Clone, Copy, Debug)]
enum Defense {
    /// The default: MoNNA with ratings.
    Ratings,
    Clipping,
    /// Clipping, nearest-neighbor mixing and a trimmed mean.
    Mixing,
    /// The form of MoNNA that the subspace method has.
    Nearest,
}

const DEFENSES: [Defense; 4] =
    [Defense::Ratings, Defense::Clipping, Defense::Mixing, Defense::Nearest];

/// Nearest-neighbor mixing and a trimmed mean of whole records. All members must probe the same slots.
struct Mixing;

impl Aggregator for Mixing {
    fn combine_round(
        &self,
        blocks: &[BlockValues<'_>],
        unit: f64,
        weights: &[f64],
        limits: Limits,
        out: &mut [Option<f64>],
    ) {
        let mut records = vec![Vec::new(); weights.len()];
        let mut slots = std::collections::BTreeSet::new();
        for block in blocks {
            slots.extend(block.first_slot..block.first_slot + block.values.len());
            records[block.origin.index()]
                .extend(block.values.iter().map(|&value| f64::from(value) * unit));
        }
        records.retain(|record| {
            record.len() == slots.len() && record.iter().all(|value| value.is_finite())
        });
        let Some(others) = records.len().checked_sub(1) else { return };
        let faulty = limits.faulty.min(others / 2);
        let rule = VectorRule::Nnm { faulty, rule: &VectorRule::TrimmedMean { faulty } };
        let mut values = vec![0.0; slots.len()];
        let records = Vec::from_iter(records.iter().map(Vec::as_slice));
        rule.combine(0, &records, &mut values).expect("the records are finite");
        for (slot, value) in slots.into_iter().zip(values) {
            out[slot] = Some(value);
        }
    }
}

/// The accuracy of a run with these flags of `local`.
fn accuracy(mut flags: Vec<String>, nodes: &str, defense: Defense) -> Result<f64> {
    flags.extend(["--method=spsa".into(), format!("--nodes={nodes}")]);
    let rule: Option<Arc<dyn Aggregator + Send>> = match defense {
        Defense::Ratings => None,
        Defense::Clipping => {
            flags.extend(["--selection=mean".into(), "--redundancy=3".into()]);
            None
        }
        Defense::Nearest => Some(Arc::new(Monna)),
        Defense::Mixing => {
            flags.push(format!("--redundancy={nodes}"));
            Some(Arc::new(Mixing))
        }
    };
    let mut plan = LocalPlan::from_flags(&flags, simulated::id, &[])?;
    plan.prepared.manifest.subspace.overrides.rule = rule;
    Ok(simulated::run(&plan, &|| false)?.score)
}

fn main() -> Result<()> {
    let args = Vec::from_iter(std::env::args().skip(1));
    let [nodes, liars, flags @ ..] = &args[..] else {
        bail!("give the number of nodes and of liars, and then any flags of `rumormill local`");
    };
    println!("alpha,defense,attack,accuracy");
    for alpha in ALPHAS {
        for defense in DEFENSES {
            let run = |attack: &&str| {
                let mut flags = flags.to_vec();
                flags.push(format!("--shards=dirichlet:{alpha}"));
                if *attack != "none" {
                    flags.push(format!("--faulty={liars}:{attack}"));
                }
                accuracy(flags, nodes, defense)
            };
            let scores: Vec<f64> = ATTACKS.par_iter().map(run).collect::<Result<_>>()?;
            for (attack, score) in ATTACKS.iter().zip(scores) {
                println!("{alpha},{defense:?},{attack},{score}");
            }
        }
    }
    Ok(())
}
