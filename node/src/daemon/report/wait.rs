//! The wait of a command, with its limit.

use std::fmt;
use std::time::Instant;

use rumormill::base::time::Time;
use rumormill_supervisor::{Limit, Wait};
use serde::{Deserialize, Serialize};

use crate::console::span;

/// The supervisor's wait, with the moment from which its times count.
#[derive(Clone, Copy, Debug)]
pub struct ShownWait {
    pub(crate) wait: Wait,
    pub(crate) began: Instant,
}

impl ShownWait {
    pub(crate) fn line(&self) -> WaitLine {
        WaitLine::new(&self.wait, Time::from_secs_f64(self.began.elapsed().as_secs_f64()))
    }
}

/// The wait of a command, as the log, `status` and the page show it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WaitLine {
    /// What it waits for.
    pub on: String,
    /// The most seconds that it still waits, if there is a limit.
    pub seconds_left: Option<f64>,
    /// What follows at that limit.
    pub then: Option<String>,
}

impl WaitLine {
    pub(crate) fn new(wait: &Wait, now: Time) -> WaitLine {
        let left = match wait.until {
            Limit::At(deadline) => Some(deadline.since(now)),
            Limit::Silence(limit) => Some(limit),
            Limit::None => None,
        };
        WaitLine {
            on: wait.on.to_string(),
            seconds_left: left.map(|left| left.as_secs_f64().ceil()),
            then: left.map(|_| wait.then.to_string()),
        }
    }
}

impl fmt::Display for WaitLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.seconds_left.zip(self.then.as_ref()) {
            Some((left, then)) => {
                write!(f, "waiting up to {} for {}; then {then}", span(left), self.on)
            }
            None => write!(f, "waiting for {}", self.on),
        }
    }
}
