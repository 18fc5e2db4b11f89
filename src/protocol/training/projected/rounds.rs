//! How closed rounds get their updates: the defense weighs the members, and the estimator combines
//! their records.
//!
//! Later records change a closed round's update, and so does the decision on its height. The
//! differences are applied when the next round closes, or at once when the height is decided.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::applied::Applied;
use super::defense::interface::{Changes, Standing};
use super::estimator::interface::{Record, Updater, Weighing};
use super::records::{Held, HeldRound, Records, weightless};
use super::references::{self, Heard};
use super::rules::ProjectedRules;
use crate::aggregation::RoundRecords;
use crate::base::id::{Origin, Round};
use crate::learner::Change;
use crate::protocol::agreed::height::HeightSettings;
use crate::protocol::decided::decision::{Decision, Reweighing};
use crate::protocol::decided::timeline::Coefficients;
use crate::protocol::method::Test;
use crate::protocol::output::Output;
use crate::protocol::rules::Rules;
use crate::run::manifest::Manifest;
use crate::spsa::aggregation::{Candidates, choose};
use crate::spsa::update::{PageChange, RoundUpdate};

/// With more members, one of them changes a round so little that it is not worth reading all records again.
const MANY_MEMBERS: usize = 256;

/// The closed rounds of a node.
pub(in crate::protocol) struct Rounds {
    rules: ProjectedRules,
    pub updater: Box<dyn Updater>,
    pub applied: Applied,
    /// The rounds that later ones still look at, as the defense sees them.
    compared: BTreeMap<u64, RoundRecords>,
    /// Rounds whose updates may have changed since they were applied.
    pub dirty: BTreeSet<u64>,
    /// Number of members' records that came after each round was closed, in a large run.
    late: BTreeMap<u64, usize>,
}

/// Number of rounds whose coefficients a record may change: its own round, and those that look back at it.
fn reach(rules: &Rules) -> u64 {
    if rules.manifest.rule().uses_window() { rules.manifest.subspace.window.into() } else { 1 }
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
            if let Some(has_sent) = has_sent.get_mut(origin.index()) {
                *has_sent = true;
            }
        }
        heard = Heard::of(settings, |origin| has_sent.get(origin.index()) == Some(&true));
    }
    heard
}

impl Rounds {
    pub(crate) fn new(rules: ProjectedRules, manifest: &Manifest) -> Rounds {
        Rounds {
            rules,
            updater: rules.estimator.updater(manifest),
            applied: Applied::new(rules.estimator.momentum(manifest)),
            compared: BTreeMap::new(),
            dirty: BTreeSet::new(),
            late: BTreeMap::new(),
        }
    }

    /// The first round that is not closed.
    pub(crate) fn closed(&self) -> u64 {
        self.applied.closed
    }

    /// Drops rounds before this height. The defense looks further back.
    pub(crate) fn forget(&mut self, rules: &Rules, height: u64, certified: u64) {
        let round = rules.first_round(height);
        self.updater.forget(round);
        self.applied.forget(rules, height);
        self.late = self.late.split_off(&round);
        let weighed_again =
            if self.updater.reweighs_later_rounds() { round } else { rules.first_round(certified) };
        let window = rules.manifest.subspace.window.into();
        self.compared = self.compared.split_off(&weighed_again.saturating_sub(window));
    }

    /// Notes that a round has other records than before.
    pub(crate) fn note_changed(&mut self, round: u64) {
        if round < self.closed() {
            self.dirty.insert(round);
        }
    }

    /// Notes records of one of `members` members. In a large run, a closed round changes only when many of them came late, or
    /// when its height is decided.
    pub(crate) fn note_late(&mut self, round: u64, members: usize) {
        if members > MANY_MEMBERS && round < self.closed() {
            let late = self.late.entry(round).or_default();
            *late += 1;
            if !late.is_multiple_of(members / 3) {
                return;
            }
        }
        self.note_changed(round);
    }

    /// Notes that the closed rounds from this one on have other weights or records than before.
    pub(crate) fn note_changed_from(&mut self, round: u64) {
        self.dirty.extend(round..self.closed());
    }

