//! Carries out the outputs of a simulated node's protocol.

use rumormill::base::id::{Height, NodeId};
use rumormill::base::time::Time;
use rumormill::consensus::block::MODEL_EVERY;
use rumormill::learner::script::ScriptEvent;
use rumormill::protocol::{Event, Input, Output, Protocol};
use rumormill::sparse::job::{Job, LastRecord, LoopReport};
use rumormill::subspace::job::Assignment;

use super::{Happening, STEP_PASSES, ScriptCall, Simulation, Skip, Trainer, passes};

/// The largest network whose voters name models. In larger networks it would cost too much, because each voter builds
/// the same snapshot.
const NAMING_MAX: usize = 64;

impl<T: Trainer> Simulation<T> {
    pub(super) fn perform(&mut self, node: usize, outputs: Vec<Output>) {
        let mut to_name = None;
        let mut has_result = false;
        for output in outputs {
            if let (Output::Record(entry), Some(saboteur)) =
                (&output, &mut self.nodes[node].saboteur)
            {
                saboteur.record(entry);
            }
            match output {
                Output::Record(entry) => {
                    if let Some(height) = entry.block().and_then(|_| entry.clone().into_height()) {
                        let certified = height.block.height + 1;
                        self.note_history(height);
                        if self.nodes.len() <= NAMING_MAX && certified.is_multiple_of(MODEL_EVERY) {
                            to_name = Some(Height(certified));
                        }
                    }
                    if self.keeps_logs {
                        self.nodes[node].log.push(entry);
                    }
                }
                Output::Store(blob) => {
                    self.nodes[node].stored.insert(blob.id());
                    self.blobs.entry(blob.id()).or_insert(blob);
                }
                Output::Load(id) => {
                    let host = &self.nodes[node];
                    let revocable =
                        host.protocol.as_ref().map_or(0, |protocol| protocol.rules().revocable());
                    let is_kept = host.stored.contains(&id)
                        && id.height + revocable >= self.first_retained(node);
                    let result = Input::Loaded {
                        id,
                        blob: self.blobs.get(&id).filter(|_| is_kept).cloned(),
                    };
                    self.agenda
                        .push(self.now, Happening::Measured { node, life: host.life, result });
                }
                Output::Train(job) if self.manifest.has_scripts() => {
                    self.call_script(node, ScriptCall::Train(Box::new(job)))
                }
                Output::Train(job) => self.train(node, &job),
                Output::TrainOn(delay, steps) => {
                    self.call_script(node, ScriptCall::Event(ScriptEvent::Delayed(delay, steps)))
                }
                Output::Pause(pause) => {
                    self.call_script(node, ScriptCall::Event(ScriptEvent::Paused(pause)))
                }
                Output::Compare(comparison) => {
                    let (life, result) = (self.nodes[node].life, Input::Compared(comparison.run()));
                    let due = self.now + self.compare_time.unwrap_or_default();
                    self.agenda.push(due, Happening::Measured { node, life, result });
                }
                Output::Send { to, bytes } | Output::SendPiece { to, bytes } => {
                    self.send(node, to, bytes)
                }
                Output::Pass { to, frame } => {
                    if let Some(&to) = self.index.get(&to) {
                        let from = self.nodes[node].keys.id();
                        self.transmit(node, to, frame.encoded_len(), Input::Passed { from, frame });
                    }
                }
                Output::Request { to, request } => self.answer(node, to, request),
                Output::Skip { from, certified, model, handovers } => {
                    let skip = Skip { from, certified, model, handovers };
                    let due = self.now
                        + Time(4 * (self.links.model.latency.0 + self.links.model.jitter.0));
                    let life = self.nodes[node].life;
                    self.agenda.push(due, Happening::Skip { node, life, skip });
                }
                Output::Trail(trail) => self.trainer.trail(node, &trail),
                Output::Measure(assignment) => {
                    if let Some(protocol) = &self.nodes[node].protocol {
                        self.trainer.observe(node, protocol);
                    }
                    let grads = self.trainer.measure(node, &assignment);
                    self.measured(node, assignment, grads);
                }
                Output::Repeat(assignment) => {
                    let grads = self.trainer.repeat(node, &assignment);
                    self.measured(node, assignment, grads);
                }
                Output::Judge(job) => {
                    let opinions = self.trainer.judge(node, &job);
                    let rows = f64::from(job.rows) / f64::from(self.manifest.batch.div_ceil(4));
                    let passes = job.losses() as f64 * rows * self.trainer.plain_pass_factor();
                    let rows = job.losses() as u64 * u64::from(job.rows);
                    self.compute_rows(node, passes.ceil() as u64, rows, Input::Judged(opinions));
                }
                Output::Call(job) => {
                    let value = self.trainer.call(node, &job);
                    self.compute(node, 1, Input::Called { id: job.id, value });
                }
                Output::Distance => {
                    let distance = self.trainer.distance(node);
                    self.compute_rows(node, 1, 0, Input::Distance(distance));
                }
                Output::Validate(taken_back) => {
                    let loss = self.trainer.validate(node, &taken_back);
                    let watched = self.manifest.costly().map_or(0, |costly| costly.watched_rows);
                    let rows = self.manifest.validation_rows.max(watched);
                    self.compute_rows(node, 1, rows.into(), Input::Validated(loss));
                }
                Output::Apply(changes) => {
                    self.train_ahead(node);
                    self.trainer.apply(node, &changes);
                }
                Output::Misbehaved { peer, offence } => {
                    let line = format!("{:?} {offence:?}", self.index.get(&peer));
                    self.nodes[node].complaints.push(line);
                }
                Output::Refused { peer, manifest, .. } => {
                    let difference = self.manifest.difference(&manifest);
                    let line = format!("{:?} {difference:?}", self.index.get(&peer));
                    self.nodes[node].complaints.push(line);
                }
                Output::Event(event) => {
                    if matches!(event, Event::Finished { .. }) && self.manifest.has_scripts() {
                        let plan = self.protocol(node).state().last_plan();
                        let step = plan.map_or(0, |plan| plan.first_step + u64::from(plan.steps));
                        self.call_script(node, ScriptCall::Event(ScriptEvent::RunEnded(step)));
                    }
                    has_result |=
                        matches!(event, Event::Finished { .. }) && self.manifest.signs_result();
                    self.nodes[node].events.push((self.now, event));
                }
            }
        }
        // The model can be named only after all changes were made.
        if has_result {
            self.name_result(node);
        } else if let Some(certified) = to_name {
            self.name_model(node, certified);
        }
        let deadline = self.nodes[node].protocol.as_ref().and_then(Protocol::deadline);
        if let Some(deadline) = deadline {
            let deadline = deadline.max(self.now + Time(1));
            if self.nodes[node].wake_at.is_none_or(|due| due <= self.now || deadline < due) {
                self.nodes[node].wake_at = Some(deadline);
                self.agenda.push(deadline, Happening::Wake(node));
            }
        }
    }

