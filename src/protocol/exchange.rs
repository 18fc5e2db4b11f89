//! Frames of neighbors: each part takes what concerns it, and the neighbor gets an answer.

use super::deciding::{Statement, Taken};
use super::in_process::Passed;
use super::message::{Exchange, Frame, Stage, Start};
use super::method::Notice;
use super::node::Protocol;
use super::output::{Entry, Event, Offence, Output};
use crate::base::id::{Height, NodeId, Origin};
use crate::base::time::Time;
use crate::consensus::block::Control;
use crate::consensus::ledger::{InsertError, Inserted};
use crate::run::manifest::Manifest;

impl Protocol {
    /// Takes a neighbor's frame.
    pub(super) fn on_frame(
        &mut self,
        from: NodeId,
        bytes: &[u8],
        now: Time,
        out: &mut Vec<Output>,
    ) {
        self.neighbors.count_received(bytes.len());
        let Some(is_greeted) = self.neighbors.is_greeted(&from) else { return };
        match Frame::decode(bytes) {
            Err(error) => self.offend(from, Offence::Undecodable(error.to_string()), out),
            Ok(Frame::Hello { manifest, start, answer }) => {
                self.on_hello(from, manifest, start, answer, out);
            }
            // The neighbor's hello was lost or is on its way. When the edge's clock fires, this node asks for it again.
            Ok(_) if !is_greeted => {}
            Ok(Frame::Start { present, founding }) => {
                match self.state().founding().cloned().filter(|_| self.is_started()) {
                    // The neighbor still waits for the founders.
                    known @ Some(_) if founding.is_none() => {
                        let frame = Frame::Start { present: Vec::new(), founding: known };
                        self.neighbors.send_frame(from, &frame, out);
                    }
                    _ if !self.deciding.on_start(&mut self.run, present, founding, now, out) => {
                        let offence = Offence::InvalidStatement("presence or founders".into());
                        self.offend(from, offence, out);
                    }
                    _ => {}
                }
            }
            Ok(Frame::Transfer(_)) if !self.run.rules.shape.has_blobs => {
                self.offend(from, Offence::Undecodable("this run has no blobs".into()), out);
            }
            Ok(Frame::Transfer(transfer)) => {
                match self.blobs.on_transfer(&self.deciding, from, transfer, now, out) {
                    Ok(Some(blob)) => self.keep_blob(blob, out),
                    Ok(None) => {}
                    Err(offence) => self.offend(from, offence, out),
                }
            }
            Ok(Frame::Direct { .. }) if self.run.rules.shape.direct_neighbors_max == 0 => {
                self.offend(from, Offence::Undecodable("this run gossips all news".into()), out);
            }
            Ok(Frame::Direct { height }) => {
                self.blobs.note_direct(&self.deciding, from, height, out);
                self.neighbors.note_direct(&self.run, &self.deciding, from, height, out);
            }
            Ok(Frame::Result { result, handovers }) => {
                self.on_result(from, result, handovers, now, out);
            }
            Ok(Frame::Exchange(mut exchange)) => {
                let segments = std::mem::take(&mut exchange.segments);
                let segments = segments.into_iter().map(Statement::Delta);
                self.on_exchange(from, exchange, segments, false, now, out);
            }
        }
    }

    /// Takes a neighbor's frame that was handed over as a value.
    pub(super) fn on_passed(
        &mut self,
        from: NodeId,
        frame: Passed,
        now: Time,
        out: &mut Vec<Output>,
    ) {
        self.neighbors.count_received(frame.encoded_len());
        if self.neighbors.is_greeted(&from) == Some(true) {
            let (exchange, segments) = frame.into_parts();
            let segments = segments.into_iter().map(Statement::SegmentRef);
            self.on_exchange(from, exchange, segments, true, now, out);
        }
    }

    fn on_hello(
        &mut self,
        from: NodeId,
        mut manifest: Box<Manifest>,
        start: Option<Start>,
        answer: bool,
        out: &mut Vec<Output>,
    ) {
        // No message has these.
        manifest.subspace.overrides.clone_from(&self.run.rules.manifest.subspace.overrides);
        let is_same_start = start.is_none_or(|start| {
            !self.is_started() || start.genesis_id == self.run.rules.genesis_id
        });
        if *manifest != self.run.rules.manifest || !is_same_start {
            self.neighbors.dismiss(&from);
            self.blobs.disconnect(&from);
            out.push(Output::Refused { peer: from, manifest, start });
            return;
        }
        self.neighbors.greet(from);
        if answer {
            self.neighbors.send_hello(&self.run, self.start(), from, false, out);
        }
        self.blobs.connect(&self.deciding, from, out);
        self.send_result(from, out);
    }

    fn on_exchange(
        &mut self,
        from: NodeId,
        exchange: Exchange,
        segments: impl Iterator<Item = Statement>,
        are_checked: bool,
        now: Time,
        out: &mut Vec<Output>,
    ) {
        let stage = exchange.stage;
        if !self.is_started() {
            return self.neighbors.hear_early(from, stage, now, out);
        }
        let is_first = !self.neighbors.has_exchanged(&from);
        self.neighbors.hear(&self.deciding, from, &exchange, now, out);
        self.resend_result(from, out);
        if let Err(offence) = self.take_statements(from, exchange, segments, are_checked, now, out)
        {
            self.offend(from, offence, out);
        }
        self.tell(Notice::Records, now, out);
        self.agree(now, out);
        match stage {
            Stage::Open => self.send_exchange(from, Stage::Answer, now, out),
            Stage::Answer => {
                self.neighbors.answered(from, now, is_first);
                self.send_exchange(from, Stage::Close, now, out);
            }
            Stage::Close => return,
        }
        let is_nearly_certified = self.deciding.is_decided(self.certified())
            && (self.blobs.is_moving(now) || self.deciding.decided(&self.run.rules).is_some());
        if !self.is_resting() && !is_nearly_certified {
            self.neighbors.ask_history(&self.run, &self.deciding, from, now, out);
        }
        if stage == Stage::Answer && self.neighbors.opens_again(&from) {
            self.open_exchange(from, now, out);
        }
    }

