//! How the user or the system ends this program.

#[cfg(unix)]
use std::sync::LazyLock;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

static IS_AWAITED: AtomicBool = AtomicBool::new(false);
#[cfg(unix)]
static WAS_SIGNALLED: AtomicBool = AtomicBool::new(false);
static SCRIPTS_RUN: OnceLock<Box<dyn Fn() -> bool + Send + Sync>> = OnceLock::new();

/// Lets signals end the first process of a container before its command waits for them. The system would ignore them.
pub(crate) fn obey_as_first_process() {
    if std::process::id() != 1 {
        return;
    }
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else {
        return;
    };
    std::thread::spawn(move || {
        runtime.block_on(interrupt());
        if !is_awaited() && SCRIPTS_RUN.get().is_none() {
            std::process::exit(143);
        }
    });
}

/// Waits until the user or the system wants this program to end, or its terminal is closed.
pub(crate) async fn signal() {
    IS_AWAITED.store(true, Ordering::Relaxed);
    loop {
        tokio::select! {
            () = interrupt() => {}
            () = hangup() => {}
        }
        if !SCRIPTS_RUN.get().is_some_and(|run| run()) {
            return;
        }
    }
}

/// Whether a command waits for signals, to end in its own way.
pub(crate) fn is_awaited() -> bool {
    IS_AWAITED.load(Ordering::Relaxed)
}

/// Notes that a signal was passed on to the user's scripts.
#[cfg(unix)]
pub(crate) fn note_signal() {
    WAS_SIGNALLED.store(true, Ordering::Relaxed);
}

/// Whether a signal was passed on to the user's scripts. Then their end is no crash.
#[cfg(unix)]
pub(crate) fn was_signalled() -> bool {
    WAS_SIGNALLED.load(Ordering::Relaxed)
}

/// While the user's scripts `run`, they decide what a signal means.
#[cfg(unix)]
pub(crate) fn leave_to_scripts(run: impl Fn() -> bool + Send + Sync + 'static) {
    SCRIPTS_RUN.get_or_init(|| Box::new(run));
}

/// Waits until the user or the system wants this program to end.
pub(crate) async fn interrupt() {
    #[cfg(unix)]
    {
        use tokio::signal::unix::{SignalKind, signal};
        if let Ok(mut terminate) = signal(SignalKind::terminate()) {
            tokio::select! {
                _ = tokio::signal::ctrl_c() => {}
                _ = terminate.recv() => {}
            }
            return;
        }
    }
    if tokio::signal::ctrl_c().await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// Waits until the terminal is closed. `nohup` wants the program to go on then.
async fn hangup() {
    #[cfg(unix)]
    {
        use std::io::{IsTerminal, stderr, stdout};
        use tokio::signal::unix::{SignalKind, signal};
        // A closed terminal is none any more, so this is asked before.
        let (is_stdout_terminal, is_stderr_terminal) =
            (stdout().is_terminal(), stderr().is_terminal());
        // Where the system does not tell, the output does: `nohup` takes it away from the terminal.
        if !ignores_hangup().unwrap_or(!is_stdout_terminal && !is_stderr_terminal)
            && let Ok(mut hangup) = signal(SignalKind::hangup())
            && hangup.recv().await.is_some()
        {
            // The next line on that terminal would end the program before it has written its model.
            if let Ok(nowhere) = std::fs::File::options().write(true).open("/dev/null") {
                let _ = is_stdout_terminal.then(|| rustix::stdio::dup2_stdout(&nowhere));
                let _ = is_stderr_terminal.then(|| rustix::stdio::dup2_stderr(&nowhere));
            }
            return;
        }
    }
    std::future::pending::<()>().await;
}

/// Whether this program was started so that the end of its terminal does not matter. `None` without Linux's `/proc`.
#[cfg(unix)]
fn ignores_hangup() -> Option<bool> {
    static IGNORES: LazyLock<Option<bool>> = LazyLock::new(|| {
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
        let ignored = ignored.and_then(|text| u64::from_str_radix(text.trim(), 16).ok());
        // The signal's number is 1, and so is its bit.
        ignored.map(|signals| signals & 1 == 1)
    });
    *IGNORES
}
