//! The states of a command, and its way from training to training.

use rumormill_base::time::Time;

use crate::action::{Action, Job, Line, Means};
use crate::deadlines::Deadlines;
use crate::ending::Tally;
use crate::event::{Event, Found, Scripts, Step};
use crate::running::Running;
use crate::wait::{Awaited, Limit, Then, Wait};

/// What the user has asked of a command.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// The limit of the whole command.
    pub timeout: Option<Time>,
    /// Whether a crashed script starts again.
    pub restarts: Restarts,
    /// Whether the command starts again to join a new run that goes on from its own.
    pub follows: bool,
    /// The limits of its waits.
    pub deadlines: Deadlines,
}

/// Whether a crashed script starts again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restarts {
    /// It does not: the command runs in the foreground.
    Never,
    /// It does if its node has started. Until then, the user watches.
    OnceStarted,
    /// It does, and has crashed this number of times in a row.
    After(u32),
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum State {
    Preparing(Step),
    /// The scripts' processes are being started.
    Launching,
    /// The scripts have not taken a step yet.
    Starting,
    /// The scripts wait for the run of their training.
    Finding(Search),
    Running(Running),
    /// The scripts need no node, until they begin another training.
    Between,
    /// Scripts wait for a node that will not come, so they are ended.
    Terminating(Means),
    /// No node will run any more, and the other scripts finish their own work.
    Draining,
    Reporting,
    /// The script has crashed this number of times in a row, and starts again after a pause.
    Backoff(u32),
    AwaitingChange,
    Exited,
}

/// How far the search for a training's run is.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Search {
    /// The run is being made or fetched.
    Begun,
    /// The creator is asked until its script begins the same training.
    Repeated,
    /// The creator is not asked again.
    Overdue,
}

/// The life of one command.
#[derive(Debug)]
pub struct Supervisor {
    pub(crate) settings: Settings,
    pub(crate) state: State,
    /// When the state was entered.
    since: Time,
    /// What decides the exit code.
    pub(crate) tally: Tally,
    has_scripts: bool,
    /// When the present training has begun, and how long the one before has lasted.
    training_since: Option<Time>,
    last_training: Time,
    /// The present wait, and when the user is told of it.
    noticed: (Awaited, Option<Time>),
}

impl Supervisor {
    /// A command at time zero. The driver must carry out `actions`.
    pub fn new(settings: Settings, actions: &mut Vec<Action>) -> Supervisor {
        actions.push(Action::Run(Job::Prepare));
        Supervisor {
            settings,
            state: State::Preparing(Step::Reading),
            since: Time::ZERO,
            tally: Tally::default(),
            has_scripts: false,
            training_since: None,
            last_training: Time::ZERO,
            noticed: (Awaited::OwnWork, None),
        }
    }

    /// Takes an event. `now` counts from the command's start.
    pub fn handle(&mut self, event: Event, now: Time, actions: &mut Vec<Action>) {
        if matches!(self.state, State::Exited) {
            return;
        }
        self.on_event(event, now, actions);
        let is_over = |deadline: Option<Time>| deadline.is_some_and(|deadline| deadline <= now);
        if is_over(self.timeout()) {
            self.on_time_up(now, actions);
        } else if is_over(self.own_wait().deadline()) {
            self.on_deadline(now, actions);
        }
        self.tell_wait(now, actions);
    }

    /// What the command waits for now.
    pub fn waiting(&self) -> Wait {
        let wait = self.own_wait();
        match self.timeout() {
            Some(timeout) if wait.deadline().is_none_or(|deadline| timeout < deadline) => {
                Wait::until(wait.on, timeout, Then::End)
            }
            _ => wait,
        }
    }

    /// When the driver must send [`Event::Wake`], unless another event comes first.
    pub fn due(&self) -> Option<Time> {
        self.waiting().deadline().into_iter().chain(self.noticed.1).min()
    }

    /// `--timeout`, as long as it is still to be obeyed.
    fn timeout(&self) -> Option<Time> {
        let is_obeyed = self.tally.is_time_up || matches!(self.state, State::Exited);
        if is_obeyed { None } else { self.settings.timeout }
    }

    /// The wait of the present state, without `--timeout`.
    pub(crate) fn own_wait(&self) -> Wait {
        let deadlines = &self.settings.deadlines;
        let after = |on, limit, then| Wait::until(on, self.since + limit, then);
        let for_inviter =
            |then| Wait { on: Awaited::Inviter, until: Limit::Silence(deadlines.inviter), then };
        match self.state {
            State::Preparing(Step::Reading) | State::Launching | State::Exited => {
                Wait::endless(Awaited::OwnWork)
            }
            State::Preparing(Step::Fetching) => for_inviter(Then::End),
            State::Preparing(Step::Founding) => Wait {
                on: Awaited::Founders,
                until: Limit::Silence(deadlines.making),
                then: Then::End,
            },
            State::Preparing(Step::Upgrading) => Wait::endless(Awaited::Voters),
            State::Preparing(Step::Asking) | State::Reporting => Wait::endless(Awaited::User),
            State::Preparing(Step::Installing) => {
                after(Awaited::Packages, deadlines.packages, Then::End)
            }
            State::Starting => Wait::endless(Awaited::FirstStep),
            State::Finding(Search::Begun | Search::Overdue) => for_inviter(Then::TrainAlone),
            State::Finding(Search::Repeated) => after(
                Awaited::Creator,
                deadlines.creator_after(self.last_training),
                Then::TrainAlone,
            ),
            State::Running(running) => running.waiting(deadlines),
            State::Between | State::Draining => Wait::endless(Awaited::Script),
            State::Terminating(Means::Terminate) => {
                after(Awaited::ScriptExit, deadlines.terminated, Then::Force)
            }
            State::Terminating(Means::HangUp) => {
                after(Awaited::ScriptExit, deadlines.hung_up, Then::Force)
            }
            State::Terminating(Means::Kill) => {
                after(Awaited::ScriptExit, deadlines.killed, Then::End)
            }
            State::Backoff(crashes) => {
                after(Awaited::Restart, self.pause(crashes), Then::StartAgain)
            }
            State::AwaitingChange => Wait::endless(Awaited::NewProject),
        }
    }

