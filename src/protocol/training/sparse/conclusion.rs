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
use crate::run::attendance::Attendance;
use crate::run::credit::Credit;
use crate::run::guard;
use crate::sparse::gram::Products;
use crate::sparse::monna::{Ratings, Sender, independent, weigh};
use crate::sparse::outcome::SparseOutcome;
use crate::sparse::plan::Plan;
use crate::sparse::progress::{STRETCH_MAX, Stage};
use crate::sparse::update::{SENDERS_MAX, Weight, gain};

/// A decided round.
pub(super) struct Decided<'a> {
    pub(super) agreed: Agreed<'a>,
    pub(super) settings: &'a HeightSettings,
    /// By origin, without those of excluded members.
    commitments: Vec<Option<Commitment>>,
    /// The records that these name.
    pub(super) records: Vec<(Origin, BlobId)>,
    /// The senders of the round before, whose records the commitments rate.
    rated: Vec<Origin>,
}

/// What the records of a round are worth.
pub(super) struct Weighed {
    /// Its plan of the round after next is still to be made.
    pub(super) outcome: SparseOutcome,
    pub(super) left_out: Vec<Origin>,
    /// The members whose times and losses count, and how many of them may lie.
    pub(super) heard: Vec<Origin>,
    pub(super) faulty: usize,
    pub(super) attendance: Option<Attendance>,
    /// Whether the round does not count.
    pub(super) is_void: bool,
    /// Whether a void round ends the run.
    pub(super) is_ending: bool,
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
        let before = settings.height.checked_sub(1).and_then(|last| state.settings(rules, last));
        let rated = before.map(|before| before.sparse().senders.clone()).unwrap_or_default();
        Decided {
            agreed: Agreed::new(&rules.manifest, state),
            settings,
            commitments,
            records,
            rated,
        }
    }

    /// The records whose products [`Decided::conclude`] needs.
    pub(super) fn ids(&self) -> Vec<BlobId> {
        self.records.iter().map(|(_, id)| *id).collect()
    }

    /// What the round means for later ones.
    pub(super) fn conclude(&self, products: &Products) -> Conclusion {
        let Agreed { manifest, sparse, mut planner, state } = self.agreed;
        let (height, planned) = (self.settings.height, self.settings.sparse().plan);
        let Weighed {
            outcome: mut own,
            left_out,
            heard,
            faulty,
            mut attendance,
            is_void,
            is_ending,
        } = match manifest.has_references() {
            true => self.weigh_by_references(products),
            false => self.weigh_as_they_come(products),
        };
        let heard = heard.into_iter().filter_map(|origin| self.commitment(origin));
        let timings = Vec::from_iter(heard.clone().filter(|_| !is_void).map(|sent| sent.timing));
        let reports = Vec::from_iter(heard.map(|sent| sent.report));
        let mut before = self.agreed.plan(height + 1);
        if let Some(attendance) = attendance.as_ref().filter(|_| manifest.has_progress()) {
            let frozen = self.look_ahead(&mut own, &state.duty(manifest, attendance));
            before.fragment.frozen = before.fragment.frozen.min(frozen);
            planner.outlook = own.outlook;
        }
        let mut added = 0;
        if let Some(attendance) = &mut attendance {
            before.first_step = own.plan.first_step + u64::from(own.plan.steps);
            let counted = before.first_step - self.agreed.steps_done();
            let least = if sparse.overlap { 1 } else { sparse.local_steps.into() };
            added = u64::from(counted < least) + u64::from(is_void);
            attendance.added_heights += added;
        }
        if sparse.overlap {
            // Members take more steps than planned, or fewer. So the run ends only after all steps have counted.
            let left = (sparse.steps - before.first_step).saturating_sub(1);
            before.steps = left.min(before.steps.into()) as u16;
        }
        let senders = self.commitments.iter().flatten().count().min(SENDERS_MAX);
        let timing = before.timing.next(&timings, faulty);
        if manifest.counts_steps_as_taken() && sparse.overlap && timing.step_s > 0.0 {
            planner.stretch =
                (self.needed_step_s(&own, faulty) / timing.step_s).min(STRETCH_MAX as f32) as u16;
        }
        let next = planner.next(&before, timing, senders);
        let learning_rate = state.learning_rate(manifest, 0);
        let Watched { stopping, guard, learning_rate_max, .. } = state.watch_loss(
            manifest,
            state.heights_max(manifest) + added,
            state.agreed_report(manifest, &reports, faulty),
            (planned.duration(sparse, next.timing), next.duration(sparse, next.timing)),
            guard::least_step(learning_rate, false),
        );
        let stopping = if is_void { state.stopping(manifest).postponed(height) } else { stopping };
        let rounds_left = match is_void && is_ending {
            true => 0,
            false => (sparse.steps - next.first_step).div_ceil(next.steps.max(1).into()),
        };
        let stopping = stopping.at_most(height + 2 + rounds_left);
        let rounds = stopping.heights().saturating_sub(height + 2);
        own.next = planner.ending(next, rounds, stopping.is_flat());
        let outcome = HeightOutcome {
            height,
            present: self.commitments.iter().map(Option::is_some).collect(),
            learning_rate_next: learning_rate.min(learning_rate_max),
            stopping: Some(stopping),
            guard,
            credits: self.credits(&own, &left_out, is_void),
            distrusted: left_out,
            attendance,
            method: MethodOutcome::Sparse(own),
        };
        let update = match manifest.stores_verdicts() {
            true => codec::encode(&outcome),
            false => outcome.sparse_bytes(),
        };
        Conclusion { update, outcome, exclusions: Vec::new() }
    }

    /// The time of a step at the slowest member that a round needs, in seconds: the first reference, or the last of `2f + 1`.
    fn needed_step_s(&self, outcome: &SparseOutcome, faulty: usize) -> f32 {
        let references = outcome.counted.iter().take(outcome.references.into());
        let mut times = Vec::from_iter(
            references.filter_map(|(origin, ..)| Some(self.commitment(*origin)?.timing.step_s)),
        );
        let first = times.first().copied().unwrap_or(0.0);
        times.sort_by(f32::total_cmp);
        // Two of three stand in for the first.
        if faulty == 0 {
            times.get(1).map_or(first, |second| first.min(*second))
        } else {
            times.get(2 * faulty).copied().unwrap_or(0.0)
        }
    }

    /// The steps that a member has taken for this round. A short script claims more than that, and one that has ended claims one.
    pub(super) fn taken(&self, origin: Origin) -> u16 {
        let Some(own) = self.commitment(origin) else { return 0 };
        let claimed = own.steps.min(self.agreed.claim_max(&self.settings.sparse().plan));
        let stated =
            own.progress.filter(|own| own.done > 0 && self.agreed.manifest.counts_steps_as_taken());
        let taken = stated.map(|now| {
            let before = self
                .agreed
                .habit(origin)
                .progress
                .filter(|before| before.phase == now.phase && before.done <= now.done);
            now.done - before.map_or(0, |before| before.done)
        });
        u32::from(claimed).min(taken.unwrap_or(u32::MAX)) as u16
    }

    /// The members' credits after this round. One that was not drawn to send keeps its steps in its residual, so these count.
    fn credits(&self, outcome: &SparseOutcome, left_out: &[Origin], is_void: bool) -> Vec<Credit> {
        let Agreed { manifest, state, .. } = self.agreed;
        let (mut credits, round) = (state.credits(manifest), self.settings.sparse());
        for (origin, credit) in (0..).map(Origin).zip(&mut credits).filter(|_| !is_void) {
            let steps = self.commitment(origin).map_or(0, |own| own.steps);
            let has_counted = match round.senders.contains(&origin) {
                true => outcome.counted.iter().any(|(by, _, own)| *by == origin && own.counts()),
                false => !left_out.contains(&origin),
            };
            if steps > 0 && (has_counted || left_out.contains(&origin)) {
                credit.note(self.taken(origin), has_counted);
            }
        }
        credits
    }

    pub(super) fn commitment(&self, origin: Origin) -> Option<&Commitment> {
        self.commitments.get(origin.index())?.as_ref()
    }

    /// The place of a member's record among [`Decided::records`].
    pub(super) fn place(&self, origin: Origin) -> Option<usize> {
        self.records.iter().position(|(sender, _)| *sender == origin)
    }

    /// The place of a member in the ratings.
    pub(super) fn rated_place(&self, origin: Origin) -> Option<usize> {
        self.rated.binary_search(&origin).ok()
    }

    /// The outcome if no record counts.
    pub(super) fn unchanged(&self, plan: Plan) -> SparseOutcome {
        let last = self.agreed.state.last().map(HeightOutcome::sparse);
        let (mut trust, habits) =
            last.map(|last| (last.trust.clone(), last.habits.clone())).unwrap_or_default();
        trust.resize(trust.len().max(self.settings.roster_len), None);
        let (counted, norms) = Default::default();
        SparseOutcome {
            plan,
            next: plan,
            counted,
            norms,
            gain: 1.0,
            is_robust: false,
            trust,
            references: 0,
            habits,
            outlook: None,
            stage: Stage::Training,
        }
    }

    /// The members whose records the commitments rate.
    pub(super) fn rated(&self) -> &[Origin] {
        &self.rated
    }

    /// The median rating of a member's record in the last round. `faulty` of the others' ratings may be false.
    pub(super) fn rating(&self, origin: Origin, faulty: usize) -> Option<f64> {
        let others = (0..).map(Origin).zip(&self.commitments).filter(|(by, _)| *by != origin);
        let ratings = others.filter_map(|(_, sent)| Some(sent.as_ref()?.ratings));
        Ratings::median(ratings, self.rated_place(origin)?, faulty)
    }

    /// Puts the records at these places into an outcome. The products and the weights are theirs.
    pub(super) fn count(
        &self,
        outcome: &mut SparseOutcome,
        places: &[usize],
        products: &Products,
        weights: &[Option<Weight>],
    ) {
        let worth = independent(&products.all, weights);
        outcome.gain = gain(&self.agreed.sparse.fit, outcome.plan.group_log2, worth);
        for (index, (place, weight)) in places.iter().zip(weights).enumerate() {
            let (origin, id) = self.records[*place];
            outcome.counted.extend(weight.map(|weight| (origin, id, weight)));
            outcome.norms.extend(weight.map(|_| products.norm(index) as f32));
        }
    }

    /// Weighs the records in a run without references: one that takes the plain mean, or one of protocol 20. Its medians are those of
    /// whoever has sent, and the tolerance follows from the members that were seen lately.
    fn weigh_as_they_come(&self, products: &Products) -> Weighed {
        let Agreed { manifest, sparse, .. } = self.agreed;
        let (round, records) = (self.settings.sparse(), &self.records);
        let mut outcome = self.unchanged(round.plan);
        let is_absent =
            |origin: &&Origin| self.place(**origin).is_none() && self.agreed.was_seen(**origin);
        let absent = round.senders.iter().filter(is_absent);
        let absent = Vec::from_iter(absent.map(|origin| outcome.trust[origin.index()]));
        let faulty =
            if sparse.monna { manifest.faulty_of(records.len() + absent.len()) } else { 0 };
        let senders = records.iter().map(|&(origin, _)| Sender {
            steps: self.commitment(origin).map_or(0, |commitment| commitment.steps),
            trust: outcome.trust[origin.index()],
            rating: self.rating(origin, faulty),
        });
        let verdicts = weigh(&sparse.fit, &products.all, &Vec::from_iter(senders), &absent, faulty);
        let mut left_out = Vec::new();
        for ((origin, _), verdict) in records.iter().zip(&verdicts) {
            outcome.trust[origin.index()] = verdict.trust;
            left_out.extend(verdict.is_left_out.then_some(*origin));
        }
        let weights = Vec::from_iter(verdicts.iter().map(|verdict| verdict.weight));
        self.count(&mut outcome, &Vec::from_iter(0..records.len()), products, &weights);
        (outcome.is_robust, outcome.references) = (faulty > 0, outcome.counted.len() as u8);
        let origins = || (0..self.settings.roster_len as u16).map(Origin);
        let is_heard = |from: &Origin| self.commitment(*from).is_some() && !left_out.contains(from);
        let heard = Vec::from_iter(origins().filter(is_heard));
        let recent = origins().filter(|origin| self.agreed.was_seen(*origin)).count();
        let faulty =
            manifest.faulty_of(recent.max(heard.len())).min(heard.len().saturating_sub(1) / 2);
        Weighed {
            outcome,
            left_out,
            heard,
            faulty,
            attendance: None,
            is_void: false,
            is_ending: false,
        }
    }
}
