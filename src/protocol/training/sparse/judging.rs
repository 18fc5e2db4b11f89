//! Puts a decided round before the [`judge`], and notes the verdict.

use super::conclusion::{Judge, Tally};
use super::decided::Decided;
use super::steps::Stepping;
use crate::aggregation::quorum::Duty;
use crate::base::id::Origin;
use crate::protocol::agreed::height::HeightOutcome;
use crate::run::attendance::Attendance;
use crate::run::manifest::Manifest;
use crate::sparse::gram::Products;
use crate::sparse::judge::{self, Claim, Memory, Round, Verdict};
use crate::sparse::outcome::{MemberState, SparseOutcome};
use crate::sparse::plan::Plan;

type Decide = fn(&Round<'_>, &mut [Memory]) -> Verdict;

pub(super) struct PresentJudge;

impl Judge for PresentJudge {
    fn tally(&self, round: &Decided<'_>, products: &Products) -> Tally {
        if round.agreed.sparse.monna { round.judged(products) } else { round.averaged(products) }
    }

    fn chain_bytes(&self, manifest: &Manifest, outcome: &HeightOutcome) -> Vec<u8> {
        outcome.verdict(manifest)
    }
}

impl Decided<'_> {
    fn judged(&self, products: &Products) -> Tally {
        let (agreed, planned) = (self.agreed, self.settings.sparse().plan);
        let (mut attendance, duty) =
            agreed.on_duty(self.settings, |origin| Some(self.commitment(origin)?.steps));
        let mut outcome =
            self.unchanged(Plan { steps: 0, first_step: agreed.steps_done(), ..planned });
        let has_steps = agreed.has_steps(self.settings);
        let decide: Decide = if has_steps { judge::judge } else { |_, _| Verdict::default() };
        let verdict = self.ask(decide, &duty, products, &mut outcome);
        if let Some(origin) = verdict.cleared {
            attendance.members[origin.index()].clear();
        }
        for own in &verdict.members {
            attendance.members[own.origin.index()].note(own.finding);
        }
        let stepping = Stepping { round: self, duty: &duty };
        stepping.move_on(&verdict, &mut attendance, &mut outcome);
        let (heard, faulty) = match has_steps {
            true => self.heard(&duty, &attendance, &verdict),
            false => (duty.members.clone(), duty.faulty()),
        };
        attendance.has_only_voters =
            verdict.references.as_ref().is_none_or(|own| own.has_only_voters);
        let is_left_out = |origin: &Origin| attendance.members[origin.index()].is_left_out();
        Tally {
            left_out: self.origins().filter(is_left_out).collect(),
            heard,
            faulty,
            taken: self.origins().map(|origin| stepping.taken(origin)).collect(),
            needed_step_s: stepping.needed_step_s(&verdict),
            is_void: has_steps && verdict.references.is_none(),
            is_ending: agreed.is_ending(&attendance, &duty),
            attendance: Some(attendance),
            habits: Vec::new(),
            outcome,
        }
    }

    /// A round of a run that takes the plain mean. It counts, whoever has sent.
    fn averaged(&self, products: &Products) -> Tally {
        let heard = Vec::from_iter(self.origins().filter(|own| self.commitment(*own).is_some()));
        let duty = Duty { members: heard.clone(), voters: Vec::new(), tolerance: Some(0) };
        let mut outcome = self.unchanged(self.settings.sparse().plan);
        self.ask(judge::mean, &duty, products, &mut outcome);
        let recent = self.origins().filter(|origin| self.agreed.was_seen(*origin)).count();
        let faulty = self.agreed.manifest.faulty_of(recent.max(heard.len()));
        Tally {
            outcome,
            left_out: Vec::new(),
            faulty: faulty.min(heard.len().saturating_sub(1) / 2),
            heard,
            taken: self.origins().map(|origin| self.claimed(origin)).collect(),
            needed_step_s: 0.0,
            attendance: None,
            habits: Vec::new(),
            is_void: false,
            is_ending: false,
        }
    }

    /// Has the round decided, and puts the weights and the judge's memory into the outcome.
    fn ask(
        &self,
        decide: Decide,
        duty: &Duty,
        products: &Products,
        outcome: &mut SparseOutcome,
    ) -> Verdict {
        let (sparse, plan) = (self.agreed.sparse, self.settings.sparse().plan);
        let round = Round {
            fit: &sparse.fit,
            height: self.settings.height,
            duty,
            claims: &Vec::from_iter(self.origins().map(|origin| self.claim(origin))),
            products,
            planned_steps: plan.steps,
            parameters: plan.fragment.range(sparse.parameters() as usize).len(),
            fragment: plan.fragment,
            has_output_bias: judge::has_output_bias(&sparse.tensors),
        };
        outcome.members.resize(outcome.trust.len(), MemberState::default());
        let mut memory = Vec::from_iter(outcome.members.iter().map(|own| own.memory));
        let verdict = decide(&round, &mut memory);
        outcome.trust = memory.iter().map(|own| own.trust).collect();
        outcome.members.iter_mut().zip(memory).for_each(|(own, memory)| own.memory = memory);
        let weighted = verdict.members.iter().filter(|own| own.weight.is_some());
        let (places, weights): (Vec<_>, Vec<_>) =
            weighted.filter_map(|own| Some((self.place(own.origin)?, own.weight))).unzip();
        self.count(outcome, &places, &weights, products);
        if let Some(references) = &verdict.references {
            (outcome.references, outcome.is_robust) =
                (references.origins.len() as u8, duty.faulty() > 0);
        }
        verdict
    }

    fn claim(&self, origin: Origin) -> Claim {
        let (round, claimed) = (self.settings.sparse(), self.claimed(origin));
        Claim {
            steps: if self.agreed.is_exact() { claimed } else { claimed.min(round.plan.steps) },
            is_drawn: round.senders.contains(&origin),
            record: self.place(origin),
            ratings: self.commitment(origin).map(|own| own.ratings).unwrap_or_default(),
            rated_at: self.rated_place(origin),
            gain: self.commitment(origin).map_or(0, |own| own.gain),
            is_harmed: self.commitment(origin).is_some_and(|sent| sent.is_harmed),
            is_off_schedule: self.is_off_schedule(origin),
            leads: self.agreed.manifest.ruleset().sparse.excused_leads && self.leads(origin),
        }
    }

    /// The members whose times and losses count, and how many of them may lie. Scripts that have diverged have no records to send, and
    /// need a rollback all the more. So their losses count in a void round, too.
    fn heard(
        &self,
        duty: &Duty,
        attendance: &Attendance,
        verdict: &Verdict,
    ) -> (Vec<Origin>, usize) {
        let has_trained = |origin: Origin| self.claimed(origin) > 0;
        let in_void = || {
            duty.references(has_trained, |_, _| false)
                .filter(|_| self.agreed.manifest.has_scripts())
        };
        let (all, faulty) = match verdict.references.clone().or_else(in_void) {
            None => return Default::default(),
            Some(references) if references.has_only_voters => {
                (references.origins, references.faulty)
            }
            Some(_) => (
                duty.members.iter().copied().filter(|own| has_trained(*own)).collect(),
                duty.faulty(),
            ),
        };
        let fits = |origin: &Origin| attendance.members[origin.index()].ongoing().is_none();
        let fitting = Vec::from_iter(all.iter().copied().filter(fits));
        (if fitting.len() > 2 * faulty { fitting } else { all }, faulty)
    }
}
