//! Forward passes: texts go through the layers in pieces, one per thread.

use std::ops::Range;
use std::sync::Arc;

use candle_core::{Result, Tensor};
use rumormill_model::objective::Split;

use crate::data::Texts;
use crate::load::Core;
use crate::model::{self, Batch, Model};
use crate::op;
use crate::view::{self, Source, WeightView};

/// Approximate number of tokens in a pass. A pass needs several times the memory of its hidden states, and one pass
/// runs per thread. But each pass packs the weights for its products again. With half as many tokens, a step of 64
/// texts takes 2 % longer. With four times as many, it needs 50 MB more.
pub(super) const PASS_TOKENS: usize = 1024;

/// Texts of a forward pass.
#[derive(Default)]
pub(super) struct Rows<'a> {
    pub(super) sequences: Vec<&'a [u32]>,
    /// The index of each text in the cache, if it has one.
    pub(super) entries: Vec<Option<usize>>,
    /// How much the loss of each token counts. Empty if all tokens count equally.
    pub(super) weights: Vec<&'a [f32]>,
    /// The sum of the losses is divided by this number. `None` stands for the sum of the weights.
    pub(super) divisor: Option<f64>,
}

impl<'a> Rows<'a> {
    pub(super) fn tokens(&self) -> usize {
        self.sequences.iter().map(|sequence| sequence.len()).sum()
    }

    /// Splits the texts into runs with about the same number of tokens.
    fn split(&self, parts: usize) -> Vec<Rows<'a>> {
        let all = self.tokens();
        let mut pieces: Vec<Rows<'a>> = Vec::with_capacity(parts);
        let (mut tokens, mut last) = (0, None);
        let mut weights = self.weights.iter().copied();
        for (sequence, entry) in self.sequences.iter().zip(&self.entries) {
            // The part that contains the middle of the sequence.
            let part = (2 * tokens + sequence.len()) * parts / (2 * all);
            tokens += sequence.len();
            if last.replace(part) != Some(part) {
                pieces.push(Rows::default());
            }
            let piece = pieces.last_mut().expect("just made");
            piece.sequences.push(sequence);
            piece.entries.push(*entry);
            piece.weights.extend(weights.next());
        }
        pieces
    }

    /// Whether the cache has places for all these texts.
    pub(super) fn are_kept(&self) -> bool {
        self.entries.iter().all(Option::is_some)
    }
}

/// Number of passes for the texts of one end. Each has about [`PASS_TOKENS`] tokens, and every thread gets the same
/// number of passes.
fn parts(tokens: usize, threads: usize, ends: usize) -> usize {
    let passes = (tokens + PASS_TOKENS / 2) / PASS_TOKENS;
    let shared = if threads.is_multiple_of(ends) { threads / ends } else { threads };
    passes.max(1).next_multiple_of(shared)
}

/// A forward pass over some texts at one end of a probe.
pub(super) struct Pass {
    pub(super) end: usize,
    pub(super) batch: Arc<Batch>,
    /// The hidden states of the tokens.
    pub(super) x: Tensor,
}

impl Pass {
    /// The place of each text's last token.
    pub(super) fn last_places(&self) -> Vec<u32> {
        self.batch.offsets[1..].iter().map(|end| *end as u32 - 1).collect()
    }

    /// The hidden states of the tokens at these places.
    pub(super) fn select(&self, places: &[u32]) -> Result<Tensor> {
        self.x.index_select(&Tensor::from_slice(places, places.len(), self.x.device())?, 0)
    }
}

/// What all passes of one measurement share.
#[derive(Clone, Copy)]
pub(super) struct Passes<'a> {
    pub(super) core: &'a Core,
    pub(super) texts: &'a Texts,
    /// It has begun with the source.
    pub(super) view: &'a WeightView,
    pub(super) source: Source<'a>,
}

