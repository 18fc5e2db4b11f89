//! A node that waits for the successor of its old run.
//!
//! It listens as its node will, and asks each peer for its statements and for its run. It serves no
//! model: a node that is behind fetches the base model from one that runs the successor already.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use libp2p::PeerId;
use rumormill::base::id::NodeId;
use rumormill::base::keys::{Keys, Scheme};
use rumormill::data::listed;
use rumormill::protocol::message::{Request, Response};
use rumormill::run::continuation::Succession;
use rumormill::run::manifest::Manifest;
use rumormill::run::upgrade::Agreement;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tracing::{info, warn};

use super::door::Door;
use super::old_run::OldRun;
use super::successor::Successor;
use super::voting::Voting;
use crate::daemon::error::DaemonError;
use crate::daemon::peers::address_book::AddressBook;
use crate::daemon::peers::names::Names;
use crate::daemon::report::reports::ProgressUpdate;
use crate::member::plan::Launch;
use crate::member::settings::Settings;
use crate::member::visit::Visit;
use crate::net::{Network, NetworkEvent, RequestId, other_release, reach};
use crate::storage::file::{command_for, oldest};
use crate::storage::identity::{Identity, node_of, peer_of};

/// The shortest and the longest time between two questions to a peer. It grows while nothing is new.
const POLL_MIN: Duration = Duration::from_millis(200);
const POLL_MAX: Duration = Duration::from_secs(3);

/// The time without news after which voters that have not answered are taken to be gone.
const PATIENCE: Duration = Duration::from_secs(20);

/// The first and the longest time between two lines about the wait.
const REMINDER_MIN: Duration = Duration::from_secs(3);
const REMINDER_MAX: Duration = Duration::from_secs(3_600);

/// The time for which a node is not asked after it has failed to send the base model.
const BAN: Duration = Duration::from_secs(10);

/// Maximum time for closing the network.
const CLOSE_WAIT: Duration = Duration::from_secs(1);

/// Maximum number of peers about which the user is warned.
const WARNED_MAX: usize = 256;

/// A node that listens, and needs other members for its upgrade.
pub(crate) struct Waiting {
    network: Network,
    search: Search,
}

/// What a waiting node knows.
struct Search {
    old: Arc<OldRun>,
    me: NodeId,
    /// The successor of this node's last height, and perhaps that of the height before.
    derived: Vec<Arc<Successor>>,
    /// Whether the log was replayed to the height before.
    has_looked_back: bool,
    voting: Voting,
    door: Door,
    names: Names,
    /// The connected peers, with the runs that they have named.
    peers: BTreeMap<PeerId, Option<Manifest>>,
    /// The questions under way.
    asked: BTreeMap<RequestId, (PeerId, Request)>,
    /// When the last peer or statement has come.
    news_at: Instant,
    warned: BTreeSet<PeerId>,
}

impl Waiting {
    /// Opens the node's port, and dials the members that it knows.
    pub(super) fn open(
        old: OldRun,
        own: Successor,
        voting: Voting,
        door: Door,
        identity: &Identity,
        settings: &Settings,
    ) -> Result<Waiting> {
        let Launch { file, directory, .. } = &old.plan;
        let addresses = [&settings.discovery.peers[..], &settings.part.peers].concat();
        let config = settings.network_config(Some(&own.manifest), &addresses, directory)?;
        let mut network =
            Network::new(identity.to_keypair(), config).map_err(DaemonError::Network)?;
        for address in addresses {
            network.want_address(address);
        }
        for (peer, addresses) in AddressBook::read(directory).peers() {
            if node_of(*peer).is_some_and(|node| door.members().contains(&node)) {
                network.want_again(*peer, addresses.clone());
            }
        }
        let names = Names::new(Some(directory), &Keys::from_seed(identity.seed()), None)
            .with_graph(Default::default(), file.run.graph.clone());
        let search = Search {
            old: Arc::new(old),
            me: identity.node_id(),
            derived: vec![Arc::new(own)],
            has_looked_back: false,
            voting,
            door,
            names,
            peers: BTreeMap::new(),
            asked: BTreeMap::new(),
            news_at: Instant::now(),
            warned: BTreeSet::new(),
        };
        Ok(Waiting { network, search })
    }

    /// The peer id under which it listens.
    pub(crate) fn peer_id(&self) -> PeerId {
        self.network.local_peer_id()
    }

