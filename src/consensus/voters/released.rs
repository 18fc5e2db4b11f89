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
    use super::super::tests::{RULE, Run, origins};
    use super::*;

    fn founded(founders: u16) -> Run {
        Run(Voters::new((0..founders).map(Origin), usize::MAX), VoteRule { lasts: false, ..RULE })
    }

    /// If the second member is absent, the first one goes on. If the first one leaves, the second one takes over.
    #[test]
    fn of_two_friends_one_votes_and_hands_it_on() {
        let mut run = founded(2);
        assert_eq!(run.voting(), [0]);
        assert_eq!((run.work(3_000, &[0]).voting(), run.0.electors.len()), (vec![0], 2));
        assert_eq!(run.leave(&[0, 1], 0).voting(), [1]);
        assert_eq!(run.leave(&[1], 1).voting(), [1], "the last voter only pauses");
        assert_eq!(run.work(61, &[0, 1]).0.electors, origins(&[1]));
        assert_eq!(run.work(10, &[0, 1]).0.electors, origins(&[1, 0]));
        assert_eq!(run.voting(), [1]);
    }

    #[test]
    fn strangers_never_vote_and_invited_members_do_after_an_hour() {
        let mut run = founded(1);
        run.invite(&[1, 2]);
        assert_eq!(run.work(59, &[0, 1, 2, 3]).voting(), [0]);
        assert_eq!(run.work(10, &[0, 1, 2, 3]).voting(), [0, 1, 2]);
        assert_eq!(run.work(5_000, &[0, 1, 2, 3]).voting(), [0, 1, 2]);
    }

    /// Otherwise three members would have to decide, and two of them are absent.
    #[test]
    fn members_that_have_gone_get_no_vote() {
        let mut run = founded(1);
        run.invite(&[1, 2]).work(1, &[0, 1, 2]).work(200, &[0]);
        assert_eq!(run.0.electors, origins(&[0]));
        // The last records of a member are in the heights after the one in which it left.
        let (mut run, all) = (founded(4), [0, 1, 2, 3]);
        run.work(5, &all).leave(&all, 3).work(2, &all).work(200, &[0, 1, 2]);
        assert_eq!(run.0.electors, origins(&[0, 1, 2]));
    }

    #[test]
    fn a_vote_lapses_after_a_day_but_four_stay() {
        let mut run = founded(7);
        assert_eq!(run.work(24 * 60 - 1, &[0, 1, 2]).voting().len(), 7);
        assert_eq!(run.work(10, &[0, 1, 2]).voting().len(), 4);
        assert_eq!(run.work(30 * 24 * 60, &[0, 1, 2]).voting().len(), 4);
        assert!([0, 1, 2].iter().all(|&origin| run.0.is_elector(Origin(origin))));
    }
}
