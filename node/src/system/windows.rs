//! Windows. `unix.rs` says what each item is for; comments here say how it differs.

use std::fs::{self, File, Metadata};
use std::io;
use std::net::TcpStream;
use std::os::windows::fs::OpenOptionsExt;
use std::os::windows::io::AsRawHandle;
use std::os::windows::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, ExitStatus, Stdio};
use std::sync::{Once, OnceLock};
use std::time::Duration;

use libp2p::futures::StreamExt;
use libp2p::futures::stream::{BoxStream, poll_fn, select, unfold};
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::signal::windows::{ctrl_break, ctrl_c, ctrl_close, ctrl_shutdown};
use tokio::sync::broadcast;
use win32job::{ExtendedLimitInfo, Job};
use windows_sys::Win32::Foundation::{
    HANDLE_FLAG_INHERIT, STATUS_CONTROL_C_EXIT, SetHandleInformation,
};
use windows_sys::Win32::System::Threading::{CREATE_NEW_PROCESS_GROUP, CREATE_NO_WINDOW};

pub(crate) use super::loopback::Listener;
use super::loopback::connect_to;
use super::{Role, Signal, Signals};

// This process.

/// The variable with the number of the process that waits for this one, instead of having been replaced by it.
const PROCESS: &str = "RUMORMILL_PROCESS";

/// The variable in which the program that starts this one names its channel.
const PARENT: &str = "RUMORMILL_PARENT";

static PARENT_STREAM: OnceLock<TcpStream> = OnceLock::new();

/// Carries [`end_self`], once somebody has listened.
static ENDS: OnceLock<broadcast::Sender<()>> = OnceLock::new();

/// A main thread has only 1 MiB of stack, so another one gets as much as on Linux.
pub(crate) fn main(run: fn() -> ExitCode) -> ExitCode {
    // The parent waits for this before it reads any output.
    if let Some(stream) = std::env::var(PARENT).ok().and_then(|text| connect_to(&text).ok()) {
        PARENT_STREAM.get_or_init(|| stream);
    }
    match std::thread::Builder::new().name("main".into()).stack_size(8 << 20).spawn(run) {
        Ok(thread) => thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
        Err(_) => run(),
    }
}

pub(crate) fn process_id() -> u32 {
    std::env::var(PROCESS).ok().and_then(|text| text.parse().ok()).unwrap_or(std::process::id())
}

/// This process stays, and leaves the console's signals to the command.
pub(crate) fn replace_with(command: &mut Command) -> io::Result<u8> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let _ignored =
        runtime.block_on(async { Signals::new(&[Signal::Interrupt, Signal::Hangup]) })?;
    command.env(PROCESS, process_id().to_string()).status().map(exit_code)
}

/// Windows ends the program five seconds after its window was closed.
pub(super) fn arrivals(kind: Signal) -> io::Result<BoxStream<'static, ()>> {
    macro_rules! each {
        ($listen:ident) => {{
            let mut signal = $listen()?;
            poll_fn(move |context| signal.poll_recv(context))
        }};
    }
    Ok(match kind {
        Signal::Hangup => each!(ctrl_close).boxed(),
        Signal::Interrupt => select(each!(ctrl_c), each!(ctrl_break)).boxed(),
        Signal::Terminate => {
            let ends = ENDS.get_or_init(|| broadcast::channel(4).0).subscribe();
            let ends = unfold(ends, |mut ends| async { ends.recv().await.ok().zip(Some(ends)) });
            select(each!(ctrl_shutdown), ends).boxed()
        }
    })
}

pub(crate) fn end_self() {
    match ENDS.get() {
        Some(ends) => _ = ends.send(()),
        None => std::process::exit(128 + Signal::Terminate as i32),
    }
}

/// The console takes lines until the program has ended.
pub(crate) fn after_hangup() -> Option<impl FnOnce()> {
    Some(|| ())
}

// Other processes.

pub(crate) const PROGRAMS: &str = "Scripts";

pub(crate) fn split(command: &str) -> Option<Vec<String>> {
    super::split_plainly(command)
}

/// Double quotes are those that both cmd and PowerShell know.
pub(crate) fn join(words: &[String]) -> Option<String> {
    let is_plain = |letter: char| letter.is_alphanumeric() || r"-_./\:=+".contains(letter);
    let quoted = |word: &String| match !word.is_empty() && word.chars().all(is_plain) {
        true => word.clone(),
        false => format!("\"{}\"", word.replace('"', "\"\"")),
    };
    Some(Vec::from_iter(words.iter().map(quoted)).join(" "))
}

