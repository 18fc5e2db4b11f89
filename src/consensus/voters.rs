//! Voters: the members that decide which records count.
//!
//! Every member measures, from the second height after its admission on. Only some members vote:
//!
//! | | |
//! |---|---|
//! | founders | vote from the start |
//! | invited members | vote once they have worked for an hour ([`VoteRule::trial`]) |
//! | members beyond [`VoteRule::most`] | vote once a vote is free, and they have worked for that hour |
//! | strangers | vote only if a member that leaves hands them its vote |
//! | one or two members with a vote | the most senior one decides alone, until there are four |
//! | the first three members, with [`VoteRule::early`] | decide together after minutes; the vote of one that is away rests soon |
//! | a member that is away | keeps its vote, so the others may wait for it |
//! | after a day without it ([`VoteRule::lapse`]) | its vote rests until it is back, if at least four others vote |
//! | a member whose script has ended | its vote rests until it is back ([`VoteRule::rests`]) |
//! | a member that leaves for good | gives its vote up, or hands it to another member |
//! | a member that lied or contradicted itself | loses its vote |
//!
//! All this follows from certified heights, so it is the same at every node. Logs of protocol 15 are read with other rules
//! ([`released`]).
//!
//! These spans count in the *run's time*. It advances with the median of the clocks of the last proposals, and never
//! goes back. One wrong clock neither moves nor stops it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bincode::{Decode, Encode};
use rumormill_base::id::{NodeId, Origin};

mod released;

/// Number of last proposals whose clocks set the run's time, by their median.
const CLOCKS: usize = 9;

/// Maximum number of seconds by which the run's time advances per height. So a pause of all nodes does not count as
/// absence.
const STEP_MAX: u64 = 3_600;

/// Absence alone never reduces the number of voters below this one. One or two members do not share their decisions with
/// others before there are as many.
const VOTERS_MIN: usize = 4;

/// With [`VoteRule::early`], this number of members decide together, so that any one of them can be away.
pub const EARLY_VOTERS: usize = 3;

/// The vote of one of these rests after this multiple of [`VoteRule::early`]. Otherwise, the run would need both others for good.
pub const EARLY_LAPSE: u64 = 5;

/// Number of Byzantine voters that so many voters tolerate: fewer than a third, and at most `tolerance`.
pub fn faulty_of(voters: usize, tolerance: Option<u16>) -> usize {
    let third = voters.saturating_sub(1) / 3;
    tolerance.map_or(third, |most| usize::from(most).min(third))
}

/// Number of equal votes that make a quorum: `⌊(V + f)/2⌋ + 1` for `V` voters of which `f` may be faulty. So any two
/// quorums share an honest voter.
pub fn quorum(voters: usize, faulty: usize) -> usize {
    (voters + faulty) / 2 + 1
}

/// How members get a vote, and how they lose it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoteRule {
    /// Seconds that a member works before it votes.
    pub trial: u64,
    /// Seconds without records after which a vote rests.
    pub lapse: u64,
    /// Seconds that the first [`EARLY_VOTERS`] members of the roster work before they vote. Later ones need the whole trial, so a ticket
    /// that leaks later takes no run over. Zero turns this off.
    pub early: u64,
    /// Whether a vote lasts when its member stops. In logs of protocol 15, it does not.
    pub lasts: bool,
    /// Whether a member can withdraw for a while. It does so by handing its vote to itself.
    /// In logs of protocol 21 and older, it cannot.
    pub rests: bool,
    /// The most voters. Further members wait for a vote to become free.
    pub most: usize,
}

/// When a member began to work, and when it had its last records, in the run's time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
struct Tenure {
    since: u64,
    last: u64,
}

