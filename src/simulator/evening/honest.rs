//! An evening of honest friends at a GPU's pace, and what must hold for each of them. `tests/evenings` plays the same with real processes.

use rumormill::base::sample::KeyedRng;
use rumormill::base::time::Time;
use rumormill::protocol::{Config, Event};
use rumormill::run::manifest::Manifest;
use rumormill::sparse::fit::Fit;
use rumormill::sparse::settings::ENDLESS_STEPS;

use super::{manifest_of, pick};
use crate::clusters::{Clusters, Size};
use crate::link::LinkModel;
use crate::network::{Action, Simulation};
use crate::scripts::{Conduct, Scripts};

/// The fastest script takes this number of steps, or more if these would last less than this number of seconds.
const STEPS_MIN: u64 = 80;
const SPAN_MIN_S: f64 = 45.0;
const STEP_MIN_S: f64 = 0.03;
const STEP_MAX_S: f64 = 2.0;
const SLOWDOWN_MAX: f64 = 10.0;

/// What must hold: the part of a member's steps that counts, the points below its script alone, and the multiple of that script's time.
const COUNTED_MIN: f64 = 0.9;
const POINTS_BELOW_MAX: f64 = 1.0;
const TIME_MAX: f64 = 1.1;

/// The rounds without steps that the start and the end need, per member.
const SPARE_ROUNDS: u64 = 20;

/// Model seconds after which an evening has failed.
const LIMIT_S: f64 = 3_600.0;

/// What happens to a member. One that sleeps or is killed is back after this number of seconds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Accident {
    /// Its machine sleeps.
    Sleeps(f64),
    /// Its script is killed, and begins anew.
    Killed(f64),
    /// Its user stops it for good.
    CtrlC,
}

/// A member. Times are seconds after the run's start.
#[derive(Clone, Debug, Default)]
pub struct Friend {
    /// The time of a step.
    pub step_s: f64,
    /// The steps before which it evaluates, each with the time that this takes.
    pub evaluations: Vec<(u64, f64)>,
    /// When it joins.
    pub joins_at: f64,
    /// What happens to it, and when.
    pub accident: Option<(f64, Accident)>,
}

/// What a seed draws. The first member is the creator.
#[derive(Clone, Debug)]
pub struct HonestEvening {
    /// It also draws the task.
    pub seed: u64,
    /// The steps of each script.
    pub steps: u64,
    /// The members.
    pub members: Vec<Friend>,
    /// Bytes per second that a node can send.
    pub upload: f64,
    /// The delay of the links.
    pub latency: Time,
    /// The fitted numbers.
    pub fit: Fit,
}

/// A member's figures.
#[derive(Clone, Copy, Debug)]
pub struct Outcome {
    /// The steps that it has taken while it was connected, and those that count.
    pub taken: u64,
    /// See [`Outcome::taken`].
    pub counted: u64,
    /// Whether the log has named it.
    pub is_named: bool,
    /// If it has kept a model: the points below its script alone, and the multiple of that script's time.
    pub kept: Option<[f64; 2]>,
}

/// How an evening has ended.
#[derive(Debug)]
pub struct Checked {
    /// By member.
    pub members: Vec<Outcome>,
    /// What does not hold, each beginning with its kind.
    pub faults: Vec<String>,
}

fn between(rng: &mut KeyedRng, low: f64, high: f64) -> f64 {
    low * (high / low).powf(rng.unit_f64())
}

impl HonestEvening {
    /// An evening on free links.
    pub fn of(seed: u64, steps: u64, members: Vec<Friend>) -> HonestEvening {
        let (upload, latency, fit) = (f64::INFINITY, Time::from_millis(1), Fit::of_scripts());
        HonestEvening { seed, steps, members, upload, latency, fit }
    }

