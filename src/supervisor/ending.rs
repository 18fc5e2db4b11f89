//! Every way in which a command ends: by itself, or by an error, a signal, a crash or `--timeout`.
//!
//! An error is printed at once, before anything is waited for. A script that waits for a node is
//! ended. Any other script may finish its own work, such as saving its model.

use rumormill_base::time::Time;

use crate::action::{Action, Job, Line, Means, Outcome, Stop};
use crate::event::{Aftermath, Failure, Signal};
use crate::machine::{Restarts, Search, State, Supervisor};
use crate::wait::Awaited;

/// The exit codes that the supervisor chooses itself. `node/docs/reference/commands.md` has all.
const FAILED: u8 = 1;
const NO_AGREEMENT: u8 = 3;
const UNREACHABLE: u8 = 4;
const TRAINING_FAILED: u8 = 6;
const STOPPED_AT_ONCE: u8 = 130;

/// A member gives up after this number of crashes in a row.
const CRASHES_MAX: u32 = 5;

/// A script that has lasted this long has not crashed in a row.
const STEADY: Time = Time::from_millis(300_000);

/// A script that the command has started.
#[derive(Clone, Copy, Debug, Default)]
struct Child {
    code: Option<u8>,
    /// Whether the command ends it. Then its exit code says nothing about the script.
    is_ended: bool,
}

/// What decides how a command ends.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    children: Vec<Child>,
    node_code: u8,
    /// The exit code of an error that was printed. It counts before all others.
    error_code: Option<u8>,
    pub(crate) has_node_started: bool,
    pub(crate) is_time_up: bool,
    was_signalled: bool,
    is_superseded: bool,
    /// Whether a job was left behind. It may block for good, so no other one can follow.
    is_job_abandoned: bool,
}

impl Tally {
    pub(crate) fn expect_scripts(&mut self, count: usize) {
        self.children = vec![Child::default(); count];
    }

    /// No later training undoes a disagreement. But a trial of a search may well diverge.
    pub(crate) fn note_node(&mut self, code: u8) {
        // A node can end before its first report.
        self.has_node_started = true;
        if self.node_code != NO_AGREEMENT {
            self.node_code = code;
        }
    }

    /// The numbers of the scripts that still run.
    fn alive(&self) -> Vec<usize> {
        (0..self.children.len()).filter(|number| self.children[*number].code.is_none()).collect()
    }

    /// The numbers of the scripts that are being ended.
    fn ending(&self) -> Vec<usize> {
        self.alive().into_iter().filter(|number| self.children[*number].is_ended).collect()
    }

    fn outcome(&self) -> Outcome {
        let own_codes = self.children.iter().filter(|child| !child.is_ended);
        let script_code = own_codes.filter_map(|child| child.code).find(|code| *code != 0);
        Outcome {
            code: self.error_code.or(script_code).unwrap_or(self.node_code),
            has_script_failed: self.error_code.is_none() && script_code.is_some(),
            was_signalled: self.was_signalled,
        }
    }
}

impl Supervisor {
    pub(crate) fn exit(&mut self, code: u8, actions: &mut Vec<Action>) {
        self.state = State::Exited;
        actions.push(Action::Exit(code));
    }

    /// While scripts run, they decide what a signal means.
    pub(crate) fn on_signal(&mut self, signal: Signal, now: Time, actions: &mut Vec<Action>) {
        self.tally.was_signalled = true;
        if !self.tally.alive().is_empty() {
            return actions.push(Action::Forward(signal));
        }
        match &mut self.state {
            State::Running(running) if running.stopped_at.is_none() => {
                running.stopped_at = Some(now);
                actions.extend([Action::Say(Line::Stopping), Action::StopNode(Stop::Signal)]);
            }
            // Closing a terminal often sends its signal twice.
            State::Running(_) if signal == Signal::Hangup => {}
            State::Running(_) => self.exit(STOPPED_AT_ONCE, actions),
            State::Backoff(_) => self.exit(0, actions),
            State::AwaitingChange => self.exit(self.tally.outcome().code, actions),
            _ => self.exit(128 + signal as u8, actions),
        }
    }

