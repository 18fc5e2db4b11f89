//! Carries out the protocol's outputs.

use std::time::Instant;

use rumormill::base::id::NodeId;
use rumormill::fault::own::Sight;
use rumormill::protocol::message::Request;
use rumormill::protocol::{Entry, Event, Input, Output};
use tracing::{debug, warn};

use crate::daemon::error::DaemonError;
use crate::daemon::peers::Pending;
use crate::daemon::state::Daemon;
use crate::daemon::sync::DiskResult;
use crate::storage::disk::{Full, Parcel};
use crate::storage::identity::{name_of, peer_of};
use rumormill::learner::script::ScriptEvent;
impl Daemon {
    /// Passes an event to the protocol, and carries out its outputs.
    pub(super) fn feed(&mut self, input: Input) -> Result<(), DaemonError> {
        let mut inputs = vec![input];
        while let Some(input) = inputs.pop() {
            let mut outputs = Vec::new();
            let now = self.now();
            self.protocol.handle(input, now, &mut outputs);
            for output in outputs {
                if let Some(input) = self.perform(output)? {
                    inputs.push(input);
                }
            }
        }
        Ok(())
    }

    /// Carries out one output. If a frame cannot be sent, returns the input that tells the protocol.
    fn perform(&mut self, output: Output) -> Result<Option<Input>, DaemonError> {
        match output {
            Output::Record(entry) => {
                if let Some(saboteur) = &mut self.faults.saboteur {
                    saboteur.record(&entry);
                }
                let founding = match &entry {
                    Entry::Founded(founding) => self.start_file.clone().zip(Some(founding.clone())),
                    _ => None,
                };
                self.disk.append(entry);
                if let Some((path, founding)) = founding {
                    self.disk.run(move |_| {
                        if let Err(error) = crate::storage::run_key::write_start(&path, &founding) {
                            warn!(
                                "the founders were not saved for other nodes of this machine: \
                                 {error:#}"
                            );
                        }
                        None
                    });
                }
            }
            Output::Store(blob) => self.disk.write(|store| store.put(blob).map(|()| None)),
            Output::Load(id) => self
                .disk
                .run(move |store| Some(DiskResult::Loaded { id, blob: store.records.get(&id) })),
            // The neighbor asks again for a piece that does not come.
            Output::SendPiece { to, bytes } => {
                if self.peers.affords_piece(&self.protocol, to, bytes.len()) {
                    for bytes in self.faults.frames(&self.protocol, to, bytes) {
                        self.carry(to, Parcel::Frame(bytes));
                    }
                }
            }
            Output::Train(job) => self.compute.trainer.train(job),
            Output::TrainOn(delay, steps) => {
                self.compute.trainer.tell_script(ScriptEvent::Delayed(delay, steps))
            }
            Output::Pause(pause) => self.compute.trainer.tell_script(ScriptEvent::Paused(pause)),
            Output::Compare(comparison) => self.compute.grams.compare(*comparison),
            Output::Pass { .. } => unreachable!("this protocol was not told to pass frames"),
            Output::Send { to, bytes } => {
                if !self.peers.afford(&self.protocol, &mut self.network, to, bytes.len()) {
                    return Ok(None);
                }
                for bytes in self.faults.frames(&self.protocol, to, bytes) {
                    if let Some(input) = self.post(to, Parcel::Frame(bytes)) {
                        return Ok(Some(input));
                    }
                }
            }
            Output::Request { to, request } => return Ok(self.post(to, Parcel::Request(request))),
            Output::Skip { from, certified, model, handovers } => {
                debug!(from = name_of(&from), certified = certified.0, "fetches a model");
                if self.protocol.is_fetching_result() && !self.clear_line(from) {
                    return Ok(Some(Input::SyncFailed { from }));
                }
                if !self.sync.download(
                    &self.protocol,
                    &mut self.network,
                    from,
                    certified,
                    model,
                    handovers,
                ) {
                    return Ok(Some(Input::SyncFailed { from }));
                }
            }
            Output::Measure(assignment) => {
                if self.protocol.manifest().lab {
                    self.compute.trainer.observe(Sight::of(&self.protocol));
                }
                self.compute.trainer.measure(assignment);
            }
            Output::Call(job) => {
                if let Some(function) = self.compute.trainer.objective() {
                    self.compute.calls.begin(function, job);
                }
            }
            Output::Distance => self.compute.trainer.distance(),
            Output::Validate(taken_back) => self.compute.trainer.validate(taken_back),
            Output::Judge(job) => self.compute.trainer.judge(job),
            Output::Trail(trail) => self.compute.trainer.trail(trail),
            Output::Repeat(assignment) => self.compute.trainer.repeat(assignment),
            Output::Apply(changes) => self.compute.trainer.apply(changes),
            Output::Misbehaved { peer, offence } => {
                self.peers.on_offence(&mut self.network, peer, &offence)
            }
            Output::Refused { peer, manifest, start } => self.peers.meet_other(
                &self.protocol,
                &mut self.network,
                &mut self.sync,
                peer,
                &manifest,
                start,
            ),
            Output::Event(event) => self.on_event(&event)?,
        }
        Ok(None)
    }