impl<'a> Passes<'a> {
    /// The passes at the first perturbation only, for values that are equal at all ends.
    pub(super) fn first_end(&self) -> Passes<'a> {
        Passes { source: Source { ends: &self.source.ends[..1], ..self.source }, ..*self }
    }

    /// Some texts of a table.
    pub(super) fn rows(&self, split: Split, rows: &[u32]) -> Rows<'a> {
        let tokens = self.texts.split(split);
        let entry = |row: &u32| (self.core.depth > 0).then_some(self.texts.entry(split, *row));
        Rows {
            sequences: rows.iter().map(|row| &*tokens.sequences[*row as usize]).collect(),
            entries: rows.iter().map(entry).collect(),
            weights: rows
                .iter()
                .filter_map(|row| tokens.weights.get(*row as usize))
                .map(|weights| &**weights)
                .collect(),
            divisor: tokens.divisor,
        }
    }

    /// Applies `work` to all items, in the threads of the caller's pool. On a device, the items run one after the
    /// other, because the device has its own threads.
    pub(super) fn spread<T: Send, U: Send>(
        &self,
        items: Vec<T>,
        work: impl Fn(T) -> Result<U> + Sync + Send,
    ) -> Result<Vec<U>> {
        match view::by_half(&self.core.device) {
            true => op::share(items, work),
            false => items.into_iter().map(work).collect(),
        }
    }

    /// Writes the rows of the embeddings that these texts read. The result is indexed by end, then by table.
    pub(super) fn write_rows(&self, rows: &Rows<'_>) -> Result<Vec<Vec<model::TableRows>>> {
        let mut tables: Vec<Vec<model::TableRows>> =
            self.source.ends.iter().map(|_| Vec::new()).collect();
        let numbers = self.view.ends[0].model.embedding().rows_of(&rows.sequences);
        for (index, numbers) in numbers.into_iter().enumerate() {
            let rows =
                self.view.rows(&self.source, |model| model.embedding().tables()[index], numbers)?;
            tables.iter_mut().zip(rows).for_each(|(tables, rows)| tables.push(rows));
        }
        Ok(tables)
    }

    /// Passes at the input of the first layer, or of the first trained layer if the lower ones are in the cache. They
    /// are ordered by end, then by text. The texts are split so that every thread has a pass and never waits for
    /// another thread.
    pub(super) fn enter(&self, rows: &Rows<'_>) -> Result<Vec<Pass>> {
        let (core, ends) = (self.core, self.source.ends.len());
        let parts = match view::by_half(&core.device) {
            true => parts(rows.tokens(), rayon::current_num_threads(), ends),
            false => 1,
        };
        let (tables, kept) = match rows.are_kept() {
            true => (Vec::new(), Some(self.kept(rows)?)),
            false => (self.write_rows(rows)?, None),
        };
        let mut first = 0;
        let pieces = rows.split(parts).into_iter().map(|piece| {
            let tokens = piece.tokens();
            first += tokens;
            (piece, first - tokens, tokens)
        });
        let pieces = self.spread(pieces.collect(), |(piece, first, tokens)| {
            let mut batch = Batch::new(core.config.head, &piece.sequences, &core.device)?;
            batch.weights = piece.weights.concat();
            let kept = kept.as_ref().map(|kept| kept.narrow(0, first, tokens)).transpose()?;
            Ok((Arc::new(batch), kept))
        })?;
        let pieces = (0..ends).flat_map(|end| pieces.iter().map(move |piece| (end, piece)));
        self.spread(pieces.collect(), |(end, (batch, kept))| {
            let x = match kept {
                Some(x) => x.clone(),
                None => self.view.ends[end].model.embed(batch, &tables[end])?,
            };
            Ok(Pass { end, batch: Arc::clone(batch), x })
        })
    }

    /// Passes after the last layer.
    pub(super) fn states(&self, rows: &Rows<'_>) -> Result<Vec<Pass>> {
        self.states_before(self.core.config.layers, rows)
    }

    /// Passes at the input of a layer.
    fn states_before(&self, layer: usize, rows: &Rows<'_>) -> Result<Vec<Pass>> {
        let mut passes = self.enter(rows)?;
        let first = if rows.are_kept() { self.core.depth } else { 0 };
        for half in model::halves(first..layer) {
            self.view.write_half(&self.source, half)?;
            passes = self.through(half, passes)?;
        }
        Ok(passes)
    }

    /// Takes passes through half a layer, whose weights have been written.
    pub(super) fn through(&self, half: model::Half, passes: Vec<Pass>) -> Result<Vec<Pass>> {
        self.spread(passes, |Pass { end, batch, x }| {
            let x = self.view.ends[end].model.block(half).forward(&x, &batch, None)?;
            Ok(Pass { end, batch, x })
        })
    }

    /// The results of all passes, by end.
    pub(super) fn gather<T: Send + Clone>(
        &self,
        passes: Vec<Pass>,
        give: impl Fn(&Pass) -> Result<Vec<T>> + Sync + Send,
    ) -> Result<Vec<Vec<T>>> {
        let mut gathered = vec![Vec::new(); self.source.ends.len()];
        for (end, given) in self.spread(passes, |pass| Ok((pass.end, give(&pass)?)))? {
            gathered[end].extend(given);
        }
        Ok(gathered)
    }

    /// The hidden states of texts before the first trained layer. They are the same at all ends.
    fn kept(&self, rows: &Rows<'_>) -> Result<Tensor> {
        let Core { config, depth, device, .. } = self.core;
        let width = config.hidden;
        let pieces = self.remembered(rows, |rows| {
            let passes = self.first_end().states_before(*depth, rows)?;
            let pieces = passes.iter().map(|Pass { batch, x, .. }| {
                op::with(x, |values| {
                    let piece = |pair: &[usize]| values[pair[0] * width..pair[1] * width].into();
                    batch.offsets.windows(2).map(piece).collect::<Vec<Box<[f32]>>>()
                })
            });
            Ok(pieces.collect::<Result<Vec<_>>>()?.concat())
        })?;
        let values = pieces.concat();
        let tokens = values.len() / width;
        Tensor::from_vec(values, (tokens, width), device)
    }

    /// The values of rows from the cache. `compute` makes the missing ones.
    pub(super) fn remembered(
        &self,
        rows: &Rows<'_>,
        compute: impl Fn(&Rows<'_>) -> Result<Vec<Box<[f32]>>>,
    ) -> Result<Vec<Box<[f32]>>> {
        let cache = &self.texts.cache;
        let known = |entry: &Option<usize>| entry.and_then(|entry| cache.get(entry));
        let missing: Vec<usize> = (0..rows.entries.len())
            .filter(|&index| known(&rows.entries[index]).is_none())
            .collect();
        let mut computed = Vec::new();
        if !missing.is_empty() {
            computed = compute(&Rows {
                sequences: missing.iter().map(|&index| rows.sequences[index]).collect(),
                entries: vec![None; missing.len()],
                weights: missing
                    .iter()
                    .filter_map(|&index| rows.weights.get(index))
                    .copied()
                    .collect(),
                divisor: None,
            })?;
            for (&index, values) in missing.iter().zip(&computed) {
                if let Some(entry) = rows.entries[index] {
                    cache.insert(entry, values);
                }
            }
        }
        let mut computed = missing.into_iter().zip(computed).peekable();
        let pieces = rows.entries.iter().enumerate().map(|(index, entry)| {
            match computed.next_if(|(missing, _)| *missing == index) {
                Some((_, values)) => values,
                None => known(entry).expect("either known or computed").into(),
            }
        });
        Ok(pieces.collect())
    }

    /// Sentence vectors, by end: the mean over the tokens, scaled to length √hidden.
    pub(super) fn vectors(&self, rows: &Rows<'_>) -> Result<Vec<Vec<Box<[f32]>>>> {
        let passes = self.states(rows)?;
        self.gather(passes, |pass| self.vectors_of(&self.view.ends[pass.end].model, pass))
    }

    /// Sentence vectors of the texts in a pass.
    pub(super) fn vectors_of(&self, model: &Model, pass: &Pass) -> Result<Vec<Box<[f32]>>> {
        let width = self.core.config.hidden;
        let vectors = op::pool(&model.finish(&pass.x)?, &self.pooled(&pass.batch))?;
        op::with(&vectors, |values| values.chunks_exact(width).map(Box::from).collect())
    }

    /// For every sequence, the tokens whose mean is the sentence vector.
    pub(super) fn pooled(&self, batch: &Batch) -> Vec<Range<usize>> {
        let pools_first = self.core.config.pools_first();
        let pooled = |pair: &[usize]| pair[0]..if pools_first { pair[0] + 1 } else { pair[1] };
        batch.offsets.windows(2).map(pooled).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_thread_has_as_many_passes_and_none_is_long() {
        for (tokens, threads, ends, expected) in [
            (0, 1, 2, 1),
            (1_036, 1, 2, 1),
            (1_036, 2, 2, 1),
            (4_108, 2, 2, 4),
            (2_048, 2, 1, 2),
            (100, 3, 2, 3),
            (9_600, 16, 2, 16),
        ] {
            let found = parts(tokens, threads, ends);
            assert_eq!(found, expected, "{tokens} tokens, {threads} threads, {ends} ends");
            assert_eq!(found * ends % threads, 0);
        }
    }
}