    /// The weights of its last certified model.
    pub(crate) fn weights(&self) -> Vec<f32> {
        self.search.derived[0].base.to_weights()
    }

    /// The successor of its own last height. The voters may agree on another one.
    pub(crate) fn expected(&self) -> &Manifest {
        &self.search.derived[0].manifest
    }

    /// Waits for the successor, saves it, and returns the node in it. Meanwhile `progress` has the
    /// node's addresses, and what it waits for.
    pub(crate) async fn run(self, progress: &watch::Sender<ProgressUpdate>) -> Result<Launch> {
        let Waiting { mut network, mut search } = self;
        let began = Instant::now();
        let mut ticks = tokio::time::interval(POLL_MIN);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut polled_at = began;
        let mut remind_at = began + REMINDER_MIN;
        let plan = loop {
            if let Some(plan) = search.enter_derived().await? {
                break plan;
            }
            if let Some((host, next)) = search.running_successor() {
                search.old.check_member_of(&next)?;
                let mut visit = Visit::over(network, search.me, Some(host));
                let entered = search.enter_fetched(&mut visit, next).await;
                network = visit.into_network();
                match entered {
                    Ok(plan) => break plan,
                    Err(error) => search.give_up_on(&mut network, host, &error),
                }
            }
            tokio::select! {
                event = network.next_event() => search.on_event(&mut network, event)?,
                _ = ticks.tick() => {
                    if polled_at.elapsed() >= (search.news_at.elapsed() / 4).min(POLL_MAX) {
                        polled_at = Instant::now();
                        search.poll(&mut network);
                    }
                    if search.news_at.elapsed() >= PATIENCE {
                        search.voting.update(Agreement::stop_waiting)?;
                    }
                    publish(progress, &network, search.reason());
                    if Instant::now() >= remind_at {
                        remind_at = Instant::now() + (4 * began.elapsed()).min(REMINDER_MAX);
                        warn!("{}", search.reason());
                    }
                }
            }
        };
        network.close(CLOSE_WAIT).await;
        Ok(plan)
    }
}

/// Updates `progress`, and prints the node's best address as a running node does.
fn publish(progress: &watch::Sender<ProgressUpdate>, network: &Network, reason: String) {
    let addresses = network.addresses();
    if let Some(best) = addresses.first()
        && progress.borrow().addresses.first().map(reach) != Some(reach(best))
    {
        info!("listening on {best} ({})", reach(best));
    }
    progress.send_modify(|progress| {
        progress.addresses = addresses;
        progress.awaits_upgrade = Some(reason);
    });
}

impl Search {
    /// This node's number of certified heights.
    fn height(&self) -> u64 {
        self.derived[0].choice().height
    }

    /// Saves the successor if the voters have agreed on one that this node can derive.
    async fn enter_derived(&mut self) -> Result<Option<Launch>> {
        self.look_back_if_needed().await?;
        let Some(choice) = self.voting.agreement().decision() else { return Ok(None) };
        let height = self.height();
        let directory = self.old.plan.directory.clone();
        ensure!(
            height <= choice.height.saturating_add(1),
            "the voters go on from the model after {} heights, but this node has certified {height}, so it does not follow; \
             `{}` begins a new run from its own model",
            choice.height,
            command_for("continue", &directory)
        );
        let Some(next) = self.derived.iter().find(|next| next.choice() == choice) else {
            return Ok(None);
        };
        let next = Arc::clone(next);
        let old = Arc::clone(&self.old);
        let certificate = self.voting.agreement().certificate();
        let plan = spawn_blocking(move || old.enter(&next, &certificate)).await??;
        self.tell_if_ahead(&plan.file.run);
        Ok(Some(plan))
    }

    /// Derives the successor of the height before, if the voters need that offer or have chosen it.
    async fn look_back_if_needed(&mut self) -> Result<()> {
        let agreement = self.voting.agreement();
        let height = self.height();
        let is_needed = match agreement.decision() {
            Some(choice) => height.checked_sub(1) == Some(choice.height),
            None => agreement.needs_second_offer(),
        };
        if !is_needed || self.has_looked_back {
            return Ok(());
        }
        self.has_looked_back = true;
        let old = Arc::clone(&self.old);
        let voters = agreement.voters().to_vec();
        if let Some(before) = spawn_blocking(move || old.successor_before(height, &voters)).await? {
            self.voting.update(|agreement| agreement.offer_second(before.choice()))?;
            self.derived.push(Arc::new(before));
            self.news_at = Instant::now();
        }
        Ok(())
    }