/// What a certified height says about members.
#[derive(Clone, Copy, Debug, Default)]
pub struct News<'a> {
    /// The clock of its proposal.
    pub clock: u64,
    /// Members with records in it, in order.
    pub worked: &'a [Origin],
    /// Members that join by invitation, and can have a vote later.
    pub invited: &'a [Origin],
    /// Members that left.
    pub left: &'a [Origin],
    /// Members that left, with those that get their votes.
    pub handed: &'a [(Origin, Origin)],
    /// Members that contradicted themselves or failed the audits.
    pub convicted: &'a [Origin],
}

impl News<'_> {
    fn has_withdrawn(&self, origin: &Origin) -> bool {
        self.handed.contains(&(*origin, *origin))
    }

    fn has_worked(&self, origin: &Origin) -> bool {
        self.worked.binary_search(origin).is_ok()
    }
}

/// The state of all votes after a certified height.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Voters {
    /// The last clocks and their median, and the run's time.
    clocks: VecDeque<u64>,
    median: u64,
    time: u64,
    /// Members that have a vote or can have one later, and their work.
    candidates: BTreeMap<Origin, Option<Tenure>>,
    /// Members that have a vote, by seniority: the one that has voted longest comes first.
    electors: Vec<Origin>,
    /// Members whose vote rests until they are back. In runs of version 15, members that have left and did not come back,
    /// with the number of further heights in which their records are still from before.
    gone: BTreeMap<Origin, u8>,
    /// How often each ticket was used. A key that was revoked has the largest number.
    tickets: BTreeMap<NodeId, u16>,
}

impl Voters {
    /// The votes at the start of a run. `founders` are in the order of their seniority, and the first `most` of them vote.
    pub fn new(founders: impl Iterator<Item = Origin>, most: usize) -> Voters {
        let mut electors: Vec<Origin> = founders.collect();
        let candidates = electors.iter().map(|origin| (*origin, None)).collect();
        electors.truncate(most);
        Voters { candidates, electors, ..Voters::default() }
    }

    /// The voters of the next height.
    pub fn voting(&self) -> &[Origin] {
        // Two voters could not go on without each other.
        match self.electors.len() {
            0..3 => &self.electors[..self.electors.len().min(1)],
            _ => &self.electors,
        }
    }

    /// Whether a member has a vote, or gets one when more senior voters leave.
    pub fn is_elector(&self, origin: Origin) -> bool {
        self.electors.contains(&origin)
    }

    /// Whether a member has a vote or can have one later. Strangers cannot.
    pub fn is_candidate(&self, origin: Origin) -> bool {
        self.candidates.contains_key(&origin)
    }

    /// Whether a member has a vote that it can give up, because another member can decide then.
    pub fn may_leave(&self, origin: Origin) -> bool {
        let has_heir =
            || self.candidates.iter().any(|(member, work)| *member != origin && work.is_some());
        self.is_elector(origin) && (self.electors.len() > 1 || has_heir())
    }

    /// Whether a member can withdraw until it works again.
    pub fn may_withdraw(&self, origin: Origin) -> bool {
        let works = self.candidates.get(&origin).is_some_and(Option::is_some);
        if self.is_elector(origin) { self.may_leave(origin) } else { works }
    }

    /// Whether a member has withdrawn, was away for too long, or has not begun to work. Nobody knows that of a stranger.
    pub fn is_resting(&self, origin: Origin) -> bool {
        self.candidates.get(&origin) == Some(&None) && !self.is_elector(origin)
    }

    /// Whether the same members vote as before, in any order.
    pub fn are_voting(&self, before: &Voters) -> bool {
        let voting =
            |voters: &Voters| voters.voting().iter().copied().collect::<BTreeSet<Origin>>();
        voting(self) == voting(before)
    }

    /// How often each ticket was used.
    pub fn tickets(&self) -> &BTreeMap<NodeId, u16> {
        &self.tickets
    }

    /// Counts a use of a ticket.
    pub fn use_ticket(&mut self, key: NodeId) {
        *self.tickets.entry(key).or_insert(0) += 1;
    }

