//! The sparse method's rules: the plans, who sends, and which updates are in the agreed model.
//!
//! The agreed model is the base model plus the updates of all heights that no rollback has undone.

use std::sync::Arc;

use super::commitment::Commitment;
use crate::aggregation::quorum::Duty;
use crate::base::id::{Height, Origin, Round};
use crate::base::sample::KeyedRng;
use crate::consensus::blob::{Blob, BlobId};
use crate::consensus::ledger::{Ledger, SegmentLimits};
use crate::consensus::roster::ROSTER_LEN_MAX;
use crate::protocol::agreed::height::{
    Conclusion, HeightOutcome, HeightSettings, MethodOutcome, MethodSettings,
};
use crate::protocol::decided::decision::{self, Merge};
use crate::protocol::rules::{HISTORY_PATIENCE, LINK_BYTES_PER_S, MethodRules, Rules, Shape};
use crate::protocol::run_state::state::RunState;
use crate::run::attendance::{Attendance, MemberAttendance};
use crate::run::guard;
use crate::run::manifest::Manifest;
use crate::sparse::judge::{COMPARED_MIN, Direction};
use crate::sparse::outcome::{MemberState, SparseOutcome, SparseSettings};
use crate::sparse::plan::{Plan, Planner};
use crate::sparse::progress::{Outlook, Progress, STRETCH_MAX, Stage};
use crate::sparse::settings::Sparse;
use crate::sparse::update::{SENDERS_MAX, Update};

/// Assumed time of two round trips, in seconds.
const ROUND_TRIPS_S: f64 = 0.05;

/// A verdict is decoded before its hash is checked. It needs about 200 bytes per member.
const VERDICT_LEN_MAX: usize = 1024 * ROSTER_LEN_MAX;

#[derive(Debug)]
pub(in crate::protocol) struct SparseRules;

impl MethodRules for SparseRules {
    fn shape(&self, manifest: &Manifest) -> Shape {
        let len = Commitment::len_max(manifest);
        let fit = manifest.sparse.as_ref().expect("the run has this method").fit;
        Shape {
            limits: SegmentLimits { rounds: 1, bytes_per_round: len, report: 0 },
            height_bytes: (SENDERS_MAX * len) as u64,
            // The state names the records that can be taken back.
            looked_back: 2,
            abstention: None,
            has_blobs: true,
            pushes_segments: true,
            has_long_rounds: true,
            waits_for_decisions: true,
            direct_neighbors_max: fit.direct_neighbors_max.into(),
            history_patience: HISTORY_PATIENCE,
        }
    }

    /// If there are too many members, a seeded draw chooses the senders. Active members come first. If too few have sent, the voters
    /// come before all, because a round needs their records then.
    fn settings(
        &self,
        manifest: &Manifest,
        state: &RunState,
        height: u64,
        active: &[Origin],
    ) -> MethodSettings {
        let agreed = Agreed::new(manifest, state);
        let plan = agreed.plan(height);
        let members = state.roster().len_at(Height(height)) as u16;
        let mut senders: Vec<Origin> = (0..members).map(Origin).collect();
        KeyedRng::new("rumormill v20 senders", &manifest.draws(), &[&height.to_le_bytes()])
            .shuffle(&mut senders);
        let attendance = state.before_last(height).and_then(|before| before.attendance.as_ref());
        let known_members = attendance
            .filter(|known| known.has_only_voters)
            .map_or(&[][..], |known| &known.members);
        let is_needed = |origin: &Origin| {
            known_members
                .get(origin.index())
                .is_some_and(|own| own.votes && own.worked_at.is_some())
        };
        senders.sort_by_key(|origin| (!is_needed(origin), active.binary_search(origin).is_err()));
        senders.truncate(SENDERS_MAX);
        senders.sort_unstable();
        let record_len = plan.record_len(agreed.sparse) as u32;
        MethodSettings::Sparse(SparseSettings { plan, senders, record_len })
    }

    fn is_checkpoint_faster(
        &self,
        rules: &Rules,
        state: &RunState,
        heights: f64,
        parameters: f64,
    ) -> bool {
        let sparse = Agreed::new(&rules.manifest, state).sparse;
        let longest = || sparse.record_len(*sparse.group_log2s(1).start());
        let len = state.last_plan().map_or_else(longest, |plan| plan.record_len(sparse));
        let records = state.roster().len().min(SENDERS_MAX) * len;
        let round = records as f64 + ROUND_TRIPS_S * LINK_BYTES_PER_S;
        (heights - rules.revocable().min(guard::REACH) as f64) * round > 4.0 * parameters
    }

    fn blobs(&self, settings: &HeightSettings, ledger: &Ledger) -> Vec<(Origin, BlobId)> {
        let (height, round) = (settings.height, settings.sparse());
        let named = |&origin: &Origin| {
            let root = Commitment::of(ledger, origin)?.root?;
            Some((origin, BlobId { height, len: round.record_len, root }))
        };
        round.senders.iter().filter_map(named).collect()
    }

