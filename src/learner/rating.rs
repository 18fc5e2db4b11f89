//! A learner's probes along whole records ([`crate::spsa::rating`]).

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Change, Learner, Replica, inverse};
use crate::base::id::Slot;
use crate::base::sample::KeyedRng;
use crate::model::direction::PAGE_SLOTS;
use crate::spsa::rating::drift::{Sketched, Sketcher};
use crate::spsa::rating::job::{MemberHeight, Objections, RatingJob};

impl Learner {
    /// Takes a short step along each record of a job, and returns what this member then thinks of the
    /// others. The model is the same afterwards, since additions are exact.
    pub fn rate(&mut self, job: &RatingJob) -> Objections {
        let to_model = Change::all(job.to_model.clone());
        self.apply(&to_model);
        let saved = self.saved_losses(job);
        self.apply(&inverse(&to_model));
        let sketches = Vec::from_iter(job.heights.iter().map(|height| self.sketches(job, height)));
        self.rater.judge(job, &saved, &sketches)
    }

    fn sketches(&self, job: &RatingJob, members: &[MemberHeight]) -> Vec<Sketched> {
        let parameters = self.state.layout().dim();
        let page_of = |(slot, _): &(Slot, f32)| slot.0 / PAGE_SLOTS as u32;
        let mut sketchers = BTreeMap::new();
        let sketch = |height: &MemberHeight| {
            let mut sketch = Vec::new();
            for (round, values) in &height.rounds {
                let mut values = values.clone();
                values.sort_by_key(page_of);
                for values in values.chunk_by(|a, b| page_of(a) == page_of(b)) {
                    let page = page_of(&values[0]);
                    let new = || {
                        Sketcher::new(&self.basis.page(*round, page), &job.sketch_signs, parameters)
                    };
                    sketchers.entry((*round, page)).or_insert_with(new).add(values, &mut sketch);
                }
            }
            let values = height.rounds.iter().map(|(_, values)| values.len()).sum();
            Sketched { member: height.member, values, sketch }
        };
        members.iter().map(sketch).collect()
    }

    /// How much each step lowers the loss of new rows. Empty if they have no loss.
    fn saved_losses(&mut self, job: &RatingJob) -> Vec<f64> {
        let mut rng = KeyedRng::from_seed("rumormill v24 rating rows", job.secret, 0);
        let draw = |_| match &self.rows {
            Some(own) => own[rng.index(own.len() as u32) as usize],
            None => rng.index(self.population as u32),
        };
        let rows = Vec::from_iter((0..job.rows).map(draw));
        let objective = Arc::clone(&self.objective);
        let minibatch = objective.minibatch(&self.state, &rows, job.secret, &mut self.scratch);
        let Some((objective, rows)) = minibatch.or(&*objective, &rows) else { return Vec::new() };
        let loss = |learner: &mut Learner| {
            objective.losses(&learner.state, &[None], &rows, &mut learner.scratch)[0]
        };
        let before = loss(self);
        let mut saved = Vec::new();
        for record in &job.records {
            let step = Change::all(record.step.clone());
            self.apply(&step);
            saved.push(before - loss(self));
            self.apply(&inverse(&step));
        }
        saved
    }
}