    pub(super) fn open_exchange(&mut self, peer: NodeId, now: Time, out: &mut Vec<Output>) {
        self.neighbors.open(&self.deciding, peer, now);
        self.send_exchange(peer, Stage::Open, now, out);
    }

    /// Signs this node's new records, and sends a frame of an exchange.
    pub(super) fn send_exchange(
        &mut self,
        peer: NodeId,
        stage: Stage,
        now: Time,
        out: &mut Vec<Output>,
    ) {
        for height in self.deciding.chain.open() {
            self.sign(height, false, out);
        }
        self.neighbors.send_exchange(&self.run, &self.deciding, peer, stage, now, out);
    }

    /// Takes all signed statements of a frame.
    fn take_statements(
        &mut self,
        from: NodeId,
        exchange: Exchange,
        segments: impl Iterator<Item = Statement>,
        are_checked: bool,
        now: Time,
        out: &mut Vec<Output>,
    ) -> Result<(), Offence> {
        let invalid = |what: String| Offence::InvalidStatement(what);
        let me = self.deciding.origin(&self.run.me);
        for statement in segments {
            let taken = self.take_segment(from, statement, me, now, out);
            taken.map_err(|error| invalid(error.to_string()))?;
        }
        for evidence in exchange.evidence {
            let (height, origin) = (evidence.height, Origin(evidence.origin));
            let Some(mut open) = self.deciding.intake(&self.run, height) else { continue };
            let is_new =
                open.take_evidence(evidence).map_err(|error| invalid(error.to_string()))?;
            self.neighbors.note_evidence(from, height, origin);
            if is_new {
                self.on_equivocation(height, origin, now, out);
            }
        }
        for (height, control) in exchange.controls {
            let key = control.key();
            if matches!(&control, Control::Join { id, invitation: None, .. } if *id != from)
                && !self.neighbors.passes_on(from, height, key)
            {
                continue;
            }
            if self
                .deciding
                .intake(&self.run, height)
                .is_some_and(|mut open| !open.take_control(control))
            {
                return Err(invalid("control record".into()));
            }
            // Only requests that are held here, because any node can invent requests to join.
            if self.deciding.height(height).is_some_and(|held| held.controls.contains_key(&key)) {
                self.neighbors.note_control(from, height, key);
            }
        }
        if self.neighbors.differs(&from) {
            return Ok(());
        }
        for ballots in exchange.ballots {
            let (height, neighbors) = (ballots.height, &mut self.neighbors);
            let heard = |ballot| neighbors.note_ballot(from, height, &ballot);
            let Some(mut open) = self.deciding.intake(&self.run, height) else { continue };
            if !open.take_ballots(ballots, are_checked, heard) {
                return Err(invalid("a voter's word".into()));
            }
        }
        for (height, proposal) in exchange.proposals {
            let open = self.deciding.intake(&self.run, height);
            if let Some(place) = open.and_then(|mut open| open.take_proposal(proposal)) {
                self.neighbors.note_proposal(from, height, place);
            }
        }
        Ok(())
    }

    fn take_segment(
        &mut self,
        from: NodeId,
        statement: Statement,
        me: Option<Origin>,
        now: Time,
        out: &mut Vec<Output>,
    ) -> Result<(), InsertError> {
        let (height, origin) = statement.subject();
        let members = self.deciding.ledger(height).map_or(0, |ledger| ledger.roster_len());
        let Some(mut open) = self.deciding.intake(&self.run, height) else { return Ok(()) };
        if me == Some(origin) {
            match open.take_own(statement.into_delta())? {
                Inserted::Extended(_) => {
                    let segment =
                        self.deciding.ledger(height).and_then(|ledger| ledger.segment(origin));
                    let segment = segment.expect("just extended").clone();
                    self.tell(Notice::Recovered(height, &segment), now, out);
                    out.push(Output::Record(Entry::Own { height, segment }));
                }
                Inserted::NeedsWhole => self.neighbors.want_whole(from, height, origin),
                Inserted::Equivocation => self.on_equivocation(height, origin, now, out),
                Inserted::Duplicate(_) => {}
            }
            return Ok(());
        }
        let mut rounds = Vec::new();
        let taken = open.take_segment(statement, |round| rounds.push(round))?;
        self.tell(Notice::Extended { rounds: &rounds, members }, now, out);
        match taken {
            Taken::NeedsWhole => self.neighbors.want_whole(from, height, origin),
            Taken::Held { len, records, is_equivocation } => {
                if records > 0 && self.run.rules.shape.has_long_rounds {
                    self.neighbors.note_records();
                    self.neighbors.note_author(&self.run, &self.deciding, origin, now);
                }
                if self.deciding.origin(&from) == Some(origin) {
                    self.neighbors.note_own_segment(from, height);
                }
                self.neighbors.note_held(from, height, origin, members, len);
                if is_equivocation {
                    self.on_equivocation(height, origin, now, out);
                }
            }
        }
        Ok(())
    }

    /// Reports that a member contradicted itself. Its records of the height no longer count.
    fn on_equivocation(&mut self, height: u64, origin: Origin, now: Time, out: &mut Vec<Output>) {
        self.tell(Notice::Equivocation(height), now, out);
        let id = *self.state().roster().id(origin).expect("it was looked up before");
        let height = Height(height);
        out.push(Output::Event(Event::Equivocation { origin: id, height }));
    }
}