    /// Takes the steps that a node has begun since its last cut. They are computed only when something depends on them.
    pub(super) fn train_ahead(&mut self, node: usize) {
        let host = &mut self.nodes[node];
        while host.busy_until.max(host.paused_until) < self.now && self.trainer.train_ahead(node) {
            host.busy_until =
                host.busy_until.max(host.paused_until) + Time(STEP_PASSES * host.pass_time.0);
            host.steps_ahead += 1;
        }
    }

    /// Schedules the result of a round of the sparse method.
    fn train(&mut self, node: usize, job: &Job) {
        self.train_ahead(node);
        let (mut trained, host) = (self.trainer.train(node, job), &mut self.nodes[node]);
        if job.resends {
            return self.compute(node, 0, Input::Trained(trained));
        }
        let ahead = std::mem::take(&mut host.steps_ahead);
        let steps = job.steps.saturating_sub(if job.last == LastRecord::Void { 0 } else { ahead });
        if self.manifest.has_overlap() {
            let step_s = STEP_PASSES as f64 * host.pass_time.as_secs_f64();
            let seconds = step_s * (f64::from(ahead) + f64::from(steps));
            trained.own_loop = Some(LoopReport { seconds, ..LoopReport::default() });
        }
        self.compute(node, STEP_PASSES * u64::from(steps), Input::Trained(trained));
    }