/// It gets a hidden console, which its scripts share.
pub(crate) fn spawn_detached(command: &mut Command) -> io::Result<Child> {
    // A child inherits all handles. Whoever reads this program's output would then wait for the child's end.
    for handle in [io::stdout().as_raw_handle(), io::stderr().as_raw_handle()] {
        // SAFETY: the call takes no pointer, and only fails if the handle is not open.
        #[expect(unsafe_code, reason = "the standard library cannot keep a handle from a child")]
        unsafe {
            SetHandleInformation(handle, HANDLE_FLAG_INHERIT, 0);
        }
    }
    command.env_remove(PROCESS).creation_flags(CREATE_NO_WINDOW).spawn()
}

/// A program of Windows itself, whatever `PATH` says.
fn tool(name: &str) -> Command {
    let root = std::env::var_os("SystemRoot").map_or(r"C:\Windows".into(), PathBuf::from);
    Command::new(root.join("System32").join(name))
}

/// Runs such a program. Returns whether it has worked.
fn run_tool(name: &str, words: impl FnOnce(&mut Command) -> &mut Command) -> bool {
    let mut command = tool(name);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    words(&mut command).status().is_ok_and(|status| status.success())
}

pub(crate) fn end_process(number: u32) -> bool {
    run_tool("taskkill.exe", |tool| tool.args(["/F", "/T", "/PID", &number.to_string()]))
}

pub(super) fn has_ended(number: u32) -> bool {
    let Ok(mut system) = sysinfo::System::new() else { return false };
    let process = [sysinfo::Pid::from_u32(number)];
    let (which, what) =
        (sysinfo::ProcessesToUpdate::Some(&process), sysinfo::ProcessRefreshKind::nothing());
    system.refresh_processes_specifics(which, true, what);
    system.process(process[0]).is_none()
}

/// Codes have 32 bits here. None but zero may become zero.
pub(crate) fn exit_code(status: ExitStatus) -> u8 {
    match status.code() {
        Some(STATUS_CONTROL_C_EXIT) => 128 + Signal::Interrupt as u8,
        code => code.and_then(|code| code.try_into().ok()).unwrap_or(1),
    }
}

/// A job object. Its processes end when it is closed, so also if this program is killed.
pub(crate) struct Family(Mutex<Option<Job>>);

impl Family {
    pub(crate) fn spawn(command: &mut Command, role: Role) -> io::Result<(Child, Family)> {
        let job = Job::create_with_limit_info(ExtendedLimitInfo::new().limit_kill_on_job_close())?;
        if role == Role::Helper {
            command.creation_flags(CREATE_NEW_PROCESS_GROUP);
        }
        let child = command.env_remove(PROCESS).env_remove(PARENT).spawn()?;
        // This fails if the child has ended already.
        let _ = job.assign_process(child.as_raw_handle() as isize);
        Ok((child, Family(Mutex::new(Some(job)))))
    }

    /// The console sends its signals to all of its processes.
    pub(crate) fn forward(&self, signal: Signal) {
        if signal == Signal::Terminate {
            self.kill();
        }
    }

    pub(crate) fn kill(&self) {
        self.0.lock().take();
    }

    pub(crate) fn wants_terminal(&self) -> bool {
        false
    }
}

// Local channels.

pub(crate) type Stream = TcpStream;

impl Listener {
    pub(crate) fn bind_anywhere(path: &Path) -> io::Result<Listener> {
        Listener::bind(path)
    }

    pub(crate) async fn accept(&mut self) -> io::Result<tokio::net::TcpStream> {
        loop {
            if let Some(stream) = self.try_accept()? {
                stream.set_nonblocking(true)?;
                return tokio::net::TcpStream::from_std(stream);
            }
            tokio::time::sleep(Duration::from_millis(25)).await;
        }
    }
}

pub(crate) fn connect(path: &Path) -> io::Result<Stream> {
    connect_to(&fs::read_to_string(path)?)
}

pub(crate) const PARENT_NEEDS: &str = "a channel in RUMORMILL_PARENT";

pub(crate) fn parent() -> Option<Stream> {
    PARENT_STREAM.get()?.try_clone().ok()
}

// Files.

pub(crate) const DATA_HOME: (&str, &str) = ("LOCALAPPDATA", "");

/// The user's own SID. The owner would not do: what an elevated process creates belongs to the administrators.
fn user() -> &'static str {
    const OWNER: &str = "S-1-3-4";
    static USER: OnceLock<Option<String>> = OnceLock::new();
    let ask = || {
        let output = tool("whoami.exe").args(["/user", "/fo", "csv", "/nh"]).output().ok()?;
        let line = String::from_utf8_lossy(&output.stdout).into_owned();
        line.rsplit('"').find(|cell| cell.starts_with("S-1-")).map(String::from)
    };
    USER.get_or_init(ask).as_deref().unwrap_or(OWNER)
}

