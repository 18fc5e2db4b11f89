//! Runs a command around the training scripts of this machine. Their signals and exit codes are as they would be without it.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use rumormill::run::manifest::Manifest;

use crate::cli::common::signal::{is_awaited, leave_to_scripts, note_signal, was_signalled};
use crate::cli::common::which_run::command_for;
use crate::config::prepared::cores;
use crate::config::script::FIXED_NAME;
use crate::config::script::needs_old_tensors;
use crate::console::refuse_if;
use crate::script::message::{Farewell, Held};
use crate::script::process::{self, PARENT, Process};
use crate::script::{Connection, Session, Workplace};
use crate::system::memory::available;
use crate::system::{Signal, Signals, Stream};

/// The failure of another script is reported unless the first one fails in the same way within this time.
const SAME_FAILURE_WAIT: Duration = Duration::from_secs(2);

/// The variable with the number of a script's first training, from 1. A script that resumes may skip earlier ones.
pub(super) const TRAINING: &str = "RUMORMILL_TRAINING";

/// The scripts of this machine, each in its present training.
#[derive(Default)]
pub(crate) struct Scripts<'a> {
    /// Empty if the command has no script.
    pub(crate) sessions: Vec<Arc<Session>>,
    /// The run that they have joined at first, if it existed.
    run: Option<&'a Manifest>,
    /// Where the first script writes the tensors that only exports need.
    fixed: PathBuf,
    /// Whether a node restarts them after a crash.
    are_restarted: bool,
}

impl Scripts<'_> {
    /// Opens the session of a script, of which there are `count`. `None` if it ends instead.
    fn open(&self, from: Connection, number: usize, count: usize) -> Result<Option<Arc<Session>>> {
        let is_old = |own: &_| self.run.is_some_and(|run| needs_old_tensors(run, own));
        let fixed = (number == 0).then_some(&*self.fixed);
        let mut session = Session::open(from, fixed, count - number, available(), is_old)?;
        session.iter_mut().for_each(|own| own.is_restarted = self.are_restarted);
        Ok(session.map(Arc::new))
    }

    /// Waits until each script has ended, or has begun another training. Returns whether any has. Their nodes must have ended.
    pub(super) fn go_on(&mut self) -> Result<bool> {
        if was_signalled() || !self.sessions.iter().all(|session| session.has_last_model()) {
            return Ok(false);
        }
        let (count, mut goes_on) = (self.sessions.len(), false);
        self.run = None;
        for number in 0..count {
            let next = self.sessions[number].connection().map(|own| self.open(own, number, count));
            if let Some(next) = next.transpose()?.flatten() {
                (self.sessions[number], goes_on) = (next, true);
            }
        }
        Ok(goes_on)
    }
}

/// The connection to a script that has just started.
fn connection(socket: Stream) -> Result<Connection> {
    let first = std::env::var(TRAINING).map_or(Ok(1), |text| text.parse()).unwrap_or(0_u32);
    ensure!(first > 0, crate::console::usage(format!("{TRAINING} must be a number from 1 on")));
    Ok(Connection::new(socket.try_clone()?, socket, first - 1))
}