    /// Schedules the projected gradients of an assignment.
    fn measured(&mut self, node: usize, assignment: Assignment, grads: Vec<f64>) {
        let passes = passes(&assignment, &self.manifest);
        self.fill_cache(node, &assignment);
        let [forward, _] = assignment.passes(&self.manifest);
        let rows = forward * u64::from(assignment.spsa_rows.unwrap_or(0));
        self.compute_rows(node, passes, rows, Input::Gradients { assignment, grads });
    }

    /// Lets a node compute the rows of an assignment that are not in its cache yet, if it has one.
    fn fill_cache(&mut self, node: usize, assignment: &Assignment) {
        let host = &mut self.nodes[node];
        let Some((cache, rows)) = host.row_cache.as_mut().zip(assignment.spsa_rows) else { return };
        let time = cache.fill((assignment.round, assignment.owner), rows);
        let row_time = cache.row_time;
        host.busy_until = host.busy_until.max(self.now) + time;
        let life = host.life;
        let result = Input::UncachedRow(row_time);
        self.agenda.push(host.busy_until, Happening::Measured { node, life, result });
    }

    /// Schedules a result for the time when the node's CPU has finished it.
    pub(super) fn compute(&mut self, node: usize, passes: u64, result: Input) {
        self.compute_for(node, Time(self.nodes[node].pass_time.0 * passes), result);
    }

    /// Like [`Simulation::compute`], but a node whose rows have a time pays for these `rows`.
    fn compute_rows(&mut self, node: usize, passes: u64, rows: u64, result: Input) {
        match self.nodes[node].row_time {
            Some(row_time) => self.compute_for(node, Time(row_time.0 * rows), result),
            None => self.compute(node, passes, result),
        }
    }

    fn compute_for(&mut self, node: usize, took: Time, result: Input) {
        let host = &mut self.nodes[node];
        host.busy_until = host.busy_until.max(self.now).max(host.loop_until) + took;
        host.worked = host.worked + took;
        let (due, life) = (host.busy_until, host.life);
        self.agenda.push(due, Happening::Measured { node, life, result });
    }

    pub(super) fn send(&mut self, node: usize, to: NodeId, bytes: Vec<u8>) {
        let Some(&to) = self.index.get(&to) else { return };
        let host = &mut self.nodes[node];
        let from = host.keys.id();
        let (Some(saboteur), Some(protocol)) = (&mut host.saboteur, &host.protocol) else {
            return self.transmit(node, to, bytes.len(), Input::Frame { from, bytes });
        };
        let (me, chain) = (protocol.state().roster().origin(&protocol.id()), protocol.digest());
        for bytes in saboteur.frames(me, to, &chain, bytes) {
            self.transmit(node, to, bytes.len(), Input::Frame { from, bytes });
        }
    }

    /// Sends a frame of `len` bytes over a link. It arrives as `input`.
    fn transmit(&mut self, node: usize, to: usize, len: usize, input: Input) {
        let open = self.links.carries(node, to);
        // A frame leaves once the loop has done its work so far.
        let sent = self.now.max(self.nodes[node].loop_until);
        let Some((arrival, twice)) = self.links.send(node, to, len, sent, open) else { return };
        if twice {
            self.agenda.push(arrival, Happening::Deliver { to, input: input.clone() });
        }
        self.agenda.push(arrival, Happening::Deliver { to, input });
    }
}
