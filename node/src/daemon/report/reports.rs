//! What the node reports about itself: its progress, its addresses, and the members' weights.

use std::collections::BTreeSet;
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use libp2p::Multiaddr;
use rumormill::base::id::{NodeId, Origin, Round};
use rumormill::data::listed;
use rumormill::protocol::Protocol;
use rumormill_supervisor::Standing;
use tokio::sync::watch;
use tracing::{debug, info};

use crate::daemon::peers::names::Names;
use crate::daemon::report::findings::Told;
use crate::daemon::report::history::History;
use crate::daemon::report::lag::Lag;
use crate::daemon::report::members::deciding;
use crate::daemon::report::speed::Speed;
use crate::daemon::report::steps::{StepCount, gradients};
use crate::daemon::report::treatment::Observer;
use crate::daemon::report::wait::ShownWait;
use crate::daemon::sync::DiskResult;
use crate::net::{Network, reach};
use crate::storage::disk::Disk;

/// Time in which the names of new neighbors arrive.
const NAMES_WAIT: Duration = Duration::from_secs(1);

/// A member's present weight is its mean over this number of rounds, since a slow member skips some.
const PRESENT_ROUNDS: usize = 8;

/// What other tasks wait for. It is cheap, and stays readable while the node ends.
#[derive(Clone, Debug, Default)]
pub struct ProgressUpdate {
    /// Rounds closed.
    pub round: u64,
    /// Projected gradients measured.
    pub slots: u64,
    /// The addresses at which others reach it, the best first.
    pub addresses: Vec<Multiaddr>,
    /// The digest chain, once every round is certified.
    pub finished: Option<String>,
    /// How the node stands, once it runs.
    pub standing: Option<Standing>,
    /// Whether the node has a vote in an unfinished run with other members, or may be about to get one. `None` until it runs.
    pub is_needed: Option<bool>,
    /// Before the daemon of a successor runs: what the upgrade waits for, in a sentence.
    pub awaits_upgrade: Option<String>,
}

/// What only reports need: progress, speed, weights and the metrics history.
pub(crate) struct Reports {
    /// Loss and accuracy so far, if the node measures them.
    pub(crate) history: Option<History>,
    /// The names of the model's classes, if it has any.
    pub(crate) class_names: Vec<String>,
    pub(crate) speed: Speed,
    pub(crate) lag: Lag,
    /// Follows the defense, if the run allows injected faults.
    pub(crate) observer: Observer,
    /// A sentence about the faults that the graph of `local` tolerates.
    pub(crate) graph_tolerance: Option<String>,
    /// Members that contradicted themselves, as the user was told.
    pub(super) convicted: BTreeSet<NodeId>,
    /// What the user was told about members that are left out.
    pub(super) told: Told,
    pub(super) progress: watch::Sender<ProgressUpdate>,
    pub(super) progressed: Instant,
    /// What the next update tells the supervisor, and what that waits for.
    pub(crate) standing: Option<Standing>,
    pub(super) wait: Option<watch::Receiver<Option<ShownWait>>>,
    /// When a round was closed last.
    pub(super) moved: Instant,
    /// Sums of the members' weights and trust over the rounds closed here, and the number of these rounds.
    pub(super) weights: Vec<f64>,
    pub(super) trust: Vec<f64>,
    pub(super) weighed: u64,
    /// The weights of the last rounds in which any member had one.
    last_weights: VecDeque<Vec<f64>>,
    /// When the user was last told that the node catches up.
    pub(super) told_catching_up: Option<Instant>,
    /// Whether the user was told that a node has asked for the run.
    pub(super) has_visitor: bool,
    /// Whether the user was told that the run has started.
    pub(super) has_started: bool,
    /// The voters as they were last seen, and when the user is told of them. Their names may still be on their way.
    voters: (Vec<Origin>, Option<Instant>),
    /// The members as they were last seen, and the newcomers of which the user is still to be told, with the time for that.
    members: BTreeSet<NodeId>,
    newcomers: (Vec<NodeId>, Option<Instant>),
    /// The node's addresses, as the user was told them.
    pub(super) addresses: Vec<Multiaddr>,
    /// Where scripts find them.
    pub(super) addresses_file: Option<PathBuf>,
}

fn is_needed(protocol: &Protocol) -> bool {
    let state = protocol.state();
    if !protocol.is_started() {
        // It may have been named as a founder already.
        return !protocol.has_run_key();
    }
    let has_vote = |me| state.voters().voting().contains(&me);
    !protocol.is_finished()
        && state.roster().members() > 1
        && state.roster().origin(&protocol.id()).is_some_and(has_vote)
}

impl Reports {
    pub(crate) fn new(
        progress: watch::Sender<ProgressUpdate>,
        history: Option<History>,
        class_names: Vec<String>,
        gradient_s: Option<f64>,
        directory: Option<&Path>,
        wait: Option<watch::Receiver<Option<ShownWait>>>,
    ) -> Reports {
        Reports {
            history,
            class_names,
            speed: Speed::new(gradient_s),
            lag: Lag::default(),
            convicted: BTreeSet::new(),
            told: Told::default(),
            progress,
            progressed: Instant::now(),
            standing: None,
            wait,
            moved: Instant::now(),
            weights: Vec::new(),
            last_weights: VecDeque::new(),
            trust: Vec::new(),
            weighed: 0,
            observer: Observer::default(),
            graph_tolerance: None,
            told_catching_up: None,
            has_visitor: false,
            has_started: false,
            voters: (Vec::new(), None),
            members: BTreeSet::new(),
            newcomers: (Vec::new(), None),
            addresses: Vec::new(),
            addresses_file: directory.map(|directory| directory.join("addresses")),
        }
    }