    /// With too few members to outvote one, a leader has no accomplices.
    fn expected_blobs(
        &self,
        manifest: &Manifest,
        state: &RunState,
        settings: &HeightSettings,
    ) -> usize {
        let (agreed, senders) = (Agreed::new(manifest, state), &settings.sparse().senders);
        let seen = senders.iter().filter(|origin| agreed.was_seen(**origin)).count();
        if seen < COMPARED_MIN { 0 } else { seen }
    }

    fn read_verdict(
        &self,
        manifest: &Manifest,
        roster_len: usize,
        settings: &HeightSettings,
        ledger: &Ledger,
        verdict: &[u8],
    ) -> Option<Conclusion> {
        let outcome = HeightOutcome::of_verdict::<VERDICT_LEN_MAX>(manifest, verdict)?;
        let MethodOutcome::Sparse(own) = &outcome.method else { return None };
        let (plan, decided) = (settings.sparse().plan, self.blobs(settings, ledger));
        let fits = outcome.height == settings.height
            && (own.plan.fragment, own.plan.group_log2) == (plan.fragment, plan.group_log2)
            && own.counted.iter().all(|(origin, id, _)| decided.contains(&(*origin, *id)))
            && outcome.is_plausible(manifest, roster_len);
        fits.then(|| conclusion(manifest, outcome, verdict.into()))
    }

    fn applied_blobs(&self, state: &RunState, height: u64) -> Vec<BlobId> {
        let counted = state.outcome(height).into_iter().flat_map(|own| &own.sparse().counted);
        counted.map(|(_, id, _)| *id).collect()
    }
}

/// The conclusion of a height with this outcome, and these bytes of its `verdict`.
pub(super) fn conclusion(
    manifest: &Manifest,
    outcome: HeightOutcome,
    verdict: Vec<u8>,
) -> Conclusion {
    let sparse = manifest.sparse.as_ref().expect("the run has this method");
    let own = outcome.sparse();
    let merge = Merge {
        records: own.counted.iter().map(|(_, id, weight)| (*id, *weight)).collect(),
        fragment: own.plan.fragment,
        group_log2: own.plan.group_log2,
        power_8: own.power_8(sparse),
        gain: own.gain,
        block_clip: own.block_clip(sparse),
        references: own.references.into(),
        buffer_octaves: own.buffer_octaves(sparse),
        steps_done: own.plan.first_step + u64::from(own.plan.steps),
    };
    let decision = Arc::new(outcome.decision(manifest, decision::Update::Sparse(merge)));
    Conclusion { outcome, update: verdict, decision, exclusions: Vec::new() }
}

impl RunState {
    /// The plan of the last certified round, if the run has the sparse method.
    pub fn last_plan(&self) -> Option<Plan> {
        Some(self.last_sparse()?.plan)
    }

    fn last_sparse(&self) -> Option<&SparseOutcome> {
        let MethodOutcome::Sparse(last) = &self.last()?.method else { return None };
        Some(last)
    }

    /// What the scripts say about the rest of the run.
    pub fn outlook(&self) -> Option<Outlook> {
        self.last_sparse()?.outlook
    }

    /// Whether members train in the next round.
    pub fn stage(&self) -> Stage {
        self.last_sparse().map_or(Stage::Training, |last| last.stage)
    }

    /// The last statement of a member's script.
    pub fn progress(&self, origin: Origin) -> Option<Progress> {
        self.last_sparse()?.members.get(origin.index())?.progress
    }
}

/// The state of a run, as this method reads it.
#[derive(Clone, Copy)]
pub(in crate::protocol) struct Agreed<'a> {
    pub(in crate::protocol) manifest: &'a Manifest,
    pub(in crate::protocol) sparse: &'a Sparse,
    pub(in crate::protocol) planner: Planner<'a>,
    pub(in crate::protocol) state: &'a RunState,
}

