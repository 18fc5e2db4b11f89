//! How a height ends: it is complete here, the voters decide, and all parts go on with the next one.

use std::sync::Arc;

use super::deciding::Situation;
use super::message::Response;
use super::method::Notice;
use super::node::Protocol;
use super::output::{Entry, Event, Offence, Output};
use super::run_state::step::NextState;
use super::stored::StoredHeight;
use crate::base::id::NodeId;
use crate::base::time::Time;
use crate::consensus::block::{CertifiedBlock, Proposal};

impl Protocol {
    /// Goes on with the decision on the lowest open height, and with everything that follows from it.
    pub(super) fn agree(&mut self, now: Time, out: &mut Vec<Output>) {
        self.complete_heights(now, out);
        while !self.is_resting()
            && (self.cast_votes(now, out) | self.certify(now, out) | self.take_backlog(now, out))
        {
            self.complete_heights(now, out);
        }
    }

    fn cast_votes(&mut self, now: Time, out: &mut Vec<Output>) -> bool {
        let situation = self.situation();
        let has_voted = self.deciding.cast_votes(&self.run, situation, now, out);
        if has_voted {
            self.neighbors.note_spoken();
        }
        has_voted
    }

    /// What the other parts say to the decision under way.
    pub(super) fn situation(&self) -> Situation {
        let height = self.certified();
        Situation {
            is_recalling: self.neighbors.is_recalling_of(&self.run, &self.deciding, height),
            closed: self.training.round().0,
            skew_s: self.activity().skew_s,
            round_trip_s: self.neighbors.round_trip_s(),
        }
    }

    /// Ends this node's part in heights that are complete as far as it can tell.
    fn complete_heights(&mut self, now: Time, out: &mut Vec<Output>) {
        // If a node that decides alone wants to leave, no other node could end the height. Heights without an heir would only spin.
        let ends_early = self.deciding.requests.is_leaving()
            && self.deciding.chain.decides_alone(&self.run.me)
            && self.can_leave()
            && (!self.run.rules.shape.has_blobs || self.deciding.has_heir(&self.run.me));
        let lowest = self.certified();
        for height in self.deciding.chain.open() {
            let is_complete = match ends_early {
                true => height == lowest && !self.deciding.is_complete(height),
                // Records that cannot be signed yet would be lost.
                false if self.neighbors.is_recalling_of(&self.run, &self.deciding, height) => false,
                false => {
                    let (method, node) = self.method();
                    method.is_complete(node, height, now)
                }
            };
            if is_complete {
                self.tell(Notice::Complete(height), now, out);
                self.sign(height, true, out);
                if let Some(mut open) = self.deciding.intake(&self.run, height) {
                    open.set_complete(now);
                }
            }
        }
    }

    /// Signs this node's records of a height that are not signed yet. Unless `all` is set, records wait until the node
    /// has left their round or has nothing to measure.
    pub(super) fn sign(&mut self, height: u64, all: bool, out: &mut Vec<Output>) {
        if self.neighbors.is_recalling_of(&self.run, &self.deciding, height) {
            return;
        }
        let (method, node) = self.method();
        let signed = method.sign(node, height, all);
        let Some((origin, segment)) = signed else { return };
        out.push(Output::Record(Entry::Own { height, segment: segment.clone() }));
        if let Some(mut open) = self.deciding.intake(&self.run, height) {
            open.set_own(origin, segment);
        }
    }

    /// Certifies the lowest open height, once it is decided, its records are here, and the method is prepared. Returns whether it did.
    pub(super) fn certify(&mut self, now: Time, out: &mut Vec<Output>) -> bool {
        let Some(blobs) = self.deciding.decided(&self.run.rules) else { return false };
        let is_judged = self.certified_verdict.is_some();
        let (method, node) = self.method();
        let is_prepared = is_judged || method.is_prepared(node, &blobs, out);
        if is_prepared {
            self.commit(now, out);
        }
        is_prepared
    }

    /// Makes the lowest open height certified. It must be decided.
    ///
    /// Each step needs the one before: the ledger keeps exactly the records of the block, so the method's rounds end with their final
    /// updates. The run's next state follows from both. Only then can older heights be forgotten.
    pub(super) fn commit(&mut self, now: Time, out: &mut Vec<Output>) {
        let block = self.deciding.settle(now);
        self.tell(Notice::Decided(&block), now, out);
        let NextState { state, exclusions, verdict } = self.next_state(&block);
        self.deciding.advance(&self.run, &block, state, verdict, out);
        self.tell(Notice::Committed(&exclusions), now, out);
        self.note_finished(now, out);
    }

