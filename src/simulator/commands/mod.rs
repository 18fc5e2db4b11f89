//! Friends' commands, each with the real supervisor, protocol and learner. Troubles strike them in the middle of their waits.
//!
//! Each command must end or wait for founders, each error must be printed, and no member may lose trained weights.
//! The supervisor's own tests have the states that need no network, such as an installation or a script that hangs.

mod driver;
mod odometers;
mod tests;

use std::collections::BTreeSet;

use rumormill::base::keys::Keys;
use rumormill::base::sample::KeyedRng;
use rumormill::base::time::Time;
use rumormill::protocol::Config;
use rumormill::run::manifest::{Founders, Manifest};
use rumormill::sparse::fit::Fit;
use rumormill::sparse::settings::ENDLESS_STEPS;
use rumormill_supervisor::{Awaited, DEADLINES, Deadlines, Limit, Restarts, Settings, Signal};

use crate::evening::{manifest_of, pick};
use crate::link::LinkModel;
use crate::network::{Action, RUN_KEY, Simulation};
use crate::scripts::backups;
use driver::{Command, End, Network};
use odometers::{Odometers, Script};

const STEPS: u64 = 400;

/// The time between two reports of a node, as in the program.
const TICK: Time = Time::from_millis(200);

/// A command that lasts this long hangs.
const LIMIT: Time = Time::from_millis(4 * 3_600_000);

/// Weights may lose this number of steps and this part of all without a copy. Any merge can cost a member a few.
const SLACK_STEPS: f32 = 30.0;
const SLACK_PART: f32 = 0.05;

