//! The training scripts of this machine: their processes, and the session of each one's present training.

use std::path::{Path, PathBuf};
use std::sync::mpsc::Sender;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use parking_lot::Mutex;
use rumormill_supervisor::{Event, Means, ScriptPhase, Signal};
use tempfile::TempDir;

use super::ScriptCommand;
use super::lines::{no_steps_left, signal_text};
use super::signals::Signals;
use crate::console::{refuse_if, usage};
use crate::prepare::prepared::cores;
use crate::prepare::script::FORWARD_ONLY;
use crate::prepare::script::{FIXED_NAME, needs_old_tensors};
use crate::script::process::{self, PARENT, Process};
use crate::script::{Connection, Session, TRAINING};
use crate::storage::log::LOG_NAME;
use crate::system::Stream;
use crate::system::memory::available;

/// The failure of another script is reported unless the first one fails in the same way within this time.
const SAME_FAILURE_WAIT: Duration = Duration::from_secs(2);

/// The driver and its job both use this. No lock is held during a wait.
#[derive(Default)]
pub(super) struct Scripts {
    command: OnceLock<ScriptCommand>,
    /// The private folder of their sockets and files.
    folder: OnceLock<TempDir>,
    /// Empty if the script is this program's parent.
    processes: OnceLock<Vec<Arc<Process>>>,
    sessions: Mutex<Vec<Arc<Session>>>,
    /// The data directory of their node, once it is known.
    directory: Mutex<Option<PathBuf>>,
    /// Whether they are started again after a crash.
    are_restarted: bool,
}

impl Scripts {
    pub(super) fn new(are_restarted: bool) -> Scripts {
        Scripts { are_restarted, ..Scripts::default() }
    }

    /// Notes how the scripts are to be started.
    pub(super) fn plan(&self, command: ScriptCommand) -> Result<rumormill_supervisor::Scripts> {
        let is_parent = command.words == [PARENT];
        refuse_if(
            is_parent && command.count > 1,
            "`-- -` is one script; name its command for several nodes",
        )?;
        let folder = process::new_folder()?;
        self.folder.get_or_init(|| folder);
        if let Some(directory) = &command.directory {
            self.note_directory(directory);
        }
        let count = self.command.get_or_init(|| command).count;
        Ok(match is_parent {
            true => rumormill_supervisor::Scripts::Parent,
            false => rumormill_supervisor::Scripts::Children(count),
        })
    }

    fn planned(&self) -> Result<(&ScriptCommand, &Path)> {
        let folder = self.folder.get().map(TempDir::path);
        self.command.get().zip(folder).context("the command has no script")
    }

    /// Starts the processes. The end of each one is sent to `events`.
    pub(super) fn start(&self, events: &Sender<Event>, signals: &Signals) -> Result<()> {
        let (ScriptCommand { words, place, count, is_stdout_reserved, .. }, folder) =
            self.planned()?;
        let threads = (cores() / count).max(1);
        let all =
            process::start(words, place.as_ref(), *count, threads, *is_stdout_reserved, folder)?;
        if let Err(error) = signals.listen() {
            all.iter().for_each(|process| process.kill());
            return Err(error);
        }
        for (number, process) in all.iter().cloned().enumerate() {
            let first = Arc::clone(&all[0]);
            let events = events.clone();
            std::thread::spawn(move || {
                let code = process.wait();
                if !process.was_ended() {
                    tell_unseen_failure(number, &process, &first);
                }
                let _ = events.send(Event::ScriptExited { number, code });
            });
        }
        self.processes.get_or_init(|| all);
        Ok(())
    }

    fn processes(&self) -> &[Arc<Process>] {
        self.processes.get().map_or(&[], Vec::as_slice)
    }

    pub(super) fn sessions(&self) -> Vec<Arc<Session>> {
        self.sessions.lock().clone()
    }

    /// Why the run could not hold the weights of a script, if that is so.
    pub(super) fn outgrown(&self) -> Option<String> {
        self.sessions.lock().iter().find_map(|session| session.outgrown.get().cloned())
    }

    pub(super) fn note_directory(&self, directory: &Path) {
        *self.directory.lock() = std::path::absolute(directory).ok();
    }

    pub(super) fn directory(&self) -> Option<PathBuf> {
        self.directory.lock().clone()
    }

    /// Waits until the scripts begin a training, or end. Returns whether there is one.
    pub(super) fn open_training(&self) -> Result<bool> {
        let sessions = self.sessions();
        if sessions.is_empty() {
            return self.open_first();
        }
        let mut has_next = false;
        for (number, session) in sessions.iter().enumerate() {
            if let Some(connection) = session.connection()
                && let Some(next) = self.open(connection, number, false)?
            {
                self.sessions.lock()[number] = next;
                has_next = true;
            }
        }
        Ok(has_next)
    }

