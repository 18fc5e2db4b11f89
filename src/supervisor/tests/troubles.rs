//! Whatever goes wrong in whichever state, a command ends or is in a wait that the user has asked for.

use std::collections::BTreeSet;

use rumormill_base::sample::KeyedRng;
use rumormill_base::time::Time;

use super::world::{Trouble, World};
use crate::{
    Action, Awaited, DEADLINES, Deadlines, Event, Limit, Line, Restarts, Scripts, Settings,
    Supervisor,
};

const SEEDS: u64 = 1_000;

const TROUBLES: [Trouble; 6] = [
    Trouble::Signal,
    Trouble::Error,
    Trouble::KilledScript,
    Trouble::Reboot,
    Trouble::VanishedPeer,
    Trouble::MutePeer,
];

/// A wait that lasts this long has no end.
const NEVER: Time = Time::from_millis(30 * 24 * 3_600_000);

/// After `--timeout`, the node writes its model and the scripts are ended within this time.
const AFTER_TIMEOUT: Time = Time::from_millis(40_000);

/// A command that has had this number of events goes round in circles.
const EVENTS_MAX: usize = 2_000;

/// A trouble that strikes when the supervisor has changed its wait this number of times.
#[derive(Clone, Copy, Debug)]
struct Strike {
    trouble: Trouble,
    after_waits: usize,
}

/// What has happened in a command's life.
#[derive(Default)]
struct Life {
    /// The number of its waits.
    waits: usize,
    /// The state in which its last trouble has struck.
    struck_in: Option<String>,
}

fn settings(seed: u64, deadlines: Deadlines) -> Settings {
    let mut rng = KeyedRng::from_seed("supervisor settings", seed, 0);
    let restarts = [Restarts::OnceStarted, Restarts::After(0), Restarts::After(4)];
    Settings {
        timeout: (rng.index(5) == 0).then(|| Time::from_millis(rng.index(900_000).into())),
        restarts: restarts.get(rng.index(6) as usize).copied().unwrap_or(Restarts::Never),
        follows: rng.index(2) == 0,
        deadlines,
    }
}

/// Plays a command to its end. The error says what is wrong with it.
fn play(
    seed: u64,
    deadlines: Deadlines,
    strikes: &[Strike],
    has_voters: bool,
) -> Result<Life, String> {
    let settings = settings(seed, deadlines);
    let mut world = World::new(seed, has_voters);
    let mut actions = Vec::new();
    let mut supervisor = Supervisor::new(settings, &mut actions);
    let mut life = Life::default();
    let mut now = Time::ZERO;
    let mut last_wait = None;
    let mut is_abandoned = false;
    for _ in 0..EVENTS_MAX {
        for action in actions.drain(..) {
            is_abandoned |= matches!(action, Action::Say(Line::TimeUp(_) | Line::Overdue(_)));
            if matches!(action, Action::Exit(_) | Action::StartAgain { .. }) {
                return check_end(&world, &settings, now).map(|()| life);
            }
            world.perform(&action, now);
        }
        let wait = supervisor.waiting();
        if wait.until == Limit::None && !wait.on.is_asked_for() {
            return Err(format!("{wait:?} has no limit"));
        }
        let state = format!("{:?}", supervisor.state).replace(['(', ')'], " ");
        let state = state.split(" Running").next().unwrap_or_default().trim().to_owned();
        if last_wait.replace((state.clone(), wait.on)) != Some((state.clone(), wait.on)) {
            life.waits += 1;
            for strike in strikes.iter().filter(|strike| strike.after_waits == life.waits) {
                life.struck_in = Some(state.clone());
                if strike.trouble == Trouble::Reboot {
                    return play(seed, deadlines, &[], false).map(|_| life);
                }
                world.suffer(strike.trouble, now);
            }
        }
        let event = match world.next_event(now) {
            Some(event) => event,
            None => match world.due().into_iter().chain(supervisor.due()).min() {
                Some(due) if due < NEVER => {
                    now = now.max(due);
                    world.next_event(now).unwrap_or(Event::Wake)
                }
                _ => return check_endless_wait(&world, &settings, wait.on).map(|()| life),
            },
        };
        world.note_delivered(&event);
        supervisor.handle(event.clone(), now, &mut actions);
        if let Event::Failed(failure) = event {
            let is_printed = actions.contains(&Action::Say(Line::Error(failure.message)));
            if !(is_printed || is_abandoned || (failure.is_superseded && settings.follows)) {
                return Err("an error is not printed at once".into());
            }
        }
    }
    Err(format!("the command goes round in circles, in {:?}", supervisor.state))
}

