//! Error feedback: what a member has learned, and the others do not know yet.

use multiversion::multiversion;

use super::codec::Codec;
use super::job::Fate;
use crate::base::float::pow2_f64;
use crate::base::id::Round;
use crate::consensus::blob::Blob;
use crate::model::params::State;

/// The part of the rest that outlasts a round. The agreed model moves on, so old parts of it no longer fit.
const KEPT: f32 = 0.97;

/// The part of the rest that a member keeps in its own weights. With none, it would learn the same again in each round.
const OWN: f32 = 0.6;

/// The part of the rest that a script keeps in its weights. What it lacks, it learns again, which lengthens its steps. A script's
/// learning rate may leave no room for that: with 0.6, an LSTM learns less than alone. One that `is_alone` keeps all.
pub fn own_part(is_alone: bool) -> f32 {
    if is_alone { 1.0 } else { 0.8 }
}

/// A member's *rest*: one number per parameter.
#[derive(Debug, Default)]
pub struct ErrorFeedback {
    rest: Vec<f32>,
    /// The last record, until it is known whether it counts.
    sent: Option<(Codec, Blob)>,
}

impl ErrorFeedback {
    /// The numbers from which the last record was made.
    pub fn rest(&self) -> &[f32] {
        &self.rest
    }

    /// Takes the last record out of the rest, if it has counted.
    pub fn settle(&mut self, last: Fate, agreed: &State) {
        self.rest.resize(agreed.layout().buffers().start, 0.0);
        match (last, self.sent.take()) {
            (Fate::Counted, Some((codec, record))) => {
                codec.add_to(record.bytes(), -1.0, &mut self.rest)
            }
            (Fate::Void, _) => self.scale(0.0),
            _ => {}
        }
    }

    /// Adds a `part` of the rest to the agreed weights from this place in the flat arrays on.
    pub fn add_own(&self, offset: usize, part: f32, weights: &mut [f32]) {
        weights
            .iter_mut()
            .zip(&self.rest[offset..])
            .for_each(|(weight, rest)| *weight += part * rest);
    }

    /// Adds how far the weights from this place on have moved in a round. Returns the new numbers of the rest.
    pub fn add_moves(&mut self, offset: usize, moves: &[f32]) -> &[f32] {
        let rest = &mut self.rest[offset..][..moves.len()];
        rest.iter_mut().zip(moves).for_each(|(rest, moved)| *rest = KEPT * *rest + moved);
        rest
    }

    /// Multiplies the rest by a factor. Zero also drops numbers that are not finite.
    pub fn scale(&mut self, factor: f32) {
        match factor {
            0.0 => self.rest.fill(0.0),
            _ => self.rest.iter_mut().for_each(|rest| *rest *= factor),
        }
    }

    /// Sets the weights with which a round begins.
    pub fn begin(&mut self, last: Fate, agreed: &State, weights: &mut State) {
        self.settle(last, agreed);
        let weights = weights.values_mut();
        for tensor in agreed.layout().tensors() {
            let (range, own) = (
                tensor.offset..tensor.offset + tensor.len,
                OWN * pow2_f64(-tensor.lsb_log2) as f32,
            );
            let from = agreed.values()[range.clone()].iter().zip(&self.rest[range.clone()]);
            for (weight, (agreed, rest)) in weights[range].iter_mut().zip(from) {
                *weight = agreed.wrapping_add((own * rest) as i32);
            }
        }
    }

    /// Adds how far the weights have moved in a round.
    pub fn end(&mut self, agreed: &State, weights: &State) {
        for tensor in agreed.layout().tensors() {
            let (range, lsb) =
                (tensor.offset..tensor.offset + tensor.len, pow2_f64(tensor.lsb_log2) as f32);
            fold(
                &mut self.rest[range.clone()],
                &agreed.values()[range.clone()],
                &weights.values()[range],
                lsb,
            );
        }
    }

    /// Makes the record of a round, which ends with the bytes of the `buffers`. If the rest has grown beyond all bounds, it is
    /// dropped instead.
    pub fn record(&mut self, codec: Codec, round: Round, buffers: &[u8]) -> Option<Blob> {
        let Some(mut bytes) = codec.encode(&self.rest) else {
            self.scale(0.0);
            return None;
        };
        bytes.reserve_exact(buffers.len());
        bytes.extend(buffers);
        Some(self.sent.insert((codec, Blob::new(round.0, bytes))).1.clone())
    }
}

/// The round began at `agreed + OWN · rest`, so no copy of those weights is needed.
#[multiversion(targets("x86_64+avx2+bmi2", "aarch64+neon"))]
fn fold(rest: &mut [f32], agreed: &[i32], weights: &[i32], lsb: f32) {
    for ((rest, agreed), weight) in rest.iter_mut().zip(agreed).zip(weights) {
        *rest = (KEPT - OWN) * *rest + lsb * weight.wrapping_sub(*agreed) as f32;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::params::TensorSpec;
    use crate::sparse::codec::tests::{DRAWS, noise};

    #[test]
    fn only_a_record_that_counted_leaves_the_rest() {
        let state = |values| {
            State::from_base(vec![TensorSpec::new("w", &[1000])], values).unwrap().widened()
        };
        let (agreed, moved, codec) =
            (state(vec![0.0; 1000]), noise(1000, 1), Codec::new(&[1000], 3, &DRAWS, Round(0)));
        for (fate, [kept, subtracted]) in
            [(Fate::Counted, [1.0, 1.0]), (Fate::Unsent, [1.0, 0.0]), (Fate::Void, [0.0, 0.0])]
        {
            let (mut feedback, mut weights) = (ErrorFeedback::default(), agreed.clone());
            feedback.begin(Fate::Void, &agreed, &mut weights);
            feedback.end(&agreed, &state(moved.clone()));
            let sent = codec.decode(feedback.record(codec.clone(), Round(0), &[]).unwrap().bytes());
            feedback.begin(fate, &agreed, &mut weights);
            // A round without steps.
            feedback.end(&agreed, &weights);
            for (index, weight) in weights.to_vec().into_iter().enumerate() {
                let rest = kept * moved[index] - subtracted * sent[index];
                assert!(
                    (weight - OWN * rest).abs() < 1e-6
                        && (feedback.rest()[index] - KEPT * rest).abs() < 1e-6
                );
            }
        }
    }
}
