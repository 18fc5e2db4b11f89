//! MoNNA on records: which of them count, and how much (Farhadkhani et al. 2023).
//!
//! A record's *score* is its mean cosine with the nearest two thirds of the others. That misses lies about numbers which no other
//! record has. So members also *rate* the last round's records, by the cosine with their own residuals. The lower one of
//! score and median rating counts, and a member's *trust* is its momentum. Members below half of the median trust are left out, and
//! the others are clipped to the median norm. All of this is in the decided block, so every node finds the same, without audits or
//! common data.

use crate::sparse::fit::Fit;
use crate::sparse::judge::nth_largest;
use crate::sparse::update::{WHOLE_SHARE, Weight};

/// A member with a record in this round.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sender {
    /// The number of steps that it claims.
    pub(super) steps: u16,
    /// Its trust so far. `None` for its first record.
    pub(super) trust: Option<f32>,
    /// The median rating of its last record.
    pub(super) rating: Option<f64>,
}

/// What follows for a member.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Verdict {
    /// `None` if its record does not count.
    pub(super) weight: Option<Weight>,
    /// Its trust after this round.
    pub(super) trust: Option<f32>,
    /// Whether its trust is too low. An empty record does not count either.
    pub(super) is_left_out: bool,
}

/// The members' trust after the round with this Gram matrix, and whether it is too low. `absent` is the trust of the members whose
/// records are missing in this round. Up to `faulty` of all these members may lie.
pub(super) fn trust(
    fit: &Fit,
    gram: &[Vec<f64>],
    senders: &[Sender],
    absent: &[Option<f32>],
    faulty: usize,
) -> (Vec<Option<f32>>, Vec<bool>) {
    let norms: Vec<f64> = (0..senders.len()).map(|index| gram[index][index].sqrt()).collect();
    let trust: Vec<Option<f32>> = (0..senders.len())
        .map(|index| {
            let (score, before) = (score(gram, &norms, index, faulty), senders[index].trust);
            let after = |score| {
                before.map_or(score, |before| {
                    f64::from(before) + fit.trust_rate * (score - f64::from(before))
                })
            };
            score
                .into_iter()
                .chain(senders[index].rating)
                .reduce(f64::min)
                .map(|score| after(score) as f32)
                .or(before)
        })
        .collect();
    let (members, known) =
        (senders.len() + absent.len(), |trust: &Option<f32>| f64::from(trust.unwrap_or(0.0)));
    let usual = nth_largest(trust.iter().chain(absent).map(known), members / 2);
    // Where honest records hardly agree, half of them could be below any threshold. So at most `faulty` are left out.
    let least =
        nth_largest(trust.iter().chain(absent).map(known), members.saturating_sub(faulty + 1));
    let threshold = least.min(usual - fit.trust_gap.max(fit.trust_margin * usual.abs()));
    let is_left_out = trust.iter().map(|trust| known(trust) < threshold).collect();
    (trust, is_left_out)
}

/// The steps and the norm of a whole member's record.
#[derive(Clone, Copy, Debug)]
pub(super) struct Usual {
    pub(super) steps: f64,
    norm: f64,
}

impl Usual {
    /// Follows from the norms and steps of some records, of which `faulty` may be false.
    pub(super) fn of(records: impl Iterator<Item = (f64, u16)> + Clone, faulty: usize) -> Usual {
        let count = records.clone().count();
        // So many senders cannot make the others look slow.
        let steps = records.clone().map(|(_, steps)| steps.into());
        let steps = nth_largest(steps, faulty.min(count.saturating_sub(1) / 2)).max(1.0);
        let usual = Usual { steps, norm: 0.0 };
        let norms = records.map(|(norm, steps)| usual.whole_norm(norm, steps));
        Usual { norm: nth_largest(norms, count / 2), ..usual }
    }

    /// The part of a member that so many steps stand for.
    pub(super) fn part(&self, steps: u16) -> f64 {
        (f64::from(steps) / self.steps).clamp(1.0 / f64::from(WHOLE_SHARE), 1.0)
    }

    /// The norm of a path grows at least with the root of its steps.
    fn whole_norm(&self, norm: f64, steps: u16) -> f64 {
        norm / self.part(steps).sqrt()
    }

    /// The factor that clips a record to the usual norm, and the part of a member that it stands for.
    pub(super) fn clipped(&self, fit: &Fit, norm: f64, steps: u16) -> (f64, f64) {
        let clip = (fit.median_clip * self.norm / self.whole_norm(norm, steps)).min(1.0);
        // A tiny record must not dilute the others.
        (clip, self.part(steps).min(norm / fit.whole_norm / self.norm))
    }
}

/// Weighs the records by medians of those that are here, with the arguments of [`trust`]. If none may lie, nothing is left out or
/// clipped. Runs that have [references](super::bounds) take their medians from these.
pub(super) fn weigh(
    fit: &Fit,
    gram: &[Vec<f64>],
    senders: &[Sender],
    absent: &[Option<f32>],
    faulty: usize,
) -> Vec<Verdict> {
    let (trust, is_left_out) = trust(fit, gram, senders, absent, faulty);
    let record = |index: usize| (gram[index][index].sqrt(), senders[index].steps);
    let usual =
        Usual::of((0..senders.len()).filter(|index| !is_left_out[*index]).map(record), faulty);
    let verdict = |index: usize| {
        let ((norm, steps), is_left_out) = (record(index), is_left_out[index]);
        let (clip, part) =
            if faulty == 0 { (1.0, usual.part(steps)) } else { usual.clipped(fit, norm, steps) };
        let weight = (norm > 0.0 && !is_left_out).then(|| Weight::new(clip, part));
        Verdict { weight, trust: trust[index], is_left_out }
    };
    (0..senders.len()).map(verdict).collect()
}

