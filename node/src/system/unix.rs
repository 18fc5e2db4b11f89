//! Linux and macOS.

use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, IsTerminal, stderr, stdout};
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, ExitStatus};
use std::sync::LazyLock;

use libp2p::futures::StreamExt;
use libp2p::futures::stream::{BoxStream, poll_fn};
use rustix::process::{self, Pid, Resource, Rlimit, WaitId, WaitIdOptions};
use tempfile::TempDir;
use tokio::signal::unix::SignalKind;

use super::{Role, Signal};

// This process.

/// Runs the program. It may open as many files as the system allows: every connection is one, and the usual limit is 1024.
pub(crate) fn main(run: fn() -> ExitCode) -> ExitCode {
    /// macOS calls its maximum unlimited, but may refuse more than this.
    const OPEN_MAX: u64 = 10_240;
    let Rlimit { current, maximum } = process::getrlimit(Resource::Nofile);
    let set = |current| process::setrlimit(Resource::Nofile, Rlimit { current, maximum });
    if set(maximum).is_err() && current.is_some_and(|current| current < OPEN_MAX) {
        // Without success, the old limit stays. It is named when it is hit.
        let _ = set(Some(OPEN_MAX));
    }
    run()
}

/// The number by which other commands know this process.
pub(crate) fn process_id() -> u32 {
    std::process::id()
}

/// Lets a command take the place of this process. Where that returns, it has the command's exit code.
pub(crate) fn replace_with(command: &mut Command) -> io::Result<u8> {
    Err(command.exec())
}

/// An item for each signal of this kind.
pub(super) fn arrivals(kind: Signal) -> io::Result<BoxStream<'static, ()>> {
    let mut signal = tokio::signal::unix::signal(SignalKind::from_raw(kind as i32))?;
    Ok(poll_fn(move |context| signal.poll_recv(context)).boxed())
}

/// Sends [`Signal::Terminate`] to this process.
pub(crate) fn end_self() {
    let _ = process::kill_process(process::getpid(), process::Signal::TERM);
}

/// What to do once the terminal is closed, before the program ends. `None` if it is to go on then, as under `nohup`.
pub(crate) fn after_hangup() -> Option<impl FnOnce()> {
    /// `None` without Linux's `/proc`.
    static IGNORES: LazyLock<Option<bool>> = LazyLock::new(|| {
        let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
        let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
        let ignored = ignored.and_then(|text| u64::from_str_radix(text.trim(), 16).ok());
        // The signal's number is 1, and so is its bit.
        ignored.map(|signals| signals & 1 == 1)
    });
    // A closed terminal is none any more, so this is asked before.
    let (is_stdout_terminal, is_stderr_terminal) = (stdout().is_terminal(), stderr().is_terminal());
    // Where the system does not tell, the output does: `nohup` takes it away from the terminal.
    let ignores = IGNORES.unwrap_or(!is_stdout_terminal && !is_stderr_terminal);
    (!ignores).then_some(move || {
        // The next line on that terminal would end the program before it has written its model.
        if let Ok(nowhere) = File::options().write(true).open("/dev/null") {
            let _ = is_stdout_terminal.then(|| rustix::stdio::dup2_stdout(&nowhere));
            let _ = is_stderr_terminal.then(|| rustix::stdio::dup2_stderr(&nowhere));
        }
    })
}

// Other processes.

/// The folder of a virtual environment that has its programs.
pub(crate) const PROGRAMS: &str = "bin";

/// The words of a command, as a shell has them. `None` if a quote stays open.
pub(crate) fn split(command: &str) -> Option<Vec<String>> {
    shlex::split(command)
}

/// A line that a user can paste to run these words.
pub(crate) fn join(words: &[String]) -> Option<String> {
    shlex::try_join(words.iter().map(String::as_str)).ok()
}

/// Starts a process that outlives this one, and its terminal.
pub(crate) fn spawn_detached(command: &mut Command) -> io::Result<Child> {
    command.process_group(0).spawn()
}

fn pid(number: u32) -> Option<Pid> {
    Pid::from_raw(number.try_into().ok()?)
}

/// Ends the process of this number. Returns whether it was there.
pub(crate) fn end_process(number: u32) -> bool {
    pid(number).is_some_and(|pid| process::kill_process(pid, process::Signal::TERM).is_ok())
}

/// Whether no process has this number.
pub(super) fn has_ended(number: u32) -> bool {
    pid(number).is_some_and(|pid| process::test_kill_process(pid) == Err(rustix::io::Errno::SRCH))
}

/// An exit code, as a shell reports it.
pub(crate) fn exit_code(status: ExitStatus) -> u8 {
    status.code().or_else(|| Some(128 + status.signal()?)).unwrap_or(1) as u8
}

