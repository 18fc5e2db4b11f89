//! The votes of runs of version 15. There, a member that stops gives its vote up, and gets it back after it has worked
//! for a while again.

use std::collections::BTreeSet;

use rumormill_base::id::Origin;

use super::{News, Tenure, VOTERS_MIN, VoteRule, Voters};

/// Number of heights after a member's leaving in which it may still have records.
const AFTER: u8 = 2;

impl Voters {
    /// Updates the votes after a certified height.
    pub(super) fn advance_released(&mut self, news: &News<'_>, rule: VoteRule, is_first: bool) {
        for origin in news.convicted {
            self.candidates.remove(origin);
        }
        let time = self.time;
        for (origin, work) in &mut self.candidates {
            let is_old = self.gone.get(origin).is_some_and(|heights| *heights > 0);
            let worked = news.has_worked(origin) && !is_old;
            if worked || is_first {
                work.get_or_insert(Tenure { since: time, last: time }).last = time;
            }
            if worked {
                self.gone.remove(origin);
            }
            let lapses = work.is_some_and(|work| time - work.last > rule.lapse);
            if lapses || news.left.contains(origin) {
                *work = None;
            }
        }
        self.gone.values_mut().for_each(|heights| *heights = heights.saturating_sub(1));
        self.gone.extend(news.left.iter().map(|origin| (*origin, AFTER)));
        self.elect_released(news, rule);
    }

    /// Changes at most as many votes as may be faulty, but at least one. So a few members cannot remove the others at
    /// once.
    fn elect_released(&mut self, news: &News<'_>, rule: VoteRule) {
        let most = (self.electors.len().saturating_sub(1) / 3).max(1);
        let mut changes = 0;
        for index in (0..self.electors.len()).rev() {
            let origin = self.electors[index];
            let is_faulty = !self.candidates.contains_key(&origin);
            let is_absent = self.candidates.get(&origin).is_some_and(Option::is_none);
            let leaves = self.gone.contains_key(&origin) || is_faulty;
            let lapses = is_absent && self.electors.len() > VOTERS_MIN;
            if (leaves || lapses) && self.electors.len() > 1 && changes < most {
                self.electors.remove(index);
                changes += 1;
            }
        }
        let worked = |work: &Tenure| self.time - work.since >= rule.trial;
        let electors: BTreeSet<Origin> = self.electors.iter().copied().collect();
        let is_new = |member: &Origin| !electors.contains(member) && news.has_worked(member);
        let mut new: Vec<(u64, Origin)> = self
            .candidates
            .iter()
            .filter(|(origin, _)| is_new(origin))
            .filter_map(|(origin, work)| {
                Some((work.as_ref().filter(|work| worked(work))?.since, *origin))
            })
            .collect();
        new.sort_unstable();
        let room = most.saturating_sub(changes);
        self.electors.extend(new.into_iter().take(room).map(|(_, origin)| origin));
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::origins;
    use super::*;

    const RULE: VoteRule = VoteRule { trial: 3_600, lapse: 86_400, lasts: false };

    /// Certifies one height per minute, with records of the members in `worked`.
    fn work(voters: &mut Voters, minutes: u64, worked: &[u16]) {
        let worked = origins(worked);
        for _ in 0..minutes {
            let clock = voters.clocks.back().copied().unwrap_or(1_000_000) + 60;
            voters.advance(&News { clock, worked: &worked, ..News::default() }, RULE);
        }
    }

    fn leave(voters: &mut Voters, worked: &[u16], left: u16) {
        let clock = voters.clocks.back().copied().unwrap_or(1_000_000) + 60;
        let (worked, left) = (origins(worked), origins(&[left]));
        voters.advance(&News { clock, worked: &worked, left: &left, ..News::default() }, RULE);
    }

    /// If the second member is absent, the first one goes on. If the first one leaves, the second one takes over.
    #[test]
    fn of_two_friends_one_votes_and_hands_it_on() {
        let mut voters = Voters::new([0, 1].map(Origin).into_iter());
        assert_eq!(voters.voting(), [Origin(0)]);
        work(&mut voters, 3_000, &[0]);
        assert_eq!((voters.voting(), voters.electors.len()), (&[Origin(0)][..], 2));
        leave(&mut voters, &[0, 1], 0);
        assert_eq!(voters.voting(), [Origin(1)]);
        leave(&mut voters, &[1], 1);
        assert_eq!(voters.voting(), [Origin(1)], "the last voter only pauses");
        work(&mut voters, 61, &[0, 1]);
        assert_eq!(voters.electors, origins(&[1]));
        work(&mut voters, 10, &[0, 1]);
        assert_eq!(
            (voters.electors.clone(), voters.voting()),
            (origins(&[1, 0]), &[Origin(1)][..])
        );
    }

    #[test]
    fn strangers_never_vote_and_invited_members_do_after_an_hour() {
        let mut voters = Voters::new([0].map(Origin).into_iter());
        let invited = origins(&[1, 2]);
        voters.advance(&News { clock: 1_000_000, invited: &invited, ..News::default() }, RULE);
        work(&mut voters, 59, &[0, 1, 2, 3]);
        assert_eq!(voters.voting(), [Origin(0)]);
        work(&mut voters, 10, &[0, 1, 2, 3]);
        assert_eq!(voters.voting(), origins(&[0, 1, 2]));
        work(&mut voters, 5_000, &[0, 1, 2, 3]);
        assert_eq!(voters.voting(), origins(&[0, 1, 2]));
    }

    /// Otherwise three members would have to decide, and two of them are absent.
    #[test]
    fn members_that_have_gone_get_no_vote() {
        let mut voters = Voters::new([0].map(Origin).into_iter());
        let invited = origins(&[1, 2]);
        voters.advance(&News { clock: 1_000_000, invited: &invited, ..News::default() }, RULE);
        work(&mut voters, 1, &[0, 1, 2]);
        work(&mut voters, 200, &[0]);
        assert_eq!(voters.electors, origins(&[0]));
        // The last records of a member are in the heights after the one in which it left.
        let mut voters = Voters::new([0, 1, 2, 3].map(Origin).into_iter());
        work(&mut voters, 5, &[0, 1, 2, 3]);
        leave(&mut voters, &[0, 1, 2, 3], 3);
        work(&mut voters, 2, &[0, 1, 2, 3]);
        work(&mut voters, 200, &[0, 1, 2]);
        assert_eq!(voters.electors, origins(&[0, 1, 2]));
    }

    #[test]
    fn a_vote_lapses_after_a_day_but_four_stay() {
        let mut voters = Voters::new((0..7).map(Origin));
        work(&mut voters, 24 * 60 - 1, &[0, 1, 2]);
        assert_eq!(voters.voting().len(), 7);
        work(&mut voters, 10, &[0, 1, 2]);
        assert_eq!(voters.voting().len(), 4);
        work(&mut voters, 30 * 24 * 60, &[0, 1, 2]);
        assert_eq!(voters.voting().len(), 4);
        assert!([0, 1, 2].iter().all(|&origin| voters.is_elector(Origin(origin))));
    }
}
