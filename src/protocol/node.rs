//! A node of a run: it routes events between its parts, and answers questions about them.

use std::collections::VecDeque;

use super::agreed::height::Conclusion;
use super::blobs::Blobs;
use super::config::Config;
use super::deciding::Deciding;
use super::in_process::Cache;
use super::input::Input;
use super::message::{Stage, Start};
use super::method::{Context, Method, Notice, Weights};
use super::neighbors::{Neighbors, Tempo};
use super::output::{Event, Offence, Output, Stats};
use super::result_offers::Results;
use super::rules::Rules;
use super::run::Run;
use super::run_state::state::RunState;
use super::stored::StoredHeight;
use super::training::Training;
use super::{method, training};
use crate::base::id::{Height, NodeId, Origin, Round};
use crate::base::keys::Keys;
use crate::base::time::Time;
use crate::consensus::blob::Blob;
use crate::consensus::block::{ChainDigest, ModelDigest};
use crate::learner::Change;
use crate::run::manifest::{Manifest, ManifestError};
use crate::run::successor::Past;

/// A node of a run.
pub struct Protocol {
    pub(super) run: Run,
    pub(super) neighbors: Neighbors,
    pub(super) deciding: Deciding,
    pub(super) blobs: Blobs,
    pub(super) training: Training,
    /// Heights that a neighbor has sent as history. They wait while the blobs of an earlier one are fetched.
    pub(super) backlog: VecDeque<(NodeId, StoredHeight)>,
    /// The verdict on the lowest open height, if history has brought it with the voters' signatures.
    pub(super) certified_verdict: Option<Conclusion>,
    pub(super) results: Results,
    pub(super) times: Times,
    /// What this node had measured before it began anew at a checkpoint.
    pub(super) earlier_work: Stats,
}

/// A resting node exchanges at most as often as with rounds of this many seconds. A guess.
pub(super) const RESTING_ROUND_S: f64 = 0.5;

/// When the run started and ended at this node.
#[derive(Debug, Default)]
pub(super) struct Times {
    pub(super) started_at: Option<Time>,
    pub(super) finished_at: Option<Time>,
    pub(super) idle_since: Option<Time>,
    pub(super) rests_until: Option<Time>,
    pub(super) idle: Time,
    pub(super) running: Time,
}

impl Protocol {
    /// A node that knows the manifest and nothing else.
    ///
    /// # Errors
    /// A field of the manifest is out of its range.
    pub fn new(manifest: Manifest, keys: Keys, config: Config) -> Result<Protocol, ManifestError> {
        manifest.check()?;
        let run = Run::new(training::rules(manifest, keys.scheme()), keys, config);
        Ok(Protocol {
            neighbors: Neighbors::default(),
            deciding: Deciding::new(&run.rules),
            blobs: Blobs::default(),
            training: Training::new(&run),
            backlog: VecDeque::new(),
            certified_verdict: None,
            results: Results::default(),
            times: Times::default(),
            earlier_work: Stats::default(),
            run,
        })
    }

    /// Goes on counting this node's work from the `earlier` protocol, which a checkpoint has replaced.
    pub fn count_work_of(&mut self, earlier: &Protocol) {
        let Stats { slots, failed, forward, backward, dropped, audit_passes, .. } = earlier.stats();
        self.earlier_work =
            Stats { slots, failed, forward, backward, dropped, audit_passes, ..Stats::default() };
    }

    /// Tells the seconds since 1970 at `now`. The protocol's own time stands still while the machine sleeps, but tickets expire.
    pub fn set_time_of_day(&mut self, unix_s: u64, now: Time) {
        self.run.config.unix_s = unix_s.saturating_sub(now.as_secs_f64() as u64);
    }

    /// Shares results with other nodes of this process. This changes nothing that the node does.
    pub fn set_cache(&mut self, cache: Cache) {
        self.deciding.chain.share(&cache);
        self.run.cache = Some(cache);
    }

