//! A model of what surrounds a supervisor: scripts, a node, its peers, and the jobs of a command.
//!
//! Scripts do a finite amount of their own work, and otherwise block as the Python package does.
//! Peers and tools may stay silent for ever. So whatever still waits in the end waits in vain.

use std::collections::BTreeMap;

use rumormill_base::sample::KeyedRng;
use rumormill_base::time::Time;

use crate::{
    Action, Aftermath, Event, Failure, Found, Job, Means, ScriptOrder, ScriptPhase, Scripts,
    Signal, Standing, Step,
};

/// What can go wrong at any moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Trouble {
    Signal,
    /// The job that runs fails.
    Error,
    KilledScript,
    /// The machine starts again, and nobody else is online.
    Reboot,
    VanishedPeer,
    /// The peers stay connected, and decide nothing.
    MutePeer,
}

/// What a script does.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Doing {
    /// Its own work before a training, until this time.
    Loading(Time),
    /// It has described its model, and waits for its first order.
    AwaitsRun,
    /// It takes steps until this time.
    Steps(Time),
    Blocked(ScriptPhase),
    /// Its own work after its last training, until this time.
    Saving(Time),
    Exited,
}

#[derive(Debug)]
struct Script {
    doing: Doing,
    trainings_left: u32,
    /// The waits that this training has still before it, the last one first.
    waits: Vec<ScriptPhase>,
    /// Whether its present training is the node's.
    is_member: bool,
    is_hung_up: bool,
    catches_signals: bool,
    /// Whether it is stuck in a library, so that only SIGKILL ends it, or nothing does.
    ignores: Option<Means>,
}

/// The surroundings of one process.
pub(super) struct World {
    rng: KeyedRng,
    pub(super) kind: Scripts,
    scripts: Vec<Script>,
    /// The events that are on their way, by their time and their number.
    coming: BTreeMap<(Time, u32), Event>,
    sent: u32,
    job: Option<Job>,
    /// The standing that the node has told last.
    told: Option<Standing>,
    pub(super) has_voters: bool,
    pub(super) is_mute: bool,
    pub(super) lacks_founders: bool,
    pub(super) is_node_stuck: bool,
    /// The scripts that the supervisor was told to wait for a node.
    told_stuck: Vec<usize>,
    /// The number of other scripts that were ended while they saved their models.
    pub(super) interrupted: usize,
}

fn seconds(count: u32) -> Time {
    Time::from_millis(1_000 * u64::from(count))
}

impl World {
    pub(super) fn new(seed: u64, has_voters: bool) -> World {
        let mut rng = KeyedRng::from_seed("supervisor world", seed, 0);
        let kinds = [Scripts::None, Scripts::Parent, Scripts::Children(1), Scripts::Children(2)];
        World {
            kind: kinds[rng.index(6).min(2 + rng.index(2)) as usize],
            scripts: Vec::new(),
            coming: BTreeMap::new(),
            sent: 0,
            job: None,
            told: None,
            has_voters,
            is_mute: false,
            lacks_founders: has_voters && rng.index(20) == 0,
            is_node_stuck: rng.index(10) == 0,
            told_stuck: Vec::new(),
            interrupted: 0,
            rng,
        }
    }

    fn chance(&mut self, one_in: u32) -> bool {
        self.rng.index(one_in) == 0
    }

    fn soon(&mut self, now: Time, seconds_max: u32) -> Time {
        now + seconds(1 + self.rng.index(seconds_max))
    }

    fn send(&mut self, at: Time, event: Event) {
        self.sent += 1;
        self.coming.insert((at, self.sent), event);
    }

    fn end_job(&mut self, now: Time, event: Event) {
        self.job = None;
        self.send(now, event);
    }

    /// The scripts that the command has started and that still run.
    pub(super) fn orphans(&self) -> usize {
        let is_orphan =
            |script: &&Script| script.doing != Doing::Exited && script.ignores != Some(Means::Kill);
        if self.kind == Scripts::Parent { 0 } else { self.scripts.iter().filter(is_orphan).count() }
    }

    fn stuck(&self) -> Vec<usize> {
        let is_stuck = |number: &usize| {
            let script = &self.scripts[*number];
            let is_opened = script.doing == Doing::AwaitsRun && self.job != Some(Job::RunNode);
            is_opened || (script.is_member && script.doing != Doing::Exited)
        };
        (0..self.scripts.len()).filter(is_stuck).collect()
    }

    /// When something happens next.
    pub(super) fn due(&self) -> Option<Time> {
        let own_work = self.scripts.iter().filter_map(|script| match script.doing {
            Doing::Loading(until) | Doing::Steps(until) | Doing::Saving(until) => Some(until),
            _ => None,
        });
        own_work.chain(self.coming.keys().next().map(|(at, _)| *at)).min()
    }