    pub(crate) fn on_exit(
        &mut self,
        number: usize,
        code: u8,
        now: Time,
        actions: &mut Vec<Action>,
    ) {
        if let Some(child) = self.tally.children.get_mut(number) {
            child.code.get_or_insert(code);
        }
        let have_all_exited = self.tally.alive().is_empty();
        match &mut self.state {
            State::Terminating(_) if self.tally.ending().is_empty() => self.drain(now, actions),
            State::Draining if have_all_exited => self.report(now, actions),
            State::Finding(_) if have_all_exited && self.tally.was_signalled => {
                self.tally.is_job_abandoned = true;
                self.report(now, actions);
            }
            State::Finding(search) if have_all_exited => *search = Search::Overdue,
            // A node or a job notices by itself that its script's socket is closed.
            _ => {}
        }
    }

    pub(crate) fn on_failure(&mut self, failure: Failure, now: Time, actions: &mut Vec<Action>) {
        if self.tally.is_job_abandoned {
            return;
        }
        self.tally.is_superseded = failure.is_superseded && self.settings.follows;
        if !self.tally.is_superseded {
            actions.push(Action::Say(Line::Error(failure.message)));
        }
        self.tally.error_code = Some(failure.code);
        match self.state {
            State::Reporting | State::AwaitingChange => self.exit(failure.code, actions),
            State::Launching => {
                self.tally.children.clear();
                self.report(now, actions);
            }
            _ => self.end_scripts(&failure.stuck, now, actions),
        }
    }

    /// `--timeout` has passed. A node may still write its model, but no script goes on.
    pub(crate) fn on_time_up(&mut self, now: Time, actions: &mut Vec<Action>) {
        self.tally.is_time_up = true;
        let awaited = self.own_wait().on;
        match &mut self.state {
            State::Running(running) if running.stopped_at.is_some() => {}
            State::Running(running) => {
                running.stopped_at = Some(now);
                actions.push(Action::StopNode(Stop::TimeUp));
            }
            State::Reporting | State::Backoff(_) | State::AwaitingChange => {
                self.exit(self.tally.outcome().code, actions);
            }
            State::Terminating(_) | State::Draining => {
                self.tell_time_up(Awaited::Script, actions);
                self.end_scripts(&[], now, actions);
            }
            _ => {
                self.tally.is_job_abandoned = true;
                self.tell_time_up(awaited, actions);
                self.end_scripts(&[], now, actions);
            }
        }
    }

    fn tell_time_up(&mut self, awaited: Awaited, actions: &mut Vec<Action>) {
        actions.push(Action::Say(Line::TimeUp(awaited)));
        let is_peer = matches!(awaited, Awaited::Inviter | Awaited::Founders | Awaited::Creator);
        self.tally.error_code.get_or_insert(if is_peer { UNREACHABLE } else { NO_AGREEMENT });
    }

    /// The node has ended, and no other one follows.
    pub(crate) fn after_last_node(
        &mut self,
        stuck: &[usize],
        now: Time,
        actions: &mut Vec<Action>,
    ) {
        // A node that has failed to reach its end has said so itself.
        if self.tally.is_time_up && self.tally.node_code == 0 && !self.tally.alive().is_empty() {
            self.tell_time_up(Awaited::Script, actions);
        }
        self.end_scripts(stuck, now, actions);
    }

    /// Ends the scripts that are `stuck`, and after `--timeout` all of them.
    pub(crate) fn end_scripts(&mut self, stuck: &[usize], now: Time, actions: &mut Vec<Action>) {
        for number in self.tally.alive() {
            self.tally.children[number].is_ended |=
                self.tally.is_time_up || stuck.contains(&number);
        }
        self.terminate(Means::Terminate, now, actions);
    }

    fn terminate(&mut self, means: Means, now: Time, actions: &mut Vec<Action>) {
        let ending = self.tally.ending();
        if ending.is_empty() {
            return self.drain(now, actions);
        }
        actions.extend(ending.into_iter().map(|number| Action::EndScript(number, means)));
        self.enter(State::Terminating(means), now);
    }

