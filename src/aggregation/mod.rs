//! Robust aggregation: which origins' records count, and how much, when a round is closed.
//!
//! MoNNA (Farhadkhani et al. 2023) averages each node's half step with those of its nearest neighbors. With one common
//! model, the distance between two half steps is the learning rate times the distance between the two momenta. Along shared
//! directions, a momentum is a short vector of decoded bytes: an origin's row of [`Momenta`]. So a node finds nearest
//! neighbors without the model, from a few bytes per origin, and all nodes find the same ones.
//!
//! Related work: CyBeR-0 runs robust rules on shared perturbation scalars with a server. FedKSeed, DeComFL and FeedSign
//! also use scalars along common seeds.
//!
//! Every rule implements [`Aggregator`]. One part of it weighs the origins, the other combines the values of a slot.
//! Both are deterministic: `f64`, a fixed order, and no library function except `sqrt`. Weights are for one round. Only
//! the [`Reputation`] from certified rounds lasts longer, and it fades.
//!
//! | rule | weighs origins by | combines a slot by | source |
//! |---|---|---|---|
//! | `mean` | presence | the mean | |
//! | `median` | presence | the median | Yin et al. 2018 |
//! | `trimmed-mean` | presence | the mean without the largest and smallest | Yin et al. 2018 |
//! | `nna`, `nnm` | having near neighbors; with SPSA, see [`crate::spsa::monna`] | the mean of clipped values | Farhadkhani et al. 2023, Allouah et al. 2023 |
//! | `krum` | being one of the `n − f` in the densest places | the mean | Blanchard et al. 2017 (multi-Krum) |
//! | `geometric-median` | one over the distance from it | the weighted mean | Pillutla et al. 2022 |
//! | `trust` | size and agreement with the others | the mean of clipped values | |
//! | `stack` | the same, then how often among the nearest | the weighted mean of clipped values | |

mod combination;
mod cosines;
mod gate;
mod geometric;
mod krum;
mod median;
mod monna;
pub mod nearest;
mod opposition;
pub mod quorum;
mod reputation;
mod stack;
mod sums;
mod trimmed;
mod trust;

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use crate::base::id::{Origin, Round};
use crate::base::statistics::{self, upper_median};

pub use combination::{Combination, Combining};
pub use cosines::Cosines;
pub use monna::Monna;
pub use opposition::Opposition;
pub use reputation::Reputation;
pub use sums::{BlockValues, RoundRecords, RoundValues};

/// The aggregation rules, by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, Encode, Decode)]
#[serde(rename_all = "kebab-case")]
pub enum Rule {
    /// Every origin has the same weight.
    Mean,
    /// The median of each slot's values.
    Median,
    /// MoNNA: momentum and nearest-neighbor averaging. Each origin is judged by its `n − 2f` nearest neighbors.
    Nna,
    /// Nearest-neighbor mixing (Allouah et al. 2023). It differs from `Nna` only in logs of protocols 15 and 19.
    Nnm,
    /// The mean of each slot's values without the largest and smallest.
    TrimmedMean,
    /// Multi-Krum: the `n − f` origins with the nearest neighborhoods.
    Krum,
    /// Origins weighted by their closeness to the point of least summed distance.
    GeometricMedian,
    /// Magnitude gate and leave-one-out correlation.
    Trust,
    /// Gate, trust, then nearest-neighbor mixing among the rest.
    Stack,
}

impl Rule {
    /// The rule itself.
    pub fn selection(self) -> &'static dyn Aggregator {
        match self {
            Rule::Mean => &Mean,
            Rule::Median => &median::Median,
            Rule::Nna | Rule::Nnm => &monna::Monna,
            Rule::TrimmedMean => &trimmed::TrimmedMean,
            Rule::Krum => &krum::Krum,
            Rule::GeometricMedian => &geometric::GeometricMedian,
            Rule::Trust => &trust::Trust,
            Rule::Stack => &stack::Stack,
        }
    }

    /// Default number of members per slot. With fewer than three, a rule sees too little of each member.
    pub fn usual_redundancy(self) -> u16 {
        if self == Rule::Mean { 1 } else { 3 }
    }
}

crate::base::named!(Rule, "aggregation rule");

