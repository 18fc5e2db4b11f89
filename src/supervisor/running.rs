//! What a command waits for while its node runs.
//!
//! A script must never wait long for members that are away. So each of its waits has a short limit
//! while the voters are away, and a long one for the case that they are there and yet decide nothing.

use rumormill_base::time::Time;

use crate::action::ScriptOrder;
use crate::deadlines::Deadlines;
use crate::event::{ScriptPhase, Standing};
use crate::wait::{Awaited, Limit, Then, Wait};

/// An order needs a moment to reach the script. It is not repeated within this time.
const ORDER_TRAVELS: Time = Time::from_millis(2_000);

/// What is known of a running node, and since when.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Running {
    /// `None` while the node loads its data and its log.
    standing: Option<Standing>,
    /// When the node was asked to stop.
    pub(crate) stopped_at: Option<Time>,
    /// When the script has entered its phase, or has got its last order.
    phase_since: Time,
    /// When the voters were last reachable, or the founders still awaited.
    voters_seen_at: Time,
    certified_at: Time,
    fetched_at: Time,
    has_met_neighbor: bool,
}

/// Whether the command waits for the founders. It no longer does if its script has begun to train alone.
fn awaits_founders(standing: &Standing) -> bool {
    standing.awaits_founders && standing.script <= ScriptPhase::Starting
}

impl Running {
    pub(crate) fn note(&mut self, standing: Standing, now: Time) {
        let before = self.standing.replace(standing);
        let has_changed =
            |part: fn(&Standing) -> u64| before.as_ref().map(part) != Some(part(&standing));
        let has_awaited_founders = before.is_some_and(|before| awaits_founders(&before));
        if has_changed(|standing| standing.script as u64) || has_awaited_founders {
            self.phase_since = now;
        }
        if has_changed(|standing| standing.certified) {
            self.certified_at = now;
        }
        if has_changed(|standing| standing.fetched) {
            self.fetched_at = now;
        }
        if before.is_none_or(|before| before.has_voters) || has_awaited_founders {
            self.voters_seen_at = now;
        }
        self.has_met_neighbor |= standing.has_neighbor;
    }

    pub(crate) fn waiting(&self, deadlines: &Deadlines) -> Wait {
        if let Some(stopped_at) = self.stopped_at {
            return Wait::until(Awaited::NodeStop, stopped_at + deadlines.node_stop, Then::End);
        }
        let Some(standing) = self.standing else { return Wait::endless(Awaited::OwnWork) };
        if standing.is_leaving {
            let on = if standing.owes_model { Awaited::CutOffMember } else { Awaited::Handover };
            return Wait { on, until: Limit::Silence(deadlines.handover), then: Then::End };
        }
        if let Some(limit) = standing.serving_limit
            && standing.script == ScriptPhase::None
        {
            return Wait {
                on: Awaited::FetchingMember,
                until: Limit::Silence(limit),
                then: Then::End,
            };
        }
        match standing.script {
            _ if awaits_founders(&standing) => Wait::endless(Awaited::Founders),
            ScriptPhase::None if standing.is_staying => Wait::endless(Awaited::LateMembers),
            ScriptPhase::None => match standing.stall_limit {
                Some(limit) => Wait {
                    on: Awaited::Progress,
                    until: Limit::Silence(limit),
                    then: Then::Stalled,
                },
                None => Wait::endless(Awaited::RunEnd),
            },
            ScriptPhase::Training => Wait::endless(Awaited::Script),
            ScriptPhase::Starting => {
                let overall = self.phase_since.max(self.fetched_at) + deadlines.standstill;
                self.for_round(overall, deadlines.first_round, Then::TrainAlone)
            }
            ScriptPhase::AwaitsRound | ScriptPhase::AwaitsEnd => {
                let moved_at = self.phase_since.max(self.certified_at).max(self.fetched_at);
                let then = match standing.script {
                    ScriptPhase::AwaitsRound => Then::TrainAlone,
                    _ => Then::KeepWeights,
                };
                self.for_round(moved_at + deadlines.standstill, deadlines.round, then)
            }
            ScriptPhase::Exiting => self.for_last_steps(deadlines),
        }
    }

    fn has_voters(&self) -> bool {
        self.standing.is_some_and(|standing| standing.has_voters)
    }

    /// A wait that ends at `overall`, or when the voters have been away for `absence`.
    fn for_round(&self, overall: Time, absence: Time, then: Then) -> Wait {
        if self.has_voters() {
            return Wait::until(Awaited::Round, overall, then);
        }
        let deadline = (self.voters_seen_at + absence).max(self.phase_since + ORDER_TRAVELS);
        Wait::until(Awaited::Voters, deadline.min(overall), then)
    }

    /// The script has saved its model by now, so this wait costs the user little.
    fn for_last_steps(&self, deadlines: &Deadlines) -> Wait {
        let mut deadline = self.phase_since + deadlines.standstill;
        if !self.has_voters() {
            let absence = match self.has_met_neighbor {
                true => deadlines.last_steps,
                false => deadlines.last_steps_unmet,
            };
            deadline = deadline.min(self.phase_since.max(self.voters_seen_at) + absence);
        }
        Wait::until(Awaited::LastSteps, deadline, Then::KeepWeights)
    }

    /// The order that ends the script's wait, whose limit has passed.
    pub(crate) fn give_up(&mut self, now: Time) -> ScriptOrder {
        self.phase_since = now;
        match self.standing.unwrap_or_default().script {
            ScriptPhase::Starting => ScriptOrder::StartAlone,
            ScriptPhase::AwaitsRound => ScriptOrder::GoOnAlone,
            _ => ScriptOrder::KeepWeights,
        }
    }
}
