//! What closed rounds add to the model.
//!
//! A closed round has coefficients. Later records change them, and so does the decision on the round's height. The
//! differences are applied when the next round closes, or at once when the height is decided. After a rollback
//! ([`crate::run::guard`]), the rounds before it stay as they were in the model to which the run has returned.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::ProjectedTraining;
use super::records::{Records, weightless};
use super::references::{self, Heard};
use super::searching::Searches;
use super::subspace::{clipped_updates, outer_step};
use super::weighing::Standing;
use crate::aggregation::{RoundRecords, Rule};
use crate::base::digest::ChainDigest;
use crate::base::id::{Height, Origin, Round};
use crate::learner::Change;
use crate::model::params::scaled;
use crate::protocol::agreed::HeightSettings;
use crate::protocol::deciding::Deciding;
use crate::protocol::run::Run;
use crate::protocol::{Event, Output, Rules};
use crate::run::guard::Rollback;
use crate::run::manifest::Manifest;
use crate::spsa::aggregation::{Candidates, choose};
use crate::spsa::update::{PageChange, RoundUpdate};
use crate::subspace::outer_momentum::{MOMENTUM_ROUNDS, momentum_factor};
use crate::subspace::round::{SlotOrder, mean_update, round_update};

/// With more members, one of them changes a round so little that it is not worth reading all records again.
const MANY_MEMBERS: usize = 256;

/// The state of rounds, and what was applied of them.
#[derive(Debug, Default)]
pub(super) struct Rounds {
    /// The first round that is not closed.
    pub(super) closed: u64,
    slot_orders: BTreeMap<u64, Arc<SlotOrder>>,
    /// Decoded rounds that later rounds still look at.
    pub(super) values: BTreeMap<u64, RoundRecords>,
    /// What each closed round adds to the model.
    pub(super) applied: BTreeMap<u64, Arc<RoundUpdate>>,
    /// The coefficients of each round in the caller's model. With momentum, they grow while later rounds close.
    in_model: BTreeMap<u64, Coefficients>,
    /// Number of closed rounds when changes were last applied.
    settled: u64,
    /// Rounds whose coefficients may have changed since they were applied.
    pub(super) dirty: BTreeSet<u64>,
    /// Number of members' records that came after each round was closed, in a large run.
    late: BTreeMap<u64, usize>,
    /// The first round that the trailing model does not include. `None` if there is no such model.
    pub(super) trailing: Option<u64>,
    /// A number of certified heights whose model the caller already has, and the digest chain after them. Until they
    /// are certified here, changes of their rounds are not reported.
    awaited: Option<(u64, ChainDigest)>,
    /// Whether the digest chain was the same, once that height was reached.
    pub(super) awaited_fits: Option<bool>,
    /// Number of rounds in the caller's model, if the run has ended and later ones were taken back.
    best: Option<u64>,
    /// The rollbacks that are in the caller's model, from the oldest on.
    rollbacks: Vec<Rollback>,
    /// What the rounds mean for a black box whose probes adapt.
    pub(super) searches: Option<Searches>,
}

/// The coefficients of a round, by page.
type Coefficients = Vec<Arc<[i64]>>;

impl Rounds {
    pub(super) fn new(manifest: &Manifest) -> Rounds {
        Rounds { searches: Searches::new(manifest), ..Rounds::default() }
    }

    pub(super) fn slot_order(
        &mut self,
        run: &Run,
        round: u64,
        settings: &HeightSettings,
    ) -> &Arc<SlotOrder> {
        self.slot_orders.entry(round).or_insert_with(|| {
            let manifest = &run.rules.manifest;
            let (roster_len, active) = (settings.roster_len, &settings.active);
            let deal =
                || SlotOrder::new(manifest, &manifest.draws(), Round(round), roster_len, active);
            match &run.cache {
                Some(cache) => cache.lock().slot_order(round, roster_len, active, deal),
                None => Arc::new(deal()),
            }
        })
    }

