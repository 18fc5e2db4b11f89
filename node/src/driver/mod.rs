//! Carries out what the [`Supervisor`] decides, for `local`, `node`, `share`, `join` and `resume`.
//!
//! One loop passes events to the supervisor, and never blocks on anything else. Work that does block
//! is a job of the `Command`, and runs in a thread. The driver itself decides nothing.
//!
//! `scripts` has the processes of the scripts, and `signals` listens for the user. Through its
//! `Remote`, a job tells how far it is, and a node gets its orders. `lines` has the sentences,
//! and `listing` tells other processes what the command waits for.

mod command;
mod lines;
mod listing;
mod remote;
mod scripts;
mod signals;

pub(crate) use command::{Command, Preparation, ScriptCommand, Superseded};
pub use lines::last_line;
pub(crate) use listing::{WaitingCommand, waiting_commands};
pub(crate) use remote::Remote;

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{self, Sender};
use std::time::Instant;

use anyhow::{Context, Result, anyhow};
use parking_lot::Mutex;
use rumormill::base::time::Time;
use rumormill_supervisor::{
    Action, Event, Failure, Found, Job, Restarts, Settings, Supervisor, duration,
};
use tokio::sync::watch;

use crate::console::{exit_code, message};
use crate::daemon::report::wait::ShownWait;
use listing::Listing;
use remote::Orders;
use scripts::Scripts;
use signals::Signals;

/// A job's thread has the stack of a main thread.
const STACK_BYTES: usize = 8 << 20;

/// How a supervised command has ended.
pub(crate) enum End {
    /// The process exits with this code.
    Exit(u8),
    /// The process replaces itself with the same command. See [`Action::StartAgain`].
    Again { crashes: Option<u32>, time_left: Option<Time> },
}

/// What jobs work on. Only one runs at a time.
struct Work {
    command: Box<dyn Command>,
    /// The error of the last job that has failed.
    error: Option<anyhow::Error>,
}

struct Driver {
    work: Arc<Mutex<Work>>,
    scripts: Arc<Scripts>,
    events: Sender<Event>,
    signals: Signals,
    /// The orders for the present job.
    orders: Orders,
    wait: watch::Sender<Option<ShownWait>>,
    listing: Listing,
    /// Whether a node has told how it stands, and has not ended since.
    is_node_running: bool,
    has_crashed_before: bool,
}

/// Runs a command to its end. `home` is the folder of all data directories.
pub(crate) fn run(command: impl Command, settings: Settings, home: Option<PathBuf>) -> Result<End> {
    let began = Instant::now();
    let now = || Time(u64::try_from(began.elapsed().as_nanos()).unwrap_or(u64::MAX));
    let (events, inbox) = mpsc::channel();
    let mut driver = Driver {
        work: Arc::new(Mutex::new(Work { command: Box::new(command), error: None })),
        scripts: Arc::new(Scripts::new(settings.restarts != Restarts::Never)),
        signals: Signals::new(events.clone()),
        events,
        orders: Orders::default(),
        wait: watch::Sender::new(None),
        listing: Listing::new(home),
        is_node_running: false,
        has_crashed_before: matches!(settings.restarts, Restarts::After(1..)),
    };
    if std::process::id() == 1 {
        // The system ends the first process of a container by no signal that it does not listen for.
        driver.signals.listen()?;
    }
    let mut actions = Vec::new();
    let mut supervisor = Supervisor::new(settings, &mut actions);
    let mut answers = VecDeque::new();
    loop {
        for action in actions.drain(..) {
            if let Some(end) = driver.perform(action, now(), &mut answers)? {
                return Ok(end);
            }
        }
        driver.show(ShownWait { wait: supervisor.waiting(), began });
        let event = answers.pop_front().or_else(|| match supervisor.due() {
            Some(due) => inbox.recv_timeout(duration(due.since(now()))).ok(),
            None => inbox.recv().ok(),
        });
        let event = event.unwrap_or(Event::Wake);
        match event {
            Event::Node(_) => driver.is_node_running = true,
            Event::NodeEnded { .. } | Event::Failed(_) => driver.is_node_running = false,
            _ => {}
        }
        supervisor.handle(event, now(), &mut actions);
    }
}

