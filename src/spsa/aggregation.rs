//! From the bytes of a round to its update.
//!
//! 1. Each record is scaled down to at most the median size, so that no member is louder than the
//!    usual one. A byte is a logarithm, so that is a subtraction.
//! 2. Members are compared in the slots that they share ([`Values::sums`]).
//! 3. The run's rule weighs them by these sums over the last rounds ([`choose`]). By default, these
//!    are the cosines (`aggregation/cosines.rs`), times the weights of [MoNNA](super::monna).
//! 4. The values of the members with weight are combined in each slot ([`Values::update`]).

use bincode::{Decode, Encode};

use super::deal::Deal;
use super::lb8::{self, Histogram};
use super::update::{self, CLIP, RoundUpdate};
use crate::aggregation::{
    Aggregator, BlockValues, Choice, Limits, Momenta, ProbedRound, RoundRecords, Rule,
};
use crate::base::float::pow2_f64;
use crate::base::id::{Origin, Slot};
use crate::run::manifest::Manifest;

/// The fewest values from which a record's size is judged. With fewer, each is clipped alone.
pub(crate) const SIZED_MIN: usize = 8;

/// A member is *small* with less than one in this number of a usual member's values. It keeps its
/// weight down to this reputation.
const SMALL: usize = 4;
const SMALL_REPUTATION_MIN: f64 = -0.25;

/// The size to which the records of a round are scaled down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum SizeLimit {
    /// That of the usual record.
    Median,
    /// That of the largest one. Only records that are too short to have a size are clipped then.
    Largest,
    /// None.
    Unlimited,
}

impl SizeLimit {
    /// The limit in a run with this number of origins.
    pub fn of(manifest: &Manifest, origins: usize) -> SizeLimit {
        if manifest.subspace.overrides.is_unclipped {
            SizeLimit::Unlimited
        } else if manifest.balance.is_some() && origins == 2 {
            // Neither of two members can outvote the other. Clipping would only let the one whose
            // rows are learned first hold the other back.
            SizeLimit::Largest
        } else {
            SizeLimit::Median
        }
    }
}

/// The decoded records of a round.
pub struct Values {
    deal: Deal,
    /// The scale of the bytes, which is the unit of the other numbers.
    unit: f64,
    /// The median magnitude of all values, or their mean magnitude if that is zero.
    typical: f32,
    /// Each member's values in the order of its slots. An abstention is NaN.
    records: Vec<(Origin, Vec<f32>)>,
}

impl Values {
    /// Decodes the members' bytes, which have the scale `2^exponent`. Members are in roster order.
    pub fn new(limit: SizeLimit, deal: Deal, exponent: i32, bytes: &[(Origin, &[u8])]) -> Values {
        let histograms = Vec::from_iter(bytes.iter().map(|&(_, bytes)| Histogram::of(bytes)));
        let size = |record: &Histogram| (record.count() >= SIZED_MIN).then(|| record.rms());
        let sizes = Vec::from_iter(histograms.iter().map(size));
        let mut sorted = Vec::from_iter(sizes.iter().flatten().copied());
        sorted.sort_by(f64::total_cmp);
        let usual = match limit {
            SizeLimit::Median => sorted.get(sorted.len().saturating_sub(1) / 2),
            SizeLimit::Largest => sorted.last(),
            SizeLimit::Unlimited => None,
        };
        let usual = usual.copied().unwrap_or(f64::from(f32::MAX));
        let mut all = Histogram::default();
        let mut records = Vec::with_capacity(bytes.len());
        for ((&(origin, bytes), histogram), size) in bytes.iter().zip(&histograms).zip(sizes) {
            let (excess, highest) = match size {
                Some(size) => (lb8::codes_between(usual, size), u8::MAX),
                None => (0, lb8::encode(CLIP * usual, 0)),
            };
            let clipped = |code: u8| code.saturating_sub(excess).min(highest);
            all.add(histogram, clipped);
            records.push((origin, lb8::decode_all(bytes, clipped)));
        }
        let median = all.median();
        let typical = if median > 0.0 { median } else { all.mean() };
        Values { deal, unit: pow2_f64(exponent), typical, records }
    }

