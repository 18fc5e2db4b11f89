//! The steps of a built-in model: AdamW in all parameters.
//!
//! The member's weights are always `agreed + own_part · residual`, plus its steps since each fragment's last cut. So a pseudo-gradient
//! follows without a copy of older weights.

use std::ops::Range;

use super::adamw::AdamW;
use super::fragment::Fragment;
use super::job::{Job, LastRecord, Trained};
use super::member::Member;
use super::orthogonal::Orthogonalizer;
use super::outer::Outer;
use super::update::Update;
use crate::base::float::pow2_f64;
use crate::model::params::{Layout, State};

/// A step with a larger gradient is skipped, because its square would not be finite.
const GRADIENT_MAX: f32 = 1e18;

/// A member that takes its steps itself. Its weights and moments are lost in a restart, which costs a round or two.
pub struct BuiltIn {
    /// Its residual and records.
    pub member: Member,
    /// Its own weights, from the first round on.
    weights: Option<State>,
    optimizer: AdamW,
    orthogonalizer: Option<Orthogonalizer>,
    outer: Option<Outer>,
    /// The factor that makes up for rounding its steps up.
    shortening: f64,
    gradient: Vec<f32>,
    last: Option<LastCut>,
}

/// The last job, and the steps since its cut.
struct LastCut {
    job: Job,
    /// The steps of its round.
    steps: u16,
    taken: u16,
}

impl BuiltIn {
    /// A member that has not trained yet.
    pub fn new(member: Member, orthogonalizer: Option<Orthogonalizer>) -> BuiltIn {
        let (optimizer, gradient) = Default::default();
        BuiltIn {
            member,
            weights: None,
            optimizer,
            orthogonalizer,
            outer: None,
            shortening: 1.0,
            gradient,
            last: None,
        }
    }

    /// Trains a round of at least `due` steps, with those since the last cut. `backward` writes the gradient of a step at some weights,
    /// and returns the loss. It gets the step's number in the round. A step without a finite loss is skipped.
    pub fn train(
        &mut self,
        job: &Job,
        due: f64,
        agreed: &State,
        mut backward: impl FnMut(usize, &State, &mut [f32]) -> f64,
    ) -> Trained {
        if job.resends {
            self.last.iter_mut().for_each(|last| last.job.plan.fragment = job.plan.fragment);
            let open = self.member.open(job);
            return self.member.close(&open, 0, Vec::new(), None);
        }
        let (fit, overlaps) = (self.member.fit, self.member.overlaps);
        let (part, steps) = (fit.own_part as f32, due.ceil() as u16);
        self.shortening =
            if fit.exact_shares > 0 && steps > 0 { due / f64::from(steps) } else { 1.0 };
        let last = self.last.take().filter(|_| overlaps && job.last != LastRecord::Void);
        let weights = self.weights.get_or_insert_with(|| agreed.clone());
        let merged = last.as_ref().map_or(Fragment::WHOLE, |last| last.job.plan.fragment);
        match last {
            Some(_) => add_residual(&self.member, merged, -part, weights),
            None => weights.values_mut().copy_from_slice(agreed.values()),
        }
        let open = self.member.open(job);
        add_residual(&self.member, merged, part, weights);
        if job.last == LastRecord::Void {
            (self.optimizer, self.outer) = (AdamW::default(), None);
            self.orthogonalizer.iter_mut().for_each(Orthogonalizer::forget);
        }
        self.gradient.resize(agreed.layout().dim(), 0.0);
        let taken = last.map_or(0, |last| last.taken);
        for step in taken..steps {
            self.step(job, f64::from(step) / f64::from(steps), step.into(), &mut backward);
        }
        let BuiltIn { member, weights: Some(weights), gradient, outer, .. } = self else {
            unreachable!("set above")
        };
        let range = member.range(job.cut);
        *outer = outer.take().or_else(|| Outer::new(&fit, agreed));
        if let Some(outer) = outer {
            outer.observe((&fit, job), agreed, range.clone(), gradient);
        }
        subtract(weights, agreed, &range, gradient);
        if let Some(outer) = outer {
            outer.lengthen(&fit, range.start, &mut gradient[range.clone()]);
        }
        member.accumulate(range.start, fit.residual_decay as f32 - part, &gradient[range.clone()]);
        let trained = member.close(&open, steps.max(taken), Vec::new(), None);
        if overlaps {
            weights.values_mut()[range.clone()].copy_from_slice(&agreed.values()[range]);
            add_residual(member, job.cut, part, weights);
            self.last = Some(LastCut { job: open.job, steps: trained.steps, taken: 0 });
        }
        trained
    }

