//! A script's life at its node, from its first step to its exit.
//!
//! ```text
//!            arrives            release             exits
//! Training ──────────► Arrived ─────────► Released ───────► Exiting ─┐
//!   │  ▲                                     │                       ├─► Gone
//!   │  └────────────── goes on ──────────────┘                       │
//!   └── last ──► Leaving ────────────────────────────────────────────┘
//! ```

use crate::sparse::job::Delay;
use crate::sparse::progress::Pause;

/// A script that has ended its loop waits for others for at most this number of rounds.
const ARRIVED_ROUNDS_MAX: u8 = 16;

/// Where a script is.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Life {
    /// It takes steps. One that `has_gone_on` to another loop has had no round of it yet, so the end of the last loop is not its end.
    Training {
        has_gone_on: bool,
    },
    /// It has taken its last steps, and waits for the model that they are in. This number of fragments still lacks them.
    Leaving(u8),
    /// It has ended its loop, and waits for the run's pause. It has sent its residual in this number of further rounds.
    Arrived(u8),
    /// It has the agreed model, and may go on or exit.
    Released,
    /// It exits, and waits until the run knows that.
    Exiting,
    Gone,
}

/// What the run or the script does.
#[derive(Clone, Copy, Debug)]
pub(super) enum Cue {
    Round(Round),
    /// The next round is late.
    Delayed(Delay),
    Paused(Pause),
    RunEnded,
    /// The script has ended its loop.
    Arrives,
    /// It has taken its last steps, which this number of further rounds must send. `None` if there are no such steps.
    Last(Option<u8>),
    /// It begins another loop.
    GoesOn,
    Exits {
        is_in_round: bool,
    },
    /// Its process has ended.
    Left,
}

/// A round that begins.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Round {
    pub(super) fragments: u8,
    /// Whether it is for the steps of a cut that came too late.
    pub(super) resends: bool,
    /// Whether it has no steps, and the script's protocol knows no such round.
    pub(super) is_empty: bool,
    /// Whether the run has yet to get steps of the script, and whether that has ended with its own weights.
    pub(super) has_backlog: bool,
    pub(super) holds_own: bool,
    pub(super) is_pause_near: bool,
}

/// What the node does then.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Act {
    Nothing,
    /// Lets the script take the round's steps.
    HandOut,
    /// Makes a record of the residual alone. It stands for the round's steps, or for none.
    Flush {
        has_steps: bool,
    },
    /// Makes such a record, and states that the script goes on. The others are not to end with a model that it did not wait for.
    SendRest,
    /// Lets the script go on without its next round.
    TrainOn,
    /// Gives it the agreed model, which the other scripts may get, too.
    Release {
        is_common: bool,
    },
    /// Gives it its last model.
    Finish,
    /// The script has said something that was not due.
    Refuse,
}

