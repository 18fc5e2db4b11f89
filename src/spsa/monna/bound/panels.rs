//! Records as judges: a member loses weight while it keeps scoring far below the others.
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

use std::ops::RangeInclusive;

use bincode::{Decode, Encode};

use super::{DECAY, cut_at};
use crate::base::id::Origin;
use crate::spsa::median;
use crate::spsa::monna::widening;

/// The gaps below the usual score, in units of noise, at which a member begins to lose weight, and loses all
/// in one height. Honest members seldom get to the first, and hardly ever to the second.
const GAP: RangeInclusive<f64> = 7.0..=16.0;

/// The weight that a member without any gap gets back in a height. A liar that stays just within the allowed
/// gap gets none back.
const RECOVERY: f32 = 0.25;

/// Smaller differences between cosines come from rounding.
const ROUNDING: f64 = 1e-9;

/// One panel, in which each member judges all others.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub(super) struct Panel {
    /// For each judge, a fading sum of how each member differs from its median one, in units of noise.
    /// Both are by origin.
    opinions: Vec<Vec<f32>>,
    /// A fading sum of each height's noise, and of the number of heights. Their ratio is the unit.
    noise: f64,
    heights: f64,
}

impl Panel {
    /// Takes the `cosines` of a height, with a row for each judge. Rows and columns are those of the
    /// `members`, which are at least three and in order. Returns how far each is below the median one, in units of noise.
    pub(super) fn hear(&mut self, members: &[Origin], cosines: &[Vec<f64>]) -> Vec<f64> {
        self.add(members, cosines);
        let scores =
            Vec::from_iter(members.iter().map(|member| median(self.opinions_on(members, *member))));
        let unit = self.doubt(members, &scores).max(widening(members.len()));
        let mut sorted = scores.clone();
        sorted.sort_by(f64::total_cmp);
        let usual = sorted[(members.len() - 1) / 2];
        scores.iter().map(|score| (usual - score).max(0.0) / unit).collect()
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
        for judge in members {
            self.opinions[judge.index()].resize(origins, 0.0);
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
        // An honest member may have had an old model for a while, and should not be out for long.
        let most = *GAP.end();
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
        self.opinions.get_mut(place.index()).map(std::mem::take);
        for row in &mut self.opinions {
            row.get_mut(place.index()).map(std::mem::take);
        }
    }

    pub(super) fn is_plausible(&self, roster_len: usize) -> bool {
        let is_row =
            |row: &Vec<f32>| row.len() <= roster_len && row.iter().all(|sum| sum.is_finite());
        self.opinions.len() <= roster_len
            && self.opinions.iter().all(is_row)
            && [self.noise, self.heights].iter().all(|sum| (0.0..=f64::MAX).contains(sum))
    }
}

/// The part of each member's next records that does not count, after the `earlier` and the `later` panel have
/// found these gaps. Cuts add up over heights, and only the `faulty` largest ones stay.
pub(super) fn cuts(before: &[f32], earlier: &[f64], later: &[f64], faulty: usize) -> Vec<f32> {
    let cut = |member: usize| {
        let gap = (earlier[member] * earlier[member] + later[member] * later[member]).sqrt();
        let recovered = RECOVERY * (1.0 - cut_at(gap, 0.0..=*GAP.start()));
        (before[member] - recovered).max(0.0) + cut_at(gap, GAP)
    };
    let cuts = Vec::from_iter((0..before.len()).map(cut));
    let mut order = Vec::from_iter(0..cuts.len());
    order.sort_by(|&a, &b| cuts[b].total_cmp(&cuts[a]));
    let mut kept = vec![0.0; cuts.len()];
    for &member in &order[..faulty] {
        kept[member] = cuts[member].min(1.0);
    }
    kept
}