    /// The values of each member in each block, by slot and then by member.
    fn blocks(&self) -> Vec<BlockValues<'_>> {
        let mut blocks = Vec::new();
        for &(origin, ref values) in &self.records {
            let own = self.deal.blocks(origin).zip(values.chunks(self.deal.block_len()));
            blocks.extend(own.map(|(first_slot, values)| BlockValues {
                first_slot,
                origin,
                values,
            }));
        }
        blocks.sort_by_key(|block| block.first_slot);
        blocks
    }

    fn record(&self, origin: Origin) -> &[f32] {
        let place = self.records.binary_search_by_key(&origin, |(origin, _)| *origin);
        place.map_or(&[], |place| &self.records[place].1)
    }

    /// The members that have any value.
    pub fn senders(&self) -> impl Iterator<Item = Origin> + '_ {
        let has_value = |values: &[f32]| values.iter().any(|value| !value.is_nan());
        self.records.iter().filter(move |(_, values)| has_value(values)).map(|(origin, _)| *origin)
    }

    /// The number of a member's values, without abstentions.
    pub fn count(&self, origin: Origin) -> usize {
        self.record(origin).iter().filter(|value| !value.is_nan()).count()
    }

    /// A member's values by slot, in typical magnitudes and clipped as in an update.
    pub fn clipped(&self, manifest: &Manifest, origin: Origin) -> Vec<(Slot, f32)> {
        if self.record(origin).is_empty() {
            // It may have joined after this round.
            return Vec::new();
        }
        let clip = manifest.rule().clip().unwrap_or(f64::INFINITY) as f32;
        let unit = self.typical.max(f32::MIN_POSITIVE);
        let all = self.deal.assignment(origin).zip(self.record(origin));
        let values = all.filter(|(_, value)| !value.is_nan());
        values.map(|(slot, value)| (slot, (value / unit).clamp(-clip, clip))).collect()
    }

    /// What an aggregation rule remembers of the round.
    pub fn sums(&self) -> RoundRecords {
        RoundRecords::of_blocks(&self.blocks(), self.typical, self.unit)
    }

    /// What the round adds to the model, with the weights of `choice`. Up to `faulty` members may lie.
    pub fn update(
        &self,
        rule: &dyn Aggregator,
        Choice { weights, trust }: Choice,
        faulty: usize,
        learning_rate: f64,
        is_decided: bool,
    ) -> RoundUpdate {
        let typical = f64::from(self.typical) * self.unit;
        let clip = rule.clip().map_or(f64::INFINITY, |clip| clip * typical);
        let mut averages = vec![None; self.deal.slots()];
        let limits = Limits { faulty, clip };
        let blocks = &self.blocks();
        let round = ProbedRound { round: self.deal.round(), is_decided, blocks, unit: self.unit };
        rule.combine_round(round, &weights, limits, &mut averages);
        RoundUpdate { pages: update::normalized(&averages, learning_rate), weights, trust, faulty }
    }
}

/// The origins of a round, as an aggregation rule sees them.
#[derive(Clone, Copy, Debug)]
pub struct Candidates<'a> {
    /// Members in the roster.
    pub origins: usize,
    /// Members that may lie.
    pub faulty: usize,
    /// Excluded origins.
    pub excluded: &'a [Origin],
    /// The reputation of members from earlier rounds ([`crate::aggregation::Reputation`]).
    pub reputation: &'a [Option<f64>],
    /// The members that judges have rejected. They are compared, but get no weight.
    pub rejected: &'a [Origin],
    /// The weight that [MoNNA](super::monna) gives each origin. A missing one is 1.
    pub weights: &'a [f32],
}

/// Weighs the origins for the last round of a window. The window has the rounds that the aggregation rule looks at, from the
/// oldest on.
pub fn choose(manifest: &Manifest, window: &[&RoundRecords], candidates: Candidates<'_>) -> Choice {
    let momenta = Momenta {
        rounds: &window[window.len().saturating_sub(manifest.subspace.window as usize)..],
        beta: f64::from(manifest.subspace.beta_permille) / 1000.0,
        origins: candidates.origins,
        excluded: candidates.excluded,
        reputation: candidates.reputation,
    };
    let mut choice = manifest.rule().choose(&momenta, candidates.faulty);
    let overrides = &manifest.subspace.overrides;
    if overrides.trusts_all || !overrides.parts.cosines {
        choice.weights = Rule::Mean.selection().choose(&momenta, 0).weights;
    }
    if overrides.trusts_all {
        return choice;
    }
    if let Some(round) = window.last()
        && !manifest.has_spsa_defense()
        && manifest.ruleset().subspace.noise_tolerance
    {
        spare_small_members(&mut choice.weights, round, candidates);
    }
    for (weight, most) in choice.weights.iter_mut().zip(candidates.weights) {
        *weight *= f64::from(*most);
    }
    for origin in candidates.rejected {
        choice.weights[origin.index()] = 0.0;
    }
    choice
}

