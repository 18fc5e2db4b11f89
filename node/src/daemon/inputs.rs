//! Routes what comes from the network, the disk, the trainer and the user.

use std::time::{Duration, Instant};

use libp2p::PeerId;
use rumormill::base::id::{Height, NodeId};
use rumormill::base::time::Time;
use rumormill::consensus::ticket::Revocation;
use rumormill::model::params::State;
use rumormill::protocol::message::{Request, Response};
use rumormill::protocol::{CatchUp, Entry, Input, Offence, Protocol};
use rumormill::search::Job;
use tracing::{debug, error, info, warn};

use crate::daemon::compute::trainer::Measured;
use crate::daemon::error::DaemonError;
use crate::daemon::peers::graph::{may_link, taken_name};
use crate::daemon::peers::presence::heir;
use crate::daemon::peers::{Pending, budget};
use crate::daemon::report::api::{self, Answer, Call};
use crate::daemon::state::Daemon;
use crate::daemon::sync::download::{FetchError, VerifiedCheckpoint};
use crate::daemon::sync::{Checkpoints, DiskResult, Failed};
use crate::net::{NetworkEvent, RequestId, ResponseToken};
use crate::storage::disk::Done;
use crate::storage::identity::{name_of, node_of, peer_of};
use rumormill::learner::script::ScriptEvent;
impl Daemon {
    pub(super) fn on_network(&mut self, event: NetworkEvent) -> Result<(), DaemonError> {
        self.links.pass(event, Instant::now()).map_or(Ok(()), |event| self.on_arrival(event))
    }

    /// Takes an event that no emulated link holds back.
    pub(super) fn on_arrival(&mut self, event: NetworkEvent) -> Result<(), DaemonError> {
        match event {
            NetworkEvent::Connected { peer, address } => {
                debug!(%peer, %address, "connected");
                if self.peers.on_connected(&self.protocol, &mut self.network, peer) {
                    node_of(peer).map_or(Ok(()), |node| self.link(node))?;
                }
            }
            NetworkEvent::Disconnected { peer, reason } => {
                debug!(%peer, %reason, "disconnected");
                let had_link = self.peers.on_disconnected(peer, &reason);
                let Some(node) = node_of(peer) else { return Ok(()) };
                if had_link {
                    self.presence.on_absent(&self.protocol, node);
                    self.peers.seek_soon();
                    self.save_links();
                }
                self.feed(Input::Disconnected(node))?;
            }
            NetworkEvent::Frame { peer, bytes } => self.on_frame(peer, bytes)?,
            NetworkEvent::Request { peer, bytes, token } => {
                if let Some((bytes, token)) =
                    self.peers.charge_request(&self.protocol, peer, bytes, token)
                {
                    self.serve(peer, &bytes, token);
                    // The peer's first frame may follow its ticket at once.
                    self.link_admitted()?;
                }
            }
            NetworkEvent::Response { id, result, peer, .. } => {
                let answer = result.inspect_err(|error| debug!(%error, "no answer")).ok();
                self.on_response(peer, id, answer)?;
            }
            notice => self.peers.on_notice(
                &self.protocol,
                &mut self.network,
                self.life.started.elapsed(),
                notice,
            ),
        }
        Ok(())
    }

    fn on_frame(&mut self, peer: PeerId, bytes: Vec<u8>) -> Result<(), DaemonError> {
        let Some(from) = node_of(peer) else { return Ok(()) };
        let (len, before) = (bytes.len(), self.protocol.stats());
        let bytes = self.peers.without_strangers(&self.protocol, &from, bytes);
        self.feed(Input::Frame { from, bytes })?;
        let after = self.protocol.stats();
        let signatures = after.signatures.saturating_sub(before.signatures);
        // Pieces, and the records that are read for the neighbor, are only hashed.
        let loaded = after.loaded.saturating_sub(before.loaded) as usize;
        let len =
            if self.protocol.manifest().sparse.is_some() { len / 16 + loaded / 8 } else { len };
        self.peers.afford(
            &self.protocol,
            &mut self.network,
            from,
            budget::cost_of_frame(len, signatures),
        );
        Ok(())
    }

