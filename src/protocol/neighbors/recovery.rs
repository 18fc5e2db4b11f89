//! After a restart, a node signs nothing before its neighbors have said what they hold of it.
//!
//! A log may be older than what was sent from it. Perhaps a backup was restored, a disk lost its last writes, a damaged
//! file was cut off, or a key was copied. A node that goes on from such a log would sign other records at places where
//! it has signed some before. Then its records would not count any more. So a restarted node first completes an
//! exchange with every neighbor:
//!
//! - If a neighbor holds a longer segment of this node, the node takes it over with its signature.
//! - If a neighbor claims to hold more records but does not send them, the node signs no more records of that height.
//! - If a neighbor has a ballot of this node that the node does not remember, the node signs no more ballots in that
//!   decision.
//!
//! The node measures meanwhile. If its log is complete, it waits for one round trip. It cannot ask neighbors that are
//! out of reach. If only they hold its records, nothing helps except a log that is not lost.
//!
//! Another machine may work with a copy of this node's key. Neighbors notice that within some seconds, so a real node also
//! waits that long ([`Config::quarantine`](super::super::Config::quarantine)).
//!
//! A node that decides alone could make a second history from an old log, without noticing. So it waits until at least
//! one other member has answered, however long that takes. That member may have been away, too. So if the log is known to be a
//! copy ([`LogSource`]), the node waits for all members that have worked lately or have a claim to a vote. Only its user can know that the log is the newest one
//! ([`Config::is_alone`](super::super::Config::is_alone)).

use super::link::Link;
use super::state::{Neighbors, Recall, own_origin};
use crate::base::id::{Height, NodeId, Origin};
use crate::base::time::Time;
use crate::protocol::config::LogSource;
use crate::protocol::deciding::Deciding;
use crate::protocol::run::Run;

/// How long this node waits for neighbors that do not answer, or do not send what they claim to hold. It is longer than
/// a request may stay unanswered.
const WAIT: Time = Time::from_millis(15_000);

impl Neighbors {
    /// Notes that this node may have signed something that its log does not hold.
    pub(in crate::protocol) fn distrust_log(&mut self) {
        self.recall.get_or_insert_default();
    }

    /// Whether this node may not sign anything about a height yet.
    pub(in crate::protocol) fn is_recalling_of(
        &self,
        run: &Run,
        deciding: &Deciding,
        height: u64,
    ) -> bool {
        self.recall.is_some() && !self.is_recalled(run, deciding, height)
    }

    /// Whether all neighbors have said what they hold of a height, and none holds more of this node's records than this
    /// node.
    fn is_recalled(&self, run: &Run, deciding: &Deciding, height: u64) -> bool {
        if deciding.state().roster().len_at(Height(height)) <= 1
            && run.config.log != LogSource::Dropped
        {
            return true;
        }
        let is_cleared =
            run.config.is_alone || self.recall.as_ref().is_none_or(|recall| recall.is_cleared);
        if !is_cleared || self.awaits_company(run, deciding) {
            return false;
        }
        let me = own_origin(run, deciding);
        let mut greeted = self.all.values().filter(|link| link.is_greeted()).peekable();
        (greeted.peek().is_some() || run.config.is_alone)
            && greeted.all(|link| {
                // A node that decides alone could decide a height again that the neighbor has certified.
                let is_level = !deciding.chain.decides_alone(&run.me)
                    || link.certified() <= deciding.certified();
                let heard = height > deciding.certified() || link.has_told_ballots(height);
                is_level
                    && heard
                    && link.has_told(height)
                    && !holds_more(deciding, me, link, height)
            })
    }

    /// Ends the wait when every neighbor has answered, or the time limit is over. Returns the heights of which neighbors
    /// hold records of this node that it does not have.
    pub(in crate::protocol) fn recall(
        &mut self,
        run: &Run,
        deciding: &Deciding,
        now: Time,
    ) -> Vec<u64> {
        let Some(recall) = &mut self.recall else { return Vec::new() };
        let (own_height, me) = (deciding.certified(), own_origin(run, deciding));
        let is_level = |(id, link): &(&NodeId, &Link)| {
            link.has_answered() && link.certified() <= own_height && deciding.origin(id).is_some()
        };
        recall.level.extend(self.all.iter().filter(is_level).map(|(id, _)| *id));
        let mut greeted = self.all.values().filter(|link| link.is_greeted()).peekable();
        let has_begun = match deciding.chain.decides_alone(&run.me) {
            true => !self.awaits_company(run, deciding),
            false => greeted.clone().any(Link::has_answered),
        };
        let level = (greeted.peek().is_some() || run.config.is_alone)
            && greeted.all(|link| link.certified() <= own_height);
        if let Some(recall) = &mut self.recall {
            recall.since = recall.since.or(has_begun.then_some(now));
            recall.answered_at = recall.answered_at.or(recall.since);
            recall.is_cleared =
                recall.answered_at.is_some_and(|answered| now >= answered + run.config.quarantine);
        }
        let is_finished = own_height == deciding.state().heights(&run.rules.manifest);
        let open = || deciding.chain.open().filter(|height| deciding.ledger(*height).is_some());
        if is_finished || (level && open().all(|height| self.is_recalled(run, deciding, height))) {
            self.recall = None;
        } else if self.recall_ends().is_some_and(|end| end <= now) {
            self.recall = None;
            let more = |height: &u64| {
                self.all.values().any(|link| holds_more(deciding, me, link, *height))
            };
            return open().filter(more).collect();
        }
        Vec::new()
    }