    /// Notes that a ticket is withdrawn, or that a member is removed.
    pub fn revoke(&mut self, key: NodeId) {
        self.tickets.insert(key, u16::MAX);
    }

    /// Whether this ticket was withdrawn, or this member removed.
    pub fn is_revoked(&self, key: &NodeId) -> bool {
        self.tickets.get(key) == Some(&u16::MAX)
    }

    /// The median of the last proposals' clocks, in seconds since 1970.
    pub fn clock(&self) -> u64 {
        self.median
    }

    /// The run's time: seconds since its start.
    pub fn time(&self) -> u64 {
        self.time
    }

    /// Updates the votes after a certified height.
    pub fn advance(&mut self, news: &News<'_>, rule: VoteRule) {
        let is_first = self.clocks.is_empty();
        self.tick(news.clock);
        for origin in news.invited {
            self.candidates.entry(*origin).or_insert(None);
            // The place may have been that of another member.
            self.gone.remove(origin);
        }
        if !rule.lasts {
            return self.advance_released(news, rule, is_first);
        }
        for (from, to) in news.handed {
            self.hand_on(*from, *to, news);
        }
        for origin in news.left.iter().chain(news.convicted) {
            self.candidates.remove(origin);
        }
        let time = self.time;
        for (origin, work) in &mut self.candidates {
            if news.has_withdrawn(origin) {
                *work = None;
            } else if news.has_worked(origin) || (is_first && self.electors.contains(origin)) {
                work.get_or_insert(Tenure { since: time, last: time }).last = time;
            } else if work.is_some_and(|work| time - work.last > rule.lapse) {
                *work = None;
            }
        }
        self.elect(news, rule);
    }

    /// Moves the run's time. One wrong clock changes nothing.
    fn tick(&mut self, clock: u64) {
        let is_first = self.clocks.is_empty();
        self.clocks.push_back(clock);
        if self.clocks.len() > CLOCKS {
            self.clocks.pop_front();
        }
        let mut clocks: Vec<u64> = self.clocks.iter().copied().collect();
        clocks.sort_unstable();
        let median = clocks[(clocks.len() - 1) / 2];
        if !is_first {
            self.time += median.saturating_sub(self.median).min(STEP_MAX);
        }
        self.median = median;
    }

    /// Gives the vote of one member to another one that works now. Otherwise, nothing changes.
    fn hand_on(&mut self, from: Origin, to: Origin, news: &News<'_>) {
        let can_vote = news.has_worked(&to) && !news.convicted.contains(&to);
        if !can_vote || self.electors.contains(&to) || from == to {
            return;
        }
        if let Some(vote) = self.electors.iter_mut().find(|member| **member == from) {
            *vote = to;
            self.candidates.remove(&from);
            self.candidates.insert(to, Some(Tenure { since: self.time, last: self.time }));
        }
    }

