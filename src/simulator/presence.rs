//! Schedules of presence: when honest members pause, sleep or start, and how fast all members are.

use rumormill::base::sample::KeyedRng;
use rumormill::base::time::Time;
use serde::{Deserialize, Serialize};

use super::network::{Action, Simulation, Trainer};

/// How honest members come and go.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Presence {
    /// They all train evenly.
    Even,
    /// They pause together, as for an evaluation. Their nodes go on.
    Together,
    /// They pause in turn, and their pauses overlap.
    InTurn,
    /// Some begin to train late.
    Late,
    /// Some machines sleep, with their nodes.
    Sleep,
    /// Their speeds differ up to tenfold.
    Uneven,
}

/// The number of times that members pause.
const PAUSES: usize = 3;

impl Presence {
    /// Plans this schedule for the `honest` nodes of a network that has not started. Their steps would take `span_s` seconds.
    pub fn plan<T: Trainer>(
        self,
        network: &mut Simulation<T>,
        honest: &[usize],
        span_s: f64,
        rng: &mut KeyedRng,
    ) {
        let time = |part: f64| Time::from_secs_f64(part * span_s);
        // The longest pause outlasts the run, if that goes on without them.
        let length = [0.3, 1.0, 2.0][rng.index(3) as usize];
        let mut at = 0.0;
        for pause in 0..PAUSES {
            at += 0.1 + 0.35 * rng.unit_f64();
            for (turn, &node) in honest.iter().enumerate() {
                let (is_drawn, pause_at) = (rng.index(2) == 0, |at: f64| {
                    (time(at), Action::Pause { node, length: time(length) })
                });
                let actions = match self {
                    Presence::Together => vec![pause_at(at)],
                    Presence::InTurn => {
                        vec![pause_at(at + length * turn as f64 / honest.len() as f64)]
                    }
                    Presence::Late if pause == 0 && is_drawn => vec![pause_at(0.0)],
                    Presence::Sleep if is_drawn => {
                        vec![
                            pause_at(at),
                            (time(at), Action::Partition([node].into())),
                            (time(at + length), Action::Heal),
                        ]
                    }
                    Presence::Uneven if pause == 0 => {
                        let host = &mut network.nodes[node];
                        host.pass_time = Time(host.pass_time.0 * [1, 3, 10][rng.index(3) as usize]);
                        Vec::new()
                    }
                    _ => Vec::new(),
                };
                actions.into_iter().for_each(|(at, action)| network.plan(at, action));
            }
            at += length;
        }
    }
}