impl Driver {
    /// Carries out an action. The events that follow from it at once are added to `answers`.
    fn perform(
        &mut self,
        action: Action,
        now: Time,
        answers: &mut VecDeque<Event>,
    ) -> Result<Option<End>> {
        match action {
            Action::Run(job) => self.start(job)?,
            Action::StartScripts => {
                let started = self.scripts.start(&self.events, &self.signals);
                if self.has_crashed_before {
                    self.listing.list_restarted(self.scripts.directory().as_deref());
                }
                let started = started.map(|()| Event::ScriptsStarted);
                answers.push_back(self.work.lock().result(started, &self.scripts));
            }
            Action::Forward(signal) => self.scripts.forward(signal),
            Action::EndScript(number, means) => self.scripts.end(number, means),
            Action::Order(order) => self.orders.give(order),
            Action::StopNode(stop) => self.orders.stop(stop),
            Action::Say(line) => {
                if matches!(line, rumormill_supervisor::Line::Restart { .. }) {
                    self.listing.list_restarted(self.scripts.directory().as_deref());
                }
                lines::say(&line, now, &self.scripts);
            }
            Action::StartAgain { crashes, time_left } => {
                return Ok(Some(End::Again { crashes, time_left }));
            }
            Action::Exit(code) => return Ok(Some(End::Exit(code))),
        }
        Ok(None)
    }

    fn show(&mut self, wait: ShownWait) {
        self.wait.send_replace(Some(wait));
        if self.is_node_running {
            self.listing.hide();
        } else {
            self.listing.show(wait, self.scripts.directory().as_deref());
        }
    }

    fn start(&mut self, job: Job) -> Result<()> {
        self.orders = Orders::default();
        let scripts = Arc::clone(&self.scripts);
        let remote = Remote::new(
            self.events.clone(),
            &self.orders,
            self.wait.subscribe(),
            self.signals.clone(),
            Arc::clone(&scripts),
        );
        if job == Job::AwaitChange {
            self.signals.listen()?;
        }
        let (work, events) = (Arc::clone(&self.work), self.events.clone());
        let run = move || {
            let mut locked = work.lock();
            // The supervisor waits for this job's event, so even a panic must give one.
            let done = catch_unwind(AssertUnwindSafe(|| locked.run(job, &scripts, &remote)));
            let done =
                done.unwrap_or_else(|_| Err(anyhow!("rumormill has a bug; see the lines above")));
            let event = locked.result(done, &scripts);
            // If this is the last event, the driver must be the last owner. Files are removed then.
            drop(locked);
            drop((work, scripts, remote));
            let _ = events.send(event);
        };
        let thread = std::thread::Builder::new().name("job".into()).stack_size(STACK_BYTES);
        thread.spawn(run).map(drop).context("cannot start a thread")
    }
}

/// The exit code of a run that could not hold a script's weights.
const TRAINING_FAILED: u8 = 6;

impl Drop for Driver {
    fn drop(&mut self) {
        // A job that was left behind may still hold the scripts.
        self.scripts.remove_folder();
    }
}

impl Work {
    fn run(&mut self, job: Job, scripts: &Scripts, remote: &Remote) -> Result<Event> {
        let command = &mut *self.command;
        Ok(match job {
            Job::Prepare => match command.prepare(remote)? {
                Preparation::Done(code) => Event::NothingToTrain(code),
                Preparation::Node => Event::Prepared(rumormill_supervisor::Scripts::None),
                Preparation::Scripts(words) => Event::Prepared(scripts.plan(*words)?),
            },
            Job::OpenTraining => match scripts.open_training()? {
                true => Event::TrainingBegan,
                false => Event::NoTraining { stuck: scripts.stuck() },
            },
            Job::FindRun { founders_wait } => {
                Event::Found(command.find_run(&scripts.sessions(), founders_wait, remote)?)
            }
            Job::TrainAlone(waited) => {
                let waited = crate::console::span(waited.as_secs_f64());
                let reason = anyhow!("the creator's script has not begun it within {waited}");
                scripts.sessions().iter().try_for_each(|session| session.leave_alone(&reason))?;
                Event::Found(Found::Alone)
            }
            Job::RunNode => {
                let mut code = command.run_node(&scripts.sessions(), remote)?;
                if code == 0 && scripts.outgrown().is_some() {
                    code = TRAINING_FAILED;
                }
                Event::NodeEnded { code, stuck: scripts.stuck() }
            }
            Job::Report(outcome) => Event::Reported(command.report(outcome, self.error.as_ref())?),
            Job::AwaitChange => {
                command.await_change()?;
                Event::ProjectChanged
            }
        })
    }

    /// The event with which a job ends.
    fn result(&mut self, done: Result<Event>, scripts: &Scripts) -> Event {
        done.unwrap_or_else(|error| {
            let failure = Failure {
                message: message(&error),
                code: exit_code(&error),
                is_superseded: error.is::<Superseded>(),
                stuck: scripts.stuck(),
            };
            self.error = Some(error);
            Event::Failed(failure)
        })
    }
}