    pub(crate) fn enter(&mut self, state: State, now: Time) {
        self.state = state;
        self.since = now;
    }

    /// Enters a state, and starts its job.
    pub(crate) fn start(&mut self, state: State, job: Job, now: Time, actions: &mut Vec<Action>) {
        self.enter(state, now);
        actions.push(Action::Run(job));
    }

    fn on_event(&mut self, event: Event, now: Time, actions: &mut Vec<Action>) {
        match (&mut self.state, event) {
            (_, Event::Signal(signal)) => self.on_signal(signal, now, actions),
            (_, Event::ScriptExited { number, code }) => self.on_exit(number, code, now, actions),
            (_, Event::Failed(failure)) => self.on_failure(failure, now, actions),

            (State::Preparing(_), Event::Reached(step)) => self.enter(State::Preparing(step), now),
            (State::Preparing(_), Event::NothingToTrain(code)) => self.exit(code, actions),
            (State::Preparing(_), Event::Prepared(scripts)) => {
                self.on_prepared(scripts, now, actions)
            }
            (State::Launching, Event::ScriptsStarted) => {
                self.start(State::Starting, Job::OpenTraining, now, actions);
            }
            (State::Starting | State::Between, Event::TrainingBegan) => {
                let before = self.training_since.replace(now);
                self.last_training = before.map_or(Time::ZERO, |before| now.since(before));
                self.start(State::Finding(Search::Begun), self.find_run(), now, actions);
            }
            (State::Starting | State::Between, Event::NoTraining { stuck }) => {
                self.end_scripts(&stuck, now, actions);
            }
            (State::Finding(search), Event::Found(found)) => {
                let search = *search;
                self.on_found(search, found, now, actions);
            }
            (State::Running(running), Event::Node(standing)) => {
                running.note(standing, now);
                self.tally.has_node_started = true;
            }
            (State::Running(running), Event::NodeEnded { code, stuck }) => {
                let was_stopped = running.stopped_at.is_some();
                self.tally.note_node(code);
                if self.has_scripts && stuck.is_empty() && !was_stopped {
                    self.start(State::Between, Job::OpenTraining, now, actions);
                } else {
                    self.after_last_node(&stuck, now, actions);
                }
            }
            (State::Reporting, Event::Reported(aftermath)) => {
                self.on_reported(aftermath, now, actions)
            }
            (State::AwaitingChange, Event::ProjectChanged) => self.follow(now, actions),
            // This is time passing, or the result of a job that the command has left behind.
            _ => {}
        }
    }

    fn on_prepared(&mut self, scripts: Scripts, now: Time, actions: &mut Vec<Action>) {
        self.has_scripts = scripts != Scripts::None;
        match scripts {
            Scripts::None => {
                self.start(State::Running(Running::default()), Job::RunNode, now, actions)
            }
            Scripts::Parent => self.start(State::Starting, Job::OpenTraining, now, actions),
            Scripts::Children(count) => {
                self.tally.expect_scripts(count);
                self.enter(State::Launching, now);
                actions.push(Action::StartScripts);
            }
        }
    }

    fn find_run(&self) -> Job {
        Job::FindRun { founders_wait: self.settings.deadlines.founders_after(self.last_training) }
    }

    fn on_found(&mut self, search: Search, found: Found, now: Time, actions: &mut Vec<Action>) {
        match found {
            Found::Run => {
                self.start(State::Running(Running::default()), Job::RunNode, now, actions)
            }
            Found::Alone => self.start(State::Between, Job::OpenTraining, now, actions),
            Found::NotYet if search == Search::Overdue => {
                actions.push(Action::Run(Job::TrainAlone(now.since(self.since))));
            }
            Found::NotYet => {
                self.state = State::Finding(Search::Repeated);
                actions.push(Action::Run(self.find_run()));
            }
        }
    }

    /// The limit of the state's own wait has passed.
    fn on_deadline(&mut self, now: Time, actions: &mut Vec<Action>) {
        match &mut self.state {
            State::Finding(search) => *search = Search::Overdue,
            State::Running(running) if running.stopped_at.is_none() => {
                actions.push(Action::Order(running.give_up(now)));
            }
            _ => self.on_last_deadline(now, actions),
        }
    }

    /// Names a wait once, if it lasts long enough to be noticed.
    fn tell_wait(&mut self, now: Time, actions: &mut Vec<Action>) {
        let wait = self.waiting();
        if wait.on != self.noticed.0 {
            self.noticed = (wait.on, wait.on.told_after().map(|time| now + time));
        }
        if self.noticed.1.take_if(|due| *due <= now).is_some() {
            actions.push(Action::Say(Line::Waiting(wait)));
        }
    }
}
