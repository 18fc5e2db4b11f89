//! This node's own records, from the first measurement to the signature.

use super::audits::AuditPlan;
use super::records::OwnRecords;
use super::verdicts::AUDIT_LAG;
use super::worker::Job;
use super::{ProjectedTraining, drawing};
use crate::base::id::{NodeId, Origin};
use crate::base::keys::Signature;
use crate::base::time::Time;
use crate::consensus::ledger::Segment;
use crate::protocol::deciding::Deciding;
use crate::protocol::method::Context;
use crate::protocol::run::Run;
use crate::protocol::{Event, Output};
use crate::run::stopping;
use crate::spsa::keeping_up::Lateness;
use crate::spsa::lb8;
use crate::spsa::size::LinkTimes;
use crate::spsa::worker::Prober;
use crate::subspace::projected_gradient::Gradient;

/// This node's part in a height.
#[derive(Clone, Debug, Default)]
pub(super) struct OwnHeight {
    pub(super) records: Own,
    /// When all rounds of the height were closed here.
    pub(super) closed_at: Option<Time>,
    /// This node's own audits that are made at this height.
    pub(super) work: Option<AuditPlan>,
    pub(super) survey: Survey,
    /// This node has signed records that it does not remember. So it signs no more records.
    pub(super) is_lost: bool,
}

/// This node's own records of a height, signed or not.
#[derive(Clone, Debug, Default)]
pub(super) struct Own {
    pub(super) gradient: Gradient,
    pub(super) counts: Vec<u16>,
    pub(super) bytes: Vec<u8>,
    signed_len: usize,
    signed_rounds: usize,
    closed: bool,
}

impl Own {
    /// Whether it has measured anything, besides its report.
    fn has_probes(&self, run: &Run) -> bool {
        let rounds = self.counts.iter().take(run.rules.shape.limits.rounds);
        let len: usize = rounds.map(|count| usize::from(*count)).sum();
        self.bytes.iter().take(len).any(|byte| *byte != lb8::ABSTAIN)
    }

    /// These records as those of this node, for [`Deciding::records`].
    pub(super) fn as_own<'a>(&'a self, deciding: &Deciding, me: &NodeId) -> Option<OwnRecords<'a>> {
        let Own { counts, bytes, .. } = self;
        Some(OwnRecords { gradient: self.gradient, origin: deciding.origin(me)?, counts, bytes })
    }
}

/// What this node measures for its report.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Survey {
    /// Whether the distance was asked for at this height.
    pub(super) surveyed: bool,
    /// What the distance says of the learning rate.
    pub(super) outer_step: Option<u8>,
    /// The validation loss, once it was asked for. It is NaN while it is not known.
    pub(super) loss: Option<f32>,
    /// How long the run had lasted when the report was made.
    pub(super) elapsed_s: Option<f64>,
}

impl ProjectedTraining {
    /// Whether this node may add no more records to a height.
    pub(super) fn is_frozen(&self, deciding: &Deciding, height: u64) -> bool {
        deciding.is_complete(height) || self.is_lost(height)
    }

    /// Whether this node has signed records of a height that it does not remember.
    pub(super) fn is_lost(&self, height: u64) -> bool {
        self.own.get(&height).is_some_and(|own| own.is_lost)
    }

    /// Notes that this node has signed records of a height that it does not remember.
    pub(super) fn lose(&mut self, height: u64) {
        self.own.entry(height).or_default().is_lost = true;
    }

    /// Signs this node's records of a height that are not signed yet. Unless `all` is set, records wait until the node
    /// has left their round or has nothing to measure.
    pub(super) fn sign_own(
        &mut self,
        node @ Context { run, deciding, .. }: Context<'_>,
        height: u64,
        all: bool,
    ) -> Option<(Origin, Segment)> {
        let settings = deciding.settings(height)?;
        let origin = deciding.chain.origin_at(&run.me, settings)?;
        let (first, end) = (run.rules.first_round(height), run.rules.first_round(height + 1));
        let has_left = !self.worker.is_on || self.worker.round >= end;
        let closed = has_left && !self.is_measuring_before(run, end);
        let is_convicted = deciding.ledger(height)?.evidence().contains_key(&origin);
        if self.is_frozen(deciding, height) || is_convicted || drawing::rests(settings, origin) {
            return None;
        }
        if closed {
            self.append_report(node, height);
        }
        let is_idle = self.worker.task.is_none();
        // Others may wait for a whole record, so it does not wait for this node's report.
        let next_round = match self.awaiting {
            Some(_) => self.own_next_round(run, deciding),
            None => self.worker.round,
        };
        let own = &mut self.own.entry(height).or_default().records;
        // It is news, too, that no more records come. The leader of the decision waits for this.
        let has_news = own.bytes.len() > own.signed_len || (closed && !own.closed);
        let has_left_round = !self.worker.is_on || next_round >= first + own.counts.len() as u64;
        // A signature is longer than a few records. If members may run far ahead, it covers several rounds.
        let is_enough = own.bytes.len() >= own.signed_len + size_of::<Signature>()
            || own.counts.len()
                >= own.signed_rounds + run.rules.manifest.subspace.staleness as usize / 4;
        if !has_news || !(all || (has_left_round && is_enough) || is_idle || closed) {
            return None;
        }
        let context = run.rules.context(height);
        let (counts, bytes) = (own.counts.clone(), own.bytes.clone());
        let segment =
            Segment::sign(&context, &run.keys, own.gradient.into(), counts, bytes, closed);
        (own.signed_len, own.closed) = (segment.bytes.len(), closed);
        own.signed_rounds = segment.counts.len();
        Some((origin, segment))
    }