    /// Passes an answer to the part that has asked.
    fn on_response(
        &mut self,
        peer: PeerId,
        id: RequestId,
        answer: Option<Vec<u8>>,
    ) -> Result<(), DaemonError> {
        if self.presence.on_twin(&self.protocol, id, answer.as_deref())?
            || self.names.on_answer(id, answer.as_deref())
            || node_of(peer).is_some_and(|node| self.on_peers_answer(node, id, answer.as_deref()))
        {
            return Ok(());
        }
        let Some(Pending { to: from, .. }) = self.peers.requests.remove(&id) else {
            match self.sync.on_chunk(&self.protocol, &mut self.network, &mut self.disk, id, answer)
            {
                Some(Failed::Checkpoint(from)) => self.feed(Input::SyncFailed { from })?,
                Some(Failed::Base(from)) => self.peers.dismiss(from),
                None => {}
            }
            return Ok(());
        };
        let response = answer.map(|bytes| Response::decode(&bytes)).transpose();
        let response = response.unwrap_or_else(|error| {
            self.peers.on_offence(
                &mut self.network,
                from,
                &Offence::Undecodable(error.to_string()),
            );
            None
        });
        if let Some(Response::HistoryFrom(first)) = response
            && self.config.catch_up == CatchUp::History
        {
            warn!(
                "peer {peer} keeps the history from height {first} on only, but this node \
                         has {} heights; leave out --catch-up history, or connect to a peer with \
                         retain_heights = 0",
                self.protocol.certified()
            );
        }
        self.feed(Input::Response { from, response })
    }

    /// Handles a response about tickets, addresses or members. Returns `false` for any other.
    fn on_peers_answer(&mut self, node: NodeId, id: RequestId, answer: Option<&[u8]>) -> bool {
        let Daemon { peers, protocol, network, sync, at_end, .. } = self;
        peers.on_shown(protocol, network, node, id, answer)
            || peers.on_which_run(protocol, network, sync, (node, id), answer)
            || peers.on_addresses(protocol, network, node, id, answer)
            || peers.revocations.on_answer(node, id, answer)
            || at_end.on_answer(protocol, node, id, answer)
    }