    /// A peer whose run the voters have chosen, or the run's creator has signed.
    fn running_successor(&self) -> Option<(PeerId, Manifest)> {
        let decided = self.voting.agreement().decision().map(|choice| choice.run);
        self.peers.iter().find_map(|(peer, theirs)| {
            let theirs = theirs.as_ref()?;
            let is_chosen = decided.is_some_and(|run| run == theirs.run_id());
            let is_agreed = is_chosen || self.is_run_by_voters(theirs);
            let is_followed = (is_agreed && theirs.is_upgrade_like(&self.derived[0].manifest))
                || self.is_signed(theirs);
            is_followed.then(|| (*peer, theirs.clone()))
        })
    }

    /// Whether so many of this node's voters take part in this upgrade that one of them is honest.
    /// Across a change of the voters, a node may be unable to check the certificate.
    fn is_run_by_voters(&self, theirs: &Manifest) -> bool {
        let ours = &self.old.plan.file.run;
        if theirs.continues.is_none_or(|from| from.height.saturating_add(1) < self.height()) {
            return false;
        }
        let voters = self.voting.agreement().voters();
        let runs = voters.iter().filter_map(|voter| self.peers.get(&peer_of(*voter)?)?.as_ref());
        runs.filter(|run| *run == theirs).count() > ours.faulty_of(voters.len())
    }

    /// Whether the run's creator goes on in this run, and this node can follow without a loss.
    fn is_signed(&self, theirs: &Manifest) -> bool {
        let ours = &self.old.plan.file.run;
        if theirs.is_of_earlier_release() || theirs.is_upgrade() {
            return false;
        }
        let is_left_out = match (&ours.graph, &theirs.graph) {
            (Some(old), Some(new)) => !new.keeps(old, &self.me),
            _ => false,
        };
        let follows = match theirs.succeeds(ours, self.height(), Scheme::Ed25519) {
            Some(succession) => succession == Succession::Follow,
            None => theirs.is_next_of(ours),
        };
        follows && !is_left_out
    }

    async fn enter_fetched(&mut self, visit: &mut Visit, next: Manifest) -> Result<Launch> {
        let base = visit.download_base().await.context("it does not send the base model")?;
        let old = Arc::clone(&self.old);
        let certificate = self.voting.agreement().certificate();
        let plan = spawn_blocking(move || old.enter_fetched(&next, &certificate, &base)).await??;
        self.tell_if_ahead(&plan.file.run);
        Ok(plan)
    }

    fn tell_if_ahead(&self, next: &Manifest) {
        let is_ahead = next.continues.is_some_and(|from| from.height < self.height());
        if next.is_upgrade() && is_ahead {
            warn!(
                "this node had certified one height more than the voters have agreed on; its old files stay in {}",
                oldest(&self.old.plan.directory).display()
            );
        }
    }

    /// Goes on after a download has failed. That has swallowed the events of its time.
    fn give_up_on(&mut self, network: &mut Network, host: PeerId, error: &anyhow::Error) {
        warn!("cannot follow {} into its run: {error:#}", self.label(host));
        network.ban(host, BAN);
        self.asked.clear();
        let members = self.door.members().iter().filter_map(|member| peer_of(*member));
        let peers = members.chain(self.peers.keys().copied());
        let connected = peers.filter(|peer| *peer != host && network.is_connected(*peer));
        self.peers = connected.map(|peer| (peer, None)).collect();
    }

    /// Asks each peer for its statements, and for its run until it has named one.
    fn poll(&mut self, network: &mut Network) {
        for (peer, run) in &self.peers {
            if self.asked.values().any(|(asked, _)| asked == peer) {
                continue;
            }
            let manifest = run.is_none().then_some(Request::Manifest);
            for request in manifest.into_iter().chain([Request::Upgrade]) {
                self.asked.insert(network.request(*peer, request.encode()), (*peer, request));
            }
        }
    }