/// Starts `count` scripts, and does the work as soon as all are at their first step. Then waits for the scripts that need no node
/// any more, and ends the others. Returns the first exit code that is not zero, and whether that is a script's. If stdout `is_reserved`, no
/// script writes to it. `run` is the run that they join, if it exists.
pub(crate) fn around(
    words: &[String],
    place: Option<&Workplace>,
    count: usize,
    is_reserved: bool,
    run: Option<&Manifest>,
    work: impl FnOnce(&mut Scripts<'_>) -> Result<u8>,
) -> Result<(u8, bool)> {
    let folder = process::new_folder()?;
    let mut scripts = Scripts { run, fixed: folder.path().join(FIXED_NAME), ..Scripts::default() };
    if words == [PARENT] {
        refuse_if(count > 1, "`-- -` is one script; name its command for several nodes")?;
        let session = scripts.open(connection(process::parent()?)?, 0, 1)?;
        let session = session.context("your script has ended before it has described its model")?;
        scripts.sessions.push(session);
        return Ok((work(&mut scripts)?, false));
    }
    let processes =
        process::start(words, place, count, (cores() / count).max(1), is_reserved, folder.path())?;
    scripts.are_restarted = super::restart::is_wanted();
    let mut reporters = Vec::new();
    let done = watch(&processes, folder.path(), &mut reporters).and_then(|()| {
        for (number, process) in processes.iter().enumerate() {
            let session =
                process.connection()?.map(|own| scripts.open(connection(own)?, number, count));
            match session.transpose()?.flatten() {
                Some(session) => scripts.sessions.push(session),
                None => return without_step(process),
            }
        }
        work(&mut scripts)
    });
    let sessions = scripts.sessions;
    let is_free = |number: &usize| {
        processes[*number].code().is_some()
            || sessions.get(*number).is_some_and(|session| session.has_last_model())
    };
    let (free, waiting): (Vec<usize>, Vec<usize>) = (0..count).partition(is_free);
    process::terminate(&Vec::from_iter(waiting.iter().map(|number| &*processes[*number])));
    let codes = Vec::from_iter(free.iter().map(|number| processes[*number].wait()));
    // The reports of scripts that have ended come before this program does.
    reporters
        .into_iter()
        .zip(&processes)
        .filter(|(_, own)| own.code().is_some())
        .for_each(|(reporter, _)| _ = reporter.join());
    let own = done?;
    if waiting.is_empty() {
        let farewells = Vec::from_iter(sessions.iter().map(|session| session.farewell()));
        last_line(&farewells).iter().for_each(|line| say!("{line}"));
    }
    Ok(codes.into_iter().find(|code| *code != 0).map_or((own, false), |code| (code, true)))
}

/// What is true of the scripts' own models. The node's lines are about the nodes'.
pub fn last_line(farewells: &[Option<Farewell>]) -> Option<String> {
    let (first, count) = (farewells.first()?.as_ref()?, farewells.len());
    let is_same = |own: &Farewell| (own.weights, &own.hash) == (first.weights, &first.hash);
    let are_alike = count > 1 && farewells.iter().all(|own| own.as_ref().is_some_and(is_same));
    // The model of `local` has no data directory. A line before has named its file.
    let last = super::restart::started()
        .map_or("the agreed model's file has".into(), |directory| {
            format!("`{}` writes", command_for("export", &directory))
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
            "your script has had its last training alone, so no run has that model".into()
        }
    };
    Some(if first.has_others { line + "; it has also trained another model alone" } else { line })
}

/// The exit code after a script that has taken no step.
fn without_step(process: &Process) -> Result<u8> {
    match process.wait() {
        0 => bail!(
            "your script has ended without a step; it must call `step` of a torch.optim.Optimizer, with PyTorch 2 or newer, and \
             in a Python that reads PYTHONPATH"
        ),
        code => Ok(code),
    }
}

/// What has happened to a script with this exit code, if that stands for a signal. A shell would say it, and the script cannot.
fn signal_text(code: u8) -> Option<String> {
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

/// From now on, passes signals to the scripts, and reports those that fail unseen. When all have ended, signals are this program's again.
fn watch(
    processes: &[Arc<Process>],
    folder: &Path,
    reporters: &mut Vec<JoinHandle<()>>,
) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let kinds = [Signal::Interrupt, Signal::Terminate, Signal::Hangup];
    let mut signals = runtime.block_on(async { Signals::new(&kinds) })?;
    let (all, folder) = (processes.to_vec(), folder.to_owned());
    let is_running = {
        let all = all.clone();
        move || all.iter().any(|process| process.code().is_none())
    };
    leave_to_scripts(is_running.clone());
    for (number, process) in all.iter().cloned().enumerate() {
        let first = Arc::clone(&all[0]);
        reporters.push(std::thread::spawn(move || {
            let code = process.wait();
            if let Some(text) =
                signal_text(code).filter(|_| !was_signalled() && !process.was_ended())
            {
                let whose = if number == 0 {
                    "your script".into()
                } else {
                    format!("the script of member {number}")
                };
                say!("error: {whose} {text}");
            }
            // The same failure of the first script is on the screen, or soon will be.
            let is_news = (1..128).contains(&code)
                && first.wait_for(SAME_FAILURE_WAIT) != Some(code)
                && !was_signalled();
            if let Some(lines) = process.last_lines().filter(|_| is_news) {
                say!("the script of member {number} has ended with code {code}:{lines}");
            }
        }));
    }
    let forward = async move {
        loop {
            let signal = signals.next().await;
            note_signal();
            if !is_running() && !is_awaited() && signal != Signal::Hangup {
                let _ = std::fs::remove_dir_all(&folder);
                std::process::exit(128 + signal as i32);
            }
            all.iter().for_each(|process| process.forward(signal));
        }
    };
    std::thread::spawn(move || runtime.block_on(forward));
    Ok(())
}
