//! Additional audits, where the usual ones would take long to find a Byzantine member.
//!
//! The usual audits reach a member about once in ten heights. A newcomer, or a member whose first audits were lost, could lie for
//! that long. So auditors return to members that were never audited, or that fit badly, until these are cleared or excluded.

use std::collections::BTreeSet;

use bincode::{Decode, Encode};

use super::{AuditScores, DOUBTERS_MIN, DOUBTFUL, pooled};
use crate::base::id::{Height, Origin};

/// Maximum number of watched members that an auditor repeats in a height.
const ASSIGNMENTS_MAX: usize = 2;

/// Maximum number of auditors that repeat a watched member in a height. They take turns.
const AUDITORS_MAX: u64 = 8;

/// The additional audits of a height.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Watch {
    /// The members to audit, the most doubtful one first.
    members: Vec<Origin>,
    /// Auditors that are not heard yet, sorted. Each also repeats a member that is not watched, so that its word can count.
    novices: Vec<Origin>,
}

impl Watch {
    /// The members that an auditor repeats besides its usual ones. `is_open` says whose assignments it can repeat.
    pub(super) fn origins(
        &self,
        height: Height,
        auditor: Origin,
        roster_len: usize,
        is_open: impl Fn(&Origin) -> bool,
    ) -> Vec<Origin> {
        let (len, me) = (roster_len.max(1) as u64, u64::from(auditor.0));
        let is_my_turn = |origin: &Origin| {
            (me + u64::from(origin.0) + height.0 * AUDITORS_MAX) % len < AUDITORS_MAX
        };
        let mut origins: Vec<Origin> =
            self.members.iter().copied().filter(is_my_turn).filter(&is_open).collect();
        if origins.len() > ASSIGNMENTS_MAX {
            let first = (height.0 + me) % origins.len() as u64;
            origins.rotate_left(first as usize);
            origins.truncate(ASSIGNMENTS_MAX);
        }
        if self.novices.binary_search(&auditor).is_ok() {
            let mut circle = (0..len).map(|step| Origin(((me + height.0 + step) % len) as u16));
            origins.extend(circle.find(|origin| is_open(origin) && !self.members.contains(origin)));
        }
        origins
    }

    /// Whether it is possible in a run with this number of members.
    pub(crate) fn is_plausible(&self, roster_len: usize) -> bool {
        let are_members = |origins: &[Origin]| {
            origins.len() <= roster_len && origins.iter().all(|origin| origin.index() < roster_len)
        };
        are_members(&self.members) && are_members(&self.novices)
    }
}

impl AuditScores<'_> {
    /// Whether more auditors than may lie have repeated a member, and all have found the draws that
    /// it has sent. On such a plateau, further audits would show nothing either.
    fn has_only_draws(&self, origin: Origin) -> bool {
        let samples = self.heights.iter().flat_map(|height| height.iter());
        let mut samples = samples.filter(|sample| sample.origin == origin);
        let auditors: BTreeSet<Origin> = samples.clone().map(|sample| sample.auditor).collect();
        self.has_draws && auditors.len() > self.third && samples.all(|sample| sample.count == 0)
    }

    /// The additional audits among these members. At most as many are watched as may lie, and one more.
    pub fn watch(&self, working: &[Origin], suspected: &[Origin]) -> Watch {
        if working.len() <= DOUBTERS_MIN {
            // So few auditors reach no verdict.
            return Watch::default();
        }
        let doubt = |origin: Origin| {
            let samples = self.heights.iter().flat_map(|height| self.heard(height, origin));
            match pooled(samples, 0) {
                _ if suspected.contains(&origin) => Some(-2.0),
                Some(pooled) => (pooled.correlation < DOUBTFUL).then_some(pooled.correlation),
                None => (!self.has_only_draws(origin)).then_some(DOUBTFUL),
            }
        };
        let mut doubted: Vec<(f64, Origin)> =
            working.iter().filter_map(|&origin| Some((doubt(origin)?, origin))).collect();
        doubted.sort_by(|a, b| a.0.total_cmp(&b.0));
        doubted.truncate(self.third + 1);
        let audits = |auditor: Origin| {
            let mut samples = self.heights.iter().flat_map(|height| height.iter());
            samples.any(|sample| sample.auditor == auditor && sample.count > 0)
        };
        let is_novice =
            |auditor: &Origin| self.unheard.binary_search(auditor).is_ok() || !audits(*auditor);
        let novices =
            working.iter().copied().filter(|_| !doubted.is_empty()).filter(is_novice).collect();
        Watch { members: doubted.into_iter().map(|(_, origin)| origin).collect(), novices }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Sample;
    use super::*;
    use crate::spsa::lb8;

    /// The watch of six members, after each has repeated the first five. Member 4 sends the opposite, if it `lies`.
    fn watch(lies: bool, working: u16) -> Watch {
        let bytes =
            |sign: f64| [1.0, -0.5, 0.7, 2.0, -1.0].map(|value| lb8::encode(sign * value, 0));
        let sample = |origin: u16, auditor: u16| {
            let mut sample = Sample::new(Origin(auditor), Origin(origin));
            sample.add(&bytes(if lies && origin == 4 { -1.0 } else { 1.0 }), &bytes(1.0));
            sample
        };
        let pairs = (0..5).flat_map(|origin| (0..5).map(move |auditor| (origin, auditor)));
        let samples: Vec<Sample> =
            pairs.filter(|(a, b)| a != b).map(|(a, b)| sample(a, b)).collect();
        let scores = AuditScores::new(Height(3), [&samples[..]].into_iter(), 1, |_| true);
        scores.watch(&Vec::from_iter((0..working).map(Origin)), &[])
    }

    #[test]
    fn liars_and_newcomers_are_watched_and_honest_members_are_not() {
        assert_eq!(watch(false, 5), Watch::default());
        let both = watch(true, 6);
        assert_eq!(
            (&both.members[..], &both.novices[..]),
            (&[Origin(4), Origin(5)][..], &[Origin(5)][..])
        );
        let origins =
            |auditor| both.origins(Height(4), Origin(auditor), 6, |origin| origin.0 != auditor);
        assert_eq!(origins(0), [Origin(4), Origin(5)]);
        assert_eq!(origins(5), [Origin(4), Origin(3)]);
    }

    #[test]
    fn members_on_a_plateau_are_not_watched() {
        let draws = [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1), (3, 0)];
        let samples = draws.map(|(origin, auditor)| Sample::new(Origin(auditor), Origin(origin)));
        let scores = AuditScores::new(Height(3), [&samples[..]].into_iter(), 1, |_| true);
        let watch = scores.with_draws().watch(&[0, 1, 2, 3].map(Origin), &[]);
        assert_eq!(watch.members, [Origin(3)], "one auditor alone may be an accomplice");
    }

    #[test]
    fn in_a_large_run_few_auditors_repeat_a_watched_member_and_take_turns() {
        let watch = Watch { members: vec![Origin(7)], novices: Vec::new() };
        let auditors = |height| {
            let repeats = |auditor: &u16| {
                !watch.origins(Height(height), Origin(*auditor), 100, |_| true).is_empty()
            };
            Vec::from_iter((0..100).filter(repeats))
        };
        assert_eq!(auditors(5).len() as u64, AUDITORS_MAX);
        assert!(auditors(5).iter().all(|auditor| !auditors(6).contains(auditor)));
    }
}
