//! Connects [`crate::spsa::rating`] to certified records, to this node's report, and to a height's outcome.

use std::ops::Range;

use super::ProjectedTraining;
use super::records::Records;
use super::worker::Job;
use crate::base::id::{Origin, Round};
use crate::base::sample::KeyedRng;
use crate::base::time::Time;
use crate::protocol::RunState;
use crate::protocol::agreed::HeightSettings;
use crate::protocol::deciding::Deciding;
use crate::protocol::run::Run;
use crate::run::manifest::Manifest;
use crate::spsa::aggregation::Values;
use crate::spsa::rating::ballot::{self, Ballot, Circle};
use crate::spsa::rating::job::{
    self, MemberHeight, Objections, RatedRecord, RatingJob, Sample, Sampler,
};
use crate::spsa::size::RoundSize;
use crate::spsa::update::PageChange;

/// The place of a ballot in a report: after the learning rate and the size of rounds.
pub(super) const BALLOT_START: usize = 1 + RoundSize::LEN;

/// A verdict changes the model notably if it rejects one in this number of members.
pub(super) const NOTABLE_PART: usize = 8;

/// What this node rates, and what it has found.
pub(super) struct Rating {
    sampler: Sampler,
    objections: Objections,
}

impl Rating {
    /// `None` if the run has no ratings.
    pub(super) fn new(run: &Run) -> Option<Rating> {
        if !run.rules.manifest.has_spsa_defense() {
            return None;
        }
        // Only this node can make this signature, and it is never sent.
        let draws = run.rules.manifest.draws();
        let signature = run.keys.sign(&blake3::derive_key("rumormill v24 rater", &draws.0));
        let secret = KeyedRng::new("rumormill v24 ratings", &draws, &[&signature.0]);
        let sampler = Sampler::new(secret, run.rules.manifest.rounds_per_height);
        Some(Rating { sampler, objections: Objections::new() })
    }

    /// This node's ballot in a height.
    pub(super) fn ballot(
        &self,
        run: &Run,
        deciding: &Deciding,
        settings: &HeightSettings,
    ) -> Ballot {
        let Some(me) = deciding.chain.origin_at(&run.me, settings) else {
            return Ballot::default();
        };
        let circle = Circle::new(settings.roster_len);
        let roster = deciding.state().roster();
        let objection = |subject| self.objections.get(roster.id(subject)?).copied();
        Ballot::new(&Vec::from_iter(circle.subjects(me).map(objection)))
    }
}

impl ProjectedTraining {
    /// The next probes along records of the newest certified heights, if they are due.
    pub(super) fn next_rating(
        &mut self,
        run: &Run,
        deciding: &Deciding,
        now: Time,
    ) -> Option<RatingJob> {
        let manifest = &run.rules.manifest;
        let settings = deciding.settings(deciding.certified().checked_sub(1)?)?;
        if manifest.momentum_len(settings.roster_len).is_some()
            && !manifest.subspace.overrides.parts.ratings
        {
            return None;
        }
        let duty = settings.subspace().duty.as_ref()?;
        let me = deciding.chain.origin_at(&run.me, settings)?;
        let Sample { rounds, new_heights } =
            self.rating.as_mut()?.sampler.next(deciding.certified(), now)?;
        let plan = deciding.settings(run.rules.height_of(rounds.start))?.subspace().spsa?;
        let to_model = self.to_measured_model(run, &rounds)?;
        let rounds = self.decoded(run, deciding, rounds);
        let count = |origin| rounds.iter().map(|(_, values)| values.count(origin)).sum::<usize>();
        let circle = Circle::new(settings.roster_len);
        let subjects =
            Vec::from_iter(circle.subjects(me).filter(|other| duty.members.contains(other)));
        let mut members = [&subjects[..], &[me]].concat();
        let heights =
            new_heights.map(|height| self.heights_of(run, deciding, height, &members)).collect();
        let sampler = &mut self.rating.as_mut()?.sampler;
        members.retain(|member| count(*member) > 0);
        let whole = plan.table.probes() * rounds.len();
        let id = |origin| deciding.state().roster().id(origin).copied();
        let rejected = rejected_before(deciding.state(), deciding.certified(), 1);
        let record = |origin: Origin| {
            let mut step = Vec::new();
            for &(round, ref values) in &rounds {
                let pages = (0..).zip(values.step_along(manifest, origin, whole));
                step.extend(pages.map(|(page, to)| PageChange {
                    round,
                    page,
                    from: [].into(),
                    to,
                }));
            }
            Some(RatedRecord {
                member: id(origin)?,
                is_rejected: rejected.contains(&origin),
                share: count(origin) as f64 / whole as f64,
                step,
            })
        };
        Some(RatingJob {
            rater: run.me,
            subjects: subjects.into_iter().filter_map(id).collect(),
            faulty_share: duty.faulty() as f64 / (duty.members.len() - 1).max(1) as f64,
            to_model,
            rows: job::rows(plan.rows, members.len()).min(manifest.batch),
            secret: sampler.rows_secret(),
            sketch_signs: sampler.sketch_signs,
            heights,
            records: members.into_iter().filter_map(record).collect(),
        })
    }

