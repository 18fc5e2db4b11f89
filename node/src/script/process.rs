//! The processes of the scripts on this machine.
//!
//! The first script has the terminal and the working directory, as if it ran alone. The others write into files, and work in mirrors.

use std::fs::File;
use std::io::{self, Read};
use std::net::Shutdown;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use parking_lot::Mutex;
use tempfile::TempDir;

use super::tail::Tail;
use super::{Workplace, mirror, package, shell};
use crate::system::{self, Family, Listener, Role, Signal, Stream};

/// The command that stands for the script which has started this program.
pub(crate) const PARENT: &str = "-";

/// In the arguments of a script, this stands for its number on this machine.
const PLACEHOLDER: &str = "{member}";

/// Time between two looks at a process.
const PAUSE: Duration = Duration::from_millis(10);

/// Time after which the user is told that no Python has loaded the hooks. These create a file beside the socket.
const HOOK_WAIT: Duration = Duration::from_secs(8);

/// Number of lines that are shown of a script that has failed.
const LAST_LINES: usize = 12;

/// Time in which the output of a script that has ended is passed on.
const LAST_LINES_WAIT: Duration = Duration::from_millis(200);

/// A private temporary folder for the scripts' sockets and files.
pub(crate) fn new_folder() -> Result<TempDir> {
    system::private_temporary_folder("rumormill-scripts-")
        .context("cannot make a temporary folder; set TMPDIR")
}

/// The socket of the script that has started this program.
pub(crate) fn parent() -> Result<Stream> {
    system::parent().with_context(|| format!("`-- -` needs {}", system::PARENT_NEEDS))
}

/// A script that was started.
pub(crate) struct Process {
    family: Family,
    listener: Mutex<Option<Listener>>,
    path: PathBuf,
    socket: OnceLock<Stream>,
    /// Its exit code, as a shell reports it.
    code: OnceLock<u8>,
    /// Where its output goes, unless it is the first one.
    log: Option<PathBuf>,
    /// Whether this program has sent it a signal.
    was_ended: AtomicBool,
}

/// Whether `uv run` finds an environment from this folder.
pub(crate) fn has_environment(folder: &Path) -> bool {
    let is_made =
        |above: &Path| ["pyproject.toml", ".venv"].iter().all(|name| above.join(name).exists());
    std::env::var_os("UV_PROJECT_ENVIRONMENT").is_some() || folder.ancestors().any(is_made)
}