    /// Applies what changed in closed rounds.
    pub(crate) fn settle(&mut self, held: Held<'_>, out: &mut Vec<Output>) {
        let end = self.closed();
        let reach = reach(&held.run.rules);
        let mut affected = BTreeSet::new();
        let waiting = self.dirty.split_off(&end);
        for round in std::mem::replace(&mut self.dirty, waiting) {
            if reach > 1 && self.compare(held, round).is_none() {
                continue;
            }
            let changed = if self.updater.reweighs_later_rounds() { reach } else { 1 };
            affected.extend(round..(round + changed).min(end));
        }
        for &round in &affected {
            self.renew(held, round);
        }
        if let Some((search, &first)) = self.updater.search_mut().zip(affected.first()) {
            for (&round, update) in self.applied.updates.range(first..end) {
                if let Some(coefficients) = search.follow(held, round, update) {
                    self.applied.coefficients.insert(round, coefficients);
                }
                affected.insert(round);
            }
        }
        self.applied.tell(affected, out);
    }

    /// Decodes a round for the defense, if its records are here.
    fn compare(&mut self, held: Held<'_>, round: u64) -> Option<()> {
        let compared = self.updater.compared(held.round(round)?);
        self.compared.insert(round, compared);
        Some(())
    }

    /// Computes the update of a closed round anew, if its records are here.
    fn renew(&mut self, held: Held<'_>, round: u64) {
        let Some(update) = self.update(held, round) else { return };
        if self.updater.search().is_none() {
            self.applied.coefficients.insert(round, update.pages.clone());
        }
        self.applied.updates.insert(round, update);
    }

    /// What a closed round adds to the model.
    fn update(&mut self, held: Held<'_>, round: u64) -> Option<Arc<RoundUpdate>> {
        let Held { run, deciding, .. } = held;
        let known = run.cache.as_ref();
        let known = known.zip(deciding.certified_key(run.rules.height_of(round)));
        if let Some((cache, key)) = &known
            && let Some(update) = cache.lock().update(round, key)
        {
            return Some(update);
        }
        let mut update = self.derive_update(held, round)?;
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

    fn derive_update(&mut self, held: Held<'_>, number: u64) -> Option<RoundUpdate> {
        let Held { run, deciding, .. } = held;
        let manifest = &run.rules.manifest;
        let round = held.round(number)?;
        let settings = round.records.settings;
        if let Some(update) = self.updater.plain_update(round) {
            return Some(update);
        }
        let mut window: Vec<&RoundRecords> = Vec::new();
        let alone;
        if reach(&run.rules) > 1 {
            let first = (number + 1).saturating_sub(u64::from(manifest.subspace.window));
            for earlier in first..=number {
                match self.compared.get(&earlier) {
                    Some(values) => window.push(values),
                    None => window.clear(),
                }
            }
        } else {
            alone = self.updater.compared(round);
            window.push(&alone);
        }
        let standing = self.standing(held, round.records);
        let mut excluded = weightless(deciding.state(), settings);
        // Among the remaining members, as many may lie as a roster of their number tolerates. Suspected members are not
        // among them. If a suspicion is wrong, there may be one Byzantine member more than that while it lasts.
        let out = excluded.iter().filter(|origin| settings.projected().is_sender(**origin)).count();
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
            reputation: &settings.projected().reputation,
            rejected: &standing.rejected,
            weights: &standing.weights,
        };
        let Some(compared) = window.last() else { return Some(RoundUpdate::default()) };
        let mut choice = choose(manifest, &window, candidates);
        if !matches!(heard, Heard::All) {
            // The others were not compared, so no reputation changes.
            choice.trust.clear();
        }
        let is_decided = deciding.certified_digest(settings.height).is_some();
        Some(self.updater.update(round, Weighing { compared, choice, faulty, is_decided }))
    }

    fn standing(&self, held: Held<'_>, records: Records<'_>) -> Standing {
        let layout =
            self.rules.report_layout(&held.run.rules.manifest, records.settings.roster_len);
        self.rules.defense.standing(held, records, layout)
    }

    /// Each member's values in a round, in typical magnitudes and clipped as in an update.
    pub(crate) fn clipped(&self, held: Held<'_>, round: u64) -> Option<Vec<Record>> {
        self.updater.clipped(held.round(round)?, self.compared.get(&round))
    }

    /// Whether the run's probes are so narrow now that each late record matters.
    pub(crate) fn is_narrow(&self, held: Held<'_>) -> bool {
        self.updater.search().is_some_and(|search| search.is_narrow(held, self.closed()))
    }

