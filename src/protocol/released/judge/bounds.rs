//! How much the records of a round count, given its references ([`crate::aggregation::quorum`]).
//!
//! If the run tolerates liars, [MoNNA](super::monna) weighs the records, with medians of the references. Otherwise, they are only
//! protected from accidents: far more leeway is left to members with other data.

use super::monna::{self, Sender, Usual};
use crate::aggregation::quorum::MEDIAN_MIN;
use crate::sparse::finding::Finding;
use crate::sparse::fit::Fit;
use crate::sparse::gram::Products;
use crate::sparse::judge::nth_largest;
use crate::sparse::update::{WHOLE_SHARE, Weight};

/// A record of a round, and what is known of its member.
#[derive(Clone, Copy, Debug)]
pub(super) struct Entry {
    /// What MoNNA needs.
    pub(super) sender: Sender,
    /// Whether it is a reference.
    pub(super) is_reference: bool,
    /// The finding on the member's last record.
    pub(super) before: Option<Finding>,
    /// How many of its last records had a finding, in a row.
    pub(super) streak: u64,
    /// Whether the member's [direction](super::direction) is opposed.
    pub(super) is_opposed: bool,
    /// The largest norm of the member's earlier records that were not too long. Zero if it has none.
    pub(super) peak: f32,
}

/// What follows for a record.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Judged {
    /// `None` if the update does not need it.
    pub(super) weight: Option<Weight>,
    /// Its member's trust after this round.
    pub(super) trust: Option<f32>,
    /// What is wrong with it.
    pub(super) finding: Option<Finding>,
}

/// What follows from the records of a round.
#[derive(Clone, Debug)]
pub(super) struct Bounded {
    /// By record.
    pub(super) records: Vec<Judged>,
    /// The number of steps that the update stands for.
    pub(super) steps: u16,
    /// A factor of the update, below 1 if so few records count that a liar's would weigh more than with all members.
    pub(super) gain: f32,
}

/// A round that has references.
#[derive(Clone, Copy)]
pub(super) struct Weighing<'a> {
    /// The run's fitted numbers.
    pub(super) fit: &'a Fit,
    /// How the records relate to each other.
    pub(super) products: &'a Products,
    /// The records.
    pub(super) entries: &'a [Entry],
    /// The trust of the members on duty whose records are missing.
    pub(super) absent: &'a [Option<f32>],
    /// How many members may lie.
    pub(super) faulty: usize,
    /// How many of the references may lie.
    pub(super) faulty_references: usize,
    /// Whether only voters are references.
    pub(super) has_only_voters: bool,
    /// Whether the records have the buffers. Otherwise, what was found about these still holds.
    pub(super) has_buffers: bool,
}

/// The least and the most norm that `steps` steps are expected to have, if `of` steps have this `norm`. Noise grows with the root of the
/// steps. Progress grows with their number, but a bound that allowed for it would let a fast member's noise ruin the model.
fn expected(norm: f64, of: u16, steps: u16) -> [f64; 2] {
    let ratio = f64::from(steps) / f64::from(of);
    [ratio.min(ratio.sqrt()), ratio.sqrt()].map(|factor| factor * norm)
}

/// Whether two records, given by their index and steps, could both be right.
pub(super) fn agree(
    fit: &Fit,
    products: &Products,
    (a, steps_a): (usize, u16),
    (b, steps_b): (usize, u16),
) -> bool {
    let [least, most] = expected(products.norm(a), steps_a, steps_b);
    (least / fit.long_norm..=most * fit.long_norm).contains(&products.norm(b))
        && products.far_buffers[a][b] <= fit.far_buffers
}

