//! Records as judges: a member is left out while it keeps scoring far below the others.
//!
//! Within a round, a liar can copy the others' noise, and the model's swing decides every comparison. So
//! a member is judged by the others' records of other heights. There are two panels:
//!
//! | panel | the cosine of | finds |
//! |---|---|---|
//! | earlier | the judge's momentum, and what sets the member's new records apart | a pull against the progress |
//! | later | the judge's new records, and what sets the member's momentum apart | a push that the others have to undo |
//!
//! A liar knows the earlier records, and can hide from them by copying their noise. It cannot do that
//! with the later ones, unless it has the judges' rows.

use bincode::{Decode, Encode};

use super::DECAY;
use crate::base::id::Origin;
use crate::spsa::median;

/// No height counts for more than this number of a judge's usual differences. An honest member may
/// have had an old model for a while.
const DIFFERENCE_MAX: f64 = 6.0;

/// A member fails if its score is this many units of noise below the usual one. Honest members get there in
/// less than one height of a hundred.
const GAP_MAX: f64 = 7.0;

/// Smaller differences between cosines come from rounding.
const ROUNDING: f64 = 1e-9;

/// A member that a panel rejects, and how far its score is below the usual one.
pub(super) struct Failure {
    member: Origin,
    gap: f64,
}

/// One panel, in which each member judges all others.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub(super) struct Panel {
    /// For each judge, a fading sum of how each member differs from its median one, in units of noise.
    /// Both are by origin.
    opinions: Vec<Vec<f32>>,
    /// A fading sum of each height's noise, and of the number of heights. Their ratio is the unit.
    noise: f64,
    heights: f64,
    /// The members that failed in the last height.
    failed: Vec<Origin>,
}

impl Panel {
    /// Takes the `cosines` of a height, with a row for each judge. Rows and columns are those of the
    /// `members`, which are in order. Fewer than half of them are `faulty`, and at least one.
    pub(super) fn hear(
        &mut self,
        members: &[Origin],
        cosines: &[Vec<f64>],
        faulty: usize,
    ) -> Vec<Failure> {
        self.add(members, cosines);
        let scores =
            Vec::from_iter(members.iter().map(|member| median(self.opinions_on(members, *member))));
        let allowed = GAP_MAX * self.doubt(members, &scores).max(1.0);
        let mut sorted = scores.clone();
        sorted.sort_by(f64::total_cmp);
        let failure = |(&member, score): (&Origin, &f64)| {
            // To fail, a member must be below one that liars cannot have raised. To return, it must
            // come near the median. Otherwise a liar would be in and out by turns.
            let rank = if self.failed.contains(&member) { members.len() / 2 } else { faulty };
            let gap = sorted[rank] - score;
            (gap > allowed).then_some(Failure { member, gap })
        };
        let failures = Vec::from_iter(members.iter().zip(&scores).filter_map(failure));
        self.failed = failures.iter().map(|failure| failure.member).collect();
        failures
    }

    /// What each of the other `members` has found about one.
    fn opinions_on(&self, members: &[Origin], member: Origin) -> impl Iterator<Item = f64> {
        let judges = members.iter().filter(move |judge| **judge != member);
        judges.map(move |judge| self.opinions[judge.index()][member.index()].into())
    }

    /// The standard error of the members' `scores`. Judges with unlike rows keep disagreeing, which raises it.
    fn doubt(&self, members: &[Origin], scores: &[f64]) -> f64 {
        let errors = members.iter().zip(scores).flat_map(|(member, score)| {
            self.opinions_on(members, *member).map(move |opinion| (opinion - score).abs())
        });
        median(errors) / ((members.len() - 1) as f64).sqrt()
    }

    fn add(&mut self, members: &[Origin], cosines: &[Vec<f64>]) {
        let origins = members.last().map_or(0, |last| last.index() + 1).max(self.opinions.len());
        self.opinions.resize(origins, Vec::new());
        for row in &mut self.opinions {
            row.resize(origins, 0.0);
        }
        let places = || 0..members.len();
        let others = |place: usize| places().filter(move |other| *other != place);
        let middles = Vec::from_iter(
            places().map(|judge| median(others(judge).map(|member| cosines[judge][member]))),
        );
        let difference = |judge: usize, member: usize| cosines[judge][member] - middles[judge];
        let usual =
            median(places().flat_map(|judge| {
                others(judge).map(move |member| difference(judge, member).abs())
            }));
        if usual < ROUNDING {
            // There are no momenta yet.
            return;
        }
        // Many judges average their own noise away, but not that of the member.
        let medians = Vec::from_iter(
            places().map(|member| median(others(member).map(|judge| difference(judge, member)))),
        );
        let middle = median(medians.iter().copied());
        let noise = median(medians.iter().map(|median| (median - middle).abs()))
            + usual / ((members.len() - 1) as f64).sqrt();
        self.noise = DECAY * self.noise + noise;
        self.heights = DECAY * self.heights + 1.0;
        let unit = self.noise / self.heights;
        let most = DIFFERENCE_MAX * usual / noise;
        for judge in places() {
            for member in others(judge) {
                let sum = &mut self.opinions[members[judge].index()][members[member].index()];
                let added = (difference(judge, member) / unit).clamp(-most, most);
                *sum = (DECAY * f64::from(*sum) + added) as f32;
            }
        }
    }

    /// Forgets what a member has found, and what was found about it.
    pub(super) fn forget(&mut self, place: Origin) {
        self.failed.retain(|member| *member != place);
        self.opinions.get_mut(place.index()).map(std::mem::take);
        for row in &mut self.opinions {
            row.get_mut(place.index()).map(std::mem::take);
        }
    }

    pub(super) fn is_plausible(&self, roster_len: usize) -> bool {
        let is_row =
            |row: &Vec<f32>| row.len() <= roster_len && row.iter().all(|sum| sum.is_finite());
        self.opinions.len().max(self.failed.len()) <= roster_len
            && self.opinions.iter().all(is_row)
            && [self.noise, self.heights].iter().all(|sum| (0.0..=f64::MAX).contains(sum))
    }
}

/// The members with the widest gaps, in the roster's order. They are no more than may be `faulty`.
pub(super) fn worst(mut failures: Vec<Failure>, faulty: usize) -> Vec<Origin> {
    failures.sort_by(|a, b| b.gap.total_cmp(&a.gap));
    let mut worst = Vec::new();
    for Failure { member, .. } in failures {
        if worst.len() < faulty && !worst.contains(&member) {
            worst.push(member);
        }
    }
    worst.sort();
    worst
}
