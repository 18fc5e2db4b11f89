//! Routes what consensus tells this node's training to the parts that it concerns.

use super::state::ProjectedTraining;
use crate::base::id::{Height, NodeId, Origin, Round};
use crate::base::time::Time;
use crate::consensus::ledger::Segment;
use crate::learner::Change;
use crate::protocol::agreed::height::{Conclusion, Exclusions};
use crate::protocol::deciding::Deciding;
use crate::protocol::input::Input;
use crate::protocol::method::{Activity, Context, Method, Notice, View, Weights};
use crate::protocol::neighbors::Tempo;
use crate::protocol::output::{Entry, Event, Output};
use crate::protocol::run::Run;
use crate::protocol::training::projected::conclusion::conclude;
use crate::protocol::training::projected::records::Held;
use crate::protocol::training::projected::verdicts;

impl ProjectedTraining {
    /// How fast the run goes on at this node.
    fn tempo(&self, run: &Run, deciding: &Deciding) -> Tempo {
        // The run does not wait for a slow node, so its edges keep the pace of the run.
        let round_s = self.pacer.round_s(run).unwrap_or(0.03);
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
            self.rounds.note_changed_from(rounds.end);
        }
        if self.rounds.closed() == run.rules.first_round(deciding.chain.open().end) {
            // No member could begin the next round before this decision.
            self.closing.since = now;
        }
        while self.rounds.closed() < rounds.end {
            self.close(run, self.rounds.closed(), now);
        }
        self.rounds.dirty.extend(rounds.clone());
        let held = Held { run, deciding, own: &self.own };
        self.rounds.settle(held, out);
        let point = self.rounds.updater.search().and_then(|search| search.point(held, rounds.end));
        out.extend(point.map(|coordinates| Output::Record(Entry::Point { height, coordinates })));
    }

    /// Reports the members that have failed the audits in the height that was certified just now.
    fn convict(&mut self, deciding: &Deciding, exclusions: &Exclusions, out: &mut Vec<Output>) {
        let (state, from) = (deciding.state(), Height(deciding.certified() + 1));
        for &(origin, score) in exclusions {
            let Some(score) = score else { continue };
            self.convicted.insert(origin, score.correlation);
            let origin = state.roster().id(origin).copied().unwrap_or(NodeId([0; 32]));
            out.push(Output::Event(Event::Convicted { origin, from, score }));
        }
        self.convicted.retain(|origin, _| state.failed_audits().contains_key(origin));
    }

    /// Checks the judges' reports of that height, and names the judges that it has discredited.
    fn follow_judges(&mut self, run: &Run, deciding: &Deciding, out: &mut Vec<Output>) {
        let Some(examiner) = &mut self.examiner else { return };
        examiner.follow(run, deciding, &|len| self.rules.report_layout(&run.rules.manifest, len));
        let state = deciding.state();
        let mut lists = state.recent().map(|outcome| &outcome.projected().defense.discredited[..]);
        let now = lists.next().unwrap_or_default();
        let before = lists.next().unwrap_or_default();
        for judge in now.iter().filter(|judge| !before.contains(judge)) {
            let event = state.roster().id(*judge).map(|id| Event::Discredited { judge: *id });
            out.extend(event.map(Output::Event));
        }
    }

    /// Forgets what neither later rounds nor audits need.
    fn forget(&mut self, run: &Run, deciding: &Deciding) {
        self.closing.impatient = 0;
        let oldest = deciding.chain.oldest();
        self.own = self.own.split_off(&oldest);
        self.rounds.forget(&run.rules, oldest, deciding.certified());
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
        let Context { run, deciding, .. } = node;
        match notice {
            Notice::Input(Input::Gradients { assignment, grads }) => {
                return self.on_gradients(run, deciding, assignment, &grads, now, out);
            }
            Notice::Input(Input::Distance(distance)) => self.on_distance(run, deciding, distance),
            Notice::Input(Input::Validated(loss)) => self.on_validated(loss),
            Notice::Input(Input::Judged(opinions)) => self.on_judged(run, opinions, now),
            Notice::Input(Input::UncachedRow(time)) => self.pacer.note_uncached_row(time),
            Notice::Input(Input::StopMeasuring) => self.worker.is_on = false,
            Notice::Input(_) => {}
            Notice::Started => self.closing.since = now,
            Notice::Clock { has_neighbors } => self.keep_time(run, deciding, has_neighbors, now),
            Notice::Records => {
                let place = self.place();
                self.pacer.observe(node, place, now);
                self.close_rounds(node, now, out);
            }
            Notice::Extended { rounds, members } => {
                for round in rounds {
                    self.rounds.note_late(*round, members);
                }
            }
            Notice::Equivocation(height) => {
                for round in run.rules.rounds_of(height) {
                    self.rounds.note_changed(round);
                }
            }
            Notice::Recovered(height, segment) => self.go_on_from(run, height, segment),
            Notice::Lost(height) => self.lose(height),
            Notice::Complete(height) => self.leave(run, height),
            Notice::Decided(block) => {
                let own = deciding.origin(&run.me).and_then(|me| block.lens.get(me.index()));
                self.note_certified(run, deciding, own.map_or(0, |&len| len as usize), out);
                self.end_height(run, deciding, !block.equivocators.is_empty(), now, out);
            }
            Notice::Committed(exclusions) => {
                self.convict(deciding, exclusions, out);
                self.follow_judges(run, deciding, out);
                self.rounds.follow_commit(Held { run, deciding, own: &self.own }, out);
                self.forget(run, deciding);
            }
            Notice::Snapshot => {
                let held = Held { run, deciding, own: &self.own };
                self.rounds.begin_after(held);
                self.rounds.meet_model(held);
            }
            Notice::Checkpoint(height, chain) => {
                self.rounds.applied.await_model(&run.rules, height, chain);
                self.rounds.meet_model(Held { run, deciding, own: &self.own });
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
        conclude(self.rules, self.held(run, deciding), &self.rounds)
    }

    fn deadline(&self, node: Context<'_>, is_started: bool, is_recovering: bool) -> Option<Time> {
        let patience = self.patience_due(node.run, node.deciding).filter(|_| is_started);
        let complete = self.complete_due(node.run, node.deciding).filter(|_| !is_recovering);
        let all =
            [patience, complete, self.closing.grace_due, self.worker.due, self.pacer.deadline()];
        all.into_iter().flatten().min()
    }

    fn activity(&self, Context { run, deciding, .. }: Context<'_>) -> Activity {
        Activity {
            tempo: self.tempo(run, deciding),
            skew_s: 0.0,
            is_idle: self.is_idle(run, deciding),
        }
    }

    fn changes_to(&self, _: Context<'_>, round: Round) -> Option<Vec<Change>> {
        self.rounds.applied.take_back_from(round).map(Change::all)
    }

    fn weights(&self, Context { run, deciding, .. }: Context<'_>, round: Round) -> Option<Weights> {
        let update = self.rounds.applied.updates.get(&round.0)?;
        let left_out = self.rounds.left_out(self.held(run, deciding), round.0).unwrap_or_default();
        Some(Weights { weights: update.weights.clone(), trust: update.trust.clone(), left_out })
    }

    fn audit_scores(&self, node: Context<'_>) -> Vec<Option<f64>> {
        let scores = (0..)
            .map(Origin)
            .zip(verdicts::scores(&node.run.rules.manifest, node.deciding.state()));
        let kept = |origin| self.convicted.get(&origin).copied();
        scores.map(|(origin, score)| kept(origin).or(score.map(|own| own.correlation))).collect()
    }

    fn view(&self) -> View<'_> {
        View {
            round: Round(self.rounds.closed()),
            stalled: self.worker.stalled.as_deref(),
            awaited_fits: self.rounds.applied.awaited_fits,
            stats: &self.stats,
        }
    }
}
