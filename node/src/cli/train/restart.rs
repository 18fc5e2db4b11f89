//! A member in the background begins its script again after a crash.
//!
//! Its node stops without leaving the run, so it keeps its vote. After a pause, the process replaces itself with the same command.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use parking_lot::Mutex;

use super::save;
use crate::cli::admin::resume::repeated;
use crate::cli::common::directory::home;
use crate::cli::common::signal::{signal, was_signalled};
use crate::cli::common::which_run::command_for;
use crate::storage::running::Registration;

/// The variable that asks for restarts. It has the number of crashes in a row. If it is empty, a person watches the first start.
pub(crate) const CRASHES: &str = "RUMORMILL_CRASHES";

/// The variable with the data directory of the last start.
const DIRECTORY: &str = "RUMORMILL_CRASHED_IN";

/// A member gives up after this number of crashes in a row. The pause doubles from a second on.
const CRASHES_MAX: u32 = 5;

/// A script that has lasted this long has not crashed in a row.
const STEADY: Duration = Duration::from_secs(300);

/// The exit code of a member that gives up: training has failed. No service starts it again.
const GIVEN_UP: u8 = 6;

/// The data directory of this process's node, once it has started.
static STARTED: Mutex<Option<PathBuf>> = Mutex::new(None);

/// Whether this process is to start again after its script has crashed.
pub(super) fn is_wanted() -> bool {
    std::env::var_os(CRASHES).is_some()
}

/// Notes that the node of a data directory has started.
pub(super) fn note_start(directory: &Path) {
    *STARTED.lock() = std::path::absolute(directory).ok();
}

/// The data directory of the node that this process has started, if it has.
pub(super) fn started() -> Option<PathBuf> {
    STARTED.lock().clone()
}

/// Whether the run of a data directory has ended, so that no script is to be started in the background. The user is told.
pub(super) fn has_ended(directory: &Path) -> bool {
    let has_ended = is_wanted() && save::has_ended(directory);
    if has_ended {
        say!(
            "the run has ended, so its script is not started again; `{}` writes the model",
            command_for("export", directory)
        );
    }
    has_ended
}

/// Does the work, which returns the exit code and whether that is the code of a crashed script. After a crash, this returns only if
/// there is no further start.
pub(super) fn around(work: impl FnOnce() -> Result<(u8, bool)>) -> Result<u8> {
    let earlier = std::env::var_os(DIRECTORY).map(PathBuf::from);
    // `list` and `stop` find the member while its script loads, too.
    let listed =
        |directory: &Option<PathBuf>| Registration::new(&home().ok()?, directory.as_ref()?).ok();
    let (began, loading) = (Instant::now(), listed(&earlier));
    let (code, has_crashed) = work()?;
    drop(loading);
    let directory = STARTED.lock().take().or(earlier);
    let before: Option<u32> = std::env::var(CRASHES).ok().and_then(|count| count.parse().ok());
    if !is_wanted() || !has_crashed || was_signalled() || (before.is_none() && directory.is_none())
    {
        return Ok(code);
    }
    let crashes = 1 + before.filter(|_| began.elapsed() < STEADY).unwrap_or(0);
    if directory.as_ref().is_some_and(|directory| save::has_ended(directory)) {
        say!(
            "error: your script has failed with code {code} after the run's end, so it is not started again"
        );
        return Ok(GIVEN_UP);
    }
    if crashes >= CRASHES_MAX {
        say!(
            "error: your script has failed {crashes} times in a row, last with code {code}; its lines above say why. `rumormill resume` tries again"
        );
        return Ok(GIVEN_UP);
    }
    let (pause, pausing) = (Duration::from_secs(1 << (crashes - 1)), listed(&directory));
    tracing::warn!(
        "your script has failed with code {code}; it starts again in {} s",
        pause.as_secs()
    );
    if crate::cli::runtime()?
        .block_on(async { tokio::time::timeout(pause, signal()).await })
        .is_ok()
    {
        return Ok(0);
    }
    let mut command = Command::new(std::env::current_exe().context("cannot find this program")?);
    command.args(repeated(std::env::args().collect())).env(CRASHES, crashes.to_string());
    command.envs(directory.map(|directory| (DIRECTORY, directory)));
    drop(pausing);
    crate::system::replace_with(&mut command).context("cannot start again")
}