    /// Appends the report to this node's records of a height that it has left.
    fn append_report(
        &mut self,
        Context { run, deciding, neighbors, .. }: Context<'_>,
        height: u64,
    ) {
        let rounds = run.rules.manifest.rounds_per_height as usize;
        let audited = height.checked_sub(AUDIT_LAG);
        let digest = audited.and_then(|height| deciding.certified_digest(height));
        let gradient = run.config.gradient;
        let has_pace = run.rules.manifest.has_local_steps();
        let times = self.worker.times();
        let own = self.own.entry(height).or_default();
        let audits = own.work.as_ref().and_then(|work| work.report(digest?));
        let records = &mut own.records;
        // A closed segment stays as it is, because voters may already have voted for it.
        let is_final = records.closed || records.counts.len() > rounds;
        let pace = (has_pace && !records.bytes.is_empty()).then_some(times);
        let has_loss = run.rules.manifest.has_loss_reports();
        let spsa = self
            .worker
            .prober
            .as_ref()
            .zip(deciding.settings(height).and_then(|settings| settings.subspace().spsa));
        let has_news = ((has_loss || spsa.is_some()) && !records.bytes.is_empty())
            || audits.is_some()
            || own.survey.outer_step.is_some()
            || pace.is_some();
        if !has_news || is_final {
            return;
        }
        if records.bytes.is_empty() {
            records.gradient = gradient;
        } else if records.gradient != gradient {
            return;
        }
        let mut report = vec![own.survey.outer_step.unwrap_or(lb8::ABSTAIN)];
        if has_pace {
            report.extend(pace.unwrap_or_default());
        }
        if let Some((prober, plan)) = spsa {
            let farthest_s = self.awaiting.as_ref().map_or(0.0, |awaiting| awaiting.farthest_s);
            report
                .extend(prober.proposal(plan, LinkTimes { farthest_s, ..neighbors.link_times() }));
        }
        if let Some((rating, settings)) = self.rating.as_ref().zip(deciding.settings(height)) {
            report.extend(rating.ballot(run, deciding, settings).to_bytes());
        }
        if has_loss {
            let (loss, elapsed_s) = (own.survey.loss.unwrap_or(f32::NAN), self.stopwatch.elapsed_s);
            own.survey.elapsed_s = Some(elapsed_s);
            report.extend(stopping::Report { loss, elapsed_s: elapsed_s as f32 }.encode());
        }
        report.extend(audits.unwrap_or_default());
        records.counts.resize(rounds, 0);
        records.counts.push(report.len() as u16);
        records.bytes.extend(report);
    }

    /// Counts this node's records of the decided height that came too late. `certified` of its bytes count.
    pub(super) fn note_certified(
        &mut self,
        run: &Run,
        deciding: &Deciding,
        certified: usize,
        out: &mut Vec<Output>,
    ) {
        let Some(own) = self.own.get(&deciding.certified()).map(|own| &own.records) else { return };
        self.stats.dropped += own.bytes.len().saturating_sub(certified) as u64;
        if certified > 0 {
            self.worker.keeping_up.note_counted();
        } else if own.has_probes(run) {
            self.note_lost(run, deciding, out);
        }
    }

    /// Notes that probes of this node have come too late, and tells why if it begins to sit out.
    pub(super) fn note_lost(&mut self, run: &Run, deciding: &Deciding, out: &mut Vec<Output>) {
        if self.awaiting.is_none() || !self.worker.keeping_up.note_lost(deciding.certified()) {
            return;
        }
        let record_s = self.worker.prober.as_ref().and_then(Prober::mean_record_s).unwrap_or(0.0);
        let round_s = self.closing.pace_s.unwrap_or(f64::INFINITY);
        let is_slow = record_s > round_s * f64::from(run.rules.manifest.rounds_per_height) / 2.0;
        let lateness =
            if is_slow { Lateness::Machine { record_s, round_s } } else { Lateness::Link };
        out.push(Output::Event(Event::TooLate(lateness)));
    }

    /// Makes a signed segment this node's own records of a height. Records that were measured but not signed are
    /// dropped, because their places are taken.
    pub(super) fn go_on_from(&mut self, run: &Run, height: u64, segment: &Segment) {
        self.own.entry(height).or_default().records = Own {
            gradient: segment.tag.into(),
            counts: segment.counts.clone(),
            bytes: segment.bytes.clone(),
            signed_len: segment.bytes.len(),
            signed_rounds: segment.counts.len(),
            closed: segment.closed,
        };
        let rounds = run.rules.rounds_of(height);
        if matches!(&self.worker.task, Some(Job::Measure(assignment)) if rounds.contains(&assignment.round.0))
        {
            self.worker.task = None;
        }
        let (first, end) = (rounds.start, rounds.end);
        self.rounds.dirty.extend(first..end.min(self.rounds.closed).max(first));
        // Go on after the last round that has records: its assignment may have been cut short.
        let signed = segment.counts.len().min(run.rules.shape.limits.rounds) as u64;
        if self.worker.round < end {
            self.worker.enter(self.worker.round.max(first + signed));
        }
    }
}