    /// Stops the history and the models that are on their way, once the run's result has replaced
    /// them. They would hold it up on a slow line, and only closing their connections stops them.
    /// Returns whether the result's `source` is still connected.
    fn clear_line(&mut self, source: NodeId) -> bool {
        if std::mem::replace(&mut self.sync.has_cleared_line, true) {
            return true;
        }
        let asked = self.peers.requests.values();
        let asked = asked.filter(|pending| matches!(pending.request, Request::History { .. }));
        let mut senders = Vec::from_iter(asked.map(|pending| pending.to));
        senders.extend(self.sync.fetch.take().map(|fetch| fetch.from));
        for peer in senders.iter().copied().filter_map(peer_of) {
            self.network.disconnect(peer);
        }
        !senders.contains(&source)
    }

    /// Sends a message as soon as everything that it follows from is written. If it cannot be sent, returns the input
    /// that tells the protocol.
    fn post(&mut self, to: NodeId, parcel: Parcel) -> Option<Input> {
        match self.outbox.push(&self.disk, to, parcel) {
            Ok(parcel) => self.carry(to, parcel?),
            Err(Full) => Some(Input::NotSent(to)),
        }
    }

    pub(super) fn carry(&mut self, to: NodeId, parcel: Parcel) -> Option<Input> {
        let peer = self.peers.links.get(&to).copied();
        match parcel {
            Parcel::Frame(bytes) => {
                let sent = peer.map(|peer| self.network.send(peer, bytes));
                (!matches!(sent, Some(Ok(())))).then_some(Input::NotSent(to))
            }
            Parcel::Request(request) => {
                if !self.peers.may_ask(to, &request) {
                    return Some(Input::Response { from: to, response: None });
                }
                let id = self.network.request(peer.or_else(|| peer_of(to))?, request.encode());
                self.peers.requests.insert(id, Pending { to, request, since: Instant::now() });
                None
            }
        }
    }

    fn on_event(&mut self, event: &Event) -> Result<(), DaemonError> {
        let held_out = self.compute.script.as_ref().and_then(|script| script.evaluation());
        let age = self.life.started.elapsed();
        self.reports.log_event(&self.protocol, &self.names, age, held_out, event);
        if matches!(event, Event::Started { .. } | Event::Joined { .. }) {
            self.compute.take_shard(&self.protocol)?;
        }
        if matches!(event, Event::Started { .. }) {
            self.reports.publish_need(&self.protocol);
            self.faults
                .misbehave(&self.protocol, &self.compute, &self.peers)
                .map_err(DaemonError::Fault)?;
        }
        Ok(())
    }
}