/// The last `W` rounds of records: every origin's momentum in coefficient space, before the
/// factors `β^age`.
pub struct Momenta<'a> {
    /// Rounds from the oldest to the newest. The newest is the one that is being closed.
    pub rounds: &'a [&'a RoundRecords],
    /// β, the factor per round of age.
    pub beta: f64,
    /// Origins in the roster.
    pub origins: usize,
    /// Origins whose records do not count. No rule looks at them.
    pub excluded: &'a [Origin],
    /// How much every origin agreed with the others in certified rounds ([`Reputation::values`]). Empty while there are
    /// none.
    pub reputation: &'a [Option<f64>],
}

impl Momenta<'_> {
    /// The number of rounds in which an origin has values. Older ones count less, as in its momentum.
    fn rounds_of(&self, origin: usize) -> f64 {
        let has_values = |round: &RoundRecords| round.counts().get(origin).is_some_and(|n| *n > 0);
        let add = |sum: f64, round: &&RoundRecords| {
            sum * self.beta * self.beta + f64::from(u8::from(has_values(round)))
        };
        self.rounds.iter().fold(0.0, add)
    }
}

/// Which origins count in the round that is being closed.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Choice {
    /// The weight of every origin, by roster position. It is 0 for origins that are excluded or have no record in the
    /// window.
    pub weights: Vec<f64>,
    /// How much every origin agrees with the others along the same directions, from −1 to 1. [`Reputation`] remembers it,
    /// and users can look at it. Empty if the rule does not compare origins.
    pub trust: Vec<f64>,
}

/// Limits for combining a slot's values.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The number of origins that may lie.
    pub faulty: usize,
    /// Larger values count as this.
    pub clip: f64,
}

/// The records of a round of SPSA.
#[derive(Clone, Copy)]
pub struct ProbedRound<'a> {
    /// Its number.
    pub round: Round,
    /// Whether its records are final. A rule gets the decided rounds in order.
    pub is_decided: bool,
    /// The members' values, sorted by slot and then by member.
    pub blocks: &'a [BlockValues<'a>],
    /// The values are multiples of this.
    pub unit: f64,
}

/// A rule that turns records into weights and values.
pub trait Aggregator: Sync {
    /// Weighs the origins for the round that is being closed; up to `faulty` of them may lie. Unless the rule says
    /// otherwise, all origins that have a record in the window have the same weight.
    fn choose(&self, momenta: &Momenta<'_>, _faulty: usize) -> Choice {
        let mut weights = vec![0.0; momenta.origins];
        for origin in momenta.rounds.iter().flat_map(|round| round.senders()) {
            weights[origin.index()] = 1.0;
        }
        momenta.excluded.iter().for_each(|origin| weights[origin.index()] = 0.0);
        Choice { weights, trust: Vec::new() }
    }

    /// Whether the weights depend on rounds before the one that is being closed.
    fn uses_window(&self) -> bool {
        false
    }

    /// No value counts for more than this many typical magnitudes of its round
    /// ([`RoundRecords::typical`]).
    fn clip(&self) -> Option<f64> {
        None
    }

    /// How the values of a slot are combined.
    fn combination(&self) -> Combination {
        Combination::WeightedMean
    }

    /// The value of a slot from its origins' values. `None` when no origin with a positive weight
    /// has a value.
    fn combine(&self, values: &[(Origin, f64)], weights: &[f64], limits: Limits) -> Option<f64> {
        self.combination().of(values, weights, limits)
    }

    /// Writes the value of each slot of a round of SPSA: that of [`Aggregator::combine`], unless the
    /// rule needs whole records.
    fn combine_round(
        &self,
        ProbedRound { blocks, unit, .. }: ProbedRound<'_>,
        weights: &[f64],
        limits: Limits,
        out: &mut [Option<f64>],
    ) {
        let mut values = Vec::new();
        for members in blocks.chunk_by(BlockValues::is_beside) {
            values.resize(members.len(), (Origin(0), 0.0));
            let len = members.iter().map(|member| member.values.len()).max().unwrap_or(0);
            for (slot, out) in out[members[0].first_slot..][..len].iter_mut().enumerate() {
                let mut count = 0;
                for member in members {
                    let value = member.values.get(slot).copied().unwrap_or(f32::NAN);
                    values[count] = (member.origin, f64::from(value) * unit);
                    count += usize::from(!value.is_nan());
                }
                *out = self.combine(&values[..count], weights, limits);
            }
        }
    }
}

