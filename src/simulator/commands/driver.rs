//! One member's command: a real supervisor, whose actions are carried out on the simulated network.

use std::collections::VecDeque;

use rumormill::base::time::Time;
use rumormill::consensus::voters::quorum;
use rumormill::learner::script::ScriptEvent;
use rumormill::sparse::job::Delay;
use rumormill_supervisor::{
    Action, Aftermath, Event, Failure, Found, Job, Line, Means, Restarts, ScriptOrder, ScriptPhase,
    Scripts, Settings, Signal, Standing, Step, Supervisor, Wait,
};

use super::odometers::{Odometers, run_step};
use crate::network::{self, ScriptCall, Simulation, Trainer};

pub(super) type Network = Simulation<Odometers>;

/// The time of a job that asks nobody, and the time in which a script loads its data.
const JOB_TIME: Time = Time::from_millis(400);
const LOADING_TIME: Time = Time::from_millis(3_000);

/// The exit code of a killed script.
const KILLED: u8 = 137;

/// How a command has ended.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum End {
    Exit(u8),
    /// It starts again, after this number of crashes in a row.
    Again(Option<u32>),
}

pub(super) struct Command {
    node: usize,
    supervisor: Supervisor,
    began: Time,
    is_in_background: bool,
    /// The job that runs, and since when.
    job: Option<(Job, Time)>,
    events: VecDeque<Event>,
    is_script_alive: bool,
    /// Whether its node has been started, and whether that is to stop.
    has_run_node: bool,
    is_stopped: bool,
    /// Whether the run has ended for this member, as its data directory says.
    pub(super) has_run_ended: bool,
    /// The error of a job, until it is printed.
    pub(super) unprinted: Option<String>,
    pub(super) end: Option<End>,
}

impl Command {
    pub(super) fn start(
        node: usize,
        settings: Settings,
        has_run_ended: bool,
        network: &mut Network,
    ) -> Command {
        let mut actions = Vec::new();
        let mut command = Command {
            node,
            supervisor: Supervisor::new(settings, &mut actions),
            began: network.now,
            is_in_background: settings.restarts != Restarts::Never,
            job: None,
            events: VecDeque::from([Event::Reached(Step::Fetching)]),
            is_script_alive: false,
            has_run_node: false,
            is_stopped: false,
            has_run_ended,
            unprinted: None,
            end: None,
        };
        for action in actions {
            command.perform(action, network);
        }
        command
    }

    pub(super) fn waiting(&self) -> Wait {
        self.supervisor.waiting()
    }

    pub(super) fn is_script_alive(&self) -> bool {
        self.is_script_alive
    }

    pub(super) fn signal(&mut self, signal: Signal) {
        self.events.push_back(Event::Signal(signal));
    }

    /// Lets the job that runs fail. Returns `false` if there is none.
    pub(super) fn fail(&mut self, network: &mut Network) -> bool {
        if self.job.take().is_none() {
            return false;
        }
        self.crash_node(network);
        let message = format!("the disk is full at {:?}", network.now);
        self.unprinted = Some(message.clone());
        let stuck = self.stuck(network);
        self.events.push_back(Event::Failed(Failure {
            message,
            code: 1,
            is_superseded: false,
            stuck,
        }));
        true
    }

    /// Kills the script. Returns `false` if there is none.
    pub(super) fn kill_script(&mut self, network: &mut Network) -> bool {
        let was_alive = self.is_script_alive;
        self.end_script(KILLED, network);
        was_alive
    }

    /// The machine loses its power.
    pub(super) fn cut_power(self, network: &mut Network) {
        network.trainer.members[self.node].process.kill();
        self.crash_node(network);
    }

    /// Lets the jobs go on, and gives the supervisor what has happened.
    pub(super) fn tick(&mut self, network: &mut Network) {
        if self.has_run_node && self.is_script_alive {
            if network.nodes[self.node].protocol.is_none() {
                network.trainer.run_script(self.node, ScriptCall::Wake, Time::ZERO, network.now);
            }
            if network.trainer.members[self.node].process.is_gone() {
                self.end_script(0, network);
            }
        }
        if let Some(event) = self.run_job(network) {
            self.job = None;
            self.events.push_back(event);
        }
        self.events.push_back(Event::Wake);
        while let Some(event) = self.events.pop_front() {
            let mut actions = Vec::new();
            self.supervisor.handle(event, network.now.since(self.began), &mut actions);
            for action in actions {
                self.perform(action, network);
            }
        }
    }

    /// Returns the event with which the job ends, if it does so now.
    fn run_job(&mut self, network: &mut Network) -> Option<Event> {
        let (job, since) = self.job?;
        let lasted = network.now.since(since);
        match job {
            Job::OpenTraining if !self.is_script_alive => {
                Some(Event::NoTraining { stuck: Vec::new() })
            }
            Job::OpenTraining => {
                (!self.has_run_node && lasted >= LOADING_TIME).then_some(Event::TrainingBegan)
            }
            _ if lasted < JOB_TIME => None,
            Job::Prepare if self.has_run_ended => Some(Event::NothingToTrain(0)),
            Job::Prepare => Some(Event::Prepared(Scripts::Children(1))),
            Job::FindRun { .. } => Some(Event::Found(Found::Run)),
            Job::RunNode => self.run_node(network),
            Job::Report(_) => {
                let aftermath =
                    Aftermath { has_run_ended: self.has_run_ended, awaits_change: false };
                Some(Event::Reported(aftermath))
            }
            Job::TrainAlone(_) | Job::AwaitChange => {
                unreachable!("these scripts have one training")
            }
        }
    }