    /// Draws 2 to 5 members, their speeds, evaluations, late joins and accidents, and the links.
    pub fn draw(seed: u64) -> HonestEvening {
        let rng = &mut KeyedRng::from_seed("rumormill v22 honest evening", seed, 0);
        let fastest_s = between(rng, STEP_MIN_S, STEP_MAX_S / 2.0);
        let steps = STEPS_MIN.max((SPAN_MIN_S / fastest_s) as u64);
        let (span_s, most) = (steps as f64 * fastest_s, SLOWDOWN_MAX.min(STEP_MAX_S / fastest_s));
        let mut slowdowns = vec![1.0];
        for _ in 0..=rng.index(4) {
            let any = between(rng, 1.0, most);
            slowdowns.push(pick(rng, &[1.0, 1.2, any, most]));
        }
        rng.shuffle(&mut slowdowns);
        let mut members = Vec::new();
        for slowdown in slowdowns {
            // A slow member reaches only the first steps.
            let (reached, count) = ((steps as f64 / slowdown) as u32, pick(rng, &[0, 0, 1, 2]));
            let evaluation = |_| (1 + u64::from(rng.index(reached - 1)), between(rng, 1.0, 60.0));
            let evaluations = (0..count).map(evaluation).collect();
            let is_late = !members.is_empty() && rng.unit_f64() < 0.25;
            let joins_at = if is_late { (0.05 + 0.35 * rng.unit_f64()) * span_s } else { 0.0 };
            members.push(Friend {
                step_s: fastest_s * slowdown,
                evaluations,
                joins_at,
                accident: None,
            });
        }
        let (sleeps, killed) =
            (Accident::Sleeps(between(rng, 5.0, 90.0)), Accident::Killed(between(rng, 5.0, 10.0)));
        for (accident, latest) in [(sleeps, 0.8), (killed, 0.5), (Accident::CtrlC, 0.8)] {
            let member = if accident == sleeps { 0 } else { rng.index(members.len() as u32) };
            let (member, at) =
                (&mut members[member as usize], (0.2 + (latest - 0.2) * rng.unit_f64()) * span_s);
            if rng.unit_f64() < 0.2 && member.accident.is_none() && member.joins_at == 0.0 {
                member.accident = Some((at, accident));
            }
        }
        let upload = pick(rng, &[f64::INFINITY, f64::INFINITY, 128e3, 32e3]);
        HonestEvening {
            upload,
            latency: Time::from_millis(pick(rng, &[1, 20])),
            ..HonestEvening::of(seed, steps, members)
        }
    }

    fn network(&self, task: Clusters) -> Simulation<Scripts> {
        let count = self.members.len();
        let founders = (0..count).filter(|node| self.members[*node].joins_at == 0.0);
        let manifest = Manifest {
            early_s: 120,
            ..manifest_of(self.seed, &task.base, ENDLESS_STEPS, founders, self.fit)
        };
        let parameters = task.base.layout().dim() as u64;
        let config = |node: usize| Config {
            clock_seed: [node as u8 + 1; 32],
            parameters,
            ..Config::default()
        };
        let conduct =
            |own: &Friend| Conduct { evaluations: own.evaluations.clone(), ..Conduct::default() };
        let scripts = Scripts::new(
            &manifest,
            task,
            self.steps,
            &Vec::from_iter(self.members.iter().map(conduct)),
        );
        let edges = (0..count).flat_map(|a| (0..a).map(move |b| (b, a))).collect();
        let link = LinkModel { latency: self.latency, upload: self.upload, ..LinkModel::default() };
        let mut network = Simulation::new(
            manifest,
            (0..count).map(config).collect(),
            edges,
            link,
            self.seed,
            scripts,
        );
        network.passes_frames = true;
        network.invite_all();
        for (node, member) in self.members.iter().enumerate() {
            network.nodes[node].set_step_time(Time::from_secs_f64(member.step_s));
            let plans = match member.accident {
                Some((at, Accident::Sleeps(away_s))) => vec![
                    (at, Action::Pause { node, length: Time::from_secs_f64(away_s) }),
                    (at, Action::Partition([node].into())),
                    (at + away_s, Action::Heal),
                ],
                Some((at, Accident::Killed(away_s))) => {
                    vec![(at, Action::KillScript { node, gone: Some(Time::from_secs_f64(away_s)) })]
                }
                Some((at, Accident::CtrlC)) => vec![(at, Action::KillScript { node, gone: None })],
                None => Vec::new(),
            };
            for (at, action) in [(member.joins_at, Action::Start(node))].into_iter().chain(plans) {
                network.plan(Time::from_secs_f64(at), action);
            }
        }
        network
    }