/// Every origin has the same weight.
pub struct Mean;

impl Aggregator for Mean {}

/// A slot's values that count, in ascending order.
fn sorted(values: &[(Origin, f64)], weights: &[f64]) -> Vec<f64> {
    let counted = values.iter().filter(|(origin, _)| weights[origin.index()] > 0.0);
    statistics::sorted(counted.map(|&(_, value)| value))
}

/// The upper median of values, and three robust standard deviations. Values farther from the median are outliers.
/// `None` without values.
///
/// For normal values, a standard deviation is `1.4826 MAD`.
fn middle_and_spread(values: impl Iterator<Item = f64> + Clone) -> Option<(f64, f64)> {
    let middle = upper_median(values.clone())?;
    let deviation = upper_median(values.map(|value| (value - middle).abs()))?;
    Some((middle, 3.0 * 1.4826 * deviation))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::aggregation::RoundValues;
    use crate::base::codec;
    use crate::base::sample::KeyedRng;

    pub(super) const LIMITS: Limits = Limits { faulty: 1, clip: f64::INFINITY };

    /// One round from `values[slot][origin]`; `NaN` means no value.
    pub(super) fn round(values: &[&[f64]]) -> RoundRecords {
        let slots = values.iter().map(|slot| {
            let entries = slot.iter().enumerate();
            let entries = entries.filter(|(_, value)| !value.is_nan());
            entries.map(|(origin, &value)| (Origin(origin as u16), value)).collect()
        });
        RoundValues { slots: slots.collect() }.into()
    }

    pub(super) fn momenta<'a>(rounds: &'a [&'a RoundRecords], origins: usize) -> Momenta<'a> {
        Momenta { rounds, beta: 0.9, origins, excluded: &[], reputation: &[] }
    }

    /// What `count` origins would measure along 240 directions: a gradient of size 1 and noise of
    /// size `noise`, so the signal-to-noise ratio is `1/noise²`.
    pub(super) fn gradient(count: usize, noise: f64, seed: u64) -> Vec<Vec<f64>> {
        let mut rng = KeyedRng::from_seed("rumormill v1 test", seed, 0);
        // Uniform of variance 1.
        let mut draw = move || f64::from(rng.symmetric(1.0)) * 3f64.sqrt();
        let slot = |_| {
            let signal = draw();
            (0..count).map(|_| signal + noise * draw()).collect()
        };
        (0..240).map(slot).collect()
    }

    /// The weight of the last `faulty` origins in a choice, as a share of all.
    pub(super) fn share_of_last(choice: &Choice, faulty: usize) -> f64 {
        let (_, last) = choice.weights.split_at(choice.weights.len() - faulty);
        last.iter().sum::<f64>() / choice.weights.iter().sum::<f64>()
    }

    #[test]
    fn mean_weighs_all_that_are_present_alike() {
        let round = round(&[&[1.0, 3.0, f64::NAN]]);
        let weights = Mean.choose(&momenta(&[&round], 3), 1).weights;
        assert_eq!(weights, [1.0, 1.0, 0.0]);
        let slot = &round.values().slots[0];
        assert_eq!(Mean.combine(slot, &weights, LIMITS), Some(2.0));
        assert_eq!(Mean.combine(slot, &weights, Limits { clip: 2.0, ..LIMITS }), Some(1.5));
        assert_eq!(Mean.combine(&[], &weights, LIMITS), None);
    }

    #[test]
    fn every_rule_is_found_by_its_name() {
        for rule in Rule::all() {
            assert_eq!(rule.name().parse(), Ok(rule));
        }
        let said = "krumm".parse::<Rule>().unwrap_err().to_string();
        assert!(Rule::all().all(|rule| said.contains(rule.name())), "{said}");
    }

    #[test]
    fn the_numbers_of_rules_in_manifests_are_fixed() {
        use Rule::*;
        let rules = [Mean, Median, Nna, Nnm, TrimmedMean, Krum, GeometricMedian, Trust, Stack];
        assert_eq!(rules.map(|rule| codec::encode(&rule)[0]), [0, 1, 2, 3, 4, 5, 6, 7, 8]);
    }

    #[test]
    fn every_rule_gives_the_common_value_when_all_agree() {
        let round = round(&[&[2.0; 7], &[-1.0; 7]]);
        for rule in Rule::all() {
            let selection = rule.selection();
            let weights = selection.choose(&momenta(&[&round], 7), 2).weights;
            let limits = Limits { faulty: 2, clip: selection.clip().unwrap_or(f64::INFINITY) };
            for (slot, expected) in round.values().slots.iter().zip([2.0, -1.0]) {
                assert_eq!(selection.combine(slot, &weights, limits), Some(expected), "{rule}");
            }
        }
    }

    #[test]
    fn every_rule_bears_a_round_in_which_all_abstained() {
        let round = round(&[&[f64::NAN; 7], &[f64::NAN; 7]]);
        for rule in Rule::all() {
            let selection = rule.selection();
            let choice = selection.choose(&momenta(&[&round], 7), 2);
            assert_eq!(choice.weights, [0.0; 7], "{rule}");
            let limits = Limits { faulty: 2, clip: selection.clip().unwrap_or(f64::INFINITY) };
            assert_eq!(selection.combine(&[], &choice.weights, limits), None, "{rule}");
        }
    }

    #[test]
    fn every_rule_but_the_mean_bounds_what_two_huge_liars_move() {
        let mut values = gradient(9, 0.5, 1);
        let honest: Vec<f64> = values.iter().map(|slot| slot.iter().sum::<f64>() / 9.0).collect();
        values.iter_mut().for_each(|slot| slot.extend([-1e6 * slot[0].signum(); 2]));
        let round = round(&values.iter().map(Vec::as_slice).collect::<Vec<_>>());
        for rule in Rule::all() {
            let selection = rule.selection();
            let weights = selection.choose(&momenta(&[&round], 11), 2).weights;
            let clip = selection.clip().map_or(f64::INFINITY, |clip| clip * round.typical());
            let limits = Limits { faulty: 2, clip };
            let slots = round.values().slots.iter().zip(&honest);
            let off = slots.map(|(slot, honest)| {
                (selection.combine(slot, &weights, limits).unwrap() - honest).abs()
            });
            let off = off.fold(0.0, f64::max);
            // The geometric median leaves Byzantine members the weight that they give each other.
            let bound = match rule {
                Rule::Mean => f64::INFINITY,
                Rule::GeometricMedian => 10.0,
                _ => 1.0,
            };
            assert!(off < bound, "{rule}: {off}");
            assert!(rule != Rule::Mean || off > 1e5, "the attack is none");
        }
    }

    #[test]
    fn rules_that_compare_tell_how_much_origins_agree() {
        let mut values = gradient(7, 1.0, 2);
        values.iter_mut().for_each(|slot| slot.iter_mut().skip(5).for_each(|v| *v = -*v));
        let round = round(&values.iter().map(Vec::as_slice).collect::<Vec<_>>());
        for rule in Rule::all() {
            let trust = rule.selection().choose(&momenta(&[&round], 7), 2).trust;
            assert_eq!(!trust.is_empty(), rule.selection().uses_window(), "{rule}");
            assert!(trust.iter().take(5).all(|&trust| trust > 0.2), "{rule}: {trust:?}");
            assert!(trust.iter().skip(5).all(|&trust| trust < -0.2), "{rule}: {trust:?}");
        }
    }

    #[test]
    fn middle_and_spread_by_hand() {
        let middle_of = |values: &[f64]| middle_and_spread(values.iter().copied());
        assert_eq!(middle_of(&[]), None);
        assert_eq!(middle_of(&[2.0]), Some((2.0, 0.0)));
        // Deviations from 3: 0, 1, 2, 2, 97; the middle one is 2.
        assert_eq!(middle_of(&[100.0, 1.0, 3.0, 5.0, 2.0]), Some((3.0, 3.0 * 1.4826 * 2.0)));
    }
}
