//! This node's own records, from the first measurement to the signature.

use super::state::{Job, ProjectedTraining};
use crate::base::id::Origin;
use crate::base::keys::Signature;
use crate::consensus::ledger::Segment;
use crate::protocol::agreed::height::HeightSettings;
use crate::protocol::deciding::Deciding;
use crate::protocol::method::Context;
use crate::protocol::output::{Event, Output};
use crate::protocol::run::Run;
use crate::protocol::training::projected::own::Own;
use crate::protocol::training::projected::verdicts::AUDIT_LAG;
use crate::run::stopping;
use crate::spsa::lb8;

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
        let closed = has_left && !self.worker.is_measuring_before(run, end);
        let is_convicted = deciding.ledger(height)?.evidence().contains_key(&origin);
        if self.is_frozen(deciding, height) || is_convicted || settings.rests(origin) {
            return None;
        }
        if closed {
            self.append_report(node, settings);
        }
        let is_idle = self.worker.task.is_none();
        let next_round = self.pacer.next_round(run, deciding, self.place());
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

    /// Appends the [report](crate::protocol::training::projected::report) to this node's records of a height that it has left.
    fn append_report(&mut self, node: Context<'_>, settings: &HeightSettings) {
        let Context { run, deciding, neighbors, .. } = node;
        let manifest = &run.rules.manifest;
        let rounds = manifest.rounds_per_height as usize;
        let audited = settings.height.checked_sub(AUDIT_LAG);
        let digest = audited.and_then(|height| deciding.certified_digest(height));
        let own = self.own.entry(settings.height).or_default();
        let audits = own.work.as_ref().and_then(|work| work.report(digest?));
        let records = &mut own.records;
        // A closed segment stays as it is, because voters may already have voted for it.
        let is_final = records.closed || records.counts.len() > rounds;
        let has_records = !records.bytes.is_empty();
        let is_expected =
            manifest.has_loss_reports() || self.rules.estimator.report_len(manifest) > 0;
        let has_news =
            (is_expected && has_records) || audits.is_some() || own.survey.outer_step.is_some();
        if !has_news || is_final || (has_records && records.gradient != run.config.gradient) {
            return;
        }
        records.gradient = run.config.gradient;
        let mut report = vec![own.survey.outer_step.unwrap_or(lb8::ABSTAIN)];
        report.extend(self.pacer.report(settings, neighbors, has_records));
        if let Some(examiner) = &self.examiner {
            report.extend(examiner.report(run, deciding, settings));
            report
                .resize(self.rules.report_layout(manifest, settings.roster_len).loss, lb8::ABSTAIN);
        }
        if manifest.has_loss_reports() {
            let loss = own.survey.loss.unwrap_or(f32::NAN);
            let elapsed_s = self.stopwatch.elapsed_s;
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
            self.pacer.note_counted();
        } else if own.has_probes(run.rules.shape.limits.rounds) {
            self.note_lost(run, deciding, out);
        }
    }

    /// Notes that probes of this node have come too late, and tells why if it begins to sit out.
    pub(super) fn note_lost(&mut self, run: &Run, deciding: &Deciding, out: &mut Vec<Output>) {
        let place = self.place();
        let lateness = self.pacer.note_lost(run, deciding.certified(), place);
        out.extend(lateness.map(Event::TooLate).map(Output::Event));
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
        self.rounds.dirty.extend(first..end.min(self.rounds.closed()).max(first));
        // Go on after the last round that has records: its assignment may have been cut short.
        let signed = segment.counts.len().min(run.rules.shape.limits.rounds) as u64;
        if self.worker.round < end {
            self.worker.enter(self.worker.round.max(first + signed));
        }
    }
}
