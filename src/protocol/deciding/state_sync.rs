//! Skipping ahead: a node that is far behind begins with the newest model that voters name, and leaves out the history
//! before it.
//!
//! The node follows [headers](crate::consensus::header) from the voters it knows. Then the caller fetches the model and its
//! [snapshot](super::super::Snapshot) from a neighbor, and compares both with what the voters have signed. It goes on with
//! a new [`Protocol`](super::super::Protocol) that was restored from that snapshot.

use std::collections::BTreeMap;

use super::chain::Chain;
use super::heights::HeightState;
use crate::base::id::{Height, NodeId};
use crate::base::time::Time;
use crate::consensus::block::{ChainDigest, MODEL_EVERY, ModelDigest};
use crate::consensus::header::{Header, KnownVoters, named};
use crate::consensus::simplex::Decision;
use crate::protocol::config::CatchUp;
use crate::protocol::output::{Offence, Output};
use crate::protocol::rules::Rules;
use crate::protocol::run::Run;
use crate::protocol::run_state::state::RunState;

/// Approximate maximum length of the headers in one answer, in bytes.
const HEADERS_BYTES: usize = 1 << 20;

/// What this node tells neighbors that skip ahead, and where it skips to itself.
#[derive(Debug, Default)]
pub struct StateSync {
    /// The headers of all heights since the start that changed the voters.
    handovers: Vec<Header>,
    /// The header of the newest height in which voters named a model.
    milestone: Option<Header>,
    /// The digests of the caller's models by certified heights, with the digest chain there.
    models: BTreeMap<u64, (ChainDigest, ModelDigest)>,
    /// The last height in which the wait for such a digest has ended.
    waited: u64,
    /// How far headers have led beyond this node's history.
    route: Option<Route>,
    /// Whether the caller is fetching a model.
    is_fetching: bool,
}

/// The headers that this node has followed beyond its history.
#[derive(Debug)]
struct Route {
    trust: KnownVoters,
    headers: Vec<Header>,
    /// The newest model that voters name in these headers, and the number of certified heights before it.
    model: Option<(u64, ModelDigest)>,
}

/// What a neighbor's headers have led to.
pub(in crate::protocol) enum Followed {
    /// The neighbor has more headers, from this height on.
    More(u64),
    /// The caller is asked to fetch a model.
    Model,
    /// There is no model that saves time.
    Nothing,
}

impl StateSync {
    /// The state after a log that begins with a snapshot.
    pub(super) fn after(handovers: Vec<Header>) -> StateSync {
        StateSync { handovers, ..StateSync::default() }
    }

    /// Whether the caller is fetching a model with which this node begins anew.
    pub(in crate::protocol) fn is_fetching(&self) -> bool {
        self.is_fetching
    }

    /// Notes that the caller was asked to fetch the run's result.
    pub(in crate::protocol) fn begin_fetching(&mut self) {
        self.is_fetching = true;
    }

    /// Notes that the model could not be fetched.
    pub(in crate::protocol) fn end_fetching(&mut self) {
        self.is_fetching = false;
    }

    /// Notes the [digest](crate::consensus::block::model_digest) of the model after `certified` heights with this chain. This node's
    /// *final* on the next height names it. If the digest comes too late, or the chain is another one by then, no model is
    /// named.
    pub(in crate::protocol) fn tell_model(
        &mut self,
        certified: Height,
        chain: ChainDigest,
        digest: ModelDigest,
    ) {
        self.models.insert(certified.0, (chain, digest));
    }

    /// The digest of the model that this node's *final* on the lowest open height names.
    pub(super) fn model_of_final(&self, chain: &Chain) -> Option<ModelDigest> {
        let certified = chain.certified().checked_sub(1)?;
        let (after, digest) = self.models.get(&certified)?;
        let counts =
            certified % MODEL_EVERY == 0 && chain.digest_after(Height(certified)) == Some(*after);
        counts.then_some(*digest)
    }

    /// Until when a node that decides alone waits for the digest that its *final* on the `lowest` open height should name.
    pub(super) fn model_due(&self, run: &Run, chain: &Chain, lowest: &HeightState) -> Option<Time> {
        let height = chain.certified();
        let is_awaited = height > MODEL_EVERY
            && height % MODEL_EVERY == 1
            && run.config.model_wait > Time::ZERO
            && chain.decides_alone(&run.me)
            && self.waited < height
            && !self.models.contains_key(&(height - 1));
        Some(lowest.complete_at.filter(|_| is_awaited)? + run.config.model_wait)
    }

    /// Whether that wait goes on.
    pub(super) fn waits(
        &mut self,
        run: &Run,
        chain: &Chain,
        lowest: &HeightState,
        now: Time,
    ) -> bool {
        let due = self.model_due(run, chain, lowest);
        if due.is_some_and(|due| due <= now) {
            self.waited = chain.certified();
        }
        due.is_some_and(|due| now < due)
    }

