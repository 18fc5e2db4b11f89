//! When a node adds no more records to a height.

use super::state::ProjectedTraining;
use crate::base::id::Origin;
use crate::base::time::Time;
use crate::protocol::deciding::Deciding;
use crate::protocol::limits::LAG_ROUNDS;
use crate::protocol::run::Run;

impl ProjectedTraining {
    /// Whether a height has just become complete. It must be closed here. Then either all active members were seen to
    /// go on, or enough time has passed.
    pub(super) fn completes(&self, run: &Run, deciding: &Deciding, height: u64, now: Time) -> bool {
        let end = run.rules.first_round(height + 1);
        let Some((settings, ledger)) = deciding.settings(height).zip(deciding.ledger(height))
        else {
            return false;
        };
        // The height is closed here, so the next measurement is beyond it. The one under way still counts.
        if deciding.is_complete(height)
            || self.rounds.closed() < end
            || self.worker.is_measuring_before(run, end)
        {
            return false;
        }
        let me = deciding.chain.origin_at(&run.me, settings);
        let next = deciding.ledger(height + 1);
        let beyond = |origin: &Origin| {
            Some(*origin) == me
                || next.is_some_and(|next| next.len_of(*origin) > 0)
                || ledger.segment(*origin).is_some_and(|segment| segment.closed)
                || ledger.evidence().contains_key(origin)
        };
        let lags = self.rounds.closed() >= end + LAG_ROUNDS;
        let is_whole = self.pacer.is_whole(deciding, settings, lags, &beyond);
        is_whole || self.complete_due(run, deciding).is_some_and(|due| due <= now)
    }

    /// When the lowest open height counts as complete although some members were not seen to go on.
    pub(super) fn complete_due(&self, run: &Run, deciding: &Deciding) -> Option<Time> {
        let height = deciding.certified();
        let is_open = !deciding.is_complete(height)
            && !self.worker.is_measuring_before(run, run.rules.first_round(height + 1));
        let closed_at = self.own.get(&height)?.closed_at.filter(|_| is_open)?;
        if let Some(wait) = self.pacer.height_wait(run, height) {
            return Some(closed_at + wait);
        }
        let round_s = self.pacer.round_s(run).unwrap_or(0.0);
        Some(closed_at + run.config.patience.max(Time::from_secs_f64(2.0 * round_s)))
    }

    /// Goes on with the rounds after a height.
    pub(super) fn leave(&mut self, run: &Run, height: u64) {
        let end = run.rules.first_round(height + 1);
        if self.worker.round < end {
            self.worker.enter(end);
        }
    }
}
