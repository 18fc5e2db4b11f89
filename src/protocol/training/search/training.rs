//! This node's part in a search.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use super::closing::{Closing, Own};
use super::rules::conclude;
use super::worker::{Moment, Worker};
use crate::base::id::{Height, Origin, Round};
use crate::base::time::Time;
use crate::consensus::block::{ChainDigest, Proposal};
use crate::consensus::ledger::{Segment, Tag};
use crate::learner::Change;
use crate::model::params::doubles;
use crate::protocol::agreed::height::Conclusion;
use crate::protocol::deciding::Deciding;
use crate::protocol::input::Input;
use crate::protocol::method::{Activity, Context, Method, Notice, View, Weights};
use crate::protocol::neighbors::Tempo;
use crate::protocol::output::{Entry, Event, Output, Stats};
use crate::protocol::run::Run;
use crate::search::record::{Record, Status};
use crate::search::{Conviction, Problem, Reported, Search};
use crate::spsa::update::PageChange;

/// A member waits for the others' calls for this part of the time of its own, and at least this
/// number of seconds.
const PATIENCE_PART: f64 = 0.5;
const PATIENCE_MIN_S: f64 = 0.05;

/// A node remembers its last calls up to this number of coordinates, which take 128 MiB.
const REMEMBERED_NUMBERS: usize = 1 << 23;

pub(in crate::protocol) struct SearchTraining {
    problem: Problem,
    /// The search after the certified heights.
    search: Arc<Search>,
    certified: u64,
    worker: Worker,
    is_on: bool,
    closing: Closing,
    /// The open heights in which this node may have signed a record before its restart.
    signed_earlier: BTreeSet<u64>,
    /// What follows from the height that has just been decided.
    concluded: Option<Conclusion>,
    /// A checkpoint whose model the caller has. No change is reported before it is reached.
    awaited: Option<(Height, ChainDigest)>,
    awaited_fits: Option<bool>,
    /// How long the run has lasted, and when that was counted.
    elapsed_s: f64,
    counted_at: Option<Time>,
    /// The certified calls that this node has seen.
    calls: VecDeque<Reported>,
    stalled: Option<String>,
    stats: Stats,
}

impl SearchTraining {
    pub(crate) fn new(run: &Run, problem: Problem) -> SearchTraining {
        SearchTraining {
            search: Arc::new(Search::first(&problem)),
            problem,
            certified: 0,
            worker: Worker::new(run.config.workers),
            is_on: true,
            closing: Closing::default(),
            signed_earlier: BTreeSet::new(),
            concluded: None,
            awaited: None,
            awaited_fits: None,
            elapsed_s: 0.0,
            counted_at: None,
            calls: VecDeque::new(),
            stalled: None,
            stats: Stats::default(),
        }
    }

    /// This node's origin in the lowest open height, if its record would count.
    fn origin(&self, Context { run, deciding, .. }: Context<'_>) -> Option<Origin> {
        let me = deciding.chain.origin_at(&run.me, deciding.settings(self.certified)?)?;
        self.counts(deciding, me).then_some(me)
    }

    fn counts(&self, deciding: &Deciding, member: Origin) -> bool {
        !deciding.state().is_excluded(member, self.certified)
            && !self.search.members().get(member.index()).is_some_and(|it| it.is_convicted)
    }

    fn status(&self, run: &Run) -> Status {
        // A last call must have time for being repeated.
        let calls = if self.search.faulty(&self.problem) > 0 { 2.0 } else { 1.0 };
        let end_s = self.elapsed_s + calls * self.worker.call_s();
        match run.rules.manifest.time_limit_s() {
            _ if !self.is_on || run.follows => Status::Resting,
            Some(limit_s) if end_s > limit_s && self.certified > 0 => Status::OutOfTime,
            _ => Status::Working,
        }
    }

