//! SPSA and the subspace method as clients of consensus. Their records are projected gradients.
//!
//! `spsa` and `subspace` have what differs between them: a node's next piece of work, and how records
//! become an update. They share the rest.
//!
//! `worker` chooses the next assignment, and `own` signs its records. `closing` says when a round ends, and `rounds` turns its
//! records into coefficients. `completing` says when this node is done with a height, and `awaiting` how long both wait for
//! slow members. `weighing` keeps the members' momenta. `audits` repeats the assignments of others, and `rating`
//! probes along their records.
//! `ending` has this node's part in an early end. `agreed` and `verdicts` have what all nodes conclude from the `records` of a height.
//! `references` says which records count while members are away, and `drawing` who sends in a large run.
//! `searching` adapts the probes of a black box, and `freshness`
//! lets them begin at the newest point.

mod agreed;
mod audits;
mod awaiting;
mod closing;
mod completing;
mod drawing;
mod ending;
mod freshness;
mod own;
mod rating;
mod records;
mod references;
mod rounds;
mod searching;
mod spsa;
mod subspace;
mod verdicts;
mod weighing;
mod worker;

use std::collections::BTreeMap;

use crate::base::id::{Height, NodeId, Origin, Round};
use crate::base::time::Time;
use crate::consensus::ledger::Segment;
use crate::learner::Change;
use crate::protocol::agreed::{Conclusion, Exclusions};
use crate::protocol::deciding::Deciding;
use crate::protocol::method::{Activity, Context, Method, Notice, View, Weights};
use crate::protocol::run::Run;
use crate::protocol::{Event, Input, Output, Stats, Tempo};
pub(super) use agreed::ProjectedRules;
use awaiting::Awaiting;
use closing::Closing;
use ending::Stopwatch;
use own::OwnHeight;
use rating::Rating;
use records::Records;
use rounds::Rounds;
use worker::Worker;

/// This node's work, and the rounds in which it takes part.
pub(super) struct ProjectedTraining {
    rounds: Rounds,
    closing: Closing,
    /// `None` if the run does not await members.
    awaiting: Option<Awaiting>,
    worker: Worker,
    rating: Option<Rating>,
    stopwatch: Stopwatch,
    /// This node's part in the open heights.
    own: BTreeMap<u64, OwnHeight>,
    /// The scores of members that failed the audits, as far as this node has derived them.
    convicted: BTreeMap<Origin, f64>,
    /// The rounds in which each member's record has counted. `None` if the node's history does not go back to the beginning.
    counted_rounds: Option<BTreeMap<NodeId, u64>>,
    stats: Stats,
}

impl ProjectedTraining {
    pub(in crate::protocol) fn new(run: &Run) -> ProjectedTraining {
        ProjectedTraining {
            rounds: Rounds::new(&run.rules.manifest),
            closing: Closing::default(),
            awaiting: run.rules.manifest.awaits_members().then(Awaiting::default),
            worker: Worker::new(run),
            rating: Rating::new(run),
            stopwatch: Stopwatch::default(),
            own: BTreeMap::new(),
            convicted: BTreeMap::new(),
            counted_rounds: Some(BTreeMap::new()),
            stats: Stats::default(),
        }
    }

    /// How fast the run goes on at this node.
    fn tempo(&self, run: &Run, deciding: &Deciding) -> Tempo {
        // The run does not wait for a slow node, so its edges keep the pace of the run.
        let round_s = self.own_round_s(run).unwrap_or(0.03);
        let round_s = self.closing.pace_s.map_or(round_s, |pace_s| pace_s.min(round_s));
        let is_waiting = !deciding.is_started()
            || self.worker.round >= deciding.state().rounds(&run.rules.manifest);
        Tempo { round_s, is_waiting }
    }

    /// Ends the rounds of a height whose records are decided, and applies them.
    fn end_height(
        &mut self,
        run: &Run,
        deciding: &Deciding,
        has_equivocators: bool,
        now: Time,
        out: &mut Vec<Output>,
    ) {
        let height = deciding.certified();
        let rounds = run.rules.rounds_of(height);
        if has_equivocators {
            // Their records of later rounds do not count either.
            self.rounds.dirty.extend(rounds.end..self.rounds.closed.max(rounds.end));
        }
        if self.rounds.closed == run.rules.first_round(deciding.chain.open().end) {
            // No member could begin the next round before this decision.
            self.closing.since = now;
        }
        while self.rounds.closed < rounds.end {
            self.close(run, self.rounds.closed, now);
        }
        self.rounds.dirty.extend(rounds);
        self.settle(run, deciding, out);
    }