    /// All records of these rounds.
    fn decoded(&self, run: &Run, deciding: &Deciding, rounds: Range<u64>) -> Vec<(Round, Values)> {
        let decoded =
            |round| Some((Round(round), self.probed_values(run, deciding, round, |_| true)?));
        rounds.filter_map(decoded).collect()
    }

    /// The values of those members that have any in a height.
    fn heights_of(
        &self,
        run: &Run,
        deciding: &Deciding,
        height: u64,
        members: &[Origin],
    ) -> Vec<MemberHeight> {
        let all = self.decoded(run, deciding, run.rules.rounds_of(height));
        let of_member = |origin: Origin| {
            let rounds = all
                .iter()
                .map(|(round, values)| (*round, values.clipped(&run.rules.manifest, origin)));
            let rounds = Vec::from_iter(rounds.filter(|(_, values)| !values.is_empty()));
            let member = *deciding.state().roster().id(origin)?;
            (!rounds.is_empty()).then_some(MemberHeight { member, rounds })
        };
        members.iter().copied().filter_map(of_member).collect()
    }

    /// The changes that lead to the mean model at which these rounds were measured. Members that were
    /// ahead have lacked the last updates, and the middle is as fair to them as to the others. No
    /// update of these rounds is in it, since that would depend on the rated records.
    fn to_measured_model(&self, run: &Run, rounds: &Range<u64>) -> Option<Vec<PageChange>> {
        let rules = &run.rules;
        let oldest = rounds.end.saturating_sub(rules.manifest.subspace.staleness.into());
        let mut changes = self.take_back_from(rules, Round(rounds.start))?;
        let last = self.rounds.between(rules, rounds.start, oldest.min(rounds.start))?;
        changes.extend(last.iter().map(PageChange::halved));
        Some(changes)
    }

    /// Takes the results of a job.
    pub(super) fn on_rated(&mut self, objections: Objections, now: Time) {
        let task = self.worker.task.take_if(|task| matches!(task, Job::Rate(_)));
        let (Some(Job::Rate(job)), Some(rating)) = (task, &mut self.rating) else { return };
        let took = now.since(self.worker.since);
        rating.sampler.note_job(took, now);
        rating.objections = objections;
        self.stats.rating = self.stats.rating + took;
        self.stats.forward += job.records.len() as u64 + 1;
    }
}

/// The members that were rejected this number of heights `back` from another one.
pub(super) fn rejected_before(state: &RunState, height: u64, back: u64) -> &[Origin] {
    let outcome = height.checked_sub(back).and_then(|earlier| state.outcome(earlier));
    outcome.map_or(&[], |outcome| &outcome.subspace().rejected)
}

/// Whether the loss that is reported in a height may only show the effect of a new verdict.
///
/// A verdict takes the liars out of rounds in which the others have already pushed back. The models of
/// the next two heights overshoot by that, until later records correct it. A rollback would only lose them.
pub(super) fn follows_new_verdict(state: &RunState, settings: &HeightSettings) -> bool {
    let rejected = |back| rejected_before(state, settings.height, back);
    // A report has the loss of the model two heights back.
    [2, 3].into_iter().any(|back| {
        let new = rejected(back).iter().filter(|member| !rejected(back + 1).contains(member));
        new.count() * NOTABLE_PART >= settings.active.len().max(1)
    })
}

/// The members whose records of a height have no weight. Until the height is decided, a round gets
/// the last verdict that is known when it is aggregated.
pub(super) fn rejected_so_far(run: &Run, deciding: &Deciding, records: Records<'_>) -> Vec<Origin> {
    match deciding.certified_digest(records.settings.height) {
        Some(_) => rejected(&run.rules.manifest, records),
        None => rejected_before(records.state, deciding.certified(), 1).to_vec(),
    }
}

/// The members that the ballots of a decided height reject.
pub(super) fn rejected(manifest: &Manifest, records: Records<'_>) -> Vec<Origin> {
    let Records { state, settings, .. } = records;
    if !manifest.has_spsa_defense() {
        return Vec::new();
    }
    let Some(duty) = &settings.subspace().duty else { return Vec::new() };
    let ballot = |&rater: &Origin| {
        let bytes =
            records.report(rater).and_then(|report| report.get(BALLOT_START..)?.first_chunk());
        (rater, bytes.map_or(Ballot::default(), |bytes| Ballot::from_bytes(*bytes)))
    };
    let raters = duty.members.iter().filter(|rater| !state.is_excluded(**rater, settings.height));
    ballot::rejected(
        &Circle::new(settings.roster_len),
        &Vec::from_iter(raters.map(ballot)),
        rejected_before(state, settings.height, 1),
        duty.faulty(),
    )
}