/// A child process, with those that it starts.
pub(crate) struct Family {
    pid: Pid,
    /// Whether it shares the terminal's signals with this program. Otherwise it leads a process group.
    shares_signals: bool,
}

impl Family {
    pub(crate) fn spawn(command: &mut Command, role: Role) -> io::Result<(Child, Family)> {
        let shares_signals = role == Role::Foreground
            && File::open("/dev/tty").is_ok_and(|terminal| {
                terminal.is_terminal()
                    && rustix::termios::tcgetpgrp(&terminal) == Ok(process::getpgrp())
            });
        if !shares_signals {
            command.process_group(0);
        }
        #[cfg(feature = "language")]
        let child = rumormill_language::memory::with_huge_pages(|| command.spawn())?;
        #[cfg(not(feature = "language"))]
        let child = command.spawn()?;
        let pid = Pid::from_child(&child);
        Ok((child, Family { pid, shares_signals }))
    }

    /// Passes a signal on, unless the terminal has sent it there, too.
    pub(crate) fn forward(&self, signal: Signal) {
        match signal {
            Signal::Interrupt if self.shares_signals => {}
            Signal::Interrupt => self.send(process::Signal::INT),
            Signal::Hangup => self.send(process::Signal::HUP),
            Signal::Terminate => self.send(process::Signal::TERM),
        }
    }

    pub(crate) fn kill(&self) {
        self.send(process::Signal::KILL);
    }

    fn send(&self, signal: process::Signal) {
        let kill =
            if self.shares_signals { process::kill_process } else { process::kill_process_group };
        // This fails if the child has ended just now.
        let _ = kill(self.pid, signal);
    }

    /// Whether the system has stopped the child, because its process group may not use the terminal.
    pub(crate) fn wants_terminal(&self) -> bool {
        let options = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        let status = process::waitid(WaitId::Pid(self.pid), options).ok().flatten();
        let signal = status.and_then(|status| status.stopping_signal());
        [process::Signal::TTIN, process::Signal::TTOU]
            .iter()
            .any(|stop| signal == Some(stop.as_raw()))
    }
}

// Local channels.

/// A connection to another process of this user.
pub(crate) type Stream = UnixStream;

/// The end of a channel that waits for connections.
pub(crate) struct Listener {
    socket: UnixListener,
    /// The folder of the socket, if it is not where it was wanted.
    _elsewhere: Option<TempDir>,
}

impl Listener {
    /// Listens at a new path, which must be short.
    pub(crate) fn bind(path: &Path) -> io::Result<Listener> {
        let socket = UnixListener::bind(path)?;
        socket.set_nonblocking(true)?;
        fs::set_permissions(path, Permissions::from_mode(0o600))?;
        Ok(Listener { socket, _elsewhere: None })
    }

    /// Listens at any new path, for [`connect`].
    pub(crate) fn bind_anywhere(path: &Path) -> io::Result<Listener> {
        by_short_path(path, Listener::bind).or_else(|_| Listener::bind_elsewhere(path))
    }

    /// Listens in a temporary folder, and writes the socket's path to a file. A Windows drive in WSL has no sockets.
    fn bind_elsewhere(path: &Path) -> io::Result<Listener> {
        let folder = private_temporary_folder("rumormill-")?;
        let real = folder.path().join("socket");
        let Listener { socket, .. } = Listener::bind(&real)?;
        fs::write(path, real.as_os_str().as_encoded_bytes())?;
        Ok(Listener { socket, _elsewhere: Some(folder) })
    }

