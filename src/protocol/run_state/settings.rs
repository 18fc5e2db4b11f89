//! The settings of a height: its active members, their quotas, the scale of its bytes and the learning rate.
//!
//! They follow from the height before last and all heights before it. By then, these are certified at every node.

use super::super::rules::Rules;
use super::RunState;
use super::sparse::SparseRound;
use crate::base::id::{Height, Origin, Round};
use crate::consensus::ledger::SegmentLimits;
use crate::run::guard::{Guard, Rollback};
use crate::run::manifest::{Manifest, PROBES};
use crate::run::stopping::{Schedule, Stopping};
use crate::subspace::audit::Watch;
use crate::subspace::pace::Pace;

/// Minimum length of an assignment in runs with local steps. Rounds are long, so these bytes cost nothing, and the sizes of short
/// assignments could not be compared.
const ASSIGNMENT_MIN: usize = 256;

/// Other runs have that minimum, too, while all assignments together have at most this number of bytes. So all members measure all
/// slots of a tiny model.
const FREE_BYTES: usize = 2048;

/// The settings of a height. They are the same at all nodes.
#[derive(Clone, Debug)]
pub(in crate::protocol) struct HeightSettings {
    pub(in crate::protocol) height: u64,
    pub(in crate::protocol) roster_len: usize,
    pub(in crate::protocol) exponent: i32,
    pub(in crate::protocol) active: Vec<Origin>,
    /// Records that are expected of each origin in a round.
    pub(in crate::protocol) quotas: Vec<u32>,
    /// The learning rate, before the schedule.
    pub(in crate::protocol) step: f64,
    pub(in crate::protocol) schedule: Schedule,
    /// The numbers of local steps.
    pub(in crate::protocol) pace: Pace,
    pub(in crate::protocol) limits: SegmentLimits,
    /// Maximum number of a member's records in a round that count. The wire format allows more.
    pub(in crate::protocol) assignment_len: usize,
    /// Members whose records have no weight after the last audits, in order.
    pub(in crate::protocol) suspected: Vec<Origin>,
    /// The additional audits that are made in this height.
    pub(in crate::protocol) watch: Watch,
    /// How much each member agreed with the others in earlier rounds, if the aggregation rule compares them.
    pub(in crate::protocol) reputation: Vec<Option<f64>>,
    /// The plan and the senders, with the sparse method.
    pub(in crate::protocol) sparse: Option<SparseRound>,
}

impl HeightSettings {
    /// The learning rate of one of its rounds.
    pub(in crate::protocol) fn step_in(&self, round: u64) -> f64 {
        self.step * self.schedule.factor(Round(round))
    }

    pub(in crate::protocol) fn is_suspected(&self, origin: Origin) -> bool {
        self.suspected.binary_search(&origin).is_ok()
    }
}

impl RunState {
    /// The settings of a height, once the height before last is certified.
    pub(in crate::protocol) fn settings(
        &self,
        rules: &Rules,
        height: u64,
    ) -> Option<HeightSettings> {
        let manifest = &rules.manifest;
        if height >= self.heights(manifest) || self.roster.is_empty() || height > self.certified + 1
        {
            return None;
        }
        let before = height.checked_sub(2).map(|before| self.outcome(before).ok_or(()));
        let before = before.transpose().ok()?;
        let roster_len = self.roster.len_at(Height(height));
        let active = self.active_at(height);
        let suspected = before.map(|outcome| outcome.suspected.clone()).unwrap_or_default();
        let mut pace = match before {
            _ if !manifest.has_local_steps() => Pace::default(),
            Some(before) => before.subspace.pace.clone(),
            None => Pace::first(manifest),
        };
        if manifest.is_hardened() && manifest.has_local_steps() {
            // Their records have no weight anyway, and even probes can repeat a single step.
            suspected.iter().for_each(|origin| pace.take_one_step(origin.index()));
        }
        let assignment_len =
            manifest.assignment_len(active.len()) * usize::from(pace.copies.max(1));
        let least = match () {
            () if manifest.has_local_steps() => ASSIGNMENT_MIN,
            () if manifest.is_hardened() => ASSIGNMENT_MIN.min(FREE_BYTES / active.len().max(1)),
            () => 0,
        };
        let assignment_len =
            assignment_len.max(least).min(manifest.subspace.slots_per_round as usize);
        let mut quotas = vec![0; roster_len];
        for origin in &active {
            // A round does not wait for a member that has not worked yet.
            let known = before.filter(|outcome| outcome.quotas.iter().any(|quota| *quota > 0));
            let known =
                known.map(|outcome| outcome.quotas.get(origin.index()).copied().unwrap_or(0));
            let most = assignment_len
                .min(known.map_or(PROBES * manifest.probe_factor(), |quota| quota as usize));
            quotas[origin.index()] = most as u32;
        }
        Some(HeightSettings {
            height,
            roster_len,
            exponent: before
                .map_or(manifest.subspace.scale_exponent, |outcome| outcome.subspace.exponent_next),
            sparse: self.sparse_round(rules, height, &active),
            active,
            quotas,
            step: self.step_of(manifest, height),
            schedule: before
                .and_then(|outcome| outcome.stopping)
                .unwrap_or(Stopping::first(manifest))
                .schedule(manifest),
            pace,
            limits: rules.limits(),
            assignment_len,
            suspected,
            watch: before.map(|outcome| outcome.subspace.watch.clone()).unwrap_or_default(),
            reputation: before
                .map(|outcome| outcome.subspace.reputation.values())
                .unwrap_or_default(),
        })
    }