    /// Notes the end of the run, once all heights are certified or a snapshot has them.
    pub(super) fn note_finished(&mut self, now: Time, out: &mut Vec<Output>) {
        if self.is_finished() && self.times.finished_at.is_none() {
            self.times.finished_at = Some(now);
            // Neighbors are to hear of it before their own clocks fire.
            self.neighbors.hurry_all(now);
            out.push(Output::Event(Event::Finished { digest: self.digest() }));
        }
    }

    /// The state after the settled block. The nodes of one process derive it once.
    fn next_state(&mut self, block: &Proposal) -> NextState {
        let (height, certified) = (self.certified(), self.certified_verdict.take());
        let cache = self.run.cache.as_ref().zip(self.deciding.certified_key(height));
        if let Some(known) = cache.and_then(|(cache, key)| cache.lock().next_state(height, &key)) {
            return known;
        }
        let conclusion = certified.unwrap_or_else(|| self.training.0.conclude(self.node()));
        let state = Arc::new(self.state().next(&self.run.rules, block, &conclusion));
        let verdict = self.manifest().stores_verdicts().then_some(conclusion.update);
        let next = NextState {
            state,
            exclusions: conclusion.exclusions,
            verdict: verdict.unwrap_or_default().into(),
        };
        if let Some((cache, key)) = cache {
            cache.lock().remember_state(height, key, next.clone());
        }
        next
    }

    /// Takes the decision on the lowest open height from history, and its verdict if the `following` block certifies that. Returns
    /// `false` for any other height.
    ///
    /// # Errors
    /// The voters have not signed the block, or the verdict.
    pub(super) fn adopt(
        &mut self,
        height: &StoredHeight,
        following: Option<&CertifiedBlock>,
    ) -> Result<bool, Offence> {
        let rules = &self.run.rules;
        if !self.deciding.adopt(rules, &height.block)? {
            return Ok(false);
        }
        let takes_verdict = rules.manifest.stores_verdicts() && !self.run.config.rejudges;
        if let Some(following) = following.filter(|_| takes_verdict) {
            let verdict = self.deciding.check_verdict(rules, &height.verdict, following)?;
            self.certified_verdict = Some(verdict);
        }
        Ok(true)
    }

    /// Adopts the heights of a neighbor's history, as far as their blobs are here. Returns whether it certified any.
    fn take_backlog(&mut self, now: Time, out: &mut Vec<Output>) -> bool {
        let before = self.certified();
        while !self.deciding.awaits_blobs()
            && let Some((from, height)) = self.backlog.pop_front()
        {
            let following = self.backlog.front().map(|(_, next)| next.block.clone());
            match self.adopt(&height, following.as_ref()) {
                Ok(true) if self.deciding.decided(&self.run.rules).is_some() => {
                    self.neighbors.go_on_recalling();
                    self.certify(now, out);
                }
                Ok(_) => {}
                Err(offence) => {
                    self.backlog.clear();
                    self.offend(from, offence, out);
                }
            }
        }
        self.certified() > before
    }

    /// Takes a neighbor's answer to a request.
    pub(super) fn on_response(
        &mut self,
        from: NodeId,
        response: Option<Response>,
        now: Time,
        out: &mut Vec<Output>,
    ) {
        self.neighbors.note_response(&from);
        match response {
            Some(Response::Founders(Some(founding))) => {
                self.deciding.adopt_founders(&mut self.run, founding, out);
            }
            Some(history @ (Response::History(_) | Response::JudgedHistory(_))) => {
                self.backlog = history.into_heights().into_iter().map(|own| (from, own)).collect();
                self.take_backlog(now, out);
                self.deciding.ask_to_join(&self.run);
            }
            Some(Response::HistoryFrom(first)) => self.neighbors.note_history_from(&from, first),
            Some(Response::Headers(headers)) => {
                if self.deciding.sync.is_fetching() || !self.is_started() {
                    return;
                }
                let lacks = self.neighbors.lacks(&from, self.certified());
                let (followed, checked) = self.deciding.sync.follow(
                    &self.run,
                    &self.deciding.chain,
                    from,
                    headers,
                    lacks,
                    out,
                );
                if let Err(offence) = checked {
                    self.offend(from, offence, out);
                }
                self.neighbors.go_on_following(from, &followed, now, out);
            }
            Some(
                Response::Founders(None)
                | Response::Manifest(_)
                | Response::Checkpoint { .. }
                | Response::Nothing
                | Response::Twin
                | Response::Private
                | Response::Addresses(_)
                | Response::Refused(_)
                | Response::Present(_)
                | Response::Upgrade(_)
                | Response::Mismatch(_)
                | Response::Gathering { .. },
            )
            | None => {}
        }
    }
}