    /// A client, if one is here.
    pub(crate) fn try_accept(&mut self) -> io::Result<Option<Stream>> {
        match self.socket.accept() {
            Ok((stream, _)) => stream.set_nonblocking(false).map(|()| Some(stream)),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Waits for a client.
    pub(crate) async fn accept(&mut self) -> io::Result<tokio::net::UnixStream> {
        Ok(tokio::net::UnixListener::from_std(self.socket.try_clone()?)?.accept().await?.0)
    }
}

/// Connects to the listener at a path.
pub(crate) fn connect(path: &Path) -> io::Result<Stream> {
    match path.is_file() {
        true => UnixStream::connect(fs::read_to_string(path)?),
        false => by_short_path(path, |path| UnixStream::connect(path)),
    }
}

/// Opens a socket. The system takes only short paths, so a long one goes through a temporary link.
fn by_short_path<T>(path: &Path, open: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
    const PATH_LEN_MAX: usize = 100;
    match path.parent().zip(path.file_name()) {
        Some((directory, name)) if path.as_os_str().len() > PATH_LEN_MAX => {
            let folder = tempfile::tempdir()?;
            link(&directory.canonicalize()?, &folder.path().join("node"))?;
            open(&folder.path().join("node").join(name))
        }
        _ => open(path),
    }
}

/// What a program must do to be the script or model of a node that it starts.
pub(crate) const PARENT_NEEDS: &str = "a socket as standard input";

/// The connection to the program that has started this one.
pub(crate) fn parent() -> Option<Stream> {
    let socket = io::stdin().as_fd().try_clone_to_owned().map(UnixStream::from).ok();
    socket.filter(|socket| socket.local_addr().is_ok())
}

// Files.

/// The variable that names the user's folder, and the place of programs' data in it.
pub(crate) const DATA_HOME: (&str, &str) = ("HOME", ".local/share");

/// Creates a file that only its owner can read.
pub(crate) fn private_file(path: &Path) -> io::Result<File> {
    File::options().write(true).create_new(true).mode(0o600).open(path)
}

/// Creates a folder that only its owner can open, with the folders above it that are missing. A folder that exists stays as it is.
pub(crate) fn create_private_folder(path: &Path) -> io::Result<()> {
    fs::DirBuilder::new().mode(0o700).recursive(true).create(path)
}

/// A temporary folder that only its owner can open.
pub(crate) fn private_temporary_folder(prefix: &str) -> io::Result<TempDir> {
    tempfile::Builder::new().prefix(prefix).permissions(Permissions::from_mode(0o700)).tempdir()
}

/// Lets only its owner read, write and run a file, or open a folder.
pub(crate) fn give_to_owner(path: &Path) -> io::Result<()> {
    fs::set_permissions(path, Permissions::from_mode(0o700))
}

/// The permission bits, if they give other users access.
pub(crate) fn open_to_others(about: &Metadata) -> Option<u32> {
    Some(about.mode() & 0o777).filter(|mode| mode & 0o077 != 0)
}

pub(crate) fn is_executable(about: &Metadata) -> bool {
    about.mode() & 0o100 != 0
}

/// A number that differs between the drives of a folder tree.
pub(crate) fn device(about: &Metadata) -> u64 {
    about.dev()
}

/// A text that differs between a file and its copy, whatever `tar` and `cp -a` preserve.
pub(crate) fn instance(about: &Metadata) -> Option<String> {
    Some(format!("{}.{:09}\n", about.ctime(), about.ctime_nsec()))
}

/// Lets a new path lead to a file or folder.
pub(crate) fn link(target: &Path, link: &Path) -> io::Result<()> {
    std::os::unix::fs::symlink(target, link)
}

/// Renames a file, and replaces what has the new name.
pub(crate) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)
}

/// The file whose lock stands for one that others must still read. NFS locks only a file that is open for writing. Elsewhere, it may
/// be read-only.
pub(crate) fn open_lock_of(path: &Path) -> io::Result<File> {
    File::options().write(true).open(path).or_else(|_| File::open(path))
}

/// Waits until the disk has some files of a folder, and their names.
pub(crate) fn confirm(files: &[File], folder: &Path) -> io::Result<()> {
    // On macOS, Rust's syncs flush the drive's whole cache. The folder's does that once for all files.
    files.iter().try_for_each(|file| match cfg!(target_os = "macos") {
        true => Ok(rustix::fs::fsync(file)?),
        false => file.sync_data(),
    })?;
    // Not every file system can confirm a folder.
    match File::open(folder).and_then(|folder| folder.sync_all()) {
        Err(_) if cfg!(target_os = "macos") => files.last().map_or(Ok(()), File::sync_data),
        _ => Ok(()),
    }
}

/// Whether this is a Linux in WSL 2 that Windows keeps behind a router of its own.
pub(crate) fn is_behind_wsl_nat() -> bool {
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    // A WSL without `wslinfo` has no other mode.
    let is_nat = || {
        let mode = Command::new("wslinfo").arg("--networking-mode").output().ok();
        mode.filter(|mode| mode.status.success())
            .is_none_or(|mode| mode.stdout.trim_ascii() == b"nat")
    };
    (kernel.contains("microsoft-standard") || std::env::var_os("WSL_INTEROP").is_some()) && is_nat()
}

/// A path that a program has printed.
pub(super) fn path_of_bytes(bytes: &[u8]) -> PathBuf {
    <std::ffi::OsStr as std::os::unix::ffi::OsStrExt>::from_bytes(bytes).into()
}

/// The program that a shell would start for this name, in this folder and with this `PATH`. Here, the system finds it by itself.
pub(crate) fn find_program(name: &str, _folder: &Path, _path: &[PathBuf]) -> PathBuf {
    name.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_without_sockets_names_one_elsewhere() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("control");
        let mut listener = Listener::bind_elsewhere(&path).unwrap();
        assert!(path.is_file() && listener.try_accept().unwrap().is_none());
        let _client = connect(&path).unwrap();
        assert!(listener.try_accept().unwrap().is_some());
        drop(listener);
        assert_eq!(connect(&path).unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