    fn run_node(&mut self, network: &mut Network) -> Option<Event> {
        let node = self.node;
        if !std::mem::replace(&mut self.has_run_node, true) {
            network.act(network::Action::Start(node));
            if !self.is_script_alive {
                self.hang_up(network);
            }
        }
        if let Some(protocol) = &network.nodes[node].protocol {
            let member = &mut network.trainer.members[node];
            member.follow(protocol);
            let has_arrived = member.process.is_gone() && member.has_model();
            self.has_run_ended =
                protocol.is_finished() || (has_arrived && protocol.state().stage().is_paused());
            if !self.is_stopped && !protocol.is_done(network.now, false) {
                self.events.push_back(Event::Node(self.standing(network)));
                return None;
            }
        }
        self.crash_node(network);
        Some(Event::NodeEnded { code: 0, stuck: self.stuck(network) })
    }

    /// How the node stands, as the daemon tells it.
    fn standing(&self, network: &Network) -> Standing {
        let protocol = network.protocol(self.node);
        let is_here = |other: usize| {
            let is_linked = other == self.node || network.links.carries(self.node, other);
            is_linked && network.nodes[other].protocol.is_some()
        };
        let here = Vec::from_iter((0..network.nodes.len()).filter(|other| is_here(*other)));
        let state = protocol.state();
        let voting = state.voters().voting();
        let origins =
            here.iter().filter_map(|other| state.roster().origin(&network.nodes[*other].id()));
        let present = origins.filter(|origin| voting.contains(origin)).count();
        let needed = quorum(voting.len(), protocol.manifest().faulty_of(voting.len()));
        let member = &network.trainer.members[self.node];
        Standing {
            awaits_founders: !protocol.is_started() && is_here(0),
            has_voters: protocol.is_started() && present >= needed && !protocol.awaits_company(),
            has_neighbor: here.len() > 1,
            certified: protocol.certified(),
            is_leaving: member.process.is_gone() && !protocol.is_finished(),
            script: member.phase(),
            ..Standing::default()
        }
    }

    fn stuck(&self, network: &Network) -> Vec<usize> {
        let needs_node = !self.has_run_node || network.trainer.members[self.node].is_stuck();
        Vec::from_iter((self.is_script_alive && needs_node).then_some(0))
    }

    fn perform(&mut self, action: Action, network: &mut Network) {
        match action {
            Action::Run(job) => self.job = Some((job, network.now)),
            Action::StartScripts => {
                self.is_script_alive = true;
                self.events.push_back(Event::ScriptsStarted);
            }
            Action::Forward(signal) => self.interrupt_script(signal, network),
            Action::EndScript(_, Means::Terminate) => {
                self.interrupt_script(Signal::Terminate, network)
            }
            Action::EndScript(_, Means::Kill) => self.end_script(KILLED, network),
            Action::Order(order) => self.order_script(order, network),
            Action::StopNode(_) => self.is_stopped = true,
            Action::Say(Line::Error(message)) => {
                _ = self.unprinted.take_if(|error| *error == message)
            }
            Action::EndScript(_, Means::HangUp) | Action::Say(_) => {}
            Action::StartAgain { crashes, .. } => self.end = Some(End::Again(crashes)),
            Action::Exit(code) => self.end = Some(End::Exit(code)),
        }
        if self.end.is_some() {
            self.crash_node(network);
        }
    }

    fn order_script(&self, order: ScriptOrder, network: &mut Network) {
        let Some(protocol) = &network.nodes[self.node].protocol else { return };
        let event = match (order, network.trainer.members[self.node].phase()) {
            (ScriptOrder::StartAlone, ScriptPhase::Starting) => {
                ScriptEvent::StartsAlone(run_step(protocol))
            }
            (ScriptOrder::GoOnAlone, ScriptPhase::AwaitsRound) => {
                ScriptEvent::Delayed(Delay::Endless, u16::MAX)
            }
            (ScriptOrder::KeepWeights, ScriptPhase::AwaitsEnd | ScriptPhase::Exiting) => {
                ScriptEvent::KeepsWeights
            }
            _ => return,
        };
        network.call_script(self.node, ScriptCall::Event(event));
    }

    fn interrupt_script(&mut self, signal: Signal, network: &mut Network) {
        network.trainer.members[self.node].save_unsent();
        self.end_script(128 + signal as u8, network);
    }

    fn end_script(&mut self, code: u8, network: &mut Network) {
        if !std::mem::take(&mut self.is_script_alive) {
            return;
        }
        self.events.push_back(Event::ScriptExited { number: 0, code });
        if self.has_run_node && code != 0 {
            self.hang_up(network);
        }
    }

    /// The script's socket closes without a farewell. A member that is started again keeps its vote.
    fn hang_up(&self, network: &mut Network) {
        if self.is_in_background {
            self.crash_node(network);
        }
        network.call_script(self.node, ScriptCall::Kill);
        network.trainer.members[self.node].process.kill();
    }

    fn crash_node(&self, network: &mut Network) {
        network.act(network::Action::Crash { node: self.node, lost_tail: 0 });
    }
}