    /// Plays the evening, and checks it.
    pub fn check(&self) -> Checked {
        let task = Clusters::new(self.seed, Size::of_evening(self.steps));
        let alone = Scripts::alone(&task, self.steps);
        let mut network = self.network(task);
        let (mut faults, mut members) = (Vec::new(), vec![(0, false); self.members.len()]);
        let (mut limit_s, mut lead, mut rounds) = (0.0, 0, 0);
        while limit_s < LIMIT_S
            && (network.is_planned()
                || network
                    .nodes
                    .iter()
                    .any(|own| own.protocol.as_ref().is_some_and(|own| !own.is_finished())))
        {
            limit_s += 0.05;
            network.run(Time::from_secs_f64(limit_s));
            let fastest = (0..members.len())
                .map(|node| network.trainer.log(node).steps_at.len() as u64)
                .max();
            for protocol in network.nodes.iter().filter_map(|own| own.protocol.as_ref()) {
                let (state, plan) = (protocol.state(), protocol.state().last_plan());
                let step = plan.map_or(0, |plan| plan.first_step + u64::from(plan.steps));
                (lead, rounds) = (
                    lead.max(step.saturating_sub(fastest.unwrap_or(0))),
                    rounds.max(state.certified()),
                );
                let credits = state.credits(protocol.manifest());
                for ((counted, is_named), host) in members.iter_mut().zip(&network.nodes) {
                    let Some(origin) = state.roster().origin(&host.id()) else { continue };
                    (*counted, *is_named) = (
                        credits[origin.index()].steps.max(*counted),
                        *is_named || state.attendance_of(origin).named().is_some(),
                    );
                }
            }
        }
        let outcome = |(node, (counted, is_named))| {
            self.outcome(&network.trainer, node, counted, is_named, alone)
        };
        let members = Vec::from_iter(members.into_iter().enumerate().map(outcome));
        for (node, own) in members.iter().enumerate() {
            faults.extend(own.faults(
                node,
                self.members[node].accident.is_some_and(|(_, own)| own == Accident::CtrlC),
            ));
        }
        let taken: u64 =
            (0..members.len()).map(|node| network.trainer.log(node).steps_at.len() as u64).sum();
        let is_excluded = |(_, event): &(Time, Event)| {
            matches!(
                event,
                Event::Convicted { .. } | Event::Discredited { .. } | Event::Equivocation { .. }
            )
        };
        faults.extend(
            network
                .nodes
                .iter()
                .flat_map(|own| &own.events)
                .any(is_excluded)
                .then(|| "blame: a member is excluded".into()),
        );
        faults.extend(
            (lead > 0)
                .then(|| format!("lead: the run is {lead} steps ahead of the fastest script")),
        );
        faults.extend(
            (rounds > taken + SPARE_ROUNDS * members.len() as u64)
                .then(|| format!("spin: {rounds} rounds have {taken} steps")),
        );
        faults.extend((limit_s >= LIMIT_S).then(|| "end: a node does not end".into()));
        Checked { members, faults }
    }

    fn outcome(
        &self,
        scripts: &Scripts,
        node: usize,
        counted: u64,
        is_named: bool,
        alone: f64,
    ) -> Outcome {
        let (log, member) = (scripts.log(node), &self.members[node]);
        let asleep = |member: &Friend| match member.accident {
            Some((at, Accident::Sleeps(away_s))) => at..at + away_s,
            _ => 0.0..0.0,
        };
        let others = (0..self.members.len()).filter(|other| *other != node);
        let alone_from = others
            .filter_map(|other| scripts.log(other).steps_at.last())
            .max()
            .copied()
            .unwrap_or_default();
        let is_connected = |at: &&Time| {
            **at <= alone_from && !asleep(&self.members[0]).contains(&at.as_secs_f64())
        };
        let taken = log.steps_at.iter().filter(is_connected).count() as u64;
        let pauses_s = member.evaluations.iter().map(|(_, seconds)| seconds).sum::<f64>()
            + asleep(member).end
            - asleep(member).start;
        let alone_s = (self.steps - 1) as f64 * member.step_s + pauses_s;
        let kept = log.saved.as_ref().map(|(at, values)| {
            [
                100.0 * (alone - scripts.task.score(values).0),
                at.since(log.began).as_secs_f64() / alone_s,
            ]
        });
        // The run had ended when a slower script took its last step.
        let is_cut_short = kept.is_some() && log.done < self.steps;
        Outcome { taken: taken.saturating_sub(is_cut_short.into()), counted, is_named, kept }
    }
}

impl Outcome {
    fn faults(&self, node: usize, is_stopped: bool) -> impl Iterator<Item = String> {
        let (Outcome { taken, counted, is_named, .. }, [below, time]) =
            (*self, self.kept.unwrap_or_default());
        let faults = [
            (
                counted < (COUNTED_MIN * taken as f64) as u64,
                format!("steps: {counted} of the {taken} of m{node} count"),
            ),
            (is_named, format!("blame: m{node} is named")),
            (
                below > POINTS_BELOW_MAX,
                format!("model: that of m{node} is {below:.1} points below its script's alone"),
            ),
            (time > TIME_MAX, format!("time: m{node} takes {time:.2} times as long as alone")),
            (self.kept.is_none() && !is_stopped, format!("end: m{node} keeps no model")),
        ];
        faults.into_iter().filter_map(|(holds, fault)| holds.then_some(fault))
    }
}