    /// `None` unless this node makes calls.
    fn moment<'a>(
        &self,
        node: Context<'_>,
        problem: &'a Problem,
        search: &'a Search,
    ) -> Option<Moment<'a>> {
        let status = self.status(node.run);
        let active = node.deciding.settings(self.certified)?.active.len();
        let active = match search.working().len() {
            0 => active,
            working => working,
        };
        let has_time = status == Status::Working;
        let works = status != Status::Resting && !search.is_over();
        works.then_some(Moment { problem, search, me: self.origin(node)?, active, has_time })
    }

    /// When the others stop waiting for this node's calls.
    fn due(&self, run: &Run) -> Option<Time> {
        self.closing.due(run.rules.manifest.faulty_of(self.search.working().len()))
    }

    /// When a member that has nothing to do asks for a height. One that it waits for may be gone.
    fn idle_due(&self, run: &Run) -> Time {
        self.closing.since
            + run.config.patience.max(Time::from_secs_f64(2.0 * self.worker.call_s()))
    }

    /// Whether this node works, but has no call under way, to begin or to report.
    fn has_nothing(&self, node: Context<'_>) -> bool {
        let moment = self.moment(node, &self.problem, &self.search);
        self.worker.running() + self.worker.finished() == 0
            && moment.is_some_and(|moment| !self.worker.has_task(moment))
    }

    /// Whether this node signs its record now, and with which patience in seconds.
    fn closes(&self, node: Context<'_>, me: Origin, now: Time) -> Option<Option<f64>> {
        let Context { run, deciding, .. } = node;
        let Some(moment) = self.moment(node, &self.problem, &self.search) else {
            return self.closes_at_rest(node);
        };
        let share = self.worker.share(moment);
        let has_all = self.worker.running() == 0 && !self.worker.has_task(moment);
        if self.worker.finished() >= share || (has_all && self.worker.finished() > 0) {
            return Some(Some((PATIENCE_PART * self.worker.call_s()).max(PATIENCE_MIN_S)));
        }
        if has_all && (self.closing.is_wanted() || self.idle_due(run) <= now) {
            return Some(Some(PATIENCE_MIN_S));
        }
        if deciding.has_newcomer() || deciding.has_leaving_voter() {
            return Some(Some(PATIENCE_MIN_S));
        }
        // The others do not wait for a member that has been away.
        let is_awaited = deciding.settings(self.certified)?.active.contains(&me);
        (!is_awaited || self.due(run).is_some_and(|due| due <= now)).then_some(None)
    }

    /// The same for a member that makes no calls.
    fn closes_at_rest(&self, Context { run, deciding, .. }: Context<'_>) -> Option<Option<f64>> {
        if self.search.is_over() || deciding.has_newcomer() || deciding.has_leaving_voter() {
            return Some(Some(PATIENCE_MIN_S));
        }
        // Those that still work may be too few to end the height.
        let is_due = self.closing.is_wanted() || self.worker.finished() > 0;
        is_due.then_some(Some(run.config.patience.as_secs_f64()))
    }

    /// Makes this node's record of the lowest open height.
    fn close(&mut self, run: &Run, me: Origin, patience_s: Option<f64>, now: Time) {
        self.stats.dropped += self.worker.drop_outdated(&self.search) as u64;
        let (mut record, results) = self.worker.record(&self.search);
        record.status = self.status(run);
        record.patience_ms = patience_s.map(|seconds| (1000.0 * seconds) as u32);
        record.elapsed_s = run.rules.manifest.time_limit_s().map(|_| self.elapsed_s as f32);
        self.closing.see(me, &record, now);
        self.closing.own = Some(Own { unsigned: Some(record), results, since: now });
    }

    /// This node's origin, if it has not made its record of the lowest open height yet.
    fn open_origin(&self, node: Context<'_>) -> Option<Origin> {
        let is_open = self.closing.own.is_none() && !node.deciding.is_complete(self.certified);
        if is_open { self.origin(node) } else { None }
    }

    /// When the height is complete without the records that are missing.
    fn complete_due(&self, run: &Run) -> Option<Time> {
        Some(self.due(run)? + run.config.patience)
    }

    /// Counts the time, unless this node could only wait for a neighbor meanwhile.
    fn keep_time(&mut self, node: Context<'_>, has_neighbors: bool, now: Time) {
        let Context { run, deciding, .. } = node;
        self.elapsed_s += now.since(self.counted_at.unwrap_or(now)).as_secs_f64();
        let is_running = self.worker.running() > 0
            || (has_neighbors && self.stalled.is_none())
            || deciding.chain.decides_alone(&run.me);
        self.counted_at = is_running.then_some(now);
        self.elapsed_s =
            self.elapsed_s.max(deciding.state().stopping(&run.rules.manifest).elapsed_s());
    }

    /// When this node says that it waits, if it can make no call until its record is certified.
    fn stall_due(&self, run: &Run) -> Option<Time> {
        let own = self.closing.own.as_ref()?;
        let waits = self.worker.running() == 0 && self.stalled.is_none();
        let since = self.due(run).map_or(own.since, |due| due.max(own.since));
        waits.then(|| since + run.config.patience + run.config.patience)
    }

    /// Notes the records and the votes of the lowest open height.
    fn look(&mut self, Context { run, deciding, .. }: Context<'_>, now: Time) {
        let Some(ledger) = deciding.ledger(self.certified) else { return };
        let mut closing = std::mem::take(&mut self.closing);
        closing.look(ledger, |member| self.counts(deciding, member), now);
        if let Some(decision) = deciding.decision(self.certified) {
            let voters = decision.voters();
            let spoken = voters.iter().filter(|voter| decision.has_spoken(**voter)).count();
            if spoken > run.rules.manifest.faulty_of(voters.len()) {
                closing.note_votes(now);
            }
        }
        self.closing = closing;
    }

    fn on_decided(&mut self, node: Context<'_>, block: &Proposal, out: &mut Vec<Output>) {
        let Context { run, deciding, .. } = node;
        let height = deciding.certified();
        let own = deciding.origin(&run.me).and_then(|me| block.lens.get(me.index()));
        if let Some(Own { unsigned: None, results, .. }) = self.closing.own.take()
            && own.is_some_and(|len| *len > 0)
        {
            self.worker.note_certified(results);
        }
        let decided = deciding.settings(height).map(Arc::as_ref).zip(deciding.ledger(height));
        let decided = decided.expect("a decided height is open");
        let (concluded, calls) =
            conclude(&run.rules.manifest, &self.problem, deciding.state(), decided, &self.search);
        let coordinates = concluded.outcome.search().expect("it is a search").coordinates.clone();
        out.push(Output::Record(Entry::Point { height, coordinates }));
        self.concluded = Some(concluded);
        self.calls.extend(calls);
        // A call's other fields take as much as sixteen coordinates.
        let numbers = self.calls.back().map_or(0, |call| call.point().len()) + 16;
        self.calls.drain(..self.calls.len().saturating_sub(REMEMBERED_NUMBERS / numbers));
    }

    /// Goes on from the certified state.
    fn follow(&mut self, node: Context<'_>, now: Time, out: &mut Vec<Output>) {
        let deciding = node.deciding;
        if let Some(due) = self.due(node.run) {
            self.worker.note_decision(now.since(due));
        }
        self.certified = deciding.certified();
        if let Some(search) = deciding.state().search() {
            self.search = Arc::clone(search);
        }
        self.closing = Closing::new(now);
        self.signed_earlier = self.signed_earlier.split_off(&self.certified);
        self.concluded = None;
        if let Some(me) = self.origin(node) {
            self.worker.follow(&self.search, me);
        }
        if let Some((heights, chain)) = self.awaited.take_if(|it| it.0.0 <= deciding.certified()) {
            self.awaited_fits = Some(deciding.chain.digest_after(heights) == Some(chain));
        }
        if self.stalled.take().is_some() {
            out.push(Output::Event(Event::Resumed));
        }
    }

    /// Reports what the height has changed that was certified just now.
    fn on_committed(&mut self, deciding: &Deciding, out: &mut Vec<Output>) {
        let height = deciding.certified() - 1;
        let changes = self.changes(deciding, height, height + 1).unwrap_or_default();
        if self.awaited.is_none() && !changes.is_empty() {
            out.push(Output::Apply(changes));
        }
        out.push(Output::Event(Event::Closed { round: Round(height), impatient: false }));
        let state = deciding.state();
        for conviction in
            state.last().and_then(|last| last.search()).iter().flat_map(|it| &it.convictions)
        {
            let Some(&member) = state.roster().id(conviction.member) else { continue };
            let Conviction { sent, found, .. } = *conviction;
            out.push(Output::Event(Event::OtherFunction { member, sent, found }));
        }
    }

    /// The changes `from` the model after a number of heights `to` that after another.
    fn changes(&self, deciding: &Deciding, from: u64, to: u64) -> Option<Vec<Change>> {
        let after = |heights: u64| match heights.checked_sub(1) {
            Some(height) => Some(deciding.state().outcome(height)?.search()?.coordinates.clone()),
            None => Some(self.problem.space.coordinates(&[])),
        };
        let words = doubles::difference(&after(from)?, &after(to)?);
        let is_change = words.iter().any(|word| *word != 0);
        let change = PageChange { round: Round(from), page: 0, from: [].into(), to: words.into() };
        Some(is_change.then_some(Change::Subspace(change)).into_iter().collect())
    }
}

