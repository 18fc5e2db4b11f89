//! A decoder's logits for all words.

use std::ops::Range;

use candle_core::{Result, Tensor};

use crate::model::Table;
use crate::op::backward::change;
use crate::{kernel, op};

/// Maximum number of logits that a backward pass holds: 128 MB.
pub(crate) const LOGITS_MAX: usize = 1 << 25;

/// Number of rows of a decoder's output matrix whose logits one thread computes at a time.
pub(super) const WORDS: usize = 2048;

/// The logits of some tokens for all words. Each thread computes a block of words.
pub(super) struct Logits {
    pub(super) blocks: Vec<Words>,
    /// For each token, the largest logit, and the logarithm of the sum of all exponentials.
    pub(super) sums: Vec<(f32, f64)>,
}

/// Logits of all tokens for a block of words.
pub(super) struct Words {
    /// The rows of the output matrix for these words.
    pub(super) rows: Range<usize>,
    /// `e^(logit − largest)`, one row per token.
    pub(super) logits: Tensor,
    /// For each token, the largest logit and the sum of the exponentials.
    pub(super) sums: Vec<[f32; 2]>,
    /// For each token whose target is among these words, the token's index and the target's logit.
    pub(super) targets: Vec<(usize, f32)>,
}

impl Logits {
    /// `x` holds the inputs of the output matrix, which has `vocabulary` rows.
    pub(super) fn new(
        output: &Table,
        vocabulary: usize,
        x: &Tensor,
        targets: &[u32],
    ) -> Result<Logits> {
        let blocks = (0..vocabulary).step_by(WORDS);
        let blocks = blocks.map(|first| first..vocabulary.min(first + WORDS)).collect();
        let blocks = op::share(blocks, |rows| {
            let logits = x.matmul(&output.part(rows.clone())?.t()?)?;
            let mut at_targets = Vec::new();
            let mut sums = Vec::new();
            change(&logits, [], |logits, []| {
                for (token, target) in targets.iter().map(|&id| id as usize).enumerate() {
                    if rows.contains(&target) {
                        let index = token * rows.len() + target - rows.start;
                        at_targets.push((token, logits[index]));
                    }
                }
                sums = kernel::backward::exponentials_of_rows(logits, rows.len());
            })?;
            Ok(Words { rows, logits, sums, targets: at_targets })
        })?;
        let sums = (0..targets.len()).map(|token| {
            let sums = || blocks.iter().map(|words| words.sums[token]);
            let top = sums().fold(f32::NEG_INFINITY, |top, [own, _]| top.max(own));
            let sum: f64 =
                sums().map(|[own, sum]| f64::from(sum) * f64::from(own - top).exp()).sum();
            (top, sum.ln() + f64::from(top))
        });
        Ok(Logits { sums: sums.collect(), blocks })
    }

    /// The index of every token, its loss, and whether the target is the most likely word.
    pub(super) fn losses(&self) -> impl Iterator<Item = (usize, (f64, bool))> {
        self.blocks.iter().flat_map(|words| &words.targets).map(|&(token, logit)| {
            let (top, whole) = self.sums[token];
            (token, (whole - f64::from(logit), logit >= top))
        })
    }
}
