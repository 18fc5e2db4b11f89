//! How much of a round's update the model contains, after later rounds have closed.

use std::sync::Arc;

use super::decision::{Reweighing, TakenBack};
use crate::base::id::Round;
use crate::model::params::scaled;
use crate::spsa::update::PageChange;
use crate::subspace::outer_momentum::OuterMomentum;

/// The coefficients of a round, by page.
pub(in crate::protocol) type Coefficients = Vec<Arc<[i64]>>;

/// What happens to updates after their rounds.
#[derive(Debug, Default)]
pub(in crate::protocol) struct Timeline {
    pub momentum: Option<OuterMomentum>,
    /// From the oldest on.
    pub taken_back: Vec<TakenBack>,
    pub reweighings: Vec<Reweighing>,
}

impl Timeline {
    /// The number of the last closed rounds whose updates still grow.
    pub(crate) fn growing(&self) -> u64 {
        self.momentum.map_or(0, OuterMomentum::growing)
    }

    /// The multiple of a round's update in the model after `closed` rounds. `None` if that model
    /// does not contain it.
    pub(crate) fn multiple(&self, round: u64, closed: u64) -> Option<f64> {
        let closed = self.taken_back.iter().rev().fold(closed, |closed, back| {
            if closed >= back.at && round < back.resumes { back.to } else { closed }
        });
        let age = closed.checked_sub(round + 1)?;
        Some(self.momentum.map_or(1.0, |momentum| momentum.multiple(age)))
    }

    /// Whether the model after `closed` rounds has a reweighing whose rounds have this `end`. A
    /// return to an earlier model also undoes the reweighings since then.
    pub(crate) fn has_reweighing(&self, end: u64, closed: u64) -> bool {
        let undoes = |back: &TakenBack| back.at <= closed && back.to < end && end <= back.at;
        end <= closed && !self.taken_back.iter().any(undoes)
    }

    /// What has lowered a round's weights in the model after `closed` rounds.
    pub(crate) fn reweighings_of(&self, round: u64, closed: u64) -> Vec<&Reweighing> {
        let applies = |it: &&Reweighing| {
            it.rounds.contains(&round) && self.has_reweighing(it.rounds.end, closed)
        };
        self.reweighings.iter().filter(applies).collect()
    }

    /// The first round that the models after these numbers of closed rounds may contain differently.
    pub(crate) fn first_changed(&self, earlier: u64, later: u64) -> u64 {
        let returns = self.taken_back.iter().filter(|back| earlier < back.at && back.at <= later);
        let earlier = returns.map(|back| back.to).fold(earlier, u64::min);
        let reweighed = self.reweighings.iter().map(|it| &it.rounds);
        let reweighed = reweighed.filter(|rounds| earlier < rounds.end && rounds.end <= later);
        reweighed.map(|rounds| rounds.start).fold(earlier, u64::min).saturating_sub(self.growing())
    }

    /// A round's coefficients in the model after `closed` rounds, if its update has these `pages`.
    pub(crate) fn held(&self, pages: &Coefficients, round: u64, closed: u64) -> Coefficients {
        let Some(multiple) = self.multiple(round, closed) else { return Vec::new() };
        if self.momentum.is_none() {
            return pages.clone();
        }
        let grown = |page: &Arc<[i64]>| page.iter().map(|value| scaled(*value, multiple)).collect();
        pages.iter().map(grown).collect()
    }
}

/// Changes that lead from a round's old coefficients to its new ones.
pub(in crate::protocol) fn differences(
    round: u64,
    before: &[Arc<[i64]>],
    after: &[Arc<[i64]>],
) -> Vec<PageChange> {
    let page = |pages: &[Arc<[i64]>], number: usize| pages.get(number).cloned().unwrap_or_default();
    let change = |number: usize| {
        let from = page(before, number);
        let to = page(after, number);
        (from != to).then_some(PageChange { round: Round(round), page: number as u32, from, to })
    };
    (0..before.len().max(after.len())).filter_map(change).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::decided::decision::ByOrigin;

    #[test]
    fn differences_are_the_pages_that_differ() {
        let [a, b, none]: [Arc<[i64]>; 3] = [Arc::new([5, 7]), Arc::new([5, 9]), Arc::default()];
        let change = |page, from: &Arc<[i64]>, to: &Arc<[i64]>| PageChange {
            round: Round(1),
            page,
            from: Arc::clone(from),
            to: Arc::clone(to),
        };
        let found = differences(1, &[a.clone(), a.clone()], &[a.clone(), b.clone(), b.clone()]);
        assert_eq!(found, [change(1, &a, &b), change(2, &none, &b)]);
        assert_eq!(change(1, &a, &b).inverse(), change(1, &b, &a));
    }

    #[test]
    fn a_rollback_undoes_the_reweighings_since_its_model_and_no_others() {
        let reweighing = |rounds| Reweighing { rounds, limits: ByOrigin::of(&[0.0], 1.0) };
        let timeline = Timeline {
            momentum: None,
            taken_back: vec![TakenBack { at: 8, to: 4, resumes: 10 }],
            reweighings: [0..4, 1..6, 2..12].map(reweighing).into(),
        };
        let ends = |closed| -> Vec<u64> {
            timeline.reweighings_of(3, closed).iter().map(|it| it.rounds.end).collect()
        };
        assert_eq!([3, 7, 8, 12].map(ends), [vec![], vec![4, 6], vec![4], vec![4, 12]]);
        assert_eq!(timeline.first_changed(7, 8), 1);
    }

    #[test]
    fn rounds_before_a_rollback_stay_as_they_were_in_the_model_to_which_it_returns() {
        let momentum = OuterMomentum::USUAL;
        let taken_back = vec![TakenBack { at: 8, to: 4, resumes: 10 }];
        let timeline = Timeline { momentum: Some(momentum), taken_back, reweighings: Vec::new() };
        assert_eq!(timeline.multiple(3, 7), Some(momentum.multiple(3)));
        assert_eq!(timeline.multiple(3, 20), Some(momentum.multiple(0)));
        assert_eq!([4, 9].map(|round| timeline.multiple(round, 20)), [None, None]);
        assert_eq!(timeline.multiple(10, 12), Some(momentum.multiple(1)));
    }
}
