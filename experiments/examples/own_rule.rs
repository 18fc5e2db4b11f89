//! An own aggregation rule in the simulator: `cargo run --example own_rule`.

use anyhow::Result;
use rumormill::aggregation::{Aggregator, Limits};
use rumormill::base::id::Origin;
use rumormill_node::LocalPlan;
use rumormill_node::study::simulated;

/// Each member votes with the sign of its projected gradient. The majority's smallest value counts.
struct SignVote;

impl Aggregator for SignVote {
    fn combine(&self, values: &[(Origin, f64)], weights: &[f64], _: Limits) -> Option<f64> {
        let counted = values.iter().filter(|(member, _)| weights[member.index()] > 0.0);
        let values = counted.map(|(_, value)| *value);
        let votes: f64 = values.clone().map(f64::signum).sum();
        values.filter(|value| value * votes > 0.0).min_by(|a, b| a.abs().total_cmp(&b.abs()))
    }
}

/// The accuracy under attack. Without an own rule, the run takes the mean.
fn accuracy(rule: Option<&'static dyn Aggregator>) -> Result<f64> {
    let flags = "--nodes 4 --model softmax --rounds 40 --gradient backprop --redundancy 4 \
                 --selection mean --audits 0 --faulty 1:largest-opposing";
    let flags = Vec::from_iter(flags.split(' ').map(String::from));
    let mut plan = LocalPlan::from_flags(&flags, simulated::id, &[])?;
    let overrides = &mut plan.prepared.manifest.subspace.overrides;
    overrides.rule = rule;
    // Clipping alone stops this attack, which would hide what the rule does.
    overrides.is_unclipped = true;
    Ok(simulated::run(&plan, &|| false)?.score)
}

fn main() -> Result<()> {
    println!("mean:      accuracy {:.3}", accuracy(None)?);
    println!("sign vote: accuracy {:.3}", accuracy(Some(&SignVote))?);
    Ok(())
}

#[test]
fn the_own_rule_stops_an_attack_that_breaks_the_mean() {
    let mean = accuracy(None).unwrap();
    let vote = accuracy(Some(&SignVote)).unwrap();
    assert!(mean < 0.4 && vote > 0.7, "{mean} {vote}");
}
