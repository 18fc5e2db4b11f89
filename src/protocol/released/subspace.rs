//! The subspace method of protocols 15 and 19: its nearest-neighbor rules, and the length of its updates.

use crate::aggregation::{Aggregator, Choice, Momenta, Rule, nearest};
use crate::protocol::agreed::HeightSettings;
use crate::run::manifest::Manifest;
use crate::spsa::lb8;

/// A record stands for at most the inverse of this number of slots.
const FILLED_MIN: f64 = 0.25;

/// An origin's weight is the sum of the [votes](nearest) for it. Each votes for all but this number of origins per faulty one.
///
/// Two keeps MoNNA's count: a node there receives `n − f` vectors and keeps `n − 2f`. One is nearest-neighbor mixing on the full list.
struct Nearest(usize);

impl Aggregator for Nearest {
    fn uses_window(&self) -> bool {
        true
    }

    fn choose(&self, momenta: &Momenta<'_>, faulty: usize) -> Choice {
        nearest::choose(momenta, self.0 * faulty)
    }
}

pub(super) fn aggregator(rule: Rule) -> &'static dyn Aggregator {
    match rule {
        Rule::Nna => &Nearest(2),
        Rule::Nnm => &Nearest(1),
        rule => rule.selection(),
    }
}

/// The part of a round's slots that is expected to be filled, given its records' bytes. Each record stands for the empty ones, too.
pub(in crate::protocol) fn filled_part<'a>(
    manifest: &Manifest,
    settings: &HeightSettings,
    bytes: impl Iterator<Item = &'a u8>,
) -> f64 {
    let slots = manifest.subspace.slots_per_round;
    let mut expected: u32 = settings.subspace().quotas.iter().sum();
    if expected < slots {
        // Members that missed a round may be back. Then no record stands for them.
        expected = expected.max(bytes.filter(|&&byte| byte != lb8::ABSTAIN).count() as u32);
    }
    let is_known = settings.height >= 2;
    if is_known { (f64::from(expected) / f64::from(slots)).clamp(FILLED_MIN, 1.0) } else { 1.0 }
}