/// Starts a command `count` times. Each may use this number of `threads`. If this program's stdout `is_reserved`, that of the first
/// script goes to stderr.
pub(crate) fn start(
    words: &[String],
    place: Option<&Workplace>,
    count: usize,
    threads: usize,
    is_reserved: bool,
    folder: &Path,
) -> Result<Vec<Arc<Process>>> {
    let python = folder.join("python");
    package::write(&python)
        .with_context(|| format!("cannot write {}; set TMPDIR", python.display()))?;
    let environment = place.and_then(|place| place.environment.as_ref());
    let mut path = Vec::from_iter(place.and_then(|place| place.programs.clone()));
    path.extend(std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()));
    let shell = shell::variables(words, &python, &folder.join("bin"), &path)
        .with_context(|| format!("cannot write to {}; set TMPDIR", folder.display()))?;
    let others = std::env::var_os("PYTHONPATH").filter(|paths| !paths.is_empty());
    let python = std::env::join_paths(
        [python].into_iter().chain(others.iter().flat_map(std::env::split_paths)),
    )?;
    let here = std::env::current_dir().context("cannot find the working directory")?;
    let prepare = |number: usize| -> Result<(Command, Option<PathBuf>)> {
        let mut words = words.iter().map(|word| word.replace(PLACEHOLDER, &number.to_string()));
        let working = place.map_or(&here, |place| &place.folder);
        let program = system::find_program(&words.next().unwrap_or_default(), working, &path);
        let mut command = Command::new(program);
        command.args(words).env("PYTHONPATH", &python).env_remove("RUMORMILL_TICKET");
        if let Some(Workplace { folder, .. }) = place {
            command
                .current_dir(folder)
                .env("PWD", folder)
                .env("PATH", std::env::join_paths(&path)?);
            command.stderr(Stdio::piped());
        }
        command.envs(environment.map(|environment| ("VIRTUAL_ENV", environment)));
        // The members of a run must shuffle differently, and those of `local` in the same way each time.
        let shuffle = if count > 1 { number as u32 } else { std::process::id() };
        command.envs(shell.iter().cloned()).env("RUMORMILL_SHUFFLE", shuffle.to_string());
        // Otherwise `set(labels)` has another order at each member.
        if std::env::var_os("PYTHONHASHSEED").is_none_or(|seed| seed.is_empty()) {
            command.env("PYTHONHASHSEED", "0");
        }
        if count > 1 && std::env::var_os("OMP_NUM_THREADS").is_none() {
            command.env("OMP_NUM_THREADS", threads.to_string());
        }
        if number == 0 {
            command.stdout(if is_reserved { io::stderr().into() } else { Stdio::inherit() });
            return Ok((command, None));
        }
        let mirror =
            mirror::make(&here, &folder.join(number.to_string()), folder).with_context(|| {
                format!("cannot copy the working directory to {}; set TMPDIR", folder.display())
            })?;
        let log = folder.join(format!("{number}.log"));
        let output = File::create(&log).with_context(|| log.display().to_string())?;
        command.current_dir(&mirror).env("PWD", mirror).stdin(Stdio::null());
        command.env(mirror::VARIABLE, folder.join(number.to_string()));
        // The mirror links to the project's environment. `uv run` would install the mirror there. If there is none, it makes its own.
        if has_environment(&here) {
            command.env("UV_NO_SYNC", "1");
        }
        command.stdout(output.try_clone()?).stderr(output);
        Ok((command, Some(log)))
    };
    // No mirror may have what the first script writes.
    let commands = (0..count).map(prepare).collect::<Result<Vec<_>>>()?;
    let mut processes = Vec::new();
    for (number, (command, log)) in commands.into_iter().enumerate() {
        let tail = place.map(|place| place.tail.clone()).unwrap_or_default();
        match Process::spawn(command, folder.join(format!("{number}.socket")), log, tail) {
            Ok(process) => processes.push(process),
            Err(error) => {
                processes.iter().for_each(|process| process.kill());
                return Err(error);
            }
        }
    }
    Ok(processes)
}

/// Why a command cannot be started. The system says of a script that it is missing if its interpreter is.
fn start_failure(command: &Command) -> String {
    let name = command.get_program();
    let file = File::open(command.get_current_dir().unwrap_or(Path::new("")).join(name));
    let mut start = Vec::new();
    let _ = file.and_then(|file| file.take(256).read_to_end(&mut start));
    let start = String::from_utf8_lossy(&start);
    match start.split('\n').next().and_then(|line| line.strip_prefix("#!")) {
        Some(line) if line.ends_with('\r') => {
            format!(
                "cannot start {name:?}, because its lines end as on Windows; save it with LF, such as with dos2unix"
            )
        }
        Some(line) => format!(
            "cannot start {name:?}, which must be executable, and needs the interpreter {:?}",
            line.trim()
        ),
        None if name == "python" => {
            "cannot start \"python\"; activate your project's environment, or write `uv run python` or python3".into()
        }
        None => format!(
            "cannot start {name:?}, the first word after --, which must be a program such as python"
        ),
    }
}

impl Process {
    /// If the command's stderr is a pipe, `tail` passes it on.
    fn spawn(
        mut command: Command,
        path: PathBuf,
        log: Option<PathBuf>,
        tail: Tail,
    ) -> Result<Arc<Process>> {
        let listener = Listener::bind(&path).with_context(|| {
            format!("cannot make the socket {}; set TMPDIR to a short path", path.display())
        })?;
        let listener = Mutex::new(Some(listener));
        let role = if log.is_none() { Role::Foreground } else { Role::Background };
        let spawned = Family::spawn(command.env("RUMORMILL_SOCKET", &path), role);
        let (mut child, family) = spawned.with_context(|| start_failure(&command))?;
        let (copying, copied) = std::sync::mpsc::channel::<()>();
        match child.stderr.take() {
            Some(output) => drop(std::thread::spawn(move || {
                tail.pass_on(output);
                drop(copying);
            })),
            None => drop(copying),
        }
        let (socket, code) = (OnceLock::new(), OnceLock::new());
        let process = Arc::new(Process {
            family,
            listener,
            path,
            socket,
            code,
            log,
            was_ended: AtomicBool::new(false),
        });
        let watched = Arc::clone(&process);
        std::thread::spawn(move || {
            let code = child.wait().map_or(1, system::exit_code);
            // Its last lines come first. The workers of its data loader may keep the pipe open.
            let _ = copied.recv_timeout(LAST_LINES_WAIT);
            watched.code.get_or_init(|| code);
            // The workers of its data loader may still have the socket.
            watched.hang_up();
        });
        Ok(process)
    }

