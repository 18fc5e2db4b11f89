//! Backward passes of the heads: from the mean loss to the gradients of the last layer's outputs.

use candle_core::{Result, Tensor};
use rumormill_data::Dataset;

use super::forward::{PROTOTYPE_SCALE, Targets, write_logits};
use super::logits::{LOGITS_MAX, Logits, WORDS, Words};
use crate::gradient::TensorGradients;
use crate::model::Table;
use crate::objective::passes::{Passes, Rows};
use crate::op::backward::change;
use crate::weights::backward::Parts;
use crate::{kernel, op};

impl<'a> Passes<'a> {
    /// The mean loss of an encoder's classes. Also computes its gradient.
    pub(crate) fn classify_back(
        &self,
        rows: Rows<'a>,
        labels: &[usize],
        gradient: &mut TensorGradients<'_>,
    ) -> Result<f64> {
        let rows = self.with_prototypes(rows);
        if self.core.keeps_vectors() {
            let vectors = self.sentences(&rows)?.swap_remove(0);
            return Ok(self.head_back(&vectors, labels, gradient)?.0);
        }
        let width = self.core.config.hidden;
        let run = self.run(&rows)?;
        let model = &self.view.ends[0].model;
        let vectors =
            self.spread(run.passes.iter().collect(), |pass| self.vectors_of(model, pass))?;
        let vectors: Vec<Box<[f32]>> = vectors.into_iter().flat_map(|all: Vec<_>| all).collect();
        let (loss, vector_grad) = self.head_back(&vectors, labels, gradient)?;
        let mut rest = &vector_grad[..];
        let passes = run.passes.iter().map(|pass| {
            let (own, after) = rest.split_at((pass.batch.offsets.len() - 1) * width);
            rest = after;
            (pass, own)
        });
        let given = self.spread(passes.collect(), |(pass, vector_grad)| {
            let mut grads = vec![0.0; pass.x.elem_count()];
            op::with(&model.finish(&pass.x)?, |x| {
                let texts =
                    self.pooled(&pass.batch).into_iter().zip(vector_grad.chunks_exact(width));
                for (pooled, dv) in texts {
                    let values = pooled.start * width..pooled.end * width;
                    kernel::backward::pool(&x[values.clone()], dv, &mut grads[values]);
                }
            })?;
            let grads = Tensor::from_vec(grads, pass.x.shape(), pass.x.device())?;
            let mut parts = Parts::default();
            Ok((model.finish_back(&pass.x, grads, &mut parts)?, parts))
        })?;
        let (grads, parts): (Vec<_>, Vec<_>) = given.into_iter().unzip();
        gradient.add(&parts)?;
        self.back(&rows, run, grads, gradient)?;
        Ok(loss)
    }

