//! How a node restores its state from its log.

use super::method::Notice;
use super::node::Protocol;
use super::output::{Entry, Offence, Output};
use super::stored::StoredHeight;
use crate::base::id::Height;
use crate::base::time::Time;
use crate::consensus::blob::{Blob, BlobId};
use crate::consensus::block::{CertifiedBlock, ChainDigest};

impl Protocol {
    /// Tells the protocol that this node may have signed something that its log does not hold, because its key is older
    /// than its log. [`Protocol::restore`] implies this.
    pub fn distrust_log(&mut self) {
        self.neighbors.distrust_log();
    }

    /// Restores an entry of the log on disk. All entries must come in order, before the first event.
    ///
    /// `following` is the next block in the log. It certifies the verdict of this one; without it, the node judges the height again.
    /// `load` reads a blob that was [stored](Output::Store). Changes of the model come out as [`Output::Apply`]. There are no other
    /// outputs.
    ///
    /// # Errors
    /// The entry is malformed, its signatures are not valid, or it does not follow from the entries before.
    pub fn restore(
        &mut self,
        entry: Entry,
        following: Option<&CertifiedBlock>,
        load: &dyn Fn(&BlobId) -> Option<Blob>,
        out: &mut Vec<Output>,
    ) -> Result<(), Offence> {
        let mut effects = Vec::new();
        self.distrust_log();
        match entry {
            Entry::Founded(founding) => {
                if !self.deciding.adopt_founders(&mut self.run, founding, &mut effects) {
                    let problem = "the run's key did not sign its founders".into();
                    return Err(Offence::InvalidStatement(problem));
                }
            }
            Entry::Certified(block) => {
                self.restore_height(&block.into(), following, load, &mut effects)?
            }
            Entry::Judged(height) => self.restore_height(&height, following, load, &mut effects)?,
            Entry::Decided(stored, decision) => {
                let height = stored.block.height;
                self.restore_height(&stored, following, load, &mut effects)?;
                if self.state().last_decision() != Some(&decision) {
                    return Err(Offence::FalseHistory(format!(
                        "the decision on height {height} does not follow from its records"
                    )));
                }
            }
            Entry::Point { .. } => {}
            Entry::Snapshot(snapshot, handovers) => {
                self.deciding.build_on(&mut self.run.rules, *snapshot, handovers)?;
                self.tell(Notice::Snapshot, Time::ZERO, &mut effects);
            }
            Entry::Own { height, segment } => {
                let open = self.deciding.intake(&self.run, height);
                if open.is_some_and(|mut open| open.restore_own(&segment)) {
                    self.tell(Notice::Recovered(height, &segment), Time::ZERO, &mut effects);
                }
            }
            Entry::Backed { height, proposal, segments, evidence } => {
                if let Some(mut open) = self.deciding.intake(&self.run, height) {
                    open.restore_backed(proposal, segments, evidence)?;
                }
            }
            Entry::Broadcast { height, ballot } => {
                if let Some(mut open) = self.deciding.intake(&self.run, height) {
                    open.restore_said(ballot);
                }
            }
            Entry::Heard { height, ballots } => {
                if let Some(mut open) = self.deciding.intake(&self.run, height) {
                    open.restore_heard(ballots);
                }
            }
        }
        self.load_blobs(load);
        out.extend(effects.into_iter().filter(|output| matches!(output, Output::Apply(_))));
        Ok(())
    }

    /// The signatures were checked when the height was written, and are again.
    fn restore_height(
        &mut self,
        stored: &StoredHeight,
        following: Option<&CertifiedBlock>,
        load: &dyn Fn(&BlobId) -> Option<Blob>,
        effects: &mut Vec<Output>,
    ) -> Result<(), Offence> {
        let (height, expected) = (stored.block.height, self.certified());
        let refused = |problem: String| Err(Offence::FalseHistory(problem));
        if !self.adopt(stored, following)? {
            return refused(format!("height {height} stands where {expected} should"));
        }
        self.load_blobs(load);
        if self.deciding.decided(&self.run.rules).is_none() {
            return refused(format!("records of height {height} are missing or damaged"));
        }
        self.commit(Time::ZERO, effects);
        let is_other = |output: &Output| matches!(output, Output::Record(Entry::Decided(own, _)) if own.verdict != stored.verdict);
        match effects.iter().any(is_other) {
            true => {
                refused(format!("the verdict on height {height} does not follow from its records"))
            }
            false => Ok(()),
        }
    }

    fn load_blobs(&mut self, load: &dyn Fn(&BlobId) -> Option<Blob>) {
        let lacking = self.deciding.lacking_blobs(&self.run.rules);
        lacking.iter().filter_map(load).for_each(|blob| self.deciding.blobs.insert(blob));
    }

