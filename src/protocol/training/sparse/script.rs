//! This node's script in the run's [progress](crate::sparse::progress): what it states, and when it holds back.

use super::agreed::Agreed;
use super::commitment::Commitment;
use crate::base::id::Origin;
use crate::base::time::Time;
use crate::consensus::ledger::Ledger;
use crate::protocol::method::Context;
use crate::sparse::own_loop::BEHIND;
use crate::sparse::progress::{Outlook, Pause, Progress, Stage};

/// A script that waits to go on says so at this interval. Members that do not answer are not waited for.
const REPEAT: Time = Time::from_millis(1_000);

/// What the script has said about itself.
#[derive(smart_default::SmartDefault)]
pub(super) struct Script {
    #[default(Progress::UNKNOWN)]
    progress: Progress,
    /// Whether a paused run must hear of it. That is so for a new script, and for one that goes on or exits.
    #[default(true)]
    is_news: bool,
    /// When it says that again, in a pause.
    due: Option<Time>,
}

impl Script {
    /// Takes the statement that has come with a round's steps.
    pub(super) fn note_round(&mut self, progress: Option<Progress>) {
        // News can overtake a round's result.
        let is_older = |own: Progress| own.phase < self.progress.phase;
        if !self.progress.has_exited && !progress.is_some_and(is_older) {
            (self.progress, self.is_news) = (progress.unwrap_or(self.progress), false);
        }
    }

    /// Takes the statement of a script that goes on after the end of a loop, or exits.
    pub(super) fn note_news(&mut self, progress: Progress) {
        (self.progress, self.is_news, self.due) = (progress, true, None);
    }

    /// The steps of its present loop, if it has said so.
    pub(super) fn length(&self) -> Option<u32> {
        self.progress.length()
    }

    /// Whether its schedule is near the run's step, so that its learning rate is like the others'.
    pub(super) fn is_near(&self, step: u64) -> bool {
        let gap = step.saturating_sub(self.progress.done.into()) as f64;
        self.progress.phase == 0
            && self.length().is_some_and(|length| gap < (1.0 - BEHIND) * f64::from(length))
    }

    /// The run's outlook, if this script is far behind the fastest ones that go on.
    pub(super) fn led_by(&self, agreed: Agreed<'_>) -> Option<Outlook> {
        agreed.state.outlook().filter(|outlook| !self.is_near(outlook.done().into()))
    }

    /// Whether it has ended its loop, and waits for the model.
    pub(super) fn has_arrived(&self) -> bool {
        self.progress.has_arrived()
    }

    /// Makes the statement for a round. `backlog` of the script's steps are not claimed yet, so they count as left.
    pub(super) fn state(
        &mut self,
        agreed: Agreed<'_>,
        backlog: u64,
        now: Time,
    ) -> Option<Progress> {
        if agreed.is_paused() {
            self.due = self.is_news.then_some(now + REPEAT);
            return self.is_news.then_some(self.progress);
        }
        let own = self.progress;
        let backlog = backlog.min(own.done.into()) as u32;
        let left = own.left.map(|left| left.saturating_add(backlog));
        Some(Progress { done: own.done - backlog, left, ..own })
    }

    /// Whether this node takes part in a round of a paused run. There is none unless a member has news.
    pub(super) fn takes_part_in_pause(
        &mut self,
        agreed: Agreed<'_>,
        me: Origin,
        ledger: &Ledger,
        follows: bool,
    ) -> bool {
        let is_known = agreed.member(me).progress == Some(self.progress);
        self.is_news &= !(is_known && self.progress.has_exited);
        (self.is_news && self.due.is_none() && !follows) || has_commitment(agreed, ledger)
    }

    /// When the script's news are repeated.
    pub(super) fn due(&self) -> Option<Time> {
        self.due
    }

    /// Notes that time has passed.
    pub(super) fn note_time(&mut self, now: Time) {
        self.due.take_if(|due| *due <= now);
    }

    /// The run's outlook, if this script is short, and a long one is there to end with.
    pub(super) fn paced_by(&self, node: Context<'_>, agreed: Agreed<'_>) -> Option<Outlook> {
        let outlook = agreed.state.outlook().filter(|outlook| outlook.paces(&self.progress))?;
        let is_long = |origin: Origin| {
            agreed.member(origin).progress.is_some_and(|own| {
                own.phase == outlook.phase && !own.has_exited && !outlook.paces(&own)
            })
        };
        let connected = node.neighbors.greeted().filter_map(|(peer, _)| node.deciding.origin(peer));
        let all = agreed.state.roster().ids().map(|(origin, _)| origin);
        connected
            .chain(all.filter(|origin| agreed.was_seen(*origin)))
            .any(is_long)
            .then_some(outlook)
    }

    /// Its steps in a round of `steps`, if it is paced by this outlook.
    pub(super) fn share(&self, outlook: Outlook, steps: u16) -> u16 {
        outlook.share(&self.progress, steps)
    }

    /// The factor of its records, if it is paced by this outlook.
    pub(super) fn weight(&self, outlook: Outlook) -> f32 {
        outlook.weight(&self.progress)
    }

    /// Whether a short script waits for the first commitment of another member. Otherwise it would use up its steps while a long one
    /// evaluates.
    pub(super) fn holds_back(
        &self,
        node: Context<'_>,
        agreed: Agreed<'_>,
        ledger: &Ledger,
    ) -> bool {
        let steps = agreed.plan(agreed.state.certified()).steps;
        self.paced_by(node, agreed)
            .is_some_and(|outlook| outlook.is_outrun_by(&self.progress, steps))
            && node.neighbors.greeted().next().is_some()
            && !has_commitment(agreed, ledger)
    }

    /// Whether the run pauses within a few rounds of `steps` steps. Then a script that has ended its loop waits for that.
    pub(super) fn is_pause_near(&self, agreed: Agreed<'_>, steps: u16) -> bool {
        agreed.state.outlook().is_some_and(|outlook| {
            outlook.phase == self.progress.phase && outlook.left <= NEAR_ROUNDS * u32::from(steps)
        })
    }
}

/// See [`Script::is_pause_near`].
pub(super) const NEAR_ROUNDS: u32 = 8;

/// Whether most scripts on duty are far behind the fastest ones.
pub(super) fn are_most_behind(agreed: Agreed<'_>) -> bool {
    agreed.state.outlook().is_some_and(|outlook| {
        let duty = agreed.state.on_duty(agreed.manifest).unwrap_or_default();
        outlook
            .leads_most(&Vec::from_iter(duty.iter().filter_map(|own| agreed.member(*own).progress)))
    })
}

fn has_commitment(agreed: Agreed<'_>, ledger: &Ledger) -> bool {
    agreed.state.roster().ids().any(|(origin, _)| Commitment::of(ledger, origin).is_some())
}

impl Pause {
    /// `None` if the run does not pause.
    pub(super) fn of(agreed: Agreed<'_>, me: Option<Origin>) -> Option<Pause> {
        let stage = agreed.state.stage();
        let on_duty = stage.is_paused().then(|| agreed.state.on_duty(agreed.manifest))??;
        let progress = |origin: Origin| agreed.member(origin).progress;
        // A script that has not waited for the pause withdraws without a last statement.
        let is_undecided = |origin: &Origin| {
            progress(*origin).is_some_and(|own| own.has_arrived())
                && !agreed.state.voters().is_resting(*origin)
        };
        Some(Pause {
            step: agreed.steps_done(),
            is_over: stage == Stage::Paused && !on_duty.iter().any(is_undecided),
            knows_exit: me.and_then(progress).is_some_and(|own| own.has_exited),
        })
    }
}