    /// The mean loss of texts, and the gradients of all vectors, one after the other. `vectors` holds the sentence vectors
    /// of the texts, then those of the labels' words.
    ///
    /// Let `g` be the gradients of the logits of a text with vector `v`, `s` the prototypes' scale and `p` a prototype.
    /// Then `dW = Σ g vᵀ`, `db = Σ g`, `dv = Wᵀ g + s Σ g p`, `dp = s Σ g v`.
    fn head_back(
        &self,
        vectors: &[Box<[f32]>],
        labels: &[usize],
        gradient: &mut TensorGradients<'_>,
    ) -> Result<(f64, Vec<f32>)> {
        let (width, classes) = (self.core.config.hidden, self.core.classes);
        let scale = PROTOTYPE_SCALE / width as f32;
        let share = 1.0 / labels.len() as f32;
        let classifier = self.classifier(0)?;
        let (texts, prototypes) = vectors.split_at(labels.len());
        let mut vector_grad = vec![0.0; vectors.len() * width];
        let (text_grad, prototype_grad) = vector_grad.split_at_mut(texts.len() * width);
        let (mut weight_grad, mut bias_grad) = (vec![0.0; classes * width], vec![0.0; classes]);
        let add = |sum: &mut [f32], factor: f32, values: &[f32]| {
            sum.iter_mut().zip(values).for_each(|(sum, value)| *sum += factor * value);
        };
        let mut logits = vec![0.0; classes];
        let mut loss = 0.0;
        for ((vector, &label), dv) in
            texts.iter().zip(labels).zip(text_grad.chunks_exact_mut(width))
        {
            write_logits(vector, classifier.as_ref(), prototypes, &mut logits);
            Dataset::offset_logits(&self.core.logit_offsets, &mut logits);
            loss += kernel::backward::cross_entropy(&mut logits, label, share);
            if let Some([weight, _]) = &classifier {
                add(&mut bias_grad, 1.0, &logits);
                let rows = weight.chunks_exact(width).zip(weight_grad.chunks_exact_mut(width));
                for (grad, (row, row_grad)) in logits.iter().zip(rows) {
                    add(dv, *grad, row);
                    add(row_grad, *grad, vector);
                }
            }
            let prototypes = prototypes.iter().zip(prototype_grad.chunks_exact_mut(width));
            for (grad, (prototype, dp)) in logits.iter().zip(prototypes) {
                add(dv, scale * grad, prototype);
                add(dp, scale * grad, vector);
            }
        }
        let mut parts = Parts::default();
        for (name, grads) in [("classifier.weight", weight_grad), ("classifier.bias", bias_grad)] {
            let tensor = self.core.trained.iter().position(|trained| trained == name);
            parts.vectors.extend(tensor.map(|tensor| (tensor, grads)));
        }
        gradient.add(&[parts])?;
        Ok((loss / labels.len() as f64, vector_grad))
    }

    /// The mean loss of a decoder's answers. Also computes its gradient.
    pub(crate) fn answer_back(
        &self,
        rows: &Rows<'_>,
        labels: &[usize],
        gradient: &mut TensorGradients<'_>,
    ) -> Result<f64> {
        let answers = &self.core.answers;
        let words = self.answer_words()?.swap_remove(0);
        let run = self.run(rows)?;
        let model = &self.view.ends[0].model;
        let share = 1.0 / labels.len() as f32;
        let mut rest = labels;
        let passes = run.passes.iter().map(|pass| {
            let (own, after) = rest.split_at(pass.batch.offsets.len() - 1);
            rest = after;
            (pass, own)
        });
        let given = self.spread(passes.collect(), |(pass, labels)| {
            let last = pass.last_places();
            let x = pass.select(&last)?;
            let normal = model.finish(&x)?;
            let logits = normal.matmul(&words.t()?)?;
            let mut loss = 0.0;
            change(&logits, [], |logits, []| {
                for (row, &label) in logits.chunks_exact_mut(answers.len()).zip(labels) {
                    Dataset::offset_logits(&self.core.logit_offsets, row);
                    loss += kernel::backward::cross_entropy(row, label, share);
                }
            })?;
            let mut parts = Parts::default();
            let words_grad = logits.t()?.matmul(&normal)?;
            let last_grad = model.finish_back(&x, logits.matmul(&words)?, &mut parts)?;
            Ok((loss, spread_out(&last_grad, &last, &pass.x)?, parts, words_grad))
        })?;
        let (mut loss, mut grads, mut parts) = (0.0, Vec::new(), Vec::new());
        for (own, x_grad, own_parts, words_grad) in given {
            loss += own;
            grads.push(x_grad);
            parts.push(own_parts);
            if let Some(tensor) = model.output().trained() {
                op::with(&words_grad, |rows| gradient.add_rows(tensor, answers, rows))?;
            }
        }
        gradient.add(&parts)?;
        self.back(rows, run, grads, gradient)?;
        Ok(loss / labels.len() as f64)
    }