    /// Waits for the scripts that are left. Their sockets are closed, so none can wait for a node.
    fn drain(&mut self, now: Time, actions: &mut Vec<Action>) {
        let alive = self.tally.alive();
        if alive.is_empty() {
            return self.report(now, actions);
        }
        actions.extend(alive.into_iter().map(|number| Action::EndScript(number, Means::HangUp)));
        self.enter(State::Draining, now);
    }

    /// The limit of a wait has passed, and no training follows.
    pub(crate) fn on_last_deadline(&mut self, now: Time, actions: &mut Vec<Action>) {
        match self.state {
            State::Terminating(Means::Terminate) => self.terminate(Means::HangUp, now, actions),
            State::Terminating(Means::HangUp) => self.terminate(Means::Kill, now, actions),
            State::Terminating(Means::Kill) => {
                // The system holds these, as when a device's driver hangs.
                for number in self.tally.ending() {
                    self.tally.children[number].code = Some(FAILED);
                }
                self.drain(now, actions);
            }
            State::Backoff(crashes) => self.start_again(Some(crashes), now, actions),
            _ => {
                actions.push(Action::Say(Line::Overdue(self.own_wait().on)));
                self.tally.error_code = Some(FAILED);
                self.tally.is_job_abandoned = true;
                self.end_scripts(&self.tally.alive(), now, actions);
            }
        }
    }

    /// All scripts have ended.
    fn report(&mut self, now: Time, actions: &mut Vec<Action>) {
        let tally = &self.tally;
        let outcome = tally.outcome();
        let have_ended_well = tally.error_code.is_none()
            && !tally.is_job_abandoned
            && tally.children.iter().all(|child| !child.is_ended);
        if have_ended_well && !tally.children.is_empty() {
            actions.push(Action::Say(Line::Farewell));
        }
        if tally.is_job_abandoned || tally.is_time_up {
            self.exit(outcome.code, actions);
        } else if tally.is_superseded && !tally.was_signalled {
            self.follow(now, actions);
        } else {
            self.start(State::Reporting, Job::Report(outcome), now, actions);
        }
    }

    pub(crate) fn on_reported(
        &mut self,
        aftermath: Aftermath,
        now: Time,
        actions: &mut Vec<Action>,
    ) {
        let Outcome { code, has_script_failed, was_signalled } = self.tally.outcome();
        let crashes_before = match self.settings.restarts {
            Restarts::Never if aftermath.awaits_change && !was_signalled => {
                return self.start(State::AwaitingChange, Job::AwaitChange, now, actions);
            }
            _ if !has_script_failed || was_signalled => return self.exit(code, actions),
            Restarts::Never => return self.exit(code, actions),
            Restarts::OnceStarted if !self.tally.has_node_started => {
                return self.exit(code, actions);
            }
            Restarts::After(crashes) if now < STEADY => crashes,
            Restarts::OnceStarted | Restarts::After(_) => 0,
        };
        let crashes = crashes_before.saturating_add(1);
        if aftermath.has_run_ended || crashes >= CRASHES_MAX {
            let crashes = (!aftermath.has_run_ended).then_some(crashes);
            actions.push(Action::Say(Line::GivenUp { code, crashes }));
            return self.exit(TRAINING_FAILED, actions);
        }
        actions.push(Action::Say(Line::Restart { code, pause: self.pause(crashes) }));
        self.enter(State::Backoff(crashes), now);
    }

    /// The pause after this number of crashes in a row.
    pub(crate) fn pause(&self, crashes: u32) -> Time {
        Time(self.settings.deadlines.restart.0.saturating_mul(1 << (crashes - 1)))
    }

    /// Starts again, to join the creator's new run.
    pub(crate) fn follow(&mut self, now: Time, actions: &mut Vec<Action>) {
        actions.push(Action::Say(Line::Following));
        self.start_again(None, now, actions);
    }

    fn start_again(&mut self, crashes: Option<u32>, now: Time, actions: &mut Vec<Action>) {
        self.state = State::Exited;
        let time_left = self.settings.timeout.map(|timeout| timeout.since(now));
        actions.push(Action::StartAgain { crashes, time_left });
    }
}
