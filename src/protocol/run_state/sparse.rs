//! The sparse method's part of a run's state: the plans, who sends, the members' trust, and the records that counted.
//!
//! The agreed model is the base model plus the updates of all heights that are [in it](RunState::changes).

use bincode::{Decode, Encode};

use super::super::rules::Rules;
use super::outcome::{HeightOutcome, SubspaceOutcome, Watched};
use super::{Certified, HeightSettings, RunState};
use crate::base::id::{Origin, Round};
use crate::base::sample::KeyedRng;
use crate::consensus::blob::{Blob, BlobId};
use crate::consensus::ledger::Ledger;
use crate::run::manifest::Sparse;
use crate::run::stopping::Report;
use crate::sparse::codec::Codec;
use crate::sparse::commitment::Commitment;
use crate::sparse::monna::{Ratings, Sender, independent, weigh};
use crate::sparse::plan::{Plan, Timing};
use crate::sparse::update::{SENDERS_MAX, Update, WHOLE_SHARE, Weight, gain};

/// For this number of heights, MoNNA still counts on a member whose records are missing. So late records do not switch it off.
const SEEN_HEIGHTS: usize = 8;

/// The settings of a round.
#[derive(Clone, Debug)]
pub(in crate::protocol) struct SparseRound {
    pub(in crate::protocol) plan: Plan,
    /// The members that may send a record, in order. The others train, too, and send when they are drawn.
    pub(in crate::protocol) senders: Vec<Origin>,
    pub(in crate::protocol) record_len: u32,
}

/// What later heights need to know of a certified one.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(super) struct SparseOutcome {
    /// The plan of this height, and that of the height after next.
    plan: Plan,
    next: Plan,
    /// The records that are in the update.
    counted: Vec<(Origin, BlobId, Weight)>,
    /// Their Euclidean lengths.
    lengths: Vec<f32>,
    gain: f32,
    is_robust: bool,
    /// By origin.
    pub(super) trust: Vec<Option<f32>>,
}

impl HeightSettings {
    /// The blobs that the segments of a ledger name, with their members.
    pub(in crate::protocol) fn blobs<'a>(
        &'a self,
        ledger: &'a Ledger,
    ) -> impl Iterator<Item = (Origin, BlobId)> + 'a {
        self.sparse.iter().flat_map(move |round| {
            round.senders.iter().filter_map(move |&origin| {
                let root = commitment(ledger, origin)?.root?;
                Some((origin, BlobId { height: self.height, len: round.record_len, root }))
            })
        })
    }
}

fn commitment(ledger: &Ledger, origin: Origin) -> Option<Commitment> {
    Commitment::decode(&ledger.segment(origin)?.bytes)
}

impl SparseOutcome {
    pub(super) fn is_plausible(&self, sparse: &Sparse, roster_len: usize) -> bool {
        let len = || sparse.record_len(self.plan.group_log2);
        let fits = |(origin, id, weight): &(Origin, BlobId, Weight)| {
            origin.index() < roster_len && id.len as usize == len() && weight.share <= WHOLE_SHARE
        };
        self.plan.is_plausible(sparse)
            && self.next.is_plausible(sparse)
            && self.counted.len() <= SENDERS_MAX
            && self.counted.iter().all(fits)
            && self.trust.len() <= roster_len
    }
}

impl RunState {
    fn sparse_outcome(&self, height: u64) -> Option<&SparseOutcome> {
        self.outcome(height)?.sparse.as_ref()
    }

    /// The plan of an open height, or of one of the last.
    fn plan(&self, rules: &Rules, sparse: &Sparse, height: u64) -> Plan {
        let known = height.checked_sub(2).and_then(|before| self.sparse_outcome(before));
        let founders = self.roster.len_at(crate::base::id::Height(0)).min(SENDERS_MAX);
        known.map_or_else(
            || Plan::first(&rules.manifest, sparse, height.min(1), founders),
            |outcome| outcome.next,
        )
    }

    /// The plan of the last certified round, if the run has the sparse method.
    pub fn last_plan(&self) -> Option<Plan> {
        Some(self.last()?.sparse.as_ref()?.plan)
    }

    /// The settings of a round with these active members. If they are too many, a seeded draw chooses the senders.
    pub(super) fn sparse_round(
        &self,
        rules: &Rules,
        height: u64,
        active: &[Origin],
    ) -> Option<SparseRound> {
        let sparse = rules.manifest.sparse.as_ref()?;
        let plan = self.plan(rules, sparse, height);
        let members = self.roster.len_at(crate::base::id::Height(height)) as u16;
        let mut senders: Vec<Origin> = (0..members).map(Origin).collect();
        KeyedRng::new("rumormill v20 senders", &rules.manifest.draws(), &[&height.to_le_bytes()])
            .shuffle(&mut senders);
        senders.sort_by_key(|origin| active.binary_search(origin).is_err());
        senders.truncate(SENDERS_MAX);
        senders.sort_unstable();
        Some(SparseRound { plan, senders, record_len: sparse.record_len(plan.group_log2) as u32 })
    }

