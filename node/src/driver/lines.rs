//! What the user is told about a command's waits and its end.

use std::path::Path;

use rumormill::base::time::Time;
use rumormill_supervisor::{Awaited, Line};
use tracing::{Level, enabled, info, warn};

use super::scripts::Scripts;
use crate::console::span;
use crate::daemon::report::wait::WaitLine;
use crate::script::message::{Farewell, Held};
use crate::storage::backups;
use crate::storage::file::command_for;

/// Prints a line of the supervisor.
pub(super) fn say(line: &Line, now: Time, scripts: &Scripts) {
    match line {
        Line::Error(message) => say!("error: {message}"),
        // `local` logs only warnings, but these waits can last minutes.
        Line::Waiting(wait)
            if matches!(wait.on, Awaited::LastSteps | Awaited::Round | Awaited::Progress)
                && enabled!(Level::WARN)
                && !enabled!(Level::INFO) =>
        {
            say!("{}", WaitLine::new(wait, now));
        }
        Line::Waiting(wait) if wait.deadline().is_some() || wait.on == Awaited::Progress => {
            info!("{}", WaitLine::new(wait, now))
        }
        Line::Waiting(wait) => say!("{}; Ctrl-C ends this", WaitLine::new(wait, now)),
        Line::TimeUp(awaited) => say!("error: time is up while waiting for {awaited}"),
        Line::Overdue(awaited) => {
            say!("error: waiting for {awaited} takes too long; the same command tries again");
        }
        Line::Stopping => say!("stopping (a second signal stops at once)"),
        Line::Farewell => {
            let sessions = scripts.sessions();
            let farewells = Vec::from_iter(sessions.iter().map(|session| session.farewell()));
            if let Some(line) = last_line(&farewells, scripts.directory().as_deref()) {
                say!("{line}");
            }
            if let Some(problem) = scripts.outgrown() {
                say!(
                    "error: {problem}, so the run lacks its training; scale the inputs and targets, or let that tensor begin near its final size"
                );
            }
        }
        Line::Restart { code, pause } => {
            let pause = span(pause.as_secs_f64());
            warn!("your script has failed with code {code}; it starts again in {pause}");
        }
        Line::GivenUp { code, crashes: None } => say!(
            "error: your script has failed with code {code} after the run's end, so it is not started again"
        ),
        Line::GivenUp { code, crashes: Some(crashes) } => say!(
            "error: your script has failed {crashes} times in a row, last with code {code}; its lines above say why. `rumormill resume` tries again"
        ),
        Line::Following => say!("\nthe run's creator goes on in a new run, and this node follows"),
    }
}

/// The note for a member whose script has ended without a step, although it has trained here before.
pub(super) fn no_steps_left(directory: &Path) -> String {
    let mut text = format!(
        "your script has ended without a step, as it does if its checkpoint is final, so nothing was sent; `{}` serves the run \
         to other members without the script",
        command_for("node --stay", directory)
    );
    let folder = backups::folder(directory);
    if folder.read_dir().is_ok_and(|mut files| files.next().is_some()) {
        text += &format!(". Weights with steps that the run lacks are in {}", folder.display());
    }
    text
}

/// What is true of the scripts' own models. `directory` is the data directory of their node.
pub fn last_line(farewells: &[Option<Farewell>], directory: Option<&Path>) -> Option<String> {
    let (first, count) = (farewells.first()?.as_ref()?, farewells.len());
    let is_same = |own: &Farewell| (own.weights, &own.hash) == (first.weights, &first.hash);
    let are_alike = count > 1 && farewells.iter().all(|own| own.as_ref().is_some_and(is_same));
    // The model of `local` has no data directory. A line before has named its file.
    let last = directory.map_or("the agreed model's file has".into(), |directory| {
        format!("`{}` writes", command_for("export", directory))
    });
    let line = match first.weights {
        Held::Last if are_alike => {
            format!("all {count} scripts have ended with the run's last model")
        }
        Held::Last if count > 1 => {
            "your script has ended with the run's last model, but not all others have".into()
        }
        Held::Last => "your script has ended with the run's last model".into(),
        Held::Agreed => format!(
            "your script has ended with an agreed model, but not with the run's last one; {last} that"
        ),
        Held::Loaded => format!(
            "your script has ended with weights that it has loaded or written, such as its best checkpoint{}; {last} the run's last ones",
            match (count, are_alike) {
                (1, _) => "",
                (_, true) => ", and all others with the same",
                (_, false) => ", and not all others with the same",
            }
        ),
        Held::Own => {
            format!("your script has ended with weights of its own; {last} the agreed ones")
        }
        Held::Alone => {
            "your script has trained its last model without the other members, so only the script has that model".into()
        }
    };
    Some(if first.has_others { line + "; it has also trained another model alone" } else { line })
}

/// What has happened to a script with this exit code, if that stands for a signal. A shell would say it, and the script cannot.
pub(super) fn signal_text(code: u8) -> Option<String> {
    let memory =
        "The likely cause is too little memory; use smaller minibatches, or close other programs";
    let (name, cause) = match code.checked_sub(128).filter(|_| cfg!(unix))? {
        9 => (" (SIGKILL)", memory),
        6 => (
            " (SIGABRT)",
            "The likely cause is too little memory, or an error in a library; its last lines may say more",
        ),
        11 => (
            " (SIGSEGV)",
            "The likely cause is too little memory, or an error in a library; `python -X faulthandler` shows where",
        ),
        15 => (" (SIGTERM)", "Another program has ended it, perhaps one that guards the memory"),
        // A user's Ctrl-C, and a pipe whose reader has ended.
        2 | 13 => return None,
        1..=31 => ("", memory),
        _ => return None,
    };
    Some(format!("was ended by signal {}{name}. {cause}", code - 128))
}