    /// Whether a place has a member at a height.
    pub(in crate::protocol) fn has_member(&self, place: Origin, settings: &HeightSettings) -> bool {
        place.index() < settings.roster_len
            && !self.roster.is_vacant(place, Height(settings.height))
    }

    /// The members that are expected to work at a height. Others have sent no records for a while.
    fn active_at(&self, height: u64) -> Vec<Origin> {
        let all = || (0..self.roster.len_at(Height(height)) as u16).map(Origin);
        let Some(before) = height.checked_sub(2).and_then(|before| self.outcome(before)) else {
            return all().collect();
        };
        let is_new = |origin: &Origin| {
            self.roster.from(*origin).is_some_and(|from| from.0 + 1 >= height && from.0 > 0)
        };
        // Equivocators of height − 1 are not left out yet. That height is still open when this height's first records are
        // made.
        let counts = |origin: &Origin| {
            !self.roster.is_vacant(*origin, Height(height))
                && !self.is_equivocator(*origin, height - 2)
                && !self.has_failed_audits(*origin, height)
        };
        let worked =
            |origin: &Origin| before.quotas.get(origin.index()).is_some_and(|&quota| quota > 0);
        let active: Vec<Origin> =
            all().filter(|origin| worked(origin) || is_new(origin)).filter(counts).collect();
        if active.is_empty() { all().collect() } else { active }
    }

    /// The members that are expected to work now.
    pub fn active(&self, manifest: &Manifest) -> Vec<Origin> {
        self.active_at(self.certified.min(self.heights(manifest).saturating_sub(1)))
    }

    /// What is known about the end of the run.
    pub fn stopping(&self, manifest: &Manifest) -> Stopping {
        self.last()
            .and_then(|outcome| outcome.stopping)
            .unwrap_or_else(|| Stopping::first(manifest))
    }

    /// What is known about divergence, if the run watches for it.
    pub fn guard(&self) -> Option<&Guard> {
        self.last()?.guard.as_ref()
    }

    /// The rollbacks of the remembered heights, from the oldest on.
    pub(in crate::protocol) fn rollbacks(&self) -> Vec<Rollback> {
        let known = self.outcomes.iter().filter_map(|outcome| outcome.guard.as_ref()?.last());
        let mut rollbacks: Vec<Rollback> = known.collect();
        rollbacks.dedup_by_key(|rollback| rollback.height);
        rollbacks
    }

    /// Number of heights of the run, as far as it is known now.
    pub fn heights(&self, manifest: &Manifest) -> u64 {
        self.stopping(manifest).heights()
    }

    /// Number of rounds of the run, as far as it is known now.
    pub fn rounds(&self, manifest: &Manifest) -> u64 {
        self.heights(manifest) * u64::from(manifest.rounds_per_height)
    }

    /// Number of rounds in the model that counts, if the run has ended and an earlier model was the best.
    pub fn best_round(&self, manifest: &Manifest) -> Option<u64> {
        let stopping = self.stopping(manifest);
        let best =
            stopping.earlier_best(manifest).filter(|_| self.certified == stopping.heights())?;
        Some(best.heights * u64::from(manifest.rounds_per_height))
    }

    /// The learning rate of a height, before the schedule.
    pub(in crate::protocol) fn step_of(&self, manifest: &Manifest, height: u64) -> f64 {
        let before = height.checked_sub(2).and_then(|before| self.outcome(before));
        before.map_or(f64::from(manifest.step_24) / f64::from(1 << 24), |outcome| outcome.step_next)
    }

    /// Origins whose records of a height have no weight, in order.
    pub(in crate::protocol) fn weightless(&self, settings: &HeightSettings) -> Vec<Origin> {
        let origins = (0..settings.roster_len as u16).map(Origin);
        let counts_not = |origin: &Origin| {
            self.is_excluded(*origin, settings.height) || settings.is_suspected(*origin)
        };
        origins.filter(counts_not).collect()
    }
}
