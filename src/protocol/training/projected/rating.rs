//! Connects [`crate::spsa::rating`] to certified records, to this node's report, and to a height's outcome.

use super::ProjectedTraining;
use super::records::Records;
use super::worker::Job;
use crate::aggregation::quorum::Duty;
use crate::base::id::{NodeId, Origin, Round};
use crate::base::sample::KeyedRng;
use crate::base::time::Time;
use crate::protocol::RunState;
use crate::protocol::agreed::HeightSettings;
use crate::protocol::deciding::Deciding;
use crate::protocol::run::Run;
use crate::run::manifest::Manifest;
use crate::spsa::rating::ballot::{self, Ballot, Circle};
use crate::spsa::rating::drift::{Drifts, Sketched};
use crate::spsa::rating::job::{MemberHeight, Probed, ROW_FACTOR, RatedRecord, RatingJob, Sampler};
use crate::spsa::rating::opinions::{Opinions, Rated};
use crate::spsa::size::RoundSize;
use crate::spsa::update::PageChange;

/// The place of a ballot in a report: after the learning rate and the size of rounds.
pub(super) const BALLOT_START: usize = 1 + RoundSize::LEN;

/// This node as a rater.
pub(super) struct Rater {
    sampler: Sampler,
    opinions: Opinions,
    drifts: Drifts,
}

/// What the results of a job belong to.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Rating {
    pub(super) job: RatingJob,
    height: u64,
    /// The number of values in a whole record.
    whole: usize,
    /// How many of this node's subjects may lie.
    faulty: usize,
}

impl Rater {
    /// `None` if the run has no ratings.
    pub(super) fn new(run: &Run) -> Option<Rater> {
        if !run.rules.manifest.has_ratings() {
            return None;
        }
        // Only this node can make this signature, and it is never sent.
        let draws = run.rules.manifest.draws();
        let signature = run.keys.sign(&blake3::derive_key("rumormill v24 rater", &draws.0));
        let secret = KeyedRng::new("rumormill v24 ratings", &draws, &[&signature.0]);
        Some(Rater {
            sampler: Sampler::new(secret),
            opinions: Opinions::new(run.me),
            drifts: Drifts::default(),
        })
    }

    /// This node's ballot in a height.
    pub(super) fn ballot(
        &mut self,
        run: &Run,
        deciding: &Deciding,
        settings: &HeightSettings,
    ) -> Ballot {
        let Some(me) = deciding.chain.origin_at(&run.me, settings) else {
            return Ballot::default();
        };
        let circle = Circle::new(settings.roster_len);
        let roster = deciding.state().roster();
        let id = |origin| roster.id(origin).copied().unwrap_or(NodeId([0; 32]));
        let subjects = Vec::from_iter(circle.subjects(me).map(id));
        // The ratings of a member that has left would stay as high as they were early in the run.
        let duty = settings.subspace().duty.as_ref();
        let is_on_duty = |own: &Origin| duty.is_some_and(|duty| duty.members.contains(own));
        let present = Vec::from_iter(circle.subjects(me).filter(is_on_duty).map(id));
        let keeps = |member: &NodeId| *member == run.me || present.contains(member);
        self.opinions.keep(keeps);
        self.drifts.keep(keeps);
        let faulty = circle.faulty_part(duty.map_or(0, Duty::faulty));
        let mut objections = self.opinions.objections(&subjects, faulty);
        let has_like_rows = self.opinions.has_like_rows(&subjects, faulty);
        let drifting = if has_like_rows { self.drifts.drifting() } else { Vec::new() };
        for (objection, subject) in objections.iter_mut().zip(&subjects) {
            if drifting.contains(subject) {
                *objection = Some(true);
            }
        }
        Ballot::new(&objections)
    }
}

