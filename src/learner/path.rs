//! Local steps: a member trains alone within the subspace that a round's directions span.
//!
//! ```text
//! u = 0
//! H times:  s ← projected gradients of the next minibatch's loss at θ + S·u, along all slots
//!           u ← u − η · s / min(K, 4096)
//! record:   the mean of all s
//! ```
//!
//! `S·u` adds `u` times the directions to the parameters. Other members can rebuild where the steps led, because the
//! displacement lies in the subspace. With one step, the record is an ordinary projected gradient.
//!
//! The gradients of a language model's parameters differ by orders of magnitude. So each step's gradient is first divided by the usual size
//! of each parameter's gradients along the path ([`SecondMoment`]).
//!
//! If the loss exceeds twice that of the base model and twice that at the start of the path, the steps are too long. Then the
//! member begins its path anew with steps of a quarter of the length. Its record is a quarter of the mean projected gradient, so the
//! round still leads to where the path led. The next path begins with the agreed steps again, because auditors know only
//! these. If half of the members had to shorten their steps, the agreed ones become shorter ([`crate::subspace::learning_rate`]).
//!
//! The steps are made on the member's model itself, and taken back at the end. Both are exact additions of integers. So
//! no second model is held, and each auditor comes to the same projected gradients.

use std::sync::Arc;

use super::{Learner, seed};
use crate::base::id::NodeId;
use crate::model::direction::{PAGE_SLOTS, Page};
use crate::model::objective::{Minibatch, Objective};
use crate::model::params::{Update, coefficients};
use crate::subspace::job::{Assignment, LocalPath};
use crate::subspace::projection::scaled_gradient;
use crate::subspace::second_moment::SecondMoment;

/// Steps that are too long are divided by this.
const SHORTENING: f64 = 4.0;

/// The smallest part of the agreed steps.
const SHORTENED_MIN: f64 = 1e-6;

/// Where the steps of a page have led, and the sums of its projected gradients.
struct PagePath {
    page: Page,
    displacement: Arc<[i64]>,
    grads: Vec<f64>,
}

impl Learner {
    /// The mean projected gradients along a member's path, by slot of the assignment. They are NaN if there is nothing to measure.
    pub(super) fn along_path(
        &mut self,
        assignment: &Assignment,
        path: LocalPath,
        node: &NodeId,
        rows: Option<&[u32]>,
        objective: Option<&dyn Objective>,
    ) -> Vec<f64> {
        let steps = usize::from(path.steps.max(1));
        let (batch, drawn) = (self.batch, self.draw(node, assignment.round, rows, steps));
        let mut pages: Vec<PagePath> = (0..)
            .zip((0..self.projecting.slots).step_by(PAGE_SLOTS))
            .map(|(page, first)| PagePath {
                page: self.basis.page(assignment.round, page),
                displacement: Arc::default(),
                grads: vec![0.0; (self.projecting.slots - first).min(PAGE_SLOTS)],
            })
            .collect();
        let own = Arc::clone(&self.objective);
        let objective = objective.unwrap_or(&*own);
        let mut worst = f64::INFINITY;
        let mut second_moment = objective.needs_preconditioner().then(SecondMoment::default);
        let (mut measured, mut step, mut part) = (0, 0, 1.0);
        while let Some(rows) = drawn.chunks(batch).nth(step) {
            let seed = seed(&self.basis.draws, node, assignment.round).wrapping_add(step as u64);
            let loss = self.add_grads(objective, seed, rows, &mut pages, second_moment.as_mut());
            measured += u32::from(loss.is_some());
            if step == 0 {
                worst = loss
                    .map_or(f64::INFINITY, |loss| too_high(loss.max(self.projecting.base_loss)));
            }
            let is_worse = loss.is_some_and(|loss| loss.is_nan() || loss > worst);
            let is_suspect = is_worse && step > 0 && part > SHORTENED_MIN;
            if is_suspect && self.is_raised(objective, loss, rows, &mut pages) {
                part /= SHORTENING;
                self.projecting.shortened = self.projecting.shortened.min(part);
                pages.iter_mut().for_each(|walked| walked.grads.fill(0.0));
                second_moment = second_moment.map(|_| SecondMoment::default());
                (measured, step) = (0, 0);
                continue;
            }
            step += 1;
            if step < steps {
                self.go(&mut pages, path.rate * part);
            }
        }
        self.go_back(&mut pages);
        // Without a measured step, this is NaN.
        let unit = part / f64::from(measured);
        let mean = |slot: usize| pages[slot / PAGE_SLOTS].grads[slot % PAGE_SLOTS] * unit;
        assignment.slots.iter().map(|slot| mean(slot.0 as usize)).collect()
    }

    /// Goes back to where the path began, and compares the loss on these rows there. It is as high for rows that are
    /// unlike all others. Then the steps are right, and the next one leads on.
    fn is_raised(
        &mut self,
        objective: &dyn Objective,
        loss: Option<f64>,
        rows: &[u32],
        pages: &mut [PagePath],
    ) -> bool {
        self.go_back(pages);
        let before = objective.losses(&self.state, &[None], rows, &mut self.scratch)[0];
        loss.is_none_or(|loss| loss.is_nan() || loss > too_high(before))
    }

    /// Back to where the path began.
    fn go_back(&mut self, pages: &mut [PagePath]) {
        let back = pages.iter_mut().map(|walked| Update {
            page: walked.page,
            from: std::mem::take(&mut walked.displacement),
            to: Arc::default(),
        });
        let back: Vec<Update> = back.filter(|update| !update.from.is_empty()).collect();
        self.update(&back);
    }

    /// Adds the projected gradients at the present model. Returns the loss, or `None` if there is nothing to measure. Losses on rows that
    /// the model writes itself cannot be compared, so they count as zero.
    fn add_grads(
        &mut self,
        objective: &dyn Objective,
        seed: u64,
        rows: &[u32],
        pages: &mut [PagePath],
        second_moment: Option<&mut SecondMoment>,
    ) -> Option<f64> {
        let minibatch = objective.minibatch(&self.state, rows, seed, &mut self.scratch);
        let is_drawn = matches!(minibatch, Minibatch::Drawn);
        let (on, rows) = minibatch.or(objective, rows)?;
        let (loss, gradient) =
            scaled_gradient(on, &self.state, &rows, second_moment, &mut self.scratch);
        for PagePath { page, grads, .. } in pages {
            let found = page.grads(&gradient);
            grads.iter_mut().zip(found).for_each(|(sum, grad)| *sum += f64::from(grad));
        }
        self.scratch.gradient = gradient;
        Some(if is_drawn { loss } else { 0.0 })
    }

    /// Moves the model to where the projected gradients so far lead.
    fn go(&mut self, pages: &mut [PagePath], rate: f64) {
        let unit = rate / self.projecting.slots.min(PAGE_SLOTS) as f64;
        let updates: Vec<Update> = pages
            .iter_mut()
            .map(|walked| {
                let to = coefficients(&walked.grads, -unit);
                let from = std::mem::replace(&mut walked.displacement, Arc::clone(&to));
                Update { page: walked.page, from, to }
            })
            .collect();
        self.update(&updates);
    }
}

/// Above this loss, steps that began at `before` are too long. It is twice as high, or zero if losses are negative.
fn too_high(before: f64) -> f64 {
    before + before.abs()
}