    /// Whether the progress is to be published again.
    pub(crate) fn is_due(&self) -> bool {
        self.progressed.elapsed() >= Duration::from_millis(100)
    }

    pub(crate) fn publish(
        &mut self,
        protocol: &Protocol,
        network: &Network,
        disk: &mut Disk<DiskResult>,
    ) {
        self.progressed = Instant::now();
        if protocol.training().round().0 != self.progress.borrow().round || protocol.is_resting() {
            self.moved = Instant::now();
        }
        let done = match StepCount::of(protocol) {
            Some(steps) => steps.done as f64,
            None => gradients(protocol.manifest(), protocol.training().round().0),
        };
        // The first point of the metrics history holds the training up for long.
        if self.history.as_ref().is_none_or(|history| !history.points.is_empty()) {
            self.speed.note(protocol.stats().running.as_secs_f64(), done);
        }
        self.tell_addresses(network, disk);
        let progress = ProgressUpdate {
            round: protocol.training().round().0,

            slots: protocol.stats().slots,
            addresses: self.addresses.clone(),

            finished: protocol.is_finished().then(|| protocol.digest().to_string()),
            standing: self.standing,
            is_needed: Some(is_needed(protocol)),
            awaits_upgrade: None,
        };
        self.progress.send_replace(progress);
    }

    /// Says at once whether the run needs this node. It may end before its next report.
    pub(crate) fn publish_need(&self, protocol: &Protocol) {
        self.progress.send_modify(|progress| progress.is_needed = Some(is_needed(protocol)));
    }

    /// Tells the user the best address of this node, whenever its reach changes.
    fn tell_addresses(&mut self, network: &Network, disk: &mut Disk<DiskResult>) {
        let addresses = network.addresses();
        if addresses == self.addresses {
            return;
        }
        let is_news = addresses.first().map(reach) != self.addresses.first().map(reach);
        for (rank, address) in addresses.iter().enumerate() {
            if rank == 0 && is_news {
                info!("listening on {address} ({})", reach(address));
            } else if !self.addresses.contains(address) {
                debug!("listening on {address} ({})", reach(address));
            }
        }
        if let Some(path) = self.addresses_file.clone() {
            let text: String = addresses.iter().map(|address| format!("{address}\n")).collect();
            disk.save(path, text);
        }
        self.addresses = addresses;
    }

    /// Tells a member who has come and who decides, whenever that changes.
    pub(crate) fn tell_members(&mut self, protocol: &Protocol, names: &Names) {
        self.tell_newcomers(protocol, names);
        let (state, (known, due)) = (protocol.state(), &mut self.voters);
        if *known != state.voters().voting() && state.roster().origin(&protocol.id()).is_some() {
            (*known, *due) = (state.voters().voting().to_vec(), Some(Instant::now() + NAMES_WAIT));
        }
        let is_at_end = protocol.is_finished() || state.stage().is_paused();
        if due.take_if(|due| *due < Instant::now()).is_some() && !is_at_end {
            info!("{}", deciding(protocol, names));
        }
    }

    fn tell_newcomers(&mut self, protocol: &Protocol, names: &Names) {
        let (roster, (newcomers, due)) = (protocol.state().roster(), &mut self.newcomers);
        if roster.members() != self.members.len() {
            let now = BTreeSet::from_iter(roster.ids().map(|(_, member)| *member));
            newcomers
                .extend(now.difference(&self.members).filter(|member| **member != protocol.id()));
            self.members = now;
            due.get_or_insert(Instant::now() + NAMES_WAIT);
        }
        if due.take_if(|due| *due < Instant::now()).is_some() && !newcomers.is_empty() {
            let verb = if newcomers.len() == 1 { "takes" } else { "take" };
            info!("{} {verb} part", listed(newcomers.drain(..).map(|member| names.label(&member))));
        }
    }

    /// Tells the user that a node has asked for the run, if it is the first one and the run waits for it.
    pub(crate) fn note_visitor(&mut self, protocol: &Protocol) {
        if !protocol.is_started() && !std::mem::replace(&mut self.has_visitor, true) {
            info!("another node has requested this run's settings, so the network works");
        }
    }

    /// Adds the weights and the trust of a closed round to the sums.
    pub(crate) fn weigh(&mut self, protocol: &Protocol, round: Round) {
        let Some(update) = protocol.weights(round) else { return };
        for (sums, values) in
            [(&mut self.weights, &update.weights), (&mut self.trust, &update.trust)]
        {
            if sums.len() < values.len() {
                sums.resize(values.len(), 0.0);
            }
            sums.iter_mut().zip(values).for_each(|(sum, value)| *sum += value);
        }
        self.weighed += 1;
        if update.weights.iter().any(|weight| *weight > 0.0) {
            self.last_weights.push_front(update.weights);
            self.last_weights.truncate(PRESENT_ROUNDS);
        }
    }

    /// Each member's weight in the last rounds, where an average member has 1.
    pub(super) fn present_weights(&self) -> Vec<f64> {
        let mut sums = vec![0.0; self.last_weights.iter().map(Vec::len).max().unwrap_or(0)];
        for weights in &self.last_weights {
            for (sum, weight) in sums.iter_mut().zip(weights) {
                *sum += weight;
            }
        }
        let usual = sums.iter().sum::<f64>() / sums.len() as f64;
        sums.into_iter().map(|sum| sum / usual).collect()
    }
}
