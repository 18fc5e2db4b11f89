//! What follows from a decided round: which records count, the members' trust, and the plan of the round after next.

use super::Commitment;
use super::agreed::{Agreed, SparseRules};
use crate::base::codec;
use crate::base::id::Origin;
use crate::consensus::blob::BlobId;
use crate::consensus::ledger::Ledger;
use crate::protocol::agreed::{Conclusion, HeightOutcome, HeightSettings, MethodOutcome};
use crate::protocol::rules::{MethodRules, Rules};
use crate::protocol::run_state::{RunState, Watched};
use crate::run::guard;
use crate::run::stopping::Report;
use crate::sparse::monna::{Ratings, Sender, independent, weigh};
use crate::sparse::outcome::SparseOutcome;
use crate::sparse::plan::Timing;
use crate::sparse::update::{SENDERS_MAX, gain};

/// A decided round.
pub(super) struct Decided<'a> {
    rules: &'a Rules,
    agreed: Agreed<'a>,
    settings: &'a HeightSettings,
    /// By origin, without those of excluded members.
    commitments: Vec<Option<Commitment>>,
    /// The records that these name.
    records: Vec<(Origin, BlobId)>,
}

impl<'a> Decided<'a> {
    /// The round after those of `state`. The ledger holds exactly what was decided.
    pub(super) fn new(
        rules: &'a Rules,
        state: &'a RunState,
        settings: &'a HeightSettings,
        ledger: &Ledger,
    ) -> Decided<'a> {
        let counts = |origin: &Origin| !state.is_excluded(*origin, settings.height);
        let commitment = |origin| Commitment::of(ledger, origin).filter(|_| counts(&origin));
        let commitments = (0..settings.roster_len as u16).map(Origin).map(commitment).collect();
        let mut records = SparseRules.blobs(settings, ledger);
        records.retain(|(origin, _)| counts(origin));
        Decided {
            rules,
            agreed: Agreed::new(&rules.manifest, state),
            settings,
            commitments,
            records,
        }
    }

    /// The records whose Gram matrix [`Decided::conclude`] needs.
    pub(super) fn ids(&self) -> Vec<BlobId> {
        self.records.iter().map(|(_, id)| *id).collect()
    }

    /// What the round means for later ones.
    pub(super) fn conclude(&self, gram: &[Vec<f64>]) -> Conclusion {
        let Agreed { manifest, sparse, planner, state } = self.agreed;
        let height = self.settings.height;
        let (mut own, left_out) = self.weigh(gram);
        let origins = || (0..self.settings.roster_len as u16).map(Origin);
        let heard = origins().zip(&self.commitments).filter(|(from, _)| !left_out.contains(from));
        let (timings, reports): (Vec<Timing>, Vec<Report>) =
            heard.filter_map(|(_, sent)| sent.map(|sent| (sent.timing, sent.report))).unzip();
        let recent = origins().filter(|origin| self.agreed.was_seen(*origin)).count();
        let faulty =
            manifest.faulty_of(recent.max(reports.len())).min(reports.len().saturating_sub(1) / 2);
        let before = self.agreed.plan(height + 1);
        let senders = self.commitments.iter().flatten().count().min(SENDERS_MAX);
        let next = planner.next(&before, before.timing.next(&timings, faulty), senders);
        let learning_rate = state.learning_rate(manifest, 0);
        let Watched { stopping, guard, learning_rate_max, .. } = state.watch_loss(
            manifest,
            state.agreed_report(manifest, &reports, faulty),
            (own.plan.duration(sparse, next.timing), next.duration(sparse, next.timing)),
            guard::least_step(learning_rate, false),
        );
        let rounds_left = (sparse.steps - next.first_step).div_ceil(next.steps.max(1).into());
        let stopping = stopping.at_most(height + 2 + rounds_left);
        let rounds = stopping.heights().saturating_sub(height + 2);
        own.next = planner.ending(next, rounds, stopping.is_flat());
        let update = codec::encode(&own);
        let outcome = HeightOutcome {
            height,
            present: self.commitments.iter().map(Option::is_some).collect(),
            learning_rate_next: learning_rate.min(learning_rate_max),
            stopping: Some(stopping),
            guard,
            distrusted: left_out,
            method: MethodOutcome::Sparse(own),
        };
        Conclusion { outcome, update, verdicts: Vec::new() }
    }

    /// Lets MoNNA weigh the records. Also returns the members that it leaves out.
    fn weigh(&self, gram: &[Vec<f64>]) -> (SparseOutcome, Vec<Origin>) {
        let Agreed { manifest, sparse, state, .. } = self.agreed;
        let (round, records) = (self.settings.sparse(), &self.records);
        let mut trust = state.last().map_or(Vec::new(), |last| last.sparse().trust.clone());
        trust.resize(trust.len().max(self.settings.roster_len), None);
        let is_absent = |origin: &&Origin| {
            records.iter().all(|(sender, _)| sender != *origin) && self.agreed.was_seen(**origin)
        };
        let absent: Vec<Option<f32>> =
            round.senders.iter().filter(is_absent).map(|origin| trust[origin.index()]).collect();
        let faulty =
            if sparse.monna { manifest.faulty_of(records.len() + absent.len()) } else { 0 };
        let rated = self.settings.height.checked_sub(1);
        let rated = rated.and_then(|before| state.settings(self.rules, before));
        let rating = |origin: Origin| {
            let place = rated.as_ref()?.sparse().senders.binary_search(&origin).ok()?;
            let others = (0..).map(Origin).zip(&self.commitments).filter(|(by, _)| *by != origin);
            Ratings::median(
                others.filter_map(|(_, sent)| Some(sent.as_ref()?.ratings)),
                place,
                faulty,
            )
        };
        let sender = |&(origin, _): &(Origin, BlobId)| Sender {
            steps: self.commitments[origin.index()].map_or(0, |commitment| commitment.steps),
            trust: trust[origin.index()],
            rating: rating(origin),
        };
        let senders: Vec<Sender> = records.iter().map(sender).collect();
        let verdicts = weigh(&sparse.fit, gram, &senders, &absent, faulty);
        let gain = gain(&sparse.fit, round.plan.group_log2, independent(gram, &verdicts));
        let (mut counted, mut norms, mut left_out) = (Vec::new(), Vec::new(), Vec::new());
        for (index, (&(origin, id), verdict)) in records.iter().zip(verdicts).enumerate() {
            trust[origin.index()] = verdict.trust;
            counted.extend(verdict.weight.map(|weight| (origin, id, weight)));
            norms.extend(verdict.weight.map(|_| gram[index][index].sqrt() as f32));
            left_out.extend(verdict.is_left_out.then_some(origin));
        }
        let (plan, is_robust) = (round.plan, faulty > 0);
        (SparseOutcome { plan, next: plan, counted, norms, gain, is_robust, trust }, left_out)
    }
}
