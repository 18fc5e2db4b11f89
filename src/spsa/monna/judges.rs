//! Records as judges: a member is left out while it keeps scoring far below the others.
//!
//! Within a round, a liar can copy the others' noise, and the model's swing decides every comparison. So
//! a member is judged by the others' records of other rounds. There are three panels:
//!
//! | panel | compares | finds |
//! |---|---|---|
//! | earlier | the judge's momentum, and what sets the member's new records apart | a pull against the progress |
//! | next | the member's record, and the judge's one of the next round | records with little gradient in them |
//! | later | the judge's new records, and what sets the member's momentum apart | a push that the others have to undo |
//!
//! A liar knows the earlier records, and can hide from them by copying their noise. It cannot do that
//! with the other two panels, unless it has the judges' rows.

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

/// It must also lack this part of what the usual member is worth. Honest members with unlike rows or old
/// models lack less, although many probes can show that beyond doubt.
const LACKING_MAX: f64 = 0.4;

/// Findings are about as large as cosines. Smaller differences come from rounding.
const ROUNDING: f64 = 1e-9;

/// A member that a panel rejects, and how far its score is below the usual one.
pub(super) struct Failure {
    member: Origin,
    gap: f64,
}

/// What one member has found about the others. All numbers are fading sums, in units of noise.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
struct Judge {
    /// Of its median finding.
    level: f32,
    /// Of how its finding on each origin differs from that.
    differences: Vec<f32>,
}

/// One panel, in which each member judges all others.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub(super) struct Panel {
    /// By origin.
    judges: Vec<Judge>,
    /// A fading sum of each height's noise, and of the number of heights. Their ratio is the unit.
    noise: f64,
    heights: f64,
    /// The members that failed in the last height.
    failed: Vec<Origin>,
}

impl Panel {
    /// Takes the `findings` of a height, with a row for each judge. Rows and columns are those of the
    /// `members`, which are in order. Fewer than half of them are `faulty`, and at least one.
    pub(super) fn hear(
        &mut self,
        members: &[Origin],
        findings: &[Vec<f64>],
        faulty: usize,
    ) -> Vec<Failure> {
        self.add(members, findings);
        let scores =
            Vec::from_iter(members.iter().map(|member| median(self.opinions(members, *member))));
        let level = median(members.iter().map(|judge| self.judges[judge.index()].level.into()));
        let allowed = (GAP_MAX * self.doubt(members, &scores).max(1.0)).max(LACKING_MAX * level);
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
    fn opinions(&self, members: &[Origin], member: Origin) -> impl Iterator<Item = f64> {
        let judges = members.iter().filter(move |judge| **judge != member);
        judges.map(move |judge| self.judges[judge.index()].differences[member.index()].into())
    }

    /// The standard error of the members' `scores`. Judges with unlike rows keep disagreeing, which raises it.
    fn doubt(&self, members: &[Origin], scores: &[f64]) -> f64 {
        let errors = members.iter().zip(scores).flat_map(|(member, score)| {
            self.opinions(members, *member).map(move |opinion| (opinion - score).abs())
        });
        median(errors) / ((members.len() - 1) as f64).sqrt()
    }

    fn add(&mut self, members: &[Origin], findings: &[Vec<f64>]) {
        let origins = members.last().map_or(0, |last| last.index() + 1).max(self.judges.len());
        self.judges.resize(origins, Judge::default());
        for judge in &mut self.judges {
            judge.differences.resize(origins, 0.0);
        }
        let places = || 0..members.len();
        let others = |place: usize| places().filter(move |other| *other != place);
        let levels = Vec::from_iter(
            places().map(|judge| median(others(judge).map(|member| findings[judge][member]))),
        );
        let difference = |judge: usize, member: usize| findings[judge][member] - levels[judge];
        let usual =
            median(places().flat_map(|judge| {
                others(judge).map(move |member| difference(judge, member).abs())
            }));
        if usual < ROUNDING {
            // There are no momenta yet, or most members have no rounds in common.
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
        let fade = |sum: &mut f32, added: f64| *sum = (DECAY * f64::from(*sum) + added) as f32;
        for (place, origin) in members.iter().enumerate() {
            let judge = &mut self.judges[origin.index()];
            fade(&mut judge.level, levels[place] / unit);
            for member in others(place) {
                let added = (difference(place, member) / unit).clamp(-most, most);
                fade(&mut judge.differences[members[member].index()], added);
            }
        }
    }

    /// Forgets what a member has found, and what was found about it.
    pub(super) fn forget(&mut self, place: Origin) {
        self.failed.retain(|member| *member != place);
        self.judges.get_mut(place.index()).map(std::mem::take);
        for judge in &mut self.judges {
            judge.differences.get_mut(place.index()).map(std::mem::take);
        }
    }

    pub(super) fn is_plausible(&self, roster_len: usize) -> bool {
        let is_judge = |judge: &Judge| {
            judge.differences.len() <= roster_len
                && judge.differences.iter().chain([&judge.level]).all(|sum| sum.is_finite())
        };
        self.judges.len().max(self.failed.len()) <= roster_len
            && self.judges.iter().all(is_judge)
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
