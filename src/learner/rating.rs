//! A learner's probes along whole records ([`crate::spsa::rating`]).

use std::collections::BTreeMap;
use std::sync::Arc;

use super::draws::Stratum;
use super::{Change, Learner, Replica, inverse};
use crate::base::id::Slot;
use crate::base::sample::KeyedRng;
use crate::model::direction::PAGE_SLOTS;
use crate::model::objective::{Minibatch, Objective};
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

    /// The new rows of a job, which are drawn as those of a record are, and the model on them.
    fn rated_rows(&mut self, job: &RatingJob) -> Option<(Arc<dyn Objective>, Vec<Stratum>)> {
        let mut rng = KeyedRng::from_seed("rumormill v24 rating rows", job.secret, 0);
        if let Some(draws) = self.balanced_draws(None, None) {
            return Some((
                Arc::clone(&draws.objective),
                draws.minibatch(rng, job.rows as usize, None),
            ));
        }
        let draw = |_| match &self.rows {
            Some(own) => own[rng.index(own.len() as u32) as usize],
            None => rng.index(self.population as u32),
        };
        let rows = Vec::from_iter((0..job.rows).map(draw));
        let minibatch = self.objective.minibatch(&self.state, &rows, job.secret, &mut self.scratch);
        let rows = minibatch.or(&*self.objective, &rows)?.1.into_owned();
        let objective = match minibatch {
            Minibatch::Made(objective) => objective,
            _ => Arc::clone(&self.objective),
        };
        Some((objective, vec![Stratum { rows, weight: 1.0 }]))
    }

    /// How much each step lowers the loss of new rows. Empty if they have no loss.
    fn saved_losses(&mut self, job: &RatingJob) -> Vec<f64> {
        let Some((objective, strata)) = self.rated_rows(job) else { return Vec::new() };
        let loss = |learner: &mut Learner| {
            let Learner { state, scratch, .. } = learner;
            let of_stratum =
                |it: &Stratum| it.weight * objective.losses(state, &[None], &it.rows, scratch)[0];
            strata.iter().map(of_stratum).sum::<f64>()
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