    /// What a certified height means for later ones.
    pub(super) fn after_sparse(
        &self,
        rules: &Rules,
        sparse: &Sparse,
        certified: &Certified<'_>,
    ) -> HeightOutcome {
        let (manifest, settings, ledger) =
            (&rules.manifest, certified.records.settings, certified.records.ledger);
        let (height, plan) = (settings.height, self.plan(rules, sparse, settings.height));
        let commitments: Vec<Option<Commitment>> = (0..settings.roster_len as u16)
            .map(|origin| {
                commitment(ledger, Origin(origin))
                    .filter(|_| !self.is_excluded(Origin(origin), height))
            })
            .collect();
        let (mut outcome, left_out) = self.weigh_records(rules, sparse, certified, &commitments);
        let heard =
            (0..).map(Origin).zip(&commitments).filter(|(origin, _)| !left_out.contains(origin));
        let (timings, reports): (Vec<Timing>, Vec<Report>) = heard
            .filter_map(|(_, commitment)| {
                commitment.map(|commitment| (commitment.timing, commitment.report))
            })
            .unzip();
        let recent =
            (0..settings.roster_len as u16).filter(|origin| self.was_seen(Origin(*origin))).count();
        let faulty =
            manifest.faulty_of(recent.max(reports.len())).min(reports.len().saturating_sub(1) / 2);
        let before = self.plan(rules, sparse, height + 1);
        let senders = commitments.iter().flatten().count().min(SENDERS_MAX);
        let next = before.next(manifest, sparse, before.timing.next(&timings, faulty), senders);
        let Watched { stopping, guard, step_max, .. } = self.watch_loss(
            rules,
            height,
            self.agreed_report(rules, &reports, faulty),
            [plan, next].map(|plan| plan.duration(sparse, next.timing)),
        );
        let rounds_left = (sparse.steps - next.first_step).div_ceil(next.steps.max(1).into());
        let stopping = stopping.at_most(height + 2 + rounds_left);
        outcome.next = next.ending(
            manifest,
            sparse,
            stopping.heights().saturating_sub(height + 2),
            stopping.is_flat(),
        );
        HeightOutcome {
            height,
            quotas: commitments.iter().map(|commitment| commitment.is_some().into()).collect(),
            step_next: self.step_of(manifest, 0).min(step_max),
            stopping: Some(stopping),
            guard,
            suspected: left_out,
            subspace: SubspaceOutcome::default(),
            sparse: Some(outcome),
        }
    }

    /// Lets MoNNA weigh the records of a height. Also returns the members that it leaves out.
    fn weigh_records(
        &self,
        rules: &Rules,
        sparse: &Sparse,
        certified: &Certified<'_>,
        commitments: &[Option<Commitment>],
    ) -> (SparseOutcome, Vec<Origin>) {
        let (manifest, settings) = (&rules.manifest, certified.records.settings);
        let plan = self.plan(rules, sparse, settings.height);
        let mut trust = self
            .last()
            .and_then(|last| last.sparse.as_ref())
            .map_or(Vec::new(), |last| last.trust.clone());
        trust.resize(trust.len().max(settings.roster_len), None);
        let named: Vec<_> = settings
            .blobs(certified.records.ledger)
            .filter(|(origin, _)| commitments[origin.index()].is_some())
            .collect();
        let records: Vec<_> = named
            .iter()
            .map(|(_, id)| certified.blobs.get(id).expect("a height ends with its blobs").bytes())
            .collect();
        let is_absent = |origin: &&Origin| {
            named.iter().all(|(sender, _)| sender != *origin) && self.was_seen(**origin)
        };
        let drawn = settings.sparse.iter().flat_map(|round| &round.senders);
        let absent: Vec<Option<f32>> =
            drawn.filter(is_absent).map(|origin| trust[origin.index()]).collect();
        let faulty =
            if sparse.monna { manifest.faulty_of(records.len() + absent.len()) } else { 0 };
        let rated =
            settings.height.checked_sub(1).and_then(|before| self.settings(rules, before)?.sparse);
        let rating = |origin: Origin| {
            let place = rated.as_ref()?.senders.binary_search(&origin).ok()?;
            let others = (0..).map(Origin).zip(commitments).filter(|(judge, _)| *judge != origin);
            Ratings::median(
                others.filter_map(|(_, commitment)| Some(commitment.as_ref()?.ratings)),
                place,
                faulty,
            )
        };
        let sender = |&(origin, _): &(Origin, BlobId)| Sender {
            steps: commitments[origin.index()].map_or(0, |commitment| commitment.steps),
            trust: trust[origin.index()],
            rating: rating(origin),
        };
        let senders: Vec<Sender> = named.iter().map(sender).collect();
        let gram =
            Codec::new(&sparse.tensors, plan.group_log2, &manifest.draws(), Round(settings.height))
                .gram(&records);
        let (mut counted, mut left_out) = (Vec::new(), Vec::new());
        let verdicts = weigh(&gram, &senders, &absent, faulty);
        let gain = gain(plan.group_log2, independent(&gram, &verdicts));
        let lengths = verdicts.iter().enumerate().filter(|(_, verdict)| verdict.weight.is_some());
        let lengths = lengths.map(|(index, _)| gram[index][index].sqrt() as f32).collect();
        for ((origin, id), verdict) in named.into_iter().zip(verdicts) {
            trust[origin.index()] = verdict.trust;
            counted.extend(verdict.weight.map(|weight| (origin, id, weight)));
            left_out.extend(verdict.is_left_out.then_some(origin));
        }
        let is_robust = faulty > 0;
        (SparseOutcome { plan, next: plan, counted, lengths, gain, is_robust, trust }, left_out)
    }