    /// Keeps the header of the height that was just certified, if new nodes need it. `before` is the state before it.
    pub(super) fn note(
        &mut self,
        rules: &Rules,
        chain: &Chain,
        before: &RunState,
        last: &HeightState,
    ) {
        self.models = self.models.split_off(&chain.oldest());
        let height = before.certified();
        let Some((decision, certified)) = last.agreement.decision().zip(last.certified.as_ref())
        else {
            return;
        };
        let is_handover = !chain.state().voters().are_voting(before.voters());
        let faulty = rules.manifest.faulty_of(decision.voters().len());
        let names_model = height % MODEL_EVERY == 1
            && named(decision.finals().map(|(_, signature)| signature), faulty).is_some();
        if !is_handover && !names_model {
            return;
        }
        let header = Header {
            height,
            chain: before.chain(),
            body: certified.block.body(),
            voters: chain.state().voting(),
            view: decision.decided().map_or(0, |(view, _)| view),
            finals: Decision::finals(decision)
                .map(|(origin, signature)| (origin.0, signature))
                .collect(),
        };
        if names_model {
            self.milestone = Some(header.clone());
        }
        if is_handover {
            self.handovers.push(header);
        }
    }

    /// The headers of heights from this one on that changed the voters. The last header is that of the newest height in
    /// which voters named a model. There are as many headers as fit an answer, and none if no model was named since.
    pub fn headers(&self, from: Height) -> Vec<Header> {
        let StateSync { handovers, milestone, .. } = self;
        let Some(milestone) = milestone.as_ref().filter(|header| header.height >= from.0) else {
            return Vec::new();
        };
        let first = handovers.partition_point(|header| header.height < from.0);
        let before =
            handovers[first..].iter().take_while(|header| header.height < milestone.height);
        let (mut headers, mut used) = (Vec::new(), 0);
        for header in before.chain([milestone]) {
            used += 128 * (1 + header.finals.len()) + 36 * header.voters.len();
            if used > HEADERS_BYTES && !headers.is_empty() {
                break;
            }
            headers.push(header.clone());
        }
        headers
    }

    /// The headers of all heights before this one that changed the voters, for the log that begins there.
    pub fn handovers(&self, before: Height) -> Vec<Header> {
        let handovers = &self.handovers;
        handovers[..handovers.partition_point(|header| header.height < before.0)].to_vec()
    }

    /// Follows a neighbor's headers beyond this node's history. `is_forced` says that the neighbor does not have the history
    /// before them.
    ///
    /// # Errors
    /// Too few voters have signed one of them. Those before it were followed.
    pub(in crate::protocol) fn follow(
        &mut self,
        run: &Run,
        chain: &Chain,
        from: NodeId,
        headers: Vec<Header>,
        is_forced: bool,
        out: &mut Vec<Output>,
    ) -> (Followed, Result<(), Offence>) {
        let (own_height, rules) = (chain.certified(), &run.rules);
        let route = self.route.take().filter(|route| route.trust.height().0 >= own_height);
        let mut route = route.unwrap_or_else(|| {
            let trust = KnownVoters::new(Height(own_height), chain.state().voting());
            Route { trust, headers: Vec::new(), model: None }
        });
        // If the last header names no model, the neighbor has more headers.
        let (mut has_more, mut checked) = (false, Ok(()));
        for header in headers {
            let next = route.trust.height().0;
            let is_late =
                !rules.manifest.has_references() && header.height >= rules.manifest.heights();
            if header.height < next || header.height == u64::MAX || is_late {
                continue;
            }
            match route.trust.follow(
                &header,
                &rules.genesis_id,
                rules.manifest.faulty,
                rules.scheme,
            ) {
                Ok(named) => {
                    has_more = named.is_none();
                    let model =
                        named.and_then(|model| Some((header.height.checked_sub(1)?, model)));
                    route.model = model.or(route.model);
                }
                Err(error) => {
                    checked = Err(Offence::FalseHistory(error.to_string()));
                    break;
                }
            }
            route.headers.push(header);
        }
        let is_forced = run.config.catch_up == CatchUp::Checkpoint || is_forced;
        let is_faster = |heights: u64| {
            let parameters = run.config.parameters as f64;
            rules.method.is_checkpoint_faster(rules, chain.state(), heights as f64, parameters)
        };
        let is_useful = |certified: u64| {
            certified > own_height && (is_forced || is_faster(certified - own_height))
        };
        let model = route.model.filter(|(certified, _)| !has_more && is_useful(*certified));
        if let Some((certified, model)) = model {
            let beyond = route.headers.iter().filter(|header| header.height < certified).cloned();
            let handovers = self.handovers.iter().cloned().chain(beyond).collect();
            self.is_fetching = true;
            out.push(Output::Skip { from, certified: Height(certified), model, handovers });
        }
        let next = route.trust.height().0;
        self.route = Some(route);
        let followed = match model {
            _ if has_more => Followed::More(next),
            Some(_) => Followed::Model,
            None => Followed::Nothing,
        };
        (followed, checked)
    }
}