impl ProjectedTraining {
    /// The next probes along records of the newest certified height, if they are due.
    pub(super) fn next_rating(
        &mut self,
        run: &Run,
        deciding: &Deciding,
        now: Time,
    ) -> Option<Rating> {
        let manifest = &run.rules.manifest;
        let height = deciding.certified().checked_sub(1)?;
        let settings = deciding.settings(height)?;
        let duty = settings.subspace().duty.as_ref()?;
        let me = deciding.chain.origin_at(&run.me, settings)?;
        let plan = settings.subspace().spsa?;
        let round = self.rater.as_mut()?.sampler.round(height, manifest.rounds_per_height, now)?;
        let to_model = self.to_measured_model(run, round)?;
        let values = self.probed_values(run, deciding, round.0, |_| true)?;
        let circle = Circle::new(settings.roster_len);
        let mut heights = Vec::new();
        if self.rater.as_ref()?.sampler.is_first_job() {
            heights = self.heights_of(run, deciding, height, circle.subjects(me).chain([me]));
        }
        let sampler = &mut self.rater.as_mut()?.sampler;
        let mut members = Vec::from_iter(circle.subjects(me).filter(|own| values.count(*own) > 0));
        sampler.keep_some(&mut members);
        members.extend(Some(me).filter(|me| values.count(*me) > 0));
        let whole = plan.table.probes();
        let record = |origin: Origin| {
            let pages = (0..).zip(values.step_along(manifest, origin, whole));
            let change = |(page, to)| PageChange { round, page, from: [].into(), to };
            Some(RatedRecord {
                member: *deciding.state().roster().id(origin)?,
                values: values.count(origin),
                step: pages.map(change).collect(),
            })
        };
        let job = RatingJob {
            to_model,
            rows: (ROW_FACTOR * plan.rows).min(manifest.batch),
            secret: sampler.rows_secret(),
            sketch_signs: sampler.sketch_signs,
            heights,
            records: members.into_iter().filter_map(record).collect(),
        };
        let faulty = circle.faulty_part(duty.faulty());
        Some(Rating { job, height, whole, faulty })
    }

    /// The values of those members that have any in a height.
    fn heights_of(
        &self,
        run: &Run,
        deciding: &Deciding,
        height: u64,
        members: impl Iterator<Item = Origin>,
    ) -> Vec<MemberHeight> {
        let decoded =
            |round| Some((Round(round), self.probed_values(run, deciding, round, |_| true)?));
        let all = Vec::from_iter(run.rules.rounds_of(height).filter_map(decoded));
        let of_member = |origin: Origin| {
            let rounds =
                all.iter().map(|(round, own)| (*round, own.clipped(&run.rules.manifest, origin)));
            let rounds = Vec::from_iter(rounds.filter(|(_, values)| !values.is_empty()));
            let member = *deciding.state().roster().id(origin)?;
            (!rounds.is_empty()).then_some(MemberHeight { member, rounds })
        };
        members.filter_map(of_member).collect()
    }

    /// The changes that lead to the model of a round. Members that were ahead have measured without
    /// the last updates before it. Half of these count, which is as fair to them as to the others.
    fn to_measured_model(&self, run: &Run, round: Round) -> Option<Vec<PageChange>> {
        let rules = &run.rules;
        let oldest = (round.0 + 1).saturating_sub(rules.manifest.subspace.staleness.into());
        let mut changes = self.take_back_from(rules, round)?;
        let last = self.rounds.between(rules, round.0, oldest)?;
        changes.extend(last.iter().map(PageChange::halved));
        Some(changes)
    }

    /// Takes the results of a job.
    pub(super) fn on_rated(&mut self, probed: &Probed, now: Time) {
        let task = self.worker.task.take_if(|task| matches!(task, Job::Rate(_)));
        let (Some(Job::Rate(rating)), Some(rater)) = (task, &mut self.rater) else { return };
        let took = now.since(self.worker.since);
        rater.sampler.note_job(took, now);
        self.stats.rating = self.stats.rating + took;
        self.stats.forward += probed.saved.len() as u64 + 1;
        let records = rating.job.records.iter().zip(&probed.saved);
        let probes = records.map(|(record, &saved)| Rated {
            member: record.member,
            share: record.values as f64 / rating.whole as f64,
            saved,
        });
        rater.opinions.add(rating.height, &Vec::from_iter(probes));
        let heights = rating.job.heights.iter().zip(&probed.sketches);
        let sketched = heights.map(|(own, sketch)| Sketched {
            member: own.member,
            values: own.rounds.iter().map(|(_, values)| values.len()).sum(),
            sketch,
        });
        rater.drifts.add(&Vec::from_iter(sketched), rating.faulty);
    }
}

/// The members that the ballots of the last certified height have rejected.
pub(super) fn last_rejected(state: &RunState) -> &[Origin] {
    state.last().map_or(&[], |outcome| &outcome.subspace().rejected)
}

/// The members that the ballots of a decided height reject.
pub(super) fn rejected(manifest: &Manifest, records: Records<'_>) -> Vec<Origin> {
    let Records { state, settings, .. } = records;
    let Some(duty) = settings.subspace().duty.as_ref().filter(|_| manifest.has_ratings()) else {
        return Vec::new();
    };
    let ballot = |&rater: &Origin| {
        let bytes = records.report(rater).and_then(|own| own.get(BALLOT_START..)?.first_chunk());
        (rater, bytes.map_or(Ballot::default(), |bytes| Ballot::from_bytes(*bytes)))
    };
    let raters = duty.members.iter().filter(|own| !state.is_excluded(**own, settings.height));
    ballot::rejected(
        &Circle::new(settings.roster_len),
        &Vec::from_iter(raters.map(ballot)),
        last_rejected(state),
        duty.faulty(),
    )
}
