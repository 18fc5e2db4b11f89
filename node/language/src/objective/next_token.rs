//! What a frozen decoder predicts for a token, as far as a head for its frequent tokens needs it.

use candle_core::{Result, Tensor};

use super::heads::Targets;
use super::passes::{Pass, Passes};
use crate::kernel::backward::exponentials_of_rows;
use crate::model::Table;
use crate::op;

/// The number of rows of the output matrix whose logits are computed at a time.
const WORDS: usize = 2048;

/// A finite logit whose exponential is zero.
const NEVER: f32 = -1e4;

/// A prediction has a class for each of the head's tokens, and a last one for all other tokens.
pub(crate) struct Prediction<'a> {
    pub(crate) hidden: &'a [f32],
    /// For each class, the logarithm of its tokens' summed exponentials.
    pub(crate) logits: &'a [f32],
    /// The largest logit of a token in the last class.
    pub(crate) best_other: f32,
    /// The logit of the token that follows in the text, and its class.
    pub(crate) of_target: f32,
    pub(crate) class: usize,
}

impl<'a> Prediction<'a> {
    /// Those in the kept values of a row, for hidden states of this `width`, and a head with this
    /// number of `tokens`.
    pub(crate) fn all(
        kept: &'a [f32],
        width: usize,
        tokens: usize,
    ) -> impl Iterator<Item = Prediction<'a>> {
        kept.chunks_exact(width + tokens + 4).map(move |values| {
            let (hidden, rest) = values.split_at(width);
            let (logits, &[best_other, of_target, class]) =
                rest.split_last_chunk().expect("a whole chunk");
            Prediction { hidden, logits, best_other, of_target, class: class as usize }
        })
    }

    fn keep(&self, kept: &mut Vec<f32>) {
        kept.extend(self.hidden.iter().chain(self.logits));
        kept.extend([self.best_other, self.of_target, self.class as f32]);
    }

    /// The loss of the target, once its class is known.
    pub(crate) fn loss_in_class(&self) -> f32 {
        self.logits[self.class] - self.of_target
    }
}

/// The logits of one prediction, while the vocabulary is read.
#[derive(Clone)]
struct Logits {
    of_tokens: Vec<f32>,
    of_target: f32,
    best_other: f32,
    /// The sum of the other tokens' exponentials, as a multiple of the best one's.
    others: f32,
}

impl Logits {
    fn add_others(&mut self, [best, sum]: [f32; 2]) {
        let top = self.best_other.max(best);
        self.others = self.others * (self.best_other - top).exp() + sum * (best - top).exp();
        self.best_other = top;
    }
}

impl Passes<'_> {
    /// For each text of a pass, the values of its predictions. `tokens` are those of the head.
    pub(super) fn predictions(&self, pass: &Pass, tokens: &[u32]) -> Result<Vec<Box<[f32]>>> {
        let model = &self.view.ends[0].model;
        let targets = Targets::new(&pass.batch);
        let hidden = model.finish(&pass.select(&targets.places)?)?;
        let vocabulary = self.core.config.vocabulary;
        let logits = logits(model.output(), vocabulary, &hidden, tokens, &targets.tokens)?;
        let mut kept = vec![Vec::new(); pass.batch.offsets.len() - 1];
        op::with(&hidden, |hidden| {
            let states = hidden.chunks_exact(self.core.config.hidden);
            let targets = targets.places.iter().zip(&targets.tokens);
            for ((hidden, found), (place, target)) in states.zip(logits).zip(targets) {
                let Logits { of_tokens: mut logits, of_target, best_other, others } = found;
                logits.push(best_other + others.ln());
                let class = tokens.binary_search(target).unwrap_or(tokens.len());
                let text = pass.batch.offsets.partition_point(|start| *start <= *place as usize);
                Prediction { hidden, logits: &logits, best_other, of_target, class }
                    .keep(&mut kept[text - 1]);
            }
        })?;
        Ok(kept.into_iter().map(Box::from).collect())
    }
}

/// The logits for each hidden state and its target.
fn logits(
    output: &Table,
    vocabulary: usize,
    hidden: &Tensor,
    tokens: &[u32],
    targets: &[u32],
) -> Result<Vec<Logits>> {
    let empty = Logits { of_tokens: Vec::new(), of_target: 0.0, best_other: NEVER, others: 0.0 };
    let mut all = vec![empty; targets.len()];
    for first in (0..vocabulary).step_by(WORDS) {
        let words = first..vocabulary.min(first + WORDS);
        let place =
            |token: &u32| words.contains(&(*token as usize)).then(|| *token as usize - first);
        let places = Vec::from_iter(tokens.iter().filter_map(place));
        let block = hidden.matmul(&output.part(words.clone())?.t()?)?;
        let mut block = op::with(&block, <[f32]>::to_vec)?;
        for ((logits, row), target) in
            all.iter_mut().zip(block.chunks_mut(words.len())).zip(targets)
        {
            logits.of_target = place(target).map_or(logits.of_target, |place| row[place]);
            for &place in &places {
                logits.of_tokens.push(std::mem::replace(&mut row[place], NEVER));
            }
            logits.add_others(exponentials_of_rows(row, words.len())[0]);
        }
    }
    Ok(all)
}