    /// From now on, frames of exchanges leave as values instead of bytes. This is for simulations, in which all
    /// neighbors are honest nodes of this process.
    pub fn pass_frames(&mut self) {
        self.run.passes_frames = true;
    }

    /// Takes an event and appends what is to be done, in order.
    pub fn handle(&mut self, input: Input, now: Time, out: &mut Vec<Output>) {
        match input {
            Input::Wake => {}
            Input::Connected(peer) => {
                self.blobs.disconnect(&peer);
                self.neighbors.connect(&self.run, self.start(), peer, now, out);
            }
            Input::Disconnected(peer) => {
                self.blobs.disconnect(&peer);
                self.results.disconnect(&peer);
                self.neighbors.disconnect(&self.run, &self.deciding, peer, now);
            }
            Input::Frame { from, bytes } => self.on_frame(from, &bytes, now, out),
            Input::Passed { from, frame } => self.on_passed(from, frame, now, out),
            Input::NotSent(peer) => {
                self.results.note_not_sent(peer);
                self.neighbors.not_sent(peer);
            }
            Input::Trained(ref trained) => {
                if let Some(record) =
                    trained.record.clone().filter(|_| trained.round.0 == self.certified())
                {
                    self.keep_blob(record, out);
                }
                self.tell(Notice::Input(input), now, out);
            }
            Input::Loaded { id, blob } => self.blobs.on_loaded(id, blob, out),
            Input::Gradients { .. }
            | Input::Called { .. }
            | Input::Compared(_)
            | Input::Distance(_)
            | Input::Validated(_)
            | Input::Judged(_)
            | Input::UncachedRow(_)
            | Input::Progress(_)
            | Input::StopMeasuring => self.tell(Notice::Input(input), now, out),
            Input::Response { from, response } => self.on_response(from, response, now, out),
            Input::SyncFailed { from } => {
                self.deciding.sync.end_fetching();
                self.results.note_failed(&from);
                self.neighbors.note_declined(&from, now);
            }
            Input::Result(model) => self.tell_result(model, out),
            Input::Revoke(revocations) => self.deciding.requests.revoke(revocations),
            Input::Follow(follows) => self.run.follows = follows,
            Input::Rest(time) => self.times.rests_until = Some(now + time),
            Input::Withdraw => return self.handle(Input::Leave(Some(self.run.me)), now, out),
            Input::Leave(to) => {
                self.tell(Notice::Input(Input::StopMeasuring), now, out);
                self.deciding.requests.leave(to);
                self.neighbors.gossip_anyway(now);
            }
        }
        self.step(now, out);
    }