/// The waits that troubles are aimed at.
const WAITS: [Awaited; 12] = [
    Awaited::Inviter,
    Awaited::FirstStep,
    Awaited::OwnWork,
    Awaited::Founders,
    Awaited::Script,
    Awaited::Round,
    Awaited::Voters,
    Awaited::LastSteps,
    Awaited::Handover,
    Awaited::RunEnd,
    Awaited::User,
    Awaited::Restart,
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Trouble {
    Signal,
    Error,
    KilledScript,
    Reboot,
    /// The member's links carry nothing.
    VanishedPeers,
}

const TROUBLES: [Trouble; 5] = [
    Trouble::Signal,
    Trouble::Error,
    Trouble::KilledScript,
    Trouble::Reboot,
    Trouble::VanishedPeers,
];

/// A trouble that strikes a member when it is in this wait, from some time on.
#[derive(Clone, Copy, Debug)]
struct Strike {
    trouble: Trouble,
    node: usize,
    wait: Awaited,
    from: Time,
    /// How long it takes until the user gives the same command again, or the links are back. `None`: for good.
    lasts: Option<Time>,
}

/// What protects the members. Tests switch parts of it off.
#[derive(Clone, Copy)]
struct Safeguards {
    deadlines: Deadlines,
    has_backups: bool,
}

const ALL_SAFEGUARDS: Safeguards = Safeguards { deadlines: DEADLINES, has_backups: true };

/// A member's machine.
struct Machine {
    settings: Settings,
    command: Option<Command>,
    /// When its user gives the command, unless one runs.
    starts_at: Option<Time>,
    has_run_ended: bool,
    /// Each new height of the worth of its script's weights, with its time.
    records: Vec<(Time, f32)>,
    /// The steps that its scripts had taken at the last tick.
    steps: u64,
}

impl Machine {
    fn best_worth(&self) -> f32 {
        self.records.last().map_or(0.0, |(_, worth)| *worth)
    }

    /// Its weights, or a copy of them, must be worth this much.
    fn least_worth(&self) -> f32 {
        (1.0 - SLACK_PART) * self.best_worth() - SLACK_STEPS
    }

    /// A script that is killed may lose its steps since the last backup. The first one follows a wait for a round.
    fn forgive_kill(&mut self, now: Time) {
        self.records.retain(|(at, _)| *at + DEADLINES.round + backups::INTERVAL < now);
    }
}

/// A drawn night of two to four friends.
struct Night {
    network: Network,
    machines: Vec<Machine>,
    strikes: Vec<Strike>,
    rng: KeyedRng,
    /// The troubles that have struck, each with the name of its wait.
    struck: BTreeSet<(String, Trouble)>,
}

fn seconds(count: u32) -> Time {
    Time::from_millis(1_000 * u64::from(count))
}

fn draw_strike(members: usize, wait: Awaited, rng: &mut KeyedRng) -> Strike {
    let lasts = pick(rng, &[Some(2), Some(20), Some(100), Some(900), None]);
    Strike {
        trouble: pick(rng, &TROUBLES),
        node: rng.index(members as u32) as usize,
        wait,
        from: if wait == Awaited::Script { seconds(rng.index(90)) } else { Time::ZERO },
        lasts: lasts.map(seconds),
    }
}

impl Night {
    fn draw(seed: u64, safeguards: Safeguards) -> Night {
        let mut rng = KeyedRng::from_seed("rumormill commands", seed, 0);
        let members = pick(&mut rng, &[2, 2, 2, 3, 3, 4]);
        let run_steps = pick(&mut rng, &[ENDLESS_STEPS, ENDLESS_STEPS, ENDLESS_STEPS, STEPS - 50]);
        let founders = pick(&mut rng, &[1, 2, members]);
        let manifest = Manifest {
            founders: Founders::Minimum(founders as u16),
            early_s: pick(&mut rng, &[10, 120]),
            ..manifest_of(seed, &odometers::base(), run_steps, 0..0, Fit::of_scripts())
        };
        // Steps that are all alike make long records, which the judge clips or refuses.
        let noise = [1.0, 6.0][seed as usize % 2];
        let script = |node| {
            let step_time = Time::from_millis(pick(&mut rng, &[50, 200, 200, 240, 600]));
            let steps_rng = KeyedRng::from_seed("rumormill odometers", seed, node as u64);
            Script::new(STEPS, step_time, rng.index(2) == 0, noise, steps_rng)
        };
        let scripts = (0..members).map(script).collect();
        let trainer = Odometers::new(&manifest, scripts, safeguards.has_backups);
        let config = |node| Config {
            clock_seed: [node as u8 + 1; 32],
            run_key: (node == 0).then(|| Keys::simulated(RUN_KEY)),
            ..Config::default()
        };
        let configs = (0..members).map(config).collect();
        let edges = (0..members).flat_map(|a| (0..a).map(move |b| (b, a))).collect();
        let link = LinkModel { latency: Time::from_millis(20), ..LinkModel::default() };
        let mut network = Simulation::new(manifest, configs, edges, link, seed, trainer);
        network.passes_frames = true;
        network.invite_all();

        let machine = |_| Machine {
            settings: Settings {
                timeout: None,
                restarts: pick(&mut rng, &[Restarts::Never, Restarts::Never, Restarts::After(0)]),
                follows: false,
                deadlines: safeguards.deadlines,
            },
            command: None,
            starts_at: Some(seconds(rng.index(4))),
            has_run_ended: false,
            records: Vec::new(),
            steps: 0,
        };
        let machines = (0..members).map(machine).collect();
        // Troubles in the middle of training lead to the other waits.
        let mut waits = vec![Awaited::Script; 1 + rng.index(4) as usize];
        waits.extend([(); 3].map(|()| pick(&mut rng, &WAITS)));
        let strikes = waits.into_iter().map(|wait| draw_strike(members, wait, &mut rng)).collect();
        Night { network, machines, strikes, rng, struck: BTreeSet::new() }
    }

    /// Plays it to its end. The error says what is wrong, and begins with its kind.
    fn play(&mut self) -> Result<(), String> {
        let mut now = Time::ZERO;
        while !self.is_over() {
            now = now + TICK;
            while self.network.run(now) {}
            self.network.now = now;
            for node in 0..self.machines.len() {
                self.strike(node);
                self.tick(node).map_err(|fault| format!("{fault}; member {node}, {now:?}"))?;
            }
        }
        for (node, machine) in self.machines.iter().enumerate() {
            let members = &self.network.trainer.members;
            let kept = members[node].worth_on_disk();
            if machine.command.is_none() && kept < machine.least_worth() {
                let best = machine.best_worth();
                return Err(format!(
                    "lost: member {node} had {best:.0} steps, and its disk has {kept:.0}"
                ));
            }
        }
        Ok(())
    }

    /// Whether nothing more can happen: no command runs, but for those that wait for founders who do not come.
    fn is_over(&self) -> bool {
        let is_idle = |machine: &Machine| match &machine.command {
            Some(command) => {
                command.waiting().on == Awaited::Founders && self.network.now > seconds(2_000)
            }
            None => machine.starts_at.is_none(),
        };
        self.machines.iter().all(is_idle)
    }

    fn strike(&mut self, node: usize) {
        let (network, machine) = (&mut self.network, &mut self.machines[node]);
        let Some(command) = &mut machine.command else { return };
        let (now, awaited) = (network.now, command.waiting().on);
        let is_due =
            |strike: &Strike| strike.node == node && strike.wait == awaited && strike.from <= now;
        let Some(place) = self.strikes.iter().position(is_due) else { return };
        let Strike { trouble, lasts, .. } = self.strikes.remove(place);
        self.struck.insert((format!("{awaited:?}"), trouble));
        let back_at = lasts.map(|time| now + time);
        match trouble {
            Trouble::Signal => {
                command.signal(pick(&mut self.rng, &[Signal::Interrupt, Signal::Terminate]));
            }
            Trouble::Error if command.fail(network) => {}
            Trouble::KilledScript if command.kill_script(network) => machine.forgive_kill(now),
            Trouble::Error | Trouble::KilledScript => return,
            Trouble::Reboot => {
                machine.command.take().expect("it runs").cut_power(network);
                machine.forgive_kill(now);
            }
            Trouble::VanishedPeers => {
                network.act(Action::Partition([node].into()));
                if let Some(back_at) = back_at {
                    network.plan(back_at, Action::Heal);
                }
                return;
            }
        }
        machine.starts_at = back_at;
    }

    fn tick(&mut self, node: usize) -> Result<(), String> {
        let (network, machine) = (&mut self.network, &mut self.machines[node]);
        let now = network.now;
        if machine.command.is_none() && machine.starts_at.take_if(|at| *at <= now).is_some() {
            machine.command =
                Some(Command::start(node, machine.settings, machine.has_run_ended, network));
        }
        let Some(command) = &mut machine.command else { return Ok(()) };
        command.tick(network);
        machine.has_run_ended = command.has_run_ended;
        if let Some(error) = &command.unprinted {
            return Err(format!("unprinted: {error}"));
        }
        let wait = command.waiting();
        if now > LIMIT || (wait.until == Limit::None && !wait.on.is_asked_for()) {
            return Err(format!("hang: {wait:?}"));
        }
        match command.end {
            Some(_) if command.is_script_alive() => {
                return Err("orphan: a script is left running".into());
            }
            Some(End::Exit(_)) => machine.command = None,
            Some(End::Again(crashes)) => {
                let restarts = Restarts::After(crashes.unwrap_or(0));
                let settings = Settings { restarts, ..machine.settings };
                machine.command =
                    Some(Command::start(node, settings, machine.has_run_ended, network));
                machine.starts_at = None;
            }
            None => {}
        }

        let member = &network.trainer.members[node];
        let new_steps =
            member.steps_taken() - std::mem::replace(&mut machine.steps, member.steps_taken());
        let Some(worth) = member.worth_in_training() else { return Ok(()) };
        let best = machine.best_worth();
        // For a moment, weights can have a lead and also the others' steps of that time. Nobody has trained so far.
        let earned = worth.min(best.max(member.worth_of_run()) + new_steps as f32);
        if earned > best {
            machine.records.push((now, earned));
        } else if worth.max(member.worth_of_backups()) < machine.least_worth() {
            return Err(format!(
                "lost: weights of {best:.0} steps have become {worth:.0}, without a copy"
            ));
        }
        Ok(())
    }
}
