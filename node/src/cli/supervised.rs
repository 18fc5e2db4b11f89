//! Gives a command to the driver, with the settings that its flags and its environment ask for.
//!
//! A command that starts again replaces its process, so two variables carry over what it must know.

use std::process;

use anyhow::{Context, Result};
use rumormill::base::time::Time;
use rumormill_supervisor::{DEADLINES, Restarts, Settings};

use crate::console::refuse_if;
use crate::driver::{self, Command, End};
use crate::launch::command_line::{CRASHES, repeated};
use crate::member::directory::home;

/// The variable with the seconds that are left of `--timeout`.
const TIME_LEFT: &str = "RUMORMILL_TIME_LEFT";

/// Runs a command to its end. One that `follows` starts again if its run goes on in a new one.
pub(super) fn run(command: impl Command, timeout_s: Option<f64>, follows: bool) -> Result<u8> {
    refuse_if(
        timeout_s.is_some_and(|seconds| !(seconds > 0.0 && seconds.is_finite())),
        "--timeout must be a positive number",
    )?;
    let left_s = std::env::var(TIME_LEFT).ok().and_then(|seconds| seconds.parse::<f64>().ok());
    let timeout =
        timeout_s.map(|seconds| Time::from_secs_f64(seconds.min(left_s.unwrap_or(seconds))));
    let restarts = match std::env::var(CRASHES) {
        Ok(crashes) => crashes.parse().map_or(Restarts::OnceStarted, Restarts::After),
        Err(_) => Restarts::Never,
    };
    let settings = Settings { timeout, restarts, follows, deadlines: DEADLINES };
    match driver::run(command, settings, home().ok())? {
        End::Exit(code) => Ok(code),
        End::Again { crashes, time_left } => {
            let program = std::env::current_exe().context("cannot find this program")?;
            let mut again = process::Command::new(program);
            again.args(repeated(std::env::args().collect()));
            again.envs(crashes.map(|crashes| (CRASHES, crashes.to_string())));
            again.envs(time_left.map(|time| (TIME_LEFT, time.as_secs_f64().to_string())));
            crate::system::replace_with(&mut again).context("cannot start again")
        }
    }
}