    /// The next event that has happened by now.
    pub(super) fn next_event(&mut self, now: Time) -> Option<Event> {
        for number in 0..self.scripts.len() {
            self.run_script(number, now);
        }
        self.run_job(now);
        let entry = self.coming.first_entry()?;
        (entry.key().0 <= now).then(|| entry.remove())
    }

    pub(super) fn suffer(&mut self, trouble: Trouble, now: Time) {
        match trouble {
            Trouble::Signal => {
                let signals = [Signal::Interrupt, Signal::Terminate, Signal::Hangup];
                let signal = signals[self.rng.index(3) as usize];
                self.send(now, Event::Signal(signal));
            }
            Trouble::Error if self.job.is_some() => {
                self.coming.retain(|_, event| {
                    matches!(event, Event::Signal(_) | Event::ScriptExited { .. })
                });
                let failure = Failure {
                    message: format!("error {}", self.sent),
                    code: 1,
                    is_superseded: self.chance(4),
                    stuck: self.stuck(),
                };
                self.end_job(now, Event::Failed(failure));
            }
            Trouble::KilledScript if !self.scripts.is_empty() => self.exit(0, 137, now),
            Trouble::VanishedPeer => self.has_voters = false,
            Trouble::MutePeer => self.is_mute = true,
            Trouble::Error | Trouble::KilledScript | Trouble::Reboot => {}
        }
    }

    pub(super) fn perform(&mut self, action: &Action, now: Time) {
        match *action {
            Action::Run(job) => self.start_job(job, now),
            Action::StartScripts => {
                self.start_scripts(now);
                self.send(now, Event::ScriptsStarted);
            }
            Action::Forward(signal) => {
                for number in 0..self.scripts.len() {
                    if !self.scripts[number].catches_signals {
                        self.exit(number, 128 + signal as u8, now);
                    }
                }
            }
            Action::EndScript(number, means) => self.end_script(number, means, now),
            Action::Order(order) => self.order(order, now),
            Action::StopNode(_) if !self.is_node_stuck && self.job == Some(Job::RunNode) => {
                let stuck = self.stuck();
                let at = self.soon(now, 5);
                self.end_job(at, Event::NodeEnded { code: 0, stuck });
            }
            _ => {}
        }
    }

    fn start_scripts(&mut self, now: Time) {
        let count = if let Scripts::Children(count) = self.kind { count } else { 1 };
        let trainings_left = 1 + self.rng.index(3);
        for _ in 0..count {
            let ignores = [Some(Means::Terminate), Some(Means::HangUp), Some(Means::Kill)];
            let script = Script {
                doing: Doing::Loading(self.soon(now, 90)),
                trainings_left,
                waits: Vec::new(),
                is_member: false,
                is_hung_up: false,
                catches_signals: self.chance(2),
                ignores: ignores.get(self.rng.index(5) as usize).copied().flatten(),
            };
            self.scripts.push(script);
        }
    }

    fn exit(&mut self, number: usize, code: u8, now: Time) {
        let before = std::mem::replace(&mut self.scripts[number].doing, Doing::Exited);
        if before != Doing::Exited && self.kind != Scripts::Parent {
            self.send(now, Event::ScriptExited { number, code });
        }
    }

    fn end_script(&mut self, number: usize, means: Means, now: Time) {
        let script = &mut self.scripts[number];
        let is_at_own_work =
            matches!(script.doing, Doing::Saving(_)) && !self.told_stuck.contains(&number);
        let is_ignored = script.ignores.is_some_and(|ignored| means as u8 <= ignored as u8);
        match means {
            Means::HangUp if script.is_member && is_ignored => {}
            Means::HangUp => script.is_hung_up = true,
            _ if is_ignored => {}
            Means::Terminate | Means::Kill => {
                self.interrupted += usize::from(is_at_own_work);
                self.exit(number, 143, now);
            }
        }
    }

    fn order(&mut self, order: ScriptOrder, now: Time) {
        for number in 0..self.scripts.len() {
            let ends_wait = match (order, self.scripts[number].doing) {
                (ScriptOrder::StartAlone, Doing::Blocked(phase)) => phase == ScriptPhase::Starting,
                (ScriptOrder::GoOnAlone, Doing::Blocked(phase)) => {
                    phase == ScriptPhase::AwaitsRound
                }
                (ScriptOrder::KeepWeights, Doing::Blocked(phase)) => {
                    phase >= ScriptPhase::AwaitsEnd
                }
                _ => false,
            };
            if ends_wait {
                self.scripts[number].doing = Doing::Steps(self.soon(now, 200));
            }
        }
    }

