//! Lets `status`, `list` and `stop` find a command while its node does not run.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rumormill_supervisor::{Awaited, Wait};
use serde::{Deserialize, Serialize};

use crate::daemon::report::wait::{ShownWait, WaitLine};
use crate::storage::file::oldest;
use crate::storage::running::{self, Registration};

/// A wait, as other processes read it.
#[derive(Serialize, Deserialize)]
struct NotedWait {
    line: WaitLine,
    /// When it ends, if that time is fixed.
    until: Option<SystemTime>,
}

/// The entries of this process.
pub(super) struct Listing {
    /// The folder of all data directories.
    home: Option<PathBuf>,
    restarted: Option<Registration>,
    waiting: Option<(Wait, Registration)>,
}

impl Listing {
    pub(super) fn new(home: Option<PathBuf>) -> Listing {
        Listing { home, restarted: None, waiting: None }
    }

    /// Lists a member whose script is started again as running, so that `stop` ends it.
    pub(super) fn list_restarted(&mut self, directory: Option<&Path>) {
        // All entries of a process have one name, so the old one must go first.
        self.restarted = None;
        if let Some((home, directory)) = self.home.as_ref().zip(directory) {
            self.restarted = Registration::new(home, directory).ok();
        }
    }

    /// Notes the command's wait. Without a place for that, only `status` and `list` miss it.
    pub(super) fn show(&mut self, shown: ShownWait, directory: Option<&Path>) {
        if self.waiting.as_ref().is_some_and(|(wait, _)| *wait == shown.wait) {
            return;
        }
        self.hide();
        // The user sees a question anyway, and `stop` must not be followed by a line about the command's last moments.
        if matches!(shown.wait.on, Awaited::User | Awaited::ScriptExit) {
            return;
        }
        let Some((home, directory)) = self.home.as_ref().zip(directory) else { return };
        let line = shown.line();
        let left = shown.wait.deadline().and(line.seconds_left).map(Duration::from_secs_f64);
        let until = left.and_then(|left| SystemTime::now().checked_add(left));
        let text = serde_json::to_string(&NotedWait { line, until }).unwrap_or_default();
        let entry = Registration::waiting(home, oldest(directory), &text);
        self.waiting = entry.ok().map(|entry| (shown.wait, entry));
    }

    /// The node runs, and tells the wait itself.
    pub(super) fn hide(&mut self) {
        self.waiting = None;
    }
}

/// A command whose node does not run now.
pub(crate) struct WaitingCommand {
    /// Its data directory, without links.
    pub(crate) directory: PathBuf,
    pub(crate) process: u32,
    pub(crate) wait: WaitLine,
}

/// The commands of this user that wait without a node. `home` is the folder of all data directories.
pub(crate) fn waiting_commands(home: &Path) -> Vec<WaitingCommand> {
    let read = |(directory, process, text): (PathBuf, u32, String)| {
        let NotedWait { mut line, until } = serde_json::from_str(&text).ok()?;
        if let Some(until) = until {
            let left = until.duration_since(SystemTime::now()).unwrap_or_default();
            line.seconds_left = Some(left.as_secs_f64().ceil());
        }
        Some(WaitingCommand { directory, process, wait: line })
    };
    running::waits(home).into_iter().filter_map(read).collect()
}