    /// The mean loss of a decoder's next tokens. Also computes its gradient.
    pub(crate) fn predict_back(
        &self,
        rows: &Rows<'_>,
        gradient: &mut TensorGradients<'_>,
    ) -> Result<f64> {
        let run = self.run(rows)?;
        let model = &self.view.ends[0].model;
        let chunk = (LOGITS_MAX / self.core.config.vocabulary).max(1);
        let targets: Vec<Targets> =
            run.passes.iter().map(|pass| Targets::new(&pass.batch)).collect();
        let weights = targets.iter().flat_map(|targets| &targets.weights);
        let divisor =
            rows.divisor.unwrap_or_else(|| weights.map(|weight| f64::from(*weight)).sum());
        let (mut loss, mut grads) = (0.0, Vec::with_capacity(run.passes.len()));
        for (pass, Targets { places, tokens, weights }) in run.passes.iter().zip(targets) {
            if places.is_empty() {
                grads.push(pass.x.zeros_like()?);
                continue;
            }
            let x = pass.select(&places)?;
            let normal = model.finish(&x)?;
            let shares: Vec<f32> =
                weights.iter().map(|weight| (f64::from(*weight) / divisor) as f32).collect();
            let mut normal_grad = Vec::with_capacity(normal.elem_count());
            for (index, tokens) in tokens.chunks(chunk).enumerate() {
                let x = normal.narrow(0, index * chunk, tokens.len())?;
                let shares = &shares[index * chunk..][..tokens.len()];
                let (output, words) = (model.output(), self.core.config.vocabulary);

                loss += output_back(output, words, &x, tokens, shares, gradient, &mut normal_grad)?;
            }
            let normal_grad = Tensor::from_vec(normal_grad, normal.shape(), normal.device())?;
            let mut parts = Parts::default();
            let x_grad = model.finish_back(&x, normal_grad, &mut parts)?;
            grads.push(spread_out(&x_grad, &places, &pass.x)?);
            gradient.add(&[parts])?;
        }
        self.back(rows, run, grads, gradient)?;
        Ok(loss)
    }
}

/// The gradients of all tokens of a pass, of which only those at `places` have any.
fn spread_out(some_grad: &Tensor, places: &[u32], x: &Tensor) -> Result<Tensor> {
    let width = x.dim(1)?;
    let mut grads = vec![0.0; x.elem_count()];
    op::with(some_grad, |some_grad| {
        for (place, row) in places.iter().zip(some_grad.chunks_exact(width)) {
            grads[*place as usize * width..][..width].copy_from_slice(row);
        }
    })?;
    Tensor::from_vec(grads, x.shape(), x.device())
}

/// The sum of the losses of tokens with these targets, each times its share. `x` holds the inputs of the output matrix.
/// Adds the gradient of the matrix, and appends the gradients of `x`.
fn output_back(
    output: &Table,
    vocabulary: usize,
    x: &Tensor,
    targets: &[u32],
    shares: &[f32],
    gradient: &mut TensorGradients<'_>,
    x_grad: &mut Vec<f32>,
) -> Result<f64> {
    let all = Logits::new(output, vocabulary, x, targets)?;
    let loss = all.losses().map(|(token, (loss, _))| f64::from(shares[token]) * loss).sum();
    let Logits { blocks, sums: whole } = all;
    let sums = match output.trained() {
        Some(tensor) => gradient.blocks(tensor, WORDS * x.dim(1)?).map(Some).collect(),
        None => blocks.iter().map(|_| None).collect::<Vec<_>>(),
    };
    let given = op::share(blocks.into_iter().zip(sums).collect(), |(words, sum)| {
        let Words { rows, logits, sums, targets: at_targets } = words;
        let count = rows.len();
        change(&logits, [], |logits, []| {
            for (token, row) in logits.chunks_exact_mut(count).enumerate() {
                let share = f64::from(sums[token][0]) - whole[token].1;
                let scale = shares[token] * share.exp() as f32;
                row.iter_mut().for_each(|value| *value *= scale);
            }
            for (token, _) in at_targets {
                let target = targets[token] as usize;
                logits[token * count + target - rows.start] -= shares[token];
            }
        })?;
        if let Some(mut sum) = sum {
            sum.add_product(&logits, x)?;
        }
        // A packed matrix is widened again, so that it is never whole in memory.
        logits.matmul(&output.part(rows)?)
    })?;
    let begin = x_grad.len();
    x_grad.resize(begin + x.elem_count(), 0.0);
    for part in given {
        op::with(&part, |part| {
            x_grad[begin..].iter_mut().zip(part).for_each(|(sum, value)| *sum += value);
        })?;
    }
    Ok(loss)
}