    pub(super) fn serve(&mut self, peer: PeerId, bytes: &[u8], token: ResponseToken) {
        let Some(node) = node_of(peer) else { return };
        let response = match Request::decode(bytes) {
            Ok(Request::Pass(pass)) => {
                self.peers.on_pass(&self.protocol, &mut self.network, node, &pass)
            }
            Ok(_) if !self.peers.admits(&self.protocol, &node) => Response::Private,
            Ok(Request::Unfit(misfit)) => {
                self.peers.tell_refused(&node, misfit);
                Response::Nothing
            }
            Ok(Request::Stage(report)) => {
                // Anybody may connect to an open run.
                if self.peers.is_known(&self.protocol, &node) {
                    self.peers.friends.hear(report).iter().for_each(|text| say!("{text}"));
                }
                Response::Nothing
            }
            Ok(Request::Revoked(revocations)) => {
                self.hear_revocations(revocations).unwrap_or_else(|error| warn!("{error:#}"));
                Response::Nothing
            }
            Ok(Request::Finished(present)) => {
                self.at_end.on_finished(&self.protocol, node, &present)
            }
            Ok(Request::Names(names)) => {
                self.names.hear(&self.protocol, names);
                Response::Nothing
            }
            Ok(Request::Listing { offset }) => {
                return self.sync.read_project(&mut self.disk, (true, offset), peer, token);
            }
            Ok(Request::Project { offset }) => {
                return self.sync.read_project(&mut self.disk, (false, offset), peer, token);
            }
            // A table's schema is settled by now, so only a script's summary means something.
            Ok(Request::Summary(text)) => {
                self.features.hear(&self.protocol, node, &text);
                Response::Nothing
            }
            Ok(Request::Addresses) => self.peers.member_addresses(&self.protocol, &node),
            Ok(Request::Manifest) => {
                self.reports.note_visitor(&self.protocol);
                Response::Manifest(Box::new(self.protocol.manifest().clone()))
            }
            Ok(Request::Founders) => Response::Founders(self.protocol.state().founding().cloned()),
            Ok(Request::Headers { from }) => {
                Response::Headers(self.protocol.deciding().sync.headers(Height(from)))
            }
            Ok(Request::Here { process }) => {
                self.presence.meet_process(&self.protocol, &mut self.network, node, process)
            }
            Ok(Request::Upgrade) => return self.sync.read_upgrade(&mut self.disk, peer, token),
            Ok(Request::History { from }) => {
                return self.sync.read_history(&mut self.disk, from, peer, token);
            }
            Ok(Request::Checkpoint { certified, part, offset }) => {
                return self.sync.read_chunk(
                    &self.protocol,
                    &mut self.disk,
                    (Height(certified), part, offset),
                    peer,
                    token,
                );
            }
            Err(error) => {
                self.peers.on_offence(
                    &mut self.network,
                    node,
                    &Offence::Undecodable(error.to_string()),
                );
                Response::Nothing
            }
        };
        let response = self.faults.falsify(response);
        self.peers.answer(&self.protocol, &mut self.network, peer, token, response);
    }

    /// Gives links to the waiting peers that may learn about the run by now.
    pub(super) fn link_admitted(&mut self) -> Result<(), DaemonError> {
        for node in self.peers.admit_waiting(&self.protocol) {
            self.link(node)?;
        }
        Ok(())
    }

    fn link(&mut self, node: NodeId) -> Result<(), DaemonError> {
        let Some(peer) = peer_of(node) else { return Ok(()) };
        if !may_link(&self.protocol, &node) {
            self.peers.ask_without_link(&mut self.network, node);
            return Ok(());
        }
        self.peers.links.insert(node, peer);
        self.peers.seek_soon();
        self.feed(Input::Connected(node))?;
        self.presence.on_present(&mut self.network, &self.names, node);
        self.names.meet(&node);
        self.save_links();
        Ok(())
    }

    /// Keeps the links of a graph's host in its table of members. `rumormill continue` reads them,
    /// also while the node still runs, or after it was killed.
    fn save_links(&mut self) {
        if self.protocol.manifest().graph.is_some() {
            self.save_members();
        }
    }

    /// Ends the links from before the run's start that its graph does not have.
    pub(super) fn keep_to_graph(&mut self) -> Result<(), DaemonError> {
        if self.protocol.manifest().graph.is_none() {
            return Ok(());
        }
        if let Some(name) = taken_name(&self.protocol) {
            return Err(DaemonError::NameTaken(name));
        }
        let others = self.peers.links.extract_if(.., |node, _| !may_link(&self.protocol, node));
        for (node, _) in Vec::from_iter(others) {
            self.feed(Input::Disconnected(node))?;
        }
        Ok(())
    }