impl<'a> Agreed<'a> {
    pub(in crate::protocol) fn new(manifest: &'a Manifest, state: &'a RunState) -> Agreed<'a> {
        let planner = manifest.planner().expect("the run has this method");
        Agreed { manifest, sparse: planner.sparse, planner, state }
    }

    /// The plan of an open height, or of one of the last.
    pub(in crate::protocol) fn plan(&self, height: u64) -> Plan {
        let founders = self.state.roster().len_at(Height(0)).min(SENDERS_MAX);
        let first = || self.planner.first(height.min(1), founders);
        self.state.before_last(height).map_or_else(first, |outcome| outcome.sparse().next)
    }

    /// The steps that have counted in all certified rounds.
    pub(in crate::protocol) fn steps_done(&self) -> u64 {
        self.state.last_plan().map_or(0, |last| last.first_step + u64::from(last.steps))
    }

    /// Whether scripts train while records travel, and their steps count as they were taken, not as they were planned.
    pub(in crate::protocol) fn is_exact(&self) -> bool {
        self.manifest.ruleset().steps_as_taken && self.sparse.overlap && self.manifest.has_scripts()
    }

    /// The most steps that count for a member in a round.
    pub(in crate::protocol) fn claim_max(&self, plan: &Plan) -> u16 {
        let usual = plan.claim_max(&self.sparse.fit);
        match self.is_exact() {
            true => usual.max(plan.steps.saturating_mul(STRETCH_MAX as u16)),
            false => usual,
        }
    }

    /// Whether the run pauses, because the scripts have ended their loops.
    pub(in crate::protocol) fn is_paused(&self) -> bool {
        self.state.stage().is_paused()
    }

    /// Whether members train in a round. They do not in a pause, if it is undone by a rollback, if its plan has no steps, or if the run has
    /// had all of its steps.
    pub(in crate::protocol) fn has_steps(&self, settings: &HeightSettings) -> bool {
        settings.sparse().plan.steps > 0
            && !self.is_paused()
            && (!self.sparse.overlap || self.steps_done() < self.sparse.steps)
            && self.state.guard().is_none_or(|guard| guard.undoing(settings.height).is_none())
    }

    /// Who is on duty in the lowest open round, given the `steps` of those whose commitments are there.
    pub(in crate::protocol) fn on_duty(
        &self,
        settings: &HeightSettings,
        steps: impl Fn(Origin) -> Option<u16>,
    ) -> (Attendance, Duty) {
        let has_steps = self.has_steps(settings);
        let trains = |origin| steps(origin).filter(|_| has_steps).map(|steps| steps > 0);
        let is_through = |origin: Origin, own: &MemberAttendance| {
            let lead = if self.sparse.overlap { -i64::from(self.member(origin).lag) } else { 0 };
            self.is_near_end(own.steps.max(self.steps_done().saturating_add_signed(lead)))
        };
        let attendance = self.state.attendance_now(self.manifest, trains, is_through);
        let duty = self.state.duty(self.manifest, &attendance);
        (attendance, duty)
    }

    /// Whether the run has reached this step, or a script that ends after it has finished.
    pub(in crate::protocol) fn is_near_end(&self, step: u64) -> bool {
        step.max(self.steps_done()) as f64
            >= self.sparse.fit.finished_part * self.sparse.steps as f64
    }

    /// Whether the run is in its last rounds: a member has finished. It does not come back, so a void round ends the run. A script that
    /// has finished far ahead of the run may lie about that, so it takes more of these than may lie. If nobody may lie, the others go on
    /// as long as their records can count.
    pub(in crate::protocol) fn is_ending(&self, attendance: &Attendance, duty: &Duty) -> bool {
        let finished = || attendance.members.iter().filter(|own| own.has_finished);
        let works = |origin: Origin| !attendance.members[origin.index()].has_finished;
        let is_stuck = || duty.references(works, |_, _| true).is_none();
        finished().any(|own| self.is_near_end(own.steps))
            || (finished().count() > duty.faulty() && (duty.faulty() > 0 || is_stuck()))
    }

    /// What the run remembers of a member.
    pub(in crate::protocol) fn member(&self, origin: Origin) -> MemberState {
        let known = self.state.last().and_then(|last| last.sparse().members.get(origin.index()));
        known.copied().unwrap_or_default()
    }

    /// Whether a member's direction was found to fit the others'.
    pub(in crate::protocol) fn is_accepted(&self, origin: Origin) -> bool {
        self.member(origin).memory.direction == Direction::Accepted
    }

    /// Whether a member has sent a commitment in one of the last heights, and is not excluded.
    pub(in crate::protocol) fn was_seen(&self, origin: Origin) -> bool {
        let mut recent = self.state.recent().take(self.sparse.fit.seen_heights.into());
        (self.state.certified() < 2 || recent.any(|outcome| outcome.was_present(origin)))
            && !self.state.is_excluded(origin, self.state.certified())
    }

    /// The updates that lead from the model after `from` heights to that after `to`, each with whether it is undone. `None` if one of
    /// them is forgotten, or `blob` lacks its records.
    pub(in crate::protocol) fn changes(
        &self,
        from: u64,
        to: u64,
        blob: impl Fn(&BlobId) -> Option<Blob>,
    ) -> Option<Vec<(Update, bool)>> {
        let rollbacks = self.state.rollbacks();
        let is_in = |height: u64, heights: u64| {
            let mut done = rollbacks.iter().filter(|rollback| rollback.height < heights);
            height < heights
                && !done.any(|rollback| (rollback.to.heights..rollback.resumes()).contains(&height))
        };
        let first =
            rollbacks.iter().map(|rollback| rollback.to.heights).fold(from.min(to), u64::min);
        let update = |height: u64| {
            let outcome = self.state.outcome(height)?.sparse();
            let update =
                outcome.update(self.sparse, self.manifest.draws(), Round(height), &blob)?;
            Some((update, is_in(height, from)))
        };
        (first..from.max(to))
            .filter(|height| is_in(*height, from) != is_in(*height, to))
            .map(update)
            .collect()
    }
}
