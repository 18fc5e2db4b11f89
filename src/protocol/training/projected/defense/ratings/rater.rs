//! This node's probes along the records of others, and its ballot.

use std::ops::Range;

use crate::base::id::{Origin, Round};
use crate::base::sample::KeyedRng;
use crate::base::time::Time;
use crate::protocol::agreed::height::HeightSettings;
use crate::protocol::deciding::Deciding;
use crate::protocol::run::Run;
use crate::protocol::training::projected::applied::Applied;
use crate::protocol::training::projected::defense::interface::{Examiner, rejected_before};
use crate::protocol::training::projected::estimator::spsa::updates::values;
use crate::protocol::training::projected::records::Held;
use crate::spsa::aggregation::Values;
use crate::spsa::rating::ballot::{Ballot, Circle};
use crate::spsa::rating::job::{
    self, MemberHeight, Objections, RatedRecord, RatingJob, Sample, Sampler,
};
use crate::spsa::update::PageChange;

/// What this node rates, and what it has found.
pub(in crate::protocol) struct Rater {
    sampler: Sampler,
    objections: Objections,
}

impl Rater {
    pub(crate) fn new(run: &Run) -> Rater {
        // Only this node can make this signature, and it is never sent.
        let draws = run.rules.manifest.draws();
        let signature = run.keys.sign(&blake3::derive_key("rumormill v24 rater", &draws.0));
        let secret = KeyedRng::new("rumormill v24 ratings", &draws, &[&signature.0]);
        let sampler = Sampler::new(secret, run.rules.manifest.rounds_per_height);
        Rater { sampler, objections: Objections::new() }
    }
}

impl Examiner for Rater {
    fn next_job(&mut self, held: Held<'_>, applied: &Applied, now: Time) -> Option<RatingJob> {
        let Held { run, deciding, .. } = held;
        let manifest = &run.rules.manifest;
        let settings = deciding.settings(deciding.certified().checked_sub(1)?)?;
        // Where momenta fit, they judge instead.
        if manifest.momentum_len(settings.roster_len).is_some()
            && !manifest.subspace.overrides.parts.ratings
        {
            return None;
        }
        let duty = settings.projected().duty.as_ref()?;
        let me = deciding.chain.origin_at(&run.me, settings)?;
        let Sample { rounds, new_heights } = self.sampler.next(deciding.certified(), now)?;
        let plan = deciding.settings(run.rules.height_of(rounds.start))?.projected().spsa().plan;
        let to_model = to_measured_model(run, applied, &rounds)?;
        let rounds = decoded(held, rounds);
        let count = |origin| rounds.iter().map(|(_, values)| values.count(origin)).sum::<usize>();
        let circle = Circle::new(settings.roster_len);
        let subjects: Vec<Origin> =
            circle.subjects(me).filter(|other| duty.members.contains(other)).collect();
        let mut members = [&subjects[..], &[me]].concat();
        let heights = new_heights.map(|height| heights_of(held, height, &members)).collect();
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
            secret: self.sampler.rows_secret(),
            sketch_signs: self.sampler.sketch_signs,
            heights,
            records: members.into_iter().filter_map(record).collect(),
        })
    }

    fn note(&mut self, objections: Objections, took: Time, now: Time) {
        self.sampler.note_job(took, now);
        self.objections = objections;
    }

    fn report(&self, run: &Run, deciding: &Deciding, settings: &HeightSettings) -> Vec<u8> {
        let Some(me) = deciding.chain.origin_at(&run.me, settings) else {
            return Ballot::default().to_bytes().into();
        };
        let roster = deciding.state().roster();
        let objection = |subject| self.objections.get(roster.id(subject)?).copied();
        let objections: Vec<_> =
            Circle::new(settings.roster_len).subjects(me).map(objection).collect();
        Ballot::new(&objections).to_bytes().into()
    }
}

/// All records of these rounds.
fn decoded(held: Held<'_>, rounds: Range<u64>) -> Vec<(Round, Values)> {
    rounds.filter_map(|round| Some((Round(round), values(held.round(round)?, |_| true)))).collect()
}

/// The values of those members that have any in a height.
fn heights_of(held: Held<'_>, height: u64, members: &[Origin]) -> Vec<MemberHeight> {
    let Held { run, deciding, .. } = held;
    let all = decoded(held, run.rules.rounds_of(height));
    let of_member = |origin: Origin| {
        let rounds =
            all.iter().map(|(round, values)| (*round, values.clipped(&run.rules.manifest, origin)));
        let rounds: Vec<_> = rounds.filter(|(_, values)| !values.is_empty()).collect();
        let member = *deciding.state().roster().id(origin)?;
        (!rounds.is_empty()).then_some(MemberHeight { member, rounds })
    };
    members.iter().copied().filter_map(of_member).collect()
}

/// The changes that lead to the mean model at which these rounds were measured. Members that were
/// ahead have lacked the last updates, and the middle is as fair to them as to the others. No
/// update of these rounds is in it, since that would depend on the rated records.
fn to_measured_model(run: &Run, applied: &Applied, rounds: &Range<u64>) -> Option<Vec<PageChange>> {
    let rules = &run.rules;
    let oldest = rounds.end.saturating_sub(rules.manifest.subspace.staleness.into());
    let mut changes = applied.take_back_from(Round(rounds.start))?;
    let last = applied.between(rounds.start, oldest.min(rounds.start))?;
    changes.extend(last.iter().map(PageChange::halved));
    Some(changes)
}