    /// Whether this node decides alone, and too few other members have answered since its start.
    pub(in crate::protocol) fn awaits_company(&self, run: &Run, deciding: &Deciding) -> bool {
        let is_dropped = run.config.log == LogSource::Dropped;
        let has_answered = |(id, link): (&_, &Link)| {
            link.has_answered() && (is_dropped || deciding.origin(id).is_some())
        };
        self.recall.is_some()
            && !run.config.is_alone
            && deciding.chain.decides_alone(&run.me)
            && (is_dropped || deciding.state().roster().len() > 1)
            && (!self.all.iter().any(has_answered)
                || self.awaited_members(run, deciding).next().is_some())
    }

    /// The members that must still answer, because this node decides alone and its log is a copy.
    pub(in crate::protocol) fn awaited_members<'a>(
        &'a self,
        run: &'a Run,
        deciding: &'a Deciding,
    ) -> impl Iterator<Item = NodeId> + 'a {
        let waits = |_: &&Recall| {
            run.config.log == LogSource::Copy
                && !run.config.is_alone
                && deciding.chain.decides_alone(&run.me)
        };
        self.recall.as_ref().filter(waits).into_iter().flat_map(move |recall| {
            let state = deciding.state();
            let (active, excluded) = (state.active(&run.rules.manifest), state.excluded());
            let may_be_ahead = move |(origin, id): &(Origin, &NodeId)| {
                (active.contains(origin) || state.voters().is_candidate(*origin))
                    && !excluded.contains_key(origin)
                    && **id != run.me
                    && !recall.level.contains(id)
            };
            state.roster().ids().filter(may_be_ahead).map(|(_, id)| *id)
        })
    }

    /// When this node stops waiting for its neighbors.
    fn recall_ends(&self) -> Option<Time> {
        Some(self.recall.as_ref()?.since? + WAIT)
    }

    /// When time alone changes what this node may sign.
    pub(in crate::protocol) fn recall_due(&self, run: &Run) -> Option<Time> {
        let recall = self.recall.as_ref().filter(|recall| !recall.is_cleared);
        let cleared = recall.and_then(|recall| Some(recall.answered_at? + run.config.quarantine));
        cleared.into_iter().chain(self.recall_ends()).min()
    }

    /// Restarts the time limit, because certified history came. This node is still behind, so it cannot know yet what
    /// neighbors hold of later heights. Only certificates restart the limit. Otherwise, a neighbor that claims to be
    /// ahead and sends nothing could prolong the wait forever.
    pub(in crate::protocol) fn go_on_recalling(&mut self) {
        if let Some(recall) = &mut self.recall {
            recall.since = None;
        }
    }

    /// Whether this node was started again, and still asks its neighbors what they hold of it.
    pub fn is_recalling(&self) -> bool {
        self.recall.is_some()
    }
}

/// Whether a neighbor holds more of this node's records of a height than this node.
fn holds_more(deciding: &Deciding, me: Option<Origin>, link: &Link, height: u64) -> bool {
    let (Some(me), Some(ledger)) = (me, deciding.ledger(height)) else { return false };
    link.known_len(height, me) > ledger.len_of(me)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock::PoissonClock;
    use crate::base::keys::Keys;
    use crate::protocol::deciding::tests::run_of_four;

    /// The neighbor claims to be far ahead and sends nothing, while the others certify one height per second.
    #[test]
    fn a_neighbor_that_never_answers_keeps_no_member_from_signing_for_ever() {
        let run = run_of_four(0, 400);
        let (mut deciding, mut neighbors) = (Deciding::new(&run.rules), Neighbors::default());
        neighbors.distrust_log();
        for (node, certified, answered) in [(1, 0, true), (2, u64::MAX, false)] {
            let link = Link::greeted(PoissonClock::new(&[1; 32], 0), certified, answered);
            neighbors.all.insert(Keys::simulated(node).id(), link);
        }
        for second in 0..30 {
            neighbors.recall(&run, &deciding, Time::from_millis(1000 * second));
            assert_eq!(neighbors.is_recalling(), second < 15, "at {second} s");
            deciding = Deciding::after(&run, second + 1);
        }
        neighbors.distrust_log();
        for second in 30..90 {
            // As long as certified history comes, this node is still behind.
            neighbors.go_on_recalling();
            neighbors.recall(&run, &deciding, Time::from_millis(1000 * second));
            assert!(neighbors.is_recalling());
        }
    }
}