    pub(super) fn on_disk(&mut self, done: Done<DiskResult>) -> Result<(), DaemonError> {
        match done {
            Done::Written(entries) => {
                self.disk.note_written(entries);
                while let Some((to, parcel)) = self.outbox.pop(&self.disk) {
                    if let Some(input) = self.carry(to, parcel) {
                        self.feed(input)?;
                    }
                }
            }
            Done::Failed(error) => {
                return Err(error.into());
            }
            Done::Found(DiskResult::Answer { peer, token, response }) => {
                let response = self.faults.falsify(response);
                let len =
                    self.peers.answer(&self.protocol, &mut self.network, peer, token, response);
                if let Some(node) = node_of(peer) {
                    self.sync.serving.note(&self.protocol, node, len, Instant::now());
                }
            }
            Done::Found(DiskResult::Loaded { id, blob }) => {
                self.feed(Input::Loaded { id, blob })?
            }
            Done::Found(DiskResult::Past { certified, heights }) => {
                self.sync.name_model(&self.protocol, &self.compute.trainer, certified, heights)
            }
            Done::Found(DiskResult::Fetched { from, result }) => match result {
                Ok(begun) => self.begin(begun)?,
                Err(error) => {
                    warn!("{}: {error:#}", name_of(&from));
                    if matches!(error, FetchError::False(_)) {
                        self.peers.refuse(&mut self.network, from);
                    }
                    self.feed(Input::SyncFailed { from })?;
                }
            },
        }
        Ok(())
    }

    /// Continues with the model that the voters have signed, and with a protocol that begins there.
    fn begin(&mut self, begun: VerifiedCheckpoint) -> Result<(), DaemonError> {
        let VerifiedCheckpoint { from, snapshot, handovers, state } = begun;
        let certified = Height(snapshot.certified());
        // History, or the run's result, may have overtaken the download.
        if certified.0 <= self.protocol.certified() {
            return self.feed(Input::SyncFailed { from });
        }
        let manifest = self.protocol.manifest().clone();
        let mut protocol = Protocol::new(manifest, self.keys.clone(), self.config.clone())?;
        let entry = Entry::Snapshot(snapshot, handovers);
        if let Err(offence) = protocol.restore(entry.clone(), None, &|_| None, &mut Vec::new()) {
            error!("cannot continue from the model that the voters have signed: {offence}");
            return self.feed(Input::SyncFailed { from });
        }
        info!("fetched the run's newest model, and goes on from there");
        // The rounds that are left out say nothing about the speed.
        self.reports.speed = Default::default();
        self.sync.restart_log(&mut self.disk, certified, entry);
        protocol.count_work_of(&self.protocol);
        self.protocol = protocol;
        self.compute.trainer.replace(state);
        self.revoke().unwrap_or_else(|error| warn!("{error:#}"));
        for node in self.peers.links.keys().copied().collect::<Vec<NodeId>>() {
            self.feed(Input::Connected(node))?;
        }
        Ok(())
    }

    pub(super) fn on_measured(&mut self, measured: Measured) -> Result<(), DaemonError> {
        let objective = self.compute.trainer.objective();
        if let Some(time) = objective.and_then(|objective| objective.uncached_row_time()) {
            self.feed(Input::UncachedRow(Time::from_secs_f64(time.as_secs_f64())))?;
        }
        self.feed(match measured {
            Measured::Gradients(assignment, grads) => Input::Gradients { assignment, grads },
            Measured::Trained(trained) => Input::Trained(trained),
            Measured::Distance(distance) => Input::Distance(distance),
            Measured::Judged(opinions) => Input::Judged(opinions),
            Measured::Validated(loss) => Input::Validated(loss),
        })
    }

    pub(super) fn on_called(&mut self, job: &Job, value: f64) -> Result<(), DaemonError> {
        if self.compute.trainer.has_void_results() {
            return Ok(());
        }
        let value = self.faults.tell_call(job, value);
        self.feed(Input::Called { id: job.id, value })
    }

    pub(super) fn on_script(&mut self, event: ScriptEvent) -> Result<(), DaemonError> {
        let will_return = self.compute.script.as_ref().is_some_and(|script| script.will_return());
        if matches!(event, ScriptEvent::Exits | ScriptEvent::Left) {
            self.stated.save(&mut self.disk);
        }
        if matches!(event, ScriptEvent::Left) && will_return {
            // The member stays one, with its vote, as if its machine had failed.
            self.life.stop.close();
            self.compute.trainer.tell_script(event);
            return Ok(());
        }
        let leaves = matches!(event, ScriptEvent::Left) && self.life.leaves_with_script;
        let progress = event.progress();
        self.compute.trainer.tell_script(event);
        progress.into_iter().try_for_each(|progress| self.feed(Input::Progress(progress)))?;
        if !leaves || self.protocol.is_finished() {
            return Ok(());
        }
        self.life.leaving = Some(Instant::now());
        self.feed(Input::Withdraw)
    }