    /// The last job and the number of the next step after it, if the member may take one while its record travels.
    pub fn next_ahead(&self) -> Option<(&Job, usize)> {
        let LastCut { job, steps, taken } = self.last.as_ref()?;
        (*taken < job.steps_ahead(*steps))
            .then_some((job, usize::from(*steps) + usize::from(*taken)))
    }

    /// Takes the step that [`BuiltIn::next_ahead`] names, if there is one.
    pub fn train_ahead(&mut self, mut backward: impl FnMut(usize, &State, &mut [f32]) -> f64) {
        let Some((job, step)) = self.next_ahead().map(|(job, step)| (job.clone(), step)) else {
            return;
        };
        self.step(&job, step as f64 / f64::from(job.steps.max(1)), step, &mut backward);
        self.last.iter_mut().for_each(|last| last.taken += 1);
    }

    /// Lets the member's own weights follow an update of the agreed model.
    pub fn follow(&mut self, update: &Update, is_undone: bool, threads: usize) {
        if let Some(weights) = self.weights.as_mut().filter(|_| self.last.is_some()) {
            update.apply(weights, is_undone, threads);
        }
    }

    /// Notes that the agreed model has become another one. The next round begins there.
    pub fn rebase(&mut self) {
        (self.last, self.outer) = (None, None);
    }

    /// Takes a step after this part of a job's round.
    fn step(
        &mut self,
        job: &Job,
        part: f64,
        step: usize,
        backward: &mut impl FnMut(usize, &State, &mut [f32]) -> f64,
    ) {
        let BuiltIn { member, weights: Some(weights), optimizer, gradient, shortening, .. } = self
        else {
            return;
        };
        if backward(step, weights, gradient).is_finite()
            && gradient.iter().fold(true, |all, grad| all & (grad.abs() < GRADIENT_MAX))
        {
            let factor = job.plan.rate_factor(&member.fit, part);
            let rate = *shortening * job.learning_rate * factor;
            let mut step =
                |weights: &mut State| optimizer.step(weights, gradient, rate, &member.fit);
            match &mut self.orthogonalizer {
                Some(orthogonalizer) => orthogonalizer.step(weights, gradient, step),
                None => step(weights),
            }
        }
    }
}

/// The part of each tensor within a range, and the binary logarithm of its LSB.
fn parts(layout: &Layout, range: &Range<usize>) -> Vec<(Range<usize>, i32)> {
    let within = |at: usize| at.clamp(range.start, range.end);
    let tensors = layout.tensors().iter();
    tensors.map(|own| (within(own.offset)..within(own.offset + own.len), own.lsb_log2)).collect()
}

/// Adds a multiple of a fragment's residual to the weights. The opposite factor undoes that exactly.
fn add_residual(member: &Member, fragment: Fragment, factor: f32, weights: &mut State) {
    for (range, lsb_log2) in parts(weights.layout(), &member.range(fragment)) {
        let scale = factor * pow2_f64(-lsb_log2) as f32;
        let weights = weights.values_mut()[range.clone()].iter_mut();
        for (weight, residual) in weights.zip(&member.residual[range]) {
            *weight = weight.wrapping_add((scale * residual) as i32);
        }
    }
}

/// Writes the difference of two models within a range.
pub(super) fn subtract(weights: &State, agreed: &State, range: &Range<usize>, out: &mut [f32]) {
    for (range, lsb_log2) in parts(agreed.layout(), range) {
        let lsb = pow2_f64(lsb_log2) as f32;
        let pairs = weights.values()[range.clone()].iter().zip(&agreed.values()[range.clone()]);
        for (out, (weight, agreed)) in out[range].iter_mut().zip(pairs) {
            *out = lsb * weight.wrapping_sub(*agreed) as f32;
        }
    }
}