    /// What the training method may read.
    pub(super) fn node(&self) -> Context<'_> {
        let Protocol { run, deciding, blobs, neighbors, .. } = self;
        Context { run, deciding, blobs, neighbors }
    }

    /// The training method, and what it may read.
    pub(super) fn method(&mut self) -> (&mut dyn Method, Context<'_>) {
        let Protocol { run, deciding, blobs, neighbors, training, .. } = self;
        (&mut *training.0, Context { run, deciding, blobs, neighbors })
    }

    /// Passes a notice to the training method.
    pub(super) fn tell(&mut self, notice: Notice<'_>, now: Time, out: &mut Vec<Output>) {
        let (method, node) = self.method();
        if method.handle(node, notice, now, out) {
            self.neighbors.note_records();
        }
    }

    pub(super) fn activity(&self) -> method::Activity {
        self.training.0.activity(self.node())
    }

    /// Keeps a whole blob, and tells the neighbors. A follower tells only those that ask.
    pub(super) fn keep_blob(&mut self, blob: Blob, out: &mut Vec<Output>) {
        out.push(Output::Store(blob.clone()));
        if !self.run.follows {
            self.blobs.announce(blob.id(), Vec::new(), out);
        }
        self.deciding.blobs.insert(blob);
    }

    /// Lets the training method work. If the others wait for its segment, as they do before they can ask for a
    /// blob, that goes to all neighbors at once.
    pub(super) fn work(&mut self, now: Time, out: &mut Vec<Output>) {
        while let (method, node) = self.method()
            && method.next_work(node, now, out)
        {
            self.neighbors.note_records();
            if !self.run.rules.shape.pushes_segments {
                return;
            }
            self.sign(self.certified(), true, out);
            for peer in self.neighbors.greeted().map(|(peer, _)| *peer).collect::<Vec<NodeId>>() {
                self.send_exchange(peer, Stage::Close, now, out);
            }
            self.blobs.push_own(&self.run, &self.deciding, out);
            self.agree(now, out);
        }
    }

    /// Does everything that has become possible or due.
    pub(super) fn step(&mut self, now: Time, out: &mut Vec<Output>) {
        if self
            .times
            .rests_until
            .take_if(|until| *until <= now || self.deciding.has_leaving_voter())
            .is_some()
        {
            self.deciding.restart_view_clock();
            self.neighbors.hurry_all(now);
        }
        self.deciding.found(&mut self.run, now, out);
        if self.is_started() {
            if self.times.started_at.is_none() {
                self.times.started_at = Some(now);
                self.tell(Notice::Started, now, out);
                let members = self.state().roster().len();
                out.push(Output::Event(Event::Started { members }));
            }
            let has_neighbors = self.neighbors.greeted().next().is_some();
            self.tell(Notice::Clock { has_neighbors }, now, out);
            while let Some(peer) = self.neighbors.next_unanswered() {
                self.send_exchange(peer, Stage::Answer, now, out);
            }
            for height in self.neighbors.recall(&self.run, &self.deciding, now) {
                self.tell(Notice::Lost(height), now, out);
            }
            let can_leave = self.deciding.requests.is_leaving() && self.can_leave();
            self.deciding.make_requests(&self.run, can_leave);
            self.tell(Notice::Records, now, out);
            self.agree(now, out);
            self.note_finished(now, out);
            self.skip_to_result(now, out);
            self.work(now, out);
            self.neighbors.ask_for_direct_news(&self.run, &self.deciding, out);
            self.blobs.step(&self.run, &self.deciding, now, out);
        }
        self.fire_edges(now, out);
        self.account(now);
    }

    /// Begins an exchange on every edge whose clock has fired.
    pub(super) fn fire_edges(&mut self, now: Time, out: &mut Vec<Output>) {
        let mut tempo: Tempo = self.activity().tempo;
        if self.is_resting() {
            // Exchanges without news would be most of a resting run's traffic.
            tempo.round_s = tempo.round_s.max(RESTING_ROUND_S);
        }
        self.neighbors.spread_news(&self.run, &self.deciding, tempo, now, out);
        for peer in self.neighbors.due(now) {
            if self.neighbors.fire(&self.run, &self.deciding, peer, tempo, now, out) {
                self.open_exchange(peer, now, out);
            }
        }
    }

    /// When [`Input::Wake`] is due at the latest.
    pub fn deadline(&self) -> Option<Time> {
        let is_started = self.times.started_at.is_some();
        let situation = self.situation();
        let training = self.training.0.deadline(self.node(), is_started, situation.is_recalling);
        let deciding =
            self.times.rests_until.or_else(|| self.deciding.view_due(&self.run, situation));
        let neighbors =
            self.neighbors.deadline().into_iter().chain(self.neighbors.recall_due(&self.run));
        let downloads = self.blobs.deadline().into_iter().chain(self.results.deadline());
        neighbors.chain(training).chain(deciding).chain(downloads).min()
    }

    pub(super) fn offend(&mut self, peer: NodeId, offence: Offence, out: &mut Vec<Output>) {
        self.neighbors.offend(peer);
        out.push(Output::Misbehaved { peer, offence });
    }

    pub(super) fn account(&mut self, now: Time) {
        let Some(started) = self.times.started_at else { return };
        let end = self.times.finished_at.unwrap_or(now);
        self.times.running = end.since(started);
        match (self.activity().is_idle, self.times.idle_since) {
            (true, None) => self.times.idle_since = Some(now),
            (false, Some(since)) => {
                self.times.idle = self.times.idle + now.since(since);
                self.times.idle_since = None;
            }
            _ => {}
        }
    }

    /// The manifest.
    pub fn manifest(&self) -> &Manifest {
        &self.run.rules.manifest
    }

    /// The manifest, and what signatures name.
    pub fn rules(&self) -> &Rules {
        &self.run.rules
    }

    /// This node.
    pub fn id(&self) -> NodeId {
        self.run.me
    }

    /// What all nodes with as many certified heights agree on.
    pub fn state(&self) -> &RunState {
        self.deciding.state()
    }

    /// Number of certified heights.
    pub fn certified(&self) -> u64 {
        self.deciding.certified()
    }

    /// The digest chain after the last certified height.
    pub fn digest(&self) -> ChainDigest {
        self.state().chain()
    }

    /// The links to other nodes.
    pub fn neighbors(&self) -> &Neighbors {
        &self.neighbors
    }

    /// Certified heights, and what leads to the next one.
    pub fn deciding(&self) -> &Deciding {
        &self.deciding
    }

    /// This node's work, and closed rounds.
    pub fn training(&self) -> &Training {
        &self.training
    }

    /// The changes that lead to the model before a round. `None` if some of the later rounds are forgotten.
    pub fn take_back_from(&self, round: Round) -> Option<Vec<Change>> {
        self.training.0.changes_to(self.node(), round)
    }

    /// How the members have counted in a closed round. `None` if it is not closed, or was certified long ago.
    pub fn weights(&self, round: Round) -> Option<Weights> {
        self.training.0.weights(self.node(), round)
    }

    /// How well each member's records fit their audits, by origin. An excluded member keeps the score that excluded it. `None`
    /// without enough audits.
    pub fn audit_scores(&self) -> Vec<Option<f64>> {
        self.training.0.audit_scores(self.node())
    }

    /// The steps of each member that have counted, by origin. `None` if this node does not know them.
    pub fn counted_steps(&self) -> Option<Vec<u64>> {
        self.training.0.counted_steps(self.node())
    }

    /// Whether a member's last records have begun to travel, and have not arrived within their rounds.
    pub fn is_too_late(&self, origin: Origin) -> bool {
        self.training.0.is_too_late(origin)
    }

    /// The certified calls of a search, without those before a checkpoint from which this node has begun.
    pub fn calls(&self) -> Vec<crate::search::Reported> {
        self.training.0.calls()
    }

    /// Numbers for people and metrics.
    pub fn stats(&self) -> Stats {
        let Times { idle, running, .. } = self.times;
        let parts = [
            self.neighbors.stats(),
            &self.deciding.stats,
            self.blobs.stats(),
            self.training.0.view().stats,
            &self.earlier_work,
        ];
        parts.into_iter().fold(Stats { idle, running, ..Stats::default() }, |sum, part| sum + *part)
    }

    /// Whether this node has the run's key, with which it names the founders.
    pub fn has_run_key(&self) -> bool {
        self.run.config.run_key.is_some()
    }

    /// Whether the founders are known.
    pub fn is_started(&self) -> bool {
        self.deciding.is_started()
    }

    /// How the run has started, if it has.
    pub fn start(&self) -> Option<Start> {
        self.deciding.start(&self.run)
    }

    /// The learning rate of the oldest open round, or of the last round if all are closed. It does not include the final
    /// decay.
    pub fn learning_rate(&self) -> f64 {
        let (rules, manifest) = (self.rules(), self.manifest());
        let round = self.training.round().0.min(self.state().rounds(manifest) - 1);
        self.state().learning_rate(manifest, rules.height_of(round))
    }

    /// The training that the certified model has had, for a successor.
    pub fn past(&self) -> Past {
        self.state().past(self.manifest())
    }

    /// Whether this node rests, after [`Input::Rest`].
    pub fn is_resting(&self) -> bool {
        self.times.rests_until.is_some()
    }

    /// Whether every round is certified.
    pub fn is_finished(&self) -> bool {
        self.certified() == self.state().heights(self.manifest())
    }

    /// What the end of the run waits for, in words.
    pub fn missing(&self) -> String {
        if !self.is_started() {
            return "the founders of the run".into();
        }
        if self.is_finished() {
            return "neighbors that have not certified the end".into();
        }
        self.deciding.missing(self.training.round().0)
    }

    /// Whether this node may exit. Everything must be certified here, and all neighbors must hold the same chain. The
    /// node also waits for members whose links were lost a short time ago, before they had certified the end. They
    /// could not finish without the others. After [`Config::linger`] the node may exit anyway.
    ///
    /// `awaits` says whether neighbors are expected that were never connected. Some nodes may finish before a slow one
    /// has even started.
    pub fn is_done(&self, now: Time, awaits: bool) -> bool {
        self.times.finished_at.is_some_and(|finished| {
            // A node elsewhere may need this one's signature for a member that is behind.
            let signs = self.lacks_signatures() && now.since(finished) < self.run.config.model_wait;
            (!signs && self.neighbors.have_ended(&self.run, self.certified(), now, awaits))
                || now.since(finished) > self.run.config.linger
        })
    }

    /// Whether this node decides alone and was started again, and no other member has answered yet. Its log may be an old
    /// copy, so it decides nothing.
    pub fn awaits_company(&self) -> bool {
        self.neighbors.awaits_company(&self.run, &self.deciding)
    }

    /// The members that must still answer, because this node decides alone and its log is a copy.
    pub fn awaited_members(&self) -> Vec<NodeId> {
        self.neighbors.awaited_members(&self.run, &self.deciding).collect()
    }

    /// Whether this node has a vote that a neighbor could take over.
    pub fn can_leave(&self) -> bool {
        let neighbors = self.neighbors.greeted().map(|(peer, _)| peer);
        self.deciding.chain.can_leave(
            &self.run,
            neighbors,
            self.deciding.requests.withdraws(&self.run),
        )
    }

    /// Whether this node may exit after [`Input::Leave`]. Either it has given up its vote and a voter among its neighbors
    /// knows this, or no neighbor can take over.
    pub fn may_go(&self) -> bool {
        let has_left =
            self.deciding.requests.has_left(&self.deciding.chain, self.neighbors.greeted());
        has_left.unwrap_or_else(|| self.is_finished() || !self.can_leave())
    }

    /// Whether this node decides alone, and a neighbor lacks one of its heights. Only this node may have that one.
    pub fn owes_a_height(&self) -> bool {
        self.deciding.chain.decides_alone(&self.run.me)
            && self.neighbors.greeted().any(|(_, certified)| certified < self.certified())
    }

    /// The members that have not withdrawn, lack the last model, and may still come for it. Either
    /// their links were lost within `patience`, or they have fallen silent in a run whose scripts
    /// have ended.
    pub fn owed_the_model(&self, patience: Time, now: Time) -> Vec<NodeId> {
        let state = self.state();
        let voters = state.voters();
        let lacks_it = |&(id, certified): &(&NodeId, u64)| {
            let works = |origin| voters.is_candidate(origin) && !voters.is_resting(origin);
            certified < self.certified() && state.roster().origin(id).is_some_and(works)
        };
        let linked = self.neighbors.greeted().filter(|_| state.stage().is_paused());
        let all = linked.chain(self.neighbors.lost_within(patience, now));
        all.filter(lacks_it).map(|(id, _)| *id).collect()
    }

    /// Tells the protocol the [digest](crate::consensus::block::model_digest) of the model after `certified` heights with this
    /// chain. This node's *final* on height `certified + 1` names it. If the digest comes too late, or the chain is
    /// another one by then, no model is named.
    pub fn tell_model(&mut self, certified: Height, chain: ChainDigest, digest: ModelDigest) {
        self.deciding.sync.tell_model(certified, chain, digest);
    }
}