impl Method for SearchTraining {
    fn handle(
        &mut self,
        node: Context<'_>,
        notice: Notice<'_>,
        now: Time,
        out: &mut Vec<Output>,
    ) -> bool {
        let deciding = node.deciding;
        match notice {
            Notice::Input(Input::Called { id, value }) => {
                if let Some(is_repetition) = self.worker.finish(id, value, now) {
                    self.stats.forward += 1;
                    self.stats.slots += u64::from(!is_repetition);
                    self.stats.audits += u64::from(is_repetition);
                    self.stats.audit_passes += u64::from(is_repetition);
                    self.stats.failed += u64::from(value.is_nan());
                }
            }
            Notice::Input(Input::StopMeasuring) => self.is_on = false,
            Notice::Started => self.closing.since = now,
            Notice::Clock { has_neighbors } => self.keep_time(node, has_neighbors, now),
            Notice::Records => self.look(node, now),
            Notice::Recovered(height, _) | Notice::Lost(height) => {
                self.signed_earlier.insert(height);
            }
            Notice::Complete(height) if height == self.certified => {
                if let Some(me) = self.open_origin(node) {
                    self.close(node.run, me, Some(PATIENCE_MIN_S), now);
                }
            }
            Notice::Decided(block) => self.on_decided(node, block, out),
            Notice::Committed(_) => {
                self.on_committed(deciding, out);
                self.follow(node, now, out);
            }
            Notice::Snapshot => self.follow(node, now, out),
            Notice::Checkpoint(heights, chain) => {
                self.awaited = Some((heights, chain));
                self.follow(node, now, out);
            }
            _ => {}
        }
        false
    }

