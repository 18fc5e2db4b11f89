//! The updates of closed rounds, and how much of them is in the caller's model.
//!
//! After a rollback ([`crate::run::guard`]), the rounds before it stay as they were in the model to
//! which the run has returned.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use crate::base::digest::ChainDigest;
use crate::base::id::{Height, Round};
use crate::learner::Change;
use crate::protocol::decided::decision::{Reweighing, TakenBack};
use crate::protocol::decided::timeline::{Coefficients, Timeline, differences};
use crate::protocol::deciding::Deciding;
use crate::protocol::output::{Event, Output};
use crate::protocol::rules::Rules;
use crate::protocol::run_state::state::RunState;
use crate::run::manifest::Manifest;
use crate::spsa::update::{PageChange, RoundUpdate};
use crate::subspace::learning_rate::Lengths;
use crate::subspace::outer_momentum::OuterMomentum;

/// What closed rounds add to the model.
#[derive(Debug, Default)]
pub(in crate::protocol) struct Applied {
    /// The first round that is not closed.
    pub closed: u64,
    /// The update of each closed round.
    pub updates: BTreeMap<u64, Arc<RoundUpdate>>,
    /// What each of them adds to the model, before it grows.
    pub coefficients: BTreeMap<u64, Coefficients>,
    /// What it adds instead with lower weights, by the round and the closed rounds from which that holds.
    reweighed: BTreeMap<(u64, u64), Coefficients>,
    timeline: Timeline,
    /// The coefficients of each round in the caller's model.
    in_model: BTreeMap<u64, Coefficients>,
    /// Number of closed rounds when changes were last applied.
    settled: u64,
    /// A checkpoint whose model the caller already has. Until its heights are certified here,
    /// changes of their rounds are not reported.
    awaited: Option<Awaited>,
    /// Whether the digest chain was the same, once that height was reached.
    pub awaited_fits: Option<bool>,
    /// Number of rounds in the caller's model, if the run has ended and later ones were taken back.
    best: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct Awaited {
    heights: Height,
    rounds: u64,
    chain: ChainDigest,
}

impl Applied {
    pub(crate) fn new(momentum: Option<OuterMomentum>) -> Applied {
        Applied { timeline: Timeline { momentum, ..Timeline::default() }, ..Applied::default() }
    }

    /// The number of the last closed rounds whose updates still grow.
    pub(crate) fn growing(&self) -> u64 {
        self.timeline.growing()
    }

    /// The updates of these rounds.
    pub(crate) fn updates_of(&self, rounds: Range<u64>) -> Vec<(u64, Arc<RoundUpdate>)> {
        self.updates.range(rounds).map(|(&round, update)| (round, Arc::clone(update))).collect()
    }

    /// Drops the rounds before this height. The end of the run looks further back.
    pub(crate) fn forget(&mut self, rules: &Rules, height: u64) {
        let revocable = rules.first_round(height.saturating_sub(rules.revocable()));
        self.updates = self.updates.split_off(&revocable);
        self.coefficients = self.coefficients.split_off(&revocable);
        self.reweighed = self.reweighed.split_off(&(revocable, 0));
        self.timeline.reweighings.retain(|reweighing| reweighing.rounds.end > revocable);
        self.in_model = self.in_model.split_off(&rules.first_round(height));
    }

    /// The coefficients of a round in the model after `closed` rounds. `None` if it is forgotten.
    fn held(&self, round: u64, closed: u64) -> Option<Coefficients> {
        let first = self.coefficients.get(&round)?;
        let mut versions = self.reweighed.range((round, 0)..=(round, closed));
        let reweighed = versions.rfind(|((_, end), _)| self.timeline.has_reweighing(*end, closed));
        Some(self.timeline.held(reweighed.map_or(first, |(_, pages)| pages), round, closed))
    }