    fn run_script(&mut self, number: usize, now: Time) {
        let has_round = self.job == Some(Job::RunNode)
            && self.has_voters
            && !self.is_mute
            && !self.lacks_founders;
        let later = self.soon(now, 200);
        let script = &mut self.scripts[number];
        script.doing = match script.doing {
            Doing::AwaitsRun | Doing::Blocked(_) if script.is_hung_up => {
                return self.exit(number, 1, now);
            }
            Doing::Saving(until) if until <= now => return self.exit(number, 0, now),
            Doing::Loading(until) if until <= now => Doing::AwaitsRun,
            Doing::Blocked(_) if has_round => Doing::Steps(later),
            Doing::Steps(until) if until <= now => match script.waits.pop() {
                Some(phase) => Doing::Blocked(phase),
                None => {
                    script.is_member = false;
                    script.trainings_left -= 1;
                    if script.trainings_left > 0 {
                        Doing::Loading(later)
                    } else {
                        Doing::Saving(later)
                    }
                }
            },
            doing => doing,
        };
    }

    fn start_job(&mut self, job: Job, now: Time) {
        assert_eq!(self.job.replace(job), None, "{job:?} starts beside another job");
        let done_at = self.soon(now, 20);
        match job {
            Job::Prepare => {
                let steps = [Step::Fetching, Step::Founding, Step::Asking, Step::Installing];
                for (second, step) in (0..).zip(steps) {
                    self.send(now + seconds(second), Event::Reached(step));
                }
                // An installer may hang.
                if !self.chance(20) {
                    self.send(done_at + seconds(4), Event::Prepared(self.kind));
                }
            }
            Job::OpenTraining if self.scripts.is_empty() => self.start_scripts(now),
            Job::FindRun { .. } if self.told.is_some() && (self.is_mute || self.chance(3)) => {
                self.send(done_at, Event::Found(Found::NotYet));
            }
            Job::FindRun { .. } => self.send(done_at, Event::Found(Found::Run)),
            Job::TrainAlone(_) => {
                self.begin_training(Doing::Steps(done_at), &[]);
                self.send(now, Event::Found(Found::Alone));
            }
            Job::RunNode => {
                self.told = None;
                let end =
                    if self.chance(2) { ScriptPhase::AwaitsEnd } else { ScriptPhase::Exiting };
                self.begin_training(
                    Doing::Blocked(ScriptPhase::Starting),
                    &[end, ScriptPhase::AwaitsRound],
                );
                if self.kind == Scripts::None && self.has_voters && self.chance(2) {
                    self.send(
                        done_at + seconds(100),
                        Event::NodeEnded { code: 0, stuck: Vec::new() },
                    );
                }
            }
            Job::Report(outcome) => {
                let awaits_change = outcome.code != 0 && self.chance(2);
                let aftermath = Aftermath { has_run_ended: self.chance(8), awaits_change };
                self.send(done_at, Event::Reported(aftermath));
            }
            Job::AwaitChange if self.chance(2) => self.send(done_at, Event::ProjectChanged),
            Job::OpenTraining | Job::AwaitChange => {}
        }
    }

    fn begin_training(&mut self, doing: Doing, waits: &[ScriptPhase]) {
        for script in self.scripts.iter_mut().filter(|script| script.doing == Doing::AwaitsRun) {
            script.doing = doing;
            script.is_member = !waits.is_empty();
            script.waits = waits.to_vec();
        }
    }

    /// Notes that the supervisor has got this event.
    pub(super) fn note_delivered(&mut self, event: &Event) {
        let ends_job = matches!(
            event,
            Event::Prepared(_)
                | Event::Found(_)
                | Event::Reported(_)
                | Event::ProjectChanged
                | Event::NodeEnded { .. }
        );
        if let Event::NodeEnded { stuck, .. } | Event::Failed(Failure { stuck, .. }) = event {
            self.told_stuck.extend(stuck);
        }
        if ends_job {
            self.job = None;
        }
    }

    /// Goes on with the jobs that follow the scripts.
    fn run_job(&mut self, now: Time) {
        let doings = || self.scripts.iter().map(|script| script.doing);
        match self.job {
            Some(Job::OpenTraining) => {
                let has_spoken =
                    |doing| matches!(doing, Doing::AwaitsRun | Doing::Saving(_) | Doing::Exited);
                if doings().all(has_spoken) {
                    let event = match doings().any(|doing| doing == Doing::AwaitsRun) {
                        true => Event::TrainingBegan,
                        false => Event::NoTraining { stuck: Vec::new() },
                    };
                    self.end_job(now, event);
                }
            }
            Some(Job::RunNode) if self.kind != Scripts::None && self.stuck().is_empty() => {
                self.end_job(now, Event::NodeEnded { code: 0, stuck: Vec::new() });
            }
            Some(Job::RunNode) => {
                let phase = |doing| match doing {
                    Doing::Blocked(phase) => phase,
                    Doing::Steps(_) => ScriptPhase::Training,
                    _ => ScriptPhase::None,
                };
                let standing = Standing {
                    awaits_founders: self.lacks_founders,
                    has_voters: self.has_voters && !self.lacks_founders,
                    has_neighbor: self.has_voters,
                    script: doings().map(phase).max().unwrap_or_default(),
                    ..Standing::default()
                };
                if self.told.replace(standing) != Some(standing) {
                    self.send(now, Event::Node(standing));
                }
            }
            _ => {}
        }
    }
}