    /// Changes at most as many votes as may be faulty, but at least one. So a few members cannot remove the others at
    /// once.
    fn elect(&mut self, news: &News<'_>, rule: VoteRule) {
        let most = (self.electors.len().saturating_sub(1) / 3).max(1);
        let mut changes = 0;
        for index in (0..self.electors.len()).rev() {
            let origin = self.electors[index];
            let work = self.candidates.get(&origin);
            let is_away = |work: &Option<Tenure>| {
                work.is_none_or(|work| self.time - work.last > EARLY_LAPSE * rule.early)
            };
            let rests = match self.electors.len() {
                _ if news.has_withdrawn(&origin) => true,
                EARLY_VOTERS => rule.early > 0 && work.is_some_and(is_away),
                len => work == Some(&None) && len > VOTERS_MIN,
            };
            if (work.is_none() || rests) && self.electors.len() > 1 && changes < most {
                self.electors.remove(index);
                changes += 1;
                if rests {
                    self.gone.insert(origin, 0);
                }
            }
        }
        let electors: BTreeSet<Origin> = self.electors.iter().copied().collect();
        let works = |(origin, work): (&Origin, &Option<Tenure>)| {
            let is_new = !electors.contains(origin) && news.has_worked(origin);
            work.filter(|_| is_new).map(|work| (work.since, *origin))
        };
        let mut new: Vec<(u64, Origin)> = self.candidates.iter().filter_map(works).collect();
        new.sort_unstable();
        if let [last] = self.electors[..]
            && (!self.candidates.contains_key(&last) || news.has_withdrawn(&last))
            && let Some((_, heir)) = new.first()
        {
            self.electors = vec![*heir];
            self.gone.extend(news.has_withdrawn(&last).then_some((last, 0)));
            return;
        }
        let (time, is_few) = (self.time, self.electors.len() < EARLY_VOTERS);
        let is_early = rule.early > 0 && is_few;
        let trial = |member: &Origin| match is_early && member.index() < EARLY_VOTERS {
            true => rule.early.min(rule.trial),
            false => rule.trial,
        };
        new.retain(|(since, member)| {
            time - since >= trial(member) || self.gone.contains_key(member)
        });
        let returning = new.iter().filter(|(_, member)| self.gone.contains_key(member)).count();
        let were_three = rule.rests && self.electors.len() + returning >= EARLY_VOTERS;
        let least = if is_early || were_three { EARLY_VOTERS } else { VOTERS_MIN };
        let room = match self.electors.len() {
            _ if !is_few => most.saturating_sub(changes),
            few if few + new.len() >= least => least - few,
            _ => 0,
        };
        let free = rule.most.saturating_sub(self.electors.len());
        for (_, origin) in new.into_iter().take(room.min(free)) {
            self.electors.push(origin);
            self.gone.remove(&origin);
        }
        if (is_early || (were_three && is_few)) && room > 0 {
            // A creator that is back is the senior again.
            self.electors.sort_unstable();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) const RULE: VoteRule = VoteRule {
        trial: 3_600,
        lapse: 86_400,
        early: 0,
        lasts: true,
        rests: true,
        most: usize::MAX,
    };

    pub(crate) fn origins(numbers: &[u16]) -> Vec<Origin> {
        numbers.iter().copied().map(Origin).collect()
    }

    #[test]
    fn two_quorums_share_an_honest_voter() {
        for voters in 1..200 {
            let faulty = (voters - 1) / 3;
            assert!(2 * quorum(voters, faulty) > voters + faulty, "{voters} voters");
            assert!(quorum(voters, faulty) <= voters - faulty, "the honest alone must suffice");
        }
    }

    /// The votes of a run, whose members certify one height per minute.
    #[derive(Clone)]
    pub(super) struct Run(pub(super) Voters, pub(super) VoteRule);

    impl Run {
        /// A run with this number of founders.
        fn founded(founders: u16) -> Run {
            Run(Voters::new((0..founders).map(Origin), usize::MAX), RULE)
        }

        /// Certifies heights with records of these members.
        pub(super) fn work(&mut self, minutes: u64, worked: &[u16]) -> &mut Run {
            let worked = origins(worked);
            for _ in 0..minutes {
                self.hear(News { worked: &worked, ..News::default() });
            }
            self
        }

        /// Certifies a height with this news.
        fn hear(&mut self, news: News<'_>) -> &mut Run {
            let clock = self.0.clocks.back().copied().unwrap_or(1_000_000) + 60;
            self.0.advance(&News { clock, ..news }, self.1);
            self
        }

        /// Certifies a height in which a member leaves.
        pub(super) fn leave(&mut self, worked: &[u16], left: u16) -> &mut Run {
            self.hear(News { worked: &origins(worked), left: &[Origin(left)], ..News::default() })
        }

        pub(super) fn invite(&mut self, invited: &[u16]) -> &mut Run {
            self.hear(News { invited: &origins(invited), ..News::default() })
        }

        pub(super) fn voting(&self) -> Vec<u16> {
            self.0.voting().iter().map(|origin| origin.0).collect()
        }
    }

    /// The number of voters that must be there, by the number of founders.
    #[test]
    fn the_run_goes_on_while_enough_founders_are_there() {
        let needed = |founders: u16| {
            let voters = Run::founded(founders).voting().len();
            quorum(voters, (voters - 1) / 3)
        };
        assert_eq!([1, 2, 3, 4, 5, 7].map(needed), [1, 1, 2, 3, 4, 5]);
    }

    #[test]
    fn an_evening_moves_no_vote() {
        for founders in [2, 3, 4, 7] {
            let mut run = Run::founded(founders);
            let all: Vec<u16> = (0..founders).collect();
            let before = run.work(5, &all).voting();
            // The last ones go on for half a day, and then all are back.
            assert_eq!(run.work(720, &all[founders as usize / 2..]).voting(), before);
            assert_eq!(run.work(5, &all).voting(), before);
        }
    }

    #[test]
    fn a_creator_decides_alone_until_three_friends_have_worked_for_an_hour() {
        let mut run = Run::founded(1);
        run.invite(&[1, 2, 3]);
        assert_eq!(run.work(500, &[0, 1, 2]).voting(), [0]);
        assert_eq!(run.work(59, &[0, 1, 2, 3]).voting(), [0]);
        assert_eq!(run.work(2, &[0, 1, 2, 3]).voting(), [0, 1, 2, 3]);
        // With two founders, two more friends are enough.
        let mut run = Run::founded(2);
        run.invite(&[2, 3]);
        assert_eq!(run.work(500, &[0, 1, 2]).voting(), [0]);
        assert_eq!(run.work(62, &[0, 1, 2, 3]).voting(), [0, 1, 2, 3]);
    }

    /// A run of `share`: two founders, and these later friends.
    fn early(invited: &[u16]) -> Run {
        let mut run = Run(Run::founded(2).0, VoteRule { early: 120, ..RULE });
        run.work(9, &[0, 1]).invite(invited);
        run
    }

    #[test]
    fn the_first_three_decide_within_minutes_and_later_ones_wait_for_an_hour() {
        let (mut run, all) = (early(&[2, 3, 4]), [0, 1, 2, 3, 4]);
        assert_eq!(run.work(2, &all).voting(), [0]);
        assert_eq!(run.work(1, &all).voting(), [0, 1, 2]);
        assert_eq!(run.work(50, &all).voting(), [0, 1, 2]);
        // The place of a friend that leaves gives no other one an early vote.
        assert_eq!(run.leave(&all, 1).work(3, &all).voting(), [0]);
        assert_eq!(run.work(10, &all).voting(), [0, 2, 3, 4]);
    }

    #[test]
    fn three_friends_can_go_to_bed_one_after_the_other() {
        let (mut run, all) = (early(&[2]), [0, 1, 2]);
        assert_eq!(run.work(5, &all).work(9, &[1, 2]).voting(), all);
        assert_eq!(run.work(3, &[1, 2]).voting(), [1]);
        assert_eq!(run.work(300, &[1]).work(1, &all).voting(), all);
        assert_eq!(run.work(12, &[0, 2]).voting(), [0]);
    }

    #[test]
    fn a_member_that_has_withdrawn_gets_its_vote_back() {
        let (mut run, all) = (early(&[2]), [0, 1, 2]);
        let withdraw = |run: &mut Run, member: u16| {
            let handed = [(Origin(member), Origin(member))];
            run.hear(News { worked: &origins(&all), handed: &handed, ..News::default() });
            assert!(run.0.is_resting(Origin(member)));
            run.voting()
        };
        assert_eq!(withdraw(run.work(5, &all), 1), [0]);
        assert_eq!(withdraw(run.work(1, &[0, 2]), 0), [2]);
        assert_eq!(run.work(2, &[2]).work(1, &all).voting(), all);
    }

    #[test]
    fn strangers_never_vote() {
        assert_eq!(Run::founded(3).work(5_000, &[0, 1, 2, 3, 4]).voting(), [0, 1, 2]);
    }

    #[test]
    fn a_vote_rests_after_a_day_and_is_back_at_once() {
        let mut run = Run::founded(7);
        assert_eq!(run.work(24 * 60 - 1, &[0, 1, 2, 3, 4]).voting().len(), 7);
        assert_eq!(run.work(10, &[0, 1, 2, 3, 4]).voting(), [0, 1, 2, 3, 4]);
        assert_eq!(run.work(30 * 24 * 60, &[0, 1, 2]).voting().len(), 4, "four always vote");
        let all = [0, 1, 2, 3, 4, 5, 6];
        let mut voting = run.work(5, &all).voting();
        voting.sort_unstable();
        assert_eq!(voting, all);
    }

    #[test]
    fn a_member_that_leaves_for_good_never_votes_again() {
        let mut run = Run::founded(4);
        let all = [0, 1, 2, 3];
        assert_eq!(run.work(5, &all).leave(&all, 1).voting(), [0, 2, 3]);
        assert_eq!(run.work(5_000, &all).voting(), [0, 2, 3]);
    }

    /// It moves to another machine, and its friends have worked there for longer.
    #[test]
    fn a_creator_can_hand_its_vote_to_a_new_machine() {
        let mut run = Run::founded(1);
        run.invite(&[1]).work(500, &[0, 1]).invite(&[2]).work(3, &[0, 1, 2]);
        let hand = |to: u16, worked: &[u16]| {
            let mut run = run.clone();
            let handed = [(Origin(0), Origin(to))];
            run.hear(News { worked: &origins(worked), handed: &handed, ..News::default() });
            run.voting()
        };
        assert_eq!(hand(2, &[0, 1, 2]), [2]);
        assert_eq!(hand(2, &[0, 1]), [0], "it is away");
        run.leave(&[0, 1, 2], 0);
        assert_eq!(run.voting(), [1], "without a name, the friend that has worked longest gets it");
    }

    #[test]
    fn a_convicted_member_loses_its_vote_even_if_it_decides_alone() {
        let convicted = origins(&[0]);
        let convict = |founders: u16, worked: &[u16]| {
            let worked = origins(worked);
            let mut run = Run::founded(founders);
            run.invite(&[9]).work(3, &[0, 1, 2, 3, 9]);
            run.hear(News { worked: &worked, convicted: &convicted, ..News::default() });
            run.voting()
        };
        assert_eq!(convict(4, &[0, 1, 2, 3]), [1, 2, 3]);
        assert_eq!(convict(1, &[0, 9]), [9]);
        assert_eq!(convict(1, &[0]), [0], "nobody else is there");
    }

    #[test]
    fn few_votes_change_at_once() {
        let mut run = Run::founded(10);
        run.hear(News { left: &origins(&[1, 2, 3, 4, 5, 6]), ..News::default() });
        assert_eq!(run.voting().len(), 7);
        assert_eq!(run.work(3, &[0, 7, 8, 9]).voting(), [0, 7, 8, 9]);
    }

    /// One wrong clock moves nothing, not even the first, and the run's time never goes back.
    #[test]
    fn the_runs_time_is_a_median_of_clocks() {
        let mut run = Run::founded(1);
        let before = run.work(9, &[0]).0.time();
        for clock in [u64::MAX, 0, 5] {
            run.0.advance(&News { clock, ..News::default() }, RULE);
            assert!((before..before + 600).contains(&run.0.time()));
        }
        let mut run = Run::founded(1);
        run.0.advance(&News { clock: u64::MAX, ..News::default() }, RULE);
        run.0.advance(&News { clock: 1_000_000, ..News::default() }, RULE);
        run.work(100, &[0]);
        assert!((5_000..6_100).contains(&run.0.time()), "{}", run.0.time());
    }
}