    fn on_event(&mut self, network: &mut Network, event: NetworkEvent) -> Result<()> {
        match event {
            NetworkEvent::Connected { peer, .. } => {
                self.peers.insert(peer, None);
                self.news_at = Instant::now();
                self.poll(network);
            }
            NetworkEvent::Disconnected { peer, .. } => {
                self.peers.remove(&peer);
                self.asked.retain(|_, (asked, _)| *asked != peer);
                if let Some(node) = node_of(peer) {
                    self.door.forget(&node);
                }
            }
            NetworkEvent::Discovered { peer, addresses } if self.is_member(peer) => {
                network.want(peer, addresses);
            }
            NetworkEvent::Identified { peer, agent, exchanges: false, .. } => {
                if let Some(problem) = other_release(&agent) {
                    self.warn_once(peer, &problem);
                }
            }
            NetworkEvent::Request { peer, bytes, token } => {
                if let (Some(node), Ok(request)) = (node_of(peer), Request::decode(&bytes)) {
                    let answer = self.door.answer(node, &request, self.voting.saved());
                    // The peer may be gone.
                    let _ = network.respond(token, answer.encode());
                }
            }
            NetworkEvent::Response { id, result, .. } => {
                let answer = result.ok().and_then(|bytes| Response::decode(&bytes).ok());
                if let (Some((peer, request)), Some(answer)) = (self.asked.remove(&id), answer) {
                    self.on_answer(peer, &request, answer)?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn on_answer(&mut self, peer: PeerId, request: &Request, answer: Response) -> Result<()> {
        let ours = &self.old.plan.file.run;
        match (request, answer) {
            (Request::Manifest, Response::Manifest(theirs)) if theirs.check().is_ok() => {
                let continues = theirs.succeeds(ours, self.height(), Scheme::Ed25519).is_some();
                if continues && !theirs.is_upgrade() && !self.is_signed(&theirs) {
                    self.warn_once(
                        peer,
                        "takes part in a run that continues this one, but this node cannot follow by itself; \
                         ask it for a ticket, and use `rumormill join` with another --data-dir",
                    );
                }
                self.peers.insert(peer, Some(*theirs));
            }
            (Request::Upgrade, Response::Upgrade(statements)) => {
                if self.voting.update(|agreement| agreement.hear(&statements))? {
                    self.news_at = Instant::now();
                }
            }
            // Only a finished old run has a daemon.
            (Request::Upgrade, Response::Nothing)
                if self.peers.get(&peer).is_some_and(|theirs| theirs.as_ref() == Some(ours)) =>
            {
                self.warn_once(
                    peer,
                    "has finished this run, so no successor is needed; `rumormill export` there writes the final model",
                );
            }
            _ => {}
        }
        Ok(())
    }

    /// What the node waits for, and what helps.
    fn reason(&self) -> String {
        let agreement = self.voting.agreement();
        let unheard = listed(agreement.unheard().iter().map(|voter| self.names.label(voter)));
        if let Some(witness) = agreement.witness_ahead() {
            return format!(
                "{} has later heights of this run, so this data directory is an old copy. Ask for a ticket of the run that \
                 goes on there, and join with a new --data-dir. If this model is to count instead, add --alone",
                self.names.label(&witness)
            );
        }
        if agreement.lacks_witnesses() && agreement.voters().len() == 1 {
            return format!(
                "this run is of an earlier release, and needs a successor. This node decides alone, and its folder may be an \
                 old copy, so it waits for other members: {unheard}. If it is the newest one, start it with --alone"
            );
        }
        let wait = if agreement.decision().is_some() {
            "no member that has the agreed model is connected".into()
        } else if unheard.is_empty() {
            "its voters have not agreed on its last model yet".into()
        } else {
            format!("these voters must update and start their nodes: {unheard}")
        };
        format!(
            "this run is of an earlier release, and needs a successor, but {wait}. If they are gone for good, `{}` goes on without them",
            command_for("continue", &self.old.plan.directory)
        )
    }

    fn warn_once(&mut self, peer: PeerId, text: &str) {
        if self.warned.len() < WARNED_MAX && self.warned.insert(peer) {
            warn!("{} {text}", self.label(peer));
        }
    }

    fn is_member(&self, peer: PeerId) -> bool {
        node_of(peer).is_some_and(|node| self.door.members().contains(&node))
    }

    fn label(&self, peer: PeerId) -> String {
        match node_of(peer) {
            Some(node) if self.is_member(peer) => self.names.label(&node),
            _ => peer.to_string(),
        }
    }
}