/// The mean cosine with the nearest records. `None` if there is no other record, or honest ones may be no majority.
fn score(gram: &[Vec<f64>], norms: &[f64], own: usize, faulty: usize) -> Option<f64> {
    let cosine = |other: usize| match norms[own] * norms[other] {
        0.0 => 0.0,
        both => gram[own][other] / both,
    };
    let mut cosines: Vec<f64> =
        (0..norms.len()).filter(|other| *other != own).map(cosine).collect();
    cosines.sort_by(|a, b| b.total_cmp(a));
    let nearest =
        &cosines[..cosines.len().checked_sub(faulty).filter(|nearest| *nearest >= faulty)?];
    // The very nearest may be accomplices with the same record. So they count no more than the next one.
    let most = *nearest.get(faulty).or(nearest.last())?;
    Some(nearest.iter().map(|cosine| cosine.min(most)).sum::<f64>() / nearest.len() as f64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sparse::codec::tests::noise;
    use crate::sparse::ratings::Ratings;

    /// Five honest records with a common part, and two of `liar`.
    fn verdicts(liar: impl Fn(&[f32], u64) -> Vec<f32>, steps: u16, faulty: usize) -> Vec<Verdict> {
        let common = noise(4000, 99);
        let honest = |seed| {
            noise(4000, seed).iter().zip(&common).map(|(own, common)| own + 0.4 * common).collect()
        };
        let records: Vec<Vec<f32>> =
            (0..5).map(honest).chain((5..7).map(|seed| liar(&common, seed))).collect();
        let dot = |a: &Vec<f32>, b: &Vec<f32>| a.iter().zip(b).map(|(a, b)| f64::from(a * b)).sum();
        let gram: Vec<Vec<f64>> =
            records.iter().map(|a| records.iter().map(|b| dot(a, b)).collect()).collect();
        let sender =
            |index| Sender { steps: if index < 5 { 10 } else { steps }, trust: None, rating: None };
        weigh(&Fit::default(), &gram, &(0..7).map(sender).collect::<Vec<_>>(), &[], faulty)
    }

    fn times(factor: f32) -> impl Fn(&[f32], u64) -> Vec<f32> {
        move |common, _| common.iter().map(|value| factor * value).collect()
    }

    fn counted(verdicts: &[Verdict]) -> Vec<bool> {
        verdicts.iter().map(|verdict| verdict.weight.is_some()).collect()
    }

    #[test]
    fn opposed_unrelated_equal_and_empty_records_are_left_out() {
        let honest_only = [true, true, true, true, true, false, false];
        assert_eq!(counted(&verdicts(times(-1.0), 10, 2)), honest_only);
        assert_eq!(counted(&verdicts(|_, seed| noise(4000, seed), 10, 2)), honest_only);
        assert_eq!(counted(&verdicts(|_, _| noise(4000, 5), 10, 2)), honest_only);
        assert_eq!(counted(&verdicts(times(0.0), 10, 2)), honest_only);
        assert_eq!(counted(&verdicts(times(-1.0), 10, 0)), [true; 7]);
    }

    #[test]
    fn long_records_are_clipped_and_tiny_ones_dilute_nothing() {
        let long = verdicts(times(100.0), 60_000, 2);
        assert!(long[6].weight.unwrap().clip < 0.02);
        assert!(long[..5].iter().all(|honest| {
            honest.weight.is_some_and(|weight| weight.share == WHOLE_SHARE && weight.clip > 0.95)
        }));
        assert_eq!(verdicts(times(1e-4), 10, 2)[6].weight, Some(Weight { clip: 1.0, share: 1 }));
    }

    #[test]
    fn a_liar_stays_out_while_honest_records_are_missing() {
        let (gram, sender) = ([vec![1.0, -0.5], vec![-0.5, 1.0]], |trust| Sender {
            steps: 10,
            trust: Some(trust),
            rating: None,
        });
        let verdicts =
            weigh(&Fit::default(), &gram, &[sender(0.4), sender(-0.4)], &[Some(0.4); 2], 1);
        assert_eq!((counted(&verdicts), verdicts[0].trust), (vec![true, false], Some(0.4)));
    }

    #[test]
    fn a_record_that_fits_the_others_but_not_their_members_numbers_is_left_out() {
        let gram: Vec<Vec<f64>> =
            (0..4).map(|a| (0..4).map(|b| if a == b { 1.0 } else { 0.2 }).collect()).collect();
        // The last member lies, also in its ratings.
        let rate = |judge: usize| {
            Ratings::new((0..4).map(move |of| {
                (of != judge).then_some(if judge == 3 || of == 3 { -0.3 } else { 0.3 })
            }))
        };
        let sender =
            |of| Sender { steps: 1, trust: None, rating: Ratings::median((0..4).map(rate), of, 1) };
        assert_eq!(
            counted(&weigh(&Fit::default(), &gram, &[0, 1, 2, 3].map(sender), &[], 1)),
            [true, true, true, false]
        );
        assert_eq!(Ratings::median((2..4).map(rate), 0, 1), None);
    }

    #[test]
    fn one_good_round_does_not_restore_trust() {
        let gram = vec![
            vec![1.0, 0.2, 0.2, 0.2],
            vec![0.2, 1.0, 0.2, 0.2],
            vec![0.2, 0.2, 1.0, 0.2],
            vec![0.2, 0.2, 0.2, 1.0],
        ];
        let senders = [0.2, 0.2, 0.2, -0.2].map(|trust| Sender {
            steps: 1,
            trust: Some(trust),
            rating: None,
        });
        assert_eq!(
            counted(&weigh(&Fit::default(), &gram, &senders, &[], 1)),
            [true, true, true, false]
        );
    }
}
