//! The [signed result](crate::consensus::result) of a run: finished nodes collect its signatures, and a
//! node that is behind skips to it.

use super::config::CatchUp;
use super::message::Frame;
use super::node::Protocol;
use super::output::{Offence, Output};
use super::result_offers::Offer;
use crate::base::codec::{FRAME_LEN_MAX, encoded_len};
use crate::base::id::{Height, NodeId, Origin};
use crate::base::time::Time;
use crate::consensus::block::ModelDigest;
use crate::consensus::header::{Header, KnownVoters};
use crate::consensus::result::SignedResult;

impl Protocol {
    /// Whether the model that the caller was asked to fetch is the run's result.
    pub fn is_fetching_result(&self) -> bool {
        self.results.source.is_some()
    }

    /// Sends the result again to a neighbor that has spoken, if it may have been dropped.
    pub(super) fn resend_result(&mut self, to: NodeId, out: &mut Vec<Output>) {
        if self.results.unsent.remove(&to) {
            self.send_result(to, out);
        }
    }

    /// Signs the digest of this node's final model, if it votes, and tells its neighbors.
    pub(super) fn tell_result(&mut self, model: ModelDigest, out: &mut Vec<Output>) {
        if !self.is_finished() || !self.manifest().signs_result() {
            return;
        }
        let mut result =
            SignedResult { certified: self.certified(), model, signatures: Vec::new() };
        let voters = self.state().voters().voting();
        if let Some(me) = self.deciding.origin(&self.run.me).filter(|me| voters.contains(me)) {
            let digest = result.signed_digest(&self.run.rules.genesis_id);
            result.signatures.push((me.0, self.run.keys.sign(&digest)));
        }
        self.results.own = Some(result);
        self.spread_result(out);
    }

    /// Whether this node still collects signatures of its result, or has not been told that yet.
    pub(super) fn lacks_signatures(&self) -> bool {
        let held = self.results.own.as_ref().map_or(0, |result| result.signatures.len());
        let faulty = self.manifest().faulty_of(self.state().voters().voting().len());
        self.manifest().signs_result() && held <= faulty
    }

    fn spread_result(&mut self, out: &mut Vec<Output>) {
        for peer in Vec::from_iter(self.neighbors.greeted().map(|(peer, _)| *peer)) {
            self.send_result(peer, out);
        }
    }

    /// Sends this node's result, if it has one, with the headers that the neighbor needs to check it.
    pub(super) fn send_result(&mut self, to: NodeId, out: &mut Vec<Output>) {
        let Some(result) = self.results.own.clone() else { return };
        let theirs = self.neighbors.greeted().find(|(peer, _)| **peer == to).map_or(0, |it| it.1);
        let mut handovers = Vec::new();
        if !self.lacks_signatures() {
            handovers = self.deciding.sync.handovers(Height(result.certified));
            handovers.retain(|header| header.height >= theirs);
        }
        let frame = Frame::Result { result, handovers };
        if encoded_len(&frame) <= FRAME_LEN_MAX / 2 {
            self.neighbors.send_frame(to, &frame, out);
        }
    }

    /// Takes a neighbor's result.
    pub(super) fn on_result(
        &mut self,
        from: NodeId,
        result: SignedResult,
        handovers: Vec<Header>,
        now: Time,
        out: &mut Vec<Output>,
    ) {
        let taken = if !self.manifest().signs_result() {
            Err(Offence::Undecodable("the voters of this run sign no result".into()))
        } else if self.is_finished() {
            self.add_signatures(from, result, out)
        } else {
            self.note_offer(from, &result, handovers, now)
        };
        if let Err(offence) = taken {
            self.offend(from, offence, out);
        }
    }

    fn add_signatures(
        &mut self,
        from: NodeId,
        theirs: SignedResult,
        out: &mut Vec<Output>,
    ) -> Result<(), Offence> {
        let is_same =
            |own: &SignedResult| (own.certified, own.model) == (theirs.certified, theirs.model);
        let Some(mut own) = self.results.own.clone().filter(is_same) else { return Ok(()) };
        let rules = &self.run.rules;
        let state = self.deciding.chain.state();
        let digest = own.signed_digest(&rules.genesis_id);
        let voters = state.voters().voting();
        let needed = rules.manifest.faulty_of(voters.len()) + 1;
        let before = own.signatures.len();
        for &(voter, signature) in theirs.signatures.iter().take(needed) {
            if own.signatures.len() >= needed || own.names(voter) {
                continue;
            }
            self.deciding.stats.signatures += 1;
            let id = state.roster().id(Origin(voter));
            let is_voter = voters.contains(&Origin(voter));
            if !(is_voter && id.is_some_and(|id| rules.scheme.verify(id, &digest, &signature))) {
                return Err(Offence::InvalidStatement("a signature of the run's result".into()));
            }
            own.signatures.push((voter, signature));
        }
        let held = own.signatures.len();
        self.results.own = Some(own);
        if held > before {
            self.spread_result(out);
        } else if held > theirs.signatures.len() {
            self.send_result(from, out);
        }
        Ok(())
    }

    fn note_offer(
        &mut self,
        from: NodeId,
        result: &SignedResult,
        handovers: Vec<Header>,
        now: Time,
    ) -> Result<(), Offence> {
        if !self.is_started() || !self.is_result_shorter(result) {
            return Ok(());
        }
        let rules = &self.run.rules;
        let own_height = Height(self.certified());
        let mut voters = KnownVoters::new(own_height, self.state().voting());
        let mut followed = self.deciding.sync.handovers(own_height);
        for header in handovers {
            if !(voters.height().0..result.certified).contains(&header.height) {
                continue;
            }
            self.deciding.stats.signatures += header.finals.len() as u64;
            let checked =
                voters.follow(&header, &rules.genesis_id, rules.manifest.faulty, rules.scheme);
            checked.map_err(|error| Offence::FalseHistory(error.to_string()))?;
            followed.push(header);
        }
        self.deciding.stats.signatures += result.signatures.len() as u64;
        if voters.have_signed(result, &rules.genesis_id, rules.manifest.faulty, rules.scheme) {
            let certified = Height(result.certified);
            let offer = Offer { certified, model: result.model, handovers: followed };
            self.results.offers.insert(from, offer);
            self.results.due.get_or_insert(now + self.run.config.patience);
        }
        Ok(())
    }

    /// Whether the final model has fewer bytes than the history that this node lacks, and may replace it.
    fn is_result_shorter(&self, result: &SignedResult) -> bool {
        let heights = result.certified.saturating_sub(self.certified());
        let history_len = heights.saturating_mul(self.run.rules.shape.height_bytes);
        self.run.config.catch_up != CatchUp::History && 4 * self.run.config.parameters < history_len
    }

    /// Asks the caller to fetch the result, once that is due. It replaces any other download.
    pub(super) fn skip_to_result(&mut self, now: Time, out: &mut Vec<Output>) {
        if self.is_finished() {
            self.results.offers.clear();
        }
        if self.results.deadline().is_some_and(|due| due <= now)
            && let Some((from, Offer { certified, model, handovers })) =
                self.results.offers.pop_first()
        {
            self.results.source = Some(from);
            self.deciding.sync.begin_fetching();
            out.push(Output::Skip { from, certified, model, handovers });
        }
    }
}
