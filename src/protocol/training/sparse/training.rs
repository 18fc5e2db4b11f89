//! This node's part in a run of the sparse method. It routes notices to the parts.

use super::agreed::Agreed;
use super::commitment::Commitment;
use super::comparing::Comparing;
use super::conclusion::Judge;
use super::decided::Decided;
use super::model::Model;
use super::waiting::Waiting;
use super::worker::Worker;
use super::{judging, worker};
use crate::base::id::{NodeId, Origin, Round};
use crate::base::time::Time;
use crate::consensus::blob::BlobId;
use crate::consensus::ledger::Segment;
use crate::learner::Change;
use crate::protocol::agreed::height::Conclusion;
use crate::protocol::input::Input;
use crate::protocol::method::{Activity, Context, Method, Notice, View, Weights};
use crate::protocol::neighbors::Tempo;
use crate::protocol::output::{Event, Output};
use crate::protocol::released::judge::ReleasedJudge;
use crate::run::manifest::Manifest;
use crate::sparse::progress::Pause;
use crate::sparse::update::WHOLE_SHARE;

/// The time of a round until it is known, in seconds.
pub(super) const FIRST_ROUND_S: f64 = 0.1;

/// Members end a round at most this part of its time apart.
pub(super) const SKEW: f64 = 0.0625;

/// Earlier plans follow from the times of the start, which are too long.
pub(super) const WARNED_FROM: u64 = 5;

/// This node's part in a run of the sparse method.
#[derive(smart_default::SmartDefault)]
pub(in crate::protocol::training) struct SparseTraining {
    #[default(&judging::PresentJudge)]
    pub(super) judge: &'static dyn Judge,
    pub(super) worker: Worker,
    pub(super) waiting: Waiting,
    pub(super) comparing: Comparing,
    pub(super) model: Model,
    /// Number of certified rounds.
    pub(super) rounds: u64,
    /// Whether the user was told that the links are too slow.
    pub(super) has_warned: bool,
    /// Whether the user was told that another member has the same minibatches.
    pub(super) has_twin: bool,
    /// Whether the user was told that another member has other seeds.
    pub(super) has_other_seeds: bool,
}

/// Finds another member by comparing its commitment in a certified height with this node's.
pub(super) fn member_with(
    Context { run, deciding, .. }: Context<'_>,
    height: u64,
    relates: impl Fn(&Commitment, &Commitment) -> bool,
) -> Option<NodeId> {
    let ledger = deciding.ledger(height)?;
    let own = Commitment::of(ledger, deciding.origin(&run.me)?)?;
    let mut others = deciding.state().roster().ids().filter(|(_, id)| **id != run.me);
    let fits = |origin| Commitment::of(ledger, origin).is_some_and(|other| relates(&own, &other));
    others.find(|(origin, _)| fits(*origin)).map(|(_, id)| *id)
}

impl SparseTraining {
    /// Chooses the judge of a run. Nothing else reaches the released ones.
    pub(in crate::protocol::training) fn new(manifest: &Manifest) -> SparseTraining {
        match manifest.stores_verdicts() {
            true => SparseTraining::default(),
            false => SparseTraining { judge: &ReleasedJudge, ..Default::default() },
        }
    }

    /// Goes on after a height was certified.
    pub(super) fn commit(&mut self, node: Context<'_>, now: Time, out: &mut Vec<Output>) {
        let (state, height) = (node.deciding.state(), node.deciding.certified() - 1);
        self.rounds = height + 1;
        self.model.follow(node, out);
        // A round without the others' records says nothing about the links.
        let is_telling = !worker::has_company(node)
            || !worker::is_alone(
                node,
                &Vec::from_iter(state.roster().ids().map(|(origin, _)| origin)),
            );
        self.worker.commit(node, self.waiting.exchange(node, now), is_telling);
        self.waiting.commit(node, now);
        out.push(Output::Event(Event::Closed { round: Round(height), impatient: false }));
        let agreed = Agreed::new(&node.run.rules.manifest, state);
        out.extend(Pause::of(agreed, node.deciding.origin(&node.run.me)).map(Output::Pause));
        let rollback =
            state.guard().and_then(|guard| guard.last()).filter(|last| last.height == height);
        out.extend(rollback.map(|rollback| Output::Event(Event::RolledBack(rollback))));
        let differs = |own: &Commitment, other: &Commitment| {
            own.seeds.min(other.seeds) > 0 && own.seeds != other.seeds
        };
        if let Some(other) = member_with(node, height, differs).filter(|_| !self.has_other_seeds) {
            self.has_other_seeds = true;
            out.push(Output::Event(Event::OtherSeeds(other)));
        }
        let is_twin = |own: &Commitment, other: &Commitment| {
            own.minibatch != 0 && own.minibatch == other.minibatch
        };
        if let Some(other) = member_with(node, height, is_twin).filter(|_| !self.has_twin) {
            self.has_twin = true;
            out.push(Output::Event(Event::SameMinibatches(other)));
        }
        if let Some(plan) = state
            .last_plan()
            .filter(|plan| plan.is_too_slow && height >= WARNED_FROM && !self.has_warned)
            .filter(|_| !node.run.config.is_lockstep)
        {
            self.has_warned = true;
            out.push(Output::Event(Event::TooSlow(plan)));
        }
    }