    /// Waits for the script's first step. `None` if it ends without one.
    pub(crate) fn connection(&self) -> Result<Option<Stream>> {
        let mut hook_at = self.log.is_none().then(|| Instant::now() + HOOK_WAIT);
        let mut listener = self.listener.lock().take().context("a script connects once")?;
        while self.code().is_none() {
            if let Some(socket) = listener.try_accept().context("cannot wait for the script")? {
                // Later processes of the same script train alone. They are refused if the name stays.
                let _ = std::fs::remove_file(&self.path);
                let kept = socket.try_clone()?;
                self.socket.get_or_init(|| kept);
                return Ok(self.code().is_none().then_some(socket));
            }
            std::thread::sleep(PAUSE);
            if hook_at.take_if(|due| *due < Instant::now()).is_some() && !self.is_hooked() {
                say!(
                    "warning: no Python of your command has loaded rumormill's hooks yet. If one runs, it trains alone: add to \
                     PYTHONPATH instead of replacing it, and start Python without -E, -I and -S"
                );
            }
        }
        Ok(None)
    }

    /// Whether a Python of its command has loaded the hooks.
    pub(crate) fn is_hooked(&self) -> bool {
        self.path.with_extension("hooked").exists()
    }

    /// Its exit code, if it has ended.
    pub(crate) fn code(&self) -> Option<u8> {
        self.code.get().copied()
    }

    /// Waits for its end, and returns its exit code.
    pub(crate) fn wait(&self) -> u8 {
        *self.code.wait()
    }

    /// Its exit code, if it ends within this time.
    pub(crate) fn wait_for(&self, time: Duration) -> Option<u8> {
        let due = Instant::now() + time;
        while self.code().is_none() && Instant::now() < due {
            std::thread::sleep(PAUSE);
        }
        self.code()
    }

    /// Passes on a signal that this program has got, unless the terminal has sent it to the script, too.
    pub(crate) fn forward(&self, signal: Signal) {
        if self.code().is_none() {
            self.was_ended.store(true, Ordering::Relaxed);
            self.family.forward(signal);
        }
    }

    /// Whether this program has sent it a signal.
    pub(crate) fn was_ended(&self) -> bool {
        self.was_ended.load(Ordering::Relaxed)
    }

    /// Ends it by force.
    pub(crate) fn kill(&self) {
        if self.code().is_none() {
            self.was_ended.store(true, Ordering::Relaxed);
            self.family.kill();
        }
    }

    /// Closes its socket. It can still read the orders that it has got.
    pub(crate) fn hang_up(&self) {
        let _ = self.socket.get().map(|socket| socket.shutdown(Shutdown::Both));
    }

    /// The last lines of its output, unless the user has seen them.
    pub(crate) fn last_lines(&self) -> Option<String> {
        use std::io::{Seek, SeekFrom};
        let (mut file, mut bytes) = (File::open(self.log.as_ref()?).ok()?, Vec::new());
        // A shorter file is read from its start.
        let _ = file.seek(SeekFrom::End(-4096));
        file.read_to_end(&mut bytes).ok()?;
        let text = String::from_utf8_lossy(&bytes);
        let lines = Vec::from_iter(text.lines());
        Some(
            lines[lines.len().saturating_sub(LAST_LINES)..]
                .iter()
                .map(|line| format!("\n  {line}"))
                .collect(),
        )
    }
}