    /// Tells the protocol that the caller already has a model, such as a checkpoint. It is the model after `height`
    /// certified heights of the history with this chain.
    ///
    /// Until these heights are certified here, changes of their rounds are not reported. Then
    /// [`awaited_fits`](super::Training::awaited_fits) says whether the chains are the same. If they differ, the model is of
    /// no use, and another protocol value must derive it.
    ///
    /// # Panics
    /// If something was certified before.
    pub fn await_model(&mut self, height: Height, chain: ChainDigest) {
        assert_eq!(self.certified(), 0, "a model is awaited from the start");
        self.tell(Notice::Checkpoint(height, chain), Time::ZERO, &mut Vec::new());
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::base::id::{Origin, Round};
    use crate::base::keys::Keys;
    use crate::consensus::block::Proposal;
    use crate::consensus::ledger::{Ledger, Segment};
    use crate::protocol::deciding::UNSIGNED;
    use crate::protocol::{Config, Input};
    use crate::run::manifest::{Founders, Manifest};
    use crate::sparse::job::Trained;
    use crate::sparse::settings::Sparse;
    use crate::subspace::projected_gradient::Gradient;

    /// A node of a run with four members, 0 to 3; its number is that of its keys.
    fn node(number: u64) -> Protocol {
        let manifest = Manifest {
            rounds: 8,
            rounds_per_height: 2,
            founders: Founders::Members((0..4).map(|i| Keys::simulated(i).id()).collect()),
            ..Manifest::template()
        };
        Protocol::new(manifest, Keys::simulated(number), Config::default()).unwrap()
    }

    /// Wakes a node without neighbors whenever it asks for it, until it asks no more.
    fn wake_as_asked(protocol: &mut Protocol) {
        let mut now = Time::ZERO;
        let mut outputs = Vec::new();
        protocol.handle(Input::Wake, now, &mut outputs);
        while let Some(due) = protocol.deadline() {
            assert!(due > now, "asked at {now:?} to be woken at {due:?}");
            now = due;
            protocol.handle(Input::Wake, now, &mut outputs);
        }
        assert!(protocol.training().round() >= Round(2), "the first height was not closed");
        assert_eq!(protocol.certified(), 0);
    }

    /// Its patience ends like that of a member, but it has nothing to sign.
    #[test]
    fn a_joiner_does_not_ask_to_be_woken_in_the_past() {
        wake_as_asked(&mut node(4));
    }

    #[test]
    fn a_silent_peer_gets_few_hellos() {
        let (mut protocol, mut out) = (node(0), Vec::new());
        protocol.handle(Input::Connected(Keys::simulated(9).id()), Time::ZERO, &mut out);
        while let Some(due) = protocol.deadline().filter(|due| *due < Time::from_millis(60_000)) {
            protocol.handle(Input::Wake, due, &mut out);
        }
        let hellos = out.iter().filter(|output| matches!(output, Output::Send { .. })).count();
        assert!((8..20).contains(&hellos), "{hellos}");
    }

    /// Its script has crashed, and it has signed that it has no record.
    #[test]
    fn a_lone_node_that_has_signed_an_empty_round_trains_soon_after_a_restart() {
        let founders = Founders::Members(vec![Keys::simulated(0).id()]);
        let manifest = Manifest { founders, ..Manifest::template() }.with_sparse(Sparse::new(
            vec![1000],
            100,
            false,
        ));
        let new =
            || Protocol::new(manifest.clone(), Keys::simulated(0), Config::default()).unwrap();
        let next_job = |protocol: &mut Protocol, out: &mut Vec<Output>| {
            let mut now = Time::ZERO;
            loop {
                protocol.handle(Input::Wake, now, out);
                if let Some(Output::Train(job)) =
                    out.iter().find(|own| matches!(own, Output::Train(_)))
                {
                    return (job.round, now);
                }
                now = protocol.deadline().expect("it waits for ever");
            }
        };
        let (mut before, mut after, mut log) = (new(), new(), Vec::new());
        let (round, now) = next_job(&mut before, &mut log);
        let empty = Trained {
            round,
            steps: 0,
            record: None,
            ratings: Default::default(),
            is_harmed: false,
            own_loop: None,
        };
        before.handle(Input::Trained(empty), now, &mut log);
        for output in log {
            if let Output::Record(entry) = output {
                after.restore(entry, None, &|_| None, &mut Vec::new()).unwrap();
            }
        }
        let (next, now) = next_job(&mut after, &mut Vec::new());
        assert!(next > round && now < Time::from_millis(30_000), "{next:?} at {now:?}");
    }

    /// The counts of the segment promise more bytes than there are.
    #[test]
    fn a_segment_that_was_voted_for_and_is_malformed_is_refused() {
        let mut protocol = node(0);
        let (counts, bytes, signature) = (vec![40, 7], vec![1; 16], UNSIGNED);
        let segment =
            Segment { counts, bytes, closed: false, tag: Gradient::Probe.into(), signature };
        let mut ledger = Ledger::new(4);
        ledger.set_certified(Origin(1), Some(segment));
        let proposal = Arc::new(Proposal::new(&ledger, Vec::new(), 0));
        let segments = vec![(Origin(1), Arc::clone(ledger.held(Origin(1)).unwrap()))];
        let entry = Entry::Backed { height: 0, proposal, segments, evidence: Vec::new() };
        assert!(protocol.restore(entry, None, &|_| None, &mut Vec::new()).is_err());
        wake_as_asked(&mut protocol);
    }

    /// The second of two own segments may contradict the first one.
    #[test]
    fn a_log_that_signs_anew_is_read_as_far_as_it_grows() {
        let mut protocol = node(0);
        let (rules, keys) = (protocol.rules().clone(), Keys::simulated(0));
        let own = |bytes: Vec<u8>| {
            let (context, counts) = (rules.context(0), vec![bytes.len() as u16]);
            let segment =
                Segment::sign(&context, &keys, Gradient::Probe.into(), counts, bytes, false);
            Entry::Own { height: 0, segment }
        };
        for bytes in [vec![1, 2], vec![1, 2, 3], vec![1, 2], vec![4, 2, 3, 5]] {
            protocol.restore(own(bytes), None, &|_| None, &mut Vec::new()).unwrap();
        }
        let held = protocol.deciding.ledger(0).unwrap().segment(Origin(0)).unwrap();
        assert_eq!(held.bytes, [1, 2, 3]);
    }
}