    /// The members that have values in a closed round, and no weight. Each has the first test that
    /// it has failed.
    pub(crate) fn left_out(&self, held: Held<'_>, round: u64) -> Option<Vec<(Origin, Test)>> {
        let weights = &self.applied.updates.get(&round)?.weights;
        let HeldRound { records, within, .. } = held.round(round)?;
        let standing = self.standing(held, records);
        let test = |origin: Origin| {
            if records.settings.projected().is_suspected(origin) {
                Test::Audits
            } else if standing.rejected.contains(&origin) {
                Test::Judges
            } else if standing.weights.get(origin.index()) == Some(&0.0) {
                Test::Bound
            } else {
                self.rules.defense.test_within_rounds().0
            }
        };
        let senders = records.parts(within).map(|(origin, _)| origin);
        let weightless = senders.filter(|origin| {
            weights.get(origin.index()) == Some(&0.0) && records.has_values(within, *origin)
        });
        Some(weightless.map(|origin| (origin, test(origin))).collect())
    }

    /// Follows the height that was certified just now.
    pub(crate) fn follow_commit(&mut self, held: Held<'_>, out: &mut Vec<Output>) {
        let rules = &held.run.rules;
        let state = held.deciding.state();
        // Rounds that are closed already get new weights, so that the model changes only once.
        let mut weights = state.recent().map(|outcome| &outcome.projected().defense.weights);
        if weights.next().is_some_and(|new| !new.is_empty() && Some(new) != weights.next()) {
            self.note_changed_from(rules.first_round(state.certified()));
        }
        let changes =
            state.last_decision().map(|last| self.reweigh(held, last)).unwrap_or_default();
        if !changes.is_empty() {
            out.push(Output::Apply(Change::all(changes)));
        }
        self.applied.roll_back(rules, state, out);
        self.applied.return_to_best(rules, state, out);
        self.meet_model(held);
    }

    /// Gives earlier rounds the lower weights of a decision, and returns how that changes the model.
    fn reweigh(&mut self, held: Held<'_>, decision: &Decision) -> Vec<PageChange> {
        let Some(reweighing) = &decision.reweighing else { return Vec::new() };
        let rounds = self.with_lower_weights(held, reweighing);
        self.applied.reweigh(reweighing, rounds)
    }

    /// How the model would change.
    pub(crate) fn changes<'a>(&'a self, held: Held<'a>) -> impl Changes + 'a {
        ModelChanges { rounds: self, held }
    }

    fn with_lower_weights(
        &self,
        held: Held<'_>,
        reweighing: &Reweighing,
    ) -> Vec<(u64, Coefficients)> {
        self.applied.with_lower_weights(reweighing, |round, update, weights| {
            self.updater.reweighed(held.round(round)?, weights, update.faulty)
        })
    }

    /// Goes on from the caller's checkpoint, once its height is reached.
    pub(crate) fn meet_model(&mut self, held: Held<'_>) {
        if let Some(rounds) = self.applied.meet_model(held.deciding) {
            self.go_on_growing(held, rounds);
        }
    }

    /// Goes on after the last heights of a snapshot.
    pub(crate) fn begin_after(&mut self, held: Held<'_>) {
        let rules = &held.run.rules;
        self.applied.begin_after(rules, held.deciding.state());
        let heights_back = |back| rules.first_round(held.deciding.certified().saturating_sub(back));
        for round in heights_back(rules.looked_back())..self.closed() {
            self.compare(held, round);
        }
        if rules.revocable() > 0 {
            let first = heights_back(rules.revocable()).saturating_sub(self.applied.growing());
            for round in first..self.closed() {
                self.renew(held, round);
            }
        }
        for decision in &held.deciding.state().decisions {
            // The snapshot's model already has these changes.
            self.reweigh(held, decision);
        }
        self.go_on_growing(held, self.closed());
    }

    /// Notes that the caller's model is that after `closed` rounds. The last updates still grow.
    fn go_on_growing(&mut self, held: Held<'_>, closed: u64) {
        for round in closed.saturating_sub(self.applied.growing())..closed {
            if !self.applied.updates.contains_key(&round) {
                self.renew(held, round);
            }
            if self.applied.note_in_model(round, closed) {
                self.dirty.insert(round);
            }
        }
    }
}

struct ModelChanges<'a> {
    rounds: &'a Rounds,
    held: Held<'a>,
}

impl Changes for ModelChanges<'_> {
    fn by(&self, reweighing: &Reweighing) -> Vec<PageChange> {
        self.rounds.applied.changes_with(&self.rounds.with_lower_weights(self.held, reweighing))
    }

    fn back_to(&self, round: Round) -> Option<Vec<PageChange>> {
        let applied = &self.rounds.applied;
        if applied.awaits_model() { None } else { applied.take_back_from(round) }
    }
}