    fn next_work(&mut self, node: Context<'_>, now: Time, out: &mut Vec<Output>) -> bool {
        let Context { run, deciding, .. } = node;
        if let Some(me) = self.open_origin(node)
            && let Some(patience_s) = self.closes(node, me, now)
        {
            self.close(run, me, patience_s, now);
            return true;
        }
        let rounds = deciding.state().rounds(&run.rules.manifest);
        if let Some(moment) = self.moment(node, &self.problem, &self.search) {
            while let Some(job) = self.worker.begin(moment, self.certified, rounds, now) {
                out.push(Output::Call(job));
            }
        }
        if self.stall_due(run).is_some_and(|due| due <= now) {
            let reason = format!(
                "height {} is not certified: {}",
                self.certified,
                deciding.missing(self.certified)
            );
            out.push(Output::Event(Event::Stalled { reason: reason.clone() }));
            self.stalled = Some(reason);
        }
        false
    }

    fn sign(&mut self, node: Context<'_>, height: u64, _: bool) -> Option<(Origin, Segment)> {
        let me = self.origin(node)?;
        let may_sign = !node.deciding.is_complete(height) && !self.signed_earlier.contains(&height);
        if height != self.certified || !may_sign {
            return None;
        }
        let record: Record = self.closing.own.as_mut()?.unsigned.take()?;
        let bytes = record.to_bytes();
        let context = node.run.rules.context(height);
        let counts = vec![bytes.len() as u16];
        Some((me, Segment::sign(&context, &node.run.keys, Tag::default(), counts, bytes, true)))
    }