    /// Notes whose records have counted in the height that has just ended.
    fn count_rounds(&mut self, run: &Run, deciding: &Deciding) {
        let (height, roster) = (deciding.certified(), deciding.state().roster());
        let updates = self.updates_of(&run.rules, height);
        let Some(counted) = &mut self.counted_rounds else { return };
        let records = Records::of(deciding, height, None).expect("it is decided");
        for (_, origin, _) in agreed::judged(records, &updates).filter(|(.., counts)| *counts) {
            roster.id(origin).into_iter().for_each(|id| *counted.entry(*id).or_default() += 1);
        }
    }

    /// Reports the members that have failed the audits in the height that was certified just now.
    fn convict(&mut self, deciding: &Deciding, exclusions: &Exclusions, out: &mut Vec<Output>) {
        let (state, from) = (deciding.state(), Height(deciding.certified() + 1));
        for &(origin, score) in exclusions {
            self.convicted.insert(origin, score.correlation);
            let origin = state.roster().id(origin).copied().unwrap_or(NodeId([0; 32]));
            out.push(Output::Event(Event::Convicted { origin, from, score }));
        }
        self.convicted.retain(|origin, _| state.failed_audits().contains_key(origin));
    }

    /// Forgets what neither later rounds nor audits need.
    fn forget(&mut self, run: &Run, deciding: &Deciding) {
        self.closing.impatient = 0;
        let oldest = deciding.chain.oldest();
        self.own = self.own.split_off(&oldest);
        self.rounds.forget(&run.rules, oldest, deciding.certified());
    }

    /// Whether this node has nothing to do, although it wants to measure.
    fn is_idle(&self, run: &Run, deciding: &Deciding) -> bool {
        self.worker.task.is_none()
            && self.worker.due.is_none()
            && self.worker.is_on
            && self.worker.round < deciding.state().rounds(&run.rules.manifest)
    }
}

impl Method for ProjectedTraining {
    fn handle(
        &mut self,
        node: Context<'_>,
        notice: Notice<'_>,
        now: Time,
        out: &mut Vec<Output>,
    ) -> bool {
        let Context { run, deciding, neighbors, .. } = node;
        match notice {
            Notice::Input(Input::Gradients { assignment, grads }) => {
                return self.on_gradients(run, deciding, assignment, &grads, now, out);
            }
            Notice::Input(Input::Distance(distance)) => self.on_distance(run, deciding, distance),
            Notice::Input(Input::Validated(loss)) => self.on_validated(loss),
            Notice::Input(Input::Rated(objections)) => self.on_rated(objections, now),
            Notice::Input(Input::UncachedRow(time)) => {
                if let Some(prober) = &mut self.worker.prober {
                    prober.uncached_row = time;
                }
            }
            Notice::Input(Input::StopMeasuring) => self.worker.is_on = false,
            Notice::Input(_) => {}
            Notice::Started => self.closing.since = now,
            Notice::Clock { has_neighbors } => self.keep_time(run, deciding, has_neighbors, now),
            Notice::Records => {
                self.update_awaiting(node, now);
                self.close_rounds(run, deciding, || neighbors.round_trip_s(), now, out)
            }
            Notice::Extended { rounds, members } => {
                rounds.iter().for_each(|round| self.note_late(*round, members))
            }
            Notice::Equivocation(height) => {
                run.rules.rounds_of(height).for_each(|round| self.note_changed(round))
            }
            Notice::Recovered(height, segment) => self.go_on_from(run, height, segment),
            Notice::Lost(height) => self.lose(height),
            Notice::Complete(height) => self.leave(run, height),
            Notice::Decided(block) => {
                let own = deciding.origin(&run.me).and_then(|me| block.lens.get(me.index()));
                self.note_certified(run, deciding, own.map_or(0, |&len| len as usize), out);
                self.end_height(run, deciding, !block.equivocators.is_empty(), now, out);
                self.count_rounds(run, deciding);
            }
            Notice::Committed(exclusions) => {
                self.take_new_weights(run, deciding);
                self.convict(deciding, exclusions, out);
                self.roll_back(&run.rules, deciding, out);
                self.return_to_best(&run.rules, deciding, out);
                self.meet_model(run, deciding);
                self.forget(run, deciding);
            }
            Notice::Snapshot => {
                self.counted_rounds = None;
                self.begin_after(run, deciding);
                self.meet_model(run, deciding);
            }
            Notice::Checkpoint(height, chain) => {
                self.await_model(height, chain);
                self.meet_model(run, deciding);
            }
        }
        false
    }