fn check_end(world: &World, settings: &Settings, now: Time) -> Result<(), String> {
    let is_time_up = settings.timeout.is_some_and(|timeout| timeout <= now);
    let stop = if world.is_node_stuck { DEADLINES.node_stop } else { Time::ZERO };
    if settings.timeout.is_some_and(|timeout| now > timeout + stop + AFTER_TIMEOUT) {
        Err(format!("the command outlasts its timeout, until {now:?}"))
    } else if world.orphans() > 0 {
        Err("a script is left running".into())
    } else if world.interrupted > 0 && !is_time_up && !world.is_node_stuck {
        Err("a script is ended while it saves its model".into())
    } else {
        Ok(())
    }
}

/// Nothing happens any more. The scripts have no work of their own left, so none may be awaited.
fn check_endless_wait(world: &World, settings: &Settings, awaited: Awaited) -> Result<(), String> {
    let is_asked_for = match awaited {
        Awaited::Founders => world.lacks_founders,
        Awaited::RunEnd => world.kind == Scripts::None,
        Awaited::NewProject => true,
        _ => false,
    };
    match is_asked_for && settings.timeout.is_none() {
        true => Ok(()),
        false => Err(format!("the command waits for ever for {awaited}")),
    }
}

/// Plays a seed with each trouble in each of its waits. Half of the seeds have had an earlier trouble.
fn sweep(
    seed: u64,
    deadlines: Deadlines,
    struck: &mut BTreeSet<(String, Trouble)>,
) -> Result<(), String> {
    let mut rng = KeyedRng::from_seed("supervisor troubles", seed, 0);
    let first = Strike {
        trouble: TROUBLES[rng.index(6) as usize],
        after_waits: 1 + rng.index(14) as usize,
    };
    let earlier = if seed.is_multiple_of(2) { vec![first] } else { Vec::new() };
    let play = |strikes: &[Strike]| {
        play(seed, deadlines, strikes, true)
            .map_err(|fault| format!("seed {seed}, {strikes:?}: {fault}"))
    };
    let since = earlier.first().map_or(0, |strike| strike.after_waits);
    for after_waits in since + 1..=play(&earlier)?.waits {
        for trouble in TROUBLES {
            let life = play(&[&earlier[..], &[Strike { trouble, after_waits }]].concat())?;
            struck.extend(life.struck_in.map(|state| (state, trouble)));
        }
    }
    Ok(())
}

#[test]
fn after_any_trouble_in_any_state_a_command_ends_or_waits_as_asked() {
    let mut struck = BTreeSet::new();
    for seed in 0..SEEDS {
        sweep(seed, DEADLINES, &mut struck).unwrap();
    }
    let states = [
        "Preparing Reading",
        "Preparing Fetching",
        "Preparing Founding",
        "Preparing Asking",
        "Preparing Installing",
        "Launching",
        "Starting",
        "Finding Begun",
        "Finding Repeated",
        "Finding Overdue",
        "Running",
        "Between",
        "Terminating Terminate",
        "Terminating HangUp",
        "Terminating Kill",
        "Draining",
        "Reporting",
        "Backoff 1",
        "AwaitingChange",
    ];
    for state in states {
        for trouble in TROUBLES {
            assert!(struck.contains(&(state.into(), trouble)), "no {trouble:?} in {state}");
        }
    }
}

#[test]
fn without_any_one_of_the_supervisors_deadlines_some_command_hangs() {
    let never = Time(u64::MAX);
    for (name, deadlines) in [
        ("packages", Deadlines { packages: never, ..DEADLINES }),
        ("creator", Deadlines { creator: never, ..DEADLINES }),
        ("standstill", Deadlines { standstill: never, ..DEADLINES }),
        ("node_stop", Deadlines { node_stop: never, ..DEADLINES }),
        ("terminated", Deadlines { terminated: never, ..DEADLINES }),
        ("hung_up", Deadlines { hung_up: never, ..DEADLINES }),
        ("killed", Deadlines { killed: never, ..DEADLINES }),
        ("restart", Deadlines { restart: never, ..DEADLINES }),
    ] {
        let fault = (0..SEEDS).find_map(|seed| sweep(seed, deadlines, &mut BTreeSet::new()).err());
        let is_hang = |fault: String| fault.contains("for ever") || fault.contains("in circles");
        assert!(fault.is_some_and(is_hang), "{name}");
    }
}