    fn is_complete(&mut self, node: Context<'_>, height: u64, now: Time) -> bool {
        let Context { run, deciding, .. } = node;
        let Some(settings) = deciding.settings(height) else { return false };
        if height != self.certified || deciding.is_complete(height) {
            return false;
        }
        let has_sent =
            |member: &Origin| self.closing.has_seen(*member) || !self.counts(deciding, *member);
        let has_all = self.closing.is_wanted() && settings.active.iter().all(has_sent);
        has_all || self.complete_due(run).is_some_and(|due| due <= now)
    }

    fn conclude(&self, _: Context<'_>) -> Conclusion {
        self.concluded.clone().expect("the height was decided")
    }

    fn deadline(&self, node: Context<'_>, is_started: bool, is_recovering: bool) -> Option<Time> {
        let Context { run, deciding, .. } = node;
        if !is_started || deciding.settings(self.certified).is_none() {
            return None;
        }
        let mut all = vec![self.stall_due(run)];
        if !is_recovering && !deciding.is_complete(self.certified) {
            all.push(self.complete_due(run));
        }
        if self.open_origin(node).is_some()
            && self.moment(node, &self.problem, &self.search).is_some()
        {
            all.extend([self.due(run), self.has_nothing(node).then(|| self.idle_due(run))]);
        }
        all.into_iter().flatten().min()
    }

    fn activity(&self, Context { run, deciding, .. }: Context<'_>) -> Activity {
        let is_waiting = !deciding.is_started() || deciding.settings(self.certified).is_none();
        let round_s = self.worker.call_s().max(PATIENCE_MIN_S);
        Activity {
            tempo: Tempo { round_s, is_waiting },
            skew_s: run.config.patience.as_secs_f64(),
            is_idle: !is_waiting && self.is_on && !run.follows && self.worker.running() == 0,
        }
    }

    fn changes_to(&self, node: Context<'_>, round: Round) -> Option<Vec<Change>> {
        self.changes(node.deciding, self.certified, round.0.min(self.certified))
    }

    fn weights(&self, node: Context<'_>, round: Round) -> Option<Weights> {
        let present = &node.deciding.state().outcome(round.0)?.present;
        let weights = present.iter().map(|is_present| f64::from(*is_present)).collect();
        Some(Weights { weights, trust: Vec::new(), left_out: Vec::new() })
    }

    /// The part of its audited values that were true.
    fn audit_scores(&self, node: Context<'_>) -> Vec<Option<f64>> {
        let score = |origin: usize| {
            let member = self.search.members().get(origin)?;
            let all = member.true_values as f64 + member.false_values as f64;
            (all > 0.0).then(|| member.true_values as f64 / all)
        };
        (0..node.deciding.state().roster().len()).map(score).collect()
    }

    fn calls(&self) -> Vec<Reported> {
        self.calls.iter().cloned().collect()
    }

    fn view(&self) -> View<'_> {
        View {
            round: Round(self.certified),
            stalled: self.stalled.as_deref(),
            awaited_fits: self.awaited_fits,
            stats: &self.stats,
        }
    }
}