/// Leaves access to the user, the system and the administrators, as OpenSSH wants it for keys. Returns whether that has worked.
fn restrict(path: &Path, rights: &str) -> bool {
    let grants = [user(), "S-1-5-18", "S-1-5-32-544"].map(|who| format!("*{who}:{rights}"));
    std::path::absolute(path).is_ok_and(|path| {
        run_tool("icacls.exe", |tool| {
            tool.arg(path).args(["/inheritance:r", "/grant:r"]).args(grants)
        })
    })
}

pub(crate) fn private_file(path: &Path) -> io::Result<File> {
    // Nobody may open it for reading before it has its access list. It may be renamed.
    const SHARE_DELETE: u32 = 4;
    let file = File::options().write(true).create_new(true).share_mode(SHARE_DELETE).open(path)?;
    if !restrict(path, "F") {
        static WARNING: Once = Once::new();
        WARNING.call_once(|| {
            say!(
                "warning: {} cannot get an access list, so other users of this machine may read this secret; if there are any, work \
                 on a drive with NTFS",
                path.display()
            );
        });
    }
    Ok(file)
}

pub(crate) fn create_private_folder(path: &Path) -> io::Result<()> {
    if !path.is_dir() {
        fs::create_dir_all(path)?;
        // Secrets have access lists of their own.
        restrict(path, "(OI)(CI)F");
    }
    Ok(())
}

pub(crate) fn private_temporary_folder(prefix: &str) -> io::Result<TempDir> {
    let folder = tempfile::Builder::new().prefix(prefix).tempdir()?;
    restrict(folder.path(), "(OI)(CI)F");
    Ok(folder)
}

/// Every file may be run, and a private folder has had its access list from the start.
pub(crate) fn give_to_owner(_: &Path) -> io::Result<()> {
    Ok(())
}

pub(crate) fn open_to_others(_: &Metadata) -> Option<u32> {
    None
}

pub(crate) fn is_executable(_: &Metadata) -> bool {
    false
}

/// Another drive within a folder looks like a link.
pub(crate) fn device(_: &Metadata) -> u64 {
    0
}

pub(crate) fn instance(about: &Metadata) -> Option<String> {
    Some(format!("{:?}\n", about.created().ok()?))
}

/// Symbolic links need the developer mode. Junctions and hard links do not.
pub(crate) fn link(target: &Path, link: &Path) -> io::Result<()> {
    use std::os::windows::fs::{symlink_dir, symlink_file};
    let whole = std::path::absolute(link.parent().unwrap_or(link).join(target))?;
    let made = if whole.is_dir() { symlink_dir(target, link) } else { symlink_file(target, link) };
    match made.and_then(|()| link.symlink_metadata()) {
        Ok(_) => Ok(()),
        Err(_) if whole.is_dir() => junction::create(&whole, link).inspect_err(|_| {
            // It has begun as an empty folder.
            let _ = fs::remove_dir(link);
        }),
        Err(_) => fs::hard_link(&whole, link),
    }
}

/// A reader or a virus scanner may hold either file for a moment.
pub(crate) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    for pause_ms in [1, 4, 16, 64, 256, 1024] {
        match fs::rename(from, to) {
            Err(_) if from.exists() => std::thread::sleep(Duration::from_millis(pause_ms)),
            done => return done,
        }
    }
    fs::rename(from, to)
}

/// A lock bars readers, too. So it is on an empty file beside the other one.
pub(crate) fn open_lock_of(path: &Path) -> io::Result<File> {
    File::options().write(true).create(true).truncate(false).open(path.with_added_extension("lock"))
}

/// NTFS journals the names.
pub(crate) fn confirm(files: &[File], _: &Path) -> io::Result<()> {
    files.iter().try_for_each(File::sync_data)
}

pub(crate) fn is_behind_wsl_nat() -> bool {
    false
}

pub(super) fn path_of_bytes(bytes: &[u8]) -> PathBuf {
    String::from_utf8_lossy(bytes).into_owned().into()
}

/// Rust would search this program's folder and `System32` first, and would find no batch file.
pub(crate) fn find_program(name: &str, folder: &Path, path: &[PathBuf]) -> PathBuf {
    let endings = std::env::var("PATHEXT").unwrap_or(".COM;.EXE;.BAT;.CMD".into());
    super::search::find(name, folder, path, &endings).unwrap_or_else(|| name.into())
}