impl Life {
    pub(super) fn next(self, cue: Cue) -> (Life, Act) {
        use Life::{Arrived, Exiting, Gone, Leaving, Released, Training};
        let (flush, finish) = (|has_steps| Act::Flush { has_steps }, (Gone, Act::Finish));
        let release = |is_common| (Released, Act::Release { is_common });
        match (self, cue) {
            (Gone, _) | (_, Cue::Left) => (Gone, Act::Nothing),
            (_, Cue::RunEnded | Cue::Last(None)) => finish,
            (_, Cue::Last(Some(unsent))) => (Leaving(unsent), Act::Nothing),
            (_, Cue::Arrives) => (Arrived(0), Act::Nothing),

            (Training { .. }, Cue::Round(round)) if round.resends => (self, flush(true)),
            (Training { .. }, Cue::Round(round)) if round.is_empty => (self, Act::Nothing),
            (Training { .. }, Cue::Round(_)) => (Training { has_gone_on: false }, Act::HandOut),
            (Training { .. }, Cue::Delayed(_)) => (self, Act::TrainOn),
            (Training { has_gone_on: false }, Cue::Paused(pause)) if pause.is_over => finish,

            (Leaving(_), Cue::Round(round)) if round.has_backlog => (self, flush(false)),
            (Leaving(0), Cue::Round(_)) | (Leaving(_), Cue::Paused(_)) => finish,
            (Leaving(unsent), Cue::Round(round)) => {
                (Leaving(unsent.min(round.fragments) - 1), flush(true))
            }

            (Arrived(rounds), Cue::Round(round)) => {
                let most =
                    if round.is_pause_near { ARRIVED_ROUNDS_MAX } else { round.fragments - 1 };
                if rounds < most { (Arrived(rounds + 1), flush(false)) } else { release(false) }
            }
            (Arrived(_), Cue::Delayed(Delay::TooLong | Delay::Endless)) => release(false),
            (Arrived(_), Cue::Paused(_)) => release(true),

            (Released | Exiting, Cue::Round(round)) if round.has_backlog && round.holds_own => {
                (self, Act::SendRest)
            }
            (Released, Cue::Round(_)) => (self, Act::HandOut),
            (Released, Cue::GoesOn) => (Training { has_gone_on: true }, Act::Nothing),
            (Released, Cue::Exits { is_in_round: false }) => (Exiting, Act::Nothing),
            (Released, Cue::Exits { is_in_round: true }) | (Exiting, Cue::Round(_)) => finish,
            (Exiting, Cue::Paused(pause)) if pause.knows_exit => finish,

            (_, Cue::Delayed(_) | Cue::Paused(_)) => (self, Act::Nothing),
            (_, Cue::GoesOn | Cue::Exits { .. }) => (self, Act::Refuse),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Act::{Finish, HandOut, Nothing, Refuse, SendRest};
    use super::*;

    fn round(change: impl FnOnce(&mut Round)) -> Cue {
        let mut round = Round { fragments: 2, ..Round::default() };
        change(&mut round);
        Cue::Round(round)
    }

    fn pause(is_over: bool, knows_exit: bool) -> Cue {
        Cue::Paused(Pause { step: 9, is_over, knows_exit })
    }

    #[test]
    fn a_script_lives_to_its_end_in_each_way() {
        let (next, exits) = (round(|_| {}), Cue::Exits { is_in_round: false });
        let (near, over) = (round(|own| own.is_pause_near = true), pause(true, false));
        let behind = round(|own| (own.has_backlog, own.holds_own) = (true, true));
        let [rest, last] = [false, true].map(|has_steps| Act::Flush { has_steps });
        let [alone, common] = [false, true].map(|is_common| Act::Release { is_common });
        let arrives = (Cue::Arrives, Nothing);
        for (case, story) in [
            (
                "with the others",
                vec![
                    arrives,
                    (near, rest),
                    (near, rest),
                    (pause(false, false), common),
                    (exits, Nothing),
                    (over, Nothing),
                    (pause(false, true), Finish),
                ],
            ),
            (
                "long before them",
                vec![arrives, (next, rest), (next, alone), (exits, Nothing), (next, Finish)],
            ),
            (
                "far ahead of the run",
                vec![
                    arrives,
                    (Cue::Delayed(Delay::TooLong), alone),
                    (exits, Nothing),
                    (behind, SendRest),
                    (next, Finish),
                ],
            ),
            (
                "after a second loop",
                vec![
                    arrives,
                    (over, common),
                    (Cue::GoesOn, Nothing),
                    (over, Nothing),
                    (next, HandOut),
                    (over, Finish),
                ],
            ),
            (
                "without a known length",
                vec![(Cue::Last(Some(1)), Nothing), (behind, rest), (next, last), (next, Finish)],
            ),
            (
                "killed",
                vec![
                    (exits, Refuse),
                    (Cue::Left, Nothing),
                    (next, Nothing),
                    (Cue::RunEnded, Nothing),
                ],
            ),
        ] {
            let mut life = Life::Training { has_gone_on: false };
            for (at, (cue, expected)) in story.into_iter().enumerate() {
                let act;
                (life, act) = life.next(cue);
                assert_eq!(act, expected, "{case}, at {at}");
            }
            assert_eq!(life, Life::Gone, "{case}");
        }
    }
}