    /// Drops rounds before this height. The aggregation rule and the end of the run look further back.
    pub(super) fn forget(&mut self, rules: &Rules, height: u64, certified: u64) {
        let (round, window) = (rules.first_round(height), rules.manifest.subspace.window.into());
        self.slot_orders = self.slot_orders.split_off(&round);
        self.applied =
            self.applied.split_off(&rules.first_round(height.saturating_sub(rules.revocable())));
        self.in_model = self.in_model.split_off(&round);
        if let Some(searches) = &mut self.searches {
            searches.forget_before(round);
        }
        self.late = self.late.split_off(&round);
        // SPSA never aggregates a certified round again.
        let round =
            if rules.manifest.spsa.is_some() { rules.first_round(certified) } else { round };
        self.values = self.values.split_off(&round.saturating_sub(window));
    }

    /// The coefficients of a round in the model after `closed` rounds. `None` if the round is forgotten.
    fn held(&self, rules: &Rules, round: u64, closed: u64) -> Option<Coefficients> {
        let update = self.applied.get(&round)?;
        let closed = self.rollbacks.iter().rev().fold(closed, |closed, rollback| {
            let is_undone = closed >= rules.first_round(rollback.height + 1)
                && round < rules.first_round(rollback.resumes());
            if is_undone { rules.first_round(rollback.to.heights) } else { closed }
        });
        let Some(age) = closed.checked_sub(round + 1) else { return Some(Vec::new()) };
        if let Some(searches) = &self.searches {
            return Some(vec![searches.change(round)?]);
        }
        if !rules.manifest.has_local_steps() {
            return Some(update.pages.clone());
        }
        let momentum_factor = momentum_factor(age);
        let grown = |page: &Arc<[i64]>| {
            page.iter().map(|coefficient| scaled(*coefficient, momentum_factor)).collect()
        };
        Some(update.pages.iter().map(grown).collect())
    }

    /// The changes that lead from the model after one number of closed rounds to that after another. `None` if some of
    /// the rounds are forgotten.
    pub(super) fn between(&self, rules: &Rules, from: u64, to: u64) -> Option<Vec<PageChange>> {
        let (earlier, later) = (from.min(to), from.max(to));
        let is_between = |rollback: &&Rollback| {
            (earlier + 1..=later).contains(&rules.first_round(rollback.height + 1))
        };
        let returns = self.rollbacks.iter().filter(is_between);
        let first =
            returns.map(|rollback| rules.first_round(rollback.to.heights)).fold(earlier, u64::min);
        let rounds = first.saturating_sub(growing(rules))..later;
        let held = |round, closed| self.held(rules, round, closed);
        let changes = |round| Some(differences(round, &held(round, from)?, &held(round, to)?));
        let changes: Option<Vec<Vec<PageChange>>> = rounds.map(changes).collect();
        Some(changes?.into_iter().flatten().collect())
    }

    /// Whether changes of a round are reported to the caller.
    fn is_told(&self, rules: &Rules, round: u64) -> bool {
        self.awaited.is_none_or(|(height, _)| rules.height_of(round) >= height)
    }
}

/// Number of the last closed rounds whose updates still grow.
fn growing(rules: &Rules) -> u64 {
    if rules.manifest.has_local_steps() { MOMENTUM_ROUNDS + 1 } else { 0 }
}

/// Number of rounds whose coefficients a record may change: its own round, and those that look back at it.
fn reach(rules: &Rules) -> u64 {
    match rules.manifest.rule().uses_window() {
        true => u64::from(rules.manifest.subspace.window),
        false => 1,
    }
}

/// Which members count in the last round of a window.
fn heard(manifest: &Manifest, settings: &HeightSettings, window: &[&RoundRecords]) -> Heard {
    let mut has_sent = vec![false; settings.roster_len];
    let mut heard = Heard::of(settings, |_| false);
    for round in window.iter().rev().take(references::rounds(manifest) as usize) {
        if matches!(heard, Heard::All) {
            break;
        }
        for origin in round.senders() {
            has_sent.get_mut(origin.index()).into_iter().for_each(|is| *is = true);
        }
        heard = Heard::of(settings, |origin| has_sent.get(origin.index()) == Some(&true));
    }
    heard
}

