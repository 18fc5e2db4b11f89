//! A learner's probes along the members' momenta ([`crate::spsa::monna`]).

use std::sync::Arc;

use super::draws::Stratum;
use super::{Change, Learner, Replica, inverse};
use crate::base::float::pow2_f64;
use crate::base::id::Round;
use crate::base::sample::KeyedRng;
use crate::model::direction::PAGE_SLOTS;
use crate::model::objective::{Minibatch, Objective};
use crate::model::params::{Layout, coefficient};
use crate::run::manifest::Manifest;
use crate::spsa::monna::job::{JudgingJob, Subject};
use crate::spsa::monna::momenta::{Deviation, Momenta, Space};
use crate::spsa::monna::opinion::{self, Opinion, Opinions};
use crate::spsa::monna::reach::{Losses, Objection, SPANS, Vote};
use crate::spsa::row_parts::Part;
use crate::spsa::update::PageChange;

/// What a member remembers as a judge. It is not stored: after a restart, it begins with the run's
/// scores and the newest heights.
pub(super) struct Judge {
    momenta: Momenta,
    opinions: Opinions,
    objection: Objection,
    /// The length of its probes, where each slot's direction has the length 1.
    width: f64,
}

impl Judge {
    pub(super) fn new(manifest: &Manifest, parameters: usize) -> Judge {
        Judge {
            momenta: Momenta::new(manifest.basis(), parameters),
            opinions: Opinions::default(),
            objection: Objection::default(),
            width: manifest.probe_width().epsilon(),
        }
    }

    fn without_memory(&self) -> Judge {
        Judge {
            momenta: self.momenta.empty(),
            opinions: Opinions::default(),
            objection: Objection::default(),
            width: self.width,
        }
    }
}

/// The loss of some rows.
struct Loss {
    objective: Arc<dyn Objective>,
    strata: Vec<Stratum>,
}

/// A change of the model, in exact integers.
enum Step {
    /// For each parameter.
    Words(Vec<i32>),
    /// For each slot of some pages.
    Pages(Vec<(Round, u32, Vec<i64>)>),
}

impl Step {
    fn new(space: &Space, vector: &[f32], factor: f64, layout: &Layout) -> Step {
        match space {
            Space::Parameters => {
                let mut words = vec![0; vector.len()];
                for tensor in layout.tensors() {
                    let factor = (factor * pow2_f64(-tensor.unit_log2())) as f32;
                    let range = tensor.offset..tensor.offset + tensor.len;
                    for (word, number) in words[range.clone()].iter_mut().zip(&vector[range]) {
                        *word = (factor * number) as i32;
                    }
                }
                Step::Words(words)
            }
            Space::Slots(rounds) => {
                let scaled = |value: &f32| coefficient(factor * f64::from(*value));
                let mut pages = Vec::new();
                for (round, range) in rounds {
                    for (number, page) in (0..).zip(vector[range.clone()].chunks(PAGE_SLOTS)) {
                        pages.push((*round, number, page.iter().map(scaled).collect()));
                    }
                }
                Step::Pages(pages)
            }
        }
    }
}

impl Learner {
    /// Probes the momenta of a job's subjects, and returns what this member then thinks of them. The
    /// model is the same afterwards, since additions are exact.
    pub fn judge(&mut self, job: &JudgingJob) -> Opinions {
        let Some(mut judge) = self.judge.take() else { return Opinions::default() };
        let opinions = self.at_model_of(job, |learner| {
            if job.to_certified.is_none() {
                let (slopes, vote) = learner.slopes_and_vote(&mut judge, job);
                judge.opinions.of.retain(|id, _| job.subjects.iter().any(|it| it.member == *id));
                opinion::remember(&mut judge.opinions, &slopes);
                return Opinions { vote, ..judge.opinions.clone() };
            }
            let (slopes, vote) = learner.slopes_and_vote(&mut judge.without_memory(), job);
            let opinion =
                |(subject, slope): (Subject, f64)| (subject.member, Opinion(slope as f32));
            Opinions { of: opinion::standardized(&slopes).into_iter().map(opinion).collect(), vote }
        });
        self.judge = Some(judge);
        opinions
    }

    /// The vote that harms most, as a lying judge would cast it.
    pub(crate) fn worst_vote(&mut self, job: &JudgingJob) -> Vote {
        self.at_model_of(job, |learner| {
            let Some(loss) = learner.judged_rows(job) else { return Vote::NOTHING };
            let middle = learner.loss(&loss);
            Vote::by_losses(learner.losses_without(job, &loss, middle).map(|loss| -loss))
        })
    }

    /// Does some `work` on the model that a job is about.
    fn at_model_of<T>(&mut self, job: &JudgingJob, work: impl FnOnce(&mut Learner) -> T) -> T {
        let changes = Change::all(job.to_certified.clone().unwrap_or_default());
        self.apply(&changes);
        let result = work(self);
        self.apply(&inverse(&changes));
        result
    }