    /// The median length of the other members' records, in the last remembered round in which any has counted.
    pub(in crate::protocol) fn usual_length(&self, own: Origin) -> Option<f32> {
        self.outcomes.iter().rev().find_map(|outcome| {
            let SparseOutcome { counted, lengths, .. } = outcome.sparse.as_ref()?;
            let others = counted.iter().zip(lengths).filter(|((origin, ..), _)| *origin != own);
            let mut lengths: Vec<f32> = others.map(|(_, length)| *length).collect();
            lengths.sort_by(f32::total_cmp);
            lengths.get(lengths.len().checked_sub(1)? / 2).copied()
        })
    }

    /// The records that counted in one of the last heights, with their members.
    pub(in crate::protocol) fn counted(&self, height: u64) -> &[(Origin, BlobId, Weight)] {
        self.sparse_outcome(height).map_or(&[], |outcome| &outcome.counted)
    }

    /// Whether a member has sent a commitment in the last certified height. Before the first one, all have.
    pub(in crate::protocol) fn was_present(&self, origin: Origin) -> bool {
        self.last()
            .is_none_or(|last| last.quotas.get(origin.index()).is_some_and(|quota| *quota > 0))
    }

    /// Whether a member has sent a commitment in one of the last heights, and is not excluded.
    pub(in crate::protocol) fn was_seen(&self, origin: Origin) -> bool {
        let has_sent = |outcome: &HeightOutcome| {
            outcome.quotas.get(origin.index()).is_some_and(|quota| *quota > 0)
        };
        let mut recent = self.outcomes.iter().rev().take(SEEN_HEIGHTS);
        (self.certified < 2 || recent.any(|outcome| has_sent(outcome)))
            && !self.is_excluded(origin, self.certified)
    }

    /// The members' trust after the last certified height, by origin.
    pub(in crate::protocol) fn trust(&self) -> &[Option<f32>] {
        self.last().and_then(|last| last.sparse.as_ref()).map_or(&[], |outcome| &outcome.trust)
    }

    /// The blobs of the heights that may still be taken back.
    pub(in crate::protocol) fn revocable_blobs(
        &self,
        rules: &Rules,
    ) -> impl Iterator<Item = BlobId> + '_ {
        let heights = self.certified.saturating_sub(rules.revocable())..self.certified;
        heights.flat_map(|height| self.counted(height)).map(|(_, id, _)| *id)
    }

    /// The updates that lead from the model after one number of heights to that after another, each with whether it is undone.
    /// `None` if one of them is forgotten, or `blob` lacks its records.
    pub(in crate::protocol) fn changes(
        &self,
        rules: &Rules,
        [from, to]: [u64; 2],
        blob: impl Fn(&BlobId) -> Option<Blob>,
    ) -> Option<Vec<(Update, bool)>> {
        let rollbacks = self.rollbacks();
        let is_in = |height: u64, heights: u64| {
            let mut done = rollbacks.iter().filter(|rollback| rollback.height < heights);
            height < heights
                && !done.any(|rollback| (rollback.to.heights..rollback.resumes()).contains(&height))
        };
        let first =
            rollbacks.iter().map(|rollback| rollback.to.heights).fold(from.min(to), u64::min);
        let update = |height: u64| {
            let SparseOutcome { plan, counted, gain, is_robust, .. } =
                self.sparse_outcome(height)?;
            let records = counted
                .iter()
                .map(|(_, id, weight)| Some((blob(id)?, *weight)))
                .collect::<Option<_>>()?;
            let (draws, round, group_log2) =
                (rules.manifest.draws(), Round(height), plan.group_log2);
            Some((
                Update {
                    draws,
                    round,
                    group_log2,
                    power_8: plan.power_8(),
                    gain: *gain,
                    is_robust: *is_robust,
                    records,
                },
                is_in(height, from),
            ))
        };
        (first..from.max(to))
            .filter(|height| is_in(*height, from) != is_in(*height, to))
            .map(update)
            .collect()
    }
}
