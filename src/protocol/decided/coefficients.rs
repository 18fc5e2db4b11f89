//! From a certified height's bytes and its decision to the coefficients of its rounds.

use super::decision::{Counting, Reweighing, Update, Weighed};
use super::timeline::Coefficients;
use crate::aggregation::Choice;
use crate::base::id::{Origin, Round, RunId};
use crate::consensus::block::CertifiedBlock;
use crate::consensus::roster::ROSTER_LEN_MAX;
use crate::spsa::aggregation::Values;
use crate::spsa::deal::Deal;
use crate::subspace::round::{MemberUpdates, SlotOrder, round_update, values_of_bytes};

/// The bytes of one round of a height. `None` if the counts promise more bytes than there are.
pub(in crate::protocol) fn round_part<'a>(
    counts: &[u16],
    bytes: &'a [u8],
    within: usize,
) -> Option<&'a [u8]> {
    let Some(&count) = counts.get(within) else { return Some(&[]) };
    let before: usize = counts[..within].iter().map(|&count| usize::from(count)).sum();
    bytes.get(before..before + usize::from(count))
}

/// The records that count in a round, and the weights of all origins.
struct Counted<'a> {
    bytes: Vec<(Origin, &'a [u8])>,
    choice: Choice,
}

impl Counting {
    /// `None` if the numbers are impossible.
    fn counted<'a>(
        &self,
        block: &'a CertifiedBlock,
        within: usize,
        weighed: &Weighed,
        reweighings: &[&Reweighing],
    ) -> Option<Counted<'a>> {
        let is_valid = self.roster_len <= ROSTER_LEN_MAX
            && weighed.faulty <= self.roster_len
            && self.dealt_to.iter().all(|origin| origin.index() < self.roster_len)
            && (-60..=60).contains(&self.exponent)
            && self.combining.clip.is_none_or(|clip| clip > 0.0 && clip.is_finite());
        if !is_valid {
            return None;
        }
        let mut weights = weighed.weights.numbers(self.roster_len, 0.0)?;
        for reweighing in reweighings {
            reweighing.lower(&mut weights);
        }
        let mut bytes = Vec::new();
        for segment in block.segments.iter() {
            let origin = Origin(segment.origin);
            let part = round_part(&segment.counts, &segment.bytes, within)?;
            let has_weight = *weights.get(origin.index())? > 0.0;
            if has_weight && !part.is_empty() && !self.ignored.contains(&origin) {
                bytes.push((origin, &part[..part.len().min(self.assignment_len)]));
            }
        }
        Some(Counted { bytes, choice: Choice { weights, trust: Vec::new() } })
    }
}

impl Update {
    /// The coefficients of a round, whose place in the height is `within`, after these
    /// `reweighings`. `None` if the numbers are impossible.
    pub(super) fn coefficients(
        &self,
        draws: &RunId,
        block: &CertifiedBlock,
        round: Round,
        within: usize,
        reweighings: &[&Reweighing],
    ) -> Option<Coefficients> {
        match self {
            Update::Blocks { counting, table, limit, rounds } if table.is_valid() => {
                let decided = rounds.get(within)?;
                let Counted { bytes, choice } =
                    counting.counted(block, within, &decided.weighed, reweighings)?;
                let deal = Deal::new(*table, draws, round, counting.roster_len, &counting.dealt_to);
                let values = Values::new(*limit, deal, counting.exponent, &bytes);
                let faulty = decided.weighed.faulty;
                let rate = decided.learning_rate;
                Some(values.update(&counting.combining, choice, faulty, rate, true).pages)
            }
            Update::Slots { counting, dealing, clipping, rounds } if dealing.is_valid() => {
                let decided = rounds.get(within)?;
                let Counted { bytes, choice } =
                    counting.counted(block, within, &decided.weighed, reweighings)?;
                let values = values_of_bytes(counting.exponent);
                let mut assignments = MemberUpdates::default();
                for (origin, part) in bytes {
                    assignments.push(origin, part.iter().map(|byte| values[usize::from(*byte)]));
                }
                let factors = decided.factors.numbers(counting.roster_len, 1.0)?;
                assignments.clip_and_scale(*clipping, &factors);
                let order =
                    SlotOrder::new(*dealing, draws, round, counting.roster_len, &counting.dealt_to);
                let records = assignments.by_slot(&order).into();
                let faulty = decided.weighed.faulty;
                Some(
                    round_update(&counting.combining, decided.step, &records, choice, faulty).pages,
                )
            }
            Update::Point => Some(Vec::new()),
            Update::Blocks { .. } | Update::Slots { .. } | Update::Sparse(_) => None,
        }
    }
}