    /// The first training needs all scripts.
    fn open_first(&self) -> Result<bool> {
        if self.processes().is_empty() {
            let session = self.open(first_connection(process::parent()?)?, 0, true)?;
            let session =
                session.context("your script has ended before it has described its model")?;
            self.sessions.lock().push(session);
        }
        for (number, process) in self.processes().iter().enumerate() {
            let connection = process.connection()?.map(first_connection).transpose()?;
            let session = connection.map(|connection| self.open(connection, number, true));
            let Some(session) = session.transpose()?.flatten() else {
                return self.explain_no_step(process).map(|()| false);
            };
            self.sessions.lock().push(session);
        }
        Ok(true)
    }

    /// Opens the session of a script. `None` if it ends instead.
    fn open(
        &self,
        from: Connection,
        number: usize,
        is_first: bool,
    ) -> Result<Option<Arc<Session>>> {
        let (command, folder) = self.planned()?;
        let run = command.run.as_ref().filter(|_| is_first);
        let is_old = |description: &_| run.is_some_and(|run| needs_old_tensors(run, description));
        // Only the first script writes the tensors that exports need.
        let fixed = (number == 0).then(|| folder.join(FIXED_NAME));
        let mut session =
            Session::open(from, fixed.as_deref(), command.count - number, available(), is_old)?;
        if let Some(session) = &mut session {
            session.is_forced = command.are_forced;
            session.is_restarted = self.are_restarted && !self.processes().is_empty();
        }
        Ok(session.map(Arc::new))
    }

    /// A script that fails says why itself. One that has trained here before may have a final checkpoint.
    fn explain_no_step(&self, process: &Process) -> Result<()> {
        if process.wait() != 0 {
            return Ok(());
        }
        match self.directory() {
            Some(directory) if process.is_hooked() && directory.join(LOG_NAME).exists() => {
                say!("{}", no_steps_left(&directory));
                Ok(())
            }
            _ => bail!(
                "your script has ended without a step; it must call `step` of a torch.optim.Optimizer, with PyTorch 2 or newer, and \
                 in a Python that reads PYTHONPATH. {FORWARD_ONLY}"
            ),
        }
    }

    /// The numbers of the scripts that wait for a node, or will at their first step.
    pub(super) fn stuck(&self) -> Vec<usize> {
        let sessions = self.sessions.lock();
        let is_stuck = |number: &usize| {
            self.processes().get(*number).is_none_or(|process| process.code().is_none())
                && sessions.get(*number).is_none_or(|session| !session.has_last_model())
        };
        (0..self.command.get().map_or(0, |command| command.count)).filter(is_stuck).collect()
    }

    /// The phase of the script that is nearest to its end.
    pub(super) fn phase(&self) -> ScriptPhase {
        self.sessions.lock().iter().map(|session| session.phase()).max().unwrap_or_default()
    }

    pub(super) fn forward(&self, signal: Signal) {
        for process in self.processes() {
            process.forward(signal);
        }
    }

    pub(super) fn end(&self, number: usize, means: Means) {
        let Some(process) = self.processes().get(number) else { return };
        match means {
            Means::Terminate => process.forward(Signal::Terminate),
            Means::HangUp => process.hang_up(),
            Means::Kill => process.kill(),
        }
    }

    pub(super) fn remove_folder(&self) {
        if let Some(folder) = self.folder.get() {
            let _ = std::fs::remove_dir_all(folder.path());
        }
    }
}

/// The connection to a script that has just started.
fn first_connection(socket: Stream) -> Result<Connection> {
    let first = std::env::var(TRAINING).map_or(Ok(1), |text| text.parse()).unwrap_or(0_u32);
    ensure!(first > 0, usage(format!("{TRAINING} must be a number from 1 on")));
    Ok(Connection::new(socket.try_clone()?, socket, first - 1))
}

/// Reports the end of a script if the user would not see why: a signal has killed it, or its output goes into a file.
fn tell_unseen_failure(number: usize, process: &Process, first: &Process) {
    let code = process.wait();
    match (signal_text(code), number) {
        (Some(text), 0) => say!("error: your script {text}"),
        (Some(text), _) => say!("error: the script of member {number} {text}"),
        (None, _) => {}
    }
    // The same failure of the first script is on the screen, or soon will be.
    if (1..128).contains(&code)
        && first.wait_for(SAME_FAILURE_WAIT) != Some(code)
        && let Some(lines) = process.last_lines()
    {
        say!("the script of member {number} has ended with code {code}:{lines}");
    }
}