/// Gives members with very few values their weight back, unless they have opposed the others in the long run. Such a member
/// agrees less with the others only because it is noisier, and a liar with so few slots can do little harm.
fn spare_small_members(weights: &mut [f64], round: &RoundRecords, candidates: Candidates<'_>) {
    let mut counts = round.counts().to_vec();
    counts.resize(weights.len(), 0);
    let mut sorted = counts.clone();
    sorted.sort_unstable_by(|a, b| b.cmp(a));
    let usual = sorted.get(candidates.faulty).copied().unwrap_or(0);
    let Some(least) = weights.iter().copied().filter(|weight| *weight > 0.0).reduce(f64::min)
    else {
        return;
    };
    for (origin, weight) in (0..).map(Origin).zip(weights) {
        let reputation = candidates.reputation.get(origin.index()).copied().flatten();
        if (1..usual / SMALL).contains(&counts[origin.index()])
            && reputation.is_none_or(|value| value >= SMALL_REPUTATION_MIN)
            && !candidates.excluded.contains(&origin)
        {
            *weight = weight.max(least);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;
    use crate::aggregation::Rule;
    use crate::base::id::Round;
    use crate::run::manifest::Subspace;
    use crate::spsa::deal::Table;

    fn manifest(selection: Rule) -> Manifest {
        Manifest::template_with(Subspace {
            slots_per_round: 64,
            redundancy: 3,
            selection,
            ..Subspace::default()
        })
    }

    fn decoded(manifest: &Manifest, exponent: i32, records: &[Vec<u8>]) -> Values {
        let bytes = Vec::from_iter((0..).map(Origin).zip(records.iter().map(Vec::as_slice)));
        let active = Vec::from_iter(bytes.iter().map(|(origin, _)| *origin));
        let table = Table::new(manifest, active.len(), 48);
        let deal = Deal::new(table, &manifest.draws(), Round(0), active.len(), &active);
        Values::new(SizeLimit::Median, deal, exponent, &bytes)
    }

    #[test]
    fn no_record_is_louder_than_the_median_one() {
        let records = [(0.5, 48), (1.0, 48), (-8.0, 48), (8.0, 2)]
            .map(|(value, len)| vec![lb8::encode(value, 0); len]);
        let values = decoded(&manifest(Rule::Mean), 0, &records);
        let first = Vec::from_iter(values.records.iter().map(|(_, values)| values[0]));
        assert_eq!(first[..2], [0.5, 1.0]);
        assert!((-1.0..-0.9).contains(&first[2]) && (2.8..3.1).contains(&first[3]), "{first:?}");
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(1),
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn any_bytes_give_an_update_of_bounded_length(
            records in prop::collection::vec(
                prop_oneof![
                    prop::collection::vec(any::<u8>(), 0..49),
                    prop::sample::select(&[0, lb8::ABSTAIN, 127, 255][..]).prop_map(|byte| vec![byte; 48]),
                ],
                1..9,
            ),
            exponent in -60..=60,
        ) {
            for manifest in Rule::all().map(manifest) {
                let values = decoded(&manifest, exponent, &records);
                let origins = records.len();
                let faulty = manifest.faulty_of(origins);
                let candidates = Candidates { origins, faulty, excluded: &[], reputation: &[], rejected: &[], weights: &[] };
                let choice = choose(&manifest, &[&values.sums()], candidates);
                let update = values.update(manifest.rule(), choice, faulty, 1.0, true);
                prop_assert!(update.weights.iter().chain(&update.trust).all(|value| value.is_finite()));
                prop_assert!(update.length(1).1 <= CLIP * CLIP);
            }
        }
    }
}
