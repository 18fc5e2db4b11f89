//! Who is on duty ([`crate::aggregation::quorum`]).
//!
//! Founders are on duty from the start, and others from their first steps. A member that pauses or sleeps stays so, until its time
//! lapses as a vote does. One that withdraws, or says that it only follows, goes off duty at once, unless it has finished.

use super::state::RunState;
use crate::aggregation::quorum::Duty;
use crate::base::id::{Height, Origin};
use crate::run::attendance::{Attendance, MemberAttendance};
use crate::run::credit::Credit;
use crate::run::manifest::Manifest;

/// Strangers come and go, and anybody can be many of them. So they stay on duty for only this number of seconds.
const STRANGER_LAPSE_S: u64 = 600;

impl RunState {
    /// What is known about the members' work, if the run keeps track of it.
    pub fn attendance(&self) -> Option<&Attendance> {
        self.last()?.attendance.as_ref()
    }

    /// What is known about a member's work.
    pub fn attendance_of(&self, origin: Origin) -> MemberAttendance {
        let known = self.attendance().and_then(|known| known.members.get(origin.index()));
        known.copied().unwrap_or_default()
    }

    /// What each member has given so far, by origin. It is empty in logs before protocol 21.
    pub fn credits(&self, manifest: &Manifest) -> Vec<Credit> {
        let mut credits = self.last().map(|last| last.credits.clone()).unwrap_or_default();
        credits.resize(
            if manifest.ruleset().credits { self.roster.len() } else { 0 },
            Credit::default(),
        );
        credits
    }

    /// The steps in the [`RunState::credits`].
    pub(in crate::protocol) fn credited_steps(&self, manifest: &Manifest) -> Vec<u64> {
        self.credits(manifest).iter().map(|credit| credit.steps).collect()
    }

    /// The largest number of heights that the run can have by now.
    pub(in crate::protocol) fn heights_max(&self, manifest: &Manifest) -> u64 {
        manifest.heights_max().saturating_add(self.attendance().map_or(0, |own| own.added_heights))
    }

    /// The attendance in the lowest open height. `trains` says whether a member takes steps there, if it has said so.
    /// `is_through` says whether one that stops now has finished.
    pub(in crate::protocol) fn attendance_now(
        &self,
        manifest: &Manifest,
        trains: impl Fn(Origin) -> Option<bool>,
        is_through: impl Fn(Origin, &MemberAttendance) -> bool,
    ) -> Attendance {
        let (now, height) = (self.voters.time(), self.certified);
        let attended = |origin: Origin| {
            let before = self.attendance_of(origin);
            let lapse_s = match self.voters.is_candidate(origin) {
                true => manifest.lapse_s.into(),
                false => STRANGER_LAPSE_S.min(manifest.lapse_s.into()),
            };
            let has_withdrawn = manifest.vote_rule().rests && self.voters.is_resting(origin);
            let has_finished = match trains(origin) {
                None if !has_withdrawn || before.has_finished => before.has_finished,
                trains => {
                    trains != Some(true)
                        && before.worked_at.is_some()
                        && is_through(origin, &before)
                }
            };
            let worked_at = match trains(origin) {
                _ if self.is_excluded(origin, height) => None,
                Some(trains) => (trains || has_finished).then_some(now),
                None if height == 0 => Some(now),
                None if has_withdrawn && !has_finished => None,
                None => before.worked_at.filter(|then| now.saturating_sub(*then) <= lapse_s),
            };
            let has_finished = has_finished && worked_at.is_some();
            // Otherwise, liars that never finish would be left as the voters, whose records stand in for all.
            let votes = before.votes && has_finished && manifest.vote_rule().rests;
            MemberAttendance { worked_at, has_finished, votes, ..before }
        };
        let origins = (0..self.roster.len_at(Height(height)) as u16).map(Origin);
        let mut members = Vec::from_iter(origins.map(attended));
        for voter in self.voters.voting() {
            members.get_mut(voter.index()).into_iter().for_each(|own| own.votes = true);
        }
        let (added_heights, void_rounds) =
            self.attendance().map_or((0, 0), |own| (own.added_heights, own.void_rounds));
        Attendance { members, added_heights, void_rounds, has_only_voters: false }
    }

    /// The members on duty. Voters come first, and those that are left out come last.
    pub(in crate::protocol) fn duty(&self, manifest: &Manifest, now: &Attendance) -> Duty {
        let attended =
            |origin: &Origin| now.members.get(origin.index()).copied().unwrap_or_default();
        let voting = self.voters.voting();
        let others = (0..now.members.len() as u16).map(Origin);
        let mut others = Vec::from_iter(others.filter(|origin| !voting.contains(origin)));
        others.sort_by_key(|origin| self.roster.from(*origin));
        let mut members = [voting, &others].concat();
        members.retain(|origin| attended(origin).worked_at.is_some());
        members.sort_by_key(|origin| attended(origin).is_left_out());
        let voters = members.iter().copied().filter(|origin| attended(origin).votes).collect();
        Duty { members, voters, tolerance: manifest.faulty }
    }

    /// The members that were on duty in the last height. `None` if the run does not keep track of that.
    pub fn on_duty(&self, manifest: &Manifest) -> Option<Vec<Origin>> {
        Some(self.duty(manifest, self.attendance()?).members)
    }
}
