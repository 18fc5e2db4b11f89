//! The job of a judge in the lowest open height.

use std::ops::RangeInclusive;

use super::report::is_audited;
use super::scoring::circle_of;
use super::taking_back::Proposal;
use crate::base::id::{Origin, Round};
use crate::base::sample::KeyedRng;
use crate::protocol::agreed::height::HeightSettings;
use crate::protocol::training::projected::defense::interface::Changes;
use crate::protocol::training::projected::estimator::spsa::updates::values;
use crate::protocol::training::projected::records::Held;
use crate::run::manifest::{Manifest, Width};
use crate::spsa::monna::circle::SUBJECTS_MAX;
use crate::spsa::monna::job::{self, Due, HEIGHTS_MAX, JudgingJob, MemberHeight, Subject};
use crate::spsa::monna::reach::Vote;

/// The fewest and the most rows of a job. An audited judge has no choice, since it could otherwise
/// try which number gives the slopes that it likes.
pub(super) fn rows(manifest: &Manifest, settings: &HeightSettings) -> RangeInclusive<u32> {
    let plan = settings.projected().spsa().plan;
    // A costly loss has so few rows in a probe that a judge needs more.
    let most = if manifest.costly().is_some() { manifest.batch } else { plan.rows };
    let least = job::ROWS_MIN.min(most);
    if !is_audited(manifest) {
        return least..=most;
    }
    let probed = (plan.table.probes() * settings.limits.rounds) as u64 * u64::from(plan.rows);
    let subjects = settings.sender_count().min(SUBJECTS_MAX);
    let rows = job::fitting_rows(probed, subjects).clamp(least, most);
    rows..=rows
}

/// What the jobs of the lowest open height are made from.
#[derive(Clone, Copy)]
pub(super) struct Jobs<'a> {
    pub held: Held<'a>,
    pub settings: &'a HeightSettings,
    pub changes: &'a dyn Changes,
}

impl Jobs<'_> {
    /// A job on the `judge`'s own model, with the rows that its `secret` chooses.
    pub(super) fn private(&self, judge: Origin, due: Due, secret: u64) -> Option<JudgingJob> {
        self.job(judge, due, secret, u64::MAX)
    }

    /// The job of an audited `judge`, which is the same at every node. `None` if this node lacks a
    /// part of it.
    pub(super) fn repeatable(&self, judge: Origin, rows: u32) -> Option<JudgingJob> {
        let Held { run, deciding, .. } = self.held;
        let height = self.settings.height;
        let heights = height.saturating_sub(HEIGHTS_MAX as u64)..height;
        // After a snapshot, the records of earlier heights may be missing.
        self.held.round(run.rules.first_round(heights.start))?;
        let digest = deciding.certified_digest(height.checked_sub(1)?)?;
        let parts = [&digest[..], &judge.0.to_le_bytes()];
        let mut rng = KeyedRng::new("rumormill v26 audited rows", &run.rules.genesis_id, &parts);
        let first_open = run.rules.first_round(height);
        Some(JudgingJob {
            to_certified: Some(self.changes.back_to(Round(first_open))?),
            ..self.job(judge, Due { heights, rows }, rng.next_u64(), first_open)?
        })
    }

    /// A job on a model that has this number of `rounds`.
    fn job(&self, judge: Origin, due: Due, secret: u64, rounds: u64) -> Option<JudgingJob> {
        let Jobs { held, settings, changes } = *self;
        let Held { run, deciding, .. } = held;
        let roster = deciding.state().roster();
        let origins: Vec<Origin> = circle_of(deciding, settings.height)?.subjects(judge).collect();
        let agreed = &deciding.state().last()?.projected().defense;
        let subject = |origin: &Origin| {
            Some(Subject {
                member: *roster.id(*origin)?,
                weight: agreed.weight(*origin),
                score: agreed.score(*origin).opinion,
            })
        };
        let spans = |proposal: Proposal| {
            let mut all = changes.by(&proposal.reweighing(Vote::ALL));
            all.retain(|change| change.round.0 < rounds);
            proposal.spans(&all)
        };
        let proposal = Proposal::new(&run.rules, deciding.state(), settings);
        Some(JudgingJob {
            judge: *roster.id(judge)?,
            subjects: origins.iter().filter_map(subject).collect(),
            heights: due.heights.map(|height| records_of(held, height, &origins)).collect(),
            to_certified: None,
            taken_back: proposal.map(spans).unwrap_or_default(),
            rows: due.rows,
            is_two_sided: run.rules.manifest.probe_width() > Width::USUAL,
            row_holders: settings.projected().spsa().row_holders.clone(),
            secret,
        })
    }
}

/// The values of those of the `members` that have any in a height.
fn records_of(held: Held<'_>, height: u64, members: &[Origin]) -> Vec<MemberHeight> {
    let Held { run, deciding, .. } = held;
    let decoded = |round| Some((Round(round), values(held.round(round)?, |_| true)));
    let all: Vec<_> = run.rules.rounds_of(height).filter_map(decoded).collect();
    let of_member = |origin: &Origin| {
        let rounds = all
            .iter()
            .map(|(round, values)| (*round, values.clipped(&run.rules.manifest, *origin)));
        let rounds: Vec<_> = rounds.filter(|(_, values)| !values.is_empty()).collect();
        let member = *deciding.state().roster().id(*origin)?;
        (!rounds.is_empty()).then_some(MemberHeight { member, rounds })
    };
    members.iter().filter_map(of_member).collect()
}