impl Weighing<'_> {
    /// Judges and weighs the records.
    pub(super) fn weigh(&self) -> Bounded {
        let all = || 0..self.entries.len();
        let (trust, is_distrusted) = self.trust();
        let findings = Vec::from_iter(all().map(|index| self.finding(index, is_distrusted[index])));
        let is_kept = |index: &usize| !findings[*index].is_some_and(Finding::leaves_out);
        let steps = |index: usize| self.entries[index].sender.steps;
        // Liars may have turned MoNNA against honest references. If they could be half of the rest, the medians need all.
        let kept = self.references().filter(is_kept).count();
        let outvoted = self.faulty_references.max((self.references().count() >= MEDIAN_MIN).into());
        let needs_all = kept <= 2 * outvoted;
        let medians = Vec::from_iter(self.references().filter(|index| needs_all || is_kept(index)));
        let usual = match self.faulty {
            0 => Usual::of(all().filter(is_kept).map(|index| (self.norm(index), steps(index))), 0),
            _ => Usual::of(
                medians.iter().map(|&index| (self.norm(index), steps(index))),
                self.faulty_references,
            ),
        };
        let others = all().filter(|index| is_kept(index) && !self.entries[*index].is_reference);
        let shares =
            medians.iter().filter(|index| is_kept(index)).map(|index| usual.part(steps(*index)));
        let scale = self.outsiders_scale(others.count(), shares.sum());
        let judged = |index: usize| {
            let (clip, part) = match self.faulty {
                0 => self.lenient(index, usual.part(steps(index))),
                _ => usual.clipped(self.fit, self.norm(index), steps(index)),
            };
            let scale = if self.entries[index].is_reference { 1.0 } else { scale };
            let weight = match is_kept(&index) && self.norm(index) > 0.0 {
                true => Some(Weight::new(clip * scale, part * scale)),
                false => medians.contains(&index).then_some(Weight { clip: clip as f32, share: 0 }),
            };
            Judged { weight, trust: trust[index], finding: findings[index] }
        };
        // No liar can make an honest record look long or empty. So such a one is among the tolerated faults, and fewer remain.
        let is_gross =
            |index: &usize| matches!(findings[*index], Some(Finding::Long | Finding::Empty));
        let sound = kept + self.references().filter(is_gross).count();
        let gain = match self.faulty {
            0 => 1.0,
            _ => (sound as f32 / (2 * self.faulty_references + 1) as f32).min(1.0),
        };
        Bounded { records: all().map(judged).collect(), steps: usual.steps as u16, gain }
    }

    fn norm(&self, index: usize) -> f64 {
        self.products.norm(index)
    }

    fn references(&self) -> impl Iterator<Item = usize> + '_ {
        (0..self.entries.len()).filter(|index| self.entries[*index].is_reference)
    }

    /// The median of a number over the references.
    fn median(&self, number: impl Fn(usize) -> f64) -> f64 {
        nth_largest(self.references().map(number), self.references().count() / 2)
    }

    /// The least and the most norm that the references lead to expect of a record.
    fn expected(&self, index: usize) -> [f64; 2] {
        let steps = |index: usize| self.entries[index].sender.steps;
        [0, 1].map(|end| self.median(|by| expected(self.norm(by), steps(by), steps(index))[end]))
    }

    /// The members' trust after this round, and whether it is too low. In a thin round, liars could choose the scores.
    fn trust(&self) -> (Vec<Option<f32>>, Vec<bool>) {
        if self.has_only_voters {
            let stays = |own: &Entry| !own.is_reference && own.before == Some(Finding::Distrusted);
            return self.entries.iter().map(|own| (own.sender.trust, stays(own))).unzip();
        }
        let senders = Vec::from_iter(self.entries.iter().map(|own| own.sender));
        monna::trust(self.fit, &self.products.all, &senders, self.absent, self.faulty_references)
    }

    fn finding(&self, index: usize, is_distrusted: bool) -> Option<Finding> {
        let (fit, own, norm) = (self.fit, &self.entries[index], self.norm(index));
        let [least, most] = self.expected(index);
        let is_still = |finding: Finding| own.before == Some(finding);
        // At the end of a schedule, a small lag makes norms differ by any factor. Then both are far below their peaks.
        let peak = |of: usize| self.norm(of).max(self.entries[of].peak.into());
        let is_far = norm > fit.long_norm * most && norm > self.median(peak);
        let growth = |of: usize| match self.entries[of].peak {
            0.0 => 1.0,
            before => peak(of) / f64::from(before),
        };
        let has_jumped = growth(index) > fit.long_norm / 2.0 * self.median(growth);
        // A script that has diverged has small gradients, so its records shrink again. They are no better for that.
        let has_diverged = is_still(Finding::Long) && own.streak > 1;
        let is_long = is_far || (norm > fit.accident_norm * most && (has_jumped || has_diverged));
        let is_short = fit.long_norm * norm < least
            && self.references().count() == 1
            && (is_still(Finding::Disagrees) || least > peak(index));
        let has_far_buffers = match self.has_buffers {
            true => self.median(|by| self.products.far_buffers[index][by]) > fit.far_buffers,
            false => is_still(Finding::Buffers),
        };
        let findings = [
            (Finding::Empty, norm == 0.0 && most > 0.0),
            // A residual that is left out grows. That is no new fault.
            (Finding::Distrusted, is_distrusted && is_still(Finding::Distrusted)),
            (Finding::Long, is_long),
            (Finding::Distrusted, is_distrusted),
            (Finding::Opposed, own.is_opposed),
            (Finding::Disagrees, is_short),
            (Finding::Buffers, has_far_buffers),
        ];
        findings.into_iter().find_map(|(finding, holds)| holds.then_some(finding))
    }

    /// The clip of a record and the part of a member that it stands for, if nobody may lie.
    fn lenient(&self, index: usize, part: f64) -> (f64, f64) {
        let ([least, most], norm) = (self.expected(index), self.norm(index));
        let clip = (self.fit.accident_norm * most / norm).min(1.0);
        // A tiny record must not dilute the others.
        (clip, part.min(norm / self.fit.whole_norm / least))
    }

    /// The factor for the weight of the records that are no references. With it, the liars among them have at most a third of all
    /// weight. `references` is the weight of the others.
    fn outsiders_scale(&self, outsiders: usize, references: f64) -> f64 {
        let excess = (3 * self.faulty.min(outsiders)).saturating_sub(outsiders);
        (references.max(1.0 / f64::from(WHOLE_SHARE)) / excess as f64).min(1.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Weighs orthogonal records with these norms and steps. The first ones are the references.
    fn weigh(records: &[(f64, u16)], references: usize, faulty: usize, trust: &[f32]) -> Bounded {
        let len = records.len();
        let row = |a: usize| (0..len).map(|b| f64::from(a == b) * records[a].0.powi(2)).collect();
        let zeros = vec![vec![0.0; len]; len];
        let products =
            Products { all: (0..len).map(row).collect(), bias: zeros.clone(), far_buffers: zeros };
        let entry = |(index, &(norm, steps)): (usize, &(f64, u16))| Entry {
            sender: Sender { steps, trust: trust.get(index).copied(), rating: None },
            is_reference: index < references,
            before: None,
            streak: 0,
            is_opposed: false,
            peak: norm as f32,
        };
        let has_only_voters = references <= 2 * faulty;
        let weighing = Weighing {
            fit: &Fit::default(),
            products: &products,
            entries: &Vec::from_iter(records.iter().enumerate().map(entry)),
            absent: &vec![Some(1.0); (3 * faulty + 1).saturating_sub(len)],
            faulty,
            faulty_references: if has_only_voters { 0 } else { faulty },
            has_only_voters,
            has_buffers: true,
        };
        weighing.weigh()
    }

    #[test]
    fn of_two_the_reference_bounds_the_other() {
        let friend = |norm, steps| weigh(&[(1.0, 16), (norm, steps)], 1, 0, &[]).records[1];
        assert_eq!(friend(1.2, 16).weight, Some(Weight { clip: 1.0, share: 15 }));
        assert_eq!(friend(6.0, 16).weight, Some(Weight { clip: 0.25, share: 15 }));
        assert_eq!(friend(1.5, 1).weight, Some(Weight { clip: 0.25, share: 1 }));
        assert_eq!(
            (friend(100.0, 16).finding, friend(100.0, 16).weight),
            (Some(Finding::Long), None)
        );
        let tiny = friend(0.01, 16);
        assert_eq!((tiny.finding, tiny.weight.unwrap().share), (Some(Finding::Disagrees), 1));
    }

    #[test]
    fn of_three_two_outvote_the_first() {
        let round = weigh(&[(100.0, 5), (1.0, 5), (1.1, 5)], 3, 0, &[]);
        let findings = Vec::from_iter(round.records.iter().map(|own| own.finding));
        assert_eq!(findings, [Some(Finding::Long), None, None]);
        assert_eq!(round.records[0].weight.map(|weight| weight.share), Some(0));
    }

    #[test]
    fn a_liar_that_has_an_honest_reference_left_out_gains_no_weight() {
        let round = weigh(&[(1.0, 5), (1.0, 5), (7.0, 500)], 3, 1, &[-1.0, 1.0, 1.0]);
        assert_eq!(round.records[0].finding, Some(Finding::Distrusted));
        let liar = round.records[2].weight.unwrap();
        // Two records count, so the update is divided by 2.
        assert!((7.0 * liar.clip * round.gain / 2.0 - 1.0 / 3.0).abs() < 1e-6);
        assert_eq!(round.steps, 5);
    }

    #[test]
    fn beside_a_lone_voter_the_others_have_a_third_of_the_weight() {
        for (outsiders, faulty) in [(1, 1), (1, 2), (2, 2), (3, 2), (5, 5)] {
            let round = weigh(&vec![(1.0, 5); 1 + outsiders], 1, faulty, &[]);
            let clips = Vec::from_iter(round.records.iter().map(|own| own.weight.unwrap().clip));
            let liars: f32 = clips[1..].iter().take(faulty).sum();
            assert!((liars / clips.iter().sum::<f32>() - 1.0 / 3.0).abs() < 1e-6, "{clips:?}");
        }
    }
}
