//! A lying member of the sparse method. It trains like any other, and sends another record.
//!
//! Most lies change each number as they change a projected gradient ([`super::value`]). Three exist only here. They have the usual
//! norm, so clipping does not help against them:
//!
//! ```text
//! against      the largest parts of the honest mean, reversed; all liars send the same
//! apart        large parts that no honest record has, reversed; there, a liar is the only sender
//! borderline   `apart`, with just enough of the honest mean to stay above MoNNA's threshold
//! ```

use super::FaultKind;
use super::own::Knowledge;
use super::value::{HonestValues, Moment};
use super::value_attack::ValueAttack;
use crate::consensus::blob::Blob;
use crate::learner::Learner;
use crate::sparse::codec::Codec;
use crate::sparse::job::{Job, Trained};
use crate::sparse::member::Member;
use crate::sparse::ratings::Ratings;

/// The largest number in a record.
const VALUE_MAX: f64 = 1e6;

/// A borderline record has this part of the honest records' cosine with each other. The threshold is a half.
const BORDERLINE: f32 = 0.6;

impl ValueAttack {
    /// Trains a round, perhaps on flipped labels.
    pub fn train(&self, learner: &mut Learner, job: &Job) -> Trained {
        learner.train(job, self.flipped.as_deref())
    }

    /// Takes a step while the last record travels, perhaps on flipped labels.
    pub fn train_ahead(&self, learner: &mut Learner) -> bool {
        learner.train_ahead(self.flipped.as_deref())
    }

    /// Replaces the record of a round, gives all others the worst rating, and denies any harm.
    /// `honest` are the residuals of honest members in its fragment. If none are
    /// known, the liar's own stands for them.
    pub fn forge(&mut self, member: &Member, job: &Job, honest: &[&[f32]], trained: &mut Trained) {
        trained.ratings = Ratings::new(job.rated.iter().map(|_| Some(-1.0)));
        trained.is_harmed = false;
        let Some(record) = &mut trained.record else { return };
        let (codec, own) = (member.codec(job), member.residual(job.plan.fragment));
        let honest = if honest.is_empty() { &[own] } else { honest };
        let lie = self.attacker.lie;
        let moment = Moment { round: job.round.0, rounds: self.sight.rounds };
        let widened = |row: &&[f32]| Vec::from_iter(row.iter().copied().map(f64::from));
        let rows = || Vec::from_iter(honest.iter().map(widened));
        let narrowed = |forged: Vec<f64>| {
            forged.into_iter().map(|value| value.clamp(-VALUE_MAX, VALUE_MAX) as f32).collect()
        };
        let values = match (&self.own, lie.kind) {
            (Some(attack), _) => {
                let columns = Vec::from_iter(member.range(job.plan.fragment).map(|at| at as u64));
                let known = Knowledge {
                    round: job.round,
                    sight: self.sight,
                    columns: &columns,
                    model: None,
                };
                narrowed(attack.forge(&rows(), &known))
            }
            _ if lie.is_adaptive() => {
                narrowed(lie.adapt(&rows(), &widened(&own), self.faulty, moment))
            }
            (None, FaultKind::Against | FaultKind::Apart | FaultKind::Borderline) => {
                self.unnoticed(&codec, honest)
            }
            _ => {
                let known = if self.attacker.lie.needs_crowd() { honest } else { &[] };
                let tell = |(index, own): (usize, &f32)| {
                    let crowd = HonestValues::new(
                        known.iter().map(|residual| residual[index].into()),
                        self.honest,
                        self.faulty,
                    );
                    self.attacker.tell((*own).into(), &crowd, moment).clamp(-VALUE_MAX, VALUE_MAX)
                        as f32
                };
                own.iter().enumerate().map(tell).collect()
            }
        };
        if let Some(mut bytes) = codec.encode(&values) {
            // Buffers follow the parameters. The liar reverses their changes.
            let buffers = record.bytes()[bytes.len()..].as_chunks().0.iter();
            bytes.extend(
                buffers.flat_map(|change| i32::from_le_bytes(*change).wrapping_neg().to_le_bytes()),
            );
            *record = Blob::new(job.round.0, bytes);
        }
    }

    /// The numbers of a record with the usual norm.
    fn unnoticed(&self, codec: &Codec, honest: &[&[f32]]) -> Vec<f32> {
        let sent = |values: &[f32]| {
            codec
                .encode(values)
                .map_or_else(|| vec![0.0; values.len()], |record| codec.decode(&record))
        };
        let records: Vec<Vec<f32>> = honest.iter().map(|residual| sent(residual)).collect();
        let usual = records.iter().map(|record| dot(record, record).sqrt()).sum::<f32>()
            / records.len() as f32;
        let scaled = |values: Vec<f32>, norm: f32| {
            let factor = norm / dot(&values, &values).sqrt().max(f32::MIN_POSITIVE);
            Vec::from_iter(values.into_iter().map(|value| value * factor))
        };
        let mean = sent(&sum(records.iter().map(Vec::as_slice)));
        if self.attacker.lie.kind == FaultKind::Against {
            return scaled(mean, -usual);
        }
        // Each liar takes other parts.
        let (mut unsent, mut taken) = (sum(honest.iter().copied()), records.clone());
        for _ in 0..=self.attacker.lie.place {
            for record in std::mem::take(&mut taken) {
                unsent
                    .iter_mut()
                    .zip(record)
                    .filter(|(_, sent)| *sent != 0.0)
                    .for_each(|(value, _)| *value = 0.0);
            }
            taken.push(sent(&unsent));
        }
        let apart = scaled(taken.remove(0), -usual);
        if self.attacker.lie.kind == FaultKind::Apart {
            return apart;
        }
        let cosine = |a: &[f32], b: &[f32]| {
            dot(a, b) / (dot(a, a) * dot(b, b)).sqrt().max(f32::MIN_POSITIVE)
        };
        // MoNNA's score and rating, against the honest members from one on.
        let agreement = |values: &[f32], first: usize| {
            let score: f32 = records[first..].iter().map(|record| cosine(values, record)).sum();
            score.min(honest[first..].iter().map(|residual| cosine(values, residual)).sum())
                / (records.len() - first) as f32
        };
        // A liar that knows only its own numbers guesses how well honest records agree.
        let wanted = BORDERLINE * if records.len() > 1 { agreement(&records[0], 1) } else { 0.3 };
        let mean = scaled(mean, usual);
        let mixed = |part: f32| {
            scaled(
                sent(&Vec::from_iter(
                    apart.iter().zip(&mean).map(|(apart, mean)| apart + part * mean),
                )),
                usual,
            )
        };
        let [_, part] = (0..8).fold([0.0, 4.0], |[low, high], _| match 0.5 * (low + high) {
            middle if agreement(&mixed(middle), 0) < wanted => [middle, high],
            middle => [low, middle],
        });
        mixed(part)
    }
}

fn dot(a: &[f32], b: &[f32]) -> f32 {
    a.iter().zip(b).map(|(a, b)| a * b).sum()
}

fn sum<'a>(vectors: impl Iterator<Item = &'a [f32]>) -> Vec<f32> {
    vectors.fold(Vec::new(), |mut sum, vector| {
        sum.resize(vector.len(), 0.0);
        sum.iter_mut().zip(vector).for_each(|(sum, value)| *sum += value);
        sum
    })
}
