//! The loop of a node.

use std::time::{Duration, Instant};

use rumormill::base::time::Time;
use rumormill::protocol::Input;
use rumormill_supervisor::Standing;
use tracing::warn;

use crate::daemon::error::DaemonError;
use crate::daemon::peers::private_runs::unix_s;
use crate::daemon::report::members;
use crate::daemon::setup::{Ending, NodeEnd};
use crate::daemon::state::{Daemon, Life};
use crate::daemon::sync::Named;
use crate::storage::restored::Note;

/// Number of network events that are handled before the loop looks at its other sources again.
const EVENTS_PER_TURN: usize = 32;

/// The loop turns at least this often, for progress and time-outs.
const SLEEP_MAX: Duration = Duration::from_millis(500);

/// While the trainer is behind, the loop looks this often whether it has caught up.
const BEHIND_SLEEP_MAX: Duration = Duration::from_millis(10);

impl Daemon {
    /// Runs the node to its end.
    ///
    /// # Errors
    /// The log cannot be written. Then the node stops, because it could forget what it signs.
    pub async fn run(mut self) -> Result<NodeEnd, DaemonError> {
        match self.run_loop().await {
            Ok(ending) => self.finish(ending).await,
            Err(error) => {
                // Dropping the node waits for its trainer, which must not hold up the runtime.
                let _ = tokio::task::spawn_blocking(move || drop(self)).await;
                Err(error)
            }
        }
    }

    async fn run_loop(&mut self) -> Result<Ending, DaemonError> {
        self.life.started = Instant::now();
        let was_finished = self.protocol.is_finished();
        if was_finished {
            warn!(
                "this run has ended before, so nothing is trained, unless this node meets a run that goes on from it; `node --stay` waits for one, and serves the model to members that lack it. Its creator can go on from its model with --train-on, or name a new file for a new run, as in `share --run new.toml`"
            );
        }
        self.reports.publish_need(&self.protocol);
        self.begin_script()?;
        if self.life.abstains {
            self.feed(Input::Follow(true))?;
        }
        self.throttle()?;
        self.revoke().unwrap_or_else(|error| warn!("{error:#}"));
        self.feed(Input::Wake)?;
        // A finished node must not exit before it has dialed the members that it knows.
        self.peers.seek_again(&self.protocol, &mut self.network);
        let ending = loop {
            if self.may_exit(was_finished) {
                break Ending::Certified;
            }
            if self.life.timeout.is_some_and(|timeout| self.life.started.elapsed() > timeout) {
                break match self.protocol.is_finished() {
                    true => Ending::Certified,
                    false => Ending::TimedOut,
                };
            }
            if self.has_stalled() {
                break Ending::TimedOut;
            }
            if self.compute.trainer.has_failed()
                || self.refusal().is_some()
                || self.is_script_passed()
            {
                break Ending::Stopped;
            }
            if self.sync.next.is_some() || self.peers.is_superseded {
                break Ending::Followed;
            }
            if self.has_left() {
                break Ending::Stopped;
            }
            self.do_chores()?;
            let reads_network = self.reads_network();
            let sleep = self.sleep_until_due();
            tokio::select! {
                event = self.network.next_event(), if reads_network => {
                    self.faults.read_at = Instant::now();
                    self.on_network(event)?;
                    self.drain_network().await?;
                }
                Some(command) = self.commands.recv() => self.on_command(command),
                measured = self.compute.measured.recv() => match measured {
                    Some(_) if self.compute.trainer.has_void_results() => {}
                    Some(measured) => self.on_measured(measured)?,
                    None => return Err(DaemonError::Compute(self.compute.trainer.failure())),
                },
                Some(gram) = self.compute.grams.next() => self.feed(Input::Compared(gram))?,
                Some((job, value)) = self.compute.calls.next() => self.on_called(&job, value)?,
                event = self.compute.said.next() => self.on_script(event)?,
                done = self.disk.next() => self.on_disk(done)?,
                Some(named) = self.sync.digests.recv() => self.on_named(named)?,
                () = tokio::time::sleep(sleep) => self.feed(Input::Wake)?,
                _ = self.life.stop.recv() => {
                    break match self.protocol.is_finished() {
                        true => Ending::Certified,
                        false => Ending::Stopped,
                    };
                }
            }
        };
        // The peers must still get the last messages.
        while !self.outbox.is_empty() {
            let done = self.disk.next().await;
            self.on_disk(done)?;
        }
        Ok(ending)
    }

    fn on_named(&mut self, named: Named) -> Result<(), DaemonError> {
        match named {
            Named::Checkpoint { certified, chain, digest } => {
                self.protocol.tell_model(certified, chain, digest);
                self.feed(Input::Wake)
            }
            Named::Result(digest) => self.feed(Input::Result(digest)),
        }
    }

    pub(super) fn has_stalled(&mut self) -> bool {
        let Life { standstill, started, .. } = &mut self.life;
        standstill
            .as_mut()
            .is_some_and(|watch| watch.has_stalled(&self.protocol, started.elapsed()))
    }