impl ProjectedTraining {
    /// The records of a round's height, and the round's place in it.
    pub(super) fn records_of<'a>(
        &'a self,
        run: &Run,
        deciding: &'a Deciding,
        round: u64,
    ) -> Option<(Records<'a>, usize)> {
        let height = run.rules.height_of(round);
        let own = self.own.get(&height).and_then(|own| own.records.as_own(deciding, &run.me));
        let within = (round - run.rules.first_round(height)) as usize;
        Some((Records::of(deciding, height, own)?, within))
    }

    /// Notes that a round has other records than before.
    pub(super) fn note_changed(&mut self, round: u64) {
        if round < self.rounds.closed {
            self.rounds.dirty.insert(round);
        }
    }

    /// Notes records of one of `members` members. In a large run, a closed round changes only when many of them came late, or
    /// when its height is decided.
    pub(super) fn note_late(&mut self, round: u64, members: usize) {
        if members > MANY_MEMBERS && round < self.rounds.closed {
            let late = self.rounds.late.entry(round).or_default();
            *late += 1;
            if !late.is_multiple_of(members / 3) {
                return;
            }
        }
        self.note_changed(round);
    }

    /// Applies what changed in closed rounds.
    pub(super) fn settle(&mut self, run: &Run, deciding: &Deciding, out: &mut Vec<Output>) {
        let (rules, end) = (&run.rules, self.rounds.closed);
        let reach = reach(rules);
        let mut affected = BTreeSet::new();
        let waiting = self.rounds.dirty.split_off(&end);
        for round in std::mem::replace(&mut self.rounds.dirty, waiting) {
            if reach > 1 {
                let Some(values) = self.values_of(run, deciding, round) else { continue };
                self.rounds.values.insert(round, values);
            }
            // With SPSA, later rounds keep their tentative weights until their height is decided.
            let changed = if rules.manifest.spsa.is_some() { 1 } else { reach };
            affected.extend(round..(round + changed).min(end));
        }
        for &round in &affected {
            let Some(update) = self.update(run, deciding, round) else { continue };
            self.rounds.applied.insert(round, update);
        }
        if let Some(&first) = affected.first().filter(|_| self.rounds.searches.is_some()) {
            for round in first..end {
                self.search(run, deciding, round);
                affected.insert(round);
            }
        }
        if rules.manifest.has_local_steps() {
            // Several rounds may have closed since the last time.
            let settled = std::mem::replace(&mut self.rounds.settled, end).min(end);
            affected.extend(settled.saturating_sub(MOMENTUM_ROUNDS + 1)..end);
        }
        let mut changes = Vec::new();
        for round in affected {
            if !self.rounds.is_told(rules, round) {
                continue;
            }
            let Some(to) = self.rounds.held(rules, round, end) else { continue };
            let before = self.rounds.in_model.insert(round, to.clone()).unwrap_or_default();
            changes.extend(differences(round, &before, &to));
        }
        if !changes.is_empty() {
            out.push(Output::Apply(Change::all(changes)));
        }
    }

    /// What a closed round adds to the model.
    fn update(&mut self, run: &Run, deciding: &Deciding, round: u64) -> Option<Arc<RoundUpdate>> {
        let known = run.cache.as_ref();
        let known = known.zip(deciding.certified_key(run.rules.height_of(round)));
        if let Some((cache, key)) = &known
            && let Some(update) = cache.lock().update(round, key)
        {
            return Some(update);
        }
        let mut update = self.derive_update(run, deciding, round)?;
        if run.cache.is_some() && known.is_none() && update.weights.len() > MANY_MEMBERS {
            // Tentative weights are only for a daemon's status. Those of thousands of simulated nodes would fill the memory.
            update.weights = Vec::new();
        }
        let update = Arc::new(update);
        if let Some((cache, key)) = known {
            cache.lock().remember_update(round, key, Arc::clone(&update));
        }
        Some(update)
    }

    fn derive_update(&mut self, run: &Run, deciding: &Deciding, round: u64) -> Option<RoundUpdate> {
        let manifest = &run.rules.manifest;
        let settings = deciding.settings(run.rules.height_of(round))?;
        let (records, within) = self.records_of(run, deciding, round)?;
        let outer_step = outer_step(&run.rules, round, &records, within);
        let standing = Standing::of(run, deciding, records);
        let is_mean =
            manifest.subspace.selection == Rule::Mean && manifest.subspace.overrides.rule.is_none();
        if is_mean && manifest.spsa.is_none() {
            let slot_order = Arc::clone(self.rounds.slot_order(run, round, settings));
            let (records, within) = self.records_of(run, deciding, round)?;
            let assignments =
                clipped_updates(&run.rules, &records, within, records.assignments(within));
            return Some(mean_update(&slot_order, outer_step, &assignments, settings.roster_len));
        }
        let mut window: Vec<&RoundRecords> = Vec::new();
        let alone;
        if reach(&run.rules) > 1 {
            let first = (round + 1).saturating_sub(u64::from(manifest.subspace.window));
            for earlier in first..=round {
                match self.rounds.values.get(&earlier) {
                    Some(values) => window.push(values),
                    None => window.clear(),
                }
            }
        } else {
            alone = self.values_of(run, deciding, round)?;
            window.push(&alone);
        }
        let mut excluded = weightless(deciding.state(), settings);
        // Among the remaining members, as many may lie as a roster of their number tolerates. Suspected members are not
        // among them. If a suspicion is wrong, there may be one Byzantine member more than that while it lasts.
        let out = excluded.iter().filter(|origin| settings.subspace().is_sender(**origin)).count();
        let mut faulty = manifest.faulty_of(settings.sender_count().saturating_sub(out));
        let heard = heard(manifest, settings, &window);
        match &heard {
            Heard::All => {}
            Heard::Voters(references) => {
                let origins = (0..settings.roster_len as u16).map(Origin);
                excluded = origins.filter(|origin| !heard.includes(*origin)).collect();
                faulty = references.faulty;
            }
            Heard::Void => return Some(RoundUpdate::default()),
        }
        let candidates = Candidates {
            origins: settings.roster_len,
            faulty,
            excluded: &excluded,
            reputation: &settings.subspace().reputation,
            rejected: &standing.rejected,
            weights: &standing.weights,
        };
        let Some(values) = window.last() else { return Some(RoundUpdate::default()) };
        let mut choice = choose(manifest, &window, candidates);
        if !matches!(heard, Heard::All) {
            // The others were not compared, so no reputation changes.
            choice.trust.clear();
        }
        let has_weight = |origin: Origin| choice.weights[origin.index()] > 0.0;
        if manifest.spsa.is_some() {
            let values = self.probed_values(run, deciding, round, has_weight)?;
            let learning_rate = settings.learning_rate_in(round);
            let is_decided = deciding.certified_digest(settings.height).is_some();
            return Some(values.update(manifest, choice, faulty, learning_rate, is_decided));
        }
        if manifest.ruleset().subspace.bounded_records && !values.senders().all(has_weight) {
            // Members without weight must not even shift the usual size of the assignments.
            let values = self.values_by_slot(run, deciding, round, has_weight)?;
            return Some(round_update(manifest, outer_step, &values, choice, faulty));
        }
        Some(round_update(manifest, outer_step, values, choice, faulty))
    }

    /// What the aggregation rule sees of a round.
    fn values_of(&mut self, run: &Run, deciding: &Deciding, round: u64) -> Option<RoundRecords> {
        match run.rules.manifest.spsa {
            Some(_) => Some(self.probed_values(run, deciding, round, |_| true)?.sums()),
            None => self.values_by_slot(run, deciding, round, |_| true),
        }
    }

    /// What the rounds of a height add to the model.
    pub(super) fn updates_of(&self, rules: &Rules, height: u64) -> Vec<(u64, Arc<RoundUpdate>)> {
        let updates = self.rounds.applied.range(rules.rounds_of(height));
        updates.map(|(&round, update)| (round, Arc::clone(update))).collect()
    }

    /// The changes that undo all closed rounds from `round` on. `None` if some of these rounds are forgotten.
    pub(super) fn take_back_from(&self, rules: &Rules, round: Round) -> Option<Vec<PageChange>> {
        let Rounds { closed, best, .. } = self.rounds;
        let from = if round.0 < closed { best.unwrap_or(closed) } else { round.0 };
        self.rounds.between(rules, from, round.0)
    }

    /// Returns to an earlier model, if the height that was certified just now calls for it.
    pub(super) fn roll_back(&mut self, rules: &Rules, deciding: &Deciding, out: &mut Vec<Output>) {
        let last = deciding.state().guard().and_then(|guard| guard.last());
        let Some(rollback) = last.filter(|last| last.height + 1 == deciding.certified()) else {
            return;
        };
        let rounds = &mut self.rounds;
        let (first, closed) = (rules.first_round(rollback.to.heights), rounds.closed);
        let told = (first.saturating_sub(growing(rules))..closed)
            .filter(|round| rounds.is_told(rules, *round));
        let before: Vec<_> =
            told.filter_map(|round| Some((round, rounds.held(rules, round, closed)?))).collect();
        rounds.rollbacks = deciding.state().rollbacks();
        let mut changes = Vec::new();
        for (round, before) in before {
            let after = rounds.held(rules, round, closed).unwrap_or_default();
            changes.extend(differences(round, &before, &after));
            rounds.in_model.insert(round, after);
        }
        out.push(Output::Apply(Change::all(changes)));
        out.push(Output::Event(Event::RolledBack(rollback)));
    }

    /// At the end of a run, takes back the rounds after the best model.
    pub(super) fn return_to_best(
        &mut self,
        rules: &Rules,
        deciding: &Deciding,
        out: &mut Vec<Output>,
    ) {
        let Some(best) = deciding.state().best_round(&rules.manifest) else { return };
        // A model that is still awaited is that of the end.
        if self.rounds.awaited.is_none() {
            out.extend(self.take_back_from(rules, Round(best)).map(Change::all).map(Output::Apply));
        }
        self.rounds.best = Some(best);
    }

    /// Notes that the caller already has the model after `height` certified heights of the history with this chain.
    pub(super) fn await_model(&mut self, height: Height, chain: ChainDigest) {
        self.rounds.awaited = Some((height.0, chain));
    }

    /// Compares the chains when the awaited height is reached.
    pub(super) fn meet_model(&mut self, run: &Run, deciding: &Deciding) {
        // The height is only passed, and not reached, if the log begins after it.
        if let Some((height, chain)) =
            self.rounds.awaited.filter(|(height, _)| *height <= deciding.certified())
        {
            self.rounds.awaited_fits =
                Some(deciding.chain.digest_after(Height(height)) == Some(chain));
            self.rounds.awaited = None;
            self.go_on_growing(run, deciding, run.rules.first_round(height));
        }
    }

    /// Goes on after the last heights of a snapshot.
    pub(super) fn begin_after(&mut self, run: &Run, deciding: &Deciding) {
        let rules = &run.rules;
        let base = deciding.certified();
        self.rounds.closed = rules.first_round(base);
        self.rounds.rollbacks = deciding.state().rollbacks();
        for round in rules.first_round(base.saturating_sub(rules.looked_back()))..self.rounds.closed
        {
            if let Some(values) = self.values_of(run, deciding, round) {
                self.rounds.values.insert(round, values);
            }
        }
        if rules.revocable() > 0 {
            let first = rules
                .first_round(base.saturating_sub(rules.revocable()))
                .saturating_sub(growing(rules));
            for round in first..self.rounds.closed {
                if let Some(update) = self.update(run, deciding, round) {
                    self.rounds.applied.insert(round, update);
                }
            }
            self.rounds.best = deciding.state().best_round(&rules.manifest);
        }
        self.go_on_growing(run, deciding, self.rounds.closed);
    }

    /// Notes that the caller's model is that after `closed` rounds. Their updates still grow.
    fn go_on_growing(&mut self, run: &Run, deciding: &Deciding, closed: u64) {
        if !run.rules.manifest.has_local_steps() {
            return;
        }
        self.rounds.settled = closed;
        for round in closed.saturating_sub(MOMENTUM_ROUNDS + 1)..closed {
            if !self.rounds.applied.contains_key(&round)
                && let Some(update) = self.update(run, deciding, round)
            {
                self.rounds.applied.insert(round, update);
            }
            if let Some(held) = self.rounds.held(&run.rules, round, closed) {
                self.rounds.in_model.insert(round, held);
                self.rounds.dirty.insert(round);
            }
        }
    }
}

/// Changes that lead from a round's old coefficients to its new ones.
fn differences(round: u64, before: &[Arc<[i64]>], after: &[Arc<[i64]>]) -> Vec<PageChange> {
    let page = |pages: &[Arc<[i64]>], number: usize| pages.get(number).cloned().unwrap_or_default();
    let all = 0..before.len().max(after.len());
    let change = |number: usize| {
        let (from, to) = (page(before, number), page(after, number));
        (from != to).then_some(PageChange { round: Round(round), page: number as u32, from, to })
    };
    all.filter_map(change).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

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
}