    /// The changes that lead from the model after one number of closed rounds to that after
    /// another. `None` if some of the rounds are forgotten.
    pub(crate) fn between(&self, from: u64, to: u64) -> Option<Vec<PageChange>> {
        let later = from.max(to);
        let mut changes = Vec::new();
        for round in self.timeline.first_changed(from.min(to), later)..later {
            changes.extend(differences(round, &self.held(round, from)?, &self.held(round, to)?));
        }
        Some(changes)
    }

    /// The changes that undo all closed rounds from `round` on. `None` if some are forgotten.
    pub(crate) fn take_back_from(&self, round: Round) -> Option<Vec<PageChange>> {
        let from = if round.0 < self.closed { self.best.unwrap_or(self.closed) } else { round.0 };
        self.between(from, round.0)
    }

    /// Whether the caller has the model of a checkpoint that is not reached yet.
    pub(crate) fn awaits_model(&self) -> bool {
        self.awaited.is_some()
    }

    /// Whether changes of a round are reported to the caller.
    fn is_told(&self, round: u64) -> bool {
        self.awaited.is_none_or(|awaited| round >= awaited.rounds)
    }

    /// Tells the caller how the `changed` rounds, and those that still grow, differ from its model.
    pub(crate) fn tell(&mut self, mut changed: BTreeSet<u64>, out: &mut Vec<Output>) {
        let end = self.closed;
        if self.growing() > 0 {
            // Several rounds may have closed since the last time.
            let settled = std::mem::replace(&mut self.settled, end).min(end);
            changed.extend(settled.saturating_sub(self.growing())..end);
        }
        let mut changes = Vec::new();
        for round in changed {
            if self.is_told(round)
                && let Some(to) = self.held(round, end)
            {
                let before = self.in_model.insert(round, to.clone()).unwrap_or_default();
                changes.extend(differences(round, &before, &to));
            }
        }
        if !changes.is_empty() {
            out.push(Output::Apply(Change::all(changes)));
        }
    }

    /// Takes the rollbacks that a state remembers.
    fn note_rollbacks(&mut self, manifest: &Manifest, state: &RunState) {
        let taken_back = |rollback| TakenBack::by(rollback, manifest.rounds_per_height);
        self.timeline.taken_back = state.rollbacks().iter().map(taken_back).collect();
    }

    /// Returns to an earlier model, if the height that was certified just now calls for it.
    pub(crate) fn roll_back(&mut self, rules: &Rules, state: &RunState, out: &mut Vec<Output>) {
        let last = state.guard().and_then(|guard| guard.last());
        let Some(rollback) = last.filter(|last| last.height + 1 == state.certified()) else {
            return;
        };
        let first =
            self.timeline.first_changed(rules.first_round(rollback.to.heights), self.closed);
        let changes =
            self.changes_by(first..self.closed, |all| all.note_rollbacks(&rules.manifest, state));
        out.push(Output::Apply(Change::all(changes)));
        out.push(Output::Event(Event::RolledBack(rollback)));
    }

    /// The coefficients of those rounds that a reweighing would change. `pages_of` gives those of a
    /// round with other weights.
    pub(crate) fn with_lower_weights(
        &self,
        reweighing: &Reweighing,
        pages_of: impl Fn(u64, &RoundUpdate, Vec<f64>) -> Option<Coefficients>,
    ) -> Vec<(u64, Coefficients)> {
        let mut changed = Vec::new();
        for (&round, update) in self.updates.range(reweighing.rounds.clone()) {
            let mut before = update.weights.clone();
            for earlier in self.timeline.reweighings_of(round, reweighing.rounds.end) {
                earlier.lower(&mut before);
            }
            let mut weights = before.clone();
            reweighing.lower(&mut weights);
            if weights != before
                && let Some(pages) = pages_of(round, update, weights)
            {
                changed.push((round, pages));
            }
        }
        changed
    }

    /// How the caller's model would change if some rounds had these coefficients.
    pub(crate) fn changes_with(&self, rounds: &[(u64, Coefficients)]) -> Vec<PageChange> {
        let changes = |(round, pages): &(u64, Coefficients)| {
            let before = self.held(*round, self.closed).unwrap_or_default();
            differences(*round, &before, &self.timeline.held(pages, *round, self.closed))
        };
        rounds.iter().flat_map(changes).collect()
    }