    /// Lets each part do what is due.
    fn do_chores(&mut self) -> Result<(), DaemonError> {
        while let Some(event) = self.links.take_due(Instant::now()) {
            self.on_arrival(event)?;
        }
        self.keep_to_graph()?;
        self.faults.works().map_err(DaemonError::Attack)?;
        self.protocol.set_time_of_day(unix_s(), self.now());
        self.stated.follow(&self.protocol, &mut self.disk);
        self.peers.are_needless = self.compute.has_script_ended_training();
        self.at_end.follow(&self.protocol, &self.peers.links, &mut self.network);
        self.sync.name_result_if_due(&self.protocol, &self.compute.trainer);
        if self.reports.is_due() {
            self.reports.standing = Some(self.standing());
            self.reports.publish(&self.protocol, &self.network, &mut self.disk);
        }
        self.reports.tell_members(&self.protocol, &self.names);
        let has_finished = self.compute.report_if_finished(&self.protocol, &self.names);
        if let Some(backup) = &mut self.compute.backup {
            backup.make_if_due(&self.protocol, &self.compute.trainer);
        }
        if let Some(history) = &mut self.reports.history {
            let age = self.life.started.elapsed();
            history.follow(&self.protocol, &mut self.disk, &self.compute.trainer, age);
        }
        let pause = self.throttle.checkpoint_pause(4 * self.sync.layout.dim());
        if self.sync.checkpoint_if_due(&self.protocol, &self.compute.trainer, pause) || has_finished
        {
            self.save_members();
        }
        self.sync.name_model_if_due(&self.protocol, &mut self.disk);
        self.reports.lag.follow(&self.protocol);
        self.sync.compact_if_due(&self.protocol, &mut self.disk);
        self.link_admitted()?;
        self.peers.revocations.spread(&self.protocol, &self.peers.links, &mut self.network);
        self.peers.expel(&self.protocol);
        self.peers.close_refused(&mut self.network);
        self.note_instance();
        while let Some((peer, bytes, token)) = self.peers.next_postponed() {
            self.serve(peer, &bytes, token);
        }
        self.peers.save_peers_if_due(&mut self.disk);
        self.peers.seek_again(&self.protocol, &mut self.network);
        self.presence.note_absences(&self.protocol, &self.names);
        self.names.spread(&self.protocol, &self.peers.links, &mut self.network, &mut self.disk);
        if let Some(own) = self.compute.script.as_ref().and_then(|script| script.columns()) {
            let links = &self.peers.links;
            self.features.exchange(&own, &self.protocol, links, &self.names, &mut self.network);
        }
        self.throttle()
    }

    /// How this node stands, for its supervisor. The script's phase is added there.
    fn standing(&mut self) -> Standing {
        let time_left = self.sync.serving.time_left(&self.protocol, Instant::now());
        let serving = if self.life.stay { None } else { time_left };
        let has_neighbor = !self.peers.links.is_empty();
        let is_started = self.protocol.is_started();
        let fetch = self.sync.fetch.as_ref();
        // Other guests cannot start a run that its creator has left.
        let has_creator = match self.peers.door.inviter {
            Some(inviter) => self.peers.links.contains_key(&inviter),
            None => has_neighbor,
        };
        let standstill = self.life.standstill.as_ref().filter(|_| !self.protocol.is_finished());
        let time_left = standstill.and_then(|watch| watch.time_left(self.life.started.elapsed()));
        Standing {
            stall_limit: time_left.map(|left| Time::from_secs_f64(left.as_secs_f64())),
            serving_limit: serving.map(|left| Time::from_secs_f64(left.as_secs_f64())),
            awaits_founders: !is_started && (has_creator || !self.life.is_guest),
            has_voters: is_started && self.inspect().has_voters()
                || fetch.is_some() && has_neighbor,
            has_neighbor,
            certified: self.protocol.certified(),
            fetched: fetch.map_or(0, |fetch| fetch.arrived()),
            is_leaving: self.life.leaving.is_some(),
            owes_model: self.owes_the_model(),
            is_staying: self.life.stay
                && (self.protocol.is_finished() || self.protocol.state().stage().is_paused()),
            ..Standing::default()
        }
    }

    /// Keeps the table of members for `peers` and `export`, which may be asked when the node has ended.
    pub(super) fn save_members(&mut self) {
        let Some(kept) = self.sync.checkpoints.as_ref().filter(|_| self.protocol.certified() > 0)
        else {
            return;
        };
        let table = serde_json::to_string(&self.inspect().status_report().members);
        self.disk.save(kept.directory.join(members::FILE_NAME), table.unwrap_or_default());
    }

    pub(super) fn throttle(&mut self) -> Result<(), DaemonError> {
        let inputs = self.throttle.keep_limits(
            &self.protocol,
            &mut self.network,
            &mut self.disk,
            self.life.started.elapsed(),
        );
        inputs.into_iter().try_for_each(|input| self.feed(input))
    }

    /// Handles the network events that are ready, without waiting. So a burst of them costs one turn of the loop.
    async fn drain_network(&mut self) -> Result<(), DaemonError> {
        for _ in 0..EVENTS_PER_TURN {
            if !self.reads_network() {
                break;
            }
            let ready = tokio::select! {
                biased;
                event = self.network.next_event() => Some(event),
                () = std::future::ready(()) => None,
            };
            match ready {
                Some(event) => self.on_network(event)?,
                None => break,
            }
        }
        Ok(())
    }

    /// A node whose trainer is far behind lets its peers wait. Otherwise it would block a thread of
    /// the runtime, which may be that of a library's caller.
    fn reads_network(&self) -> bool {
        self.faults.reads() && !self.compute.trainer.is_behind()
    }

    fn note_instance(&mut self) {
        let is_sure = !self.protocol.neighbors().is_recalling();
        if let Some(Note { path, text, .. }) =
            self.life.instance.take_if(|note| is_sure || !note.is_copy)
        {
            self.disk.save(path, text);
        }
    }

    fn sleep_until_due(&self) -> Duration {
        let now = self.now();
        let due = self.protocol.deadline().map_or(Time(u64::MAX), |due| due.since(now));
        let arrival = self.links.due().map_or(Duration::MAX, |due| due - Instant::now());
        let longest = if self.compute.trainer.is_behind() { BEHIND_SLEEP_MAX } else { SLEEP_MAX };
        Duration::from_nanos(due.0).min(arrival).min(longest)
    }
}