    /// The slope of each subject that has new records, and the vote.
    fn slopes_and_vote(
        &mut self,
        judge: &mut Judge,
        job: &JudgingJob,
    ) -> (Vec<(Subject, f64)>, Vote) {
        judge.momenta.add(&job.subjects, &job.heights);
        let Some(loss) = self.judged_rows(job) else { return Default::default() };
        let middle = self.loss(&loss);
        if !middle.is_finite() {
            return Default::default();
        }
        let slopes = self.probe_momenta(job, judge, &loss, middle);
        (slopes, self.vote(&mut judge.objection, job, &loss, middle))
    }

    fn vote(
        &mut self,
        objection: &mut Objection,
        job: &JudgingJob,
        loss: &Loss,
        middle: f64,
    ) -> Vote {
        if job.taken_back.iter().all(Vec::is_empty) {
            *objection = Objection::default();
            return Vote::NOTHING;
        }
        objection.vote(self.losses_without(job, loss, middle))
    }

    /// The loss that each vote would leave. `middle` is the one at the model.
    fn losses_without(&mut self, job: &JudgingJob, loss: &Loss, middle: f64) -> Losses {
        let mut losses = [middle; SPANS + 1];
        for (span, changes) in job.taken_back.iter().enumerate() {
            self.apply(&Change::all(changes.clone()));
            losses[span + 1] = if changes.is_empty() { losses[span] } else { self.loss(loss) };
        }
        self.apply(&inverse(&Change::all(job.taken_back.concat())));
        losses
    }

    /// How much the loss falls by a step along the deviation of each subject that has new records,
    /// at the length of that deviation's noise. `middle` is the loss at the model.
    fn probe_momenta(
        &mut self,
        job: &JudgingJob,
        judge: &Judge,
        loss: &Loss,
        middle: f64,
    ) -> Vec<(Subject, f64)> {
        let has_sent = |subject: &&Subject| {
            job.heights.iter().flatten().any(|sent| sent.member == subject.member)
        };
        let senders: Vec<Subject> = job.subjects.iter().filter(has_sent).copied().collect();
        let space = judge.momenta.space();
        let mut probed = Vec::new();
        for Deviation { subject, vector, square, noise } in
            judge.momenta.deviations(&space, &senders)
        {
            // All probes are equally wide, so that they differ by their slopes and not by rounding.
            let step = Step::new(&space, &vector, judge.width / square.sqrt(), self.state.layout());
            let before = if job.is_two_sided { self.loss_at(&step, 1, loss) } else { middle };
            let slope = (before - self.loss_at(&step, -1, loss)) * (square / noise).sqrt();
            probed.push((subject, if slope.is_finite() { slope } else { f64::MIN }));
        }
        probed
    }

    /// The loss after this `multiple` of a step.
    fn loss_at(&mut self, step: &Step, multiple: i32, loss: &Loss) -> f64 {
        self.shift(step, 0, multiple);
        let after = self.loss(loss);
        self.shift(step, multiple, 0);
        after
    }

    /// Takes the model `from` one multiple of a step `to` another.
    fn shift(&mut self, step: &Step, from: i32, to: i32) {
        match step {
            Step::Words(words) => {
                for (value, word) in self.state.values_mut().iter_mut().zip(words) {
                    *value = value.wrapping_add(word.wrapping_mul(to - from));
                }
            }
            Step::Pages(pages) => {
                let change = |(round, page, slots): &(Round, u32, Vec<i64>)| {
                    let times = |by: i32| slots.iter().map(|it| it * i64::from(by)).collect();
                    PageChange { round: *round, page: *page, from: times(from), to: times(to) }
                };
                self.apply(&Change::all(pages.iter().map(change).collect()));
            }
        }
    }

    fn loss(&mut self, Loss { objective, strata }: &Loss) -> f64 {
        let Learner { state, scratch, .. } = self;
        let of_stratum =
            |it: &Stratum| it.weight * objective.losses(state, &[None], &it.rows, scratch)[0];
        strata.iter().map(of_stratum).sum()
    }

    /// The new rows of a job, which are drawn as those of a record are.
    fn judged_rows(&mut self, job: &JudgingJob) -> Option<Loss> {
        let mut rng = KeyedRng::from_seed("rumormill v26 judged rows", job.secret, 0);
        let holders = job.row_holders.as_deref();
        let part = holders.map(|holders| Part::new(&job.judge, holders, self.population));
        if let Some(draws) = self.balanced_draws(None, None) {
            let strata = draws.minibatch(rng, job.rows as usize, part.as_ref());
            return Some(Loss { objective: Arc::clone(&draws.objective), strata });
        }
        let rows = self.rows.as_deref().map(Vec::as_slice);
        let rows = self.draw_rows(&mut rng, job.rows as usize, rows, part.as_ref());
        let minibatch = self.objective.minibatch(&self.state, &rows, job.secret, &mut self.scratch);
        let rows = minibatch.or(&*self.objective, &rows)?.1.into_owned();
        let objective = match minibatch {
            Minibatch::Made(objective) => objective,
            _ => Arc::clone(&self.objective),
        };
        Some(Loss { objective, strata: vec![Stratum { rows, weight: 1.0 }] })
    }
}