    /// Takes the coefficients of these `rounds` after a reweighing, and returns how they change the
    /// caller's model.
    pub(crate) fn reweigh(
        &mut self,
        reweighing: &Reweighing,
        rounds: Vec<(u64, Coefficients)>,
    ) -> Vec<PageChange> {
        self.timeline.reweighings.push(reweighing.clone());
        let end = reweighing.rounds.end;
        let versions = rounds.into_iter().map(|(round, pages)| ((round, end), pages));
        self.changes_by(reweighing.rounds.clone(), |all| all.reweighed.extend(versions))
    }

    /// How the caller's model changes by an `edit` that concerns these rounds.
    fn changes_by(
        &mut self,
        rounds: Range<u64>,
        edit: impl FnOnce(&mut Applied),
    ) -> Vec<PageChange> {
        let told = rounds.filter(|round| self.is_told(*round));
        let before: Vec<_> =
            told.filter_map(|round| Some((round, self.held(round, self.closed)?))).collect();
        edit(self);
        let mut changes = Vec::new();
        for (round, before) in before {
            let after = self.held(round, self.closed).unwrap_or_default();
            changes.extend(differences(round, &before, &after));
            self.in_model.insert(round, after);
        }
        changes
    }

    /// At the end of a run, takes back the rounds after the best model.
    pub(crate) fn return_to_best(
        &mut self,
        rules: &Rules,
        state: &RunState,
        out: &mut Vec<Output>,
    ) {
        let Some(best) = state.best_round(&rules.manifest) else { return };
        // A model that is still awaited is that of the end.
        if self.awaited.is_none() {
            out.extend(self.take_back_from(Round(best)).map(Change::all).map(Output::Apply));
        }
        self.best = Some(best);
    }

    /// Notes that the caller already has the model after these `heights` of a chain.
    pub(crate) fn await_model(&mut self, rules: &Rules, heights: Height, chain: ChainDigest) {
        self.awaited = Some(Awaited { heights, rounds: rules.first_round(heights.0), chain });
    }

    /// Compares the chains when the awaited height is reached. Returns the model's rounds then.
    pub(crate) fn meet_model(&mut self, deciding: &Deciding) -> Option<u64> {
        // The height is only passed, and not reached, if the log begins after it.
        let awaited = self.awaited.take_if(|awaited| awaited.heights.0 <= deciding.certified())?;
        self.awaited_fits =
            Some(deciding.chain.digest_after(awaited.heights) == Some(awaited.chain));
        Some(awaited.rounds)
    }

    /// Goes on after the heights of a snapshot's state.
    pub(crate) fn begin_after(&mut self, rules: &Rules, state: &RunState) {
        self.closed = rules.first_round(state.certified());
        self.note_rollbacks(&rules.manifest, state);
        self.timeline.reweighings.clear();
        self.reweighed.clear();
        self.best = state.best_round(&rules.manifest);
    }

    /// Notes that the caller's model has a round as it was after `closed` rounds. Returns whether
    /// that round is known.
    pub(crate) fn note_in_model(&mut self, round: u64, closed: u64) -> bool {
        self.settled = closed;
        let Some(held) = self.held(round, closed) else { return false };
        self.in_model.insert(round, held);
        true
    }
}

/// The norms of all updates in the model after this number of heights, which must be one of the last.
pub(in crate::protocol) fn lengths_after(state: &RunState, heights: u64) -> Lengths {
    let outcome = heights.checked_sub(1).and_then(|height| state.outcome(height));
    outcome.map_or(Lengths::default(), |outcome| outcome.projected().lengths)
}

/// Adds the length of a round's update. `step` is the learning rate of this round.
pub(in crate::protocol) fn with_update(
    sum: Lengths,
    manifest: &Manifest,
    step: f64,
    update: &RoundUpdate,
) -> Lengths {
    let scheduled = if manifest.has_local_steps() { step } else { 0.0 };
    sum.with(update.length(manifest.basis().pages).1, scheduled)
}