    pub(super) fn on_command(&mut self, command: Call) {
        let (request, reply) = match command {
            Call::Ask(request, reply) => (request, reply),
            Call::Script(order) => return self.order_script(order),
            Call::TimeUp => return self.life.timeout = Some(Duration::ZERO),
            Call::Weights(reply, turn) => {
                let send = move |state: &State| {
                    let _ = reply.send(state.to_weights());
                    drop(turn);
                };
                return self.compute.trainer.show(Vec::new(), send);
            }
            // The client may be gone.
            Call::StatusReport(reply) => return drop(reply.send(self.inspect().status_report())),
        };
        let answer = |done: Result<(), String>| {
            done.map_or_else(|reason| Answer::Refused { reason }, |()| Answer::Done)
        };
        let answer = match request {
            api::Request::Status => Answer::Status(Box::new(self.inspect().status())),
            api::Request::Checkpoint => {
                return self.sync.checkpoint(&self.protocol, &self.compute.trainer, |written| {
                    let answer = match written {
                        Ok(id) => Answer::Checkpoint { height: id.height, round: id.round },
                        Err(error) => Answer::Refused { reason: format!("{error:#}") },
                    };
                    // The client may be gone.
                    let _ = reply.send(answer);
                });
            }
            api::Request::Stop => {
                // The loop takes a closed channel for a request to stop.
                self.life.stop.close();
                Answer::Done
            }
            api::Request::View => Answer::View(Box::new(self.inspect().status_report().view)),
            api::Request::Peers => {
                Answer::Peers { members: self.inspect().status_report().members }
            }
            api::Request::FaultSet { fault } => answer(self.faults.set_fault(
                &self.protocol,
                &self.compute,
                &self.peers,
                Some(fault),
            )),
            api::Request::FaultClear => {
                answer(self.faults.set_fault(&self.protocol, &self.compute, &self.peers, None))
            }
            api::Request::Revoke => answer(self.revoke().map_err(|error| format!("{error:#}"))),
            api::Request::Leave { to } => answer(self.leave(to.as_deref())),
        };
        // The client may be gone.
        let _ = reply.send(answer);
    }

    /// Reads what the creator has revoked, and asks the voters for it.
    pub(super) fn revoke(&mut self) -> anyhow::Result<()> {
        let Some(Checkpoints { directory, .. }) = &self.sync.checkpoints else { return Ok(()) };
        let revocations = crate::storage::revoked::read(directory)?;
        self.peers.revocations.set(&revocations);
        Ok(self.feed(Input::Revoke(revocations))?)
    }

    /// Keeps the creator's revocations that a neighbor has passed on.
    fn hear_revocations(&mut self, heard: Vec<Revocation>) -> anyhow::Result<()> {
        let news = self.peers.revocations.news(&self.protocol, heard);
        if let Some(Checkpoints { directory, .. }) = &self.sync.checkpoints
            && !news.is_empty()
        {
            crate::storage::revoked::add(directory, news.into_iter())?;
            self.revoke()?;
        }
        Ok(())
    }

    /// Begins to give up this node's vote for good. The node stops afterwards.
    fn leave(&mut self, to: Option<&str>) -> Result<(), String> {
        let heir = to.map(|name| heir(&self.protocol, &self.names, name)).transpose()?;
        if !self.protocol.can_leave() {
            return Err(
                "this node has no vote, or no other member is there to take it over; Ctrl-C stops the node".into(),
            );
        }
        self.life.leaving = Some(Instant::now());
        self.feed(Input::Leave(heir)).map_err(|error| error.to_string())
    }
}