    /// How long the steps of the present round take, in seconds.
    pub(super) fn round_s(&self, node: Context<'_>) -> f64 {
        let settings = node.deciding.settings(node.deciding.certified());
        let plan = settings.map(|settings| settings.sparse().plan);
        let step_s = plan
            .map(|plan| f64::from(plan.timing.step_s))
            .filter(|step_s| *step_s > 0.0)
            .or(self.worker.pace.step_s);
        plan.zip(step_s)
            .map_or(FIRST_ROUND_S, |(plan, step_s)| f64::from(plan.steps.max(1)) * step_s)
    }
}

impl Method for SparseTraining {
    fn handle(
        &mut self,
        node: Context<'_>,
        notice: Notice<'_>,
        now: Time,
        out: &mut Vec<Output>,
    ) -> bool {
        match notice {
            Notice::Input(Input::Trained(trained)) => {
                self.worker.on_trained(node, trained, now);
                self.waiting.is_hurried = self.worker.patience.is_hurried;
            }
            Notice::Input(Input::Compared(gram)) => self.comparing.take(gram),
            Notice::Input(Input::Validated(loss)) => self.worker.on_validated(loss),
            Notice::Input(Input::Progress(progress)) => self.worker.script.note_news(progress),
            Notice::Input(Input::StopMeasuring) => self.worker.is_on = false,
            Notice::Started => self.waiting.begin(now),
            Notice::Lost(height) => self.worker.lose(height),
            Notice::Recovered(height, _) => self.waiting.recovered = Some(height),
            Notice::Complete(_) => self.waiting.complete(now),
            Notice::Committed(_) => self.commit(node, now, out),
            Notice::Snapshot => {
                self.rounds = node.deciding.certified();
                self.model.begin_after(node);
            }
            Notice::Checkpoint(height, chain) => self.model.await_checkpoint(node, height, chain),
            // The ledger says all that is needed of these.
            Notice::Input(_)
            | Notice::Clock { .. }
            | Notice::Records
            | Notice::Decided(_)
            | Notice::Extended { .. }
            | Notice::Equivocation(_) => {}
        }
        false
    }

    fn next_work(&mut self, node: Context<'_>, now: Time, out: &mut Vec<Output>) -> bool {
        self.worker.work(node, self.round_s(node), now, out)
    }

    fn sign(&mut self, node: Context<'_>, height: u64, _: bool) -> Option<(Origin, Segment)> {
        self.worker.sign(node, height)
    }

    fn is_complete(&mut self, node: Context<'_>, height: u64, now: Time) -> bool {
        let (round_s, is_lowest) = (self.round_s(node), height == node.deciding.certified());
        is_lowest && self.waiting.is_over(node, round_s, self.worker.is_training(), now)
    }

    fn is_prepared(&mut self, node: Context<'_>, blobs: &[BlobId], out: &mut Vec<Output>) -> bool {
        self.comparing.is_quick(node, blobs, out)
    }

    fn conclude(&self, node @ Context { run, deciding, .. }: Context<'_>) -> Conclusion {
        let height = deciding.certified();
        let (settings, ledger) =
            deciding.settings(height).zip(deciding.ledger(height)).expect("it is decided");
        let decided = Decided::new(&run.rules, deciding.state(), settings, ledger);
        decided.conclude(self.judge, &self.comparing.gram(node, &decided.ids()))
    }

    fn deadline(&self, _: Context<'_>, _: bool, is_recovering: bool) -> Option<Time> {
        self.waiting.due.filter(|_| !is_recovering).into_iter().chain(self.worker.due()).min()
    }

    fn activity(&self, node: Context<'_>) -> Activity {
        let (round_s, is_over) =
            (self.round_s(node), node.deciding.settings(self.rounds).is_none());
        Activity {
            tempo: Tempo { round_s, is_waiting: is_over },
            skew_s: SKEW * round_s,
            is_idle: self.worker.is_idle() && !is_over && !node.run.rules.manifest.has_overlap(),
        }
    }

    fn changes_to(&self, node: Context<'_>, round: Round) -> Option<Vec<Change>> {
        self.model.changes_to(node, round.0)
    }

    fn weights(&self, node: Context<'_>, round: Round) -> Option<Weights> {
        let outcome = node.deciding.state().outcome(round.0)?.sparse();
        let trust = Vec::from_iter(outcome.trust.iter().map(|trust| trust.unwrap_or(0.0).into()));
        let mut weights = vec![0.0; trust.len()];
        for (origin, _, weight) in &outcome.counted {
            *weights.get_mut(origin.index())? = f64::from(weight.share) / f64::from(WHOLE_SHARE);
        }
        Some(Weights { weights, trust, left_out: Vec::new() })
    }

    fn is_too_late(&self, origin: Origin) -> bool {
        self.waiting.is_too_late(origin)
    }

    fn view(&self) -> View<'_> {
        View {
            round: Round(self.rounds),
            stalled: self.worker.stalled.as_deref(),
            awaited_fits: self.model.awaited_fits,
            stats: &self.worker.stats,
        }
    }
}