    fn next_work(&mut self, node: Context<'_>, now: Time, out: &mut Vec<Output>) -> bool {
        self.work(node, now, out)
    }

    fn sign(&mut self, node: Context<'_>, height: u64, all: bool) -> Option<(Origin, Segment)> {
        self.sign_own(node, height, all)
    }

    fn is_complete(&mut self, node: Context<'_>, height: u64, now: Time) -> bool {
        self.completes(node.run, node.deciding, height, now)
    }

    fn conclude(&self, Context { run, deciding, .. }: Context<'_>) -> Conclusion {
        let (rules, height) = (&run.rules, deciding.certified());
        let audited = height.checked_sub(verdicts::AUDIT_LAG).and_then(|audited| {
            (rules.manifest.subspace.audit_permille > 0).then_some(())?;
            Some((deciding.certified_digest(audited)?, Records::of(deciding, audited, None)?))
        });
        let records = Records::of(deciding, height, None).expect("it is decided");
        let search = self.rounds.searches.as_ref().map(|searches| {
            let after = searches.after(run, deciding, rules.first_round(height + 1));
            after.expect("its rounds are closed")
        });
        let updates = self.updates_of(rules, height);
        agreed::conclude(rules, records, &updates, audited, search, self.weigh(run, deciding))
    }

    fn deadline(&self, node: Context<'_>, is_started: bool, is_recovering: bool) -> Option<Time> {
        let patience = self.patience_due(node.run, node.deciding).filter(|_| is_started);
        let complete = self.complete_due(node.run, node.deciding).filter(|_| !is_recovering);
        let freshness = self.worker.wait.and_then(|wait| wait.until);
        let all = [patience, complete, self.closing.grace_due, self.worker.due, freshness];
        all.into_iter().flatten().min()
    }

    fn activity(&self, Context { run, deciding, .. }: Context<'_>) -> Activity {
        Activity {
            tempo: self.tempo(run, deciding),
            skew_s: 0.0,
            is_idle: self.is_idle(run, deciding),
        }
    }

    fn changes_to(&self, node: Context<'_>, round: Round) -> Option<Vec<Change>> {
        self.take_back_from(&node.run.rules, round).map(Change::all)
    }

    fn weights(&self, Context { run, deciding, .. }: Context<'_>, round: Round) -> Option<Weights> {
        let update = self.rounds.applied.get(&round.0)?;
        let left_out = self.left_out(run, deciding, round, &update.weights).unwrap_or_default();
        Some(Weights { weights: update.weights.clone(), trust: update.trust.clone(), left_out })
    }

    fn audit_scores(&self, node: Context<'_>) -> Vec<Option<f64>> {
        let scores = (0..)
            .map(Origin)
            .zip(verdicts::scores(&node.run.rules.manifest, node.deciding.state()));
        let kept = |origin| self.convicted.get(&origin).copied();
        scores.map(|(origin, score)| kept(origin).or(score.map(|own| own.correlation))).collect()
    }

    fn counted_steps(&self, Context { run, deciding, .. }: Context<'_>) -> Option<Vec<u64>> {
        let (manifest, state) = (&run.rules.manifest, deciding.state());
        if manifest.has_local_steps()
            || !manifest.ruleset().credits
            || manifest.ruleset().steps_as_taken
        {
            return Some(state.credited_steps(manifest));
        }
        // A round is one step here, but protocol 21 credits it as none.
        let counted = self.counted_rounds.as_ref()?;
        Some(state.roster().ids().map(|(_, id)| counted.get(id).copied().unwrap_or(0)).collect())
    }

    fn view(&self) -> View<'_> {
        View {
            round: Round(self.rounds.closed),
            stalled: self.worker.stalled.as_deref(),
            awaited_fits: self.rounds.awaited_fits,
            stats: &self.stats,
        }
    }
}
